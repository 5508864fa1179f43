//! What the records of policies count as in the node's account of memory. They are stored in metadata, but maintenance and
//! listings have all of them in memory at once, parsed.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use thetis_meta::Key;
use thetis_types::account::{Account, Charge, Purpose};
use thetis_types::set_of;
use thetis_types::sync::Mutex;

use super::values::Policies;
use crate::error::Refused;

/// Bytes of memory for a record besides its values, for an object besides its members, and for a value besides its text.
const RECORD_BYTES: usize = 1 << 10;
const OBJECT_BYTES: usize = 640;
const VALUE_BYTES: usize = 128;

/// How often a text counts: a listing has it in the record and in the response.
const TEXT_WEIGHT: usize = 2;

/// About how much memory a record takes.
pub(super) fn bytes_of(policies: &Policies) -> usize {
    RECORD_BYTES + members_bytes(policies)
}

fn members_bytes(object: &Policies) -> usize {
    object.iter().map(|(name, value)| TEXT_WEIGHT * name.len() + value_bytes(value)).sum()
}

fn value_bytes(value: &Value) -> usize {
    let content = match value {
        Value::String(text) => TEXT_WEIGHT * text.len(),
        Value::Array(items) => items.iter().map(value_bytes).sum(),
        Value::Object(members) => OBJECT_BYTES + members_bytes(members),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };
    VALUE_BYTES + content
}

/// The charge of each record.
pub(super) struct Charges {
    account: Account,
    by_key: Mutex<BTreeMap<Key, Charge>>,
}

impl Charges {
    pub(super) fn new(account: Account) -> Charges {
        Charges { account, by_key: Mutex::default() }
    }

    /// The records that are counted.
    pub(super) fn keys(&self) -> BTreeSet<Key> {
        set_of(self.by_key.lock().keys().cloned())
    }

    /// Refuses a record that has grown from `bytes_before` by more than the node has room for.
    pub(super) fn check_room(
        &self,
        policies: &Policies,
        bytes_before: usize,
    ) -> Result<(), Refused> {
        let more = bytes_of(policies).saturating_sub(bytes_before);
        Ok(self.account.check(Purpose::Policies, more)?)
    }

    /// Counts the record at `key` with these bytes; none if it is gone.
    pub(super) fn count(&self, key: Key, bytes: Option<usize>) {
        let mut charges = self.by_key.lock();
        match bytes {
            Some(bytes) => charges.insert(key, self.account.count(Purpose::Policies, bytes)),
            None => charges.remove(&key),
        };
    }
}

//! What the records of policies count as in the node's account of memory. They are stored in metadata, but maintenance and
//! listings have all of them in memory at once, parsed.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use thetis_meta::{Component, Key};
use thetis_types::account::{Charge, Purpose};

use super::{Kind, Policies, all_policies_key};
use crate::error::Refused;
use crate::front::Front;

/// Bytes of memory for a record besides its values, for an object besides its members, and for a value besides its text.
const RECORD_BYTES: usize = 1 << 10;
const OBJECT_BYTES: usize = 640;
const VALUE_BYTES: usize = 128;

/// How often a text counts: a listing has it in the record and in the response.
const TEXT_WEIGHT: usize = 2;

/// The charge of each record.
pub(crate) type Charges = BTreeMap<Key, Charge>;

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

impl Front {
    /// Refuses a record that has grown from `bytes_before` by more than the node has room for.
    pub(super) fn check_room_for_policies(
        &self,
        policies: &Policies,
        bytes_before: usize,
    ) -> Result<(), Refused> {
        let more = bytes_of(policies).saturating_sub(bytes_before);
        Ok(self.settings.clients.account.check(Purpose::Policies, more)?)
    }

    /// Counts the record at `key` with these bytes; none if it is gone.
    pub(super) fn count_policies(&self, key: Key, bytes: Option<usize>) {
        let mut charges = self.policy_charges.lock();
        match bytes {
            Some(bytes) => {
                charges.insert(key, self.settings.clients.account.count(Purpose::Policies, bytes))
            }
            None => charges.remove(&key),
        };
    }

    /// Counts the records that any node has changed, given by the keys of a watch; without keys, all. Blocks.
    pub(super) fn recount_policies(&self, keys: Option<&BTreeSet<Key>>) -> Result<(), Refused> {
        let Some(keys) = keys else {
            let mut gone: BTreeSet<Key> = self.policy_charges.lock().keys().cloned().collect();
            self.stored_policies().each(all_policies_key(), |key, policies: Policies| {
                gone.remove(key);
                self.count_policies(key.clone(), Some(bytes_of(&policies)));
                Ok(())
            })?;
            gone.into_iter().for_each(|key| self.count_policies(key, None));
            return Ok(());
        };
        for key in keys {
            if let [Component::Word(word), Component::Text(name)] = &key.components()[..]
                && let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.word() == &word[..])
            {
                let bytes = self.policies(kind, name)?.as_ref().map(bytes_of);
                self.count_policies(kind.key_of(name), bytes);
            }
        }
        Ok(())
    }
}

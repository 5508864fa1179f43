//! The list of a store's ledgers that BookKeeper's metadata keeps (docs/formats/ledgers.md). The store's own metadata
//! catches up from it after a restore.
//!
//! A ledger is listed once it has its final role, and before an append is acknowledged from it. The name of its node
//! says all, so a few requests read the whole list.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use thetis_journal::SealedFile;

use crate::client::{Client, Error};
use crate::owned::{Record, Role};

/// The list has this many parts, because one response of ZooKeeper holds only about 60 000 names.
const PARTS: i64 = 16;

pub(crate) struct Listing {
    client: Arc<Client>,
    /// The name of the store's node.
    pub(crate) store: String,
    /// The names of the nodes that this process has read or written.
    names: Mutex<BTreeMap<i64, String>>,
}

impl Listing {
    pub(crate) fn new(client: &Arc<Client>, store: &str) -> Listing {
        Listing { client: Arc::clone(client), store: store.to_owned(), names: Mutex::default() }
    }

    pub(crate) fn read(&self) -> Result<BTreeMap<i64, Record>, Error> {
        let mut listed = BTreeMap::new();
        for part in 0..PARTS {
            for name in self.client.registry.own_children(&self.part_of(part))? {
                let (id, record) = decode(&name).ok_or_else(|| {
                    Error::Invalid(format!("a newer release has listed a ledger as {name:?}"))
                })?;
                listed.insert(id, record);
                self.names.lock().insert(id, name);
            }
        }
        Ok(listed)
    }

    pub(crate) fn add(&self, id: i64, record: &Record) -> Result<(), Error> {
        let Some(name) = encode(id, record) else { return Ok(()) };
        let path = format!("{}/{name}", self.part_of(id));
        // First, because the node may exist after an error.
        self.names.lock().insert(id, name);
        self.client.registry.own_put(&path, &[], None).map(drop)
    }

    pub(crate) fn remove(&self, id: i64) -> Result<(), Error> {
        let Some(name) = self.names.lock().get(&id).cloned() else { return Ok(()) };
        self.client.registry.own_delete(&format!("{}/{name}", self.part_of(id)))?;
        self.names.lock().remove(&id);
        Ok(())
    }

    /// Deletes the parts of an empty list.
    pub(crate) fn erase(&self) -> Result<(), Error> {
        (0..PARTS).try_for_each(|part| self.client.registry.own_delete(&self.part_of(part)))
    }

    fn part_of(&self, id: i64) -> String {
        format!("{}/{:x}", self.store, id % PARTS)
    }
}

/// Whether a ledger keeps this role until it is removed.
pub(crate) fn is_final(role: &Role) -> bool {
    match role {
        Role::File(name) => {
            SealedFile::sequence_of(name).or(SealedFile::sequence_of_spare(name)).is_some()
        }
        Role::Continues(_) => true,
        Role::Planned(_) | Role::Removed => false,
    }
}

fn encode(id: i64, record: &Record) -> Option<String> {
    match &record.role {
        Role::File(name) if is_final(&record.role) => Some(format!("{id}-{}-{name}", record.mark)),
        Role::Continues(first) => Some(format!("{id}-{}-{first}", record.mark)),
        _ => None,
    }
}

fn decode(name: &str) -> Option<(i64, Record)> {
    let (id, rest) = name.split_once('-')?;
    let (mark, role) = rest.split_once('-')?;
    let role = role.parse().map_or_else(|_| Role::File(role.to_owned()), Role::Continues);
    Some((id.parse().ok()?, Record { mark: mark.parse().ok()?, role }))
        .filter(|it| is_final(&it.1.role))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_the_format() {
        let page = include_str!("../../../../docs/formats/ledgers.md");
        for (id, role) in [(7, Role::File(SealedFile::name_of(1))), (9, Role::Continues(7))] {
            let record = Record { mark: 42, role };
            let name = encode(id, &record).unwrap();
            assert!(page.contains(&format!("`{name}`")), "{name}");
            assert_eq!(decode(&name), Some((id, record)));
        }
        assert_eq!(decode("7-42-0000000000000001.journal.prepare"), None);
    }
}

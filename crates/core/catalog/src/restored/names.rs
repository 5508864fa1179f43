//! The journals know which topics had the names that changed last. So a topic that restored metadata lacks does not begin
//! again at offset 0, as it would with the first client that creates it automatically.

use std::collections::BTreeSet;

use thetis_meta::{Key, MetaError, MetaStore, Write, keys_under, write_all};
use thetis_stream::{Engines, NAMES_MAX, NameBinding, Note, Store, hash};
use thetis_types::{map_of, set_of};

use crate::record::hash_of;
use crate::{CatalogError, Registry, TopicId, is_internal};

/// In place of the hash of a name.
const EVERY_NAME: u64 = 0;

fn reserved_prefix() -> Key {
    super::prefix().word("name")
}

/// Exists if any store has logs that the metadata lacks.
fn unknown_logs_key() -> Key {
    super::prefix().word("unknown-logs")
}

/// Refuses more partitions for a topic that may have had them since the backup.
pub(crate) fn check_growth(meta: &dyn MetaStore, name: &str) -> Result<(), CatalogError> {
    let why = "the metadata is from a backup, and lacks partitions that have records. Restore newer metadata; to begin \
               at offset 0, confirm the restore";
    match meta.get(&unknown_logs_key())? {
        Some(_) => Err(CatalogError::NotGrown { name: name.to_owned(), why: why.to_owned() }),
        None => Ok(()),
    }
}

/// Where the topics differ from what the journals of one store say.
#[derive(Default)]
pub(super) struct NameDifferences {
    /// The hashes of names that should have a topic.
    pub(super) missing: Vec<u64>,
    /// Topics whose names should have none.
    pub(super) deleted: BTreeSet<TopicId>,
    /// Topics whose names should have another.
    pub(super) replaced: BTreeSet<TopicId>,
    /// All of these names as the metadata has them.
    in_metadata: Vec<NameBinding>,
    /// So many names have changed since the backup that the journals may have forgotten some.
    is_incomplete: bool,
}

impl NameDifferences {
    pub(super) fn of(registry: &Registry, store: &Store) -> NameDifferences {
        let Engines { journal, bookkeeper, .. } = store.engines();
        // The local journal may be unused.
        let noted = journal.iter().chain(bookkeeper).map(|it| it.names());
        let noted = noted.max_by_key(Vec::len).unwrap_or_default();
        let mut ids = map_of(noted.iter().map(|it| (it.name, None)));
        for topic in registry.topics.read().iter() {
            ids.entry(hash(topic.name.as_bytes())).and_modify(|id| *id = Some(topic.id));
        }
        let mut found = NameDifferences::default();
        let mut reaches_backup = noted.len() < NAMES_MAX;
        for NameBinding { name, topic } in noted {
            let id = ids[&name];
            if hash_of(id) == topic {
                reaches_backup |= id.is_some() && found.missing.is_empty();
                continue;
            }
            found.in_metadata.push(NameBinding { name, topic: hash_of(id) });
            match id {
                None => found.missing.push(name),
                Some(id) if topic == 0 => drop(found.deleted.insert(id)),
                Some(id) => drop(found.replaced.insert(id)),
            }
        }
        NameDifferences { is_incomplete: !reaches_backup, ..found }
    }

    /// Makes the journals agree with the metadata.
    pub(super) fn accept(&self, store: &Store) {
        self.in_metadata.iter().for_each(|it| store.engines().note(Note::Name(*it)));
    }

    /// Keeps the names from giving out offsets that they have given out since the backup.
    pub(super) fn protect(&self, registry: &Registry, store: &Store) -> Result<(), CatalogError> {
        let has_unknown_records = store.restore_hold().unknown_logs() > 0;
        let others = (self.is_incomplete && has_unknown_records).then_some(&EVERY_NAME);
        let no_growth = has_unknown_records.then(|| Write::put(unknown_logs_key(), ""));
        let reserve = |name: &u64| Write::put(reserved_prefix().number(*name), "");
        let writes = self.missing.iter().chain(others).map(reserve).chain(no_growth);
        write_all(&*registry.environment().meta, writes.collect())?;
        let replaced = self.replaced.iter().filter(|_| has_unknown_records);
        for topic in replaced.filter_map(|it| registry.get_by_id(*it)) {
            for stream in
                topic.here().filter(|it| it.lifecycle() == thetis_stream::Lifecycle::Active)
            {
                stream.seal()?;
            }
        }
        Ok(())
    }
}

/// The names that no new topic may take.
pub(crate) struct ReservedNames(BTreeSet<u64>);

impl ReservedNames {
    pub(crate) fn read(meta: &dyn MetaStore) -> Result<ReservedNames, MetaError> {
        let all = keys_under(meta, reserved_prefix())?;
        let hashes = all.iter().filter_map(|it| it.number_under(&reserved_prefix()));
        Ok(ReservedNames(set_of(hashes)))
    }

    pub(crate) fn check(&self, name: &str) -> Result<(), CatalogError> {
        let is_reserved = [hash(name.as_bytes()), EVERY_NAME].iter().any(|it| self.0.contains(it));
        if is_reserved && !is_internal(name) {
            let fault = "the metadata is from a backup, and may lack a topic of this name. Restore that topic or newer \
                         metadata; to begin again at offset 0, confirm the restore";
            return Err(CatalogError::Name { name: name.to_owned(), fault });
        }
        Ok(())
    }
}

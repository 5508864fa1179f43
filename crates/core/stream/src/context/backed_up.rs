//! Which parts are [backed up](crate::Uploads::back_up). Owns their metadata records (docs/formats/stream-record.md).

use std::collections::BTreeSet;

use thetis_meta::keyspace::BACKED_UP_PARTS;
use thetis_meta::{Item, MetaError, MetaStore, Write, delete_under, read_under, write_all};
use thetis_types::sync::quiet::Mutex;
use thetis_types::{StreamId, set_of};

fn part_of(item: &Item) -> Option<StreamId> {
    item.key.number_under(&BACKED_UP_PARTS.key()).map(StreamId)
}

#[derive(Default)]
pub(crate) struct BackedUp(Mutex<BTreeSet<StreamId>>);

impl BackedUp {
    pub(crate) fn load(meta: &dyn MetaStore) -> Result<BackedUp, MetaError> {
        let all = read_under(meta, BACKED_UP_PARTS.key())?;
        Ok(BackedUp(Mutex::new(set_of(all.iter().filter_map(part_of)))))
    }

    pub(crate) fn has(&self, part: StreamId) -> bool {
        self.0.lock().contains(&part)
    }

    pub(crate) fn add(&self, meta: &dyn MetaStore, part: StreamId) -> Result<(), MetaError> {
        let key = BACKED_UP_PARTS.key().number(part.0);
        write_all(meta, vec![Write::put(key, BACKED_UP_PARTS.envelope.seal(&[]))])?;
        self.0.lock().insert(part);
        Ok(())
    }

    /// Deletes the records of the parts that are gone.
    pub(crate) fn forget(
        &self,
        meta: &dyn MetaStore,
        is_gone: impl Fn(StreamId) -> bool,
    ) -> Result<(), MetaError> {
        if self.0.lock().is_empty() {
            return Ok(());
        }
        delete_under(meta, BACKED_UP_PARTS.key(), |item| part_of(item).is_some_and(&is_gone))
    }
}

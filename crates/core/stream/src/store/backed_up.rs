//! Which parts are [backed up](crate::Uploads::back_up). Owns their metadata records (docs/formats/stream-record.md).

use std::collections::BTreeSet;

use thetis_meta::record::RecordKind;
use thetis_meta::{
    Item, Key, KeyRange, MetaError, MetaStore, Write, delete_under, pages, write_all,
};
use thetis_types::StreamId;
use thetis_types::sync::quiet::Mutex;

/// The envelope of such a record, which has no payload.
const BACKED_UP: RecordKind = RecordKind { kind: 0x0109, schema: 1 };

pub(super) fn all() -> Key {
    Key::of("backed-up")
}

fn part_of(item: &Item) -> Option<StreamId> {
    item.key.number_under(&all()).map(StreamId)
}

#[derive(Default)]
pub(crate) struct BackedUp(Mutex<BTreeSet<StreamId>>);

impl BackedUp {
    pub(super) fn load(meta: &dyn MetaStore) -> Result<BackedUp, MetaError> {
        let mut parts = BTreeSet::new();
        for page in pages(meta, KeyRange::under(all())) {
            parts.extend(page?.iter().filter_map(part_of));
        }
        Ok(BackedUp(Mutex::new(parts)))
    }

    pub(crate) fn has(&self, part: StreamId) -> bool {
        self.0.lock().contains(&part)
    }

    pub(crate) fn add(&self, meta: &dyn MetaStore, part: StreamId) -> Result<(), MetaError> {
        write_all(meta, vec![Write::put(all().number(part.0), BACKED_UP.seal(&[]))])?;
        self.0.lock().insert(part);
        Ok(())
    }

    /// Deletes the records of the parts that are gone.
    pub(super) fn forget(
        &self,
        meta: &dyn MetaStore,
        is_gone: impl Fn(StreamId) -> bool,
    ) -> Result<(), MetaError> {
        if self.0.lock().is_empty() {
            return Ok(());
        }
        delete_under(meta, all(), |item| part_of(item).is_some_and(&is_gone))
    }
}

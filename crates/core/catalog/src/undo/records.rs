//! Deleted records that can be restored: until when they are hidden, and bringing them back together with their compacted view.

use std::sync::atomic::Ordering;

use thetis_stream::Stream;
use thetis_types::{Offset, OffsetRange};

use crate::restored::trims;
use crate::{CatalogError, Undo};

/// The deleted records of a partition that can be restored.
pub struct HiddenRecords {
    /// Their offsets.
    pub offsets: OffsetRange,
    /// Their bytes.
    pub bytes: u64,
    /// When the first of them go for good, in milliseconds since 1970.
    pub until_ms: i64,
}

impl HiddenRecords {
    /// Those of `stream` from an offset on, if it has any. Blocks.
    #[must_use]
    pub fn of(stream: &Stream, from: Offset) -> Option<HiddenRecords> {
        let steps = stream.hidden_trims().list();
        let end = steps.last()?.before;
        let start = from.max(stream.kept_from());
        let until_ms = steps.iter().find(|it| it.before > start)?.until_ms;
        let bytes = stream.with_hidden().bytes_between(start, end).unwrap_or(0);
        Some(HiddenRecords { offsets: OffsetRange::new(start, end), bytes, until_ms })
    }
}

impl Undo {
    /// Brings back the deleted records of `stream` from an offset on. Blocks.
    ///
    /// # Errors
    /// The partition has moved, or metadata failed: call again.
    pub fn restore_records(&self, stream: &Stream, from: Offset) -> Result<(), CatalogError> {
        self.trimmer.await_trims();
        let view = self.registry.compacted_view(stream)?;
        for part in view.iter().chain([stream]) {
            trims::follow_earlier_parts(&self.registry, part)?;
            part.hidden_trims().restore(from)?;
        }
        self.undone_trims.fetch_add(1, Ordering::Relaxed);
        // A view that began after the trim lacks these records, and has none that the partition lacks. It begins again.
        if view.is_some_and(|it| it.kept_from() > stream.trim_offset())
            && let Some(store) = self.registry.shards.store(stream.part().shard())
        {
            store.delete_view(stream.part())?;
            store.create_view(stream.part(), stream.profile())?;
        }
        Ok(())
    }

    /// Removes the deleted records of `stream` for good. Blocks.
    ///
    /// # Errors
    /// As [`Undo::restore_records`].
    pub fn purge_records(&self, stream: &Stream) -> Result<(), CatalogError> {
        let view = self.registry.compacted_view(stream)?;
        let mut both =
            view.iter().chain([stream]).filter(|it| !it.hidden_trims().list().is_empty());
        Ok(both.try_for_each(|it| it.hidden_trims().purge(it.trim_offset()))?)
    }
}

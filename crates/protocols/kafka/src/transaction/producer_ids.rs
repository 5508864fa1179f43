//! Hands out producer ids. A node reserves them in blocks, in metadata.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use thetis_catalog::Catalog;
use thetis_meta::{MetaError, Table, keyspace};

/// The smallest producer id never given to a producer.
const NEXT_PRODUCER: Table<i64> = Table::binary(&keyspace::NEXT_PRODUCER);

/// Producer ids reserved with one metadata write.
const PRODUCER_IDS_PER_BLOCK: i64 = 1_000;

/// No id that is given out gets this high by itself.
const REACHABLE_ID_MAX: i64 = i64::MAX / 4 * 3;

/// The producer ids of this node.
pub(crate) struct ProducerIds {
    catalog: Arc<Catalog>,
    /// What is left of the last block.
    reserved: Mutex<Range<i64>>,
}

impl ProducerIds {
    pub(crate) fn new(catalog: Arc<Catalog>) -> ProducerIds {
        ProducerIds { catalog, reserved: Mutex::new(0..0) }
    }

    /// A producer id that nobody had before, across restarts too.
    pub(crate) fn next(&self) -> Result<i64, MetaError> {
        let mut ids = self.reserved.lock();
        if ids.is_empty() {
            *ids = self.reserve(0)?;
        }
        let id = ids.start;
        ids.start += 1;
        Ok(id)
    }

    /// Gives out only ids above `id` from now on: a link has copied batches of that producer.
    pub(crate) fn pass(&self, id: i64) -> Result<(), MetaError> {
        let mut ids = self.reserved.lock();
        if ids.start <= id && id < REACHABLE_ID_MAX {
            *ids = self.reserve(id + 1)?;
        }
        Ok(())
    }

    /// A lost response costs a block of ids, of which there are enough: the next try reads what is
    /// there and goes on behind it.
    fn reserve(&self, least: i64) -> Result<Range<i64>, MetaError> {
        self.catalog.leadership.check_in_touch()?;
        NEXT_PRODUCER.update(&*self.catalog.environment().meta, &NEXT_PRODUCER.key(), &|value| {
            let next = value.unwrap_or(0).max(self.first()).max(least);
            let end = next + PRODUCER_IDS_PER_BLOCK;
            *value = Some(end);
            Ok(next..end)
        })
    }

    /// The logs may know more producers than metadata, which was lost and made again, or is an older copy that was
    /// put back: no producer may meet another with its id, whose batches would be taken for repeats. Nobody gives out
    /// 65 536 ids a millisecond.
    fn first(&self) -> i64 {
        self.catalog.environment().clock.wall_ms().clamp(0, i64::MAX >> 17) << 16
    }
}

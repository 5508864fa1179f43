//! What compaction asks of the protocol servers, which keep state that refers to a partition's records.

use std::sync::Arc;

use thetis_catalog::config::TableMode;
use thetis_catalog::{Catalog, HookError, Topic, start_of_last};
use thetis_isolation::Committed;
use thetis_stream::Stream;
use thetis_types::{Offset, StoredEntry};

/// The last batch of an idempotent Kafka producer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LastBatch {
    /// Its producer.
    pub producer_id: i64,
    /// The epoch of that.
    pub epoch: i16,
    /// The sequence number of its last record.
    pub last_sequence: i32,
}

/// A protocol's part in compaction. Every function may block, and an error ends the round.
pub trait Protocol: Send + Sync {
    /// The offset from which on all records stay as they are.
    fn needed_from(&self, stream: &Stream) -> Result<Offset, HookError> {
        Ok(stream.committed_end())
    }

    /// For each of `entries`, which lie below [`Protocol::needed_from`], whether it belongs to an aborted transaction.
    fn aborted(&self, _stream: &Stream, entries: &[StoredEntry]) -> Result<Vec<bool>, HookError> {
        Ok(vec![false; entries.len()])
    }

    /// Saves what a start would otherwise read from records that are about to go. Returns the batches whose headers stay.
    fn save(&self, _stream: &Stream) -> Result<Vec<LastBatch>, HookError> {
        Ok(Vec::new())
    }

    /// No reader can have records of aborted transactions from before this offset any more.
    fn forget_aborts(&self, _stream: &Stream, _before: Offset) -> Result<(), HookError> {
        Ok(())
    }
}

/// The transactions of both protocols.
impl Protocol for Committed {
    fn needed_from(&self, stream: &Stream) -> Result<Offset, HookError> {
        Ok(self.stable_end(stream)?)
    }

    fn aborted(&self, stream: &Stream, entries: &[StoredEntry]) -> Result<Vec<bool>, HookError> {
        Ok(self.aborted_among(stream, entries)?)
    }
}

/// The copies that need each record of a topic: those of other sites, and a `cdc` table.
pub(crate) struct Copies {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) topic: Arc<Topic>,
}

impl Protocol for Copies {
    fn needed_from(&self, stream: &Stream) -> Result<Offset, HookError> {
        let Copies { catalog, topic } = self;
        let for_links = catalog.link_holds.held_from(topic, stream)?;
        let unread =
            catalog.tables.offset(topic, stream).filter(|_| topic.config().table == TableMode::Cdc);
        let Some(unread) = unread.filter(|it| *it < for_links) else { return Ok(for_links) };
        let hold_bytes = u64::try_from(topic.config().table_hold_bytes).unwrap_or(u64::MAX);
        Ok(unread.max(start_of_last(stream, hold_bytes)?).min(for_links))
    }
}

/// Several as one.
#[derive(Default)]
pub(crate) struct Protocols(pub(crate) Vec<Arc<dyn Protocol>>);

impl Protocol for Protocols {
    fn needed_from(&self, stream: &Stream) -> Result<Offset, HookError> {
        let end = stream.committed_end();
        self.0.iter().try_fold(end, |end, it| Ok(end.min(it.needed_from(stream)?)))
    }

    fn aborted(&self, stream: &Stream, entries: &[StoredEntry]) -> Result<Vec<bool>, HookError> {
        let mut all = vec![false; entries.len()];
        for protocol in &self.0 {
            let its = protocol.aborted(stream, entries)?;
            all.iter_mut().zip(its).for_each(|(all, is_aborted)| *all |= is_aborted);
        }
        Ok(all)
    }

    fn save(&self, stream: &Stream) -> Result<Vec<LastBatch>, HookError> {
        let saved: Result<Vec<_>, _> = self.0.iter().map(|it| it.save(stream)).collect();
        Ok(saved?.concat())
    }

    fn forget_aborts(&self, stream: &Stream, before: Offset) -> Result<(), HookError> {
        self.0.iter().try_for_each(|it| it.forget_aborts(stream, before))
    }
}

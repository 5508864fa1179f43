//! Transactions for readers of other protocols. A Kafka client drops aborted records by itself; they need it done.
//! And the transactions of other protocols for Kafka's readers.

use std::sync::Arc;

use thetis_stream::Stream;
use thetis_types::{EntryFormat, Offset, StoredEntry};

use crate::broker::Broker;
use crate::compaction::empty;
use crate::partition::Refused;
use crate::records::BatchHeader;

/// The producer of a batch that belongs to a transaction.
fn producer_of(entry: &StoredEntry) -> Option<i64> {
    let header =
        (entry.format == EntryFormat::KafkaBatch).then(|| BatchHeader::read(&entry.payload));
    header?.ok().filter(|it| it.attributes.is_transactional()).map(|it| it.producer_id)
}

type Keep = dyn Fn(&Stream, &mut Vec<StoredEntry>) -> Result<(), String> + Send + Sync;

/// What another protocol knows of its transactions.
#[derive(Clone)]
pub(crate) struct Foreign(Arc<Keep>);

impl Foreign {
    /// Leaves what is committed of `entries`. Returns where an open transaction begins among them. Blocks.
    pub(crate) fn keep_committed(
        &self,
        stream: &Stream,
        entries: &mut Vec<StoredEntry>,
    ) -> Result<Option<Offset>, String> {
        let (count, first) = (entries.len(), entries.first().map(|entry| entry.base_offset));
        (self.0)(stream, entries)?;
        for entry in entries
            .iter_mut()
            .filter(|it| it.format == EntryFormat::PulsarMessage && it.payload.is_empty())
        {
            entry.payload = empty(entry.record_count).map_err(|error| error.to_string())?;
            entry.format = EntryFormat::KafkaBatch;
        }
        Ok(entries.last().map(|last| last.range().end).or(first).filter(|_| entries.len() < count))
    }
}

impl Broker {
    /// Has `read_committed` consumers respect the transactions of another protocol. `keep` cuts entries off where an open
    /// one begins, and empties the payloads of aborted ones. Only the first call counts.
    pub fn respect(&self, keep: Arc<Keep>) {
        let _ = self.foreign_transactions.set(Foreign(keep));
    }

    /// Cuts entries that were read from `stream` off where an open transaction begins, and empties aborted batches. Blocks.
    ///
    /// # Errors
    /// The transactions of the partition are not known.
    pub fn keep_committed(
        &self,
        stream: &Stream,
        entries: &mut Vec<StoredEntry>,
    ) -> Result<(), Refused> {
        if entries.iter().all(|entry| producer_of(entry).is_none()) {
            return Ok(());
        }
        let partition = self.partition(stream);
        let stable_end = partition.stable_end()?;
        entries.retain(|entry| entry.base_offset < stable_end);
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(()) };
        for aborted in partition.aborted_in(first.base_offset, last.range().end)? {
            let from = entries.partition_point(|entry| entry.base_offset < aborted.first);
            for entry in entries[from..].iter_mut().take_while(|it| it.base_offset < aborted.marker)
            {
                if producer_of(entry) == Some(aborted.producer_id) {
                    entry.payload = empty(entry.record_count)?;
                }
            }
        }
        Ok(())
    }
}

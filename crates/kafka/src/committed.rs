//! Transactions for readers of other protocols. A Kafka client drops aborted records by itself; they need it done.

use thetis_stream::Stream;
use thetis_types::{EntryFormat, StoredEntry};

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

impl Broker {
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

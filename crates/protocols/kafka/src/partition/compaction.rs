//! Kafka's part in compaction, which `thetis_compaction` does: saves the state of producers before their batches go, and
//! keeps what readers are told of aborted transactions in step with the markers that are left.

use thetis_catalog::HookError;
use thetis_compaction::{LastBatch, Protocol};
use thetis_meta::write_all;
use thetis_stream::Stream;
use thetis_types::{EntryFormat, Offset, StoredEntry, planted};

use super::{ActiveProducer, Partition, Refused, Registry};
use crate::isolation::Aborted;
use crate::records::BatchHeader;

impl Partition {
    /// The aborted transactions of which a client is told together with `entries`, which one read at `from` has returned.
    ///
    /// A client drops a producer's transactional batches from the start of such a transaction up to its marker. So one whose
    /// marker compaction has removed is left out, or the client would drop later ones, too. Its records went before the marker.
    ///
    /// # Errors
    /// The state cannot be loaded.
    pub fn aborted_for(
        &self,
        from: Offset,
        entries: &[StoredEntry],
    ) -> Result<Vec<Aborted>, Refused> {
        let Some(last) = entries.last() else { return Ok(Vec::new()) };
        let mut aborted = self.aborted_in(from, last.range().end)?;
        if !planted("compaction: the markers of aborts go") {
            aborted.retain(|it| {
                let place = entries.partition_point(|entry| entry.range().end <= it.marker);
                entries.get(place).is_none_or(is_marker)
            });
        }
        Ok(aborted)
    }
}

fn is_marker(entry: &StoredEntry) -> bool {
    entry.format == EntryFormat::KafkaBatch
        && BatchHeader::read(&entry.payload).is_ok_and(|it| it.attributes.is_control())
}

impl Protocol for Registry {
    fn save(&self, stream: &Stream) -> Result<Vec<LastBatch>, HookError> {
        let partition = self.of(stream);
        // First: it loads the state.
        let producers = partition.active_producers()?;
        let _saving = self.saving.read();
        partition.save().map_err(|error| format!("its producers cannot be saved: {error}"))?;
        let last = |ActiveProducer { producer, last_sequence, .. }| LastBatch {
            producer_id: producer.id,
            epoch: producer.epoch,
            last_sequence,
        };
        Ok(producers.into_iter().map(last).collect())
    }

    fn forget_aborts(&self, stream: &Stream, before: Offset) -> Result<(), HookError> {
        let partition = self.of(stream);
        let writes = match &mut *partition.state.lock() {
            Some(state) => state.saved.forget(stream.id(), &mut state.isolation, before),
            None => Vec::new(),
        };
        Ok(write_all(&*partition.meta, writes)?)
    }
}

//! A partition that a link writes: takes the batches of another cluster without the checks that are meant for producers, and
//! learns of their producers and transactions as a load would.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use thetis_catalog::AdmittedAppend;
use thetis_stream::{AppendBackoff, Appending};
use thetis_types::{EntryFormat, Offset, OffsetRange, planted};

use super::memory::IDLE_PRODUCERS_MAX;
use super::{End, Partition, Producer, Refused, State, facts};
use crate::partition::fence::Fence;
use crate::records::{Batch, BatchHeader};

/// A copied batch of a producer. It has its bytes only if it is a marker.
pub(super) struct Copied {
    batch: Batch,
    offsets: OffsetRange,
    placed_ms: i64,
}

/// Who has written to a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Writers {
    /// The open transactions: the producer id and the first offset of each.
    pub open: Vec<(i64, Offset)>,
    /// The highest id of the producers that the partition remembers.
    pub producer_id_max: Option<i64>,
}

impl Partition {
    /// Places an entry of a link; `None` if that has to be tried again after a pause. Blocks while the state is loaded.
    ///
    /// # Errors
    /// Why it was not taken.
    pub fn try_copy(
        &self,
        admitted: AdmittedAppend<'_>,
        backoff: &mut AppendBackoff,
        now_ms: i64,
    ) -> Result<Option<Appending>, Refused> {
        let entry = &admitted.append().entry;
        let is_batch = entry.format == EntryFormat::KafkaBatch;
        let header = is_batch.then(|| BatchHeader::read(&entry.payload)).transpose()?;
        let header = header.filter(|it| it.producer_id >= 0);
        let mut slot = self.state.lock();
        let state = self.loaded(&mut slot, now_ms)?;
        if header.is_some_and(|it| it.attributes.is_transactional()) {
            // Before there is an end that covers the batch.
            self.is_plain.store(false, Ordering::Release);
        }
        let Some(appending) = admitted.try_place(backoff)? else { return Ok(None) };
        if let Some(header) = header.filter(|_| !planted("link: transactions are not followed")) {
            // A slice would keep the whole response in memory.
            let bytes = match header.attributes.is_control() {
                true => Bytes::copy_from_slice(&entry.payload),
                false => Bytes::new(),
            };
            let batch = Batch { header, bytes };
            state.copied.push_back(Copied { batch, offsets: appending.range(), placed_ms: now_ms });
        }
        self.count(state, admitted.append());
        Ok(Some(appending))
    }

    /// Who has written the committed records. Blocks while the state is loaded.
    ///
    /// # Errors
    /// The state cannot be loaded.
    pub fn writers(&self) -> Result<Writers, Refused> {
        self.with_state(|state| Writers {
            open: state.isolation.open().collect(),
            producer_id_max: state.producers.each().map(|(id, ..)| id).max(),
        })
    }

    /// The marker that aborts a copied transaction.
    ///
    /// # Errors
    /// The state cannot be loaded.
    pub fn abortion_of(&self, producer_id: i64) -> Result<End, Refused> {
        self.with_state(|state| End {
            producer: Producer {
                id: producer_id,
                epoch: state.producers.epoch(producer_id).unwrap_or(0),
            },
            coordinator_epoch: state.fences.get(producer_id).map_or(0, |it| it.coordinator_epoch),
            commits: false,
            is_epoch_bumped: false,
        })
    }
}

impl State {
    /// Takes note of the copied batches below `end`, which are committed.
    ///
    /// SUBTLE: not when they are placed, as with a producer's batches. A producer begins a transaction only when the marker of
    /// its last one is committed, but a link has many of its transactions in flight.
    pub(super) fn confirm_copied(&mut self, end: Offset) {
        while let Some(copied) = self.copied.pop_front_if(|it| it.offsets.end <= end) {
            let Copied { batch, offsets, placed_ms } = copied;
            let (header, offset) = (&batch.header, offsets.start);
            if header.attributes.is_control() {
                let (id, epoch) = (header.producer_id, header.producer_epoch);
                self.producers.replay_marker(id, epoch, offset, placed_ms);
            } else if self.producers.epoch(header.producer_id).is_some()
                || self.check_room_for_producer().is_ok()
            {
                self.producers.replay(&facts(header, header.max_timestamp), offset, placed_ms);
                // A link copies the producers of days in minutes, and none of them retries here.
                self.producers
                    .forget_silent(placed_ms, IDLE_PRODUCERS_MAX, |id| self.isolation.has_open(id));
            }
            self.isolation.replay(&batch, offsets);
            if let Some(coordinator_epoch) = batch.coordinator_epoch() {
                let fence = Fence { coordinator_epoch, written_ms: placed_ms };
                self.fences.raise(header.producer_id, fence);
            }
            if self.copied.is_empty() {
                self.copied.shrink_to_fit();
            }
        }
    }
}

//! The transactions of a partition: writes their ends, and tells readers how far they may see.

use std::sync::atomic::Ordering;

use thetis_stream::{Append, AppendBackoff, Appending, Lifecycle};
use thetis_types::{Entry, EntryFormat, Offset, Outcome, planted};

use super::{Partition, Refused, STATE_WAIT_MAX, State, Tried, facts};
use crate::isolation::{Aborted, Marker};
use crate::partition::fence::Fence;
use crate::partition::producers::{BatchFacts, Refusal, Verdict};
use crate::records::{BatchHeader, end_marker};

/// A producer id and its epoch. A later epoch fences earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Producer {
    /// Its id.
    pub id: i64,
    /// Its epoch.
    pub epoch: i16,
}

/// The end of a transaction, as its coordinator wants it written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// Whose transaction it is.
    pub producer: Producer,
    /// See [`crate::partition::fence`].
    pub coordinator_epoch: i32,
    /// Whether it was committed.
    pub commits: bool,
    /// The sender says that the producer epoch rose with this end (KIP-890).
    pub is_epoch_bumped: bool,
}

impl End {
    /// Whether a transaction that is open under this producer epoch began after the one that this ends.
    pub(crate) fn precedes(&self, open_epoch: i16) -> bool {
        let is_bumped = self.is_epoch_bumped && !planted("markers: a bumped epoch is ignored");
        match is_bumped && open_epoch < i16::MAX {
            true => self.producer.epoch <= open_epoch,
            false => self.producer.epoch < open_epoch,
        }
    }
}

/// A producer as operators see it.
pub(crate) struct ActiveProducer {
    pub(crate) producer: Producer,
    pub(crate) last_sequence: i32,
    pub(crate) last_append_ms: i64,
    pub(crate) coordinator_epoch: i32,
    pub(crate) transaction_from: Option<Offset>,
}

impl State {
    /// librdkafka uses the sequence numbers of a batch again if that timed out before an abort. So only within the open
    /// transaction do the same numbers mean the same records.
    pub(super) fn check_sequence(
        &self,
        batch: &BatchFacts,
        is_transactional: bool,
    ) -> Result<Verdict, Refused> {
        let verdict = self.producers.check(batch);
        let may_be_earlier = match verdict {
            Verdict::Duplicate { base_offset, .. } => {
                self.isolation.open_from(batch.producer_id).is_none_or(|it| base_offset < it)
            }
            _ => verdict == Verdict::Refuse(Refusal::DuplicateSequenceNumber),
        };
        if is_transactional && may_be_earlier { Err(Refused::UsedSequence) } else { Ok(verdict) }
    }
}

impl Partition {
    /// Writes that a transaction has ended, and waits until that is committed. A repeated or late marker ends no later transaction.
    pub(crate) async fn end_transaction(&self, end: End, now_ms: i64) -> Result<(), Refused> {
        // A terminated partition takes no marker, and needs none for a transaction that has no records in it.
        if self.stream.lifecycle() == Lifecycle::Sealed
            && !(end.commits
                && self.with_state(|state| state.isolation.has_open(end.producer.id))?)
        {
            return Ok(());
        }
        let mut backoff = AppendBackoff::default();
        let mut appending = loop {
            if let Some(appending) = self.try_end(end, &mut backoff, now_ms)? {
                break appending;
            }
            tokio::time::sleep(backoff.pause()).await;
        };
        appending.start();
        let until = appending.range().end;
        match appending.await {
            Ok(_) => Ok(()),
            // Objects are late. The coordinator must not forget the transaction before they have its marker.
            Err(late)
                if late.outcome() == Outcome::Committed
                    && self.stream.uploads().published(until).await =>
            {
                Ok(())
            }
            Err(failed) => Err(failed.into()),
        }
    }

    /// Places the marker of a transaction; `None` if that has to be tried again after a pause.
    ///
    /// # Errors
    /// Why it was not taken.
    pub fn try_end(
        &self,
        end: End,
        backoff: &mut AppendBackoff,
        now_ms: i64,
    ) -> Result<Option<Appending>, Refused> {
        let End { producer, coordinator_epoch, .. } = end;
        let Some(mut slot) = self.state.try_lock_for(STATE_WAIT_MAX) else {
            backoff.wait_longer();
            return Ok(None);
        };
        let state = self.loaded(&mut slot, now_ms)?;
        let is_stale = |known| match state.isolation.has_open(producer.id) {
            true => end.precedes(known),
            false => producer.epoch < known,
        };
        if state.producers.epoch(producer.id).is_some_and(is_stale) {
            return Err(Refusal::InvalidProducerEpoch.into());
        }
        if state.fences.refuses(producer.id, coordinator_epoch) {
            return Err(Refused::CoordinatorFenced);
        }
        self.place_marker(state, end, backoff, now_ms)
    }

    /// Aborts the open transaction of a producer whose coordinator has verified a later one.
    ///
    /// A coordinator begins a transaction only when the one before has all its markers. So this partition has lost the
    /// marker, in a forced election or a restore. Left open, the transaction would be committed together with the next one.
    pub(super) fn abort_hanging(
        &self,
        state: &mut State,
        producer: Producer,
        backoff: &mut AppendBackoff,
        now_ms: i64,
    ) -> Result<Tried, Refused> {
        let coordinator_epoch = state.fences.get(producer.id).map_or(0, |it| it.coordinator_epoch);
        let end = End { producer, coordinator_epoch, commits: false, is_epoch_bumped: false };
        let Some(mut appending) = self.place_marker(state, end, backoff, now_ms)? else {
            return Ok(Tried::Later);
        };
        tracing::warn!(stream = %self.stream.id(), producer = producer.id, "a transaction whose marker was lost is aborted");
        appending.start();
        Ok(Tried::InFlight(appending.range().start))
    }

    fn place_marker(
        &self,
        state: &mut State,
        End { producer, coordinator_epoch, commits, .. }: End,
        backoff: &mut AppendBackoff,
        now_ms: i64,
    ) -> Result<Option<Appending>, Refused> {
        let producer_facts = (producer.id, producer.epoch);
        let payload = end_marker(producer_facts, coordinator_epoch, commits, now_ms)?;
        let format = EntryFormat::KafkaBatch;
        let entry = Entry { record_count: 1, max_timestamp: now_ms, format, payload };
        let append = Append::bookkeeping(entry);
        let Some(appending) = self.stream.try_append(&append, backoff)? else { return Ok(None) };
        let offset = appending.range().start;
        state.isolation.marked(Marker { offset, producer_id: producer.id, commits });
        if state.producers.marked(producer.id, producer.epoch, offset, now_ms) {
            state.in_flight.push_back((producer.id, offset));
        }
        state.ends.add(producer.id);
        state.fences.raise(producer.id, Fence { coordinator_epoch, written_ms: now_ms });
        self.count(state, &append);
        Ok(Some(appending))
    }

    /// The end of what readers of committed records may see: the committed end, or where the oldest open transaction begins.
    /// Blocks while the state is loaded.
    ///
    /// # Errors
    /// The state cannot be loaded.
    pub fn stable_end(&self) -> Result<Offset, Refused> {
        // The end first: see where `is_plain` is set.
        let end = self.stream.committed_end();
        if self.is_plain.load(Ordering::Acquire) {
            return Ok(end);
        }
        self.with_state(|state| {
            let end = self.stream.committed_end();
            state.confirm_copied(end);
            state.isolation.stable_end(end).max(self.stream.trim_offset())
        })
    }

    /// Aborted transactions with records in `[from, until)`.
    ///
    /// # Errors
    /// The state cannot be loaded.
    pub fn aborted_in(&self, from: Offset, until: Offset) -> Result<Vec<Aborted>, Refused> {
        if self.is_plain.load(Ordering::Acquire) {
            return Ok(Vec::new());
        }
        self.with_state(|state| state.isolation.aborted_in(from, until))
    }

    /// Whether a producer has an open transaction here.
    pub(crate) fn has_open(&self, producer_id: i64) -> Result<bool, Refused> {
        self.with_state(|state| state.isolation.has_open(producer_id))
    }

    /// Whether the partition remembers a producer.
    pub(crate) fn knows(&self, producer_id: i64) -> Result<bool, Refused> {
        self.with_state(|state| state.producers.epoch(producer_id).is_some())
    }

    /// Keeps later batches of a new producer from overtaking this one, which is refused for the moment.
    pub(crate) fn expect_again(&self, header: &BatchHeader) -> Result<(), Refused> {
        self.with_state(|state| {
            if header.producer_id >= 0 && state.producers.epoch(header.producer_id).is_none() {
                state.first_batches.see(&facts(header, header.max_timestamp));
            }
        })
    }

    /// Whether a batch is stored already, or on its way.
    pub(crate) fn is_repeat(
        &self,
        header: &BatchHeader,
        max_timestamp: i64,
    ) -> Result<bool, Refused> {
        let (batch, is_transactional) =
            (facts(header, max_timestamp), header.attributes.is_transactional());
        let verdict = self.with_state(|state| state.check_sequence(&batch, is_transactional))?;
        Ok(matches!(verdict, Ok(Verdict::Duplicate { .. } | Verdict::Wait { .. })))
    }

    /// Notes a batch that is refused before it comes here, so that no later one of its producer is stored first.
    pub(crate) fn note_refused(&self, header: &BatchHeader) -> Result<(), Refused> {
        self.with_state(|state| {
            if state.producers.epoch(header.producer_id).is_none() {
                state.first_batches.see(&facts(header, -1));
            }
        })
    }

    /// Who writes here.
    pub(crate) fn active_producers(&self) -> Result<Vec<ActiveProducer>, Refused> {
        self.with_state(|state| {
            let active =
                state.producers.each().map(|(id, epoch, last_sequence, last_append_ms)| {
                    ActiveProducer {
                        producer: Producer { id, epoch },
                        last_sequence,
                        last_append_ms,
                        coordinator_epoch: state
                            .fences
                            .get(id)
                            .map_or(0, |it| it.coordinator_epoch),
                        transaction_from: state.isolation.open_from(id),
                    }
                });
            active.collect()
        })
    }

    pub(super) fn with_state<T>(&self, act: impl FnOnce(&mut State) -> T) -> Result<T, Refused> {
        let act = |slot: &mut _| Ok(act(self.loaded(slot, self.stream.stamp_ms())?));
        match self.state.try_lock() {
            Some(mut slot) => act(&mut slot),
            // Perhaps it is loaded at this moment.
            None => tokio::task::block_in_place(|| act(&mut self.state.lock())),
        }
    }
}

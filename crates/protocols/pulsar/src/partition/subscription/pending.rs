//! Acknowledgements of open transactions. They are kept in metadata, and move to the cursor when their transaction commits.
//! Meanwhile their messages are not sent again, and no transaction can acknowledge them again.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_cursor::Cursor;
use thetis_meta::Key;
use thetis_types::{Offset, OffsetRange, planted};

use super::{Inner, Subscription};
use crate::acks::CUMULATIVE;
use crate::error::Refused;
use crate::runtime;
use crate::transactions::{PendingAcks, State, TransactionId, acks_in, acks_key};
use crate::wire::{Ack, ServerError};

/// What one transaction has acknowledged.
#[derive(Default)]
pub(super) struct Pending {
    offsets: Cursor,
    /// Entries that were acknowledged one by one. They are sent again after an abort.
    entries: BTreeMap<Offset, OffsetRange>,
    /// Whether metadata lacks some of it.
    is_unsaved: bool,
}

impl Pending {
    fn ranges(&self) -> Vec<OffsetRange> {
        let first = OffsetRange::new(Offset(0), self.offsets.mark());
        std::iter::once(first).chain(self.offsets.ranges()).filter(|it| it.count() > 0).collect()
    }
}

impl Inner {
    /// The transactions that have acknowledged a part of `ranges`.
    pub(super) fn holders(&self, ranges: &[OffsetRange]) -> impl Iterator<Item = TransactionId> {
        let holding = self.pending.iter().filter(|(_, pending)| {
            ranges
                .iter()
                .any(|it| it.count() > 0 && pending.offsets.unfinished(*it).next() != Some(*it))
        });
        holding.map(|(id, _)| *id)
    }

    /// Whether the transaction `id` has acknowledged all of `ranges`. Some clients repeat the earlier messages of a batch
    /// with each new one.
    fn has_acknowledged(&self, id: TransactionId, ranges: &[OffsetRange]) -> bool {
        self.pending
            .get(&id)
            .is_some_and(|own| ranges.iter().all(|it| own.offsets.is_finished(*it)))
    }
}

impl Subscription {
    fn pending_key(&self, id: TransactionId) -> Key {
        acks_key(self.stream.id().0, &self.name).number(id)
    }

    /// Takes over what an earlier process, or another node, has left.
    pub(super) fn restore(self: &Arc<Self>, all: Vec<PendingAcks>) {
        for PendingAcks { id, ranges } in all {
            let ranges =
                ranges.into_iter().map(|(start, count)| OffsetRange::at(Offset(start), count));
            self.add_pending(id, ranges.collect(), Vec::new());
        }
    }

    fn add_pending(
        self: &Arc<Self>,
        id: TransactionId,
        ranges: Vec<OffsetRange>,
        entries: Vec<OffsetRange>,
    ) {
        let mut inner = self.inner.lock();
        let pending = inner.pending.entry(id).or_insert_with(|| {
            let (this, transactions) = (Arc::downgrade(self), self.transactions.clone());
            runtime::spawn(async move {
                let state = transactions.ended(id).await;
                let Some(this) = this.upgrade() else { return };
                let _turn = this.pending_turn.lock().await;
                if let Err(refused) = this.resolve(id, state).await {
                    tracing::warn!(
                        why = refused.message,
                        "acknowledgements of a transaction stay in metadata"
                    );
                }
            });
            Pending::default()
        });
        for range in ranges {
            pending.is_unsaved |= pending.offsets.finish(range);
        }
        pending.entries.extend(entries.into_iter().map(|entry| (entry.start, entry)));
    }

    /// Acknowledges messages in a transaction. [`Subscription::save_pending`] makes that durable.
    pub(crate) async fn acknowledge_in(
        self: &Arc<Self>,
        id: TransactionId,
        ack: &Ack,
    ) -> Result<(), Refused> {
        let conflict = |why| Err(Refused::new(ServerError::TransactionConflict, why));
        let _turn = self.pending_turn.lock().await;
        let (finished, ranges) = self.meant_by(ack)?;
        let others: Vec<_> = self.inner.lock().holders(&ranges).filter(|it| *it != id).collect();
        for other in others {
            match self.transactions.state(other)? {
                State::Open => return conflict("another transaction has acknowledged the message"),
                state => self.resolve(other, state).await?,
            }
        }
        // Two consumers have processed the same message, and only one of them may commit its results.
        let is_done = |range: &OffsetRange| self.with_cursor(|cursor| cursor.is_finished(*range));
        if finished.iter().any(|it| it.ranges.iter().all(is_done)) {
            return conflict("the message is acknowledged already");
        }
        // A message was delivered again, as after a failover, and the transaction has the results of both deliveries.
        let is_own = |ranges: &[OffsetRange]| self.inner.lock().has_acknowledged(id, ranges);
        let is_repeated = match ack.ack_type {
            CUMULATIVE => !finished.is_empty() && is_own(&ranges),
            _ => finished.iter().any(|it| is_own(&it.ranges)),
        };
        if is_repeated {
            return conflict("this transaction has acknowledged the message already");
        }
        let entries = finished.iter().map(|it| it.entry).filter(|_| ack.ack_type != CUMULATIVE);
        self.add_pending(id, ranges, entries.collect());
        Ok(())
    }

    /// Writes all that a transaction has acknowledged so far, so that many acknowledgements share one write.
    pub(crate) async fn save_pending(&self, id: TransactionId) -> Result<(), Refused> {
        let _turn = self.pending_turn.lock().await;
        let ranges =
            self.inner.lock().pending.get(&id).filter(|it| it.is_unsaved).map(Pending::ranges);
        let Some(ranges) = ranges.filter(|_| self.is_durable()) else { return Ok(()) };
        if planted("pulsar transactions: acknowledgements are not saved") {
            return Ok(());
        }
        acks_in(&*self.meta).change(&self.pending_key(id), |record| {
            let ranges = ranges.iter().map(|it| (it.start.0, it.count())).collect();
            *record = Some(PendingAcks { id, ranges });
            Ok(())
        })?;
        self.inner.lock().pending.entry(id).and_modify(|it| it.is_unsaved = false);
        Ok(())
    }

    /// Forgets the acknowledgements of all transactions, because the subscription begins anew or ends.
    pub(crate) async fn drop_pending(&self) -> Result<(), Refused> {
        let _turn = self.pending_turn.lock().await;
        let ids: Vec<_> = self.inner.lock().pending.keys().copied().collect();
        for id in ids {
            self.resolve(id, self.transactions.state(id)?).await?;
        }
        if !self.is_durable() || planted("pulsar transactions: a seek leaves old acknowledgements")
        {
            return Ok(());
        }
        // Records that could not be deleted when their transactions ended would be applied again after a restart.
        let records = acks_in(&*self.meta);
        let all = acks_key(self.stream.id().0, &self.name);
        records.each(all, |key, _: PendingAcks| records.delete(key.clone()))
    }

    /// Moves the acknowledgements of a committed transaction to the cursor; has the messages of any other sent again. The
    /// caller holds `pending_turn`.
    async fn resolve(&self, id: TransactionId, state: State) -> Result<(), Refused> {
        let record = {
            let mut inner = self.inner.lock();
            let Some(pending) = inner.pending.remove(&id) else { return Ok(()) };
            if state == State::Committed {
                let entries = Vec::from_iter(pending.entries.values().copied());
                let ranges = pending.ranges();
                // A plain acknowledgement may have finished them in memory only.
                let of_all = self.position.finish_for_receipt(&ranges);
                self.note(&mut inner, &ranges, &entries);
                of_all
            } else {
                for start in pending.entries.into_keys() {
                    if let Some(consumer) = inner.delivery.consumer_of(start) {
                        inner.delivery.refuse(
                            consumer,
                            Some(&[start]),
                            self.with_cursor(Cursor::mark),
                        );
                    }
                }
                None
            }
        };
        self.wake.notify_one();
        self.write(record).await?;
        acks_in(&*self.meta).delete(self.pending_key(id))
    }
}

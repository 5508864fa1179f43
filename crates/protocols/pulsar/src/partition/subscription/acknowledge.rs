//! Applies acknowledgements to the cursor and the delivery of a subscription. `pending` has those of open transactions.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_cursor::{ConsumerId, Cursor, Mode, Placed, RANGES_MAX, Unwritten};
use thetis_stream::{Append, AppendBackoff, Appending, Stream};
use thetis_types::{Offset, OffsetRange, planted};

use super::{ACKNOWLEDGED_RANGES_MAX, Inner, Subscription, memory};
use crate::acks;
use crate::bounds;
use crate::cursor_log;
use crate::error::Refused;
use crate::runtime;
use crate::wire::{Ack, MessageId};

impl Subscription {
    /// Messages are finished. That is durable when the returned append is.
    pub(crate) async fn acknowledge(&self, ack: &Ack) -> Result<Option<Appending>, Refused> {
        let (finished, ranges) = self.meant_by(ack)?;
        let entries: Vec<OffsetRange> = finished.iter().map(|it| it.entry).collect();
        let record = {
            let mut inner = self.inner.lock();
            let for_receipt = ack.request_id.and_then(|_| {
                // A cumulative one also covers what is below the mark, which may be finished in memory only.
                let last = entries.iter().map(|it| it.start).max();
                let below = last.filter(|_| is_cumulative(ack));
                let below = below.map(|last| OffsetRange::new(Offset(0), last));
                let all: Vec<_> = ranges.iter().copied().chain(below).collect();
                self.position.finish_for_receipt(&all)
            });
            let of_new = self.note(&mut inner, &ranges, &entries);
            for_receipt.or(of_new)
        };
        self.append(record).await
    }

    /// Counts an acknowledgement and applies it in memory. [`Subscription::append_unwritten`] has to follow.
    pub(crate) fn acknowledge_into(
        &self,
        consumer: ConsumerId,
        ack: &Ack,
        buffer: &mut Vec<OffsetRange>,
        unwritten: &mut Unwritten,
    ) -> Result<(), Refused> {
        let mut inner = self.inner.lock();
        if let Some(messages) = self.sent_entries(&inner, ack, buffer) {
            let now_ms = self.count_finished(&mut inner, consumer, messages);
            self.acknowledged_ms.store(now_ms, Ordering::Relaxed);
            self.finish_into(&mut inner, buffer, buffer, unwritten, now_ms);
            return Ok(());
        }
        // Other ids may need a read.
        drop(inner);
        self.count_acknowledged(consumer, ack);
        let (finished, ranges) = self.meant_by(ack)?;
        let entries = Vec::from_iter(finished.iter().map(|it| it.entry));
        self.finish_into(
            &mut self.inner.lock(),
            &ranges,
            &entries,
            unwritten,
            self.clock.wall_ms(),
        );
        Ok(())
    }

    /// Where the records of its cursor go, if it is durable.
    pub(crate) fn cursor_log(&self) -> Option<&Stream> {
        self.position.log()
    }

    /// Appends one record for acknowledgements whose subscriptions have the same [log](Self::cursor_log). Cancel safe: the
    /// call can be repeated.
    pub(crate) async fn append_unwritten(
        all: &[(Arc<Subscription>, Unwritten)],
    ) -> Result<(), Refused> {
        let Some(cursors) = all.first().and_then(|(it, _)| it.position.cursors()) else {
            return Ok(());
        };
        for (subscription, unwritten) in all {
            if unwritten.needs_place() {
                cursor_log::place_cursor(&subscription.position).await?;
            }
        }
        let mut backoff = AppendBackoff::default();
        let end = loop {
            // Made anew after a wait, in which a subscription may have been replaced by another of its name.
            let changes = all.iter().map(|(it, unwritten)| (&it.position, unwritten));
            match cursors.try_append_all(changes, &mut backoff)? {
                Some(Placed::Now(appending)) => break appending.range().end,
                Some(Placed::Before(_)) => return Ok(()),
                None => runtime::sleep(backoff.pause()).await,
            }
        };
        for (subscription, _) in all {
            subscription.noted_until.fetch_max(end.0, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The usual case of [`Subscription::meant_by`]: `ack` names only whole entries that consumers have, and no limit applies.
    /// Puts them into `entries`, and returns how many of their messages are unfinished.
    fn sent_entries(
        &self,
        inner: &Inner,
        ack: &Ack,
        entries: &mut Vec<OffsetRange>,
    ) -> Option<u64> {
        if is_cumulative(ack) {
            return None;
        }
        entries.clear();
        for id in &ack.message_id {
            let start = Offset(id.entry);
            let entry = OffsetRange::new(start, inner.delivery.end_of(start)?);
            let is_whole = id.ack_set.is_empty() && acks::least_count(id) <= entry.count();
            if !is_whole || !self.ledgers.contains(id.ledger) {
                return None;
            }
            entries.push(entry);
        }
        entries.sort_unstable_by_key(|it| it.start);
        entries.dedup();
        self.with_cursor(|cursor| {
            (cursor.ranges().len() < ACKNOWLEDGED_RANGES_MAX)
                .then(|| entries.iter().map(|it| cursor.unfinished_count(*it)).sum())
        })
    }

    /// What an acknowledgement says of each entry that it names, and all offsets that it covers.
    pub(super) fn meant_by(
        &self,
        ack: &Ack,
    ) -> Result<(Vec<acks::Finished>, Vec<OffsetRange>), Refused> {
        self.acknowledged_ms.store(self.clock.wall_ms(), Ordering::Relaxed);
        let is_cumulative = is_cumulative(ack);
        if is_cumulative && !matches!(self.inner.lock().delivery.mode(), Mode::One(_)) {
            // It would cover messages that other consumers have.
            return Ok(Default::default());
        }
        let end = self.stream.committed_end().0;
        let is_ours = |id: &&MessageId| self.ledgers.contains(id.ledger) && id.entry < end;
        let mut ids: Vec<&MessageId> = ack.message_id.iter().filter(is_ours).collect();
        // So that each entry is read once at most.
        ids.sort_by_key(|id| id.entry);
        let (mut finished, mut count, mut opened) = (Vec::new(), 0, None);
        for id in ids {
            let of_entry = acks::finished(id, self.named_by(id, &mut opened)?);
            count += of_entry.ranges.len();
            bounds::at_most("ranges in an acknowledgement", count, RANGES_MAX)?;
            finished.push(of_entry);
        }
        let mut ranges: Vec<OffsetRange> =
            finished.iter().flat_map(|it| it.ranges.iter().copied()).collect();
        // Mostly they follow each other, and the cursor and its log need only one.
        ranges.dedup_by(|next, before| {
            let follows = before.end == next.start;
            if follows {
                before.end = next.end;
            }
            follows
        });
        if is_cumulative {
            let mark = self.position.with_cursor(Cursor::mark);
            let before = finished.iter().map(|it| it.entry.start).max();
            ranges.extend(before.filter(|it| *it > mark).map(|it| OffsetRange::new(mark, it)));
        }
        // A cumulative one adds ranges only with the bits of a batch, and otherwise frees them.
        if !is_cumulative || ranges.len() > memory::ALWAYS_ALLOWED {
            self.check_ranges(&ranges)?;
        }
        Ok((finished, ranges))
    }

    /// Finishes `ranges` in memory, and with them perhaps `entries`. Returns the record that makes it durable.
    pub(super) fn note(
        &self,
        inner: &mut Inner,
        ranges: &[OffsetRange],
        entries: &[OffsetRange],
    ) -> Option<Append> {
        let mut unwritten = Unwritten::default();
        self.finish_into(inner, ranges, entries, &mut unwritten, self.clock.wall_ms());
        self.position.record_of(&unwritten)
    }

    /// [`Subscription::note`] for a caller that makes the record later.
    fn finish_into(
        &self,
        inner: &mut Inner,
        ranges: &[OffsetRange],
        entries: &[OffsetRange],
        unwritten: &mut Unwritten,
        now_ms: i64,
    ) {
        let mark = self.position.finish_into(ranges, unwritten);
        if std::mem::replace(&mut inner.mark, mark) < mark {
            inner.activity.advanced_ms = now_ms;
        }
        let is_finished =
            |entry: &OffsetRange| self.with_cursor(|cursor| cursor.is_finished(*entry));
        if inner.delivery.delayed_count() > 0 {
            // A client may acknowledge a message that it was never sent.
            for entry in entries {
                if inner.delivery.end_of(entry.start).is_none() && is_finished(entry) {
                    inner.delivery.finish_delayed(*entry);
                }
            }
        }
        inner.delivery.finish_until(mark);
        for entry in entries.iter().filter(|entry| entry.start >= mark && is_finished(entry)) {
            inner.delivery.finish(entry.start);
        }
        inner.charge.set(inner.delivery.bytes());
        self.wake_unless_caught_up(inner);
    }
}

fn is_cumulative(ack: &Ack) -> bool {
    ack.ack_type == acks::CUMULATIVE
        && !planted("subscriptions: a cumulative acknowledgement is single")
}

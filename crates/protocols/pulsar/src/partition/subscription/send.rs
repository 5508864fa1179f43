//! One pass of a subscription, under its lock: sends the entries that are in memory to the consumers that `thetis_cursor` chooses.
//! `task` runs the passes, and reads other entries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_catalog::is_moving;
use thetis_cursor::Mode;
use thetis_isolation::is_transactional;
use thetis_net::memory::SMALL_BYTES;
use thetis_records::convert::schemas::Versions;
use thetis_records::convert::work_bytes;
use thetis_records::limits::USUAL_BYTES_MAX;
use thetis_stream::{Append, Lifecycle, Read};
use thetis_types::{EntryFormat, Offset, OffsetRange, StoredEntry, planted};

use super::ahead::READ_BYTES;
use super::{Inner, Subscription};
use crate::acks;
use crate::allowance::Charge;
use crate::error::Refused;
use crate::partition::Partition;
use crate::parts::Opened;
use crate::shared_schemas::Sharing;
use crate::wire::{Command, Message};

/// Entries sent before others get the subscription's lock.
const SENT_AT_ONCE: usize = 256;

/// How long an entry waits that cannot be read now.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How often a subscription looks whether the move of its partition was given up.
const MOVING_DELAY: Duration = Duration::from_millis(20);

/// How often a subscription looks whether others have freed memory.
const ROOM_DELAY: Duration = Duration::from_secs(1);

/// How long a shared subscription puts off an entry that an open transaction has acknowledged.
const PENDING_DELAY_MS: i64 = 500;

/// How often a subscription that waits for a delayed message reads the clock, which may be corrected meanwhile.
const READ_CLOCK_EVERY: Duration = Duration::from_secs(5);

/// Large messages whose chunks are being sent at the same time.
const CHUNKED_MAX: usize = 10_000;

/// Why a pass has ended. A duration says when the next one is due at the latest.
pub(super) enum Stop {
    /// There may be more to send.
    TurnOver,
    NoConsumers,
    /// No consumer can take the next entry, or it must not be sent yet.
    Blocked(Option<Duration>),
    /// The stream has no more entries, and may get some.
    AtEnd(Option<Duration>),
    /// The entry `at` has to be read. `recent` is a read of the write buffer that the pass could not use as it is.
    Unread {
        at: Offset,
        recent: Option<Read>,
        due: Option<Duration>,
    },
    /// The schema versions of the entry at this offset are not known.
    Unversioned(Offset, Sharing),
}

/// What was read, and is not sent yet.
#[derive(Default)]
pub(super) struct Unsent {
    ahead: VecDeque<StoredEntry>,
    /// Read a second time, for a redelivery or because a delay has ended. They may lie far before the others.
    behind: VecDeque<StoredEntry>,
    /// The entry of which a part was offered last.
    opened: Option<Opened>,
    /// Where schemas are shared: the versions of the records in the next entries, by the offsets of those.
    versions: BTreeMap<Offset, Versions>,
    /// Where the last read ahead ended. No transaction was open before that.
    pub(super) read_until: Option<Offset>,
    /// For the last read ahead and the last one behind. An entry keeps the whole buffer of its read.
    charges: [Option<Charge>; 2],
    /// The memory that it takes to convert the largest entry of each of those reads.
    work_bytes: [usize; 2],
    /// Whether the node had no room for the last read. What is not sent without a wait is dropped then, and read again.
    pub(super) is_uncharged: bool,
    /// The bytes of the next message, if it was not sent because too much waits for the node's clients.
    awaited_bytes: Option<usize>,
}

impl Unsent {
    pub(super) fn drop_ahead(&mut self) {
        self.ahead = VecDeque::new();
    }

    pub(super) fn drop_entries(&mut self) {
        let Unsent { read_until, awaited_bytes, .. } = *self;
        *self = Unsent { read_until, awaited_bytes, ..Unsent::default() };
    }
}

impl Inner {
    /// Keeps the entries that were read from `at` on, in place of those of the read before.
    pub(super) fn keep(&mut self, partition: &Partition, at: Offset, entries: Vec<StoredEntry>) {
        let stored: usize =
            entries.iter().map(|it| size_of::<StoredEntry>() + it.payload.len()).sum();
        // One at a time is kept in its converted form, or a piece of it.
        let converted = entries.iter().filter(|it| it.format != EntryFormat::PulsarMessage);
        let work = converted.map(work_bytes).max().unwrap_or(0);
        let bytes = stored + work.min(USUAL_BYTES_MAX);
        let read = usize::from(self.delivery.is_unread(at));
        self.unsent.work_bytes[read] = work;
        let charge = &mut self.unsent.charges[read];
        *charge = None;
        *charge = partition.context.sending.spare(bytes);
        self.unsent.is_uncharged |= charge.is_none();
        *self.entries_for(at) = entries.into();
        self.unsent.versions.clear();
    }

    /// Drops the entries that must not stay in memory until the next pass, and notes what the task waits for.
    fn end_pass(&mut self, stop: Stop) -> Stop {
        let stop = if self.links.is_empty() { Stop::NoConsumers } else { stop };
        match stop {
            Stop::NoConsumers => self.unsent = Unsent::default(),
            Stop::AtEnd(_) => self.unsent.drop_entries(),
            Stop::Blocked(_) | Stop::Unread { .. } if self.unsent.is_uncharged => {
                self.unsent.drop_entries()
            }
            _ => {}
        }
        self.charge.set(self.delivery.bytes());
        // In Key_Shared, an earlier entry may wait for permits, or for an acknowledgement of its key.
        self.is_caught_up = matches!(stop, Stop::AtEnd(None)) && !self.delivery.has_waiting();
        stop
    }

    /// Where the entry at `at` is kept once it is read.
    fn entries_for(&mut self, at: Offset) -> &mut VecDeque<StoredEntry> {
        if self.delivery.is_unread(at) { &mut self.unsent.ahead } else { &mut self.unsent.behind }
    }

    /// The entry that covers `at`, if it was read. Those before it are dropped.
    fn entry_at(&mut self, at: Offset) -> Option<StoredEntry> {
        let entries = self.entries_for(at);
        while entries.front().is_some_and(|entry| entry.range().end <= at) {
            entries.pop_front();
        }
        entries.front().filter(|entry| entry.range().contains(at)).cloned()
    }
}

impl Subscription {
    /// Finds the schema versions of some entries from `at` on. That may wait for metadata, so the subscription is not locked meanwhile.
    pub(super) fn find_versions(
        &self,
        partition: &Partition,
        at: Offset,
        sharing: &Sharing,
    ) -> Result<(), Refused> {
        let (mut entries, mut work) = (Vec::new(), 0);
        for entry in self.inner.lock().entries_for(at).iter().take(SENT_AT_ONCE) {
            if entry.format != EntryFormat::PulsarMessage && work <= USUAL_BYTES_MAX {
                work += work_bytes(entry);
                entries.push(entry.clone());
            }
        }
        let versions = sharing.versions(&partition.has_runs, &entries)?;
        let offsets = entries.iter().map(|it| it.base_offset);
        self.inner.lock().unsent.versions = offsets.zip(versions).collect();
        Ok(())
    }

    /// Runs a pass, within the node's memory for work if a large entry may have to be converted.
    pub(super) async fn send(&self, partition: &Partition) -> Result<Stop, Refused> {
        let (mut records, mut held) = (Vec::new(), None);
        let stop = loop {
            let (work, is_uncharged) = {
                let mut inner = self.inner.lock();
                let Unsent { work_bytes: [behind, ahead], is_uncharged, .. } = inner.unsent;
                if behind.max(ahead) <= USUAL_BYTES_MAX || held.is_some() {
                    let stop = self.pass(&mut inner, partition, &mut records);
                    break inner.end_pass(stop);
                }
                (behind.max(ahead), is_uncharged)
            };
            held = match is_uncharged {
                // The entries must not stay in memory during a wait.
                true => partition.context.clients.memory.try_work(work),
                false => Some(partition.context.clients.memory.work(work).await),
            };
            if held.is_none() {
                break self.inner.lock().end_pass(Stop::Blocked(Some(RETRY_DELAY)));
            }
        };
        drop(held);
        for record in records {
            self.append(Some(record)).await?;
        }
        Ok(stop)
    }

    /// Sends entries that are in memory. Adds to `records` what makes it durable that no consumer will get some messages.
    fn pass(&self, inner: &mut Inner, partition: &Partition, records: &mut Vec<Append>) -> Stop {
        let now_ms = self.clock.wall_ms();
        // Acknowledgements of what is sent now would come too late for the handover.
        if is_moving(&self.stream) || self.is_held_back.load(Ordering::Relaxed) {
            return Stop::Blocked(Some(MOVING_DELAY));
        }
        records.extend(self.follow_trim(inner));
        inner
            .unsent
            .awaited_bytes
            .take_if(|bytes| partition.context.sending.reserve(*bytes).is_some());
        if inner.unsent.awaited_bytes.is_some() {
            return Stop::Blocked(Some(RETRY_DELAY));
        }
        inner.review_held();
        inner.delivery.limit_unfinished(partition.admission.unacked_max());
        let mut has_read = false;
        for _ in 0..SENT_AT_ONCE {
            let due = inner.delivery.pass_time(now_ms);
            let due = due.map(|due_ms| wait_until(due_ms, now_ms));
            let Some(at) = inner.delivery.wanted() else { return Stop::Blocked(due) };
            if inner.delivery.is_unread(at) {
                let end = self.stream.committed_end();
                let is_active = self.stream.lifecycle() == Lifecycle::Active;
                if at == end && is_active && self.stream.is_end_known() {
                    return Stop::AtEnd(due);
                }
                let (next, is_admitted, lacks_room) = self.with_cursor(|cursor| {
                    let is_admitted = cursor.admits(at, inner.delivery.delayed_count());
                    (cursor.first_unfinished(at), is_admitted, inner.lacks_room_for(cursor, at))
                });
                // Finished messages need not be read.
                if next > at {
                    inner.delivery.pass(OffsetRange::new(at, next));
                    continue;
                }
                if !is_admitted {
                    return Stop::Blocked(due);
                }
                if lacks_room && at < end {
                    return Stop::Blocked(Some(due.map_or(ROOM_DELAY, |it| it.min(ROOM_DELAY))));
                }
            }
            if let wait @ Some(_) = self.dispatch_wait(partition, at) {
                return Stop::Blocked(wait);
            }
            let mut opened = inner.unsent.opened.take().filter(|it| it.range().contains(at));
            if opened.is_none() {
                let mut recent = None;
                if inner.unsent.read_until == Some(at) && !std::mem::replace(&mut has_read, true) {
                    recent = self.read_recent(inner, partition, at);
                }
                let Some(entry) = inner.entry_at(at) else {
                    return Stop::Unread { at, recent, due };
                };
                if !inner.unsent.versions.contains_key(&entry.base_offset)
                    && let Some(sharing) = partition.sharing(&entry)
                {
                    return Stop::Unversioned(at, sharing);
                }
                opened = self.open(inner, partition, entry, at, records);
            }
            let Some(opened) = opened else { continue };
            let goes_on = self.offer(inner, partition, &opened, at, now_ms);
            inner.unsent.opened = Some(opened);
            if !goes_on {
                return Stop::Blocked(inner.unsent.awaited_bytes.map(|_| RETRY_DELAY).or(due));
            }
        }
        Stop::TurnOver
    }

    /// Continues the last read at `at`, if the write buffer has the entries. Keeps them, unless they may have to wait for a
    /// transaction or for memory. Returns a read that it has not kept.
    fn read_recent(&self, inner: &mut Inner, partition: &Partition, at: Offset) -> Option<Read> {
        if !inner.delivery.is_unread(at) || inner.source.view_at(at).is_some() {
            return None;
        }
        let is_ready = |entry: &StoredEntry| {
            let is_light =
                entry.format == EntryFormat::PulsarMessage || work_bytes(entry) <= USUAL_BYTES_MAX;
            is_light && !is_transactional(entry)
        };
        match self.stream.read_recent(at, READ_BYTES)? {
            Read::Entries(entries) if entries.iter().all(is_ready) => {
                inner.unsent.read_until = entries.last().map(|last| last.range().end);
                inner.keep(partition, at, entries);
                None
            }
            read => Some(read),
        }
    }

    /// Looks into the entry at `at`, and finishes what no consumer gets of it. A malformed one is passed over.
    fn open(
        &self,
        inner: &mut Inner,
        partition: &Partition,
        entry: StoredEntry,
        at: Offset,
        records: &mut Vec<Append>,
    ) -> Option<Opened> {
        let (topic, end) = (&partition.name, entry.range().end);
        let versions = inner.unsent.versions.remove(&entry.base_offset).unwrap_or_default();
        let bytes_max = partition.context.message_bytes_max;
        let opened = match Opened::new(partition.stream.id(), entry, bytes_max, versions) {
            Ok(opened) => opened,
            Err(error) => {
                tracing::warn!(%topic, offset = %at, %error, "a message is skipped");
                inner.delivery.pass(OffsetRange::new(at, end));
                return None;
            }
        };
        let (gaps, oversized) = opened.gaps();
        for offset in oversized {
            let why = "its key and headers take more than half of pulsar.message_size_max";
            tracing::warn!(%topic, %offset, why, "a record is skipped");
        }
        if !gaps.is_empty() {
            records.extend(self.position.finish(&gaps));
        }
        Some(opened)
    }

    /// Decides what becomes of the part at `at`. False if nothing behind it may be sent for now.
    fn offer(
        &self,
        inner: &mut Inner,
        partition: &Partition,
        opened: &Opened,
        at: Offset,
        now_ms: i64,
    ) -> bool {
        let rest = OffsetRange::new(at, opened.range().end);
        let mode = inner.delivery.mode();
        if inner.delivery.due() == Some(at) {
            let key = if mode == Mode::ByKey { opened.key_hash(rest) } else { 0 };
            inner.delivery.end_delay(rest, key);
        } else if let Some(due_ms) = opened.metadata.as_ref().and_then(|it| it.deliver_at_time)
            && due_ms > now_ms
            && inner.delivery.is_unread(at)
            && !matches!(mode, Mode::One(_))
            && !partition.admission.ignores_delays()
            && !planted("delays: they are ignored")
        {
            if planted("delays: a message that waits counts as acknowledged") {
                drop(self.position.finish(&[rest]));
            }
            inner.delivery.delay(rest, due_ms);
            return true;
        }
        // Other consumers may have what lies behind a part that comes again.
        let end = inner.delivery.end_of_waiting(at).map_or(rest.end, |end| end.min(rest.end));
        let first = self.with_cursor(|cursor| cursor.unfinished(OffsetRange::new(at, end)).next());
        let first = first.map_or(end, |it| it.start);
        let part = opened.part_at(first, &inner.cuts).filter(|_| first < end);
        let Some(part) = part.filter(|it| it.start <= at) else {
            let next = part.map_or(first.max(at.plus(1)), |it| it.start);
            inner.delivery.pass(OffsetRange::new(at, next));
            return true;
        };
        let is_first = part.start == at
            || self.with_cursor(|cursor| cursor.is_finished(OffsetRange::new(part.start, at)));
        let part =
            opened.narrowed(part, OffsetRange::new(if is_first { part.start } else { at }, end));
        if inner.holders(&[part]).next().is_none() {
            // Until the outbox counts them.
            let bytes = opened.message_bytes(part);
            let reserved = (bytes > SMALL_BYTES).then(|| partition.context.sending.reserve(bytes));
            if let Some(None) = reserved {
                inner.unsent.awaited_bytes = Some(bytes);
                return false;
            }
            self.give(inner, partition, opened, part);
        } else if mode == Mode::Any {
            inner.delivery.postpone(part, 0, now_ms + PENDING_DELAY_MS);
        } else {
            // If the transaction aborts, this part comes before those behind it.
            return false;
        }
        true
    }

    /// Gives a part to the consumer whose turn it is.
    fn give(&self, inner: &mut Inner, partition: &Partition, opened: &Opened, part: OffsetRange) {
        let (mark, remainder) = self.with_cursor(|cursor| {
            let is_whole = cursor.unfinished(part).next() == Some(part);
            (cursor.mark(), (!is_whole).then(|| Vec::from_iter(cursor.unfinished(part))))
        });
        let left = remainder.as_deref().unwrap_or(std::slice::from_ref(&part));
        let key = if inner.delivery.mode() == Mode::ByKey { opened.key_hash(part) } else { 0 };
        let count = left.iter().map(|it| it.count()).sum::<u64>();
        let permits = u32::try_from(count + opened.further_chunks(part) as u64).unwrap_or(u32::MAX);
        inner.pass_over_slow(key);
        let continued = opened.metadata.as_ref().filter(|it| it.chunk_id() > 0);
        let given = match continued.and_then(|it| inner.chunks.remove(&it.producer_name)) {
            Some(to) => inner.delivery.offer_to(to, part, key),
            None => inner.delivery.offer(part, key, permits),
        };
        let Some(given) = given else { return };
        if part.contains(mark) {
            inner.attempts.count(mark, self.clock.wall_ms());
        }
        inner.last_sent = Some((part, opened.is_batch(part)));
        if let Some(metadata) = &opened.metadata
            && metadata.chunk_id() < metadata.num_chunks_from_msg().saturating_sub(1)
        {
            // Producers that ended within a message would stay for ever.
            if inner.chunks.len() >= CHUNKED_MAX {
                inner.chunks.clear();
            }
            inner.chunks.insert(metadata.producer_name.clone(), given.to);
        }
        let Some(link) = inner.links.get(&given.to) else { return };
        let command = Command::Message(Message {
            consumer_id: link.id,
            message_id: partition.id_of(part.start),
            redelivery_count: Some(given.refusals),
            ack_set: acks::left_in(part, left),
            consumer_epoch: link.epoch.filter(|_| matches!(inner.delivery.mode(), Mode::One(_))),
        });
        let mut bytes = 0;
        for message in opened.messages(part) {
            bytes += message.len();
            link.outbox.send_with(&command, message);
        }
        self.count_sent(inner, partition, given.to, left, bytes);
        inner.hold_if_slow(given.to);
        // Nothing of such a topic comes again, and some clients acknowledge nothing. Its cursors have no records.
        if !partition.name.is_persistent {
            let _ = self.note(inner, &[part], &[part]);
        }
    }
}

/// How long to sleep before looking again at a message that is due at `due_ms`.
fn wait_until(due_ms: i64, now_ms: i64) -> Duration {
    let left = Duration::from_millis(u64::try_from(due_ms - now_ms).unwrap_or(0));
    if planted("delayed delivery: the clock is read once") {
        return left;
    }
    left.min(READ_CLOCK_EVERY)
}

//! The task of a subscription: reads entries and sends them to the consumers that `thetis_cursor` chooses.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_cursor::{Cursor, Mode};
use thetis_net::memory::SMALL_BYTES;
use thetis_records::convert::schemas::Versions;
use thetis_records::convert::work_bytes;
use thetis_records::limits::USUAL_BYTES_MAX;
use thetis_stream::{Append, Lifecycle, Read, Stream};
use thetis_types::{EntryFormat, Offset, OffsetRange, StoredEntry, planted};
use tokio::sync::Notify;

use super::ahead::Reader;
use super::{Inner, Subscription};
use crate::acks;
use crate::allowance::Charge;
use crate::error::Refused;
use crate::moves;
use crate::partition::Partition;
use crate::parts::Opened;
use crate::runtime;
use crate::shared_schemas::Sharing;
use crate::transactions::TransactionId;
use crate::wire::{Command, Message};

/// Entries sent before others get the subscription's lock.
const SENT_AT_ONCE: usize = 256;

/// Bytes of one read in a compacted view.
const VIEW_READ_BYTES: usize = 256 << 10;

/// How long an entry waits that cannot be read now.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How often a subscription looks whether the move of its partition was given up.
const MOVING_DELAY: Duration = Duration::from_millis(20);

/// How long a subscription pauses when it finds that its stream takes no more.
const ENDED_DELAY: Duration = Duration::from_millis(20);

/// How often a subscription looks whether others have freed memory.
const ROOM_DELAY: Duration = Duration::from_secs(1);

/// How often a subscription that begins behind a message of an open transaction looks whether that has ended.
const BEHIND_OPEN_DELAY: Duration = Duration::from_millis(200);

/// How long a shared subscription puts off an entry that an open transaction has acknowledged.
const PENDING_DELAY_MS: i64 = 500;

/// How often a subscription that waits for a delayed message reads the clock, which may be corrected meanwhile.
const READ_CLOCK_EVERY: Duration = Duration::from_secs(5);

/// Large messages whose chunks are being sent at the same time.
const CHUNKED_MAX: usize = 10_000;

/// What the task does next.
enum Step {
    /// There may be more to send.
    Again,
    /// The newest entries were read, and are to be sent in the same turn.
    Send,
    /// Nobody can take anything, or all that is postponed is not due before so many milliseconds.
    Wait(Option<Duration>),
    /// Nothing is there from this offset on.
    WaitBeyond(Offset, Option<Duration>),
    /// The next entry belongs to this open transaction.
    WaitFor(TransactionId, Option<Duration>),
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
    /// The offset at which sending has stopped for lack of them.
    unversioned: Option<(Offset, Sharing)>,
    /// Where the last read ahead ended. No transaction was open before that.
    read_until: Option<Offset>,
    /// For the last read ahead and the last one behind. An entry keeps the whole buffer of its read.
    charges: [Option<Charge>; 2],
    /// The memory that it takes to convert the largest entry of each of those reads.
    work_bytes: [usize; 2],
    /// Whether the node had no room for the last read. What is not sent without a wait is dropped then, and read again.
    is_uncharged: bool,
    /// The bytes of the next message, if it was not sent because too much waits for the node's clients.
    awaited_bytes: Option<usize>,
}

impl Unsent {
    fn drop_entries(&mut self) {
        let Unsent { read_until, awaited_bytes, .. } = *self;
        *self = Unsent { read_until, awaited_bytes, ..Unsent::default() };
    }
}

impl Inner {
    /// Keeps the entries that were read from `at` on, in place of those of the read before.
    fn keep(&mut self, partition: &Partition, at: Offset, entries: Vec<StoredEntry>) {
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
        *charge = partition.sending.spare(bytes);
        self.unsent.is_uncharged |= charge.is_none();
        *self.entries_for(at) = entries.into();
        self.unsent.versions.clear();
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
    /// Sends what can be sent, and reads more if that is needed.
    async fn step(&self, partition: &Partition, reader: &mut Reader) -> Result<Step, Refused> {
        match self.send_and_note(partition).await? {
            Step::WaitBeyond(at, due) => {
                let step = self.read(partition, reader, at, due).await?;
                if !self.inner.lock().unsent.is_uncharged {
                    return Ok(step);
                }
                let sent = self.send_and_note(partition).await?;
                Ok(if matches!(sent, Step::Wait(_)) { sent } else { Step::Again })
            }
            step => {
                let mut inner = self.inner.lock();
                if reader.let_go() {
                    inner.unsent.ahead = VecDeque::new();
                }
                if inner.links.is_empty() {
                    inner.unsent = Unsent::default();
                }
                Ok(step)
            }
        }
    }

    async fn send_and_note(&self, partition: &Partition) -> Result<Step, Refused> {
        let mut records = Vec::new();
        let step = self.send_charged(partition, &mut records).await;
        let unversioned = {
            let mut inner = self.inner.lock();
            let bytes = inner.delivery.bytes();
            inner.charge.set(bytes);
            if inner.unsent.is_uncharged && !matches!(step, Step::Again) {
                inner.unsent.drop_entries();
            }
            inner.unsent.unversioned.take()
        };
        for record in records {
            self.append(Some(record)).await?;
        }
        if let Some((at, sharing)) = unversioned {
            self.find_versions(partition, at, &sharing)?;
        }
        Ok(step)
    }

    /// Finds them for some entries from `at` on. That may wait for metadata, so the subscription is not locked meanwhile.
    fn find_versions(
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

    /// [`Subscription::send`] within the node's memory for work, if a large entry may have to be converted.
    async fn send_charged(&self, partition: &Partition, records: &mut Vec<Append>) -> Step {
        let Unsent { work_bytes: [behind, ahead], is_uncharged, .. } = self.inner.lock().unsent;
        let work = behind.max(ahead);
        if work <= USUAL_BYTES_MAX {
            return self.send(partition, records);
        }
        let held = match is_uncharged {
            // The entries must not stay in memory during a wait.
            true => partition.clients.memory.try_work(work),
            false => Some(partition.clients.memory.work(work).await),
        };
        match held {
            Some(_held) => self.send(partition, records),
            None => Step::Wait(Some(RETRY_DELAY)),
        }
    }

    /// Sends entries that were read. Adds to `records` what makes it durable that no consumer will get some messages.
    fn send(&self, partition: &Partition, records: &mut Vec<Append>) -> Step {
        let now_ms = self.clock.wall_ms();
        let mut inner = self.inner.lock();
        // Acknowledgements of what is sent now would come too late for the handover.
        if moves::is_moving(&self.stream) || self.is_held_back.load(Ordering::Relaxed) {
            return Step::Wait((!inner.links.is_empty()).then_some(MOVING_DELAY));
        }
        records.extend(self.follow_trim(&mut inner));
        inner.unsent.awaited_bytes.take_if(|bytes| partition.sending.reserve(*bytes).is_some());
        if inner.unsent.awaited_bytes.is_some() {
            return Step::Wait(Some(RETRY_DELAY));
        }
        inner.review_held();
        inner.delivery.limit_unfinished(partition.admission.unacked_max());
        for _ in 0..SENT_AT_ONCE {
            let due = inner.delivery.pass_time(now_ms);
            let due = due.map(|due_ms| wait_until(due_ms, now_ms));
            let Some(at) = inner.delivery.wanted() else { return Step::Wait(due) };
            if inner.delivery.is_unread(at) {
                // Finished messages need not be read.
                let rest = OffsetRange::new(at, Offset(u64::MAX));
                let next = self.look(|cursor| cursor.unfinished(rest).next());
                if let Some(next) = next.filter(|it| it.start > at) {
                    inner.delivery.pass(OffsetRange::new(at, next.start));
                    continue;
                }
                if !self.look(|cursor| cursor.admits(at, inner.delivery.delayed_count())) {
                    return Step::Wait(due);
                }
                if at < self.stream.committed_end() && self.lacks_room_for(&inner, at) {
                    return Step::Wait(Some(due.map_or(ROOM_DELAY, |it| it.min(ROOM_DELAY))));
                }
            }
            if let wait @ Some(_) = self.dispatch_wait(partition, at) {
                return Step::Wait(wait);
            }
            let mut opened = inner.unsent.opened.take().filter(|it| it.range().contains(at));
            if opened.is_none() {
                let Some(entry) = inner.entry_at(at) else { return Step::WaitBeyond(at, due) };
                if !inner.unsent.versions.contains_key(&entry.base_offset)
                    && let Some(sharing) = partition.sharing(&entry)
                {
                    inner.unsent.unversioned = Some((at, sharing));
                    return Step::Again;
                }
                opened = self.open(&mut inner, partition, entry, at, records);
            }
            let Some(opened) = opened else { continue };
            let goes_on = self.offer(&mut inner, partition, &opened, at, now_ms);
            inner.unsent.opened = Some(opened);
            if !goes_on {
                return Step::Wait(inner.unsent.awaited_bytes.map(|_| RETRY_DELAY).or(due));
            }
        }
        Step::Again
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
        let opened = match Opened::new(
            partition.stream.id(),
            entry,
            partition.message_bytes_max,
            versions,
        ) {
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

    /// Reads what lies at `at`.
    async fn read(
        &self,
        partition: &Partition,
        reader: &mut Reader,
        at: Offset,
        due: Option<Duration>,
    ) -> Result<Step, Refused> {
        // The marker of a transaction that is found open lies behind this.
        let end = self.stream.visible_end();
        let source = self.inner.lock().source.clone();
        let read_view = |_| tokio::task::block_in_place(|| source.read_view(at, VIEW_READ_BYTES));
        let in_view = source.view_at(at).and_then(read_view);
        let is_in_view = in_view.is_some();
        let is_unread = self.inner.lock().delivery.is_unread(at);
        let read = match in_view {
            Some(read) => read,
            None if is_unread => reader.read(at).await,
            None => reader.read_again(at),
        };
        match read {
            // Another consumer is active by now.
            _ if self.inner.lock().source != source => {}
            Ok(Read::Entries(entries)) if is_in_view => {
                self.inner.lock().keep(partition, at, entries);
            }
            // Retention has just handed it to the view.
            Ok(Read::Trimmed(_)) if !is_in_view && source.view_at(at).is_some() => {}
            Ok(Read::Entries(entries)) => {
                let (entries, open) = partition.committed_until_open(entries)?;
                if entries.is_empty() {
                    return Ok(open.map_or(Step::WaitBeyond(end, due), |id| Step::WaitFor(id, due)));
                }
                // A subscription that reads on meets an open transaction's message itself. One that has jumped may be behind it.
                let has_jumped = is_unread && self.inner.lock().unsent.read_until != Some(at);
                if has_jumped && partition.known_stable_end()? < at {
                    return Ok(Step::WaitBeyond(end, Some(BEHIND_OPEN_DELAY)));
                }
                let mut inner = self.inner.lock();
                let until = entries.last().map(|last| last.range().end);
                if is_unread {
                    inner.unsent.read_until = until;
                }
                inner.keep(partition, at, entries);
                if until == Some(end) {
                    return Ok(Step::Send);
                }
            }
            // The next step finishes what is gone.
            Ok(Read::Trimmed(start)) => {
                self.inner.lock().delivery.pass(OffsetRange::new(at, start))
            }
            Ok(Read::End(end)) => {
                if is_unread {
                    self.inner.lock().unsent.drop_entries();
                }
                if self.stream.lifecycle() != Lifecycle::Active
                    && end >= self.stream.committed_end()
                {
                    if self.look(Cursor::mark) >= end {
                        self.inner.lock().tell_end();
                    }
                    return Ok(Step::Wait(due));
                }
                return Ok(Step::WaitBeyond(end, due));
            }
            Err(error) => {
                let Some(behind) = error.behind() else { return Err(error.into()) };
                tracing::warn!(topic = %self.stream.id(), %error, "a lost message is skipped");
                self.inner.lock().delivery.pass(OffsetRange::new(at, behind));
            }
        }
        Ok(Step::Again)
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
        let first = self.look(|cursor| cursor.unfinished(OffsetRange::new(at, end)).next());
        let first = first.map_or(end, |it| it.start);
        let part = opened.part_at(first, &inner.cuts).filter(|_| first < end);
        let Some(part) = part.filter(|it| it.start <= at) else {
            let next = part.map_or(first.max(at.plus(1)), |it| it.start);
            inner.delivery.pass(OffsetRange::new(at, next));
            return true;
        };
        let is_first = self.look(|cursor| cursor.is_finished(OffsetRange::new(part.start, at)));
        let part =
            opened.narrowed(part, OffsetRange::new(if is_first { part.start } else { at }, end));
        if inner.holders(&[part]).next().is_none() {
            // Until the outbox counts them.
            let bytes = opened.message_bytes(part);
            let reserved = (bytes > SMALL_BYTES).then(|| partition.sending.reserve(bytes));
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
        let (mark, left) = self.look(|it| (it.mark(), Vec::from_iter(it.unfinished(part))));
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
            ack_set: acks::left_in(part, &left),
            consumer_epoch: link.epoch.filter(|_| matches!(inner.delivery.mode(), Mode::One(_))),
        });
        let mut bytes = 0;
        for message in opened.messages(part) {
            bytes += message.len();
            link.outbox.send_with(&command, message);
        }
        self.count_sent(partition, link, &left, bytes);
        inner.hold_if_slow(given.to);
        // Nothing of such a topic comes again, and some clients acknowledge nothing. Its cursors have no records.
        if !partition.name.is_persistent {
            let _ = self.note(inner, &[part], &[part]);
        }
    }
}

/// Waits for a visible record at `end`, or a moment if none will come. Without that pause:
///
/// 1. The shard leaves this node and its store closes, so that every wait ends at once.
/// 2. Subscriptions with consumers loop without yielding, one on each thread of the runtime.
/// 3. The task that would dismiss those consumers never runs, and neither does any other.
async fn wait_beyond(stream: &Stream, end: Offset) {
    if stream.wait_beyond(end).await <= end {
        runtime::sleep(ENDED_DELAY).await;
    }
}

/// Sends what comes until the subscription is gone.
pub(super) async fn run(subscription: Weak<Subscription>, wake: Arc<Notify>, mut reader: Reader) {
    loop {
        let (step, stream, transactions) = {
            let Some(subscription) = subscription.upgrade() else { return };
            let Some(partition) = subscription.partition.upgrade() else { return };
            let step = subscription.step(&partition, &mut reader).await.unwrap_or_else(|refused| {
                let (name, why) = (&subscription.name, &refused.message);
                tracing::warn!(topic = %partition.name, name, why, "messages cannot be read now");
                Step::Wait(Some(RETRY_DELAY))
            });
            (step, subscription.stream.clone(), subscription.transactions.clone())
        };
        let let_go_within = reader.let_go_within();
        let sleep = async |due: Option<Duration>| match due.into_iter().chain(let_go_within).min() {
            Some(due) => runtime::sleep(due).await,
            None => std::future::pending().await,
        };
        match step {
            Step::Again => tokio::task::yield_now().await,
            Step::Send => tokio::task::coop::consume_budget().await,
            Step::Wait(due) => tokio::select! {
                biased;
                () = wake.notified() => {}
                () = sleep(due) => {}
            },
            Step::WaitFor(id, due) => tokio::select! {
                biased;
                () = wake.notified() => {}
                _ = transactions.ended(id) => {}
                () = sleep(due) => {}
            },
            Step::WaitBeyond(end, due) => tokio::select! {
                biased;
                () = wake.notified() => {}
                () = wait_beyond(&stream, end) => {}
                () = sleep(due) => {}
            },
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

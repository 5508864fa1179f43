//! One partition as one share group reads it: reads the records that [`Deliveries`] gives out, and keeps its progress with the
//! group's coordinator, which may be on another node. An acknowledgement is answered when that is durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use thetis_catalog::{Consumers, Moment};
use thetis_isolation::is_transactional;
use thetis_stream::{Changes, Read, Stream};
use thetis_types::account::{Account, Charge, Purpose};
use thetis_types::{EntryFormat, Offset, OffsetRange, StoredEntry};
use tokio::sync::MutexGuard;
use tokio::task::block_in_place;

use super::Shares;
use super::deliveries::{Deliveries, RECORD_BYTES, Taker};
use super::progress::{Stored, new_revision};
use crate::configs::GroupConfig;
use crate::fetch::{self, Batches, Source};
use crate::records::BatchHeader;
use crate::wire::{AcknowledgementBatch, AcquiredRecords, ErrorCode, Records};

/// Bytes read from one partition for one response.
const READ_BYTES_MAX: usize = 1 << 20;

/// Bytes of memory for a queue, besides the names of its group and its topic.
const QUEUE_BYTES: usize = 2 << 10;

/// What clients are told while progress cannot be loaded or stored, or memory is short. They try again after it, and not after the coordinator's
/// own codes.
const UNAVAILABLE: ErrorCode = ErrorCode::NotLeaderOrFollower;

/// The member for which a request is served.
pub(super) struct Member<'a> {
    pub(super) shares: &'a Shares,
    pub(super) config: GroupConfig,
    group: &'a str,
    id: Arc<str>,
    /// When its request arrived.
    arrived: Moment,
}

impl<'a> Member<'a> {
    pub(super) fn of(shares: &'a Shares, group: &'a str, id: &str) -> Member<'a> {
        Member {
            shares,
            config: block_in_place(|| shares.configs.get(group)),
            group,
            id: id.into(),
            arrived: shares.cluster.catalog.confirmations.now(),
        }
    }

    fn now(&self) -> Taker {
        Taker {
            member: self.id.clone(),
            now: self.shares.cluster.catalog.environment().clock.monotonic(),
            lock: self.config.record_lock,
            deliveries_max: self.config.deliveries_max,
            ahead_max: self.config.record_locks_max,
            room: self.shares.clients.account.free_bytes(Purpose::Deliveries) / RECORD_BYTES,
        }
    }
}

/// What may still go into one response.
pub(super) struct Budget {
    pub(super) records: usize,
    pub(super) bytes: usize,
    pub(super) taken_bytes: usize,
    pub(super) cuts_batches: bool,
}

pub(super) struct Queue {
    topic: String,
    index: i32,
    pub(super) stream: Stream,
    /// Records may have become available.
    pub(super) changed: Arc<Changes>,
    is_doubted: AtomicBool,
    /// Whether members get nothing, because the partition is about to get another leader.
    is_held_back: AtomicBool,
    /// A copy of the count in `progress`, which a move reads without waiting for that lock.
    unfinished_count: AtomicUsize,
    /// Held while progress is loaded or stored.
    progress: tokio::sync::Mutex<Progress>,
    _charge: Charge,
}

#[derive(Default)]
struct Progress {
    deliveries: Deliveries,
    /// That of the stored progress which this continues; 0 for none.
    revision: i32,
    /// For `deliveries`.
    charge: Charge,
}

impl Consumers for Queue {
    fn stream(&self) -> &Stream {
        &self.stream
    }

    fn unfinished_count(&self) -> usize {
        // Records may be on their way to a member.
        let is_in_use = self.progress.try_lock().is_err();
        self.unfinished_count.load(Ordering::Acquire).max(is_in_use.into())
    }

    fn hold_back(&self, is_held_back: bool) {
        self.is_held_back.store(is_held_back, Ordering::Release);
        self.changed.raise();
    }
}

impl Queue {
    pub(super) fn new(
        topic: &str,
        index: i32,
        stream: &Stream,
        group: &str,
        account: &Account,
    ) -> Result<Queue, ErrorCode> {
        let bytes = QUEUE_BYTES + group.len() + topic.len();
        let charge = account.charge(Purpose::Subscriptions, bytes).map_err(|_full| UNAVAILABLE)?;
        let progress =
            Progress { charge: account.count(Purpose::Deliveries, 0), ..Progress::default() };
        Ok(Queue {
            topic: topic.to_owned(),
            index,
            stream: stream.clone(),
            changed: Arc::default(),
            is_doubted: AtomicBool::new(true),
            is_held_back: AtomicBool::new(false),
            unfinished_count: AtomicUsize::new(0),
            progress: progress.into(),
            _charge: charge,
        })
    }

    /// Has the next use compare with the stored progress. Before a new member came, the group may have been reset.
    pub(super) fn doubt(&self) {
        self.is_doubted.store(true, Ordering::Release);
    }

    pub(super) async fn acknowledge(
        &self,
        member: &Member<'_>,
        batches: &[AcknowledgementBatch],
    ) -> Result<(), ErrorCode> {
        let (mut progress, taker) = self.begin(member).await?;
        let acknowledged = progress.deliveries.acknowledge(&taker, batches);
        self.store(member, &mut progress).await?;
        // After a move, the next leader may have loaded the progress before this was stored.
        member.shares.cluster.catalog.partition(&self.stream).confirm_not_moved().await?;
        acknowledged
    }

    /// Takes back all records of a member.
    pub(super) async fn leave(&self, member: &Member<'_>) {
        let mut progress = self.progress.lock().await;
        progress.deliveries.take_back(&member.now(), true);
        // The records are available in any case; only the counts of their deliveries would be lost.
        let _ = self.store(member, &mut progress).await;
    }

    /// Batches, and which of their records the member now holds.
    pub(super) async fn acquire(
        &self,
        member: &Member<'_>,
        budget: &mut Budget,
    ) -> Result<Option<(Records, Vec<AcquiredRecords>)>, ErrorCode> {
        if budget.records == 0 || budget.taken_bytes > 0 && budget.bytes == 0 {
            return Ok(None);
        }
        let (mut progress, taker) = self.begin(member).await?;
        if self.is_held_back.load(Ordering::Acquire) {
            return Ok(None);
        }
        let taken = self.take(member, &taker, &mut progress.deliveries, budget).await;
        self.store(member, &mut progress).await?;
        taken
    }

    async fn take(
        &self,
        member: &Member<'_>,
        taker: &Taker,
        deliveries: &mut Deliveries,
        budget: &mut Budget,
    ) -> Result<Option<(Records, Vec<AcquiredRecords>)>, ErrorCode> {
        let Some(from) = deliveries.next(taker, self.stream.visible_end()) else {
            return Ok(None);
        };
        let entries = block_in_place(|| self.read(member, from, budget.bytes))?;
        let (mut records, mut acquired) = (Records::default(), Vec::new());
        let catalog = &member.shares.cluster.catalog;
        let topic = catalog.get(&self.topic).ok_or(ErrorCode::UnknownTopicId)?;
        let source = Source::of(catalog, topic, self.stream.id());
        for entry in entries {
            let whole = entry.range();
            if budget.records == 0 || whole.start >= deliveries.window_end(taker) {
                break;
            }
            if has_no_records(&entry) {
                deliveries.finish(whole);
                continue;
            }
            let batch = match Batches::converted(&member.shares.clients, &source, &[entry], from, 0)
                .await
            {
                // What is acquired already has to reach the member.
                Err(_) if !acquired.is_empty() => break,
                batch => batch?,
            };
            let bytes = batch.records.len_bytes();
            if budget.taken_bytes > 0 && bytes > budget.bytes {
                break;
            }
            // Of a large entry of another protocol, the batch has only some records.
            let range = OffsetRange::new(whole.start.max(from), batch.end);
            if !batch.has_records {
                deliveries.finish(range);
                continue;
            }
            let count_max = if budget.cuts_batches { budget.records } else { usize::MAX };
            let count = deliveries.acquire(taker, range, count_max, &mut acquired);
            if count > 0 {
                budget.records = budget.records.saturating_sub(count);
                budget.bytes = budget.bytes.saturating_sub(bytes);
                budget.taken_bytes += bytes;
                records.batches.extend(batch.records.batches);
            }
            if range.end < whole.end {
                break;
            }
        }
        Ok((!acquired.is_empty()).then_some((records, acquired)))
    }

    fn read(
        &self,
        member: &Member<'_>,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ErrorCode> {
        let read = self.stream.read(from, bytes_max.min(READ_BYTES_MAX));
        let Read::Entries(mut entries) =
            read.map_err(|failed| fetch::damaged(&self.stream, &failed))?
        else {
            return Ok(Vec::new());
        };
        // The setting may have changed while the fetch waited, also through another node. To skip or to deliver a
        // transaction's record cannot be undone, so the cache is not good enough for that.
        let configs = &member.shares.configs;
        let config = match entries.iter().any(is_transactional) {
            true => configs.within(member.group, Duration::ZERO),
            false => configs.get(member.group),
        };
        if config.is_read_committed {
            let committed = &member.shares.committed;
            let unknown = |_| ErrorCode::KafkaStorageError;
            // The group may have begun behind the first record of an open transaction.
            let end = committed.stable_end(&self.stream).map_err(unknown)?;
            entries.truncate(entries.partition_point(|entry| entry.range().end <= end));
            committed.keep(&self.stream, &mut entries).map_err(unknown)?;
        }
        Ok(entries)
    }

    /// The current progress, for the caller to change and to store.
    async fn begin(
        &self,
        member: &Member<'_>,
    ) -> Result<(MutexGuard<'_, Progress>, Taker), ErrorCode> {
        // A deposed leader would give out records that members hold, or have finished, at its successor.
        member.shares.cluster.catalog.partition(&self.stream).confirm_since(member.arrived).await?;
        let mut progress = self.progress.lock().await;
        if self.is_doubted.load(Ordering::Acquire) {
            self.load(member, &mut progress).await.ok_or(UNAVAILABLE)?;
            self.is_doubted.store(false, Ordering::Release);
        }
        let taker = member.now();
        progress.deliveries.finish(OffsetRange::new(Offset(0), self.stream.trim_offset()));
        progress.deliveries.take_back(&taker, false);
        // First by itself: a failure must not leave records locked that nobody got.
        self.store(member, &mut progress).await?;
        Ok((progress, taker))
    }

    /// Goes on from the stored progress if that is another than this continues.
    async fn load(&self, member: &Member<'_>, progress: &mut Progress) -> Option<()> {
        let shares = member.shares;
        let stored = shares.progress.load(member.group, &self.topic, self.index).await?;
        // After the load: with the revision of its successor, a deposed leader could overwrite that one's progress.
        let catalog = &shares.cluster.catalog;
        catalog.partition(&self.stream).confirm_since(catalog.confirmations.now()).await.ok()?;
        let revision = stored.revision.max(0);
        let end = self.stream.committed_end();
        let deliveries = match u64::try_from(stored.start) {
            Ok(_) if revision == progress.revision && revision > 0 => return Some(()),
            Ok(start) => Deliveries::decode(Offset(start), &stored.text).until(end),
            Err(_) => {
                let config = block_in_place(|| shares.configs.read(member.group)).ok()?;
                Deliveries::new(if config.starts_at_earliest {
                    Offset(0)
                } else {
                    self.stream.visible_end()
                })
            }
        };
        progress.deliveries = deliveries;
        progress.revision = revision;
        Some(())
    }

    async fn store(&self, member: &Member<'_>, progress: &mut Progress) -> Result<(), ErrorCode> {
        progress.charge.set(progress.deliveries.bytes());
        let count = progress.deliveries.unfinished_count();
        self.unfinished_count.store(count, Ordering::Release);
        if !progress.deliveries.is_changed {
            return Ok(());
        }
        let shares = member.shares;
        let (start, text) = progress.deliveries.encode();
        let revision = new_revision(&shares.cluster.catalog);
        let next = Stored { start: start.0.cast_signed(), revision, text };
        let stored =
            shares.progress.replace(member.group, &self.topic, self.index, progress.revision, next);
        if stored.await.is_none() {
            self.doubt();
            return Err(UNAVAILABLE);
        }
        progress.revision = revision;
        progress.deliveries.is_changed = false;
        self.changed.raise();
        Ok(())
    }
}

/// Whether an entry ends a transaction, or stands for records that were aborted or compacted away.
fn has_no_records(entry: &StoredEntry) -> bool {
    entry.format == EntryFormat::KafkaBatch
        && BatchHeader::read(&entry.payload)
            .is_ok_and(|it| it.attributes.is_control() || it.record_count == 0)
}

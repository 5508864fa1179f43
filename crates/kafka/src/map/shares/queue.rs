//! One partition as one share group reads it: reads the records that [`Sharing`] gives out, and keeps its progress with the
//! group's coordinator, which may be on another node. An acknowledgement is answered when that is durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_stream::{Read, Signal, Stream};
use thetis_types::{EntryFormat, Offset, OffsetRange, ShardId, StoredEntry};

use crate::broker::Broker;
use crate::coordinators::{OFFSETS_TOPIC, partition_of};
use crate::group::SHARE_LEADER;
use crate::map::{GroupSettings, blocking, fetch, groups};
use crate::records::BatchHeader;
use crate::sharing::{Sharing, Taker};
use crate::wire::{
    AcknowledgementBatch, AcquiredRecords, ErrorCode, OffsetCommitPartition, OffsetCommitRequest,
    OffsetCommitTopic, OffsetFetchRequest, OffsetFetchTopic, Records,
};

/// Bytes read from one partition for one answer.
const READ_BYTES_MAX: usize = 1 << 20;

/// Version of OffsetFetch and OffsetCommit between nodes.
pub(super) const OFFSETS_VERSION: i16 = 7;

/// What clients are told while progress cannot be loaded or stored. They try again after it, and not after the coordinator's
/// own codes.
const UNAVAILABLE: ErrorCode = ErrorCode::NotLeaderOrFollower;

/// The member for which a request is served.
pub(super) struct Member<'a> {
    pub(super) broker: &'a Broker,
    pub(super) settings: GroupSettings,
    group: &'a str,
    id: Arc<str>,
}

impl<'a> Member<'a> {
    pub(super) fn of(broker: &'a Broker, group: &'a str, id: &str) -> Member<'a> {
        Member {
            broker,
            settings: blocking(|| GroupSettings::of(broker, group)),
            group,
            id: id.into(),
        }
    }

    fn now(&self) -> Taker {
        Taker {
            member: self.id.clone(),
            now: self.broker.catalog.environment().clock.monotonic(),
            lock: Duration::from_millis(self.settings.number("share.record.lock.duration.ms")),
            deliveries_max: self.settings.number("share.delivery.count.limit"),
            ahead_max: self.settings.number("share.partition.max.record.locks"),
        }
    }

    /// The shard of the group's coordinator, unless this node serves it.
    fn coordinator(&self) -> Option<ShardId> {
        let topic = self.broker.topic(OFFSETS_TOPIC)?;
        let partition = &topic.partitions[partition_of(self.group, topic.partitions.len())];
        partition.here().is_none().then(|| partition.id().shard())
    }
}

/// What may still go into one answer.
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
    pub(super) changed: Signal,
    is_doubted: AtomicBool,
    /// Held while progress is loaded or stored.
    progress: tokio::sync::Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    sharing: Sharing,
    /// That of the stored progress which this continues; 0 for none.
    revision: i32,
}

/// A number that tells stored progress from what was stored before.
pub(super) fn new_revision(broker: &Broker) -> i32 {
    i32::try_from(broker.catalog.environment().entropy.next_u64() >> 33).unwrap_or(1).max(1)
}

impl Queue {
    pub(super) fn new(topic: &str, index: i32, stream: &Stream) -> Queue {
        Queue {
            topic: topic.to_owned(),
            index,
            stream: stream.clone(),
            changed: Signal::default(),
            is_doubted: AtomicBool::new(true),
            progress: Default::default(),
        }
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
        self.change(member, |sharing, taker| sharing.acknowledge(taker, batches)).await?
    }

    /// Takes back all records of a member.
    pub(super) async fn leave(&self, member: &Member<'_>) {
        let mut progress = self.progress.lock().await;
        progress.sharing.take_back(&member.now(), true);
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
        let take = |sharing: &mut Sharing, taker: &Taker| {
            let Some(from) = sharing.next(taker, self.stream.committed_end()) else {
                return Ok(None);
            };
            let entries = blocking(|| self.read(member, from, budget.bytes))?;
            let (mut records, mut acquired) = (Records::default(), Vec::new());
            for entry in entries {
                let range = entry.range();
                if budget.records == 0 || range.start >= sharing.window_end(taker) {
                    break;
                }
                if has_no_records(&entry) {
                    sharing.finish(range);
                    continue;
                }
                let batch = fetch::batches(&self.stream, vec![entry])?;
                let bytes = batch.len_bytes();
                if budget.taken_bytes > 0 && bytes > budget.bytes {
                    break;
                }
                let count_max = if budget.cuts_batches { budget.records } else { usize::MAX };
                let count = sharing.acquire(taker, range, count_max, &mut acquired);
                if count > 0 {
                    budget.records = budget.records.saturating_sub(count);
                    budget.bytes = budget.bytes.saturating_sub(bytes);
                    budget.taken_bytes += bytes;
                    records.parts.extend(batch.parts);
                }
            }
            Ok((!acquired.is_empty()).then_some((records, acquired)))
        };
        self.change(member, take).await?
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
        // The setting may have changed while the fetch waited.
        if GroupSettings::of(member.broker, member.group).get("share.isolation.level")
            == "read_committed"
        {
            member
                .broker
                .committed
                .keep(&self.stream, &mut entries)
                .map_err(|_unknown| ErrorCode::KafkaStorageError)?;
        }
        Ok(entries)
    }

    /// Lets `act` change the progress, and stores that.
    async fn change<T>(
        &self,
        member: &Member<'_>,
        act: impl FnOnce(&mut Sharing, &Taker) -> T,
    ) -> Result<T, ErrorCode> {
        let mut progress = self.progress.lock().await;
        if self.is_doubted.load(Ordering::Acquire) {
            self.load(member, &mut progress).await.ok_or(UNAVAILABLE)?;
            self.is_doubted.store(false, Ordering::Release);
        }
        let taker = member.now();
        progress.sharing.finish(OffsetRange::new(Offset(0), self.stream.trim_offset()));
        progress.sharing.take_back(&taker, false);
        // First by itself: a failure must not leave records locked that nobody got.
        self.store(member, &mut progress).await?;
        let result = act(&mut progress.sharing, &taker);
        self.store(member, &mut progress).await?;
        Ok(result)
    }

    /// Goes on from the stored progress if that is another than this continues.
    async fn load(&self, member: &Member<'_>, progress: &mut Progress) -> Option<()> {
        let broker = member.broker;
        let topic = OffsetFetchTopic {
            name: self.topic.clone(),
            partition_indexes: vec![self.index],
            ..Default::default()
        };
        let request = OffsetFetchRequest {
            group_id: member.group.to_owned(),
            topics: Some(vec![topic]),
            ..Default::default()
        };
        let answer = match member.coordinator() {
            None => groups::fetch_offsets(broker, request, OFFSETS_VERSION).await,
            Some(shard) => broker.peers.ask(broker, shard, OFFSETS_VERSION, &request).await.ok()?,
        };
        let stored = answer
            .topics
            .first()?
            .partitions
            .first()
            .filter(|it| [answer.error_code, it.error_code] == [ErrorCode::None; 2])?;
        let revision = stored.committed_leader_epoch.max(0);
        let end = self.stream.committed_end();
        let sharing = match u64::try_from(stored.committed_offset) {
            Ok(_) if revision == progress.revision && revision > 0 => return Some(()),
            Ok(start) => {
                Sharing::decode(Offset(start), stored.metadata.as_deref().unwrap_or_default())
                    .until(end)
            }
            Err(_) => {
                let settings = blocking(|| GroupSettings::read(broker, member.group)).ok()?;
                let is_earliest = settings.get("share.auto.offset.reset") == "earliest";
                Sharing::new(if is_earliest { Offset(0) } else { end })
            }
        };
        *progress = Progress { sharing, revision };
        Some(())
    }

    async fn store(&self, member: &Member<'_>, progress: &mut Progress) -> Result<(), ErrorCode> {
        if !progress.sharing.is_changed {
            return Ok(());
        }
        let broker = member.broker;
        let ((start, text), revision) = (progress.sharing.encode(), new_revision(broker));
        let partition = OffsetCommitPartition {
            partition_index: self.index,
            committed_offset: start.0.cast_signed(),
            committed_leader_epoch: revision,
            committed_metadata: Some(text),
        };
        let request = OffsetCommitRequest {
            group_id: member.group.to_owned(),
            member_id: SHARE_LEADER.to_owned(),
            generation_id_or_member_epoch: progress.revision,
            topics: vec![OffsetCommitTopic {
                name: self.topic.clone(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        };
        let answer = match member.coordinator() {
            None => Some(groups::commit_within(broker, request, None).await),
            Some(shard) => broker.peers.ask(broker, shard, OFFSETS_VERSION, &request).await.ok(),
        };
        if answer.and_then(|it| Some(it.topics.first()?.partitions.first()?.error_code))
            != Some(ErrorCode::None)
        {
            self.doubt();
            return Err(UNAVAILABLE);
        }
        (progress.revision, progress.sharing.is_changed) = (revision, false);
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

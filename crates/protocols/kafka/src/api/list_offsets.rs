//! Where to read: ListOffsets and OffsetForLeaderEpoch. Both confirm that this node still leads: a client takes the end of
//! a deposed leader for all that there is, or for a truncation.

use std::collections::HashSet;
use std::sync::Arc;

use thetis_catalog::{Moment, Topic};
use thetis_records::limits::{EXPANDED_BYTES_MAX, USUAL_BYTES_MAX};
use thetis_stream::{Medium, Read, Stream};
use thetis_types::{EntryFormat, Epoch, Offset, StoredEntry};

use super::blocking;
use crate::broker::Broker;
use crate::cluster::epochs::{epoch_end, term_of};
use crate::cluster::{leader_epoch, wire_epoch};
use crate::error_codes::stream_of;
use crate::fetch::{READ_COMMITTED, damaged};
use crate::records::{BatchError, Batches};
use crate::wire::{
    EARLIEST_LOCAL_TIMESTAMP, EARLIEST_PENDING_UPLOAD_TIMESTAMP, EARLIEST_TIMESTAMP,
    EpochEndOffset, ErrorCode, LATEST_TIERED_TIMESTAMP, LATEST_TIMESTAMP, ListOffsetsPartition,
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
    ListOffsetsTopicResponse, MAX_TIMESTAMP, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, OffsetForLeaderPartition, OffsetForLeaderTopicResult,
};

/// Stands for a lookup that has met a batch that expands further than usual, until it is repeated.
const EXPANDS_FAR: ErrorCode = ErrorCode::MessageTooLarge;

/// The epoch and the end offset of an epoch that has not begun.
const UNDEFINED: (i32, i64) = (-1, -1);

/// An offset with its timestamp and epoch. The default has -1 for each: nothing was found.
type FoundOffset = ListOffsetsPartitionResponse;

pub(super) async fn list(
    broker: &Broker,
    request: ListOffsetsRequest,
    version: i16,
) -> ListOffsetsResponse {
    let asked = || {
        request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| it.partition_index);
            (broker.catalog.get(&topic.name), partitions)
        })
    };
    broker.catalog.incoming.wait(broker.cluster.node(), asked).await;
    let since = broker.catalog.confirmations.now();
    let is_committed = request.isolation_level == READ_COMMITTED;
    let lookup = Lookup { broker, version, is_committed, since };
    let mut topics = blocking(|| lookup.respond_to_all(&request.topics));
    // Batches that expand far are searched in a turn for long work, one for each partition.
    let mut searched = HashSet::new();
    for (asked, topic) in request.topics.iter().zip(&mut topics) {
        for (partition, response) in asked.partitions.iter().zip(&mut topic.partitions) {
            if response.error_code != EXPANDS_FAR {
                continue;
            }
            if searched.insert((&asked.name, partition.partition_index)) {
                let search = || {
                    lookup.respond(
                        broker.catalog.get(&asked.name).as_ref(),
                        partition,
                        EXPANDED_BYTES_MAX,
                    )
                };
                *response = broker.settings.clients.work(EXPANDED_BYTES_MAX, search).await;
            } else {
                response.error_code = ErrorCode::InvalidRequest;
            }
        }
    }
    ListOffsetsResponse { topics, ..ListOffsetsResponse::default() }
}

/// The first record whose timestamp is at least `time_ms`.
pub(crate) async fn offset_at(
    broker: &Broker,
    stream: &Stream,
    time_ms: i64,
) -> Result<Option<Offset>, ErrorCode> {
    let found = match blocking(|| first_at(stream, time_ms, USUAL_BYTES_MAX)) {
        Err(EXPANDS_FAR) => {
            let search = || first_at(stream, time_ms, EXPANDED_BYTES_MAX);
            broker.settings.clients.work(EXPANDED_BYTES_MAX, search).await
        }
        found => found,
    };
    Ok(u64::try_from(found?.offset).ok().map(Offset))
}

/// What the partitions of one request share.
struct Lookup<'a> {
    broker: &'a Broker,
    version: i16,
    is_committed: bool,
    since: Moment,
}

impl Lookup<'_> {
    /// Looks up all partitions; in parallel if that may read objects. Blocks.
    fn respond_to_all(&self, asked: &[ListOffsetsTopic]) -> Vec<ListOffsetsTopicResponse> {
        let mut all = Vec::new();
        for ListOffsetsTopic { name, partitions } in asked {
            let topic = self.broker.cluster.topic(name);
            all.extend(partitions.iter().map(|partition| (topic.clone(), partition)));
        }
        let reads_objects = all.iter().any(|(topic, it)| {
            matches!(it.timestamp, MAX_TIMESTAMP | 0..)
                && stream_of(topic.as_ref(), it.partition_index)
                    .is_ok_and(|it| it.medium() == Medium::Bucket)
        });
        let respond = |(topic, partition): &(Option<Arc<Topic>>, &ListOffsetsPartition)| {
            self.respond(topic.as_ref(), partition, USUAL_BYTES_MAX)
        };
        let responses = match reads_objects {
            true => self.broker.fetcher.read_each(&all, respond),
            false => all.iter().map(respond).collect(),
        };
        let mut responses = responses.into_iter();
        let of_topic = |asked: &ListOffsetsTopic| ListOffsetsTopicResponse {
            name: asked.name.clone(),
            partitions: responses.by_ref().take(asked.partitions.len()).collect(),
        };
        asked.iter().map(of_topic).collect()
    }

    /// Expands batches to at most `bytes_max`. Blocks.
    fn respond(
        &self,
        topic: Option<&Arc<Topic>>,
        partition: &ListOffsetsPartition,
        bytes_max: usize,
    ) -> ListOffsetsPartitionResponse {
        let found = self.find(topic, partition, bytes_max).unwrap_or_else(Into::into);
        ListOffsetsPartitionResponse { partition_index: partition.partition_index, ..found }
    }

    fn find(
        &self,
        topic: Option<&Arc<Topic>>,
        partition: &ListOffsetsPartition,
        bytes_max: usize,
    ) -> Result<FoundOffset, ErrorCode> {
        let Lookup { broker, version, is_committed, since } = *self;
        check_timestamp(partition.timestamp, version)?;
        let known_epoch = partition.current_leader_epoch;
        let stream =
            broker.cluster.led_stream(topic, partition.partition_index, known_epoch, since)?;
        let needs_stable_end = is_committed && partition.timestamp != EARLIEST_TIMESTAMP;
        if let Some(topic) = topic.filter(|_| needs_stable_end) {
            broker.partitions.load_ahead(topic, stream);
        }
        let end = match needs_stable_end || !stream.is_end_known() {
            true => broker.committed.stable_end(stream),
            false => Ok(stream.committed_end()),
        };
        let end = end.map_err(|_unknown| ErrorCode::KafkaStorageError)?.min(stream.visible_end());
        let mut found = look_up(stream, partition, end, bytes_max)?;
        if version == 0 {
            found.old_style_offsets = old_style(stream, partition, found.offset, end);
        }
        Ok(found)
    }
}

/// What version 0 responds: the offset that was found, or else the end, and then the start. Apache Kafka lists the starts
/// of its segments there, and a partition counts as one segment.
fn old_style(stream: &Stream, asked: &ListOffsetsPartition, found: i64, end: Offset) -> Vec<i64> {
    let first = if found < 0 { end.0.cast_signed() } else { found };
    let start = Some(stream.trim_offset().0.cast_signed()).filter(|start| *start < first);
    let count = usize::try_from(asked.max_num_offsets).unwrap_or(0);
    std::iter::once(first).chain(start).take(count).collect()
}

/// Refuses a special timestamp that the version does not have.
fn check_timestamp(timestamp: i64, version: i16) -> Result<(), ErrorCode> {
    let since = match timestamp {
        EARLIEST_TIMESTAMP | LATEST_TIMESTAMP | 0.. => return Ok(()),
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL_TIMESTAMP => 8,
        LATEST_TIERED_TIMESTAMP => 9,
        EARLIEST_PENDING_UPLOAD_TIMESTAMP => 11,
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    if version >= since { Ok(()) } else { Err(ErrorCode::UnsupportedVersion) }
}

/// What a reader finds that sees everything below `end`.
fn look_up(
    stream: &Stream,
    asked: &ListOffsetsPartition,
    end: Offset,
    bytes_max: usize,
) -> Result<FoundOffset, ErrorCode> {
    let bare = |offset: Offset| FoundOffset {
        offset: offset.0.cast_signed(),
        leader_epoch: leader_epoch(stream),
        ..FoundOffset::default()
    };
    let if_seen = |found: FoundOffset| {
        if found.offset < end.0.cast_signed() { found } else { FoundOffset::default() }
    };
    match asked.timestamp {
        LATEST_TIMESTAMP => Ok(bare(end)),
        EARLIEST_TIMESTAMP | EARLIEST_LOCAL_TIMESTAMP => Ok(bare(stream.trim_offset())),
        // Nothing is tiered.
        LATEST_TIERED_TIMESTAMP | EARLIEST_PENDING_UPLOAD_TIMESTAMP => Ok(FoundOffset::default()),
        MAX_TIMESTAMP => match max_timestamp(stream, bytes_max)? {
            Some(timestamp) => first_at(stream, timestamp, bytes_max).map(if_seen),
            None => Ok(FoundOffset::default()),
        },
        timestamp if timestamp >= 0 => first_at(stream, timestamp, bytes_max).map(if_seen),
        _ => Err(ErrorCode::UnsupportedVersion),
    }
}

/// The largest timestamp of the readable records.
fn max_timestamp(stream: &Stream, bytes_max: usize) -> Result<Option<i64>, ErrorCode> {
    let trim = stream.trim_offset();
    let max = stream.times().max_time().map_err(|failed| damaged(stream, &failed))?;
    let Some((base, timestamp)) = max else { return Ok(None) };
    if base >= trim {
        return Ok(Some(timestamp));
    }
    // The entry covers the trim offset, and the record with its largest timestamp may be gone.
    let entry = match stream.scan(trim, 1).map_err(|failed| damaged(stream, &failed))? {
        Read::Entries(entries) => entries.into_iter().next(),
        Read::End(_) => None,
        Read::Trimmed(_) => return max_timestamp(stream, bytes_max),
    };
    let Some(entry) = entry else { return Ok(None) };
    let behind = stream.times().max_time_from(entry.range().end);
    let mut max = behind.map_err(|failed| damaged(stream, &failed))?.map(|(_, time)| time);
    each_record(stream, &entry, trim, bytes_max, |_, time| max = max.max(Some(time)))?;
    Ok(max)
}

/// The first readable record, in offset order, whose own timestamp is at least `timestamp`.
fn first_at(stream: &Stream, timestamp: i64, bytes_max: usize) -> Result<FoundOffset, ErrorCode> {
    let first =
        stream.times().first_at_time(timestamp).map_err(|failed| damaged(stream, &failed))?;
    let Some(mut at) = first else { return Ok(FoundOffset::default()) };
    let trim = stream.trim_offset();
    // The entry that covers the trim offset may have its only such record below it; then the next
    // entries are asked.
    loop {
        let at_or_after = at.max(trim);
        let read = stream.scan(at_or_after, 1).map_err(|failed| damaged(stream, &failed))?;
        let entries = match read {
            Read::Entries(entries) => entries,
            Read::End(_) => return Ok(FoundOffset::default()),
            Read::Trimmed(_) => return first_at(stream, timestamp, bytes_max),
        };
        for entry in entries {
            at = entry.range().end;
            if entry.max_timestamp < timestamp {
                continue;
            }
            let mut found = None;
            each_record(stream, &entry, at_or_after, bytes_max, |offset, time| {
                found = found.or((time >= timestamp).then_some((offset, time)));
            })?;
            if let Some((offset, timestamp)) = found {
                let leader_epoch = wire_epoch(entry.epoch);
                return Ok(FoundOffset {
                    offset,
                    timestamp,
                    leader_epoch,
                    ..FoundOffset::default()
                });
            }
        }
    }
}

/// Shows offset and timestamp of an entry's records from `from` on. Another protocol's entry counts as one record.
fn each_record(
    stream: &Stream,
    entry: &StoredEntry,
    from: Offset,
    bytes_max: usize,
    mut show: impl FnMut(i64, i64),
) -> Result<(), ErrorCode> {
    if entry.format != EntryFormat::KafkaBatch {
        show(from.max(entry.base_offset).0.cast_signed(), entry.max_timestamp);
        return Ok(());
    }
    let unreadable = |fault: BatchError| {
        tracing::error!(stream = %stream.id(), offset = %entry.base_offset, error = %fault, "a stored batch cannot be searched");
        ErrorCode::KafkaStorageError
    };
    for batch in Batches::new(entry.payload.clone()) {
        let batch = batch.map_err(unreadable)?;
        // The batch is stored as its producer sent it, counting from its own base offset.
        let shift = entry.base_offset.0.cast_signed() - batch.header.base_offset;
        let expanded = match bytes_max > USUAL_BYTES_MAX {
            true => batch.stored_records(),
            false => batch.records(bytes_max).map(|records| (records, None)),
        };
        let (records, _large) = match expanded {
            Err(BatchError::TooLarge { limit: USUAL_BYTES_MAX }) => return Err(EXPANDS_FAR),
            expanded => expanded.map_err(unreadable)?,
        };
        for record in records.raw() {
            let record = record.map_err(unreadable)?;
            if record.offset + shift >= from.0.cast_signed() {
                show(record.offset + shift, record.timestamp);
            }
        }
    }
    Ok(())
}

pub(super) async fn for_leader_epoch(
    broker: &Broker,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let asked = || {
        request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| it.partition);
            (broker.catalog.get(&topic.topic), partitions)
        })
    };
    broker.catalog.incoming.wait(broker.cluster.node(), asked).await;
    blocking(|| ends_of_epochs(broker, request))
}

fn ends_of_epochs(
    broker: &Broker,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let since = broker.catalog.confirmations.now();
    let topics = request.topics.into_iter().map(|asked| {
        let topic = broker.cluster.topic(&asked.topic);
        let partitions = asked.partitions.into_iter().map(|asked| {
            let OffsetForLeaderPartition { partition, current_leader_epoch, leader_epoch } = asked;
            let stream =
                broker.cluster.led_stream(topic.as_ref(), partition, current_leader_epoch, since);
            let found = stream.and_then(|stream| end_of_epoch(broker, stream, leader_epoch));
            let error_code = found.err().unwrap_or_default();
            let (leader_epoch, end_offset) = found.unwrap_or(UNDEFINED);
            EpochEndOffset { error_code, partition, leader_epoch, end_offset }
        });
        OffsetForLeaderTopicResult { partitions: partitions.collect(), topic: asked.topic }
    });
    OffsetForLeaderEpochResponse { topics: topics.collect(), ..Default::default() }
}

/// The highest epoch up to the `asked` one, and where it ends. Blocks.
fn end_of_epoch(broker: &Broker, stream: &Stream, asked: i32) -> Result<(i32, i64), ErrorCode> {
    let Ok(epoch) = u32::try_from(asked).map(Epoch) else { return Ok(UNDEFINED) };
    if let Some(current) = broker.catalog.leadership.unelected_epoch(stream) {
        return Ok(if epoch > current { UNDEFINED } else { end_of(stream, epoch) });
    }
    let Some(term) = term_of(asked) else {
        // It is lower than what Metadata tells, so a client expects an end.
        return Ok(end_of(stream, epoch.min(stream.epoch())));
    };
    let end = broker.cluster.terms.end_of(stream, term)?;
    Ok(end.map_or(UNDEFINED, |end| (asked, end.0.cast_signed())))
}

fn end_of(stream: &Stream, epoch: Epoch) -> (i32, i64) {
    let (epoch, end) = epoch_end(stream, epoch);
    (wire_epoch(epoch), end.0.cast_signed())
}

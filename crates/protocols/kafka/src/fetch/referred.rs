//! Entries by reference: how a leader describes what a consumer may read, and how another node gets exactly those entries from
//! its own replica or the object store. Whatever goes wrong there, it asks the leader for the records.

use std::io;
use std::sync::Arc;

use bytes::BufMut as _;
use thetis_net::memory::SMALL_BYTES;
use thetis_records::pulsar::chunks::Chunk;
use thetis_stream::{Origin, Payer, Purpose, Reference};
use thetis_types::{EntryFormat, Offset, ShardId, StoredEntry, StreamId, turn};
use tokio::runtime::Handle;

use super::batches::{Budget, Fetched};
use super::upstream::result_of;
use super::wanted::WantedPartition;
use super::{PartitionResult, gaps};
use crate::peers::Peers;
use crate::records::empty;
use crate::relay::{Referred, Span, from_wire, to_wire};
use crate::wire::{ErrorCode, FetchPartition, FetchPartitionResponse, FetchRequest, FetchTopic};
use crate::zones::{Counted, Zones};

/// Describes the first of the `stored` entries, which the filter of transactions has made into `visible`.
pub(super) fn describe(
    shard: ShardId,
    reference: Reference,
    stored: &[StoredEntry],
    visible: &[StoredEntry],
) -> Referred {
    let mut spans = Vec::new();
    let mut rest = &stored[..visible.len()];
    while !rest.is_empty() {
        let (mut count, mut bytes) = (0, 0);
        while count < rest.len() && bytes < SMALL_BYTES {
            bytes += rest[count].payload.len();
            count += 1;
        }
        let (span, behind) = rest.split_at(count);
        spans.push(Span { entries: to_wire(count), bytes: to_wire(bytes), digest: digest(span) });
        rest = behind;
    }
    // The filter puts an empty batch of Kafka in the place of an aborted message.
    let aborted = stored.iter().zip(visible).filter(|(stored, seen)| stored.format != seen.format);
    Referred {
        shard: shard.0.cast_signed(),
        reference: reference.bytes,
        spans,
        aborted: aborted.map(|(entry, _)| entry.base_offset.0.cast_signed()).collect(),
    }
}

/// The reverse: makes the stored entries that another node has read into the visible ones of `spans`.
fn check(entries: &mut Vec<StoredEntry>, spans: &[Span], aborted: &[i64]) -> io::Result<()> {
    let mut checked = 0;
    for span in spans {
        let end = checked + from_wire(span.entries);
        if entries.get(checked..end).map(digest) != Some(span.digest) {
            return Err(io::Error::other("the leader has read other entries"));
        }
        checked = end;
    }
    entries.truncate(checked);
    for entry in entries {
        if aborted.binary_search(&entry.base_offset.0.cast_signed()).is_ok() {
            entry.payload = empty(entry.record_count).map_err(io::Error::other)?;
            entry.format = EntryFormat::KafkaBatch;
        }
    }
    Ok(())
}

/// Tells whether two nodes have read the same entries: a compaction may have replaced them between the leader's locating
/// and its reading. Payloads have checksums of their own.
fn digest(entries: &[StoredEntry]) -> i32 {
    let mut headers = Vec::new();
    for entry in entries {
        headers.put_u64_le(entry.base_offset.0);
        headers.put_u32_le(entry.record_count);
        headers.put_u32_le(entry.epoch.0);
        headers.put_u64_le(entry.version.0);
        headers.put_u64_le(entry.payload.len() as u64);
    }
    crc32c::crc32c(&headers).cast_signed()
}

fn is_last_chunk(entry: &StoredEntry) -> bool {
    entry.format == EntryFormat::PulsarMessage
        && Chunk::of(&entry.payload).is_some_and(|chunk| chunk.is_last())
}

pub(super) fn bytes_of(spans: &[Span]) -> usize {
    spans.iter().map(|span| from_wire(span.bytes)).sum()
}

/// What the relayed partitions of one fetch share.
pub(super) struct Relaying {
    pub(super) zones: Arc<Zones>,
    pub(super) peers: Arc<Peers>,
    /// Of the consumer's request.
    pub(super) version: i16,
    pub(super) isolation_level: i8,
}

/// What the leader has told about a partition.
pub(super) struct Relayed {
    relaying: Arc<Relaying>,
    pub(super) stream: StreamId,
    /// Without partitions.
    topic: Arc<FetchTopic>,
    /// Without records.
    told: PartitionResult,
    referred: Option<Referred>,
    /// Whether consumers get chunked messages whole.
    joins_chunks: bool,
}

impl Relayed {
    pub(super) fn new(
        relaying: Arc<Relaying>,
        stream: StreamId,
        topic: Arc<FetchTopic>,
        mut told: PartitionResult,
        joins_chunks: bool,
    ) -> Relayed {
        let records = told.as_mut().ok().and_then(|told| told.records.parts.pop());
        let referred = records.map(|bytes| Referred::from_bytes(bytes).unwrap_or_default());
        Relayed { relaying, stream, topic, told, referred, joins_chunks }
    }

    pub(super) fn has_records(&self) -> bool {
        self.referred.is_some()
    }

    pub(super) fn is_in_objects(&self) -> bool {
        let resolver = self.relaying.zones.resolver.as_ref();
        resolver
            .zip(self.referred.as_ref())
            .is_some_and(|(resolver, it)| resolver.reads_objects(&it.reference))
    }

    /// Whether the entries have not reached this node's replica yet. Blocks.
    pub(super) fn is_behind(&self) -> bool {
        let resolver = self.relaying.zones.resolver.as_ref();
        resolver.zip(self.referred.as_ref()).is_some_and(|(resolver, referred)| {
            resolver.is_behind(ShardId(referred.shard.cast_unsigned()), &referred.reference)
        })
    }

    /// Blocks.
    pub(super) fn read(
        &self,
        wanted: &WantedPartition,
        budget: Budget,
    ) -> Result<Fetched, ErrorCode> {
        let response = self.told.clone()?;
        let (Some(referred), Some(from)) = (&self.referred, wanted.start()) else {
            return Ok(Ok(response).into());
        };
        let needed = referred.spans.first().map_or(wanted.bytes_max(), |it| from_wire(it.bytes));
        if !budget.takes_any && needed.max(1) > budget.left {
            // The leader tells of them again.
            return Ok(Ok(FetchPartitionResponse { aborted_transactions: None, ..response }).into());
        }
        let bytes_max = wanted.bytes_max().min(budget.left);
        match self.resolve(referred, from, bytes_max) {
            Ok(entries) => Fetched::of_entries(response, self.stream, entries, bytes_max),
            Err(error) => {
                tracing::debug!(stream = %self.stream, %from, %error, "asking the leader for records");
                Ok(self.ask_leader(&wanted.asked, bytes_max).into())
            }
        }
    }

    /// The entries of the first span, and of more up to `bytes_max`, as the leader would have sent them.
    fn resolve(
        &self,
        referred: &Referred,
        from: Offset,
        bytes_max: usize,
    ) -> io::Result<Vec<StoredEntry>> {
        let zones = &self.relaying.zones;
        let resolver = zones.resolver.as_ref().filter(|_| !referred.spans.is_empty());
        let resolver = resolver.ok_or_else(|| io::Error::other("they have no reference"))?;
        let mut bytes = 0;
        let fitting = referred.spans.iter().take_while(|span| {
            bytes += from_wire(span.bytes);
            bytes <= bytes_max
        });
        let spans = &referred.spans[..fitting.count().max(1)];
        let shard = ShardId(referred.shard.cast_unsigned());
        let (mut entries, origin) = Payer::new(Purpose::Read, [(self.stream, 1)])
            .pays(|| resolver.read(shard, &referred.reference, from, bytes_of(spans)))?;
        check(&mut entries, spans, &referred.aborted)?;
        // Only the leader can find the other chunks.
        if self.joins_chunks && entries.iter().any(is_last_chunk) {
            return Err(io::Error::other("they complete a chunked message"));
        }
        // Only the leader knows what follows them.
        if entries.iter().all(gaps::is_empty) {
            return Err(io::Error::other("they have no records"));
        }
        gaps::remove(&mut entries);
        let counted = match origin {
            Origin::Replica => Counted::ReadFromReplica,
            Origin::Objects => Counted::ReadFromObjects,
        };
        zones.count(counted, bytes_of(spans));
        Ok(entries)
    }

    /// An ordinary Fetch of this partition alone.
    fn ask_leader(&self, asked: &FetchPartition, bytes_max: usize) -> PartitionResult {
        let Relaying { zones, peers, version, isolation_level } = &*self.relaying;
        let partition = FetchPartition { partition_max_bytes: to_wire(bytes_max), ..asked.clone() };
        let request = FetchRequest {
            isolation_level: *isolation_level,
            topics: vec![FetchTopic { partitions: vec![partition], ..(*self.topic).clone() }],
            ..FetchRequest::default()
        };
        turn::end_if(|| true);
        let response = Handle::current().block_on(peers.ask(self.stream, *version, &request));
        let response = response.ok().and_then(|mut it| it.responses.pop()?.partitions.pop());
        let response = response.ok_or(ErrorCode::NotLeaderOrFollower)?;
        zones.count(Counted::ReadFromLeader, response.records.len_bytes());
        result_of(response)
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::{AttemptId, Epoch, HeadVersion};

    use super::*;

    #[test]
    fn a_node_sends_whole_spans_of_what_the_leader_has_seen() {
        let entry = |offset| StoredEntry {
            base_offset: Offset(offset),
            record_count: 1,
            epoch: Epoch(1),
            version: HeadVersion(offset + 1),
            max_timestamp: 0,
            attempt: AttemptId::NONE,
            format: EntryFormat::PulsarMessage,
            payload: vec![0; SMALL_BYTES / 2].into(),
        };
        let stored: Vec<StoredEntry> = (0..6).map(entry).collect();
        // The second is aborted, and the last is in an open transaction.
        let mut visible = stored[..5].to_vec();
        visible[1].format = EntryFormat::KafkaBatch;
        visible[1].payload = empty(1).unwrap();
        let reference = Reference { end: Offset(6), bytes: "somewhere".into() };
        let sent = describe(ShardId(1), reference, &stored, &visible).to_bytes();
        let Referred { spans, aborted, .. } = Referred::from_bytes(sent).unwrap();
        for (count, expected) in [(1, 2), (2, 4), (3, 5)] {
            let mut read = stored.clone();
            check(&mut read, &spans[..count], &aborted).unwrap();
            assert_eq!(read, visible[..expected]);
        }
        let mut compacted = stored.clone();
        compacted[3].payload.truncate(100);
        for mut other in [compacted, stored[..4].to_vec(), stored[1..].to_vec()] {
            assert!(check(&mut other, &spans, &aborted).is_err());
        }
    }
}

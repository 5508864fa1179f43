//! One partition of a fetch: whether it has something to tell, and reading it. What a consumer may see is decided here, on
//! the leader, also when another node sends the records.

use std::mem::discriminant;
use std::sync::Arc;

use thetis_catalog::{Topic, TopicId};
use thetis_isolation::Committed;
use thetis_readahead::Reads;
use thetis_stream::{Lifecycle, Read, Stream};
use thetis_types::{EntryFormat, Epoch, Offset, StoredEntry, StreamId};
use tokio::task::block_in_place;

use super::batches::{Budget, Fetched};
use super::referred::{self, Relayed};
use super::{Fetcher, damaged, gaps};
use crate::cluster::epochs::term_of;
use crate::cluster::{Cluster, wire_epoch};
use crate::error_codes::stream_of;
use crate::isolation::Aborted;
use crate::partition::Partition;
use crate::records::copied;
use crate::relay::Referred;
use crate::wire::{
    AbortedTransaction, DivergingEpoch, ErrorCode, FetchPartition, FetchPartitionResponse,
    FetchTopicResponse, Uuid,
};

/// Further reads of one partition for one response, while they bring only empty batches.
const GAP_READS_MAX: usize = 256;

/// What a request calls a topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum TopicKey {
    /// To version 12.
    Name(String),
    /// From version 13 on.
    Id(Uuid),
}

impl TopicKey {
    pub(super) fn of(name: &str, id: Uuid, by_topic_id: bool) -> TopicKey {
        match by_topic_id {
            true => TopicKey::Id(id),
            false => TopicKey::Name(name.to_owned()),
        }
    }

    /// Its part of a response, with room for so many partitions.
    pub(super) fn response(&self, partitions: usize) -> FetchTopicResponse {
        let empty =
            FetchTopicResponse { partitions: Vec::with_capacity(partitions), ..Default::default() };
        match self {
            TopicKey::Name(name) => FetchTopicResponse { topic: name.clone(), ..empty },
            TopicKey::Id(id) => FetchTopicResponse { topic_id: *id, ..empty },
        }
    }

    /// The topic, if this node has heard of it.
    pub(super) fn topic(&self, fetcher: &Fetcher) -> Option<Arc<Topic>> {
        match self {
            TopicKey::Name(name) => fetcher.cluster.catalog.get(name),
            TopicKey::Id(id) => fetcher.cluster.catalog.get_by_id(TopicId::from_bytes(id.0)),
        }
    }

    pub(super) fn partitions<'a>(
        &self,
        fetcher: &'a Fetcher,
    ) -> impl Fn(i32) -> Result<Arc<Partition>, ErrorCode> + use<'a> {
        let (topic, missing) = match self {
            TopicKey::Name(name) => {
                (fetcher.cluster.topic(name), ErrorCode::UnknownTopicOrPartition)
            }
            TopicKey::Id(id) => (fetcher.cluster.topic_by_id(*id), ErrorCode::UnknownTopicId),
        };
        move |partition| {
            let topic = topic.as_ref().ok_or(missing)?;
            let partition = fetcher.cluster.catalog.partition(stream_of(Some(topic), partition)?);
            let stream = partition.readable().ok_or(ErrorCode::NotLeaderOrFollower)?;
            // It was deleted a moment ago, and will tell nothing more.
            let is_there = stream.lifecycle() != Lifecycle::Deleting;
            is_there.then(|| fetcher.partitions.of(stream)).ok_or(missing)
        }
    }
}

#[derive(Clone)]
pub(super) struct WantedPartition {
    pub(super) topic: Arc<TopicKey>,
    pub(super) found: Result<Arc<Partition>, ErrorCode>,
    pub(super) asked: FetchPartition,
    pub(super) route: Route,
}

/// How the records of a partition get to the consumer.
#[derive(Clone)]
pub(super) enum Route {
    /// This node leads, and sends them.
    Direct,
    /// This node leads, and sends them to a link, which wants them as they are stored.
    Unconverted,
    /// This node leads, and tells the consumer to read from this other one (KIP-392).
    Redirected(i32),
    /// This node leads, and tells another node where they lie.
    ByReference,
    /// Another node leads, and has told this one.
    Relayed(Arc<Relayed>),
}

impl WantedPartition {
    /// The partition, unless the reader knows another leader epoch than it has now.
    pub(super) fn in_epoch(&self, cluster: &Cluster) -> Result<&Arc<Partition>, ErrorCode> {
        let found = self.found.as_ref().map_err(|code| *code)?;
        let stream = cluster.catalog.partition(found.stream()).readable();
        let stream = stream.ok_or(ErrorCode::NotLeaderOrFollower)?;
        cluster.check_epoch(stream, self.asked.current_leader_epoch)?;
        Ok(found)
    }

    /// Moves a position that lies before a text topic's segment to the segment's first record. When trimmed segments are removed,
    /// later ones take their partition numbers, and the client's positions stay. A reset to `latest` would skip records.
    pub(super) fn enter_segment(&mut self, fetcher: &Fetcher) {
        let (Ok(found), Some(from)) = (&self.found, self.start()) else { return };
        let first = found.stream().trim_offset();
        if from < first
            && let Some(topic) = self.topic.topic(fetcher)
            && let Some(segments) = topic.segments()
            && let Some(index) =
                segments.streams().iter().position(|it| it.id() == found.stream().id())
            && from.0 < segments.all()[index].start
        {
            self.asked.fetch_offset = first.0.cast_signed();
        }
    }

    pub(super) fn leave_unconverted(&mut self) {
        if matches!(self.route, Route::Direct) {
            self.route = Route::Unconverted;
        }
    }

    pub(super) fn stream_id(&self) -> Option<StreamId> {
        match &self.route {
            Route::Relayed(relayed) => Some(relayed.stream),
            _ => self.found.as_ref().ok().map(|found| found.stream().id()),
        }
    }

    pub(super) fn start(&self) -> Option<Offset> {
        u64::try_from(self.asked.fetch_offset).ok().map(Offset)
    }

    pub(super) fn bytes_max(&self) -> usize {
        usize::try_from(self.asked.partition_max_bytes).unwrap_or(0)
    }

    pub(super) fn has_records(&self) -> bool {
        match (&self.route, &self.found) {
            (Route::Relayed(relayed), _) => relayed.has_records(),
            (Route::Redirected(_), _) | (_, Err(_)) => false,
            (_, Ok(found)) => {
                found.stream().visible_end().0.cast_signed() > self.asked.fetch_offset
            }
        }
    }

    /// Bytes that the reader could have; of up to one byte only whether there are any. `None` when the
    /// partition has something else to tell, which is not to wait.
    pub(super) fn waiting_bytes(
        &self,
        cluster: &Cluster,
        enough: usize,
        is_committed: bool,
    ) -> Option<usize> {
        let found = self.in_epoch(cluster).ok()?;
        let stream = found.stream();
        let from = self.start()?;
        let end = stream.committed_end();
        if self.divergence(stream).is_some() || from > end || from < stream.trim_offset() {
            return None;
        }
        // Loads are left to the reads, which run in parallel.
        if is_committed && found.loads_from_objects() {
            return (from == end).then_some(0);
        }
        let end = if is_committed { found.stable_end().ok()? } else { end };
        let end = end.min(stream.visible_end());
        if from >= end || enough <= 1 {
            return Some(usize::from(from < end));
        }
        let count = || stream.bytes_between(from, end);
        let bytes = if stream.is_in_memory(from) { count() } else { block_in_place(count) }.ok()?;
        Some(usize::try_from(bytes).unwrap_or(usize::MAX).min(self.bytes_max()))
    }

    /// Whether its records are in the write buffer, so that a task may read them.
    pub(super) fn is_in_memory(&self) -> bool {
        match (&self.route, &self.found, self.start()) {
            (Route::Direct | Route::Unconverted, Ok(found), Some(from)) => {
                found.stream().is_in_memory(from) && !found.loads_from_objects()
            }
            _ => false,
        }
    }

    /// Whether reading it may have to wait for the object store.
    pub(super) fn is_remote(&self) -> bool {
        match (&self.route, &self.found, self.start()) {
            (Route::Relayed(relayed), ..) => relayed.is_in_objects(),
            (_, Ok(found), Some(from)) => {
                found.loads_from_objects() || found.stream().reads_objects(from)
            }
            _ => false,
        }
    }

    /// Whether the read of `earlier` answers this, too.
    pub(super) fn repeats(&self, earlier: &WantedPartition) -> bool {
        let is_same = match (&self.found, &earlier.found) {
            (Ok(now), Ok(then)) => Arc::ptr_eq(now, then),
            _ => self.stream_id() == earlier.stream_id(),
        };
        is_same
            && self.asked == earlier.asked
            && discriminant(&self.route) == discriminant(&earlier.route)
    }

    /// Brings the result of an earlier fetch's read up to date.
    pub(super) fn refresh(&self, fetched: &mut Fetched) {
        let (Ok(found), Ok(response)) = (&self.found, &mut fetched.result) else { return };
        response.high_watermark = found.stream().visible_end().0.cast_signed();
        response.log_start_offset = found.stream().trim_offset().0.cast_signed();
        if self.asked.fetch_offset < response.log_start_offset {
            *fetched = Err(ErrorCode::OffsetOutOfRange).into();
        }
    }

    /// The offsets that are known without a wait. The client asks for the records again.
    pub(super) fn without_records(&self, committed: Option<&Committed>) -> Fetched {
        let found = match (&self.route, &self.found) {
            (Route::Relayed(relayed), _) => {
                let told = relayed.read(self, Budget::new(0, false));
                return told.unwrap_or_else(|code| Err(code).into());
            }
            (_, Err(code)) => return Err(*code).into(),
            (_, Ok(found)) => found,
        };
        let stream = found.stream();
        let is_known =
            found.is_loaded() && committed.is_none_or(|it| it.pulsar().has_none_open(stream.id()));
        let stable_end = is_known.then(|| found.stable_end().ok()).flatten();
        // What Kafka responds while it loads a partition. Consumers of committed records would take any number for their end.
        if committed.is_some() && stable_end.is_none() {
            return Err(ErrorCode::NotLeaderOrFollower).into();
        }
        let end = stream.visible_end();
        Fetched::from(Ok(FetchPartitionResponse {
            last_stable_offset: stable_end.map_or(-1, |it| it.min(end).0.cast_signed()),
            high_watermark: end.0.cast_signed(),
            log_start_offset: stream.trim_offset().0.cast_signed(),
            ..FetchPartitionResponse::default()
        }))
    }

    /// [`Stream::will_read`], if this node reads its records. Blocks.
    pub(super) fn will_read(&self) {
        if let (Route::Direct | Route::Unconverted, Ok(found), Some(from)) =
            (&self.route, &self.found, self.start())
            && from < found.stream().committed_end()
        {
            found.stream().will_read(from);
        }
    }

    /// `committed` is given only for a reader of what is committed. Blocks, unless [`WantedPartition::is_in_memory`].
    pub(super) fn read(
        &self,
        reads: &Reads,
        budget: Budget,
        committed: Option<&Committed>,
    ) -> Fetched {
        let fetched = match &self.route {
            Route::Relayed(relayed) => relayed.read(self, budget),
            _ => self.read_as_leader(reads, budget, committed),
        };
        fetched.unwrap_or_else(|code| Fetched::from(Err(code)))
    }

    /// [`WantedPartition::read`] for a consumer near the end of its partition; `None` in all other cases.
    pub(super) fn read_recent(
        &self,
        reads: &Reads,
        budget: Budget,
        committed: Option<&Committed>,
    ) -> Option<Fetched> {
        let (Route::Direct, Ok(found)) = (&self.route, &self.found) else { return None };
        let (from, bytes_max) = (self.start()?, self.bytes_max().min(budget.left));
        if bytes_max == 0 || !found.is_loaded() || self.divergence(found.stream()).is_some() {
            return None;
        }
        let mut reading = Reading::begin(found, reads, committed, from, bytes_max).ok()?;
        let mut entries = reading.allowed(found.stream().read_recent(from, bytes_max)?).ok()?;
        let mut response = FetchPartitionResponse::default();
        reading.filter(&mut entries, &mut response).ok()?;
        if entries.iter().any(gaps::is_empty) {
            return None;
        }
        reading.finish(response, entries).ok()
    }

    fn read_as_leader(
        &self,
        reads: &Reads,
        budget: Budget,
        committed: Option<&Committed>,
    ) -> Result<Fetched, ErrorCode> {
        let found = self.found.as_ref().map_err(|code| *code)?;
        let stream = found.stream();
        let from = self.start().ok_or(ErrorCode::OffsetOutOfRange)?;
        let bytes_max = self.bytes_max().min(budget.left);
        let mut reading = Reading::begin(found, reads, committed, from, bytes_max)?;
        let mut response = FetchPartitionResponse::default();
        let mut entries = Vec::new();
        let mut referred_bytes = 0;
        match (self.divergence(stream), &self.route) {
            (Some(diverging), _) => response.diverging_epoch = diverging,
            (None, Route::Redirected(node)) => response.preferred_read_replica = *node,
            _ if !budget.takes_any && bytes_max == 0 => {}
            (None, Route::ByReference) => {
                if let Some(referred) = reading.refer(&mut response)? {
                    referred_bytes = referred::bytes_of(&referred.spans);
                    response.records = referred.to_bytes().into();
                }
            }
            (None, Route::Unconverted) => entries = reading.wrapped(&mut response)?,
            _ => entries = reading.without_gaps(&mut response)?,
        }
        Ok(Fetched { referred_bytes, ..reading.finish(response, entries)? })
    }

    /// Where the reader's history parts from ours: it has read past the end of its last epoch.
    fn divergence(&self, stream: &Stream) -> Option<DivergingEpoch> {
        // No record has the epoch of a term.
        if term_of(self.asked.last_fetched_epoch).is_some() {
            return None;
        }
        let epoch = Epoch(u32::try_from(self.asked.last_fetched_epoch).ok()?);
        let (found, end) = stream.epoch_end(epoch)?;
        let (found, end_offset) = (wire_epoch(found), end.0.cast_signed());
        let parted = found < self.asked.last_fetched_epoch || end_offset < self.asked.fetch_offset;
        parted.then_some(DivergingEpoch { epoch: found, end_offset })
    }
}

/// One read of a partition that this node leads.
struct Reading<'a> {
    found: &'a Partition,
    reads: &'a Reads,
    committed: Option<&'a Committed>,
    from: Offset,
    /// No entry may reach above it.
    until: Offset,
    bytes_max: usize,
    stable_end: Result<Offset, ErrorCode>,
}

impl<'a> Reading<'a> {
    fn begin(
        found: &'a Partition,
        reads: &'a Reads,
        committed: Option<&'a Committed>,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Reading<'a>, ErrorCode> {
        let stream = found.stream();
        // If the last stable offset is unknown, only consumers of committed records get nothing.
        let mut stable_end = found.stable_end().map_err(|error| undecidable(stream, &error));
        if let Some(committed) = committed.filter(|it| !it.pulsar().has_none_open(stream.id())) {
            stable_end =
                stable_end.map(|end| block_in_place(|| committed.stable_end_below(stream, end)));
        }
        let until = if committed.is_some() { stable_end? } else { Offset(u64::MAX) };
        Ok(Reading { found, reads, committed, from, until, bytes_max, stable_end })
    }

    /// Adds the partition's offsets. They are taken after the read, so that the entries lie below.
    fn finish(
        &self,
        mut response: FetchPartitionResponse,
        entries: Vec<StoredEntry>,
    ) -> Result<Fetched, ErrorCode> {
        let stream = self.found.stream();
        let end = stream.visible_end();
        response.high_watermark = end.0.cast_signed();
        response.last_stable_offset = self.stable_end.map_or(-1, |it| it.min(end).0.cast_signed());
        response.log_start_offset = stream.trim_offset().0.cast_signed();
        Fetched::of_entries(response, stream.id(), entries, self.bytes_max)
    }

    /// The entries as they are stored.
    fn stored(&self) -> Result<Vec<StoredEntry>, ErrorCode> {
        let stream = self.found.stream();
        let read = self.reads.read(stream, self.from, self.bytes_max, self.bytes_max);
        self.allowed(read.map_err(|failed| damaged(stream, &failed))?)
    }

    /// The entries of `read` that lie below `until`.
    fn allowed(&self, read: Read) -> Result<Vec<StoredEntry>, ErrorCode> {
        match read {
            Read::Entries(mut entries) => {
                // By their ends: a trim may have moved the stable end into a batch of an open transaction.
                entries.truncate(entries.partition_point(|it| it.range().end <= self.until));
                Ok(entries)
            }
            Read::End(end) if self.from <= end => Ok(Vec::new()),
            Read::End(_) | Read::Trimmed(_) => Err(ErrorCode::OffsetOutOfRange),
        }
    }

    /// The entries for a consumer. Reads past empty batches, so that the batch that may exceed the limit (KIP-74) has records.
    fn without_gaps(
        &mut self,
        response: &mut FetchPartitionResponse,
    ) -> Result<Vec<StoredEntry>, ErrorCode> {
        let mut entries = self.stored()?;
        self.filter(&mut entries, response)?;
        for _ in 0..GAP_READS_MAX {
            let Some(last) = entries.last().filter(|_| entries.iter().all(gaps::is_empty)) else {
                break;
            };
            self.from = last.range().end;
            let read = || {
                let mut next = self.stored()?;
                self.filter(&mut next, response).map(|()| next)
            };
            // An error is met by the next fetch, which begins there.
            match block_in_place(read) {
                Ok(next) if !next.is_empty() => entries = next,
                _ => break,
            }
        }
        gaps::remove(&mut entries);
        Ok(entries)
    }

    /// The entries for a link, all as batches. It gets the markers of Kafka's transactions, and so need not wait for them.
    fn wrapped(
        &mut self,
        response: &mut FetchPartitionResponse,
    ) -> Result<Vec<StoredEntry>, ErrorCode> {
        self.until = Offset(u64::MAX);
        let mut entries = self.stored()?;
        self.filter(&mut entries, response)?;
        for entry in entries.iter_mut().filter(|it| it.format != EntryFormat::KafkaBatch) {
            entry.payload = copied::wrap(entry).map_err(|_| ErrorCode::MessageTooLarge)?;
            entry.format = EntryFormat::KafkaBatch;
        }
        Ok(entries)
    }

    /// For a reader of what is committed: applies Pulsar's transactions to `entries`, and lists Kafka's aborted ones.
    fn filter(
        &mut self,
        entries: &mut Vec<StoredEntry>,
        response: &mut FetchPartitionResponse,
    ) -> Result<(), ErrorCode> {
        let Some(committed) = self.committed else { return Ok(()) };
        let stream = self.found.stream();
        let has_messages = entries.iter().any(|it| it.format == EntryFormat::PulsarMessage);
        let mut keep = || committed.keep_for_fetch(stream, entries);
        let kept = if has_messages { block_in_place(keep) } else { keep() };
        if let Some(undecided) = kept.map_err(|error| undecidable(stream, &error))? {
            self.stable_end = Ok(undecided.at);
        }
        if !entries.is_empty() {
            response.aborted_transactions = Some(aborted(self.found, self.from, entries)?);
        }
        Ok(())
    }

    /// What another node needs to send the entries; `None` if there are none. They are read here, too: only their contents
    /// tell which transactions they belong to.
    fn refer(
        &mut self,
        response: &mut FetchPartitionResponse,
    ) -> Result<Option<Referred>, ErrorCode> {
        let stream = self.found.stream();
        if !(stream.trim_offset()..self.until.min(stream.visible_end())).contains(&self.from) {
            // For its errors. What was appended just now is left to the next fetch.
            return self.stored().map(|_| None);
        }
        let Some((shard, reference)) = stream.locate(self.from, self.bytes_max) else {
            return Ok(Some(Referred::default()));
        };
        self.until = self.until.min(reference.end);
        let stored = self.stored()?;
        let mut visible = stored.clone();
        self.filter(&mut visible, response)?;
        Ok((!visible.is_empty()).then(|| referred::describe(shard, reference, &stored, &visible)))
    }
}

fn undecidable(stream: &Stream, error: &dyn std::fmt::Display) -> ErrorCode {
    tracing::warn!(stream = %stream.id(), %error, "the last stable offset is not known");
    ErrorCode::KafkaStorageError
}

/// The transactions of which a reader of `entries` drops the records.
fn aborted(
    found: &Partition,
    from: Offset,
    entries: &[StoredEntry],
) -> Result<Vec<AbortedTransaction>, ErrorCode> {
    let aborted =
        found.aborted_for(from, entries).map_err(|_unknown| ErrorCode::KafkaStorageError)?;
    // If the records were trimmed since they were read, their abort may be forgotten.
    if from < found.stream().trim_offset() {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    let aborted = aborted.into_iter().map(|Aborted { producer_id, first, .. }| {
        AbortedTransaction { producer_id, first_offset: first.0.cast_signed() }
    });
    Ok(aborted.collect())
}

//! Fetch: whole batches from each partition within all the limits, waiting for more if that is
//! asked for. Batches leave as slices of what is stored; only their first sixteen bytes are made
//! anew, with the base offset and leader epoch the checksum does not cover.

mod batches;
mod deadline;
mod gaps;
mod partitions;
mod racks;
mod referred;
mod remote;
pub(crate) mod sessions;
mod stored;
mod upstream;
mod wanted;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Moment, Topic};
use thetis_isolation::Committed;
use thetis_net::Clients;
use thetis_net::memory::{Held, Pace};
use thetis_readahead::{ReadAhead, Reads};
use thetis_stream::Stream;
use thetis_types::{ShardId, StoredEntry};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use self::batches::Budget;
pub(crate) use self::batches::{Batches, Source};
use self::partitions::Partitions;
use self::racks::Detours;
pub(crate) use self::remote::GATHERING_MAX;
use self::remote::Unfinished;
use self::sessions::{FINAL_EPOCH, NO_SESSION, OPENING_EPOCH, Sessions};
use self::upstream::Upstream;
use self::wanted::{Route, TopicKey, WantedPartition};
use crate::charge::Current;
use crate::cluster::Cluster;
use crate::cluster::nodes::Leaders;
use crate::error_codes;
use crate::partition::Registry;
use crate::peers::Peers;
use crate::records::{BatchHeader, Codec};
use crate::wire::{
    DivergingEpoch, ErrorCode, FetchPartitionResponse, FetchRequest, FetchResponse,
    FetchTopicResponse, LeaderIdAndEpoch,
};
use crate::zones::{Counted, Zones};

/// First version of Fetch whose clients know zstd.
const ZSTD_VERSION_MIN: i16 = 10;

/// The isolation level of a reader that sees no records of open and aborted transactions.
pub(crate) const READ_COMMITTED: i8 = 1;

/// How long an empty response is held back for an obstacle whose end wakes no fetch: an open transaction of another protocol,
/// or records that cannot be read. Clients fetch again at once.
pub(crate) const OBSTACLE_PAUSE: Duration = Duration::from_millis(50);

/// The isolation level of a link from another Thetis: Kafka's batches as with `read_uncommitted`, and the entries of other
/// protocols unconverted, once their transactions have ended (docs/formats/links.md).
pub const AS_STORED: i8 = 2;

/// Partitions of all fetches that wait for records. A further one is answered at once, unless it has at most
/// [`FEW_PARTITIONS`].
const WAITING_PARTITIONS_MAX: usize = 400_000;
const FEW_PARTITIONS: usize = 32;

/// Partitions of other leaders whose polls are kept between fetches. A further consumer needs a new connection for each fetch.
const RELAYED_PARTITIONS_MAX: usize = 200_000;

/// The client of one connection, as its fetches know it. Clones are the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Consumer {
    pub(crate) pace: Pace,
    pub(crate) charge: Current,
    ahead: ReadAhead,
    unfinished: Unfinished,
    /// By leader, for the partitions that this node relays.
    upstreams: Arc<Mutex<HashMap<u32, Upstream>>>,
}

/// Who fetches.
#[derive(Clone, Copy)]
pub(crate) enum Reader<'a> {
    /// A client, with the zone that its client id names.
    Client { zone: Option<&'a str> },
    /// Another node, which gets references in place of records, and may end the wait early.
    Node { woken: &'a Notify },
}

impl<'a> Reader<'a> {
    fn zone(self) -> Option<&'a str> {
        match self {
            Reader::Client { zone } => zone,
            Reader::Node { .. } => None,
        }
    }
}

/// Serves the Fetch requests of this node, and keeps their sessions.
pub(crate) struct Fetcher {
    pub(crate) zones: Arc<Zones>,
    peers: Arc<Peers>,
    cluster: Arc<Cluster>,
    partitions: Arc<Registry>,
    committed: Arc<Committed>,
    clients: Clients,
    /// Bytes of records in one response, whatever the client asks.
    bytes_max: usize,
    sessions: Mutex<Sessions<Partitions>>,
    waiting: Semaphore,
    relayed_room: Arc<Semaphore>,
    /// For the threads that read objects for clients.
    remote_threads: Arc<Semaphore>,
    /// From when the ends of waits are counted.
    origin: Instant,
}

impl Fetcher {
    pub(crate) fn new(
        zones: Arc<Zones>,
        peers: Arc<Peers>,
        partitions: Arc<Registry>,
        committed: Arc<Committed>,
        clients: Clients,
        bytes_max: usize,
    ) -> Fetcher {
        let waiting = Semaphore::new(WAITING_PARTITIONS_MAX);
        Fetcher {
            cluster: zones.cluster.clone(),
            zones,
            peers,
            partitions,
            committed,
            clients,
            bytes_max,
            sessions: Mutex::default(),
            waiting,
            relayed_room: Arc::new(Semaphore::new(RELAYED_PARTITIONS_MAX)),
            remote_threads: Arc::new(Semaphore::new(remote::THREADS_MAX)),
            origin: Instant::now(),
        }
    }

    /// Ends all sessions. Their clients name all their partitions again, and learn which of them have left this node.
    pub(crate) fn end_sessions(&self) {
        *self.sessions.lock() = Sessions::default();
    }

    pub(crate) fn session_count(&self) -> usize {
        self.sessions.lock().len()
    }

    /// Ends one session, if there is one with this id.
    pub(crate) fn end_session(&self, id: i32) {
        self.sessions.lock().close(id);
    }

    /// The response, and the memory that its records hold until they are sent. The client's quota allows `allowance`
    /// bytes of records; with 0 it does not even get the first batch.
    pub(crate) async fn fetch(
        &self,
        mut request: FetchRequest,
        version: i16,
        consumer: &Consumer,
        allowance: usize,
        reader: Reader<'_>,
    ) -> (FetchResponse, Option<Held>) {
        let by_topic_id = version >= 13;
        let since = self.cluster.catalog.confirmations.now();
        self.wait_for_arrivals(&request, by_topic_id, reader.zone()).await;
        let mut session = match Session::of(self, &request, by_topic_id) {
            Ok(session) => session,
            Err(code) => return (code.into(), None),
        };
        let asked = usize::try_from(request.max_bytes).unwrap_or(0);
        let bytes_max = asked.min(self.bytes_max).min(allowance);
        let deadline =
            Instant::now() + Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0));
        // The session has what they say.
        request.topics = Vec::new();
        request.forgotten_topics_data = Vec::new();
        let count = u32::try_from(session.partitions.len().saturating_sub(FEW_PARTITIONS))
            .unwrap_or(u32::MAX);
        let place = self.waiting.try_acquire_many(count);
        match place {
            Ok(_) => consumer.charge.release(),
            Err(_) => request.max_wait_ms = 0,
        }
        let mut partitions = self
            .wait(&mut session.partitions, (&request, version), consumer, bytes_max, reader)
            .await;
        let doubtful = self.add_doubtful(&mut session.partitions, &mut partitions);
        if request.isolation_level == AS_STORED {
            partitions.iter_mut().for_each(WantedPartition::leave_unconverted);
        }
        let is_committed = matches!(request.isolation_level, READ_COMMITTED | AS_STORED);
        let reads = Arc::new(consumer.ahead.begin().await);
        let committed = is_committed.then(|| self.committed.clone());
        let unfinished = consumer.unfinished.clone();
        let wanted = Wanted {
            partitions,
            committed,
            reads,
            unfinished,
            session_partitions: session.partitions.len(),
            is_over_quota: allowance == 0,
        };
        let (mut responses, held) = wanted.read_in_memory(self, bytes_max, &consumer.pace).await;
        consumer.ahead.end(&wanted.reads, bytes_max, &self.clients, &consumer.pace);
        wanted.confirm_lead(&self.cluster, since, &doubtful, &mut responses).await;
        let is_held_up = responses.iter().any(|response| match response {
            Ok(it) => is_committed && it.last_stable_offset < it.high_watermark,
            Err(code) => *code == ErrorCode::KafkaStorageError,
        });
        if is_held_up && held.is_none() && request.min_bytes > 0 {
            tokio::time::sleep_until(deadline.min(Instant::now() + OBSTACLE_PAUSE)).await;
        }
        if version < ZSTD_VERSION_MIN {
            responses.iter_mut().for_each(refuse_zstd);
        }
        self.count(rack_of(&request).or(reader.zone()), &responses);
        let are_news = session.settle(&responses);
        let all = wanted.partitions.iter().zip(&mut responses).enumerate();
        let told = all
            .filter(|(place, _)| are_news.as_ref().is_none_or(|it| it[*place]))
            .map(|(_, it)| it);
        (respond(self, &request, reader, session.id, told), held)
    }

    /// If the response would be empty, adds the partitions of the shards that this node may have lost, and returns those shards.
    fn add_doubtful(
        &self,
        all: &mut Partitions,
        wanted: &mut Vec<WantedPartition>,
    ) -> Vec<ShardId> {
        if wanted.iter().any(WantedPartition::has_records) {
            return Vec::new();
        }
        let doubtful = self.cluster.catalog.leadership.doubtful_shards();
        if !doubtful.is_empty() {
            wanted.extend(all.queue_resting(self, &doubtful));
        }
        doubtful
    }

    /// Waits for partitions that are on their way to this node. Those that it relays are not expected here.
    async fn wait_for_arrivals(
        &self,
        request: &FetchRequest,
        by_topic_id: bool,
        zone: Option<&str>,
    ) {
        let rack = rack_of(request);
        let routes = rack.or(zone).and_then(|_| self.zones.routes());
        let routes = routes.as_ref();
        let asked = || {
            request.topics.iter().map(move |asked| {
                let topic = TopicKey::of(&asked.topic, asked.topic_id, by_topic_id).topic(self);
                let mut indexes: Vec<i32> =
                    asked.partitions.iter().map(|it| it.partition).collect();
                if let (Some(routes), Some(topic)) = (routes, &topic) {
                    let leader =
                        |it| routes.leader_for_consumer(topic, topic.place(it)?, rack, zone);
                    indexes.retain(|index| leader(*index).is_none());
                }
                (topic, indexes.into_iter())
            })
        };
        self.cluster.catalog.incoming.wait(self.cluster.node(), asked).await;
    }

    /// Waits for something to tell, and returns the partitions to look at for the response.
    async fn wait(
        &self,
        partitions: &mut Partitions,
        (request, version): (&FetchRequest, i16),
        consumer: &Consumer,
        bytes_max: usize,
        reader: Reader<'_>,
    ) -> Vec<WantedPartition> {
        let mut detours = Detours::of(self, partitions, rack_of(request), reader.zone());
        let waited = detours.wait(self, consumer, partitions, request, bytes_max);
        let Reader::Node { woken } = reader else {
            waited.await;
            let terms = (version, request.isolation_level);
            return detours.finish(self, consumer, partitions, terms).await;
        };
        tokio::select! {
            biased;
            () = waited => {}
            () = woken.notified() => {}
        }
        partitions.queue_changed(self);
        let mut all = partitions.queued(self);
        all.iter_mut().for_each(|wanted| wanted.route = Route::ByReference);
        all
    }

    /// Counts the records for a client whose rack is known.
    fn count(&self, rack: Option<&str>, responses: &[PartitionResult]) {
        let Some(is_in_rack) = rack.and_then(|rack| self.zones.is_in(rack)) else { return };
        let what = if is_in_rack { Counted::FetchedInRack } else { Counted::FetchedAcrossRacks };
        self.zones.count(what, responses.iter().flatten().map(|it| it.records.len_bytes()).sum());
    }
}

fn rack_of(request: &FetchRequest) -> Option<&str> {
    Some(request.rack_id.as_str()).filter(|rack| !rack.is_empty())
}

/// The fetch session that a request uses, until it is dropped; or the partitions of a request without one.
struct Session<'a> {
    fetcher: &'a Fetcher,
    /// [`NO_SESSION`] for a request without one, or before it is opened.
    id: i32,
    opens: bool,
    by_topic_id: bool,
    partitions: Partitions,
}

impl Session<'_> {
    fn of<'a>(
        fetcher: &'a Fetcher,
        request: &FetchRequest,
        by_topic_id: bool,
    ) -> Result<Session<'a>, ErrorCode> {
        let FetchRequest { session_id, session_epoch, .. } = *request;
        let opens = session_epoch == OPENING_EPOCH;
        let (id, partitions) = if opens || session_epoch == FINAL_EPOCH {
            if session_id != NO_SESSION {
                fetcher.sessions.lock().close(session_id);
            }
            (NO_SESSION, Partitions::default())
        } else {
            let mut sessions = fetcher.sessions.lock();
            (session_id, sessions.resume(session_id, session_epoch, by_topic_id)?)
        };
        let mut session = Session { fetcher, id, opens, by_topic_id, partitions };
        session.partitions.ask(fetcher, request, by_topic_id);
        Ok(session)
    }

    /// Opens the session if the client asks for one and there is room. Returns which responses to send, unless all.
    fn settle(&mut self, responses: &[PartitionResult]) -> Option<Vec<bool>> {
        let environment = self.fetcher.cluster.catalog.environment();
        let count = self.partitions.len();
        if self.opens && count > 0 {
            let id = i32::try_from(environment.entropy.next_u64() >> 33).unwrap_or(NO_SESSION);
            let now = environment.clock.monotonic();
            if self.fetcher.sessions.lock().open(now, id, self.by_topic_id, count) {
                self.id = id;
            }
        }
        (self.id != NO_SESSION).then(|| self.partitions.settle(responses)).filter(|_| !self.opens)
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        if self.id != NO_SESSION {
            let partitions = std::mem::take(&mut self.partitions);
            let (now, count) =
                (self.fetcher.cluster.catalog.environment().clock.monotonic(), partitions.len());
            self.fetcher.sessions.lock().finish(now, self.id, partitions, count);
        }
    }
}

/// The partitions to look at for one response.
struct Wanted {
    partitions: Vec<WantedPartition>,
    /// Only for a reader of what is committed.
    committed: Option<Arc<Committed>>,
    reads: Arc<Reads>,
    unfinished: Unfinished,
    /// How many the fetch has, with those that have nothing to tell.
    session_partitions: usize,
    is_over_quota: bool,
}

impl Wanted {
    /// Reads no more than there is memory for, which is held until the records are sent.
    async fn read_in_memory(
        &self,
        fetcher: &Fetcher,
        bytes_max: usize,
        pace: &Pace,
    ) -> (Vec<PartitionResult>, Option<Held>) {
        let memory = &fetcher.clients.memory;
        let mut held = match self.partitions.iter().any(WantedPartition::has_records) {
            true => Some(memory.some_answer(bytes_max, pace)),
            false => None,
        };
        let mut room = held.as_ref().map_or(0, Held::bytes);
        loop {
            let (responses, bytes) = self.read(bytes_max.min(room), fetcher).await;
            if bytes <= room {
                held.iter_mut().for_each(|held| held.keep(bytes));
                return (responses, held.filter(|_| bytes > 0));
            }
            // One batch that is larger than what was free. It is read again when there is room for it.
            drop(held.take());
            if let Some(held) = memory.try_whole_answer(bytes) {
                return (responses, Some(held));
            }
            drop(responses);
            self.reads.forget();
            held = Some(memory.whole_answer(bytes).await);
            room = bytes;
        }
    }

    /// Tells a consumer to give up its position only if this node still leads. It may have read further from a later leader.
    ///
    /// The same holds for telling it that a `doubtful` shard has nothing new: it would wait here for ever.
    async fn confirm_lead(
        &self,
        cluster: &Cluster,
        since: Moment,
        doubtful: &[ShardId],
        responses: &mut [PartitionResult],
    ) {
        for (partition, response) in self.partitions.iter().zip(responses) {
            let resets = match response {
                Ok(response) => response.diverging_epoch != DivergingEpoch::default(),
                Err(code) => *code == ErrorCode::OffsetOutOfRange,
            };
            if let Ok(found) = &partition.found
                && (resets || doubtful.contains(&found.stream().part().shard()))
                && let Err(error) =
                    cluster.catalog.partition(found.stream()).confirm_since(since).await
            {
                *response = Err(error.into());
            }
        }
    }

    /// The responses, and the bytes of their records. Entries of other protocols are read by their stored size, and then
    /// converted as far as they fit.
    async fn read(&self, bytes_max: usize, fetcher: &Fetcher) -> (Vec<PartitionResult>, usize) {
        let clients = &fetcher.clients;
        let mut budget = Budget::new(bytes_max, !self.is_over_quota);
        let mut all = self.read_stored(budget, fetcher).await;
        let mut is_full = false;
        for (partition, fetched) in self.partitions.iter().zip(&mut all) {
            let unconverted = std::mem::take(&mut fetched.unconverted);
            let converts = !unconverted.is_empty() && !is_full;
            if converts
                && let (Ok(response), Some(stream), Some(from)) =
                    (&mut fetched.result, partition.stream_id(), partition.start())
                && let Some(topic) = partition.topic.topic(fetcher)
            {
                let bytes_max = partition.bytes_max().min(budget.left);
                let source = Source::of(&fetcher.cluster.catalog, topic, stream);
                match Batches::converted(clients, &source, &unconverted, from, bytes_max).await {
                    Ok(batches) => response.records = batches.records,
                    Err(code) => fetched.result = Err(code),
                }
            }
            let before = budget.read;
            // References take only their own memory.
            fetched.referred_bytes = 0;
            budget.take(fetched);
            // Otherwise each further partition might be converted in vain.
            is_full |= converts && !budget.takes_any && (budget.read == before || budget.left == 0);
        }
        (all.into_iter().map(|it| it.result).collect(), budget.read)
    }
}

fn respond<'a>(
    fetcher: &Fetcher,
    request: &FetchRequest,
    reader: Reader<'_>,
    session_id: i32,
    results: impl Iterator<Item = (&'a WantedPartition, &'a mut PartitionResult)>,
) -> FetchResponse {
    let mut responses: Vec<FetchTopicResponse> = Vec::new();
    let (mut last, mut found) = (None, None);
    let mut leaders = Leaders::of(&fetcher.cluster);
    let mut count = results.size_hint().1;
    for (wanted, result) in results {
        let (topic, partition_index) = (&wanted.topic, wanted.asked.partition);
        if last.replace(topic) != Some(topic) {
            // Most fetches are for one topic.
            responses.push(topic.response(count.take().unwrap_or(1)));
            // Only Metadata tells a client with a zone where to go.
            let is_told = |it: &Arc<Topic>| reader.zone().is_none() || !fetcher.zones.is_zoned(it);
            found = leaders.has_routes().then(|| topic.topic(fetcher)).flatten().filter(is_told);
        }
        let partitions = &mut responses.last_mut().expect("pushed above").partitions;
        // PERF: it is large, so it moves once, and is completed in its place.
        partitions.push(FetchPartitionResponse::default());
        let response = partitions.last_mut().expect("pushed above");
        match result {
            Ok(read) => std::mem::swap(response, read),
            Err(code) => (response.error_code, response.high_watermark) = (*code, -1),
        }
        response.partition_index = partition_index;
        if request.isolation_level == READ_COMMITTED || response.error_code != ErrorCode::None {
            response.aborted_transactions.get_or_insert_default();
        }
        if leaders.has_routes() {
            let place = found.as_ref().and_then(|topic| topic.place(partition_index));
            // A consumer whose fetch was relayed is to stay.
            let is_ok = response.error_code == ErrorCode::None;
            if let Some(place) = place.filter(|place| !is_ok || place.here().is_some()) {
                response.current_leader = match response.error_code {
                    ErrorCode::FencedLeaderEpoch => leaders.name_any(place.id()),
                    _ => leaders.name(place.id()),
                };
            }
        } else if response.error_code == ErrorCode::NotLeaderOrFollower {
            let leader_id = fetcher.cluster.node_id;
            response.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch: -1 };
        }
    }
    let node_endpoints = leaders.endpoints();
    FetchResponse { session_id, responses, node_endpoints, ..FetchResponse::default() }
}

type PartitionResult = Result<FetchPartitionResponse, ErrorCode>;

/// Refuses records that an old client cannot read.
fn refuse_zstd(result: &mut PartitionResult) {
    let is_zstd = |batch: &StoredEntry| {
        BatchHeader::read(&batch.payload)
            .is_ok_and(|it| matches!(it.attributes.codec(), Ok(Codec::Zstd)))
    };
    if result.as_ref().is_ok_and(|it| it.records.batches.iter().any(is_zstd)) {
        *result = Err(ErrorCode::UnsupportedCompressionType);
    }
}

pub(crate) fn damaged(stream: &Stream, failed: &thetis_stream::ReadError) -> ErrorCode {
    tracing::error!(stream = %stream.id(), error = %failed, "a read failed");
    error_codes::of_kind(failed.kind())
}

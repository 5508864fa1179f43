//! The long polls with which a node asks leaders about the partitions that it relays. Owns their connections and sessions, and
//! when a consumer's fetch has waited enough for them.
//!
//! Each connection of a consumer has one connection to each such leader, with a fetch session on it. A poll may outlive the
//! consumer's fetch, and the next fetch takes it over. So a leader without news costs no message while another one is busy.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use thetis_net::Connection;
use thetis_net::peer::Service;
use thetis_types::ShardId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use super::PartitionResult;
use super::sessions::{NO_SESSION, OPENING_EPOCH};
use crate::peers::{Peers, RESPONSE_WAIT_MAX};
use crate::relay::{self, FETCH_VERSION, Frames, Kind};
use crate::wire::{
    DivergingEpoch, ErrorCode, FetchPartition, FetchPartitionResponse, FetchRequest, FetchResponse,
    FetchTopic, ForgottenTopic, LeaderIdAndEpoch, Uuid,
};

/// How long a leader holds a poll that is not woken.
const POLL_WAIT_MS: i32 = 30_000;

/// A topic and the number of a partition.
pub(super) type PartitionId = ([u8; 16], i32);

/// What is kept about one leader between the fetches of a consumer.
#[derive(Debug, Default)]
pub(super) struct Upstream {
    /// None while a call has it.
    frames: Option<Frames<Connection>>,
    call: Option<Call>,
    /// The id of the leader's session, and the epoch of its next request.
    session: Option<(i32, i32)>,
    /// What the last call has asked for.
    sent: Asks,
    /// The offsets that the leader last told of each partition.
    known: HashMap<PartitionId, FetchPartitionResponse>,
    room: Option<OwnedSemaphorePermit>,
}

/// What a consumer asks of one leader.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Asks {
    pub(super) min_bytes: i32,
    pub(super) isolation_level: i8,
    pub(super) partitions: BTreeMap<PartitionId, FetchPartition>,
}

#[derive(Debug)]
struct Call {
    /// Dropped to have the leader respond at once.
    waiting: Option<oneshot::Sender<()>>,
    done: JoinHandle<io::Result<(Frames<Connection>, FetchResponse)>>,
}

/// One leader's part in one fetch of a consumer.
pub(super) struct LeaderPoll {
    peers: Arc<Peers>,
    leader: u32,
    shards: Arc<[ShardId]>,
    asks: Asks,
    max_bytes: i32,
    upstream: Upstream,
    /// Records, errors and divergence: what is passed on once.
    news: HashMap<PartitionId, PartitionResult>,
    call_age: CallAge,
    /// Whether the consumer's response cannot do without a response of the leader.
    is_needed: bool,
    /// Whether the leader has told something that ends the consumer's wait.
    is_ready: bool,
}

/// What the response to the call under way is worth.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallAge {
    /// It asks for other partitions or offsets than the consumer does.
    Outdated,
    /// It is of an earlier fetch, so it says nothing if it is empty.
    Inherited,
    /// It was begun or woken during this fetch.
    Current,
}

impl LeaderPoll {
    pub(super) fn new(
        peers: Arc<Peers>,
        leader: u32,
        shards: BTreeSet<ShardId>,
        asks: Asks,
        max_bytes: i32,
        mut upstream: Upstream,
    ) -> LeaderPoll {
        upstream.known.retain(|id, known| {
            asks.partitions.get(id).is_some_and(|it| it.fetch_offset <= known.high_watermark)
        });
        let is_outdated = upstream.call.is_some() && upstream.sent != asks;
        LeaderPoll {
            is_needed: is_outdated || upstream.known.len() < asks.partitions.len(),
            call_age: if is_outdated { CallAge::Outdated } else { CallAge::Inherited },
            peers,
            leader,
            shards: shards.into_iter().collect(),
            asks,
            max_bytes,
            upstream,
            news: HashMap::new(),
            is_ready: false,
        }
    }

    /// What the consumer is to be told about a partition. Its records are a `Referred`.
    pub(super) fn take(&mut self, id: &PartitionId) -> PartitionResult {
        let known = || self.upstream.known.get(id).cloned().ok_or(ErrorCode::NotLeaderOrFollower);
        self.news.remove(id).unwrap_or_else(known)
    }

    /// What to keep for the next fetch, if `room` has a permit for each partition.
    pub(super) fn finish(mut self, room: &Arc<Semaphore>) -> Option<Upstream> {
        drop(self.upstream.room.take());
        let count = u32::try_from(self.asks.partitions.len()).ok()?;
        self.upstream.room = Some(Arc::clone(room).try_acquire_many_owned(count).ok()?);
        Some(self.upstream)
    }

    /// Has a call under way, which the leader answers at once if it `is_awaited`.
    fn drive(&mut self, is_awaited: bool) {
        if self.is_ready {
            return;
        }
        if self.upstream.call.is_none() {
            self.start();
        }
        if let Some(call) = &mut self.upstream.call {
            if is_awaited || self.call_age == CallAge::Outdated {
                call.waiting = None;
            }
            if is_awaited && self.call_age == CallAge::Inherited {
                self.call_age = CallAge::Current;
            }
        }
    }

    fn start(&mut self) {
        let upstream = &mut self.upstream;
        let frames = upstream.frames.take();
        let frames = frames.and_then(|mut it| it.connection.is_open().then_some(it));
        // The leader ends a session with its connection.
        upstream.session = upstream.session.filter(|_| frames.is_some());
        let before = std::mem::replace(&mut upstream.sent, self.asks.clone());
        let before = upstream.session.map(|_| before).unwrap_or_default();
        let (session_id, session_epoch) = upstream.session.unwrap_or((NO_SESSION, OPENING_EPOCH));
        let request = FetchRequest {
            max_wait_ms: POLL_WAIT_MS,
            max_bytes: self.max_bytes,
            session_id,
            session_epoch,
            ..self.asks.changes_since(&before)
        };
        let (waiting, woken) = oneshot::channel();
        let (peers, shards) = (Arc::clone(&self.peers), Arc::clone(&self.shards));
        let done = tokio::spawn(call(peers, self.leader, shards, frames, request, woken));
        upstream.call = Some(Call { waiting: Some(waiting), done });
        self.call_age = CallAge::Current;
    }

    /// Takes the response to the call under way, if it is there.
    fn poll_response(&mut self, context: &mut Context<'_>) -> bool {
        let Some(call) = &mut self.upstream.call else { return false };
        let Poll::Ready(done) = Pin::new(&mut call.done).poll(context) else { return false };
        self.upstream.call = None;
        match done.unwrap_or_else(|error| Err(io::Error::other(error))) {
            Ok((frames, response)) if response.error_code == ErrorCode::None => {
                self.upstream.frames = Some(frames);
                self.absorb(response);
            }
            // The leader has ended the session.
            Ok((frames, _)) if self.upstream.session.is_some() => {
                self.upstream.frames = Some(frames);
                self.upstream.session = None;
            }
            failed => {
                let error = failed.err();
                tracing::debug!(leader = self.leader, ?error, "a fetch could not be relayed");
                self.upstream = Upstream::default();
                self.is_ready = true;
            }
        }
        true
    }

    fn absorb(&mut self, response: FetchResponse) {
        let Upstream { session, known, .. } = &mut self.upstream;
        let epoch = session.map_or(OPENING_EPOCH, |(_, epoch)| epoch);
        let next_epoch = epoch.checked_add(1).unwrap_or(OPENING_EPOCH + 1);
        *session = (response.session_id != NO_SESSION).then_some((response.session_id, next_epoch));
        for topic in response.responses {
            for told in topic.partitions {
                let id = (topic.topic_id.0, told.partition_index);
                let is_diverging = told.diverging_epoch != DivergingEpoch::default();
                let is_sound = told.error_code == ErrorCode::None && !is_diverging;
                match is_sound {
                    true => known.insert(id, offsets_of(&told)),
                    false => known.remove(&id),
                };
                // The leader repeats news until the consumer asks for another offset.
                let is_news = !is_sound || told.records.len_bytes() > 0;
                if is_news && self.call_age != CallAge::Outdated {
                    self.news.insert(id, result_of(told));
                }
            }
        }
        self.is_ready = self.call_age == CallAge::Current || !self.news.is_empty();
    }
}

fn offsets_of(told: &FetchPartitionResponse) -> FetchPartitionResponse {
    let &FetchPartitionResponse { high_watermark, last_stable_offset, log_start_offset, .. } = told;
    FetchPartitionResponse {
        high_watermark,
        last_stable_offset,
        log_start_offset,
        ..Default::default()
    }
}

impl Asks {
    /// The request that turns a session of `before` into one of these.
    fn changes_since(&self, before: &Asks) -> FetchRequest {
        let Asks { min_bytes, isolation_level, .. } = *self;
        let mut request = FetchRequest { min_bytes, isolation_level, ..FetchRequest::default() };
        let is_alike = before.isolation_level == isolation_level;
        for (id, asked) in &self.partitions {
            if is_alike && before.partitions.get(id) == Some(asked) {
                continue;
            }
            match request.topics.last_mut().filter(|topic| topic.topic_id.0 == id.0) {
                Some(topic) => topic.partitions.push(asked.clone()),
                None => request.topics.push(FetchTopic {
                    topic_id: Uuid(id.0),
                    partitions: vec![asked.clone()],
                    ..FetchTopic::default()
                }),
            }
        }
        let forgotten = before.partitions.keys().filter(|id| !self.partitions.contains_key(id));
        request.forgotten_topics_data.extend(forgotten.map(|(topic, partition)| ForgottenTopic {
            topic_id: Uuid(*topic),
            partitions: vec![*partition],
            ..ForgottenTopic::default()
        }));
        request
    }
}

/// Waits until a leader or `local`, the wait for this node's own partitions, has something to tell, or until `deadline`.
pub(super) async fn wait(
    polls: &mut [LeaderPoll],
    local: impl Future<Output = ()>,
    deadline: Instant,
) {
    let mut local = pin!(local);
    let mut is_local_ready = false;
    let any_response = |polls: &mut [LeaderPoll], context: &mut Context<'_>| {
        polls.iter_mut().fold(false, |any, poll| poll.poll_response(context) | any)
    };
    poll_fn(|context| Poll::Ready(any_response(polls, context))).await;
    loop {
        // At the deadline each leader has to give what it has, also if that is less than the consumer wanted.
        let is_late = Instant::now() >= deadline;
        let is_over = is_late || is_local_ready || polls.iter().any(|poll| poll.is_ready);
        let mut is_any_awaited = false;
        for poll in polls.iter_mut() {
            let is_awaited = is_over && !poll.is_ready && (is_late || poll.is_needed);
            poll.drive(is_awaited);
            is_any_awaited |= is_awaited;
        }
        if is_over && !is_any_awaited {
            return;
        }
        let response = poll_fn(|context| match any_response(polls, context) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        });
        tokio::select! {
            biased;
            () = response => {}
            () = &mut local, if !is_over => is_local_ready = true,
            () = sleep_until(deadline), if !is_over => {}
        }
    }
}

/// One request and its response, for as long as `leader` leads one of `shards`.
async fn call(
    peers: Arc<Peers>,
    leader: u32,
    shards: Arc<[ShardId]>,
    frames: Option<Frames<Connection>>,
    request: FetchRequest,
    woken: oneshot::Receiver<()>,
) -> io::Result<(Frames<Connection>, FetchResponse)> {
    let mut frames = match frames {
        Some(frames) => frames,
        None => Frames::new(peers.connect(&shards, leader, Service::Relay).await?.connection),
    };
    let exchange = async {
        relay::send(&mut frames.connection, Kind::Fetch, FETCH_VERSION, &request).await?;
        tokio::select! {
            biased;
            frame = frames.next() => return frame,
            _ = woken => {}
        }
        relay::send(&mut frames.connection, Kind::Wake, 0, &0_i8).await?;
        timeout(RESPONSE_WAIT_MAX, frames.next()).await?
    };
    let wait_max = Duration::from_millis(POLL_WAIT_MS.unsigned_abs().into()) + RESPONSE_WAIT_MAX;
    let frame = peers.while_leader(&shards, leader, wait_max, exchange).await?;
    Ok((frames, frame.decode(Kind::Fetch)?))
}

/// A leader's response about a partition, as this node's own reads would give it.
pub(super) fn result_of(response: FetchPartitionResponse) -> PartitionResult {
    match response.error_code {
        ErrorCode::None => {
            Ok(FetchPartitionResponse { current_leader: LeaderIdAndEpoch::default(), ..response })
        }
        code => Err(code),
    }
}

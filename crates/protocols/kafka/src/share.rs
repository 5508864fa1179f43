//! ShareFetch and ShareAcknowledge: the sessions in which members of share groups acquire and acknowledge records. The rules
//! for records are in [`deliveries`].
//!
//! A connection keeps its session alive, and sessions keep the queues of their partitions: what nobody reads takes no memory.

pub(crate) mod deliveries;
mod followed;
pub(crate) mod progress;
mod queue;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use thetis_access::{Caller, Operation, Resource};
use thetis_catalog::{Consumers, TopicId};
use thetis_isolation::Committed;
use thetis_net::Clients;
use thetis_net::memory::{Held, Pace};
use thetis_stream::Stream;
use thetis_types::{boxed, set_of};
use tokio::time::Instant;

use self::followed::FollowedQueues;
use self::progress::ProgressStore;
use self::queue::{Budget, Member, Queue};
use crate::charge::Current;
use crate::cluster::nodes::Leaders;
use crate::cluster::{Cluster, wire_id};
use crate::configs::GroupConfigs;
use crate::error_codes::stream_of;
use crate::fetch::sessions::{FINAL_EPOCH, OPENING_EPOCH};
use crate::wire::{
    AcknowledgedPartition, AcknowledgedTopic, AcknowledgementBatch, ErrorCode,
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
    ShareFetchedPartition, ShareFetchedTopic,
};

/// Partitions of one request whose acknowledgements are stored at once, so that they share a flush or an object.
const ACKNOWLEDGED_AT_ONCE_MAX: usize = 16;

/// How often a waiting fetch checks all its partitions, for locks that have ended.
const CHECK_ALL_EVERY: Duration = Duration::from_millis(500);

/// Longest wait of a fetch. The records of a client that is gone are given back only after it.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The acquire mode in which `max_records` may cut a batch.
const RECORD_LIMIT: i8 = 1;

/// A partition.
type Key = (TopicId, i32);

type Responses = BTreeMap<Key, ShareFetchedPartition>;

/// The share sessions of a node, by group and member, and the queues that they use.
pub(crate) struct Shares {
    cluster: Arc<Cluster>,
    progress: ProgressStore,
    configs: Arc<GroupConfigs>,
    committed: Arc<Committed>,
    clients: Clients,
    /// Bytes of records in one response, whatever the client asks.
    bytes_max: usize,
    sessions: Mutex<HashMap<(String, String), Weak<Session>>>,
    queues: Mutex<HashMap<(String, Key), Weak<Queue>>>,
    /// How many of each may have ended since the last [`sweep`].
    sessions_gone: AtomicUsize,
    queues_gone: AtomicUsize,
}

impl Shares {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        progress: ProgressStore,
        configs: Arc<GroupConfigs>,
        committed: Arc<Committed>,
        clients: Clients,
        bytes_max: usize,
    ) -> Shares {
        Shares {
            cluster,
            progress,
            configs,
            committed,
            clients,
            bytes_max,
            sessions: Mutex::default(),
            queues: Mutex::default(),
            sessions_gone: AtomicUsize::new(0),
            queues_gone: AtomicUsize::new(0),
        }
    }

    /// The queues of all groups in these streams.
    pub(crate) fn consumers(&self, streams: &[Stream]) -> Vec<Arc<dyn Consumers>> {
        let ids = set_of(streams.iter().map(Stream::id));
        let all = Vec::from_iter(self.queues.lock().values().filter_map(Weak::upgrade));
        all.into_iter().filter(|it| ids.contains(&it.stream.id())).map(|it| it as _).collect()
    }
}

/// The connection that a request came on.
pub(crate) struct Client<'a> {
    /// What it may do; `None`: everything.
    pub(crate) caller: Option<&'a Caller>,
    pub(crate) pace: &'a Pace,
    pub(crate) session: &'a Attached,
    pub(crate) charge: &'a Current,
}

/// The session that a connection has used last.
#[derive(Clone, Default)]
pub(crate) struct Attached(Arc<Mutex<Option<Arc<Session>>>>);

impl std::fmt::Debug for Attached {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Attached")
    }
}

struct Session {
    shares: Weak<Shares>,
    group: String,
    member: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The epoch of the next request; `None` when the session is closed.
    epoch: Option<i32>,
    fetched: BTreeSet<Key>,
    /// Also of partitions that are not fetched any more: the member may still hold records there.
    queues: FollowedQueues,
    /// How many it has ever had.
    queues_used: usize,
    /// How often a client has opened or closed it. A fetch of an earlier generation ends without records.
    generation: u64,
}

impl Drop for Session {
    fn drop(&mut self) {
        let (Some(shares), Ok(runtime)) =
            (self.shares.upgrade(), tokio::runtime::Handle::try_current())
        else {
            return;
        };
        let (group, member) = (self.group.clone(), self.member.clone());
        let State { queues, queues_used: used, .. } = std::mem::take(self.state.get_mut());
        runtime.spawn(boxed(async move {
            release_all(&Member::of(&shares, &group, &member), queues).await;
            sweep(&mut shares.sessions.lock(), &shares.sessions_gone, 1);
            sweep(&mut shares.queues.lock(), &shares.queues_gone, used);
        }));
    }
}

/// Forgets what nobody uses once that may be half of all, so that the end of a session costs the same however many there are.
fn sweep<K, V>(all: &mut HashMap<K, Weak<V>>, gone: &AtomicUsize, more: usize) {
    if gone.fetch_add(more, Ordering::Relaxed) + more >= all.len() / 2 {
        gone.store(0, Ordering::Relaxed);
        all.retain(|_, it| it.strong_count() > 0);
    }
}

async fn release_all(member: &Member<'_>, queues: FollowedQueues) {
    for queue in queues.into_queues() {
        queue.leave(member).await;
    }
}

impl Session {
    /// The session of a request, which is then at the next epoch, and its generation.
    fn of(
        shares: &Arc<Shares>,
        request: &ShareFetchRequest,
        client: &Client<'_>,
    ) -> Result<(Arc<Session>, u64), ErrorCode> {
        let named = |id: &Option<String>| {
            id.clone().filter(|id| !id.is_empty()).ok_or(ErrorCode::InvalidRequest)
        };
        let name = (named(&request.group_id)?, named(&request.member_id)?);
        let epoch = request.share_session_epoch;
        if epoch == OPENING_EPOCH && partitions(request).any(|(_, batches)| !batches.is_empty()) {
            return Err(ErrorCode::InvalidRequest);
        }
        let mut sessions = shares.sessions.lock();
        let session = match sessions.get(&name).and_then(Weak::upgrade) {
            Some(session) => session,
            None if epoch == OPENING_EPOCH => {
                let (group, member) = name.clone();
                let session = Arc::new(Session {
                    shares: Arc::downgrade(shares),
                    group,
                    member,
                    state: Mutex::default(),
                });
                sessions.insert(name, Arc::downgrade(&session));
                session
            }
            None => return Err(ErrorCode::ShareSessionNotFound),
        };
        drop(sessions);
        let mut state = session.state.lock();
        match state.epoch {
            _ if epoch == OPENING_EPOCH => state.fetched.clear(),
            None => return Err(ErrorCode::ShareSessionNotFound),
            Some(next) if [next, FINAL_EPOCH].contains(&epoch) => {}
            Some(_) => return Err(ErrorCode::InvalidShareSessionEpoch),
        }
        state.epoch = (epoch != FINAL_EPOCH).then(|| epoch.checked_add(1).unwrap_or(1));
        state.generation += u64::from([OPENING_EPOCH, FINAL_EPOCH].contains(&epoch));
        let generation = state.generation;
        drop(state);
        *client.session.0.lock() = Some(session.clone());
        Ok((session, generation))
    }

    /// The queue of a partition, if this node serves it and the client may read it.
    fn queue(
        &self,
        shares: &Shares,
        client: &Client<'_>,
        key: Key,
    ) -> Result<Arc<Queue>, ErrorCode> {
        let topic = shares.cluster.topic_by_id(wire_id(key.0)).ok_or(ErrorCode::UnknownTopicId)?;
        if client.caller.is_some_and(|it| !it.may(Operation::Read, Resource::Topic, &topic.name)) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        let stream = stream_of(Some(&topic), key.1)?;
        let mut state = self.state.lock();
        if let Some(queue) = state.queues.get(&key).filter(|it| it.stream.is_same(stream)) {
            return Ok(queue.clone());
        }
        let mut queues = shares.queues.lock();
        let name = (self.group.clone(), key);
        let known = queues.get(&name).and_then(Weak::upgrade);
        let queue = match known.filter(|it| it.stream.is_same(stream)) {
            Some(queue) => queue,
            None => Arc::new(Queue::new(
                &topic.name,
                key.1,
                stream,
                &self.group,
                &shares.clients.account,
            )?),
        };
        queues.insert(name, Arc::downgrade(&queue));
        queue.doubt();
        state.queues.insert(key, queue.clone());
        state.queues_used += 1;
        Ok(queue)
    }

    /// Takes the acknowledgements of a request; that of the last epoch gives all other records back.
    async fn acknowledge(
        &self,
        member: &Member<'_>,
        client: &Client<'_>,
        request: &ShareFetchRequest,
    ) -> Responses {
        let mut responses = Responses::new();
        let acknowledge = |key, batches| async move {
            self.queue(member.shares, client, key)?.acknowledge(member, batches).await
        };
        let mut all = Vec::new();
        for (key, batches) in partitions(request) {
            responses.entry(key).or_default();
            all.extend((!batches.is_empty()).then_some((key, batches)));
        }
        for some in all.chunks(ACKNOWLEDGED_AT_ONCE_MAX) {
            let mut calls = Vec::new();
            for (key, batches) in some {
                calls.push(acknowledge(*key, *batches));
            }
            for (done, (key, _)) in join_all(calls).await.into_iter().zip(some) {
                responses.entry(*key).or_default().acknowledge_error_code =
                    done.err().unwrap_or_default();
            }
        }
        if request.share_session_epoch == FINAL_EPOCH {
            let queues = {
                let mut state = self.state.lock();
                state.fetched.clear();
                std::mem::take(&mut state.queues)
            };
            release_all(member, queues).await;
        }
        responses
    }

    /// The partitions to fetch after this request. Each is the first in turn.
    fn fetched(&self, request: &ShareFetchRequest, generation: u64) -> Option<Vec<Key>> {
        let fetched = &mut self.state_in(generation)?.fetched;
        fetched.extend(partitions(request).map(|(key, _)| key));
        for topic in &request.forgotten_topics_data {
            for index in &topic.partitions {
                fetched.remove(&(TopicId::from_bytes(topic.topic_id.0), *index));
            }
        }
        let mut keys: Vec<Key> = fetched.iter().copied().collect();
        keys.rotate_left(
            request.share_session_epoch.unsigned_abs() as usize % fetched.len().max(1),
        );
        Some(keys)
    }

    /// `None` if the member has reconnected or left since then.
    fn state_in(&self, generation: u64) -> Option<MutexGuard<'_, State>> {
        Some(self.state.lock()).filter(|state| state.generation == generation)
    }

    /// Waits until there are records for the member or errors, and adds them to `responses`.
    async fn acquire(
        &self,
        member: &Member<'_>,
        client: &Client<'_>,
        mut request: ShareFetchRequest,
        generation: u64,
        responses: &mut Responses,
    ) -> Option<Held> {
        let shares = member.shares;
        let keys = self.fetched(&request, generation)?;
        request.topics = Vec::new();
        request.forgotten_topics_data = Vec::new();
        let records = usize::try_from(request.max_records)
            .ok()
            .filter(|it| *it > 0 && !request.is_renew_ack && !keys.is_empty())?;
        let bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(shares.bytes_max);
        let deadline = deadline_of(&request);
        let memory = &shares.clients.memory;
        let mut next_check = Instant::now();
        loop {
            let changed = self.state_in(generation)?.queues.take_changed();
            let began = Instant::now();
            let checks_all = began >= next_check;
            if checks_all {
                next_check = deadline.min(began + CHECK_ALL_EVERY);
            }
            let mut held = memory.some_answer(bytes, client.pace);
            let mut budget = Budget {
                records: if bytes == 0 { 0 } else { records },
                bytes: bytes.min(held.bytes()),
                taken_bytes: 0,
                cuts_batches: request.share_acquire_mode == RECORD_LIMIT,
            };
            let mut has_failed = false;
            for key in keys.iter().filter(|key| checks_all || changed.contains(key)) {
                // Each partition may wait for objects. The next request begins with another one.
                if budget.taken_bytes > 0 && began.elapsed() >= crate::fetch::GATHERING_MAX {
                    break;
                }
                let acquired =
                    async { self.queue(shares, client, *key)?.acquire(member, &mut budget).await };
                match acquired.await {
                    Ok(None) => {}
                    Ok(Some(acquired)) => {
                        let response = responses.entry(*key).or_default();
                        (response.records, response.acquired_records) = acquired;
                    }
                    Err(code) => {
                        (responses.entry(*key).or_default().error_code, has_failed) = (code, true)
                    }
                }
            }
            if budget.taken_bytes > 0 && budget.taken_bytes <= held.bytes() {
                held.keep(budget.taken_bytes);
                return Some(held);
            }
            drop(held);
            if budget.taken_bytes > 0 {
                // One batch that is larger than what was free.
                return Some(memory.whole_answer(budget.taken_bytes).await);
            }
            if has_failed || Instant::now() >= deadline {
                return None;
            }
            // All of its partitions exist, and the session has them anyway.
            client.charge.release();
            let follower = self.state.lock().queues.follower.clone();
            tokio::select! {
                _ = tokio::time::timeout_at(next_check, follower.changed()) => {}
                // The node may be stopping.
                () = shares.cluster.moved.listen() => return None,
            }
        }
    }
}

fn deadline_of(request: &ShareFetchRequest) -> Instant {
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    Instant::now() + wait.min(WAIT_MAX)
}

fn partitions(request: &ShareFetchRequest) -> std::vec::IntoIter<(Key, &[AcknowledgementBatch])> {
    let all = request.topics.iter().flat_map(|topic| {
        let id = TopicId::from_bytes(topic.topic_id.0);
        topic
            .partitions
            .iter()
            .map(move |it| ((id, it.partition_index), &it.acknowledgement_batches[..]))
    });
    all.collect::<Vec<_>>().into_iter()
}

/// The request of a client whose quota allows `bytes`. With 0 it only acknowledges.
pub(crate) fn within(mut request: ShareFetchRequest, bytes: usize) -> ShareFetchRequest {
    request.max_bytes = request.max_bytes.min(i32::try_from(bytes).unwrap_or(i32::MAX));
    if bytes == 0 {
        request.max_records = 0;
    }
    request
}

/// The response, and the memory that its records hold until they are sent.
pub(crate) async fn fetch(
    shares: &Arc<Shares>,
    request: ShareFetchRequest,
    client: &Client<'_>,
) -> (ShareFetchResponse, Option<Held>) {
    let acquires = request.share_session_epoch != FINAL_EPOCH;
    serve(shares, request, client, acquires).await
}

pub(crate) async fn acknowledge(
    shares: &Arc<Shares>,
    request: ShareAcknowledgeRequest,
    client: &Client<'_>,
) -> ShareAcknowledgeResponse {
    let ShareAcknowledgeRequest { group_id, member_id, share_session_epoch, topics, .. } = request;
    if share_session_epoch == OPENING_EPOCH
        && group_id.is_some()
        && member_id.as_ref().is_some_and(|id| !id.is_empty())
    {
        return ErrorCode::InvalidShareSessionEpoch.into();
    }
    let request = ShareFetchRequest {
        group_id,
        member_id,
        share_session_epoch,
        topics,
        ..Default::default()
    };
    let (response, _) = serve(shares, request, client, false).await;
    let partition = |it: ShareFetchedPartition| AcknowledgedPartition {
        partition_index: it.partition_index,
        error_code: it.acknowledge_error_code,
        error_message: None,
        current_leader: it.current_leader,
    };
    let topics = response.responses.into_iter().map(|topic| AcknowledgedTopic {
        topic_id: topic.topic_id,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    });
    ShareAcknowledgeResponse {
        error_code: response.error_code,
        acquisition_lock_timeout_ms: response.acquisition_lock_timeout_ms,
        responses: topics.collect(),
        node_endpoints: response.node_endpoints,
        ..Default::default()
    }
}

async fn serve(
    shares: &Arc<Shares>,
    request: ShareFetchRequest,
    client: &Client<'_>,
    acquires: bool,
) -> (ShareFetchResponse, Option<Held>) {
    let (session, generation) = match Session::of(shares, &request, client) {
        Ok(found) => found,
        Err(error_code) => return (ShareFetchResponse { error_code, ..Default::default() }, None),
    };
    let member = Member::of(shares, &session.group, &session.member);
    let mut responses = session.acknowledge(&member, client, &request).await;
    let memory = if acquires {
        session.acquire(&member, client, request, generation, &mut responses).await
    } else {
        None
    };
    let mut leaders = Leaders::of(&shares.cluster);
    let mut topics: BTreeMap<TopicId, Vec<_>> = BTreeMap::new();
    for ((id, index), mut partition) in responses {
        partition.partition_index = index;
        match shares.cluster.catalog.get_by_id(id).and_then(|topic| Some(topic.place(index)?.id()))
        {
            Some(stream) => partition.current_leader = leaders.name(stream),
            // A session is bounded by the partitions that exist.
            None => {
                let mut state = session.state.lock();
                state.fetched.remove(&(id, index));
                state.queues.remove(&(id, index));
            }
        }
        topics.entry(id).or_default().push(partition);
    }
    let topics = topics
        .into_iter()
        .map(|(id, partitions)| ShareFetchedTopic { topic_id: wire_id(id), partitions });
    let response = ShareFetchResponse {
        acquisition_lock_timeout_ms: i32::try_from(member.config.record_lock.as_millis())
            .unwrap_or(i32::MAX),
        responses: topics.collect(),
        node_endpoints: leaders.endpoints(),
        ..Default::default()
    };
    (response, memory)
}

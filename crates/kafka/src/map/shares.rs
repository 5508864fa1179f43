//! ShareFetch and ShareAcknowledge: the sessions in which members of share groups acquire and acknowledge records. The rules
//! for records are in [`crate::sharing`].
//!
//! A connection keeps its session alive, and sessions keep the queues of their partitions: what nobody reads takes no memory.

mod groups;
mod queue;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_access::{Operation, Resource};
use thetis_catalog::TopicId;
use thetis_net::memory::Held;
use tokio::time::Instant;

pub(super) use self::groups::{
    alter_offsets, delete_offsets, describe, describe_offsets, heartbeat,
};
use self::queue::{Budget, Member, Queue};
use super::error::stream_of;
use super::metadata::wire_id;
use super::nodes::Leaders;
use crate::broker::Broker;
use crate::fetch_sessions::{FINAL_EPOCH, OPENING_EPOCH};
use crate::session::Client;
use crate::wire::{
    AcknowledgedPartition, AcknowledgedTopic, AcknowledgementBatch, ErrorCode,
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
    ShareFetchedPartition, ShareFetchedTopic,
};

/// How often a waiting fetch looks for locks that have ended.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Longest wait of a fetch. The records of a client that is gone are given back only after it.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The acquire mode in which `max_records` may cut a batch.
const RECORD_LIMIT: i8 = 1;

/// A partition.
type Key = (TopicId, i32);

type Answers = BTreeMap<Key, ShareFetchedPartition>;

/// The share sessions of a node, by group and member, and the queues that they use.
#[derive(Default)]
pub(crate) struct Shares {
    sessions: Mutex<HashMap<(String, String), Weak<Session>>>,
    queues: Mutex<HashMap<(String, Key), Weak<Queue>>>,
}

/// The session that a connection has used last.
#[derive(Clone, Default)]
pub(super) struct Attached(Arc<Mutex<Option<Arc<Session>>>>);

impl std::fmt::Debug for Attached {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Attached")
    }
}

struct Session {
    broker: Weak<Broker>,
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
    queues: BTreeMap<Key, Arc<Queue>>,
}

impl Drop for Session {
    fn drop(&mut self) {
        let (Some(broker), Ok(runtime)) =
            (self.broker.upgrade(), tokio::runtime::Handle::try_current())
        else {
            return;
        };
        let (group, member) = (self.group.clone(), self.member.clone());
        let queues = std::mem::take(&mut self.state.get_mut().queues);
        runtime.spawn(async move {
            give_back(&Member::of(&broker, &group, &member), queues).await;
            broker.shares.sessions.lock().retain(|_, it| it.strong_count() > 0);
            broker.shares.queues.lock().retain(|_, it| it.strong_count() > 0);
        });
    }
}

async fn give_back(member: &Member<'_>, queues: BTreeMap<Key, Arc<Queue>>) {
    for queue in queues.into_values() {
        queue.leave(member).await;
    }
}

impl Session {
    /// The session of a request, which is then at the next epoch.
    fn of(
        broker: &Arc<Broker>,
        request: &ShareFetchRequest,
        client: &Client,
    ) -> Result<Arc<Session>, ErrorCode> {
        let named = |id: &Option<String>| {
            id.clone().filter(|id| !id.is_empty()).ok_or(ErrorCode::InvalidRequest)
        };
        let name = (named(&request.group_id)?, named(&request.member_id)?);
        let epoch = request.share_session_epoch;
        if epoch == OPENING_EPOCH && partitions(request).any(|(_, batches)| !batches.is_empty()) {
            return Err(ErrorCode::InvalidRequest);
        }
        let mut sessions = broker.shares.sessions.lock();
        let session = match sessions.get(&name).and_then(Weak::upgrade) {
            Some(session) => session,
            None if epoch == OPENING_EPOCH => {
                let (group, member) = name.clone();
                let session = Arc::new(Session {
                    broker: Arc::downgrade(broker),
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
        drop(state);
        *client.consumer.share_session.0.lock() = Some(session.clone());
        Ok(session)
    }

    /// The queue of a partition, if this node serves it and the client may read it.
    fn queue(&self, broker: &Broker, client: &Client, key: Key) -> Result<Arc<Queue>, ErrorCode> {
        let topic = broker.topic_by_id(wire_id(key.0)).ok_or(ErrorCode::UnknownTopicId)?;
        if !client.may(Operation::Read, Resource::Topic, &topic.name) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        let stream = stream_of(Some(&topic), key.1)?;
        let mut state = self.state.lock();
        if let Some(queue) = state.queues.get(&key).filter(|it| it.stream.is_same(stream)) {
            return Ok(queue.clone());
        }
        let mut queues = broker.shares.queues.lock();
        let known = queues.entry((self.group.clone(), key)).or_default();
        let queue = known.upgrade().filter(|it| it.stream.is_same(stream));
        let queue = queue.unwrap_or_else(|| Arc::new(Queue::new(&topic.name, key.1, stream)));
        *known = Arc::downgrade(&queue);
        queue.doubt();
        state.queues.insert(key, queue.clone());
        Ok(queue)
    }

    /// Takes the acknowledgements of a request; that of the last epoch gives all other records back.
    async fn acknowledge(
        &self,
        member: &Member<'_>,
        client: &Client,
        request: &ShareFetchRequest,
    ) -> Answers {
        let mut answers = Answers::new();
        for (key, batches) in partitions(request) {
            let answer = answers.entry(key).or_default();
            if !batches.is_empty() {
                let done = async {
                    self.queue(member.broker, client, key)?.acknowledge(member, batches).await
                };
                answer.acknowledge_error_code = done.await.err().unwrap_or_default();
            }
        }
        if request.share_session_epoch == FINAL_EPOCH {
            let queues = std::mem::take(&mut *self.state.lock()).queues;
            give_back(member, queues).await;
        }
        answers
    }

    /// The partitions to fetch after this request. Each is the first in turn.
    fn fetched(&self, request: &ShareFetchRequest) -> Vec<Key> {
        let fetched = &mut self.state.lock().fetched;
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
        keys
    }

    /// Waits until there are records for the member or errors, and adds them to `answers`.
    async fn acquire(
        &self,
        member: &Member<'_>,
        client: &Client,
        request: &ShareFetchRequest,
        answers: &mut Answers,
    ) -> Option<Held> {
        let broker = member.broker;
        let keys = self.fetched(request);
        let records = usize::try_from(request.max_records)
            .ok()
            .filter(|it| *it > 0 && !request.is_renew_ack && !keys.is_empty())?;
        let bytes =
            usize::try_from(request.max_bytes).unwrap_or(0).min(broker.settings.fetch_bytes_max);
        let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
        let deadline = Instant::now() + wait.min(WAIT_MAX);
        let memory = &broker.settings.clients.memory;
        loop {
            let mut held = memory.some_answer(bytes, &client.consumer.pace);
            let mut budget = Budget {
                records: if bytes == 0 { 0 } else { records },
                bytes: bytes.min(held.bytes()),
                taken_bytes: 0,
                cuts_batches: request.share_acquire_mode == RECORD_LIMIT,
            };
            let (mut listeners, mut has_failed) = (Vec::new(), false);
            for key in &keys {
                let acquired = async {
                    let queue = self.queue(broker, client, *key)?;
                    // Before the look, so that nothing is slept over.
                    listeners.extend([queue.stream.listen(), queue.changed.listen()]);
                    queue.acquire(member, &mut budget).await
                };
                match acquired.await {
                    Ok(None) => {}
                    Ok(Some(acquired)) => {
                        let answer = answers.entry(*key).or_default();
                        (answer.records, answer.acquired_records) = acquired;
                    }
                    Err(code) => {
                        (answers.entry(*key).or_default().error_code, has_failed) = (code, true)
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
            let any = std::future::poll_fn(|context| {
                let is_any = listeners.iter_mut().any(|it| Pin::new(it).poll(context).is_ready());
                if is_any { Poll::Ready(()) } else { Poll::Pending }
            });
            let _ = tokio::time::timeout_at(deadline.min(Instant::now() + LOOK_EVERY), any).await;
        }
    }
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

/// The answer, and the memory that its records hold until they are sent.
pub(super) async fn fetch(
    broker: &Arc<Broker>,
    request: ShareFetchRequest,
    client: &Client,
) -> (ShareFetchResponse, Option<Held>) {
    serve(broker, &request, client, request.share_session_epoch != FINAL_EPOCH).await
}

pub(super) async fn acknowledge(
    broker: &Arc<Broker>,
    request: ShareAcknowledgeRequest,
    client: &Client,
) -> ShareAcknowledgeResponse {
    let ShareAcknowledgeRequest { group_id, member_id, share_session_epoch, topics, .. } = request;
    if share_session_epoch == OPENING_EPOCH
        && group_id.is_some()
        && member_id.as_ref().is_some_and(|id| !id.is_empty())
    {
        return ShareAcknowledgeResponse {
            error_code: ErrorCode::InvalidShareSessionEpoch,
            ..Default::default()
        };
    }
    let request = ShareFetchRequest {
        group_id,
        member_id,
        share_session_epoch,
        topics,
        ..Default::default()
    };
    let (answer, _) = serve(broker, &request, client, false).await;
    let partition = |it: ShareFetchedPartition| AcknowledgedPartition {
        partition_index: it.partition_index,
        error_code: it.acknowledge_error_code,
        error_message: None,
        current_leader: it.current_leader,
    };
    let topics = answer.responses.into_iter().map(|topic| AcknowledgedTopic {
        topic_id: topic.topic_id,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    });
    ShareAcknowledgeResponse {
        error_code: answer.error_code,
        acquisition_lock_timeout_ms: answer.acquisition_lock_timeout_ms,
        responses: topics.collect(),
        node_endpoints: answer.node_endpoints,
        ..Default::default()
    }
}

async fn serve(
    broker: &Arc<Broker>,
    request: &ShareFetchRequest,
    client: &Client,
    acquires: bool,
) -> (ShareFetchResponse, Option<Held>) {
    let session = match Session::of(broker, request, client) {
        Ok(session) => session,
        Err(error_code) => return (ShareFetchResponse { error_code, ..Default::default() }, None),
    };
    let member = Member::of(broker, &session.group, &session.member);
    let mut answers = session.acknowledge(&member, client, request).await;
    let memory =
        if acquires { session.acquire(&member, client, request, &mut answers).await } else { None };
    let mut leaders = Leaders::of(broker);
    let mut topics: BTreeMap<TopicId, Vec<_>> = BTreeMap::new();
    for ((id, index), mut answer) in answers {
        answer.partition_index = index;
        match broker.catalog.get_by_id(id).and_then(|topic| Some(topic.place(index)?.id().shard()))
        {
            Some(shard) => answer.current_leader = leaders.name(shard),
            // A session is bounded by the partitions that exist.
            None => {
                let mut state = session.state.lock();
                state.fetched.remove(&(id, index));
                state.queues.remove(&(id, index));
            }
        }
        topics.entry(id).or_default().push(answer);
    }
    let topics = topics
        .into_iter()
        .map(|(id, partitions)| ShareFetchedTopic { topic_id: wire_id(id), partitions });
    let response = ShareFetchResponse {
        acquisition_lock_timeout_ms: member.settings.number("share.record.lock.duration.ms"),
        responses: topics.collect(),
        node_endpoints: leaders.endpoints(),
        ..Default::default()
    };
    (response, memory)
}

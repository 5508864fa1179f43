//! Produce of a client that names its zone. Batches for a leader in another zone go into a temporary object, and the leader gets
//! the request without them. It appends them as if the client had sent them, so this node knows nothing of producers or
//! transactions.
//!
//! Each connection of a producer has one connection to each such leader, which keeps the order of its requests.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_catalog::Topic;
use thetis_net::peer::Service;
use thetis_types::{ShardId, boxed};
use tokio::sync::{mpsc, oneshot};
use tokio::task::unconstrained;
use tokio::time::timeout;

use crate::api::produce::{self, IDS_VERSION_MIN, PUBLISHED_WAIT_MAX};
use crate::api::{Consumer, Reply, SilentFailure};
use crate::broker::Broker;
use crate::peers::Peers;
use crate::relay::{self, Frames, Kind, StagedProduce, to_wire};
use crate::wire::{
    ErrorCode, LeaderIdAndEpoch, ProduceRequest, ProduceResponse, ProduceTopic,
    ProduceTopicResponse, Response, Uuid,
};
use crate::zones::staging::{Shares, Staged};
use crate::zones::{Counted, Leader, Routes};

/// How long a node that has handed its shards over may still respond. A producer without idempotence would store a batch
/// twice if that response were lost.
const LAST_RESPONSE_WAIT_MAX: Duration = Duration::from_secs(2);

/// The connections to leaders that one connection of a producer has. Clones are the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pipes {
    /// Each is bounded by the requests that a connection may have outstanding.
    by_leader: Arc<Mutex<HashMap<u32, mpsc::UnboundedSender<Forward>>>>,
}

/// A request on its way to a leader.
struct Forward {
    version: i16,
    message: StagedProduce,
    staged: oneshot::Receiver<Staged>,
    /// Dropped if it is not known what has become of the request.
    respond: Respond,
}

type Respond = oneshot::Sender<Result<ProduceResponse, Unanswered>>;

/// The error for all partitions of a request that has no response of its leader.
type Unanswered = (ErrorCode, &'static str);

/// The part of a request that is for one leader.
#[derive(Default)]
struct Part {
    /// Without records.
    topics: Vec<ProduceTopic>,
    batches: Vec<Bytes>,
    shards: Vec<ShardId>,
}

/// Hands the batches of a request to their streams or to an object, in order. Waits while there is no room for them, and
/// returns the future of the reply.
pub(crate) async fn place(
    broker: &Arc<Broker>,
    mut request: ProduceRequest,
    version: i16,
    zone: &str,
    connection: &Consumer,
) -> impl Future<Output = Result<Option<Reply>, SilentFailure>> + use<> {
    count(broker, &request, zone);
    // The responses tell whether to close the connection.
    let is_silent = request.acks == 0;
    request.acks = if is_silent { 1 } else { request.acks };
    let routes = broker.zones.routes();
    let parts = routes.map(|routes| split(broker, &routes, &mut request, version, zone));
    let (pipes, mut awaited) = (connection.pipes.clone(), Vec::new());
    for (leader, part) in parts.unwrap_or_default() {
        let response = pipes.forward(broker, leader, &part, &request, version).await;
        awaited.push((leader, part.shards, part.topics, response));
    }
    let mut placed = produce::place(broker, request, version).await;
    placed.start();
    let broker = Arc::clone(broker);
    async move {
        let mut reply = placed.reply().await?;
        let Some(Reply { response: Response::Produce(response), .. }) = &mut reply else {
            return Ok(reply);
        };
        for (leader, shards, topics, pending) in awaited {
            match response_of(&broker.peers, leader, &shards, pending).await {
                Ok(answered) => response.responses.extend(answered.responses),
                Err((code, why)) => response.responses.extend(produce::refuse(topics, code, why)),
            }
        }
        merge(&mut response.responses);
        amend(&broker, response, version);
        let mut partitions = response.responses.iter().flat_map(|it| &it.partition_responses);
        match is_silent {
            true if partitions.all(|it| it.error_code == ErrorCode::None) => Ok(None),
            true => Err(SilentFailure),
            false => Ok(reply),
        }
    }
}

fn count(broker: &Broker, request: &ProduceRequest, zone: &str) {
    let Some(is_in_rack) = broker.zones.is_in(zone) else { return };
    let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    let bytes = partitions.filter_map(|it| it.records.as_ref()).map(Bytes::len).sum();
    let what = if is_in_rack { Counted::ProducedInRack } else { Counted::ProducedAcrossRacks };
    broker.zones.count(what, bytes);
}

fn topic_of(broker: &Broker, name: &str, id: Uuid, version: i16) -> Option<Arc<Topic>> {
    match version < IDS_VERSION_MIN {
        true => broker.cluster.topic(name),
        false => broker.cluster.topic_by_id(id),
    }
}

pub(super) fn shares(broker: &Broker, message: &StagedProduce, version: i16) -> Shares {
    let mut lengths = message.lengths.iter().map(|length| relay::from_wire(*length) as u64);
    let share = |asked: &ProduceTopic| {
        let bytes = lengths.by_ref().take(asked.partition_data.len()).sum();
        Some((topic_of(broker, &asked.name, asked.topic_id, version)?.place(0)?.id(), bytes))
    };
    message.request.topic_data.iter().filter_map(share).collect()
}

/// Takes the partitions out of a request that this node relays.
fn split(
    broker: &Broker,
    routes: &Routes<'_>,
    request: &mut ProduceRequest,
    version: i16,
    zone: &str,
) -> BTreeMap<u32, Part> {
    let mut parts: BTreeMap<u32, Part> = BTreeMap::new();
    for asked in &mut request.topic_data {
        let Some(topic) = topic_of(broker, &asked.name, asked.topic_id, version) else { continue };
        let mut by_leader: BTreeMap<u32, Vec<_>> = BTreeMap::new();
        for mut partition in std::mem::take(&mut asked.partition_data) {
            let place = topic.place(partition.index);
            let leader = place.and_then(|place| routes.leader_for_zone(&topic, place, zone));
            let Some(Leader { node: leader, shard }) = leader else {
                asked.partition_data.push(partition);
                continue;
            };
            let part = parts.entry(leader).or_default();
            part.batches.push(partition.records.take().unwrap_or_default());
            if !part.shards.contains(&shard) {
                part.shards.push(shard);
            }
            by_leader.entry(leader).or_default().push(partition);
        }
        for (leader, partition_data) in by_leader {
            let (name, topic_id) = (asked.name.clone(), asked.topic_id);
            parts.entry(leader).or_default().topics.push(ProduceTopic {
                name,
                topic_id,
                partition_data,
            });
        }
    }
    parts
}

/// Names each topic once, as some clients need it.
fn merge(topics: &mut Vec<ProduceTopicResponse>) {
    let mut places: HashMap<(String, Uuid), usize> = HashMap::new();
    for topic in std::mem::take(topics) {
        let place = *places.entry((topic.name.clone(), topic.topic_id)).or_insert(topics.len());
        match topics.get_mut(place) {
            Some(first) => first.partition_responses.extend(topic.partition_responses),
            None => topics.push(topic),
        }
    }
}

/// Has the response name no leader in place of the zone's node.
fn amend(broker: &Broker, response: &mut ProduceResponse, version: i16) {
    for answered in &mut response.responses {
        let topic = topic_of(broker, &answered.name, answered.topic_id, version);
        if topic.is_some_and(|topic| broker.zones.is_zoned(&topic)) {
            for partition in &mut answered.partition_responses {
                partition.current_leader = LeaderIdAndEpoch::default();
            }
        }
    }
}

async fn response_of(
    peers: &Peers,
    leader: u32,
    shards: &[ShardId],
    mut pending: oneshot::Receiver<Result<ProduceResponse, Unanswered>>,
) -> Result<ProduceResponse, Unanswered> {
    let responded = async { Ok((&mut pending).await.ok()) };
    let response = match peers.while_leader(shards, leader, PUBLISHED_WAIT_MAX, responded).await {
        Ok(response) => response,
        Err(_) => timeout(LAST_RESPONSE_WAIT_MAX, pending).await.ok().and_then(Result::ok),
    };
    let unknown = "the leader has not responded; the batch may be stored";
    response.unwrap_or(Err((ErrorCode::RequestTimedOut, unknown)))
}

impl Pipes {
    /// Sends a part of `request` on its way, behind those before it.
    async fn forward(
        &self,
        broker: &Broker,
        leader: u32,
        part: &Part,
        request: &ProduceRequest,
        version: i16,
    ) -> oneshot::Receiver<Result<ProduceResponse, Unanswered>> {
        let stager = broker.zones.stager.as_ref().expect("without one no topic is zoned");
        broker.zones.count(Counted::Staged, part.batches.iter().map(Bytes::len).sum());
        let message = StagedProduce {
            request: ProduceRequest {
                transactional_id: request.transactional_id.clone(),
                acks: request.acks,
                timeout_ms: request.timeout_ms,
                topic_data: part.topics.clone(),
            },
            lengths: part.batches.iter().map(|batch| to_wire(batch.len())).collect(),
            ..StagedProduce::default()
        };
        let staged = stager.stage(leader, &part.batches, shares(broker, &message, version)).await;
        let (respond, response) = oneshot::channel();
        let mut pipes = self.by_leader.lock();
        pipes.retain(|_, pipe| !pipe.is_closed());
        let pipe = pipes.entry(leader).or_insert_with(|| {
            let (pipe, forwards) = mpsc::unbounded_channel();
            tokio::spawn(boxed(run(broker.peers.clone(), leader, part.shards.clone(), forwards)));
            pipe
        });
        // If it has ended just now, the client is told to try again.
        let _ = pipe.send(Forward { version, message, staged, respond });
        response
    }
}

/// One connection to a leader, until it fails or the producer's connection ends.
async fn run(
    peers: Arc<Peers>,
    leader: u32,
    shards: Vec<ShardId>,
    mut forwards: mpsc::UnboundedReceiver<Forward>,
) {
    let served = async {
        let link = peers.connect(&shards, leader, Service::Relay).await?;
        exchange(link.connection, &mut forwards).await
    };
    if let Err(error) = served.await {
        tracing::debug!(leader, %error, "batches could not be relayed");
    }
    forwards.close();
    while let Some(unsent) = forwards.recv().await {
        let _ = unsent
            .respond
            .send(Err((ErrorCode::NotLeaderOrFollower, "the leader cannot be reached")));
    }
}

async fn exchange(
    connection: thetis_net::Connection,
    forwards: &mut mpsc::UnboundedReceiver<Forward>,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(connection);
    let (sent, mut awaited) = mpsc::unbounded_channel::<(Respond, Staged)>();
    let requests = async move {
        while let Some(Forward { version, mut message, staged, respond }) = forwards.recv().await {
            let Ok(staged) = staged.await else {
                let _ = respond
                    .send(Err((ErrorCode::KafkaStorageError, "the object store has failed")));
                continue;
            };
            message.place = staged.place.clone();
            let _ = sent.send((respond, staged));
            relay::send(&mut writer, Kind::Produce, version, &message).await?;
        }
        Ok(())
    };
    let responses = async move {
        let mut frames = Frames::new(reader);
        loop {
            let next = tokio::select! {
                biased;
                // Unconstrained: a task that has done much would take a response for one to nothing.
                next = unconstrained(awaited.recv()) => next,
                // The leader has closed an idle connection.
                frame = frames.next() => return frame.and(Err(io::Error::other("the leader sent a response without a request"))),
            };
            let Some((mut respond, _staged)) = next else { return Ok(()) };
            let frame = tokio::select! {
                frame = frames.next() => frame?,
                () = respond.closed() => return Err(io::Error::other("the request was given up")),
            };
            let _ = respond.send(Ok(frame.decode(Kind::Produce)?));
        }
    };
    tokio::try_join!(requests, responses).map(|((), ())| ())
}

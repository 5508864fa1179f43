//! Requests of clients that name their zone. For topics in objects, Metadata tells them that a node of their zone leads, so that
//! node has to answer all that is asked of a leader. Fetch is relayed by `crate::fetch`, Produce by [`produce`]; the requests
//! without records are passed on here.

pub(super) mod leader;
pub(super) mod produce;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures_util::future::join_all;
use thetis_catalog::{Partition, Topic};
use thetis_types::StreamId;

use super::by_partition::ByPartition;
use super::{Client, Reply, SilentFailure};
use crate::broker::Broker;
use crate::wire::{ErrorCode, MetadataResponse, Request, Response};
use crate::zones::{Routes, zone_in};

/// [`super::respond`], and for a client that names its zone, what this node does in place of leaders.
pub(crate) async fn respond(
    broker: Arc<Broker>,
    request: Request,
    version: i16,
    client: Client,
) -> Result<Option<Reply>, SilentFailure> {
    let is_for_leader = matches!(
        request,
        Request::ListOffsets(_)
            | Request::OffsetForLeaderEpoch(_)
            | Request::DeleteRecords(_)
            | Request::DescribeProducers(_)
    );
    let differs_by_zone = is_for_leader || matches!(request, Request::Metadata(_));
    let zone = differs_by_zone.then(|| zone_in(&client.id)).flatten().map(str::to_owned);
    let for_leader = (is_for_leader && zone.is_some()).then(|| Box::new(request.clone()));
    let mut reply = super::respond(broker.clone(), request, version, client).await?;
    if let (Some(zone), Some(reply)) = (&zone, &mut reply)
        && let Some(routes) = broker.zones.routes()
    {
        let forwarder = Forwarder { broker: &broker, routes, zone, version };
        Box::pin(forwarder.complete(for_leader.as_deref(), &mut reply.response)).await;
    }
    Ok(reply)
}

/// Why a member of a share group may not join with these topics. Share sessions are not relayed, so it would never get a
/// record.
pub(super) fn share_refusal(broker: &Broker, client: &Client, topics: &[String]) -> Option<String> {
    let zone = zone_in(&client.id)?;
    broker.zones.routes()?;
    let is_zoned =
        |name: &&String| broker.catalog.get(name).is_some_and(|it| broker.zones.is_zoned(&it));
    let topic = topics.iter().find(is_zoned)?;
    Some(format!(
        "share groups read {topic} from its leaders in any zone; take zone_id={zone} out of client.id"
    ))
}

struct Forwarder<'a> {
    broker: &'a Broker,
    routes: Routes<'a>,
    zone: &'a str,
    version: i16,
}

/// A topic's name and the number of a partition.
type Name = (String, i32);

impl Forwarder<'_> {
    /// Completes the response that this node has made for itself. Metadata needs no `request`.
    async fn complete(&self, request: Option<&Request>, response: &mut Response) {
        match (request, response) {
            (_, Response::Metadata(response)) => super::blocking(|| self.reroute(response)),
            (Some(Request::ListOffsets(it)), response) => self.forward(it, response).await,
            (Some(Request::OffsetForLeaderEpoch(it)), response) => self.forward(it, response).await,
            (Some(Request::DeleteRecords(it)), response) => self.forward(it, response).await,
            (Some(Request::DescribeProducers(it)), response) => self.forward(it, response).await,
            _ => {}
        }
    }

    /// Names nodes of the zone as the leaders.
    fn reroute(&self, response: &mut MetadataResponse) {
        let mut nodes = HashMap::new();
        for topic in &mut response.topics {
            let found = topic.name.as_ref().and_then(|name| self.broker.catalog.get(name));
            if !found.is_some_and(|found| self.broker.zones.is_zoned(&found)) {
                continue;
            }
            for partition in &mut topic.partitions {
                let leader = partition.leader_id;
                let node =
                    nodes.entry(leader).or_insert_with(|| self.routes.node_in(self.zone, leader));
                let Some(node) = *node else { continue };
                partition.leader_id = node;
                // The two change places, so the leader is among as many replicas as before.
                for id in partition.replica_nodes.iter_mut().chain(&mut partition.isr_nodes) {
                    if *id == leader {
                        *id = node;
                    } else if *id == node {
                        *id = leader;
                    }
                }
            }
        }
    }

    /// Replaces this node's refusals with the responses of the leaders for which it stands.
    async fn forward<R: ByPartition>(&self, request: &R, response: &mut Response) {
        let Some(response) = R::answer_in(response) else { return };
        let leader_of = |topic: &Arc<Topic>, place: &Partition| {
            Some(self.routes.leader_for_zone(topic, place, self.zone)?.node)
        };
        forward(self.broker, self.version, request, response, leader_of).await;
    }
}

/// Replaces NOT_LEADER_OR_FOLLOWER with the leader's response, for each partition whose leader `leader_of` names.
pub(super) async fn forward<R: ByPartition>(
    broker: &Broker,
    version: i16,
    request: &R,
    response: &mut R::Response,
    leader_of: impl Fn(&Arc<Topic>, &Partition) -> Option<u32>,
) {
    let mut leaders: HashMap<Name, u32> = HashMap::new();
    let mut streams: BTreeMap<u32, StreamId> = BTreeMap::new();
    R::visit(response, |name, index, code, _| {
        if code == ErrorCode::NotLeaderOrFollower
            && let Some(topic) = broker.catalog.get(name)
            && let Some(place) = topic.place(index)
            && let Some(leader) = leader_of(&topic, place)
        {
            leaders.insert((name.to_owned(), index), leader);
            streams.insert(leader, place.id());
        }
    });
    let mut calls = Vec::new();
    for (leader, stream) in streams {
        let mut part = request.clone();
        part.retain(|name, index| leaders.get(&(name.to_owned(), index)) == Some(&leader));
        calls.push(async move { broker.peers.ask(stream, version, &part).await });
    }
    let mut results: HashMap<Name, R::Result> = HashMap::new();
    // Without a response the refusal stays, and the client tries again.
    for mut answered in join_all(calls).await.into_iter().flatten() {
        R::visit(&mut answered, |name, index, _, result| {
            results.insert((name.to_owned(), index), result.clone());
        });
    }
    R::visit(response, |name, index, _, result| {
        if let Some(answered) = results.get(&(name.to_owned(), index)) {
            result.clone_from(answered);
        }
    });
}

//! Where a record is stored, what holds space, and what a topic costs: the reports of `operations`, from the nodes that have
//! them.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::framework::calls::Replies;
use super::{Call, Error, NoParams, Outcome, Request, Routes};
use crate::operations::cost::{self, Cost};
use crate::operations::explain::{self, RecordLocation, RecordName};
use crate::{Reclaimed, Space};

/// These reports may wait for an object store, or for a round of maintenance.
const WAIT_MAX: Duration = Duration::from_secs(120);

const LOCATE: Call<RecordName, RecordLocation> =
    Call::new("explain", explain::explain).waiting(WAIT_MAX);
const SPACE: Call<(), Space> =
    Call::new("space", |backend, ()| crate::space(&backend.catalog).map_err(Error::unavailable))
        .waiting(WAIT_MAX);
const RECLAIM: Call<(), Reclaimed> = Call::new("reclaim", |backend, ()| {
    backend.node.reclaim().map_err(|why| Error::unavailable(why).with_outcome(Outcome::Unknown))
})
.changes()
.waiting(WAIT_MAX);
const COST: Call<String, Cost> = Call::new("cost", |backend, topic| cost::here(backend, &topic));
const TOTAL_COST: Call<(), Cost> =
    Call::new("total-cost", |backend, ()| cost::total_here(backend)).waiting(WAIT_MAX);

operations! {
    /// Show in which files and objects a record is stored
    LOCATE_RECORD: "GET /api/v1/topics/{topic}/partitions/{partition}/records/{offset}/location",
        [Describe on Cluster],
        locate(RecordName) -> RecordLocation, calls [LOCATE];
    /// Show what a topic costs in the object store
    pub SHOW_TOPIC_COST: "GET /api/v1/topics/{topic}/cost", [Describe on Cluster],
        cost(TopicName) -> Cost, calls [COST];
    /// Show all requests to the object store, and their cost
    pub SHOW_TOTAL_COST: "GET /api/v1/cost", [Describe on Cluster],
        total_cost(NoParams) -> Cost, calls [TOTAL_COST];
    /// List a node's files and objects, and what keeps each
    SHOW_SPACE: "GET /api/v1/space", [Describe on Cluster],
        space(OnNode) -> Space, calls [SPACE];
    /// Apply retention and reclaim a node's space now
    RECLAIM_SPACE: "POST /api/v1/space/reclaim", [Alter on Cluster].changes(),
        reclaim(OnNode) -> Reclaimed, calls [RECLAIM];
}

#[derive(Deserialize, JsonSchema)]
struct OnNode {
    /// The node; by default the one that is asked.
    node: Option<u32>,
}

/// Names a topic.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct TopicName {
    /// The topic.
    pub topic: String,
}

fn locate(request: &Request, record: RecordName) -> Result<RecordLocation, Error> {
    let backend = &request.backend;
    let (_, part) = explain::part_with(backend, &record)?;
    let leader =
        backend.member.as_ref().and_then(|_| Some(backend.catalog.view().owner(part.shard())?.id));
    LOCATE.on(backend, leader.unwrap_or_else(|| backend.node_id()), &record)
}

fn space(request: &Request, OnNode { node }: OnNode) -> Result<Space, Error> {
    SPACE.on(&request.backend, request.backend.node_or_this(node)?, &())
}

fn reclaim(request: &Request, OnNode { node }: OnNode) -> Result<Reclaimed, Error> {
    RECLAIM.on(&request.backend, request.backend.node_or_this(node)?, &())
}

fn cost(request: &Request, TopicName { topic }: TopicName) -> Result<Cost, Error> {
    let backend = &request.backend;
    backend.topic(&topic)?;
    sum(request, COST.on_all(backend, &topic))
}

fn total_cost(request: &Request, _: NoParams) -> Result<Cost, Error> {
    sum(request, TOTAL_COST.on_all(&request.backend, &()))
}

fn sum(request: &Request, replies: Replies<Cost>) -> Result<Cost, Error> {
    let view = request.backend.catalog.view();
    // The shards of a node that is away have other leaders.
    let may_lead =
        |node| view.shards.keys().any(|it| view.owner(*it).is_none_or(|it| it.id == node));
    if let Some(missing) = replies.unanswered.iter().find(|it| may_lead(it.node)) {
        return Err(Error::unavailable(&missing.why));
    }
    let sum = replies.answered.into_iter().map(|(_, cost)| cost).reduce(Cost::plus);
    sum.ok_or_else(|| Error::unavailable("no node has responded; ask again"))
}

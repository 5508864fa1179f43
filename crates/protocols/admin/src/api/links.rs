//! Links, which copy topics from other clusters. Owns their routes, and carries the calls between their nodes.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thetis_access::{CLUSTER, Resource};
use thetis_net::peer::Service;
pub use thetis_report::links::{
    AbortedAtFailover, LinkComparison, LinkLag, LinkMechanism, LinkOauth, LinkPlan, LinkSettings,
    LinkState, LinkStatus, LinkTopic, LinkTopicState,
};
use thetis_report::links::{AllNodes, LinkChange, Links, NoReply};

use super::{Call, Error, Listed, NoParams, Page, Paging, Request, Routes};
use crate::Backend;

static CALL: Call<Value, Value> = Call::new("links", answer).waiting(Duration::from_secs(25));

pub(super) fn routes(routes: &mut Routes) {
    routes.add("GET /api/v1/links", "List the links, with their lag and faults", list);
    routes.add_with_body("POST /api/v1/links", "Plan a link, and create it", create);
    routes.add("GET /api/v1/links/{link}", "Describe a link and its topics", describe);
    routes.add_with_body("PATCH /api/v1/links/{link}", "Change the settings of a link", alter);
    routes.add("DELETE /api/v1/links/{link}", "Delete a link that has no copies left", delete);
    routes.add("POST /api/v1/links/{link}/pause", "Stop copying for now", pause);
    routes.add("POST /api/v1/links/{link}/resume", "Go on copying", resume);
    routes.add("POST /api/v1/links/{link}/sync", "Copy all but the records now", sync);
    let summary = "Compare the copies with their source, for a few seconds";
    routes.add_with_body("POST /api/v1/links/{link}/verify", summary, verify);
    let summary = "Open copies for writing, if nothing can be lost";
    routes.add_with_body("POST /api/v1/links/{link}/promote", summary, promote);
    let summary = "Open copies for writing as they are";
    routes.add_with_body("POST /api/v1/links/{link}/failover", summary, fail_over);
    let summary = "Save the records that the source has beyond a switch";
    routes.add("POST /api/v1/links/{link}/rescue", summary, rescue);
    routes.serve(&CALL);
}

/// A link that was deleted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LinkDeleted {
    /// Its name.
    pub name: String,
    /// Whether that was only checked.
    pub dry_run: bool,
}

/// The comparisons of partitions with their source.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LinkComparisons {
    /// In a request: those of the last response that are not done, or none to begin.
    #[serde(default)]
    pub partitions: Vec<LinkComparison>,
}

#[derive(Deserialize, JsonSchema)]
struct Named {
    /// The link's name.
    link: String,
}

#[derive(Deserialize, JsonSchema)]
struct NewLink {
    /// Its name: letters, digits, `.`, `_` and `-`.
    #[schemars(length(min = 1, max = 64))]
    name: String,
    /// Only plan it. The response then has the problems that would be refused.
    #[serde(default)]
    dry_run: bool,
    #[serde(flatten)]
    settings: LinkSettings,
}

#[derive(Deserialize, JsonSchema)]
struct Delete {
    /// The link's name.
    link: String,
    /// Only check that it can be deleted.
    #[serde(default)]
    dry_run: bool,
    /// Delete it although its source has records that are not here.
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize, JsonSchema)]
struct Resume {
    /// The link's name.
    link: String,
    /// Give up the records that the source has deleted before they were copied.
    #[serde(default)]
    skip_trimmed: bool,
}

#[derive(Deserialize, JsonSchema)]
struct Failover {
    /// Only these topics, in whose names `*` stands for any text. Without any, the link finishes.
    #[serde(default)]
    #[schemars(length(max = 1000), inner(length(min = 1, max = 249)))]
    topics: Vec<String>,
    /// Change nothing.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Deserialize, JsonSchema)]
struct Promote {
    #[serde(flatten)]
    which: Failover,
    /// How long to wait until the copies have caught up, in milliseconds; by default 20 000.
    #[schemars(range(max = 600_000))]
    wait_ms: Option<u64>,
}

fn answer(backend: &Backend, call: Value) -> Result<Value, Error> {
    Ok(backend.links.answer(call)?)
}

fn with_nodes<T>(
    request: &Request,
    act: impl FnOnce(&dyn Links, AllNodes<'_>) -> Result<T, thetis_report::Failure>,
) -> Result<T, Error> {
    let all_nodes = |call: &Value| {
        let replies = CALL.on_all(&request.backend, call);
        let answered = replies.answered.into_iter().map(|(node, reply)| (node, Ok(reply)));
        let unanswered = replies.unanswered.into_iter().map(|it| {
            let is_down = it.node != request.backend.node_id()
                && request.backend.peers.endpoint(it.node, Service::Kafka).is_none();
            let why = if it.why.starts_with("node ") {
                it.why
            } else {
                format!("node {}: {}", it.node, it.why)
            };
            (it.node, Err(NoReply { why, is_down }))
        });
        answered.chain(unanswered).collect()
    };
    Ok(act(&*request.backend.links, &all_nodes)?)
}

fn change(request: &Request, link: &str, change: LinkChange) -> Result<LinkStatus, Error> {
    with_nodes(request, |links, nodes| links.change(nodes, link, change))
}

fn list(request: &Request, paging: Paging) -> Result<Page<LinkStatus>, Error> {
    let all = |links: &dyn Links, nodes: AllNodes<'_>| links.status(nodes, None);
    paging.page_of(request, |_| Ok(Listed::whole(with_nodes(request, all)?, Vec::new())))
}

fn describe(request: &Request, Named { link }: Named) -> Result<LinkStatus, Error> {
    Ok(with_nodes(request, |links, nodes| links.status(nodes, Some(&link)))?.remove(0))
}

fn create(request: &Request, _: NoParams, new: NewLink) -> Result<LinkPlan, Error> {
    let NewLink { name, dry_run, settings } = new;
    let source = settings.source.as_deref().unwrap_or_default().join(",");
    request.audit(Resource::Cluster, CLUSTER, format_args!("link {name} from {source}"));
    with_nodes(request, |links, nodes| links.create(nodes, &name, settings, dry_run))
}

fn alter(request: &Request, Named { link }: Named, to: LinkSettings) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Alter(Box::new(to)))
}

fn delete(
    request: &Request,
    Delete { link, dry_run, force }: Delete,
) -> Result<LinkDeleted, Error> {
    with_nodes(request, |links, nodes| links.delete(nodes, &link, dry_run, force))?;
    Ok(LinkDeleted { name: link, dry_run })
}

fn pause(request: &Request, Named { link }: Named) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Pause)
}

fn resume(request: &Request, Resume { link, skip_trimmed }: Resume) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Resume { skips_trimmed: skip_trimmed })
}

fn sync(request: &Request, Named { link }: Named) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Sync)
}

fn rescue(request: &Request, Named { link }: Named) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Rescue)
}

fn verify(
    request: &Request,
    Named { link }: Named,
    LinkComparisons { partitions }: LinkComparisons,
) -> Result<LinkComparisons, Error> {
    let partitions = with_nodes(request, |links, nodes| links.verify(nodes, &link, partitions))?;
    Ok(LinkComparisons { partitions })
}

fn promote(request: &Request, Named { link }: Named, how: Promote) -> Result<LinkStatus, Error> {
    const WAIT_MS: u64 = 20_000;
    let wait = Duration::from_millis(how.wait_ms.unwrap_or(WAIT_MS));
    let Failover { topics, dry_run } = how.which;
    change(request, &link, LinkChange::Promote { topics, wait, is_dry_run: dry_run })
}

fn fail_over(request: &Request, Named { link }: Named, how: Failover) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Failover { topics: how.topics, is_dry_run: how.dry_run })
}

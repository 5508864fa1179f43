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

operations! {
    /// List the links, with their lag and faults
    pub LIST_LINKS: "GET /api/v1/links", [Describe on Cluster],
        list(Paging) -> Page<LinkStatus>, calls [CALL];
    /// Plan a link, and create it
    pub CREATE_LINK: "POST /api/v1/links", [Alter on Cluster].changes(),
        create(NoParams, NewLink) -> LinkPlan;
    /// Describe a link and its topics
    pub DESCRIBE_LINK: "GET /api/v1/links/{link}", [Describe on Cluster],
        describe(LinkName) -> LinkStatus;
    /// Change the settings of a link
    pub ALTER_LINK: "PATCH /api/v1/links/{link}", [Alter on Cluster].changes(),
        alter(LinkName, LinkSettings) -> LinkStatus;
    /// Delete a link that has no copies left
    pub DELETE_LINK: "DELETE /api/v1/links/{link}", [Alter on Cluster].changes(),
        delete(DeleteLink) -> LinkDeleted;
    /// Stop copying for now
    pub PAUSE_LINK: "POST /api/v1/links/{link}/pause", [Alter on Cluster].changes(),
        pause(LinkName) -> LinkStatus;
    /// Go on copying
    pub RESUME_LINK: "POST /api/v1/links/{link}/resume", [Alter on Cluster].changes(),
        resume(ResumeLink) -> LinkStatus;
    /// Copy all but the records now
    pub SYNC_LINK: "POST /api/v1/links/{link}/sync", [Alter on Cluster].changes(),
        sync(LinkName) -> LinkStatus;
    /// Compare the copies with their source, for a few seconds
    pub VERIFY_LINK: "POST /api/v1/links/{link}/verify", [Alter on Cluster],
        verify(LinkName, LinkComparisons) -> LinkComparisons;
    /// Open copies for writing, if nothing can be lost
    pub PROMOTE_LINK: "POST /api/v1/links/{link}/promote", [Alter on Cluster].changes(),
        promote(LinkName, PromoteTopics) -> LinkStatus;
    /// Open copies for writing as they are
    pub FAIL_OVER_LINK: "POST /api/v1/links/{link}/failover", [Alter on Cluster].changes(),
        fail_over(LinkName, SwitchTopics) -> LinkStatus;
    /// Save the records that the source has beyond a switch
    pub RESCUE_LINK: "POST /api/v1/links/{link}/rescue", [Alter on Cluster].changes(),
        rescue(LinkName) -> LinkStatus;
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

/// Names a link.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct LinkName {
    /// The link's name.
    pub link: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct NewLink {
    /// Its name: letters, digits, `.`, `_` and `-`.
    #[schemars(length(min = 1, max = 64))]
    pub name: String,
    /// Only plan it. The response then has the problems that would be refused.
    #[serde(default)]
    pub dry_run: bool,
    #[serde(flatten)]
    pub settings: LinkSettings,
}

/// Which link to delete.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DeleteLink {
    /// The link's name.
    pub link: String,
    /// Only check that it can be deleted.
    #[serde(default)]
    pub dry_run: bool,
    /// Delete it although its source has records that are not here.
    #[serde(default)]
    pub force: bool,
}

/// Which link to resume.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ResumeLink {
    /// The link's name.
    pub link: String,
    /// Give up the records that the source has deleted before they were copied.
    #[serde(default)]
    pub skip_trimmed: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct SwitchTopics {
    /// Only these topics, in whose names `*` stands for any text. Without any, the link finishes.
    #[serde(default)]
    #[schemars(length(max = 1000), inner(length(min = 1, max = 249)))]
    pub topics: Vec<String>,
    /// Change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct PromoteTopics {
    #[serde(flatten)]
    pub which: SwitchTopics,
    /// How long to wait until the copies have caught up, in milliseconds; by default 20 000.
    #[schemars(range(max = 600_000))]
    pub wait_ms: Option<u64>,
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
            let why = if replies.unreached.contains(&it.node) {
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

fn describe(request: &Request, LinkName { link }: LinkName) -> Result<LinkStatus, Error> {
    Ok(with_nodes(request, |links, nodes| links.status(nodes, Some(&link)))?.remove(0))
}

fn create(request: &Request, _: NoParams, new: NewLink) -> Result<LinkPlan, Error> {
    let NewLink { name, dry_run, settings } = new;
    let source = settings.source.as_deref().unwrap_or_default().join(",");
    request.audit(Resource::Cluster, CLUSTER, format_args!("link {name} from {source}"));
    with_nodes(request, |links, nodes| links.create(nodes, &name, settings, dry_run))
}

fn alter(
    request: &Request,
    LinkName { link }: LinkName,
    to: LinkSettings,
) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Alter(Box::new(to)))
}

fn delete(
    request: &Request,
    DeleteLink { link, dry_run, force }: DeleteLink,
) -> Result<LinkDeleted, Error> {
    with_nodes(request, |links, nodes| links.delete(nodes, &link, dry_run, force))?;
    Ok(LinkDeleted { name: link, dry_run })
}

fn pause(request: &Request, LinkName { link }: LinkName) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Pause)
}

fn resume(
    request: &Request,
    ResumeLink { link, skip_trimmed }: ResumeLink,
) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Resume { skips_trimmed: skip_trimmed })
}

fn sync(request: &Request, LinkName { link }: LinkName) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Sync)
}

fn rescue(request: &Request, LinkName { link }: LinkName) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Rescue)
}

fn verify(
    request: &Request,
    LinkName { link }: LinkName,
    LinkComparisons { partitions }: LinkComparisons,
) -> Result<LinkComparisons, Error> {
    let partitions = with_nodes(request, |links, nodes| links.verify(nodes, &link, partitions))?;
    Ok(LinkComparisons { partitions })
}

fn promote(
    request: &Request,
    LinkName { link }: LinkName,
    how: PromoteTopics,
) -> Result<LinkStatus, Error> {
    const WAIT_MS: u64 = 20_000;
    let wait = Duration::from_millis(how.wait_ms.unwrap_or(WAIT_MS));
    let SwitchTopics { topics, dry_run } = how.which;
    change(request, &link, LinkChange::Promote { topics, wait, is_dry_run: dry_run })
}

fn fail_over(
    request: &Request,
    LinkName { link }: LinkName,
    how: SwitchTopics,
) -> Result<LinkStatus, Error> {
    change(request, &link, LinkChange::Failover { topics: how.topics, is_dry_run: how.dry_run })
}

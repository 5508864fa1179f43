//! What each node says of itself: its version, its free space and its load. Its role in the cluster is in `cluster`.

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_types::ColdSort;

use super::clients::ClientRates;
use super::topics::RecordRates;
use super::{Call, Error, Page, Paging, Request, Routes};
use crate::Backend;
pub use crate::traffic::DiskSpace;
use crate::traffic::milliseconds;

operations! {
    /// List the nodes with their free space and load
    pub LIST_NODES: "GET /api/v1/nodes", [Describe on Cluster],
        list(ListNodes) -> Page<NodeSummary>, calls [SUMMARY];
}

/// A node that responds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeSummary {
    /// Its number.
    pub node: u32,
    /// The release that it runs.
    pub version: String,
    /// How long it has accepted clients.
    pub uptime_ms: u64,
    /// The file system of its data directory; null if the system does not report it.
    pub disk: Option<DiskSpace>,
    /// The partitions that it leads.
    pub partitions: usize,
    /// The traffic of those partitions in the last 10 seconds.
    pub rates: RecordRates,
    /// The open connections of clients.
    pub connections: u64,
    /// What all its clients do.
    pub client_rates: ClientRates,
}

/// How to list the nodes.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ListNodes {
    /// The order; by number (`name`) if not given. `disk` puts the least free space first, the others the busiest node.
    pub sort: Option<NodeOrder>,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub enum NodeOrder {
    Name,
    Disk,
    Requests,
    RateIn,
    RateOut,
    Connections,
}

const SUMMARY: Call<(), NodeSummary> = Call::new("node-summary", summary_here);

fn summary_here(backend: &Backend, (): ()) -> Result<NodeSummary, Error> {
    let traffic = &backend.traffic;
    let clients = traffic.clients.clients();
    let mut client_rates = ClientRates::default();
    for client in &clients.items {
        client_rates += ClientRates::of(client.tally.recent(), clients.window);
    }
    Ok(NodeSummary {
        node: backend.node_id(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_ms: milliseconds(traffic.uptime()),
        disk: traffic.disk(),
        partitions: backend.catalog.list().iter().map(|topic| topic.here().count()).sum(),
        rates: traffic.rates.lock().current(None),
        connections: clients.items.iter().map(|client| client.connections).sum(),
        client_rates,
    })
}

fn list(
    request: &Request,
    ListNodes { sort, paging }: ListNodes,
) -> Result<Page<NodeSummary>, Error> {
    let replies = SUMMARY.on_all(&request.backend, &());
    let mut all = Vec::from_iter(replies.answered.into_iter().map(|(_, node)| node));
    match sort.unwrap_or(NodeOrder::Name) {
        NodeOrder::Name => {}
        NodeOrder::Disk => all.cold_sort_by_key(|it| it.disk.map(|disk| disk.free_bytes)),
        NodeOrder::Requests => {
            all.cold_sort_by(|a, b| b.client_rates.requests.total_cmp(&a.client_rates.requests))
        }
        NodeOrder::RateIn => all.cold_sort_by(|a, b| b.rates.bytes_in.total_cmp(&a.rates.bytes_in)),
        NodeOrder::RateOut => {
            all.cold_sort_by(|a, b| b.rates.bytes_out.total_cmp(&a.rates.bytes_out))
        }
        NodeOrder::Connections => all.cold_sort_by_key(|it| Reverse(it.connections)),
    }
    paging.page(all, replies.unanswered)
}

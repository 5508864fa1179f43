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

pub(super) fn routes(routes: &mut Routes) {
    routes.add("GET /api/v1/nodes", "List the nodes with their free space and load", list);
    routes.serve(&SUMMARY);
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

#[derive(Deserialize, JsonSchema)]
struct List {
    /// The order; by number (`name`) if not given. `disk` puts the least free space first, the others the busiest node.
    sort: Option<Order>,
    #[serde(flatten)]
    paging: Paging,
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Order {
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

fn list(request: &Request, List { sort, paging }: List) -> Result<Page<NodeSummary>, Error> {
    let replies = SUMMARY.on_all(&request.backend, &());
    let mut all = Vec::from_iter(replies.answered.into_iter().map(|(_, node)| node));
    match sort.unwrap_or(Order::Name) {
        Order::Name => {}
        Order::Disk => all.cold_sort_by_key(|it| it.disk.map(|disk| disk.free_bytes)),
        Order::Requests => {
            all.cold_sort_by(|a, b| b.client_rates.requests.total_cmp(&a.client_rates.requests))
        }
        Order::RateIn => all.cold_sort_by(|a, b| b.rates.bytes_in.total_cmp(&a.rates.bytes_in)),
        Order::RateOut => all.cold_sort_by(|a, b| b.rates.bytes_out.total_cmp(&a.rates.bytes_out)),
        Order::Connections => all.cold_sort_by_key(|it| Reverse(it.connections)),
    }
    paging.page(all, replies.unanswered)
}

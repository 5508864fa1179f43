//! The connections and clients of all protocols, on all nodes. [`thetis_net::usage`] counts them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_net::usage::{Activity, Identity, Snapshot};
use thetis_types::ColdSort;

use super::{Call, Error, Listed, Page, Paging, Request, Routes};
use crate::Backend;
use crate::traffic::{milliseconds, per_second};

operations! {
    /// List the clients, the busiest first
    pub LIST_CLIENTS: "GET /api/v1/clients", [Describe on Cluster],
        clients(ListClients) -> Page<ClientSummary>, calls [CLIENTS];
    /// List the open connections, the busiest first
    pub LIST_CONNECTIONS: "GET /api/v1/connections", [Describe on Cluster],
        connections(ListConnections) -> Page<ConnectionSummary>, calls [CONNECTIONS];
}

/// Who a client is. Beyond 5 000 clients of a node, names read `(other)`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ClientName {
    /// `kafka`, `pulsar`, `pulsar-http`, `text` or `admin`.
    pub protocol: String,
    /// Its user; null until it has logged in. `ANONYMOUS` where no login is needed.
    pub user: Option<String>,
    /// Kafka's client id, the version and description of a Pulsar client, or the user agent of HTTP.
    pub client_id: Option<String>,
    /// Its IP address.
    pub host: Option<String>,
}

/// Activity per second, in the last 5 to 10 seconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClientRates {
    /// Connections opened, including refused ones.
    pub connects: f64,
    /// Requests.
    pub requests: f64,
    /// Bytes sent to the nodes.
    pub bytes_in: f64,
    /// Bytes received from them.
    pub bytes_out: f64,
}

/// All activity of a connection, or of a client since it was last silent for 15 minutes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClientTotals {
    /// Connections opened, including refused ones.
    pub connects: u64,
    /// Requests.
    pub requests: u64,
    /// Bytes sent to the nodes.
    pub bytes_in: u64,
    /// Bytes received from them.
    pub bytes_out: u64,
}

/// The open and the closed connections that have the same protocol, user, client id and host.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClientSummary {
    /// Who it is.
    #[serde(flatten)]
    pub name: ClientName,
    /// The nodes that it has connected to.
    pub nodes: BTreeSet<u32>,
    /// Its open connections.
    pub connections: u64,
    /// What it does now.
    pub rates: ClientRates,
    /// What it has done.
    pub totals: ClientTotals,
}

/// An open connection of a client.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConnectionSummary {
    /// Its client.
    #[serde(flatten)]
    pub name: ClientName,
    /// The client's port.
    pub port: u16,
    /// The node at its other end.
    pub node: u32,
    /// How long it has been open.
    pub age_ms: u64,
    /// What it does now.
    pub rates: ClientRates,
    /// What it has done.
    pub totals: ClientTotals,
}

/// Which clients to list.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ListClients {
    /// Only clients whose protocol, user, client id or host contains this, in any case.
    #[serde(default)]
    pub search: String,
    /// The order, largest first; `requests` if not given. That counts opening a connection as a request.
    pub sort: Option<ClientOrder>,
    /// Adds up the clients of each user or host, such as those with random client ids. The other names are null then.
    pub by: Option<ClientGrouping>,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

/// Which connections to list.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ListConnections {
    /// Only connections whose protocol, user, client id or host contains this, in any case.
    #[serde(default)]
    pub search: String,
    /// The order, largest first; `requests` if not given. `connections` goes by how many the client has open.
    pub sort: Option<ClientOrder>,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub enum ClientOrder {
    #[default]
    Requests,
    RateIn,
    RateOut,
    Connections,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub enum ClientGrouping {
    Client,
    User,
    Host,
}

impl ClientOrder {
    /// Sorts by the rates, totals and open connections that `of` gives. Equal rates go by their totals.
    fn sort<T>(self, items: &mut [T], of: impl Fn(&T) -> (ClientRates, ClientTotals, u64)) {
        // Floats that are not negative have the order of their bits.
        items.sort_by_cached_key(|item| {
            let (rates, totals, connections) = of(item);
            std::cmp::Reverse(match self {
                ClientOrder::Requests => {
                    ((rates.requests + rates.connects).to_bits(), totals.requests)
                }
                ClientOrder::RateIn => (rates.bytes_in.to_bits(), totals.bytes_in),
                ClientOrder::RateOut => (rates.bytes_out.to_bits(), totals.bytes_out),
                ClientOrder::Connections => (connections, totals.connects),
            })
        });
    }
}

impl ClientName {
    pub(crate) fn of(identity: &Identity) -> ClientName {
        ClientName {
            protocol: identity.protocol.to_owned(),
            user: identity.user.as_deref().map(str::to_owned),
            client_id: identity.client_id.as_deref().map(str::to_owned),
            host: identity.host.map(|host| host.to_string()),
        }
    }

    /// `search` is in lower case.
    fn contains(&self, search: &str) -> bool {
        let mut names = [&self.user, &self.client_id, &self.host].into_iter().flatten();
        self.protocol.contains(search) || names.any(|name| name.to_lowercase().contains(search))
    }

    fn grouped(self, by: Option<ClientGrouping>) -> ClientName {
        match by {
            None | Some(ClientGrouping::Client) => self,
            Some(ClientGrouping::User) => ClientName { client_id: None, host: None, ..self },
            Some(ClientGrouping::Host) => ClientName { client_id: None, user: None, ..self },
        }
    }
}

impl ClientRates {
    pub(super) fn of(recent: Activity, window: Duration) -> ClientRates {
        ClientRates {
            connects: per_second(recent.connects, window),
            requests: per_second(recent.requests, window),
            bytes_in: per_second(recent.bytes_in, window),
            bytes_out: per_second(recent.bytes_out, window),
        }
    }
}

impl AddAssign for ClientRates {
    fn add_assign(&mut self, other: ClientRates) {
        self.connects += other.connects;
        self.requests += other.requests;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

impl ClientTotals {
    fn of(Activity { connects, requests, bytes_in, bytes_out }: Activity) -> ClientTotals {
        ClientTotals { connects, requests, bytes_in, bytes_out }
    }
}

impl ClientSummary {
    fn merge(&mut self, other: &ClientSummary) {
        self.nodes.extend(&other.nodes);
        self.connections += other.connections;
        self.rates += other.rates;
        self.totals.connects += other.totals.connects;
        self.totals.requests += other.totals.requests;
        self.totals.bytes_in += other.totals.bytes_in;
        self.totals.bytes_out += other.totals.bytes_out;
    }
}

/// Both take what is searched for, in lower case.
const CLIENTS: Call<String, Vec<ClientSummary>> = Call::new("clients", clients_here);
const CONNECTIONS: Call<String, Vec<ConnectionSummary>> =
    Call::new("connections", connections_here);

fn clients_here(backend: &Backend, search: String) -> Result<Vec<ClientSummary>, Error> {
    let Snapshot { items, window } = backend.traffic.clients.clients();
    let all = items.into_iter().map(|client| ClientSummary {
        name: ClientName::of(&client.identity),
        nodes: [backend.node_id()].into(),
        connections: client.connections,
        rates: ClientRates::of(client.tally.recent(), window),
        totals: ClientTotals::of(client.tally.total),
    });
    Ok(all.filter(|it| it.name.contains(&search)).collect())
}

fn connections_here(backend: &Backend, search: String) -> Result<Vec<ConnectionSummary>, Error> {
    let Snapshot { items, window } = backend.traffic.clients.connections();
    let all = items.into_iter().map(|connection| ConnectionSummary {
        name: ClientName::of(&connection.identity),
        port: connection.port,
        node: backend.node_id(),
        age_ms: milliseconds(connection.age),
        rates: ClientRates::of(connection.tally.recent(), window),
        totals: ClientTotals::of(connection.tally.total),
    });
    Ok(all.filter(|it| it.name.contains(&search)).collect())
}

fn clients(request: &Request, list: ListClients) -> Result<Page<ClientSummary>, Error> {
    list.paging.page_of(request, |_| Ok(all_clients(request, &list)))
}

fn all_clients(request: &Request, list: &ListClients) -> Listed<ClientSummary> {
    let replies = CLIENTS.on_all(&request.backend, &list.search.to_lowercase());
    let mut sums = BTreeMap::<ClientName, ClientSummary>::new();
    for mut client in replies.answered.into_iter().flat_map(|(_, it)| it) {
        client.name = client.name.grouped(list.by);
        sums.entry(client.name.clone()).and_modify(|sum| sum.merge(&client)).or_insert(client);
    }
    let mut all = Vec::from_iter(sums.into_values());
    list.sort.unwrap_or_default().sort(&mut all, |it| (it.rates, it.totals, it.connections));
    Listed::whole(all, replies.unanswered)
}

fn connections(request: &Request, list: ListConnections) -> Result<Page<ConnectionSummary>, Error> {
    list.paging.page_of(request, |_| Ok(all_connections(request, &list)))
}

fn all_connections(request: &Request, list: &ListConnections) -> Listed<ConnectionSummary> {
    let replies = CONNECTIONS.on_all(&request.backend, &list.search.to_lowercase());
    let mut by_name = Vec::from_iter(replies.answered.iter().flat_map(|(_, it)| it));
    by_name.cold_sort_by_key(|it| (&it.name, it.node, it.port));
    let mut all = Vec::new();
    for of_client in by_name.chunk_by(|one, other| one.name == other.name) {
        all.extend(of_client.iter().map(|it| (*it, of_client.len() as u64)));
    }
    list.sort.unwrap_or_default().sort(&mut all, |(it, open)| (it.rates, it.totals, *open));
    Listed::whole(all.into_iter().map(|(it, _)| it.clone()).collect(), replies.unanswered)
}

//! `/cost`: what a topic or a whole node costs in the object store, at the operator's prices.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_catalog::Topic;
use thetis_types::{ColdSort, StreamId, set_of};
use thetis_wal::{Bill, Request, Spending, billing};

use crate::Backend;
use crate::api::Error;
use crate::parameters::Parameters;
use crate::routes::Routes;

operations! {
    /// Show this node's share of the cost
    pub SHOW_NODE_COST: "GET /cost", [Describe on Cluster],
        cost(CostQuery) -> Cost;
}

/// What an object store charges, in any currency.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Prices {
    /// For 1000 requests that create an object.
    pub create: f64,
    /// For 1000 requests that read an object or ask for its size.
    pub read: f64,
    /// For 1000 requests that list objects.
    pub list: f64,
    /// For 1000 requests that delete an object.
    pub delete: f64,
    /// For storing 1 GiB for a month.
    pub stored: f64,
    /// For reading 1 GiB.
    pub transferred: f64,
}

/// Which topic is asked about.
#[derive(Serialize, Deserialize)]
pub struct CostQuery {
    /// None for all requests of the node.
    pub topic: Option<String>,
}

impl Parameters for CostQuery {
    const USAGE: &'static str = "use /cost, or name a topic: /cost?topic=NAME";
}

/// What a topic costs in the object store, at the prices that the node is configured with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Cost {
    /// The topic; empty for the cost of everything.
    pub topic: String,
    /// Since when requests are counted, milliseconds since 1970; none where there is no object store.
    pub since_ms: Option<i64>,
    /// Requests by what they were made for.
    pub requests: Vec<Requests>,
    /// Bytes in the object store now.
    pub stored_bytes: u64,
    /// What these cost in a month.
    pub money_a_month: f64,
}

/// Requests of one kind and purpose.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Requests {
    /// What for: `wal`, `materialise`, `merge`, `read`, `collect`, `staging`, `table` or `other`.
    pub purpose: String,
    /// The kind: `create`, `read`, `head`, `list` or `delete`.
    pub request: String,
    /// How many; one that served several topics is shared by bytes.
    pub count: f64,
    /// Bytes sent or read.
    pub bytes: u64,
    /// What they cost.
    pub money: f64,
}

impl Cost {
    /// The sum of the costs on two nodes, since the earlier start.
    pub(crate) fn plus(mut self, other: Cost) -> Cost {
        self.since_ms = self.since_ms.into_iter().chain(other.since_ms).min();
        self.stored_bytes += other.stored_bytes;
        self.money_a_month += other.money_a_month;
        for more in other.requests {
            let is_same =
                |it: &&mut Requests| it.purpose == more.purpose && it.request == more.request;
            match self.requests.iter_mut().find(is_same) {
                Some(same) => {
                    same.count += more.count;
                    same.bytes += more.bytes;
                    same.money += more.money;
                }
                None => self.requests.push(more),
            }
        }
        self
    }
}

fn cost(backend: &Backend, CostQuery { topic }: CostQuery) -> Result<Cost, Error> {
    topic.map_or_else(|| total_here(backend), |topic| here(backend, &topic))
}

/// This node's part of the cost of a topic.
pub(crate) fn here(backend: &Backend, topic: &str) -> Result<Cost, Error> {
    let topic = backend.topic(topic)?;
    let mut total = bill_of_logs(backend, &topic)?;
    for partition in topic.partitions.iter() {
        total.add(bill_of_process(backend, Some(partition.id())));
    }
    Ok(priced(backend, topic.name.clone(), total))
}

/// All requests of this node, and the bytes of all topics in its shards.
pub(crate) fn total_here(backend: &Backend) -> Result<Cost, Error> {
    let mut total = bill_of_process(backend, None);
    for topic in backend.catalog.list() {
        total.add(Bill { spending: Vec::new(), ..bill_of_logs(backend, &topic)? });
    }
    Ok(priced(backend, String::new(), total))
}

/// See [`billing::spent`].
fn bill_of_process(backend: &Backend, stream: Option<StreamId>) -> Bill {
    let spending =
        |(purpose, request, millionths, bytes)| Spending { purpose, request, millionths, bytes };
    let spending = Vec::from_iter(billing::spent(stream).into_iter().map(spending));
    let clock = &backend.catalog.environment().clock;
    let uptime_ms = i64::try_from(backend.traffic.uptime().as_millis()).unwrap_or(0);
    let since_ms = (!spending.is_empty()).then(|| clock.wall_ms() - uptime_ms);
    Bill { spending, stored_bytes: 0, since_ms }
}

/// The bill of the partitions that this node leads, and of the records that moved partitions have left in its shards.
fn bill_of_logs(backend: &Backend, topic: &Topic) -> Result<Bill, Error> {
    let mut total = Bill::default();
    for stream in topic.here() {
        total.add(stream.usage().bill().map_err(Error::unavailable)?);
    }
    let stores = backend.catalog.stores();
    for partition in topic.partitions.iter() {
        let earlier =
            backend.catalog.earlier_parts.of(partition.id()).map_err(Error::unavailable)?;
        for part in set_of(earlier.into_iter().flatten().map(|it| it.part)) {
            let store = stores.iter().find(|it| it.limits().shard == part.shard());
            if let Some(stream) = store.and_then(|it| it.get(part)) {
                total.add(stream.usage().bill().map_err(Error::unavailable)?);
            }
        }
    }
    Ok(total)
}

fn priced(backend: &Backend, topic: String, mut total: Bill) -> Cost {
    total.spending.cold_sort_by_key(|spending| (spending.purpose, spending.request));
    Cost {
        topic,
        since_ms: total.since_ms,
        requests: total.spending.iter().map(|it| requests(it, &backend.prices)).collect(),
        stored_bytes: total.stored_bytes,
        money_a_month: in_units(total.stored_bytes, GIB) * backend.prices.stored,
    }
}

fn requests(spending: &Spending, prices: &Prices) -> Requests {
    let Spending { purpose, request, millionths, bytes } = *spending;
    let price = match request {
        Request::Create => prices.create,
        Request::Read | Request::Head => prices.read,
        Request::List => prices.list,
        Request::Delete => prices.delete,
    };
    let read_bytes = if request == Request::Read { bytes } else { 0 };
    Requests {
        purpose: purpose.word().to_owned(),
        request: request.word().to_owned(),
        count: in_units(millionths, MILLION),
        bytes,
        money: in_units(millionths, 1000 * MILLION) * price
            + in_units(read_bytes, GIB) * prices.transferred,
    }
}

const GIB: u64 = 1 << 30;
const MILLION: u64 = 1_000_000;

#[expect(clippy::cast_precision_loss, reason = "the last digits of a cost do not matter")]
fn in_units(amount: u64, unit: u64) -> f64 {
    amount as f64 / unit as f64
}

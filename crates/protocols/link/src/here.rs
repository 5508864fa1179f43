//! The cluster into which links copy, as this node has it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_access::Access;
use thetis_catalog::{Catalog, Location, Topic};
use thetis_kafka::Broker;
use thetis_kafka::wire::{
    ApiKey, Call, EARLIEST_TIMESTAMP, ErrorCode, LATEST_TIMESTAMP, ListOffsetsRequest,
    ListOffsetsTopic, Request,
};
use thetis_meta::MetaStore;
use thetis_schema::registry::Registry;
use thetis_stream::Stream;
use thetis_types::{Offset, boxed, response_channel};
use tokio::runtime::Handle;

use crate::fault::Fault;
use crate::records::Records;

/// How long a node of this cluster may take to respond.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(20);

/// Partitions in one ListOffsets.
const PARTITIONS_MAX: usize = 2_000;

/// The highest version of ListOffsets that is used.
const LIST_OFFSETS_VERSION: i16 = 5;

/// The name of a topic, and the index of a partition.
pub(crate) type PartitionName = (String, i32);

pub(crate) type Offsets = BTreeMap<PartitionName, i64>;

/// Either cluster, for what is asked of both. Both functions block.
pub(crate) trait Cluster {
    /// Asks one node once, in the highest version up to `version_max` that it knows.
    fn ask<R>(&mut self, node: i32, version_max: i16, request: R) -> Result<R::Response, Fault>
    where
        R: Call<Response: Default + Send> + Into<Request> + Send + Sync + 'static;

    fn speaks(&mut self, node: i32, api: ApiKey, version: i16) -> Result<bool, Fault>;

    /// The offsets of these partitions of one leader at a timestamp of the protocol. One that it refuses is left out.
    fn offsets_on(
        &mut self,
        leader: i32,
        partitions: &[PartitionName],
        timestamp: i64,
        is_committed: bool,
    ) -> Result<BTreeMap<PartitionName, i64>, Fault> {
        let mut offsets = BTreeMap::new();
        for partitions in partitions.chunks(PARTITIONS_MAX) {
            let topics = partitions.chunk_by(|a, b| a.0 == b.0).map(|its| {
                ListOffsetsTopic::at(its[0].0.clone(), its.iter().map(|it| it.1), timestamp)
            });
            let (topics, isolation_level) = (topics.collect(), is_committed.into());
            let request = ListOffsetsRequest { topics, isolation_level, ..Default::default() };
            for topic in self.ask(leader, LIST_OFFSETS_VERSION, request)?.topics {
                let found = topic.partitions.iter().filter(|it| it.error_code == ErrorCode::None);
                offsets
                    .extend(found.map(|it| ((topic.name.clone(), it.partition_index), it.offset)));
            }
        }
        Ok(offsets)
    }
}

/// The parts of this node that links work with.
pub struct Here {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) broker: Arc<Broker>,
    pub(crate) access: Arc<Access>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) records: Records,
    pub(crate) runtime: Handle,
}

impl Here {
    /// Needs the node's runtime.
    #[must_use]
    pub fn new(
        catalog: Arc<Catalog>,
        broker: Arc<Broker>,
        access: Arc<Access>,
        registry: Arc<Registry>,
    ) -> Here {
        let records = Records::new(catalog.environment().meta.clone());
        Here { catalog, broker, access, registry, records, runtime: Handle::current() }
    }

    pub(crate) fn node(&self) -> i32 {
        self.broker.settings().node_id
    }

    pub(crate) fn meta(&self) -> &dyn MetaStore {
        &*self.catalog.environment().meta
    }

    /// Monotonic time.
    pub(crate) fn now(&self) -> Duration {
        self.catalog.environment().clock.monotonic()
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.catalog.environment().clock.wall_ms()
    }

    /// Whether this node copies what is not a partition's: the lowest that is there. Two may think so for a moment.
    pub(crate) fn is_coordinator(&self) -> bool {
        let me = self.node().cast_unsigned();
        self.catalog.routes().is_none_or(|view| view.nodes.keys().next() == Some(&me))
    }

    /// The read-only topics of a link, by name.
    pub(crate) fn copies(&self, link: &str) -> Vec<Arc<Topic>> {
        let mut topics = self.catalog.list();
        topics.retain(|topic| topic.origin().is_some_and(|it| it.link == link));
        topics
    }

    /// The ends of the partitions of `topics`. One whose leader does not respond is left out.
    pub(crate) fn ends(&self, topics: &[Arc<Topic>]) -> Offsets {
        self.offsets(topics, (LATEST_TIMESTAMP, false), &|it| Some(it.committed_end()))
    }

    /// The same before their first open transactions.
    pub(crate) fn stable_ends(&self, topics: &[Arc<Topic>]) -> Offsets {
        self.offsets(topics, (LATEST_TIMESTAMP, true), &|it| {
            self.broker.partition(it).stable_end().ok()
        })
    }

    /// The same for their starts.
    pub(crate) fn starts(&self, topics: &[Arc<Topic>]) -> Offsets {
        self.offsets(topics, (EARLIEST_TIMESTAMP, false), &|it| Some(it.trim_offset()))
    }

    fn offsets(
        mut self: &Here,
        topics: &[Arc<Topic>],
        (timestamp, is_committed): (i64, bool),
        of_local: &dyn Fn(&Stream) -> Option<Offset>,
    ) -> Offsets {
        let (mut all, mut remote) = (BTreeMap::new(), BTreeMap::<i32, Vec<_>>::new());
        for topic in topics {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let name = (topic.name.clone(), index);
                match self.catalog.locate(partition) {
                    Location::Local(it) => {
                        all.extend(of_local(&it).map(|it| (name, it.0.cast_signed())));
                    }
                    Location::Remote(node) => {
                        remote.entry(node.id.cast_signed()).or_default().push(name)
                    }
                    Location::Unavailable => {}
                }
            }
        }
        for (leader, partitions) in remote {
            let told = self.offsets_on(leader, &partitions, timestamp, is_committed);
            all.extend(told.unwrap_or_default());
        }
        all
    }
}

impl Cluster for &Here {
    fn ask<R>(&mut self, node: i32, version: i16, request: R) -> Result<R::Response, Fault>
    where
        R: Call<Response: Default + Send> + Into<Request> + Send + Sync + 'static,
    {
        // As a task, which ends without harm if the runtime does.
        let (respond, response) = response_channel();
        let asked = self.broker.clone().ask_node(node, version, request);
        self.runtime.spawn(boxed(async move { respond(asked.await) }));
        let failed = |why: &dyn std::fmt::Display| {
            format!("node {node} did not respond to {}: {why}", R::API)
        };
        Ok(response
            .recv_timeout(RESPONSE_WAIT_MAX)
            .map_err(|it| failed(&it))?
            .map_err(|it| failed(&it))?)
    }

    fn speaks(&mut self, _node: i32, api: ApiKey, version: i16) -> Result<bool, Fault> {
        Ok(api.serves(version))
    }
}

//! The cluster as Kafka's clients see it: its id, its topics, its nodes, and the leader of each partition. A node that runs
//! alone is a cluster of one. Reads the catalog and changes nothing in it.

pub(crate) mod absent;
pub(crate) mod all_topics;
pub(crate) mod epochs;
mod id;
pub(crate) mod nodes;

use std::sync::Arc;

use thetis_catalog::{Catalog, Moment, NotLeader, Topic, TopicId};
use thetis_stream::{Signal, Stream};

use self::absent::Absent;
use self::all_topics::AllTopics;
use self::epochs::{NO_EPOCH, Terms};
use crate::error_codes::stream_of;
pub(crate) use crate::wire::wire_epoch;
use crate::wire::{ErrorCode, Uuid};

pub(crate) use id::cluster_id;

/// The cluster, seen from this node.
pub(crate) struct Cluster {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) node_id: i32,
    pub(crate) all_topics: AllTopics,
    pub(crate) absent: Arc<Absent>,
    /// Where clients are told to connect to this node: host and port.
    pub(crate) advertised: (String, u16),
    /// The rack of this node, if it runs alone.
    pub(crate) rack: Option<String>,
    /// Raised when shards have come or gone, or are about to, and while the node stops.
    pub(crate) moved: Arc<Signal>,
    pub(crate) terms: Terms,
}

impl Cluster {
    /// This node's id, as the catalog has it.
    pub(crate) fn node(&self) -> u32 {
        self.node_id.cast_unsigned()
    }

    /// The topic of this name, also if it is not known here yet.
    pub(crate) fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        let known = self.catalog.get(name);
        if known.is_some() {
            return known;
        }
        let found = tokio::task::block_in_place(|| self.catalog.find(name));
        found.unwrap_or_else(|error| {
            tracing::warn!(topic = name, %error, "could not look for a topic");
            None
        })
    }

    /// The topic with this id.
    pub(crate) fn topic_by_id(&self, id: Uuid) -> Option<Arc<Topic>> {
        let id = TopicId::from_bytes(id.0);
        let known = self.catalog.get_by_id(id);
        known.or_else(|| tokio::task::block_in_place(|| self.catalog.find_by_id(id)))
    }

    /// The stream of a partition, if the client knows its leader epoch and this node still led it at `since`. Blocks.
    pub(crate) fn led_stream<'a>(
        &self,
        topic: Option<&'a Arc<Topic>>,
        index: i32,
        known_epoch: i32,
        since: Moment,
    ) -> Result<&'a Stream, ErrorCode> {
        let stream = stream_of(topic, index)?;
        self.check_epoch(stream, known_epoch)?;
        self.catalog.partition(stream).confirm_since_blocking(since)?;
        Ok(stream)
    }

    /// Refuses a client whose current leader epoch is not the one that Metadata tells now.
    pub(crate) fn check_epoch(&self, stream: &Stream, known: i32) -> Result<(), ErrorCode> {
        let Some(current) = self.catalog.leadership.unelected_epoch(stream).map(wire_epoch) else {
            return self.terms.check(stream, known);
        };
        match known {
            NO_EPOCH => Ok(()),
            known if known < current => Err(ErrorCode::FencedLeaderEpoch),
            known if known > current => Err(ErrorCode::UnknownLeaderEpoch),
            _ => Ok(()),
        }
    }
}

impl From<NotLeader> for ErrorCode {
    fn from(NotLeader: NotLeader) -> ErrorCode {
        ErrorCode::NotLeaderOrFollower
    }
}

/// The stream's epoch, as clients know it.
pub(crate) fn leader_epoch(stream: &Stream) -> i32 {
    wire_epoch(stream.epoch())
}

/// A topic's id as clients know it.
pub(crate) fn wire_id(id: TopicId) -> Uuid {
    Uuid(*id.0.as_bytes())
}

//! Removes what Kafka keeps for a deleted topic: the offsets of all groups, and the snapshots of its partitions. The catalog
//! calls this on one node, through whichever protocol the topic was deleted, and again until it succeeds. A restore gets the offsets back.
//!
//! A coordinator on another node is reached by an OffsetDelete without a group id (docs/protocols/kafka.md).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use thetis_catalog::{
    Catalog, Consumers, Deletion, HookError, KeptTopic, Partition, Topic, TopicHooks,
};
use thetis_meta::keyspace;
use thetis_stream::Stream;
use thetis_types::{StreamId, set_of};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::coordinator::{Unreachable, partition_of};
use crate::group::message::TopicNames;
use crate::group::{Groups, KeptOffsets, OFFSETS_TOPIC, Request, Response};
use crate::partition::{Registry, saved_prefixes};
use crate::peers::Peers;
use crate::reassignment::throttle;
use crate::share::Shares;
use crate::wire::{
    ErrorCode, OffsetCommitRequest, OffsetCommitResponse, OffsetCommitTopicResponse,
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteTopic, PartitionOutcome,
};

/// Version of OffsetDelete between nodes.
const VERSION: i16 = 0;
/// Version of OffsetCommit between nodes.
const COMMIT_VERSION: i16 = 8;

/// Topics in one request to a coordinator. With the longest names it still fits the smallest `socket.request.max.bytes`.
const NAMES_MAX: usize = 2_000;

/// Coordinators that are asked at the same time. Each on another node takes a connection.
const COORDINATORS_AT_ONCE_MAX: usize = 64;

/// Kafka's part in the life of a topic, above all in its deletion.
pub(crate) struct Cleanup {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) partitions: Arc<Registry>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) shares: Arc<Shares>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) runtime: Handle,
    pub(crate) node_id: i32,
}

impl TopicHooks for Cleanup {
    fn name(&self) -> &'static str {
        "kafka"
    }

    fn removing(&self, topic: &Topic, stream: &Stream) -> Result<(), HookError> {
        self.partitions.save_before_trim(topic, stream)
    }

    fn removing_all(&self, streams: &[(&Topic, &Stream)]) -> Result<(), HookError> {
        self.partitions.save_before_trims(streams)
    }

    fn consumers(&self, streams: &[Stream]) -> Vec<Arc<dyn Consumers>> {
        self.shares.consumers(streams)
    }

    fn drain_rate_max(&self, topic: &Topic, stream: &Stream) -> Option<u64> {
        // The partition is throttled, and its rate cannot be read: the drain all but waits.
        throttle::rate_max(&self.catalog, self.node_id, topic, stream.id()).unwrap_or(Some(1))
    }

    fn restoring(&self, topic: &KeptTopic) -> Result<(), HookError> {
        let commits = KeptOffsets::commits(&*self.catalog.environment().meta, topic)?;
        for commits in commits.chunks(COORDINATORS_AT_ONCE_MAX) {
            let calls = join_all(commits.iter().map(|it| self.restore(it)));
            block_in_place(|| self.runtime.block_on(calls))
                .into_iter()
                .collect::<Result<(), HookError>>()?;
        }
        Ok(())
    }

    fn deleted(&self, deletion: &Deletion) -> Result<(), HookError> {
        self.partitions.remove(deletion.streams().iter().copied());
        self.partitions.await_checkpoint();
        for prefix in saved_prefixes().into_iter().chain([keyspace::REASSIGNMENTS.key()]) {
            deletion.remove_by_stream(&prefix)?;
        }
        let Some(offsets) = self.catalog.find(OFFSETS_TOPIC)? else { return Ok(()) };
        let names = deletion.names()?;
        let logs: Vec<_> = offsets.partitions.iter().map(|it| it.id()).enumerate().collect();
        let forget = async {
            for names in names.chunks(NAMES_MAX) {
                let names = Arc::new(set_of(names.iter().map(|name| (*name).to_owned())));
                // Each coordinator confirms with its replicas that it leads, so one after the other would take long.
                for logs in logs.chunks(COORDINATORS_AT_ONCE_MAX) {
                    let calls = logs.iter().map(|(index, log)| self.forget(*index, *log, &names));
                    join_all(calls).await.into_iter().collect::<Result<(), HookError>>()?;
                }
            }
            Ok(())
        };
        block_in_place(|| self.runtime.block_on(forget))
    }
}

impl Cleanup {
    /// Puts offsets back, wherever their group's coordinator is.
    async fn restore(&self, commit: &OffsetCommitRequest) -> Result<(), HookError> {
        let offsets = self.catalog.get(OFFSETS_TOPIC).ok_or("the offsets topic is not loaded")?;
        let response =
            match &offsets.partitions[partition_of(&commit.group_id, offsets.partitions.len())] {
                Partition::Here(_) => self.serve_restore(commit.clone()).await,
                Partition::Elsewhere(log) => self.peers.ask(*log, COMMIT_VERSION, commit).await?,
            };
        let mut codes =
            response.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
        match codes.next() == Some(ErrorCode::None) {
            true => Ok(()),
            false => Err(format!(
                "the coordinator of group {:?} has not taken its offsets",
                commit.group_id
            )
            .into()),
        }
    }

    /// Serves the request of [`Cleanup::restore`]. The response has one code for all offsets.
    pub(crate) async fn serve_restore(&self, request: OffsetCommitRequest) -> OffsetCommitResponse {
        // A share group that was deleted meanwhile stays deleted.
        let is_done = |(_, code): &(i32, ErrorCode)| {
            matches!(code, ErrorCode::None | ErrorCode::GroupIdNotFound)
        };
        let error_code = match self.groups.ask(Request::Commit(request.into())).await {
            Ok(Response::Commit(codes)) if codes.iter().flat_map(|it| &it.1).all(is_done) => {
                ErrorCode::None
            }
            _ => ErrorCode::CoordinatorNotAvailable,
        };
        let partitions = vec![PartitionOutcome { partition_index: 0, error_code }];
        OffsetCommitResponse {
            topics: vec![OffsetCommitTopicResponse { partitions, ..Default::default() }],
            ..Default::default()
        }
    }

    /// Has the coordinator of one partition of the offsets topic remove the offsets of these topics.
    async fn forget(
        &self,
        index: usize,
        stream: StreamId,
        names: &TopicNames,
    ) -> Result<(), HookError> {
        let forgotten = match self.groups.forget_topics(index, names).await {
            Err(Unreachable::Elsewhere) => self.forget_remote(index, stream, names).await,
            forgotten => forgotten.map_err(HookError::from),
        };
        forgotten.map_err(|why| {
            format!(
                "the offsets in partition {index} of {OFFSETS_TOPIC} are not removed yet: {why}"
            )
            .into()
        })
    }

    async fn forget_remote(
        &self,
        index: usize,
        stream: StreamId,
        names: &TopicNames,
    ) -> Result<(), HookError> {
        let index = i32::try_from(index)?;
        let topic = |name: &String| OffsetDeleteTopic::of(name.clone(), [index]);
        let request = OffsetDeleteRequest {
            group_id: String::new(),
            topics: names.iter().map(topic).collect(),
        };
        match self.peers.ask(stream, VERSION, &request).await?.error_code {
            ErrorCode::None => Ok(()),
            // A node of an earlier release, which removes the offsets when it learns of the deletion.
            ErrorCode::InvalidGroupId | ErrorCode::NotCoordinator => Ok(()),
            code => Err(code.name().into()),
        }
    }

    /// Serves the request of [`Cleanup::forget_remote`].
    pub(crate) async fn serve(&self, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
        let mut by_index: BTreeMap<usize, BTreeSet<String>> = BTreeMap::new();
        for topic in request.topics {
            for partition in topic.partitions {
                let index = usize::try_from(partition.partition_index).unwrap_or(usize::MAX);
                by_index.entry(index).or_default().insert(topic.name.clone());
            }
        }
        for (index, names) in by_index {
            if self.groups.forget_topics(index, &Arc::new(names)).await.is_err() {
                return ErrorCode::CoordinatorNotAvailable.into();
            }
        }
        OffsetDeleteResponse::default()
    }
}

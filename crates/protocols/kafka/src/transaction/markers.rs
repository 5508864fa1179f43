//! Writes the markers of decided transactions into their partitions, on this node and on others. Which markers a
//! partition refuses is decided in [`crate::partition::fence`].

use std::sync::{Arc, Weak};

use thetis_catalog::{Catalog, Partition, is_moving};
use thetis_stream::Stream;
use thetis_types::retry::DoublingBackoff;
use thetis_types::{StreamId, boxed};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::{JoinSet, block_in_place};

use super::{Coordinator, Markers, Request};
use crate::coordinator::{Running, Task};
use crate::error_codes::stream_of;
use crate::group::{Groups, OFFSETS_TOPIC};
use crate::partition::producers::Refusal;
use crate::partition::{End, Refused, Registry};
use crate::peers::{CallError, Peers};
use crate::wire::{ErrorCode, WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest};

/// Version of WriteTxnMarkers between nodes.
const MARKERS_VERSION: i16 = 1;

/// The pauses before markers that failed are sent again.
const BACKOFF: DoublingBackoff = DoublingBackoff::from_millis(10, 1_000);

/// Between nodes, this and the id of a stream name the partition of a deleted topic that can be restored. No topic has such a name.
const KEPT: char = '\u{1}';

/// Reaches everything that can be in a transaction.
pub(crate) struct MarkerWriter {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) partitions: Arc<Registry>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) peers: Arc<Peers>,
}

impl MarkerWriter {
    /// Completes the transactions that coordinators have decided, side by side.
    pub(super) async fn run(
        writer: Weak<MarkerWriter>,
        mut decided: UnboundedReceiver<Task<Coordinator>>,
    ) {
        while let Some((coordinator, markers)) = decided.recv().await {
            tokio::spawn(boxed(complete(writer.clone(), coordinator, markers)));
        }
    }

    /// Writes one marker, also into the deleted topics of this name that can be restored. The transaction may have begun there, and
    /// would stay open for ever.
    async fn write(&self, topic: &str, index: i32, end: End) -> Result<(), ErrorCode> {
        let mut reached = self.catalog.get(topic).map(|it| it.id);
        let written = self.write_one(topic, index, end).await;
        if written == Err(ErrorCode::UnknownTopicOrPartition) {
            reached = None;
            block_in_place(|| self.catalog.refresh_kept())
                .map_err(|_unavailable| ErrorCode::CoordinatorNotAvailable)?;
        }
        reached.take_if(|id| self.catalog.get_by_id(*id).is_none());
        for kept in self.catalog.kept_as(topic).iter().filter(|it| Some(it.topic.id) != reached) {
            let Some(stream) = kept.topic.partitions.get(index.cast_unsigned() as usize) else {
                continue;
            };
            match self.write_one(&format!("{KEPT}{stream}"), index, end).await {
                Ok(())
                | Err(ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidProducerEpoch) => {}
                failed => return failed,
            }
        }
        written
    }

    /// Writes one marker, wherever its partition is.
    async fn write_one(&self, topic: &str, index: i32, end: End) -> Result<(), ErrorCode> {
        match self.write_local(topic, index, end).await {
            Err(ErrorCode::NotLeaderOrFollower) => self.write_remote(topic, index, end).await,
            written => written,
        }
    }

    /// Has another node write into one of its partitions that a transaction has ended. After `RequestTimedOut` the
    /// marker may still arrive.
    async fn write_remote(&self, topic: &str, index: i32, end: End) -> Result<(), ErrorCode> {
        let found = self.catalog.get(topic);
        let partition = found.as_ref().and_then(|topic| topic.place(index));
        let stream = partition
            .map(Partition::id)
            .or(kept_stream(topic).map(StreamId))
            .ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let marker = WritableTxnMarker {
            producer_id: end.producer.id,
            producer_epoch: end.producer.epoch,
            transaction_result: end.commits,
            topics: vec![WritableTxnMarkerTopic {
                name: topic.to_owned(),
                partition_indexes: vec![index],
            }],
            coordinator_epoch: end.coordinator_epoch,
            ..WritableTxnMarker::default()
        };
        let request = WriteTxnMarkersRequest { markers: vec![marker] };
        let response = self.peers.ask(stream, MARKERS_VERSION, &request).await;
        let response = response.map_err(|error| {
            tracing::debug!(topic, partition = index, %error, "its node does not respond");
            match error {
                CallError::NotSent(_) => ErrorCode::NotLeaderOrFollower,
                CallError::NoResponse(_) => ErrorCode::RequestTimedOut,
            }
        })?;
        let topics = response.markers.into_iter().flat_map(|marker| marker.topics);
        let code = topics.flat_map(|topic| topic.partitions).next().map(|it| it.error_code);
        match code.unwrap_or(ErrorCode::UnknownServerError) {
            ErrorCode::None => Ok(()),
            code => Err(code),
        }
    }

    /// Writes into one partition of this node that a transaction has ended.
    pub(crate) async fn write_local(
        &self,
        topic: &str,
        index: i32,
        end: End,
    ) -> Result<(), ErrorCode> {
        if let Some(stream) = kept_stream(topic) {
            return self.write_kept(stream, index, end).await;
        }
        // A marker for a partition that does not exist is dropped, so a partition that was just added must be found.
        let found = match self.catalog.get(topic).filter(|it| it.place(index).is_some()) {
            None => block_in_place(|| self.catalog.look(topic)),
            known => Ok(known),
        };
        let found = found.map_err(|_unavailable| ErrorCode::CoordinatorNotAvailable)?;
        let stream = stream_of(found.as_ref(), index)?;
        if topic == OFFSETS_TOPIC {
            return self.groups.end_transaction(index, end).await;
        }
        // A copy has no records of this cluster's transactions, and a marker would take an offset of its source.
        if found.as_ref().is_some_and(|topic| topic.origin().is_some()) {
            return Err(ErrorCode::UnknownTopicOrPartition);
        }
        self.append(stream, (topic, index), end).await
    }

    async fn write_kept(&self, stream: u64, index: i32, end: End) -> Result<(), ErrorCode> {
        let found = block_in_place(|| self.catalog.kept_partition(stream))
            .map_err(|_unavailable| ErrorCode::CoordinatorNotAvailable)?;
        let partition = found.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let stream = partition.here().ok_or(ErrorCode::NotLeaderOrFollower)?;
        // A deposed leader may not know of the transaction.
        self.catalog
            .partition(stream)
            .confirm()
            .map_err(|_deposed| ErrorCode::NotLeaderOrFollower)?;
        match self.partitions.of(stream).has_open(end.producer.id) {
            Ok(true) => self.append(stream, ("(deleted)", index), end).await,
            Ok(false) => Ok(()),
            Err(_unreadable) => Err(ErrorCode::KafkaStorageError),
        }
    }

    async fn append(
        &self,
        stream: &Stream,
        (topic, index): (&str, i32),
        end: End,
    ) -> Result<(), ErrorCode> {
        let now_ms = stream.stamp_ms();
        self.partitions.of(stream).end_transaction(end, now_ms).await.map_err(|refused| match refused {
        Refused::Sequence(Refusal::InvalidProducerEpoch) => ErrorCode::InvalidProducerEpoch,
        Refused::CoordinatorFenced => ErrorCode::TransactionCoordinatorFenced,
        _ if is_moving(stream) => ErrorCode::NotLeaderOrFollower,
        refused => {
            tracing::warn!(topic, partition = index, error = %refused, "the end of a transaction was not written");
            ErrorCode::KafkaStorageError
        }
    })
    }
}

fn kept_stream(name: &str) -> Option<u64> {
    name.strip_prefix(KEPT)?.parse().ok()
}

/// Brings the end of a transaction to all of its partitions, however often that takes, and tells its coordinator. Stops
/// when that coordinator is deposed: its successor finds the decision in the log and writes all markers again.
async fn complete(
    writer: Weak<MarkerWriter>,
    coordinator: Weak<Running<Coordinator>>,
    markers: Markers,
) {
    let Markers { id, producer, commits, partitions } = markers;
    let named = partitions.into_iter();
    let mut left: Vec<(String, i32)> =
        named.flat_map(|(topic, of)| of.into_iter().map(move |it| (topic.clone(), it))).collect();
    let mut backoff = BACKOFF;
    loop {
        let Some(writer) = writer.upgrade() else { return };
        let Some(coordinator) = coordinator.upgrade() else { return };
        let Some(coordinator_epoch) = coordinator.epoch() else { return };
        let moved = writer.peers.next_move();
        // The log does not say whether the producer epoch rose; the coordinator epoch is enough.
        let end = End { producer, coordinator_epoch, commits, is_epoch_bumped: false };
        let mut tries = JoinSet::new();
        for (topic, partition) in left.drain(..) {
            let writer = writer.clone();
            tries.spawn(async move {
                let written = writer.write(&topic, partition, end).await;
                (topic, partition, written)
            });
        }
        while let Some(tried) = tries.join_next().await {
            // The runtime stops. The transaction must not count as complete.
            let Ok((topic, partition, written)) = tried else { return };
            match written {
                // Gone, or a later life of the producer has gone on there.
                Ok(())
                | Err(ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidProducerEpoch) => {}
                Err(ErrorCode::TransactionCoordinatorFenced) => {
                    tracing::warn!(
                        topic,
                        partition,
                        id,
                        coordinator_epoch,
                        "a later coordinator has taken over; this one writes no more markers of the transaction"
                    );
                    return;
                }
                Err(code) => {
                    if code == ErrorCode::RequestTimedOut {
                        coordinator.supersede(coordinator_epoch);
                    }
                    tracing::debug!(
                        topic,
                        partition,
                        id,
                        code = code.name(),
                        "a partition does not know yet that a transaction has ended"
                    );
                    left.push((topic, partition));
                }
            }
        }
        if left.is_empty() {
            // Not the present coordinator of the id, which may be writing the markers of a later transaction.
            drop(coordinator.ask(Request::Marked { id }).await);
            return;
        }
        drop((writer, coordinator));
        if tokio::time::timeout(backoff.next_pause(), moved).await.is_ok() {
            backoff = BACKOFF;
        }
    }
}

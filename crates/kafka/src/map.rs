//! From requests of the wire to calls of the core, and back. One module for each family of
//! requests; this one knows only which request belongs where.

mod acls;
mod arrivals;
mod configs;
mod consumers;
mod error;
mod fetch;
mod groups;
mod metadata;
mod nodes;
mod offsets;
mod placement;
mod produce;
mod quorum;
mod quotas;
mod shares;
mod topic_ids;
mod topics;
mod transactions;
mod users;

use std::sync::Arc;

pub(crate) use configs::GroupSettings;
pub(crate) use fetch::{Consumer, Partitions as FetchPartitions};
#[cfg(test)]
pub(crate) use metadata::leader_epoch;
pub(crate) use produce::{
    IDS_VERSION_MIN, place as place_produce, refuse as refuse_produce, too_large,
};
pub(crate) use shares::Shares;

use crate::broker::Broker;
use crate::session::{Client, Reply, SessionError};
use crate::wire::{self, ApiKey, ApiVersionsResponse, ErrorCode, Request, Response};

/// The answer of an Apache Kafka that has no key for delegation tokens.
macro_rules! without_tokens {
    ($response:ident) => {
        wire::$response { error_code: ErrorCode::DelegationTokenAuthDisabled, ..Default::default() }
            .into()
    };
}

/// The answer of one whose controllers are fixed.
macro_rules! without_controllers {
    ($response:ident) => {
        wire::$response {
            error_code: ErrorCode::UnsupportedVersion,
            error_message: Some("Thetis chooses its voters itself; see `thetis cluster`".into()),
            ..Default::default()
        }
        .into()
    };
}

/// Answers one request; `None` for one that gets no answer.
pub(crate) async fn answer(
    broker: Arc<Broker>,
    request: Request,
    version: i16,
    client: Client,
) -> Result<Option<Reply>, SessionError> {
    let broker = &broker;
    let response: Response = match request {
        Request::Produce(request) => {
            let placed = produce::place(broker, request, version).await;
            return placed.answer().await;
        }
        Request::Fetch(request) => {
            let (response, memory) = fetch::fetch(broker, request, version, &client.consumer).await;
            return Ok(Some(Reply { response: response.into(), memory }));
        }
        Request::ListOffsets(request) => offsets::list(broker, request, version).await.into(),
        Request::OffsetForLeaderEpoch(request) => {
            offsets::for_leader_epoch(broker, request).await.into()
        }
        Request::ApiVersions(request) => metadata::api_versions(broker, &request, version).into(),
        Request::Metadata(request) => {
            blocking(|| metadata::metadata(broker, request, version)).into()
        }
        Request::DescribeCluster(request) => metadata::describe_cluster(broker, &request).into(),
        Request::DescribeTopicPartitions(request) => {
            blocking(|| metadata::topic_partitions(broker, request)).into()
        }
        Request::DescribeLogDirs(request) => {
            blocking(|| placement::log_dirs(broker, request)).into()
        }
        Request::AlterReplicaLogDirs(request) => {
            placement::move_between_log_dirs(broker, request).into()
        }
        Request::ElectLeaders(request) => placement::elect(broker, request).into(),
        Request::AlterPartitionReassignments(request) => {
            placement::reassign(broker, request).into()
        }
        Request::ListPartitionReassignments(_) => placement::reassignments().into(),
        Request::DescribeQuorum(request) => quorum::describe_quorum(broker, request).into(),
        Request::UpdateFeatures(request) => quorum::update_features(&request).into(),
        Request::UnregisterBroker(request) => quorum::unregister(broker, &request).into(),
        Request::ListConfigResources(request) => {
            configs::list_resources(broker, &request, version).into()
        }
        Request::FindCoordinator(request) => {
            blocking(|| metadata::find_coordinator(broker, request, version)).into()
        }
        Request::CreateTopics(request) => blocking(|| topics::create(broker, request)).into(),
        Request::DeleteTopics(request) => topics::delete(broker, request).await.into(),
        Request::CreatePartitions(request) => {
            blocking(|| topics::create_partitions(broker, request)).into()
        }
        Request::DeleteRecords(request) => {
            blocking(|| topics::delete_records(broker, request)).into()
        }
        Request::DescribeConfigs(request) => configs::describe(broker, request).into(),
        Request::AlterConfigs(request) => blocking(|| configs::replace(broker, request)).into(),
        Request::IncrementalAlterConfigs(request) => {
            blocking(|| configs::alter(broker, request)).into()
        }
        Request::InitProducerId(request) => {
            transactions::begin(broker, request, version).await.into()
        }
        Request::AddPartitionsToTxn(request) => {
            transactions::add_partitions(broker, request, version).await.into()
        }
        Request::AddOffsetsToTxn(request) => {
            transactions::add_offsets(broker, request, version).await.into()
        }
        Request::EndTxn(request) => transactions::end(broker, request, version).await.into(),
        Request::WriteTxnMarkers(request) => {
            transactions::write_markers(broker, request).await.into()
        }
        Request::TxnOffsetCommit(request) => {
            groups::commit_in_transaction(broker, request, version).await.into()
        }
        Request::DescribeProducers(request) => {
            transactions::describe_producers(broker, request).into()
        }
        Request::DescribeTransactions(request) => {
            transactions::describe(broker, request).await.into()
        }
        Request::ListTransactions(request) => transactions::list(broker, request).await.into(),
        Request::JoinGroup(request) => groups::join(broker, request, version, client).await.into(),
        Request::ConsumerGroupHeartbeat(request) => {
            consumers::heartbeat(broker, request, client, false).await.into()
        }
        Request::ConsumerGroupDescribe(request) => {
            consumers::describe(broker, request, false).await.into()
        }
        Request::ShareGroupHeartbeat(request) => {
            shares::heartbeat(broker, request, client).await.into()
        }
        Request::ShareGroupDescribe(request) => shares::describe(broker, request).await.into(),
        Request::ShareFetch(request) => {
            let (response, memory) = Box::pin(shares::fetch(broker, request, &client)).await;
            return Ok(Some(Reply { response: response.into(), memory }));
        }
        Request::ShareAcknowledge(request) => {
            Box::pin(shares::acknowledge(broker, request, &client)).await.into()
        }
        Request::DescribeShareGroupOffsets(request) => {
            Box::pin(shares::describe_offsets(broker, request)).await.into()
        }
        Request::AlterShareGroupOffsets(request) => {
            Box::pin(shares::alter_offsets(broker, request, client)).await.into()
        }
        Request::DeleteShareGroupOffsets(request) => {
            shares::delete_offsets(broker, request).await.into()
        }
        Request::SyncGroup(request) => groups::sync(broker, request).await.into(),
        Request::Heartbeat(request) => groups::heartbeat(broker, request).await.into(),
        Request::LeaveGroup(request) => groups::leave(broker, request, version).await.into(),
        Request::OffsetCommit(request) => topic_ids::commit(broker, request, version).await.into(),
        Request::OffsetFetch(request) => topic_ids::fetch(broker, request, version).await.into(),
        Request::ListGroups(request) => groups::list(broker, request).await.into(),
        Request::DescribeGroups(request) => groups::describe(broker, request, version).await.into(),
        Request::DeleteGroups(request) => groups::delete(broker, request).await.into(),
        Request::OffsetDelete(request) => groups::delete_offsets(broker, request).await.into(),
        Request::DescribeAcls(request) => acls::describe(broker, request).into(),
        Request::CreateAcls(request) => blocking(|| acls::create(broker, request)).into(),
        Request::DeleteAcls(request) => blocking(|| acls::delete(broker, request)).into(),
        Request::DescribeClientQuotas(request) => quotas::describe(broker, &request).into(),
        Request::AlterClientQuotas(request) => blocking(|| quotas::alter(broker, request)).into(),
        Request::DescribeUserScramCredentials(request) => users::describe(broker, request).into(),
        Request::AlterUserScramCredentials(request) => {
            blocking(|| users::alter(broker, request)).into()
        }
        Request::CreateDelegationToken(_) => without_tokens!(CreateDelegationTokenResponse),
        Request::RenewDelegationToken(_) => without_tokens!(RenewDelegationTokenResponse),
        Request::ExpireDelegationToken(_) => without_tokens!(ExpireDelegationTokenResponse),
        Request::DescribeDelegationToken(_) => without_tokens!(DescribeDelegationTokenResponse),
        Request::AddRaftVoter(_) => without_controllers!(AddRaftVoterResponse),
        Request::RemoveRaftVoter(_) => without_controllers!(RemoveRaftVoterResponse),
        Request::UnregisterController(_) => without_controllers!(UnregisterControllerResponse),
        // The session has answered these.
        Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => return Ok(None),
    };
    Ok(Some(response.into()))
}

/// The answer to an ApiVersions request of a version that is not served, in the form of version 0.
pub(crate) fn unsupported_api_versions() -> Response {
    ApiVersionsResponse {
        error_code: ErrorCode::UnsupportedVersion,
        api_keys: ApiKey::advertised(),
        ..ApiVersionsResponse::default()
    }
    .into()
}

/// Runs what may wait for a disk without holding up other connections.
fn blocking<T>(act: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(act)
}

//! The handlers of requests: from the wire to the features and back. One module for each family of requests; this one
//! knows only which request belongs where. [`authorize`] has checked a request before it gets here.

mod acls;
mod aliases;
pub(crate) mod authorize;
mod by_partition;
mod configs;
mod consumer_groups;
pub(crate) mod cost;
mod groups;
mod holds;
mod list_groups;
mod list_offsets;
mod metadata;
mod placement;
mod produce;
mod quorum;
mod quotas;
mod reassignments;
mod repeated_lookups;
mod share_groups;
mod topic_ids;
mod topics;
mod transactions;
mod users;
mod zones;

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use thetis_access::{Caller, Change, Limit, Operation, Resource};
use thetis_catalog::Topic;
use thetis_net::memory::Held;

pub use acls::acl_of;
pub(crate) use aliases::refusal as send_to_alias;
pub use configs::site::{SITE, SITE_SPACES, Site};
pub use configs::status::DEV_BUILD;
pub use produce::Unacknowledged;
pub(crate) use produce::{
    IDS_VERSION_MIN, place as place_produce, refuse as refuse_produce, too_large,
};
pub(crate) use zones::leader::serve as serve_relay;
pub(crate) use zones::produce::place as place_produce_in_zone;
pub(crate) use zones::respond as respond_in_zone;

pub(crate) use self::list_offsets::offset_at;
use crate::broker::Broker;
use crate::charge::Current;
use crate::error_codes::Fault;
use crate::fetch;
use crate::share;
use crate::wire::{ApiKey, ApiVersionsResponse, Call, ErrorCode, Request, Response};
use crate::zones::zone_in;

/// The client at the other end of a connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    /// What it calls itself; empty when it does not.
    pub(crate) id: String,
    /// Where it connects from, as `/address`.
    pub(crate) host: String,
    /// Whether it is another node of the cluster.
    pub(crate) is_node: bool,
    /// How it fetches.
    pub(crate) consumer: Consumer,
    /// What it may do; `None`: everything.
    pub(crate) caller: Option<Arc<Caller>>,
}

impl Client {
    /// Whether it may do this with the resource of this name.
    pub(crate) fn may(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        self.caller.as_ref().is_none_or(|caller| caller.may(operation, resource, name))
    }

    /// Whether it calls itself a command of `thetis`. That gives it no right.
    fn is_command(&self) -> bool {
        self.id == "thetis-cli"
    }

    /// Which topics it gets when it asks for all. Other protocols allow more names than Kafka, and some tools fail as a whole
    /// at the first such name.
    fn listing(&self, broker: &Broker) -> impl Fn(&Topic) -> bool + use<> {
        let is_ours = self.is_node || self.is_command() || self.id.starts_with("thetis-link-");
        let matches = |word: &String| word == "*" || self.id.contains(word);
        let gets_all = is_ours || !broker.settings.legal_names_for.iter().any(matches);
        move |topic| gets_all || topics::is_legal_name(&topic.name)
    }

    /// The topics of its [`Client::listing`].
    fn listed_topics(&self, broker: &Broker) -> impl Iterator<Item = Arc<Topic>> + use<> {
        let is_listed = self.listing(broker);
        broker.catalog.list().into_iter().filter(move |topic| is_listed(topic))
    }

    /// Changes users, ACLs or quotas for a request of `api`, and has that recorded.
    fn change_access(
        &self,
        broker: &Broker,
        api: ApiKey,
        changes: Vec<Change>,
    ) -> Result<(), Fault> {
        let changed = blocking(|| match &self.caller {
            Some(caller) => caller.attempt(authorize::row_of(api)).change_access(changes),
            None => broker.access.change(changes),
        });
        changed.map_err(crate::error_codes::of_access)
    }

    /// Bytes of records that its quota allows in a response now.
    fn allowance(&self, broker: &Broker) -> usize {
        let caller = self.caller.as_ref().filter(|caller| caller.has_quotas());
        let meter = caller.and_then(|caller| caller.meter(Limit::Consumed, &self.id));
        meter.map_or(usize::MAX, |it| it.allowance(broker.catalog.environment().clock.monotonic()))
    }

    fn reader(&self) -> fetch::Reader<'_> {
        fetch::Reader::Client { zone: zone_in(&self.id) }
    }

    fn of_shares(&self) -> share::Client<'_> {
        share::Client {
            caller: self.caller.as_deref(),
            pace: &self.consumer.fetches.pace,
            session: &self.consumer.share_session,
            charge: self.consumer.charge(),
        }
    }
}

/// What a request is answered with.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) response: Response,
    /// Held until the response is sent.
    pub(crate) memory: Option<Held>,
}

/// A reply in the making; `None` for a request that gets none.
pub(crate) type PendingReply =
    Pin<Box<dyn Future<Output = Result<Option<Reply>, SilentFailure>> + Send>>;

impl<R: Into<Response>> From<R> for Reply {
    fn from(response: R) -> Reply {
        Reply { response: response.into(), memory: None }
    }
}

/// What a connection keeps from one request to the next. Clones are the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Consumer {
    fetches: fetch::Consumer,
    share_session: share::Attached,
    pipes: zones::produce::Pipes,
    /// By what it has said in ApiVersions.
    is_librdkafka: Arc<AtomicBool>,
    lookups: Arc<parking_lot::Mutex<repeated_lookups::RepeatedLookups>>,
    /// Only of a client that can use them.
    aliases: Arc<OnceLock<parking_lot::Mutex<aliases::Aliases>>>,
}

impl Consumer {
    pub(crate) fn is_librdkafka(&self) -> bool {
        self.is_librdkafka.load(Ordering::Relaxed)
    }

    fn alias_count(&self, broker: &Broker) -> usize {
        self.aliases.get().map_or(0, |it| it.lock().count(broker))
    }

    pub(crate) fn charge(&self) -> &Current {
        &self.fetches.charge
    }
}

/// A Produce request with acks=0 failed. Closing the connection is the only way to tell.
#[derive(Debug, thiserror::Error)]
#[error("a batch sent with acks=0 was refused")]
pub(crate) struct SilentFailure;

/// A handler's response, or one that has only its error.
fn or_error<R: From<E> + Into<Response>, E>(result: Result<R, E>) -> Response {
    result.unwrap_or_else(R::from).into()
}

/// The response of an Apache Kafka that has no key for delegation tokens.
fn without_tokens<R: Call<Response: From<ErrorCode>>>(_request: R) -> Response {
    R::Response::from(ErrorCode::DelegationTokenAuthDisabled).into()
}

/// The response of one whose controllers are fixed.
fn without_controllers<R: Call<Response: From<Fault>>>(_request: R) -> Response {
    let why = "Thetis chooses its voters itself; see `thetis cluster`";
    R::Response::from((ErrorCode::UnsupportedVersion, why.to_owned())).into()
}

/// Answers one request; `None` for one that gets no response.
pub(crate) async fn respond(
    broker: Arc<Broker>,
    request: Request,
    version: i16,
    client: Client,
) -> Result<Option<Reply>, SilentFailure> {
    let broker = &broker;
    let response: Response = match request {
        Request::Produce(request) => {
            let placed = produce::place(broker, request, version).await;
            return placed.reply().await;
        }
        Request::Fetch(it) if holds::is_hold(&it) => blocking(|| holds::hold(broker, &it)).into(),
        Request::Fetch(request) => {
            let (consumer, allowance) = (&client.consumer.fetches, client.allowance(broker));
            let (response, memory) =
                broker.fetcher.fetch(request, version, consumer, allowance, client.reader()).await;
            return Ok(Some(Reply { response: response.into(), memory }));
        }
        Request::ListOffsets(request) => list_offsets::list(broker, request, version).await.into(),
        Request::OffsetForLeaderEpoch(request) => {
            list_offsets::for_leader_epoch(broker, request).await.into()
        }
        Request::ApiVersions(it) => metadata::api_versions(broker, &it, version, &client).into(),
        Request::Metadata(request) => {
            blocking(|| metadata::metadata(broker, request, version, &client)).into()
        }
        Request::DescribeCluster(request) => metadata::describe_cluster(broker, &request).into(),
        Request::DescribeTopicPartitions(request) => {
            blocking(|| metadata::topic_partitions(broker, request, &client)).into()
        }
        Request::DescribeLogDirs(it) => placement::log_dirs(broker, it, &client).await.into(),
        Request::AlterReplicaLogDirs(it) => placement::move_between_log_dirs(broker, it).into(),
        Request::ElectLeaders(it) => blocking(|| reassignments::elect(broker, it)).into(),
        Request::AlterPartitionReassignments(request) => {
            blocking(|| reassignments::alter(broker, request)).into()
        }
        Request::ListPartitionReassignments(request) => {
            blocking(|| reassignments::list(broker, &request)).into()
        }
        Request::DescribeQuorum(it) => quorum::describe(broker, it, &client).await.into(),
        Request::UpdateFeatures(request) => quorum::update_features(&request).into(),
        Request::UnregisterBroker(request) => quorum::unregister(broker, &request).into(),
        Request::ListConfigResources(request) => {
            configs::list_resources(broker, &request, version, &client).into()
        }
        Request::FindCoordinator(request) => {
            blocking(|| metadata::find_coordinator(broker, request, version, &client)).into()
        }
        Request::CreateTopics(request) => blocking(|| topics::create(broker, request)).into(),
        Request::DeleteTopics(request) => blocking(|| topics::delete(broker, request)).into(),
        Request::CreatePartitions(request) => {
            blocking(|| topics::create_partitions(broker, request)).into()
        }
        Request::DeleteRecords(it) => blocking(|| topics::delete_records(broker, it)).into(),
        Request::DescribeConfigs(it) => blocking(|| configs::describe(broker, it)).into(),
        Request::AlterConfigs(request) => blocking(|| configs::replace(broker, request)).into(),
        Request::IncrementalAlterConfigs(it) => {
            blocking(|| configs::alter(broker, &client, it)).into()
        }
        Request::InitProducerId(request) => {
            transactions::begin(broker, request, version).await.into()
        }
        Request::AddPartitionsToTxn(request) => {
            transactions::add_partitions(broker, request, version).await.into()
        }
        Request::AddOffsetsToTxn(request) => {
            or_error(transactions::add_offsets(broker, request, version).await)
        }
        Request::EndTxn(request) => or_error(transactions::end(broker, request, version).await),
        Request::WriteTxnMarkers(it) => transactions::write_markers(broker, it).await.into(),
        Request::TxnOffsetCommit(request) => {
            groups::commit_in_transaction(broker, request, version).await.into()
        }
        Request::DescribeProducers(request) => {
            transactions::describe_producers(broker, request, &client).await.into()
        }
        Request::DescribeTransactions(request) => {
            transactions::describe(broker, request).await.into()
        }
        Request::ListTransactions(request) => or_error(transactions::list(broker, request).await),
        Request::JoinGroup(request) => groups::join(broker, request, version, client).await.into(),
        Request::ConsumerGroupHeartbeat(request) => {
            or_error(consumer_groups::heartbeat(broker, request, client, false).await)
        }
        Request::ConsumerGroupDescribe(request) => {
            consumer_groups::describe(broker, request, false).await.into()
        }
        Request::ShareGroupHeartbeat(request) => {
            or_error(share_groups::heartbeat(broker, request, client).await)
        }
        Request::ShareGroupDescribe(request) => {
            share_groups::describe(broker, request).await.into()
        }
        Request::ShareFetch(request) => {
            let request = share::within(request, client.allowance(broker));
            let (response, memory) =
                Box::pin(share::fetch(&broker.shares, request, &client.of_shares())).await;
            return Ok(Some(Reply { response: response.into(), memory }));
        }
        Request::ShareAcknowledge(request) => {
            Box::pin(share::acknowledge(&broker.shares, request, &client.of_shares())).await.into()
        }
        Request::DescribeShareGroupOffsets(request) => {
            Box::pin(share_groups::describe_offsets(broker, request)).await.into()
        }
        Request::AlterShareGroupOffsets(request) => {
            Box::pin(share_groups::alter_offsets(broker, request, client)).await.into()
        }
        Request::DeleteShareGroupOffsets(request) => {
            share_groups::delete_offsets(broker, request).await.into()
        }
        Request::SyncGroup(request) => or_error(groups::sync(broker, request).await),
        Request::Heartbeat(request) => groups::heartbeat(broker, request).await.into(),
        Request::LeaveGroup(request) => or_error(groups::leave(broker, request, version).await),
        Request::OffsetCommit(request)
            if client.is_node && request.member_id == crate::group::RESTORER =>
        {
            broker.cleanup.serve_restore(request).await.into()
        }
        Request::OffsetCommit(request) => topic_ids::commit(broker, request, version).await.into(),
        Request::OffsetFetch(request) => topic_ids::fetch(broker, request, version).await.into(),
        Request::ListGroups(request) => or_error(list_groups::list(broker, request).await),
        Request::DescribeGroups(request) => groups::describe(broker, request, version).await.into(),
        Request::DeleteGroups(request) => groups::delete(broker, request).await.into(),
        Request::OffsetDelete(request) if client.is_node && request.group_id.is_empty() => {
            broker.cleanup.serve(request).await.into()
        }
        Request::OffsetDelete(request) => groups::delete_offsets(broker, request).await.into(),
        Request::DescribeAcls(request) => or_error(acls::describe(broker, request)),
        Request::CreateAcls(request) => acls::create(broker, request, &client).into(),
        Request::DeleteAcls(request) => acls::delete(broker, request, &client).into(),
        Request::DescribeClientQuotas(request) => quotas::describe(broker, &request).into(),
        Request::AlterClientQuotas(request) => quotas::alter(broker, request, &client).into(),
        Request::DescribeUserScramCredentials(request) => users::describe(broker, request).into(),
        Request::AlterUserScramCredentials(request) => {
            users::alter(broker, request, &client).into()
        }
        Request::CreateDelegationToken(it) => without_tokens(it),
        Request::RenewDelegationToken(it) => without_tokens(it),
        Request::ExpireDelegationToken(it) => without_tokens(it),
        Request::DescribeDelegationToken(it) => without_tokens(it),
        Request::AddRaftVoter(it) => without_controllers(it),
        Request::RemoveRaftVoter(it) => without_controllers(it),
        Request::UnregisterController(it) => without_controllers(it),
        // The session has answered these.
        Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => return Ok(None),
    };
    Ok(Some(response.into()))
}

/// The response to an ApiVersions request of a version that is not served, in the form of version 0.
pub(crate) fn unsupported_api_versions() -> Response {
    ApiVersionsResponse { api_keys: ApiKey::advertised(), ..ErrorCode::UnsupportedVersion.into() }
        .into()
}

/// Runs what may wait for a disk without holding up other connections.
fn blocking<T>(act: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(act)
}

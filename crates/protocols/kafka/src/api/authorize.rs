//! What a client may do with each request: the one place that all requests pass before anything is done. Owns which resources
//! a request names, and what is answered where it is refused; the rights are those of its row in `thetis_access::rights`.
//! Requests that need more than a line are in the modules below. `changes` writes what is changed to the audit trail.

mod changes;
mod cluster;
mod groups;
mod shares;
mod topics;
mod transactions;

use std::future::Future;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::Mutex;
use thetis_access::rights::{Protocol, Row};
use thetis_access::{Caller, Resource};

use super::by_partition::ByPartition;
use super::{PendingReply, Reply, SilentFailure};
use crate::broker::Broker;
use crate::wire::{ApiKey, Call, ErrorCode, Request, Response, Uuid};

/// Has a response say what was refused, too.
pub(crate) type Amend = Box<dyn FnOnce(&mut Response) + Send>;

/// What becomes of a request.
pub(crate) enum Verdict {
    /// It is done as it is.
    Granted(Request),
    /// What is left of it is done, and its response completed.
    Partly(Request, Amend),
    /// Nothing of it is done; this is its response.
    Denied(Response),
}

/// The row of an API in the table of rights.
pub(crate) fn row_of(api: ApiKey) -> &'static Row {
    Protocol::Kafka.row(api.name()).expect("a test finds the row of every API")
}

/// See [`thetis_access::Attempt::check_informed`].
pub(crate) fn check_informed(caller: &Caller, api: ApiKey) -> Result<(), thetis_access::Denied> {
    // PERF: finding the row takes longer than this test.
    match caller.may_be_outdated(|| row_of(api)) {
        true => caller.attempt(row_of(api)).check_informed(),
        false => Ok(()),
    }
}

/// A client, and the row of the API that it asks for.
struct Asker {
    caller: Arc<Caller>,
    row: &'static Row,
}

impl Asker {
    /// Whether it has the row's right to a resource that it has named. Records a denial, which clients take as final. So
    /// [`check_informed`] comes before the gate.
    fn is_allowed(&self, resource: Resource, name: &str) -> bool {
        self.attempt(self.row).check_right(resource, name).is_ok()
    }

    /// The same for a topic, which later versions name by its id. An id that no topic has hides nothing.
    fn is_allowed_topic(&self, broker: &Broker, name: &str, id: Uuid) -> bool {
        let may = |name: &str| self.is_allowed(Resource::Topic, name);
        match id {
            Uuid::ZERO => may(name),
            id => broker.cluster.topic_by_id(id).is_none_or(|topic| may(&topic.name)),
        }
    }

    /// [`Asker::is_allowed`], with the code of a denial.
    fn require(&self, resource: Resource, name: &str) -> Result<(), ErrorCode> {
        self.is_allowed(resource, name).then_some(()).ok_or(denial_code(resource))
    }

    fn require_cluster(&self) -> Result<(), ErrorCode> {
        self.is_allowed(Resource::Cluster, thetis_access::CLUSTER)
            .then_some(())
            .ok_or(CLUSTER_DENIED)
    }

    /// Stops at the first denial.
    fn require_group_and_topics<'a>(
        &self,
        group: &str,
        mut topics: impl Iterator<Item = &'a String>,
    ) -> Result<(), ErrorCode> {
        self.require(Resource::Group, group)?;
        topics.try_for_each(|topic| self.require(Resource::Topic, topic))
    }

    /// Leaves in a response's authorized operations only those that the client may do.
    fn limit_operations(&self, resource: Resource, name: &str, operations: &mut i32) {
        // If the client did not ask for the operations, only the highest bit is set.
        if *operations > 0 {
            *operations &= self.operations(resource, name).0.cast_signed();
        }
    }

    /// Whether it has the row's right to a resource that it has not named, and that is silently left out.
    fn sees(&self, resource: Resource, name: &str) -> bool {
        self.attempt(self.row).may(resource, name)
    }
}

impl Deref for Asker {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.caller
    }
}

/// The gate of one connection.
#[derive(Default)]
pub(crate) struct Gate {
    /// The fetch session that was opened here, and the generation of the ACLs that allowed it.
    fetch_session: Arc<Mutex<(i32, u64)>>,
    /// How many commits came from outside a group.
    resets: AtomicUsize,
}

impl Gate {
    /// Judges a request of `caller`, and has the changes recorded that are left of it.
    pub(crate) fn admit(
        &self,
        broker: &Broker,
        caller: &Arc<Caller>,
        request: Request,
        version: i16,
    ) -> Verdict {
        let verdict = match caller.is_free() {
            true => Verdict::Granted(request),
            false => {
                let asker = Asker { caller: Arc::clone(caller), row: row_of(request.api()) };
                self.judge(broker, asker, request, version)
            }
        };
        changes::recorded(self, broker, caller, verdict)
    }

    fn judge(&self, broker: &Broker, caller: Asker, request: Request, version: i16) -> Verdict {
        let group = |name: &str| caller.require(Resource::Group, name);
        match request {
            // Everybody may ask what is spoken, and say who they are.
            Request::ApiVersions(_) | Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {
                Verdict::Granted(request)
            }
            // These are refused to everybody.
            Request::CreateDelegationToken(_)
            | Request::RenewDelegationToken(_)
            | Request::ExpireDelegationToken(_)
            | Request::DescribeDelegationToken(_)
            | Request::AddRaftVoter(_)
            | Request::RemoveRaftVoter(_)
            | Request::UnregisterController(_) => Verdict::Granted(request),
            Request::Produce(it) => topics::produce(broker, caller, it),
            Request::Fetch(it) => topics::fetch(self, broker, caller, it),
            Request::ListOffsets(it) => each_topic(broker, &caller, it),
            Request::OffsetForLeaderEpoch(it) => each_topic(broker, &caller, it),
            Request::Metadata(it) => topics::metadata(broker, caller, it, version),
            Request::CreateTopics(it) => topics::create(caller, it),
            Request::DeleteTopics(it) => topics::delete(broker, caller, it),
            Request::DeleteRecords(it) => each_topic(broker, &caller, it),
            Request::CreatePartitions(it) => topics::create_partitions(caller, it),
            Request::DescribeConfigs(it) => topics::describe_configs(caller, it),
            Request::AlterConfigs(it) => topics::alter_configs(caller, it),
            Request::IncrementalAlterConfigs(it) => topics::alter_some_configs(caller, it),
            Request::DescribeCluster(it) => topics::describe_cluster(caller, it),
            Request::InitProducerId(it) => transactions::init_producer_id(caller, it),
            Request::AddPartitionsToTxn(it) => transactions::add_partitions(caller, it, version),
            Request::AddOffsetsToTxn(it) => whole(
                transactions::require_offsets(&caller, &it.transactional_id, &it.group_id),
                it,
            ),
            Request::EndTxn(it) => {
                whole(caller.require(Resource::TransactionalId, &it.transactional_id), it)
            }
            Request::WriteTxnMarkers(it) => cluster::write_markers(caller, it),
            Request::TxnOffsetCommit(it) => {
                let right =
                    transactions::require_offsets(&caller, &it.transactional_id, &it.group_id);
                commit_offsets(broker, &caller, right, it)
            }
            Request::DescribeProducers(it) => each_topic(broker, &caller, it),
            Request::DescribeTransactions(it) => transactions::describe(caller, it),
            Request::ListTransactions(it) => transactions::list(caller, it),
            Request::FindCoordinator(it) => groups::find_coordinator(caller, it, version),
            Request::JoinGroup(it) => whole(group(&it.group_id), it),
            Request::SyncGroup(it) => whole(group(&it.group_id), it),
            Request::Heartbeat(it) => whole(group(&it.group_id), it),
            Request::ConsumerGroupHeartbeat(it) => groups::consume(caller, it),
            Request::ConsumerGroupDescribe(it) => groups::describe_consumers(caller, it),
            Request::ShareGroupHeartbeat(it) => shares::heartbeat(caller, it),
            Request::ShareGroupDescribe(it) => shares::describe(caller, it),
            Request::ShareFetch(it) => shares::fetch(broker, caller, it),
            Request::ShareAcknowledge(it) => shares::acknowledge(broker, caller, it),
            Request::DescribeShareGroupOffsets(it) => shares::describe_offsets(caller, it),
            Request::AlterShareGroupOffsets(it) => shares::alter_offsets(caller, it),
            Request::DeleteShareGroupOffsets(it) => shares::delete_offsets(caller, it),
            Request::LeaveGroup(it) => whole(group(&it.group_id), it),
            Request::OffsetCommit(it) => commit_offsets(broker, &caller, group(&it.group_id), it),
            Request::OffsetFetch(it) => groups::fetch_offsets(broker, caller, it, version),
            Request::ListGroups(it) => groups::list(caller, it),
            Request::DescribeGroups(it) => groups::describe(caller, it),
            Request::DeleteGroups(it) => groups::delete(caller, it),
            Request::OffsetDelete(it) => match group(&it.group_id) {
                Ok(()) => each_topic(broker, &caller, it),
                denied => whole(denied, it),
            },
            Request::DescribeTopicPartitions(it) => topics::topic_partitions(caller, it),
            Request::DescribeLogDirs(it) => whole(caller.require_cluster(), it),
            Request::AlterReplicaLogDirs(it) => cluster::move_between_log_dirs(caller, it),
            Request::ElectLeaders(it) => whole(caller.require_cluster(), it),
            Request::AlterPartitionReassignments(it) => whole(caller.require_cluster(), it),
            Request::ListPartitionReassignments(it) => whole(caller.require_cluster(), it),
            Request::DescribeQuorum(it) => whole(caller.require_cluster(), it),
            Request::UpdateFeatures(it) => whole(caller.require_cluster(), it),
            Request::UnregisterBroker(it) => whole(caller.require_cluster(), it),
            Request::ListConfigResources(it) => whole(caller.require_cluster(), it),
            Request::DescribeAcls(it) => whole(caller.require_cluster(), it),
            Request::CreateAcls(it) => cluster::create_acls(caller, it),
            Request::DeleteAcls(it) => cluster::delete_acls(caller, it),
            Request::DescribeClientQuotas(it) => whole(caller.require_cluster(), it),
            Request::AlterClientQuotas(it) => cluster::alter_quotas(caller, it),
            Request::DescribeUserScramCredentials(it) => whole(caller.require_cluster(), it),
            Request::AlterUserScramCredentials(it) => cluster::alter_users(caller, it),
        }
    }
}

const CLUSTER_DENIED: ErrorCode = ErrorCode::ClusterAuthorizationFailed;

const fn denial_code(resource: Resource) -> ErrorCode {
    match resource {
        Resource::Topic => ErrorCode::TopicAuthorizationFailed,
        Resource::Group => ErrorCode::GroupAuthorizationFailed,
        Resource::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
        _ => CLUSTER_DENIED,
    }
}

/// A request that is done or refused as a whole, by the error code of its response.
fn whole<R: Call<Response: From<ErrorCode>>>(right: Result<(), ErrorCode>, request: R) -> Verdict {
    match right {
        Ok(()) => Verdict::Granted(request.into()),
        Err(code) => Verdict::Denied(R::Response::from(code).into()),
    }
}

/// A request whose topics are allowed or refused one by one.
fn each_topic<R: ByPartition>(broker: &Broker, caller: &Asker, mut request: R) -> Verdict {
    let is_refused = |name: &str, id| !caller.is_allowed_topic(broker, name, id);
    let refused = request.refuse_topics(denial_code(Resource::Topic), &is_refused);
    without(request, refused, R::topic_results)
}

/// [`each_topic`] for a commit, which first needs `right`. Its response has codes only for partitions.
fn commit_offsets<R: ByPartition>(
    broker: &Broker,
    caller: &Asker,
    right: Result<(), ErrorCode>,
    mut request: R,
) -> Verdict {
    let Err(code) = right else { return each_topic(broker, caller, request) };
    let mut response = R::Response::default();
    *R::topic_results(&mut response) = request.refuse_topics(code, &|_, _| true);
    Verdict::Denied(response.into())
}

/// A request whose response is completed.
fn partly<R: Call>(request: R, amend: impl FnOnce(&mut R::Response) + Send + 'static) -> Verdict {
    let amend = |response: &mut Response| {
        if let Some(answer) = R::answer_in(response) {
            amend(answer);
        }
    };
    Verdict::Partly(request.into(), Box::new(amend))
}

/// What is left of a request. The results of the parts that were `refused` are added to the `results` of its response.
fn without<R: Call, T: Send + 'static>(
    request: R,
    refused: Vec<T>,
    results: fn(&mut R::Response) -> &mut Vec<T>,
) -> Verdict {
    match refused.is_empty() {
        true => Verdict::Granted(request.into()),
        false => partly(request, move |response| results(response).extend(refused)),
    }
}

/// Takes out of `items` those that the client may not have.
fn take_out<T>(items: &mut Vec<T>, may: impl FnMut(&T) -> bool) -> Vec<T> {
    let (allowed, refused) = std::mem::take(items).into_iter().partition(may);
    *items = allowed;
    refused
}

/// A response, completed if it has to be.
///
/// PERF: an `async fn` would have room for `response` twice, and copy it. That is several kilobytes.
pub(crate) fn completed(
    response: impl Future<Output = Result<Option<Reply>, SilentFailure>> + Send + 'static,
    amend: Option<Amend>,
) -> PendingReply {
    let response = Box::pin(response);
    let Some(amend) = amend else { return response };
    Box::pin(async move {
        let mut reply = response.await?;
        if let Some(reply) = &mut reply {
            amend(&mut reply.response);
        }
        Ok(reply)
    })
}

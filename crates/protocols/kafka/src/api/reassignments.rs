//! Tools that choose replicas and leaders: AlterPartitionReassignments, ListPartitionReassignments, ElectLeaders, and the
//! assignments in CreateTopics and CreatePartitions. Any node serves them. All of them block.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{AssignError, Partition, REPLICAS_MAX, Topic};
use thetis_types::{ShardId, StreamId};

use crate::broker::Broker;
use crate::cluster::nodes::{NOBODY, Nodes};
use crate::error_codes::{self, Fault, catalog_fault, outcome};
use crate::reassignment::{Origin, Plan, PlanError, Reassignment, in_progress};
use crate::wire::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ElectLeadersRequest,
    ElectLeadersResponse, ElectedPartition, ErrorCode, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, OngoingPartitionReassignment, OngoingTopicReassignment,
    ReassignablePartition, ReassignablePartitionResponse, ReassignableTopicResponse,
    ReplicaElectionResult,
};

/// The election that gives a partition its preferred leader. The other one is the unclean election.
const PREFERRED: i8 = 0;

/// How long the creation of partitions waits at most until they are where they were assigned, and the time between two looks.
const ASSIGNED_WAIT_MAX: Duration = Duration::from_secs(10);
const ASSIGNED_LOOK_EVERY: Duration = Duration::from_millis(10);

fn under_way(
    broker: &Broker,
    wanted: impl Fn(StreamId) -> bool,
) -> Result<BTreeMap<StreamId, Reassignment>, Fault> {
    match broker.catalog.moves.are_possible() {
        true => in_progress(&broker.catalog, wanted).map_err(catalog_fault),
        false => Ok(BTreeMap::new()),
    }
}

pub(super) fn alter(
    broker: &Broker,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let allow_replication_factor_change = request.allow_replication_factor_change;
    let response = alter_all(broker, request).unwrap_or_else(Into::into);
    AlterPartitionReassignmentsResponse { allow_replication_factor_change, ..response }
}

fn alter_all(
    broker: &Broker,
    request: AlterPartitionReassignmentsRequest,
) -> Result<AlterPartitionReassignmentsResponse, Fault> {
    let indexes = request
        .topics
        .iter()
        .map(|topic| (topic.name.as_str(), topic.partitions.iter().map(|it| it.partition_index)));
    let streams = streams_of(broker, indexes);
    let mut alteration = Alteration {
        broker,
        under_way: under_way(broker, |id| streams.contains(&id))?,
        may_change_factor: request.allow_replication_factor_change,
        plan: Plan::new(&broker.catalog),
    };
    let responses = request.topics.into_iter().map(|asked| {
        let topic = broker.cluster.topic(&asked.name);
        let result = |asked: ReassignablePartition| {
            let partition_index = asked.partition_index;
            let added = alteration.add(topic.as_ref(), asked);
            ReassignablePartitionResponse { partition_index, ..outcome(added) }
        };
        let partitions = asked.partitions.into_iter().map(result).collect();
        ReassignableTopicResponse { partitions, name: asked.name }
    });
    let responses = responses.collect();
    alteration.plan.carry_out().map_err(catalog_fault)?;
    Ok(AlterPartitionReassignmentsResponse { responses, ..Default::default() })
}

/// What the partitions of one AlterPartitionReassignments share.
struct Alteration<'a> {
    broker: &'a Broker,
    under_way: BTreeMap<StreamId, Reassignment>,
    may_change_factor: bool,
    plan: Plan<'a>,
}

impl Alteration<'_> {
    fn add(
        &mut self,
        topic: Option<&Arc<Topic>>,
        asked: ReassignablePartition,
    ) -> Result<(), Fault> {
        let (topic, partition) = place(topic, asked.partition_index)?;
        let id = partition.id();
        let begun = self.under_way.get(&id);
        let Some(wanted) = asked.replicas else {
            let why = "the partition is not being reassigned".to_owned();
            let begun = begun.ok_or((ErrorCode::NoReassignmentInProgress, why))?;
            return self.plan.cancel(id, &begun.from).map_err(plan_fault);
        };
        let nodes = Nodes::of(&self.broker.cluster);
        check_replicas(&nodes, &wanted)?;
        let replicas = nodes.placement(topic, partition).replica_nodes;
        let factor = begun.map_or(replicas.len(), |begun| begun.to.len());
        if wanted.len() != factor && !self.may_change_factor {
            let why = format!(
                "the replication factor is {factor}, not {}; allow it to change",
                wanted.len()
            );
            return Err((ErrorCode::InvalidReplicationFactor, why));
        }
        if !self.broker.catalog.moves.are_possible() {
            let is_so = wanted.len() == factor && wanted.iter().all(|it| replicas.contains(it));
            let why = format!(
                "the replicas are {replicas:?}, not {wanted:?}, and partitions move only after `thetis cluster upgrade`"
            );
            return is_so.then_some(()).ok_or((ErrorCode::InvalidReplicaAssignment, why));
        }
        // As in Apache Kafka, cancelling a second reassignment goes back to before the first.
        let from = begun.map(|begun| begun.from.clone()).unwrap_or_else(|| {
            let place = self.broker.catalog.view().place(id);
            let is_pinned = !place.replicas.is_empty();
            Origin { shard: place.shard().0, replicas: node_ids(&replicas), is_pinned }
        });
        let partition = (topic, asked.partition_index, id);
        self.plan.reassign(partition, from, node_ids(&wanted)).map_err(plan_fault)
    }
}

fn check_replicas(nodes: &Nodes<'_>, wanted: &[i32]) -> Result<(), Fault> {
    let known = nodes.known();
    let why = if !(1..=REPLICAS_MAX).contains(&wanted.len()) {
        format!("{} replicas: name 1 to {REPLICAS_MAX} brokers", wanted.len())
    } else if known.iter().filter(|id| wanted.contains(id)).count() != wanted.len() {
        format!("{wanted:?} are not different brokers out of {known:?}")
    } else {
        return Ok(());
    };
    Err((ErrorCode::InvalidReplicaAssignment, why))
}

pub(super) fn list(
    broker: &Broker,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let streams = request.topics.as_ref().map(|topics| {
        let indexes =
            topics.iter().map(|it| (it.name.as_str(), it.partition_indexes.iter().copied()));
        streams_of(broker, indexes)
    });
    let found = match under_way(broker, |id| streams.as_ref().is_none_or(|it| it.contains(&id))) {
        Ok(found) => found,
        Err(fault) => return fault.into(),
    };
    let mut topics: BTreeMap<String, Vec<OngoingPartitionReassignment>> = BTreeMap::new();
    for Reassignment { topic, partition, from, to, .. } in found.into_values() {
        let (from, to) = (broker_ids(&from.replicas), broker_ids(&to));
        let without = |all: &[i32], others: &[i32]| -> Vec<i32> {
            all.iter().copied().filter(|id| !others.contains(id)).collect()
        };
        topics.entry(topic).or_default().push(OngoingPartitionReassignment {
            partition_index: partition,
            replicas: [to.clone(), without(&from, &to)].concat(),
            adding_replicas: without(&to, &from),
            removing_replicas: without(&from, &to),
        });
    }
    let topics =
        topics.into_iter().map(|(name, partitions)| OngoingTopicReassignment { name, partitions });
    ListPartitionReassignmentsResponse { topics: topics.collect(), ..Default::default() }
}

/// Moves new partitions to the brokers that their creator has chosen, and waits for that within the request's timeout. If
/// the cluster cannot follow a choice, the partition stays where it is: it exists, so the request has not failed.
pub(super) fn assign_new(broker: &Broker, assigned: &[(StreamId, &[i32])], timeout_ms: i32) {
    if assigned.is_empty() || !broker.catalog.moves.are_possible() {
        return;
    }
    let catalog = &*broker.catalog;
    let mut plan = Plan::new(catalog);
    let (mut awaited, mut refusal) = (Vec::new(), None);
    for (id, brokers) in assigned {
        let replicas = node_ids(brokers);
        match plan.pin(*id, &replicas) {
            Ok(()) => awaited.push((*id, replicas)),
            Err(error) => refusal = Some(error),
        }
    }
    if let Err(error) = plan.carry_out() {
        awaited.clear();
        refusal = Some(error.into());
    }
    if let Some(error) = refusal {
        tracing::warn!(%error, "new partitions are not on the brokers that were assigned to them");
    }
    let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    // Some clients give up when it has passed.
    let deadline = tokio::time::Instant::now() + (timeout / 2).min(ASSIGNED_WAIT_MAX);
    while !awaited.is_empty() && tokio::time::Instant::now() < deadline {
        std::thread::sleep(ASSIGNED_LOOK_EVERY);
        let view = catalog.view();
        awaited.retain(|(id, replicas)| view.place(*id).replicas != *replicas);
    }
}

/// A preferred election hands the partition's whole shard to its preferred leader.
pub(super) fn elect(broker: &Broker, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let is_for_all = request.topic_partitions.is_none();
    let asked: Vec<(String, Vec<i32>)> = match request.topic_partitions {
        Some(topics) => topics.into_iter().map(|it| (it.topic, it.partitions)).collect(),
        None => {
            let indexes = |topic: &Topic| (0..).take(topic.partitions.len()).collect();
            broker.catalog.list().iter().map(|it| (it.name.clone(), indexes(it))).collect()
        }
    };
    let mut elections = Elections {
        broker,
        nodes: Nodes::of(&broker.cluster),
        is_preferred: request.election_type == PREFERRED,
        shards: HashMap::new(),
    };
    let results = asked.into_iter().map(|(name, indexes)| {
        let topic = broker.cluster.topic(&name);
        let results = indexes.into_iter().map(|partition_id| ElectedPartition {
            partition_id,
            ..outcome(elections.hold(topic.as_ref(), partition_id))
        });
        // Asked for all, Apache Kafka names all topics, and only the partitions that need an election.
        let results =
            results.filter(|it| !is_for_all || it.error_code != ErrorCode::ElectionNotNeeded);
        ReplicaElectionResult { partition_result: results.collect(), topic: name }
    });
    ElectLeadersResponse { replica_election_results: results.collect(), ..Default::default() }
}

/// The elections of one request.
struct Elections<'a> {
    broker: &'a Broker,
    /// As they were before the first one.
    nodes: Nodes<'a>,
    is_preferred: bool,
    shards: HashMap<ShardId, Result<bool, AssignError>>,
}

impl Elections<'_> {
    fn hold(&mut self, topic: Option<&Arc<Topic>>, index: i32) -> Result<(), Fault> {
        let (topic, partition) = place(topic, index)?;
        let not_needed =
            || (ErrorCode::ElectionNotNeeded, "the partition has its leader".to_owned());
        let leader = self.nodes.placement(topic, partition).leader_id;
        if leader == NOBODY {
            let code = match self.is_preferred {
                true => ErrorCode::PreferredLeaderNotAvailable,
                false => ErrorCode::EligibleLeadersNotAvailable,
            };
            let why = "too few replicas are available; bring their nodes back, or see `thetis cluster elect`";
            return Err((code, why.to_owned()));
        }
        let preferred = self.nodes.preferred_leader(partition);
        if !self.is_preferred || preferred.is_none_or(|preferred| preferred == leader) {
            return Err(not_needed());
        }
        let catalog = &self.broker.catalog;
        let shard = catalog.view().place(partition.id()).shard();
        match self.shards.entry(shard).or_insert_with(|| catalog.assignments.elect_preferred(shard))
        {
            Ok(true) => Ok(()),
            Ok(false) => Err(not_needed()),
            Err(AssignError::Failed(why)) => Err((ErrorCode::RequestTimedOut, why.clone())),
            Err(error) => Err((ErrorCode::PreferredLeaderNotAvailable, error.to_string())),
        }
    }
}

/// The streams of those partitions that exist.
fn streams_of<'a>(
    broker: &Broker,
    asked: impl Iterator<Item = (&'a str, impl Iterator<Item = i32>)>,
) -> HashSet<StreamId> {
    let mut streams = HashSet::new();
    for (name, indexes) in asked {
        let Some(topic) = broker.cluster.topic(name) else { continue };
        streams.extend(indexes.filter_map(|index| Some(topic.place(index)?.id())));
    }
    streams
}

fn place(topic: Option<&Arc<Topic>>, index: i32) -> Result<(&Topic, &Partition), Fault> {
    let unknown = || (ErrorCode::UnknownTopicOrPartition, "there is no such partition".to_owned());
    topic.and_then(|topic| Some((&**topic, topic.place(index)?))).ok_or_else(unknown)
}

fn plan_fault(error: PlanError) -> Fault {
    let code = match &error {
        PlanError::Assign(AssignError::Invalid(_)) => ErrorCode::InvalidReplicaAssignment,
        PlanError::Assign(AssignError::NotAvailable(_)) => ErrorCode::BrokerNotAvailable,
        PlanError::Assign(AssignError::Failed(_)) => ErrorCode::RequestTimedOut,
        PlanError::Catalog(error) => error_codes::of_catalog(error),
    };
    (code, error.to_string())
}

fn node_ids(brokers: &[i32]) -> Vec<u32> {
    brokers.iter().map(|id| id.cast_unsigned()).collect()
}

fn broker_ids(nodes: &[u32]) -> Vec<i32> {
    nodes.iter().map(|id| id.cast_signed()).collect()
}

//! Who is there and who leads what: ApiVersions, Metadata, DescribeCluster, FindCoordinator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_access::Resource;
use thetis_catalog::{CatalogError, Moment, Topic, is_internal};
use thetis_types::set_of;

use super::authorize::row_of;
use super::topics::is_legal_name;
use super::{Client, aliases, quorum};
use crate::broker::Broker;
use crate::cluster::all_topics::KEPT_FROM_PARTITIONS;
use crate::cluster::nodes::{NOBODY, Nodes};
use crate::cluster::wire_id;
use crate::coordinator::partition_of;
use crate::error_codes::{self, Fault, invalid_request};
use crate::wire::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, Array, COORDINATOR_GROUP,
    COORDINATOR_TRANSACTION, Coordinator, DescribeClusterBroker, DescribeClusterRequest,
    DescribeClusterResponse, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribedPartition, DescribedTopic, ErrorCode, FindCoordinatorRequest, FindCoordinatorResponse,
    MetadataBroker, MetadataPartition, MetadataRequest, MetadataRequestTopic, MetadataResponse,
    MetadataTopic, TopicPartitionsCursor, Uuid,
};
use crate::zones::zone_in;

/// Operations a client may do where nothing is forbidden: a bit for each of Kafka's AclOperation
/// ordinals that apply to the resource.
pub(super) mod operations {
    const fn bits(ordinals: &[u8]) -> i32 {
        let mut bits = 0;
        let mut index = 0;
        while index < ordinals.len() {
            bits |= 1 << ordinals[index];
            index += 1;
        }
        bits
    }
    /// Create, alter, describe, cluster action, describe and alter configs, idempotent write.
    pub(in super::super) const CLUSTER: i32 = bits(&[5, 7, 8, 9, 10, 11, 12]);
    /// Read, write, create, delete, alter, describe, describe and alter configs.
    pub(in super::super) const TOPIC: i32 = bits(&[3, 4, 5, 6, 7, 8, 10, 11]);
    /// Read, delete, describe, describe and alter configs.
    pub(in super::super) const GROUP: i32 = bits(&[3, 6, 8, 10, 11]);
}

pub(super) fn api_versions(
    broker: &Broker,
    request: &ApiVersionsRequest,
    version: i16,
    client: &Client,
) -> ApiVersionsResponse {
    let names = [&request.client_software_name, &request.client_software_version];
    if version >= 3 && !names.iter().all(|name| is_software_name(name)) {
        return ErrorCode::InvalidRequest.into();
    }
    if request.cluster_id.is_none() != (request.node_id == -1) {
        return ErrorCode::InvalidRequest.into();
    }
    // The address was given to another cluster or node since the client learnt it (KIP-1242).
    let is_other_cluster = request.cluster_id.as_ref().is_some_and(|id| *id != broker.cluster_id);
    if is_other_cluster
        || !matches!(request.node_id, -1) && request.node_id != broker.settings.node_id
    {
        return ErrorCode::RebootstrapRequired.into();
    }
    // Its bindings give their own name, and that of the library in their version.
    let is_librdkafka = names.iter().any(|name| name.contains("rdkafka"));
    client.consumer.is_librdkafka.store(is_librdkafka, Ordering::Relaxed);
    if broker.settings.aliases_max > 1 && aliases::are_understood(names[0], names[1]) {
        client.consumer.aliases.get_or_init(Default::default);
    }
    ApiVersionsResponse {
        api_keys: ApiKey::advertised(),
        supported_features: quorum::supported_features(version),
        finalized_features_epoch: 0,
        finalized_features: quorum::finalized_features(),
        ..ApiVersionsResponse::default()
    }
}

/// KIP-511: letters, digits, dots and dashes, the first and the last a letter or digit.
fn is_software_name(name: &str) -> bool {
    let ends = [name.chars().next(), name.chars().last()];
    let allowed = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '-';
    name.chars().all(allowed)
        && ends.iter().flatten().count() == 2
        && ends.iter().flatten().all(char::is_ascii_alphanumeric)
}

/// First version of Metadata in which clients may name topics by their ids.
const TOPIC_IDS_VERSION_MIN: i16 = 12;

pub(super) fn metadata(
    broker: &Broker,
    request: MetadataRequest,
    version: i16,
    client: &Client,
) -> MetadataResponse {
    let settings = &broker.settings;
    if version < TOPIC_IDS_VERSION_MIN
        && let Some(topics) = &request.topics
        && topics.iter().any(|topic| topic.topic_id != Uuid::ZERO || topic.name.is_none())
    {
        return without_ids(topics);
    }
    // Version 0 has no null: there an empty list asks for all.
    let asked = request.topics.filter(|topics| version > 0 || !topics.is_empty());
    let with_operations = request.include_topic_authorized_operations;
    let create = request.allow_auto_topic_creation && settings.auto_create_topics;
    let nodes = Nodes::of(&broker.cluster);
    // Its producers name their topics. Its admin client names none before it calls every broker.
    let keeps_absent =
        client.consumer.is_librdkafka() && asked.as_ref().is_some_and(|topics| !topics.is_empty());
    let alias_count = client.consumer.alias_count(broker);
    let mut topics: Array<MetadataTopic> = match asked {
        None if !with_operations && alias_count == 0 && is_shared(broker, client) => {
            shared(broker, client, version)
        }
        None => client.listed_topics(broker).map(|it| found(&nodes, &it)).collect(),
        Some(asked) => asked.into_iter().map(|topic| one(broker, &nodes, topic, create)).collect(),
    };
    let brokers = if keeps_absent { nodes.with_absent() } else { nodes.all() };
    for topic in topics.iter_mut().filter(|topic| with_operations && topic.name.is_some()) {
        topic.topic_authorized_operations = operations::TOPIC;
    }
    let mut response = MetadataResponse {
        brokers,
        cluster_id: Some(broker.cluster_id.clone()),
        controller_id: nodes.controller(),
        topics,
        ..MetadataResponse::default()
    };
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = operations::CLUSTER;
    }
    if alias_count > 0 {
        aliases::show(broker, alias_count, &mut response);
    }
    response
}

/// Whether a client gets all topics as bytes that others get too. One that names its zone is told other leaders.
fn is_shared(broker: &Broker, client: &Client) -> bool {
    broker.catalog.partition_count() >= KEPT_FROM_PARTITIONS && zone_in(&client.id).is_none()
}

/// All topics that the client may see. `authorize` cannot take out of these what it may not.
fn shared(broker: &Broker, client: &Client, version: i16) -> Array<MetadataTopic> {
    let describer = || {
        let nodes = Nodes::of(&broker.cluster);
        move |topic: &Arc<Topic>| found(&nodes, topic)
    };
    broker.cluster.all_topics.list(version, describer, visible(broker, client, ApiKey::Metadata))
}

/// The topics in a client's listing that it also has the right to see.
fn visible(broker: &Broker, client: &Client, api: ApiKey) -> impl Fn(&Topic) -> bool {
    let is_listed = client.listing(broker);
    let asker = client.caller.as_ref().map(|caller| caller.attempt(row_of(api)));
    move |topic| {
        is_listed(topic) && asker.as_ref().is_none_or(|it| it.may(Resource::Topic, &topic.name))
    }
}

/// Refuses a request as a whole that names a topic by id too early.
fn without_ids(topics: &[MetadataRequestTopic]) -> MetadataResponse {
    let refused = |topic: &MetadataRequestTopic| MetadataTopic {
        name: Some(topic.name.clone().unwrap_or_default()),
        topic_id: topic.topic_id,
        ..ErrorCode::InvalidRequest.into()
    };
    let topics = topics.iter().map(refused).collect();
    MetadataResponse { topics, ..MetadataResponse::default() }
}

fn one(
    broker: &Broker,
    nodes: &Nodes<'_>,
    asked: MetadataRequestTopic,
    create: bool,
) -> MetadataTopic {
    if asked.topic_id != Uuid::ZERO {
        return match broker.cluster.topic_by_id(asked.topic_id) {
            Some(topic) => found(nodes, &topic),
            None => MetadataTopic {
                name: None,
                topic_id: asked.topic_id,
                ..ErrorCode::UnknownTopicId.into()
            },
        };
    }
    let name = asked.name.unwrap_or_default();
    let missing = |error_code: ErrorCode| MetadataTopic {
        is_internal: is_internal(&name),
        name: Some(name.clone()),
        ..error_code.into()
    };
    if let Some(topic) = broker.cluster.topic(&name) {
        return found(nodes, &topic);
    }
    if !is_legal_name(&name) {
        return missing(ErrorCode::InvalidTopicException);
    }
    if !create || is_internal(&name) {
        return missing(ErrorCode::UnknownTopicOrPartition);
    }
    match broker.topic_or_create(&name) {
        Ok(topic) => found(nodes, &topic),
        // The client is told; a request may name thousands.
        Err(failed @ (CatalogError::PartitionsTotal { .. } | CatalogError::Memory(_))) => {
            missing(error_codes::of_catalog(&failed))
        }
        Err(CatalogError::AwaitsStateFile { .. }) => missing(ErrorCode::LeaderNotAvailable),
        Err(failed) => {
            tracing::warn!(topic = name, error = %failed, "could not create a topic on demand");
            missing(error_codes::of_catalog(&failed))
        }
    }
}

fn found(nodes: &Nodes<'_>, topic: &Arc<Topic>) -> MetadataTopic {
    let partitions = (0..).zip(&topic.partitions).map(|(partition_index, partition)| {
        MetadataPartition { partition_index, ..nodes.placement(topic, partition) }
    });
    MetadataTopic {
        error_code: ErrorCode::None,
        name: Some(topic.name.clone()),
        topic_id: wire_id(topic.id),
        is_internal: is_internal(&topic.name),
        partitions: partitions.collect(),
        ..MetadataTopic::default()
    }
}

/// Partitions in one response to DescribeTopicPartitions, whatever the client asks (`max.request.partition.size.limit`).
const DESCRIBED_PARTITIONS_MAX: usize = 2_000;

/// Topics by name, from the cursor on, until there are as many partitions as asked for.
pub(super) fn topic_partitions(
    broker: &Broker,
    request: DescribeTopicPartitionsRequest,
    client: &Client,
) -> DescribeTopicPartitionsResponse {
    let asked = request.topics.into_iter().map(|topic| topic.name);
    let mut names: BTreeSet<String> = set_of(asked);
    let limit = usize::try_from(request.response_partition_limit).unwrap_or(0);
    let mut room = limit.clamp(1, DESCRIBED_PARTITIONS_MAX);
    let from = request.cursor.unwrap_or_default();
    if names.is_empty() {
        let sees = visible(broker, client, ApiKey::DescribeTopicPartitions);
        let topics = broker.catalog.list_from(&from.topic_name, usize::MAX);
        // The first may have no partitions left, and one more is named as the next.
        names =
            set_of(topics.iter().filter(|it| sees(it)).take(room + 2).map(|it| it.name.clone()));
    }
    let nodes = Nodes::of(&broker.cluster);
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in names.split_off(&from.topic_name) {
        let first = if name == from.topic_name { from.partition_index } else { 0 };
        let request = MetadataRequestTopic { name: Some(name.clone()), ..Default::default() };
        let mut topic = one(broker, &nodes, request, false);
        topic.partitions.retain(|partition| partition.partition_index >= first);
        if topic.partitions.len() > room || room == 0 {
            let partition_index = first + i32::try_from(room).unwrap_or(i32::MAX);
            response.next_cursor =
                Some(TopicPartitionsCursor { topic_name: name, partition_index });
            if room == 0 {
                break;
            }
            topic.partitions.truncate(room);
        }
        room -= topic.partitions.len();
        response.topics.push(described(topic));
        if response.next_cursor.is_some() {
            break;
        }
    }
    response
}

fn described(topic: MetadataTopic) -> DescribedTopic {
    let partition = |partition: MetadataPartition| DescribedPartition {
        error_code: partition.error_code,
        partition_index: partition.partition_index,
        leader_id: partition.leader_id,
        leader_epoch: partition.leader_epoch,
        replica_nodes: partition.replica_nodes,
        isr_nodes: partition.isr_nodes,
        offline_replicas: partition.offline_replicas,
        eligible_leader_replicas: Some(Vec::new()),
        last_known_elr: Some(Vec::new()),
    };
    DescribedTopic {
        topic_authorized_operations: operations::TOPIC,
        error_code: topic.error_code,
        name: topic.name,
        topic_id: topic.topic_id,
        is_internal: topic.is_internal,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    }
}

pub(super) fn describe_cluster(
    broker: &Broker,
    request: &DescribeClusterRequest,
) -> DescribeClusterResponse {
    if request.endpoint_type != 1 {
        let code = match request.endpoint_type {
            2 => ErrorCode::MismatchedEndpointType,
            _ => ErrorCode::UnsupportedEndpointType,
        };
        return (code, "this listener knows brokers (endpoint type 1) only".to_owned()).into();
    }
    let nodes = Nodes::of(&broker.cluster);
    let brokers = nodes.all().into_iter().map(|node| DescribeClusterBroker {
        broker_id: node.node_id,
        host: node.host,
        port: node.port,
        rack: node.rack,
        ..DescribeClusterBroker::default()
    });
    let mut response = DescribeClusterResponse {
        cluster_id: broker.cluster_id.clone(),
        controller_id: nodes.controller(),
        brokers: brokers.collect(),
        ..DescribeClusterResponse::default()
    };
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = operations::CLUSTER;
    }
    response
}

pub(super) fn find_coordinator(
    broker: &Broker,
    request: FindCoordinatorRequest,
    version: i16,
    client: &Client,
) -> FindCoordinatorResponse {
    let nodes = Nodes::of(&broker.cluster);
    let since = broker.catalog.confirmations.now();
    let may_be_stuck = client.consumer.is_librdkafka() && request.key_type == COORDINATOR_GROUP;
    let now = broker.catalog.environment().clock.monotonic();
    let find = |key: String| match coordinator(broker, &nodes, request.key_type, &key, since) {
        Ok(node)
            if may_be_stuck && client.consumer.lookups.lock().note(&key, node.node_id, now) =>
        {
            let why = "the coordinator may have a new address; retry".to_owned();
            Coordinator {
                key,
                node_id: NOBODY,
                port: -1,
                ..(ErrorCode::CoordinatorNotAvailable, why).into()
            }
        }
        Ok(node) => {
            let MetadataBroker { node_id, host, port, .. } = node;
            Coordinator { key, node_id, host, port, ..Coordinator::default() }
        }
        Err(fault) => Coordinator { key, node_id: NOBODY, port: -1, ..fault.into() },
    };
    if version >= 4 {
        let coordinators = request.coordinator_keys.into_iter().map(find).collect();
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } = find(request.key);
    FindCoordinatorResponse { error_message, node_id, host, port, ..error_code.into() }
}

/// The node that serves the partition to which a group or a transactional id belongs.
fn coordinator(
    broker: &Broker,
    nodes: &Nodes<'_>,
    key_type: i8,
    key: &str,
    since: Moment,
) -> Result<MetadataBroker, Fault> {
    let topic = match key_type {
        COORDINATOR_GROUP => broker.groups.coordinators.topic(),
        COORDINATOR_TRANSACTION => broker.transactions.coordinators.topic(),
        _ => return Err(invalid_request("only groups and transactions have coordinators")),
    };
    let topic = topic.map_err(|error| (ErrorCode::CoordinatorNotAvailable, error.to_string()))?;
    let partition = &topic.partitions[partition_of(key, topic.partitions.len())];
    // A node that is cut off would send the client to itself again and again.
    let leads = |stream| {
        !broker.catalog.leadership.is_cut_off()
            && broker.catalog.partition(stream).confirm_since_blocking(since).is_ok()
    };
    let is_current = |node: &MetadataBroker| {
        node.node_id != broker.cluster.node_id || partition.here().is_none_or(leads)
    };
    nodes.leader(partition).filter(is_current).ok_or_else(|| {
        let why = "the coordinator is changing its node; retry";
        (ErrorCode::CoordinatorNotAvailable, why.to_owned())
    })
}

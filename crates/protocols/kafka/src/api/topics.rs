//! Topics come, grow, are cut and go: CreateTopics, CreatePartitions, DeleteRecords, DeleteTopics.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use thetis_catalog::{
    CatalogError, Format, Partition, Topic, TopicSpec, config, is_internal, is_moving,
};
pub(super) use thetis_catalog::{Moment, is_kafka_name as is_legal_name};
use thetis_types::Offset;
use thetis_types::limits::TOPIC_NAME_BYTES_MAX;

use super::configs::Layers;
use super::reassignments::assign_new;
use crate::broker::Broker;
use crate::cluster::nodes::Nodes;
use crate::cluster::wire_id;
use crate::error_codes::{self, Fault, catalog_fault, invalid_request, outcome};
use crate::wire::{
    CreatableTopic, CreatableTopicResult, CreatePartitionsRequest, CreatePartitionsResponse,
    CreatePartitionsTopic, CreatePartitionsTopicResult, CreateTopicsRequest, CreateTopicsResponse,
    CreatedTopicConfig, DeletableTopicResult, DeleteRecordsPartition, DeleteRecordsPartitionResult,
    DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopicResult, DeleteTopicState,
    DeleteTopicsRequest, DeleteTopicsResponse, ErrorCode, Uuid,
};

/// Where a configuration value comes from, as DescribeConfigs numbers it.
pub(super) mod source {
    pub(in super::super) const TOPIC: i8 = 1;
    /// Apache Kafka's default for all brokers, which like a policy can change at any time.
    pub(in super::super) const INHERITED: i8 = 3;
    pub(in super::super) const STATIC_BROKER: i8 = 4;
    pub(in super::super) const DEFAULT: i8 = 5;
    pub(in super::super) const LOGGER: i8 = 6;
}

/// Whether Apache Kafka lacks a topic setting. It is shown as read-only, so that MirrorMaker does not copy it.
pub(super) fn is_own_setting(name: &str) -> bool {
    name.starts_with("thetis.")
}

/// Whether the server notes this about a topic. It is shown as a default: tools remove what they take for a user's choice.
pub(super) fn is_noted(name: &str) -> bool {
    [config::LINK, config::PARTITIONED, config::REPLICAS, config::SEGMENT_RECORDS].contains(&name)
}

/// How long a new topic waits for nodes that are starting, and the time between two looks.
const NODES_WAIT_MS_MAX: u64 = 5_000;
const NODES_LOOK_MS: u64 = 50;

pub(super) fn create(broker: &Broker, request: CreateTopicsRequest) -> CreateTopicsResponse {
    await_nodes(broker, &request);
    let mut times: HashMap<&str, usize> = HashMap::new();
    for topic in &request.topics {
        *times.entry(&topic.name).or_default() += 1;
    }
    let mut spellings = HashMap::new();
    let specs: Vec<Result<TopicSpec, Fault>> = request
        .topics
        .iter()
        .map(|topic| match times.get(topic.name.as_str()) {
            Some(1) => {
                spec(broker, topic).and_then(|spec| without_collision(broker, spec, &mut spellings))
            }
            _ => Err(invalid_request("named more than once in the request")),
        })
        .collect();
    let good: Vec<TopicSpec> = specs.iter().flatten().cloned().collect();
    let outcomes: Vec<Result<Option<std::sync::Arc<Topic>>, CatalogError>> =
        if request.validate_only {
            good.iter().map(|spec| broker.catalog.check(spec).map(|()| None)).collect()
        } else {
            let created = broker.catalog.create_all(good);
            created.into_iter().map(|topic| topic.map(Some)).collect()
        };
    let mut outcomes = outcomes.into_iter();
    let mut assigned = Vec::new();
    let topics = request.topics.iter().zip(specs).map(|(asked, spec)| {
        let result = spec.and_then(|spec| {
            let outcome = outcomes.next().expect("one outcome for each spec");
            outcome.map(|topic| (spec, topic)).map_err(catalog_fault)
        });
        match result {
            Ok((spec, topic)) => {
                assigned.extend(asked.assignments.iter().filter_map(|it| {
                    Some((topic.as_ref()?.place(it.partition_index)?.id(), &it.broker_ids[..]))
                }));
                created(broker, &spec, topic.as_deref())
            }
            Err(fault) => CreatableTopicResult {
                name: asked.name.clone(),
                configs: Some(Vec::new()),
                ..fault.into()
            },
        }
    });
    let topics = topics.collect();
    assign_new(broker, &assigned, request.timeout_ms);
    CreateTopicsResponse { topics, ..CreateTopicsResponse::default() }
}

/// Waits a little if a request wants more replicas than there are nodes: scripts create their topics while the nodes start,
/// and no client repeats a request after INVALID_REPLICATION_FACTOR.
fn await_nodes(broker: &Broker, request: &CreateTopicsRequest) {
    let factors = request.topics.iter().map(|topic| match topic.assignments.first() {
        Some(assignment) => assignment.broker_ids.len(),
        None => usize::try_from(topic.replication_factor).unwrap_or(0),
    });
    let possible = broker.catalog.leadership.replicas_max();
    let wanted = factors.filter(|it| *it <= possible).max().unwrap_or(0);
    let lacks_nodes = || {
        let factor = Nodes::of(&broker.cluster).replication_factor();
        usize::try_from(factor).is_ok_and(|it| it < wanted)
    };
    // Half of it, so that the client still gets the refusal.
    let wait_ms = u64::try_from(request.timeout_ms / 2).unwrap_or(0).min(NODES_WAIT_MS_MAX);
    for _ in (0..wait_ms / NODES_LOOK_MS).take_while(|_| lacks_nodes()) {
        thetis_types::thread::sleep(std::time::Duration::from_millis(NODES_LOOK_MS));
    }
}

/// Refuses a name that differs only in `.` and `_` from that of a topic, or from an earlier one of the request. Those are
/// in `spellings`, under their spelling with `_`.
fn without_collision(
    broker: &Broker,
    spec: TopicSpec,
    spellings: &mut HashMap<String, String>,
) -> Result<TopicSpec, Fault> {
    let name = &spec.name;
    let first = spellings.entry(name.replace('.', "_")).or_insert_with(|| name.clone());
    let earlier = (first != name).then(|| first.clone());
    let Some(other) = broker.catalog.find_colliding(name).or(earlier) else { return Ok(spec) };
    let why = format!(
        "{name:?} collides with the topic {other:?}: '.' and '_' count as the same; choose another name"
    );
    Err((ErrorCode::InvalidTopicException, why))
}

fn spec(broker: &Broker, topic: &CreatableTopic) -> Result<TopicSpec, Fault> {
    if !is_legal_name(&topic.name) {
        let why = format!(
            "{:?} is not a topic name: 1 to {TOPIC_NAME_BYTES_MAX} of a-z, A-Z, 0-9, '.', '_', '-'",
            topic.name
        );
        return Err((ErrorCode::InvalidTopicException, why));
    }
    if broker.cluster.topic(&topic.name).is_some() {
        return Err(catalog_fault(CatalogError::Exists { name: topic.name.clone() }));
    }
    if is_internal(&topic.name) {
        let why = format!(
            "{} is the server's own topic; the server creates it when necessary",
            topic.name
        );
        return Err((ErrorCode::InvalidTopicException, why));
    }
    let nodes = Nodes::of(&broker.cluster);
    let mut configs = BTreeMap::new();
    let partitions = if topic.assignments.is_empty() {
        let (factor, replicas) = (topic.replication_factor, nodes.replication_factor());
        if factor != -1 && !(1..=replicas).contains(&factor) {
            let why = format!(
                "replication factor {factor}: the replicas kept of each partition are {replicas}; \
                 ask for that or less, or for -1"
            );
            return Err((ErrorCode::InvalidReplicationFactor, why));
        }
        if (1..replicas).contains(&factor) {
            configs.insert(config::REPLICAS.to_owned(), factor.to_string());
        }
        match topic.num_partitions {
            -1 => broker.settings.default_partitions,
            count => u32::try_from(count).unwrap_or(0),
        }
    } else {
        if topic.num_partitions != -1 || topic.replication_factor != -1 {
            let why = "give either assignments or partitions and replication factor";
            return Err(invalid_request(why));
        }
        let mut indexes: Vec<i32> =
            topic.assignments.iter().map(|assignment| assignment.partition_index).collect();
        indexes.sort_unstable();
        let dense = (0..).zip(&indexes).all(|(index, found)| index == *found);
        let assigned = topic.assignments.iter().map(|assignment| &assignment.broker_ids[..]);
        let factor = assigned_factor(&nodes, assigned)?;
        if factor < nodes.replication_factor() {
            configs.insert(config::REPLICAS.to_owned(), factor.to_string());
        }
        if !dense {
            let why = "assign partitions 0, 1, 2... without gaps";
            return Err((ErrorCode::InvalidReplicaAssignment, why.into()));
        }
        u32::try_from(indexes.len()).unwrap_or(u32::MAX)
    };
    for config in &topic.configs {
        let Some(value) = &config.value else {
            let why = format!("configuration {} has no value", config.name);
            return Err((ErrorCode::InvalidConfig, why));
        };
        configs.insert(config.name.clone(), value.clone());
    }
    Ok(TopicSpec { name: topic.name.clone(), partitions, format: Format::Kafka, configs })
}

/// Checks a client's choice of brokers, and returns how many it wants for a partition.
fn assigned_factor<'a>(
    nodes: &Nodes<'_>,
    assigned: impl Iterator<Item = &'a [i32]>,
) -> Result<i16, Fault> {
    let (known, replicas) = (nodes.known(), nodes.replication_factor());
    let mut factor = None;
    for ids in assigned {
        let count = i16::try_from(ids.len()).unwrap_or(i16::MAX);
        let why = if known.iter().filter(|id| ids.contains(id)).count() != ids.len() {
            format!("{ids:?} are not different brokers out of {known:?}")
        } else if !(1..=replicas).contains(&count) || *factor.get_or_insert(count) != count {
            format!("assign each partition to the same number of brokers, 1 to {replicas}")
        } else {
            continue;
        };
        return Err((ErrorCode::InvalidReplicaAssignment, why));
    }
    Ok(factor.unwrap_or(replicas))
}

fn created(broker: &Broker, spec: &TopicSpec, topic: Option<&Topic>) -> CreatableTopicResult {
    let asked = spec.configs.get(config::REPLICAS).and_then(|replicas| replicas.parse().ok());
    let replication_factor =
        asked.unwrap_or_else(|| Nodes::of(&broker.cluster).replication_factor());
    let (defaults, layers) = (broker.catalog.defaults(), Layers::of(broker));
    let configs = config::KEYS.iter().map(|key| {
        let set = spec.configs.get(key.name).map(String::as_str);
        CreatedTopicConfig {
            name: key.name.to_owned(),
            value: Some(set.unwrap_or(defaults.get(key).0).to_owned()),
            read_only: is_own_setting(key.name),
            config_source: layers.source(key, set.is_some()),
            is_sensitive: false,
        }
    });
    CreatableTopicResult {
        name: spec.name.clone(),
        topic_id: topic.map_or(Uuid::ZERO, |topic| wire_id(topic.id)),
        num_partitions: i32::try_from(spec.partitions).unwrap_or(i32::MAX),
        replication_factor,
        configs: Some(configs.collect()),
        ..CreatableTopicResult::default()
    }
}

pub(super) fn delete(broker: &Broker, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let named = |name| DeleteTopicState { name: Some(name), topic_id: Uuid::ZERO };
    let asked = request.topics.into_iter().chain(request.topic_names.into_iter().map(named));
    let asked: Vec<_> = asked.map(|topic| (name_to_delete(broker, &topic), topic)).collect();
    let names: Vec<&str> = asked.iter().filter_map(|(name, _)| name.as_deref().ok()).collect();
    let mut outcomes = broker.catalog.delete_with_warnings(&names).into_iter();
    let responses = asked.into_iter().map(|(name, asked)| {
        let deleted = name.and_then(|_| {
            outcomes.next().expect("one outcome for each name").map_err(catalog_fault)
        });
        match deleted {
            Ok((topic, warning)) => DeletableTopicResult {
                name: Some(topic.name.clone()),
                topic_id: wire_id(topic.id),
                error_code: ErrorCode::None,
                error_message: warning,
            },
            Err(fault) => {
                DeletableTopicResult { name: asked.name, topic_id: asked.topic_id, ..fault.into() }
            }
        }
    });
    DeleteTopicsResponse { responses: responses.collect(), ..DeleteTopicsResponse::default() }
}

fn name_to_delete(broker: &Broker, asked: &DeleteTopicState) -> Result<String, Fault> {
    match (&asked.name, asked.topic_id != Uuid::ZERO) {
        (Some(name), false) => {
            // Another node may have made it a moment ago.
            let _ = broker.cluster.topic(name);
            Ok(name.clone())
        }
        (None, true) => match broker.cluster.topic_by_id(asked.topic_id) {
            Some(topic) => Ok(topic.name.clone()),
            None => Err((ErrorCode::UnknownTopicId, "no topic has this id".into())),
        },
        _ => Err(invalid_request("give either the topic's name or its id")),
    }
}

pub(super) fn create_partitions(
    broker: &Broker,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut assigned = Vec::new();
    let results = request.topics.iter().map(|topic| {
        let result = grow(broker, topic, request.validate_only).map(|grown| {
            // The new partitions are the last ones.
            let partitions = grown.iter().flat_map(|grown| grown.partitions.iter().rev());
            let brokers = topic.assignments.iter().flatten().rev().map(|it| &it.broker_ids[..]);
            assigned.extend(partitions.map(Partition::id).zip(brokers));
        });
        CreatePartitionsTopicResult { name: topic.name.clone(), ..outcome(result) }
    });
    let results = results.collect();
    assign_new(broker, &assigned, request.timeout_ms);
    CreatePartitionsResponse { results, ..CreatePartitionsResponse::default() }
}

/// The topic with its new partitions, unless the request is only validated.
fn grow(
    broker: &Broker,
    topic: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<Option<Arc<Topic>>, Fault> {
    let total = u32::try_from(topic.count).unwrap_or(0);
    // Another node may have created or changed it a moment ago.
    broker.catalog.look(&topic.name).map_err(catalog_fault)?;
    let have = broker.catalog.check_partitions(&topic.name, total).map_err(catalog_fault)?;
    if let Some(assignments) = &topic.assignments {
        let added = (total - have.partition_count()) as usize;
        let assigned = assignments.iter().map(|assignment| &assignment.broker_ids[..]);
        assigned_factor(&Nodes::of(&broker.cluster), assigned)?;
        if assignments.len() != added {
            let why = format!("assign each of the {added} new partitions");
            return Err((ErrorCode::InvalidReplicaAssignment, why));
        }
    }
    if validate_only {
        return Ok(None);
    }
    broker.catalog.add_partitions(&topic.name, total).map(Some).map_err(catalog_fault)
}

pub(super) fn delete_records(
    broker: &Broker,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let since = broker.catalog.confirmations.now();
    let topics = request.topics.into_iter().map(|topic| {
        // Another node may have changed its cleanup policy a moment ago.
        let found = broker.catalog.look(&topic.name).map_err(|it| error_codes::of_catalog(&it));
        let found = found.and_then(|it| it.ok_or(ErrorCode::UnknownTopicOrPartition));
        let cut = |partition: DeleteRecordsPartition| {
            let result = found.clone().and_then(|it| cut(broker, &it, &partition, since));
            DeleteRecordsPartitionResult {
                partition_index: partition.partition_index,
                low_watermark: result.map_or(-1, |trim| trim.0.cast_signed()),
                error_code: result.err().unwrap_or_default(),
            }
        };
        let partitions = topic.partitions.into_iter().map(cut).collect();
        DeleteRecordsTopicResult { name: topic.name.clone(), partitions }
    });
    DeleteRecordsResponse { topics: topics.collect(), ..DeleteRecordsResponse::default() }
}

fn cut(
    broker: &Broker,
    topic: &Arc<Topic>,
    partition: &DeleteRecordsPartition,
    since: Moment,
) -> Result<Offset, ErrorCode> {
    let stream = error_codes::stream_of(Some(topic), partition.partition_index)?;
    if topic.is_internal() {
        return Err(ErrorCode::InvalidTopicException);
    }
    if topic.config().cleanup.compacts && !topic.config().cleanup.deletes {
        return Err(ErrorCode::PolicyViolation);
    }
    // Metadata fences a trim, but not the response that there is nothing to trim.
    broker.catalog.partition(stream).confirm_since_blocking(since)?;
    let before = match partition.offset {
        -1 => stream.visible_end(),
        offset => Offset(u64::try_from(offset).map_err(|_| ErrorCode::OffsetOutOfRange)?),
    };
    broker.catalog.partition(stream).delete_records(topic, before).map_err(|failed| {
        match error_codes::of_catalog(&failed) {
            // It is paused, as for a move. Admin clients try again only after the second code.
            ErrorCode::ThrottlingQuotaExceeded => ErrorCode::NotLeaderOrFollower,
            _ if is_moving(stream) => ErrorCode::NotLeaderOrFollower,
            code => code,
        }
    })
}

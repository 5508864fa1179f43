//! Topics as a client sees them: list, create, alter, trim, delete, describe, and where their offsets
//! begin and end. Learns where nodes listen on the way.

use std::collections::BTreeMap;
use std::time::Duration;

use thetis_catalog::{STATUS, Status};
use thetis_kafka::wire::{
    AlterConfigsResource, AlterableConfig, CreatableTopic, CreatableTopicConfig,
    CreatePartitionsRequest, CreatePartitionsTopic, CreateTopicsRequest, DeleteRecordsPartition,
    DeleteRecordsRequest, DeleteRecordsTopic, DeleteTopicState, DeleteTopicsRequest,
    DescribeConfigsResult, ErrorCode, IncrementalAlterConfigsRequest, ListOffsetsRequest,
    ListOffsetsTopic, MetadataRequest, MetadataResponse, MetadataTopic,
};
use thetis_net::Address;
use thetis_types::{ColdSort, map_of};

use super::{Client, ClientError, requests};
use thetis_types::spelling::nearest;

/// How long the server may take to create or delete a topic.
const CHANGE_WAIT: Duration = Duration::from_secs(30);
/// A topic among the resources that have a configuration.
pub(crate) const RESOURCE_TOPIC: i8 = 2;
/// Where a configuration value comes from when it was set on the topic.
pub(crate) const SOURCE_TOPIC: i8 = 1;
/// The operation that sets a value.
const SET: i8 = 0;
/// The operation that takes a value away, so that the server's default holds.
const UNSET: i8 = 1;

/// One topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Whether the cluster keeps its own state in it.
    pub internal: bool,
    /// Its partitions by number.
    pub partitions: Vec<Partition>,
}

/// One partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Its number.
    pub index: i32,
    /// Id of the node that leads it; -1 for none.
    pub leader: i32,
    /// Ids of the nodes that hold it.
    pub replicas: Vec<i32>,
}

/// A topic to be created.
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// Number of partitions; the server's default when there is none.
    pub partitions: Option<i32>,
    /// Copies of each partition; the cluster's own number when there is none.
    pub replication_factor: Option<i16>,
    /// Settings of the topic, in the protocol's names.
    pub configs: Vec<(String, String)>,
}

/// A change of one setting of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingChange {
    /// The setting, in the protocol's name.
    pub name: String,
    /// Its new value; `None` for the server's default.
    pub value: Option<String>,
}

impl Topic {
    /// The numbers of its partitions.
    pub fn indexes(&self) -> Vec<i32> {
        self.partitions.iter().map(|partition| partition.index).collect()
    }

    /// Whether each partition has a leader.
    pub fn is_led(&self) -> bool {
        self.partitions.iter().all(|partition| partition.leader >= 0)
    }

    /// The partition `index`, or an error that says which there are.
    pub fn partition(&self, index: i32) -> Result<&Partition, ClientError> {
        self.partitions.iter().find(|partition| partition.index == index).ok_or_else(|| {
            ClientError::UnknownPartition {
                topic: self.name.clone(),
                partition: index,
                last: self.partitions.last().map_or(-1, |partition| partition.index),
            }
        })
    }
}

impl Client {
    /// All topics, by name.
    pub fn topics(&mut self) -> Result<Vec<Topic>, ClientError> {
        let answer = self.retrying(|client| client.metadata(None))?;
        let mut topics: Vec<Topic> = answer.topics.into_iter().map(topic_of).collect();
        topics.cold_sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// The topic `name`, every partition led. `create` lets a server that creates topics on first
    /// use do so.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`], with a name like it when there is one.
    pub fn topic(&mut self, name: &str, create: bool) -> Result<Topic, ClientError> {
        self.find_topic(name, create, Topic::is_led)
    }

    /// [`Client::topic`], whether its partitions have leaders or not.
    pub fn topic_as_it_is(&mut self, name: &str) -> Result<Topic, ClientError> {
        self.find_topic(name, false, |_| true)
    }

    fn find_topic(
        &mut self,
        name: &str,
        create: bool,
        is_ready: fn(&Topic) -> bool,
    ) -> Result<Topic, ClientError> {
        let found = self.retrying(|client| {
            let mut answer = client.metadata(Some((name, create)))?;
            let topic = answer.topics.pop().ok_or_else(|| client.unknown_topic(name, None))?;
            match topic.error_code {
                // A topic that was just created has no leaders for a moment; one that may not be
                // created will not appear by waiting.
                ErrorCode::UnknownTopicOrPartition if !create => Ok(None),
                code => {
                    ClientError::check(code, None, || format!("find topic {name}"))?;
                    let topic = topic_of(topic);
                    if !is_ready(&topic) {
                        let code = ErrorCode::LeaderNotAvailable;
                        ClientError::check(code, None, || format!("find the leaders of {name}"))?;
                    }
                    Ok(Some(topic))
                }
            }
        });
        match found {
            Ok(Some(topic)) => Ok(topic),
            Ok(None)
            | Err(ClientError::Refused { code: ErrorCode::UnknownTopicOrPartition, .. }) => {
                let topics = self.topics()?;
                let names = topics.iter().map(|topic| topic.name.as_str());
                let nearest = nearest(name, names).map(str::to_owned);
                Err(self.unknown_topic(name, nearest))
            }
            Err(error) => Err(error),
        }
    }

    fn unknown_topic(&self, name: &str, nearest: Option<String>) -> ClientError {
        let address = self.bootstrap.clone();
        ClientError::UnknownTopic { topic: name.to_owned(), address, nearest }
    }

    pub(super) fn metadata(
        &mut self,
        topic: Option<(&str, bool)>,
    ) -> Result<MetadataResponse, ClientError> {
        let mut request = requests::metadata(topic.map(|(name, _)| vec![name]));
        request.allow_auto_topic_creation = topic.is_some_and(|(_, create)| create);
        self.ask_metadata(&request)
    }

    /// Asks any node once, and learns where all listen.
    pub(crate) fn ask_metadata(
        &mut self,
        request: &MetadataRequest,
    ) -> Result<MetadataResponse, ClientError> {
        let answer = self.ask(request)?;
        self.nodes = map_of(answer.brokers.iter().filter_map(|broker| {
            let port = u16::try_from(broker.port).ok()?;
            Some((broker.node_id, Address { host: broker.host.clone(), port }))
        }));
        if let ([only], true) = (&answer.brokers[..], self.target.keeps_address) {
            self.nodes.insert(only.node_id, self.bootstrap.clone());
        }
        Ok(answer)
    }

    /// Creates a topic and gives the number of its partitions, -1 when the server does not say.
    pub fn create_topic(&mut self, topic: &NewTopic) -> Result<i32, ClientError> {
        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: topic.name.clone(),
                num_partitions: topic.partitions.unwrap_or(-1),
                replication_factor: topic.replication_factor.unwrap_or(-1),
                configs: topic
                    .configs
                    .iter()
                    .map(|(name, value)| CreatableTopicConfig {
                        name: name.clone(),
                        value: Some(value.clone()),
                    })
                    .collect(),
                ..CreatableTopic::default()
            }],
            timeout_ms: wait_ms(CHANGE_WAIT),
            ..CreateTopicsRequest::default()
        };
        let answer = self.ask_controller(&request)?;
        let Some(result) = answer.topics.first() else { return Ok(-1) };
        ClientError::check(result.error_code, result.error_message.as_deref(), || {
            format!("create topic {}", topic.name)
        })?;
        Ok(result.num_partitions)
    }

    /// Changes settings of a topic, all or none; with `validate_only` it only finds out whether that
    /// could be done.
    pub fn alter_topic(
        &mut self,
        name: &str,
        changes: &[SettingChange],
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let change = |change: &SettingChange| AlterableConfig {
            name: change.name.clone(),
            config_operation: if change.value.is_some() { SET } else { UNSET },
            value: change.value.clone(),
        };
        let request = IncrementalAlterConfigsRequest {
            resources: vec![AlterConfigsResource {
                resource_type: RESOURCE_TOPIC,
                resource_name: name.to_owned(),
                configs: changes.iter().map(change).collect(),
            }],
            validate_only,
        };
        let answer = self.ask_controller(&request)?;
        let Some(result) = answer.responses.first() else { return Ok(()) };
        ClientError::check(result.error_code, result.error_message.as_deref(), || {
            format!("change the settings of {name}")
        })
    }

    /// Adds partitions until the topic has `count`; with `validate_only` it only finds out whether that could be done.
    pub fn add_partitions(
        &mut self,
        name: &str,
        count: i32,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let request = CreatePartitionsRequest {
            topics: vec![CreatePartitionsTopic {
                name: name.to_owned(),
                count,
                ..CreatePartitionsTopic::default()
            }],
            timeout_ms: wait_ms(CHANGE_WAIT),
            validate_only,
        };
        let answer = self.ask_controller(&request)?;
        let Some(result) = answer.results.first() else { return Ok(()) };
        ClientError::check(result.error_code, result.error_message.as_deref(), || {
            format!("add partitions to {name}")
        })
    }

    /// Deletes the records of partitions that are before an offset; gives the first offset that each
    /// partition has then.
    pub fn trim_topic(
        &mut self,
        topic: &Topic,
        offsets: &BTreeMap<i32, i64>,
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        let wanted: Vec<i32> = offsets.keys().copied().collect();
        let mut starts = BTreeMap::new();
        for (leader, partitions) in by_leader(topic, &wanted)? {
            let partitions = partitions.iter().map(|index| DeleteRecordsPartition {
                partition_index: *index,
                offset: offsets[index],
            });
            let request = DeleteRecordsRequest {
                topics: vec![DeleteRecordsTopic {
                    name: topic.name.clone(),
                    partitions: partitions.collect(),
                }],
                timeout_ms: wait_ms(CHANGE_WAIT),
            };
            let trimmed = self.retrying(|client| {
                let answer = client.ask_node(leader, &request, i16::MAX, CHANGE_WAIT)?;
                let results = answer.topics.into_iter().flat_map(|topic| topic.partitions);
                let results = results.map(|result| {
                    let index = result.partition_index;
                    ClientError::check(result.error_code, None, || {
                        format!("delete records of {}/{index}", topic.name)
                    })?;
                    Ok((index, result.low_watermark))
                });
                results.collect::<Result<Vec<_>, ClientError>>()
            })?;
            starts.extend(trimmed);
        }
        Ok(starts)
    }

    /// Deletes a topic and everything in it.
    pub fn delete_topic(&mut self, name: &str) -> Result<Option<String>, ClientError> {
        let request = DeleteTopicsRequest {
            topics: vec![DeleteTopicState {
                name: Some(name.to_owned()),
                ..DeleteTopicState::default()
            }],
            topic_names: vec![name.to_owned()],
            timeout_ms: wait_ms(CHANGE_WAIT),
        };
        let answer = self.ask_controller(&request)?;
        let Some(result) = answer.responses.first() else { return Ok(None) };
        ClientError::check(result.error_code, result.error_message.as_deref(), || {
            format!("delete topic {name}")
        })?;
        // Without an error, the message is a warning.
        Ok(result.error_message.clone().filter(|it| !it.is_empty()))
    }

    /// Asks the node that decides about topics; only ever once, since a second try could meet the
    /// first one's success and call it an error.
    fn ask_controller<R: thetis_kafka::wire::Call>(
        &mut self,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let controller = self.retrying(|client| client.metadata(None))?.controller_id;
        self.ask_node(controller, request, i16::MAX, CHANGE_WAIT)
    }

    /// The settings made on a topic itself, or all that hold for it, by name. Empty when the server does not tell.
    pub fn topic_configs(
        &mut self,
        name: &str,
        all: bool,
    ) -> Result<BTreeMap<String, String>, ClientError> {
        let results = match self.all_configs(name) {
            Err(ClientError::Version(_)) => Vec::new(),
            results => results?,
        };
        let mut configs = BTreeMap::new();
        for result in results {
            ClientError::check(result.error_code, result.error_message.as_deref(), || {
                format!("read the configuration of {name}")
            })?;
            let wanted = result.configs.into_iter();
            // What Thetis has noted about a topic has the topic as its source only among the synonyms.
            let wanted = wanted.filter(|config| {
                let mut sources = config.synonyms.iter().map(|synonym| synonym.source);
                all || config.config_source == SOURCE_TOPIC || sources.any(|it| it == SOURCE_TOPIC)
            });
            configs.extend(wanted.filter_map(|config| Some((config.name, config.value?))));
        }
        Ok(configs)
    }

    /// What the settings of a topic would be if it set none, as far as the server tells.
    pub fn topic_defaults(&mut self, name: &str) -> Result<BTreeMap<String, String>, ClientError> {
        let configs = self.all_configs(name)?.into_iter().flat_map(|it| it.configs);
        let defaults = configs.filter_map(|config| {
            let default = config.synonyms.into_iter().find(|it| it.source != SOURCE_TOPIC)?;
            // Apache Kafka may name `log.retention.hours` for `retention.ms`.
            let has_same_unit = default.name.rsplit('.').next() == config.name.rsplit('.').next();
            Some((config.name, default.value.filter(|_| has_same_unit)?))
        });
        Ok(map_of(defaults))
    }

    fn all_configs(&mut self, name: &str) -> Result<Vec<DescribeConfigsResult>, ClientError> {
        let mut request = requests::configs(RESOURCE_TOPIC, &[name], None);
        request.include_synonyms = true;
        Ok(self.retrying(|client| client.ask(&request))?.results)
    }

    /// Whether the server says that it is a `dev` build of Thetis. It tells those who may read the settings of `topic`.
    pub fn is_dev_build(&mut self, topic: &str) -> bool {
        let request = requests::configs(RESOURCE_TOPIC, &[topic], Some(&[thetis_kafka::DEV_BUILD]));
        let results = self.ask(&request).map(|it| it.results).unwrap_or_default();
        results.iter().flat_map(|it| &it.configs).any(|it| it.name == thetis_kafka::DEV_BUILD)
    }

    /// The status of a topic, from all of its leaders. Empty if the server has none, as Apache Kafka and earlier releases.
    pub fn topic_status(&mut self, topic: &Topic) -> Result<Status, ClientError> {
        let request = requests::configs(RESOURCE_TOPIC, &[&topic.name], Some(&[STATUS]));
        let mut whole = Status::default();
        for leader in by_leader(topic, &topic.indexes())?.into_keys() {
            let answer =
                match self.retrying(|it| it.ask_node(leader, &request, i16::MAX, Duration::ZERO)) {
                    Err(ClientError::Version(_)) => continue,
                    answer => answer?,
                };
            for result in answer.results {
                ClientError::check(result.error_code, result.error_message.as_deref(), || {
                    format!("read the status of {}", topic.name)
                })?;
                let values = result.configs.into_iter().filter_map(|config| config.value);
                for status in values.filter_map(|it| serde_json::from_str::<Status>(&it).ok()) {
                    whole.applied = status.applied;
                    whole.closed.extend(status.closed);
                    whole.held.merge(status.held);
                }
            }
        }
        Ok(whole)
    }

    /// For each partition of `topic` that `wanted` names, the first offset at or after a timestamp,
    /// in milliseconds since 1970 or one of the protocol's `*_TIMESTAMP`s; -1 when there is none.
    pub fn offsets_at(
        &mut self,
        topic: &Topic,
        wanted: &[i32],
        timestamp: i64,
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        let mut is_first = true;
        self.retrying(|client| {
            if std::mem::take(&mut is_first) {
                return client.list_offsets(topic, wanted, timestamp);
            }
            let current = client.with_current_leaders(topic)?;
            client.list_offsets(&current, wanted, timestamp)
        })
    }

    /// Asks once where the partitions of `topic` are led now.
    pub(super) fn with_current_leaders(&mut self, topic: &Topic) -> Result<Topic, ClientError> {
        let found = self.metadata(Some((&topic.name, false)))?.topics.pop().map(topic_of);
        Ok(found
            .filter(|it| it.partitions.len() >= topic.partitions.len())
            .unwrap_or_else(|| topic.clone()))
    }

    fn list_offsets(
        &mut self,
        topic: &Topic,
        wanted: &[i32],
        timestamp: i64,
    ) -> Result<BTreeMap<i32, i64>, ClientError> {
        let mut offsets = BTreeMap::new();
        for (leader, partitions) in by_leader(topic, wanted)? {
            let topics = vec![ListOffsetsTopic::at(topic.name.clone(), partitions, timestamp)];
            let request = ListOffsetsRequest { topics, ..ListOffsetsRequest::default() };
            let answer = self.ask_node(leader, &request, i16::MAX, Duration::ZERO)?;
            for result in answer.topics.into_iter().flat_map(|topic| topic.partitions) {
                ClientError::check(result.error_code, None, || {
                    format!("find offsets of {}/{}", topic.name, result.partition_index)
                })?;
                offsets.insert(result.partition_index, result.offset);
            }
        }
        Ok(offsets)
    }
}

/// The partitions of `topic` that `wanted` names, by the node that leads them.
pub(super) fn by_leader(
    topic: &Topic,
    wanted: &[i32],
) -> Result<BTreeMap<i32, Vec<i32>>, ClientError> {
    let mut leaders: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for index in wanted {
        leaders.entry(topic.partition(*index)?.leader).or_default().push(*index);
    }
    Ok(leaders)
}

/// Milliseconds for a request's own time limit.
pub(super) fn wait_ms(wait: Duration) -> i32 {
    i32::try_from(wait.as_millis()).unwrap_or(i32::MAX)
}

fn topic_of(topic: MetadataTopic) -> Topic {
    let mut partitions: Vec<Partition> = topic
        .partitions
        .into_iter()
        .map(|partition| Partition {
            index: partition.partition_index,
            leader: partition.leader_id,
            replicas: partition.replica_nodes,
        })
        .collect();
    partitions.cold_sort_by_key(|partition| partition.index);
    Topic { name: topic.name.unwrap_or_default(), internal: topic.is_internal, partitions }
}

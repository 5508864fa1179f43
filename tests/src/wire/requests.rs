//! The requests that the tests send, each in one fixed version, and what the tests read of the responses.

use bytes::Bytes;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ApiVersionsRequest, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
    FetchRequest, FetchResponse, FindCoordinatorRequest, HeartbeatRequest, InitProducerIdRequest,
    JoinGroupRequest, JoinGroupResponse, ListOffsetsRequest, MetadataRequest, ProduceRequest,
    ProduceResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka_protocol::protocol::{Message as _, StrBytes};

use super::batch::{self, Batch};
use super::codec::{Reader, Writer};
use super::{Connection, api, code};
use crate::wait::{eventually, such_that};

/// Milliseconds that a broker may take for an administrative act or for acks=-1.
const BROKER_TIMEOUT_MS: i32 = 30_000;

/// The version of `produce_body` and `read_produced`.
pub const PRODUCE_VERSION: i16 = 7;
/// The version of `fetch_body` and `read_fetched`.
const FETCH_VERSION: i16 = 11;

/// A string, a topic's name or a group's id of a request.
fn name<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

/// What a response says about the one topic or partition that was asked for.
fn only<T>(mut items: Vec<T>) -> T {
    assert_eq!(items.len(), 1, "the response has one item for each of the request");
    items.remove(0)
}

/// A consumer's subscription to no topic: version 0, no topics, no user data. Apache Kafka looks into
/// it, and a group whose members send anything else never finishes its rebalance.
const SUBSCRIPTION: &[u8] = &[0, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff];

/// What Produce said about a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Produced {
    /// The error code.
    pub code: i16,
    /// Where the batch begins; -1 on errors.
    pub base_offset: i64,
}

/// What Fetch said about a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fetched {
    /// The error code.
    pub code: i16,
    /// The end of what is committed.
    pub high_watermark: i64,
    /// The first offset that is kept.
    pub log_start: i64,
    /// Whole batches.
    pub batches: Vec<Batch>,
}

/// What to fetch, and how long to wait for it.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    /// Milliseconds of the long poll.
    pub wait_ms: i32,
    /// Bytes to wait for.
    pub bytes_min: i32,
    /// Bytes of the whole response.
    pub bytes_max: i32,
    /// Bytes for each partition.
    pub partition_bytes_max: i32,
}

impl FetchLimits {
    /// Answer at once with up to 64 MiB.
    pub const NOW: FetchLimits = FetchLimits {
        wait_ms: 0,
        bytes_min: 0,
        bytes_max: 64 << 20,
        partition_bytes_max: 64 << 20,
    };
}

/// What ListOffsets said about a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listed {
    /// The error code.
    pub code: i16,
    /// The timestamp of the record, or -1.
    pub timestamp: i64,
    /// The offset, or -1.
    pub offset: i64,
}

/// ListOffsets for the end of the log.
pub const LATEST: i64 = -1;
/// ListOffsets for the start of the log.
pub const EARLIEST: i64 = -2;

/// What JoinGroup said.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Joined {
    /// The error code.
    pub code: i16,
    /// The generation of the group.
    pub generation: i32,
    /// Who leads.
    pub leader: String,
    /// Who we are.
    pub member: String,
    /// Everybody, if we lead.
    pub members: Vec<String>,
}

impl Connection {
    /// ApiVersions in any version, also in ones that do not exist: the rest of the response.
    ///
    /// # Errors
    /// As `call`.
    pub fn api_versions(&mut self, version: i16) -> std::io::Result<Reader> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(name("thetis-e2e"))
            .with_client_software_version(name("1"));
        let mut body = Writer::of(&request, version.min(ApiVersionsRequest::VERSIONS.max));
        if version > ApiVersionsRequest::VERSIONS.max {
            // Version 5 is newer than the crate. Before the tags it has a null cluster and node -1.
            let tags = body.bytes.len() - 1;
            body.bytes.splice(tags..tags, [0, 0xff, 0xff, 0xff, 0xff]);
        }
        self.call(api::API_VERSIONS, version, &body)
    }

    /// Creates a topic and waits until every partition has a leader that answers. It keeps its records
    /// for ever unless `configs` say otherwise: many of the tests' records are from 1970, and retention goes by
    /// their own time.
    ///
    /// # Panics
    /// When it cannot be created.
    pub fn create_topic(&mut self, topic: &str, partitions: i32, configs: &[(&str, &str)]) {
        self.request_topic(topic, partitions, configs);
        for partition in 0..partitions {
            eventually("a new partition has a leader", || {
                let listed = self.list_offset(topic, partition, LATEST);
                (listed.code == code::NONE).then_some(())
            });
        }
    }

    /// As `create_topic`, without the wait: in a cluster, other nodes may lead the partitions.
    ///
    /// # Panics
    /// When it cannot be created.
    pub fn request_topic(&mut self, topic: &str, partitions: i32, configs: &[(&str, &str)]) {
        let chosen = configs.iter().any(|(name, _)| *name == "retention.ms");
        let forever = [("retention.ms", "-1")];
        let configs = [if chosen { &[][..] } else { &forever }, configs].concat();
        let config = |(key, value): (&str, &str)| {
            CreatableTopicConfig::default().with_name(name(key)).with_value(Some(name(value)))
        };
        let wanted = CreatableTopic::default()
            .with_name(name(topic))
            .with_num_partitions(partitions)
            .with_replication_factor(1)
            .with_configs(configs.into_iter().map(config).collect());
        let request = CreateTopicsRequest::default()
            .with_topics(vec![wanted])
            .with_timeout_ms(BROKER_TIMEOUT_MS);
        let created = only(self.request(2, &request).expect("CreateTopics is answered").topics);
        let message = created.error_message;
        assert_eq!(created.error_code, code::NONE, "{topic} could not be created: {message:?}");
    }

    /// Deletes a topic.
    ///
    /// # Panics
    /// When it cannot be deleted.
    pub fn delete_topic(&mut self, topic: &str) {
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![name(topic)])
            .with_timeout_ms(BROKER_TIMEOUT_MS);
        let deleted = only(self.request(1, &request).expect("DeleteTopics is answered").responses);
        assert_eq!(deleted.error_code, code::NONE, "{topic} could not be deleted");
    }

    /// The id of a topic, or `None` when there is no such topic.
    ///
    /// # Panics
    /// When there is no response.
    pub fn topic_id(&mut self, topic: &str) -> Option<[u8; 16]> {
        let wanted = MetadataRequestTopic::default().with_name(Some(name(topic)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![wanted]))
            .with_allow_auto_topic_creation(false);
        let found = only(self.request(12, &request).expect("Metadata is answered").topics);
        assert_eq!(found.name, Some(name(topic)));
        (found.error_code == code::NONE).then(|| found.topic_id.into_bytes())
    }

    /// Produce with acks=-1; asks again while the partition has no leader, as clients do.
    ///
    /// # Errors
    /// As `call`: the server may have been killed.
    pub fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        batch: &[u8],
    ) -> std::io::Result<Produced> {
        let body = produce_body(topic, partition, -1, batch);
        eventually("the partition has a leader", || {
            let produced = self.call(api::PRODUCE, PRODUCE_VERSION, &body).map(read_produced);
            let leaderless =
                produced.as_ref().is_ok_and(|one| one.code == code::NOT_LEADER_OR_FOLLOWER);
            (!leaderless).then_some(produced)
        })
    }

    /// Fetch of several partitions of one topic, in the order given.
    ///
    /// # Errors
    /// As `call`.
    pub fn fetch(
        &mut self,
        topic: &str,
        wanted: &[(i32, i64)],
        limits: FetchLimits,
    ) -> std::io::Result<Vec<Fetched>> {
        let mut response =
            self.call(api::FETCH, FETCH_VERSION, &fetch_body(topic, wanted, limits))?;
        Ok(read_fetched(&mut response))
    }

    /// Fetch of one partition, at once; asks again while the partition has no leader.
    ///
    /// # Panics
    /// When there is no response.
    pub fn fetch_now(&mut self, topic: &str, partition: i32, offset: i64) -> Fetched {
        eventually("the partition has a leader", || {
            let fetched = self.fetch(topic, &[(partition, offset)], FetchLimits::NOW);
            let fetched = fetched.expect("Fetch is answered").remove(0);
            (fetched.code != code::NOT_LEADER_OR_FOLLOWER).then_some(fetched)
        })
    }

    /// Fetch v13 of partition 0 of a topic named by id: the error code, or that of the whole response.
    ///
    /// # Panics
    /// When there is no response.
    pub fn fetch_code_by_id(&mut self, id: [u8; 16], offset: i64) -> i16 {
        let partition =
            FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default()
            .with_topic_id(id.to_vec().try_into().expect("an id has 16 bytes"))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default().with_max_bytes(1 << 20).with_topics(vec![topic]);
        let response = self.request(13, &request).expect("Fetch is answered");
        if response.error_code != code::NONE || response.responses.is_empty() {
            return response.error_code;
        }
        let topic = only(response.responses);
        assert_eq!(topic.topic_id.into_bytes(), id);
        only(topic.partitions).error_code
    }

    /// ListOffsets v4 of one partition: by time, or `LATEST` or `EARLIEST`; asks again while the
    /// partition has no leader.
    ///
    /// # Panics
    /// When there is no response.
    pub fn list_offset(&mut self, topic: &str, partition: i32, timestamp: i64) -> Listed {
        eventually("the partition has a leader", || {
            let listed = self.list_offset_once(topic, partition, timestamp);
            (listed.code != code::NOT_LEADER_OR_FOLLOWER).then_some(listed)
        })
    }

    /// The same, also if the node does not lead the partition.
    ///
    /// # Panics
    /// When there is no response.
    pub fn list_offset_once(&mut self, topic: &str, partition: i32, timestamp: i64) -> Listed {
        let wanted = ListOffsetsPartition::default()
            .with_partition_index(partition)
            .with_timestamp(timestamp);
        let topic =
            ListOffsetsTopic::default().with_name(name(topic)).with_partitions(vec![wanted]);
        let consumer = (-1).into();
        let request =
            ListOffsetsRequest::default().with_replica_id(consumer).with_topics(vec![topic]);
        let response = self.request(4, &request).expect("ListOffsets is answered");
        let found = only(only(response.topics).partitions);
        assert_eq!(found.partition_index, partition);
        Listed { code: found.error_code, timestamp: found.timestamp, offset: found.offset }
    }

    /// DeleteRecords of one partition below `offset`: the new start and the error code.
    ///
    /// # Panics
    /// When there is no response.
    pub fn delete_records(&mut self, topic: &str, partition: i32, offset: i64) -> (i64, i16) {
        let wanted =
            DeleteRecordsPartition::default().with_partition_index(partition).with_offset(offset);
        let topic =
            DeleteRecordsTopic::default().with_name(name(topic)).with_partitions(vec![wanted]);
        let request = DeleteRecordsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(BROKER_TIMEOUT_MS);
        let response = self.request(1, &request).expect("DeleteRecords is answered");
        let trimmed = only(only(response.topics).partitions);
        (trimmed.low_watermark, trimmed.error_code)
    }

    /// InitProducerId without transactions: id and epoch.
    ///
    /// # Errors
    /// As `call`.
    pub fn init_producer(&mut self) -> std::io::Result<(i64, i16)> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(None)
            .with_transaction_timeout_ms(BROKER_TIMEOUT_MS);
        let loading = [code::COORDINATOR_LOAD_IN_PROGRESS, code::COORDINATOR_NOT_AVAILABLE];
        let response = eventually("the coordinator gives out producer ids", || {
            such_that(self.request(1, &request), |it| {
                !it.as_ref().is_ok_and(|it| loading.contains(&it.error_code))
            })
        })?;
        assert_eq!(response.error_code, code::NONE, "InitProducerId failed");
        Ok((response.producer_id.0, response.producer_epoch))
    }

    /// Waits until the coordinator of a group is there.
    ///
    /// # Panics
    /// When it never is.
    pub fn find_coordinator(&mut self, group: &str) {
        let request = FindCoordinatorRequest::default().with_key(name(group));
        eventually("the group has a coordinator", || {
            let response = self.request(0, &request).expect("FindCoordinator is answered");
            (response.error_code == code::NONE).then_some(())
        });
    }

    /// JoinGroup v0, which has no rebalance timeout: sends it only, since the response may have to wait
    /// for other members.
    ///
    /// # Errors
    /// As `send`.
    pub fn send_join_v0(
        &mut self,
        group: &str,
        member: &str,
        session_ms: i32,
    ) -> std::io::Result<i32> {
        let range = JoinGroupRequestProtocol::default()
            .with_name(name("range"))
            .with_metadata(Bytes::from_static(SUBSCRIPTION));
        let request = JoinGroupRequest::default()
            .with_group_id(name(group))
            .with_session_timeout_ms(session_ms)
            .with_member_id(name(member))
            .with_protocol_type(name("consumer"))
            .with_protocols(vec![range]);
        self.send(api::JOIN_GROUP, 0, &Writer::of(&request, 0))
    }

    /// The response to `send_join_v0`.
    ///
    /// # Panics
    /// When there is none.
    pub fn receive_join_v0(&mut self) -> Joined {
        let response: JoinGroupResponse =
            self.receive().expect("JoinGroup is answered").1.message(0);
        assert!(response.members.iter().all(|member| member.metadata == SUBSCRIPTION));
        Joined {
            code: response.error_code,
            generation: response.generation_id,
            leader: response.leader.to_string(),
            member: response.member_id.to_string(),
            members: response.members.iter().map(|member| member.member_id.to_string()).collect(),
        }
    }

    /// SyncGroup v0: sends it only.
    ///
    /// # Errors
    /// As `send`.
    pub fn send_sync_v0(
        &mut self,
        group: &str,
        joined: &Joined,
        assignments: &[(&str, &[u8])],
    ) -> std::io::Result<i32> {
        let assignment = |(member, assignment): &(&str, &[u8])| {
            SyncGroupRequestAssignment::default()
                .with_member_id(name(member))
                .with_assignment(Bytes::copy_from_slice(assignment))
        };
        let request = SyncGroupRequest::default()
            .with_group_id(name(group))
            .with_generation_id(joined.generation)
            .with_member_id(name(&joined.member))
            .with_assignments(assignments.iter().map(assignment).collect());
        self.send(api::SYNC_GROUP, 0, &Writer::of(&request, 0))
    }

    /// The response to `send_sync_v0`: error code and assignment.
    ///
    /// # Panics
    /// When there is none.
    pub fn receive_sync_v0(&mut self) -> (i16, Vec<u8>) {
        let response: SyncGroupResponse =
            self.receive().expect("SyncGroup is answered").1.message(0);
        (response.error_code, response.assignment.into())
    }

    /// Heartbeat v0: the error code.
    ///
    /// # Panics
    /// When there is no response.
    pub fn heartbeat(&mut self, group: &str, joined: &Joined) -> i16 {
        let request = HeartbeatRequest::default()
            .with_group_id(name(group))
            .with_generation_id(joined.generation)
            .with_member_id(name(&joined.member));
        self.request(0, &request).expect("Heartbeat is answered").error_code
    }
}

/// The body of Produce v7 for one partition.
#[must_use]
pub fn produce_body(topic: &str, partition: i32, acks: i16, batch: &[u8]) -> Writer {
    let partition = PartitionProduceData::default()
        .with_index(partition)
        .with_records(Some(Bytes::copy_from_slice(batch)));
    let topic =
        TopicProduceData::default().with_name(name(topic)).with_partition_data(vec![partition]);
    let request = ProduceRequest::default()
        .with_acks(acks)
        .with_timeout_ms(BROKER_TIMEOUT_MS)
        .with_topic_data(vec![topic]);
    Writer::of(&request, PRODUCE_VERSION)
}

/// Reads the response to Produce v7 for one partition.
///
/// # Panics
/// When it is malformed.
#[must_use]
pub fn read_produced(mut response: Reader) -> Produced {
    let response: ProduceResponse = response.message(PRODUCE_VERSION);
    let partition = only(only(response.responses).partition_responses);
    Produced { code: partition.error_code, base_offset: partition.base_offset }
}

/// The body of Fetch v11, without a session.
#[must_use]
pub fn fetch_body(topic: &str, wanted: &[(i32, i64)], limits: FetchLimits) -> Writer {
    let partition = |&(partition, offset): &(i32, i64)| {
        FetchPartition::default()
            .with_partition(partition)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(limits.partition_bytes_max)
    };
    let partitions = wanted.iter().map(partition).collect();
    let topic = FetchTopic::default().with_topic(name(topic)).with_partitions(partitions);
    let request = FetchRequest::default()
        .with_max_wait_ms(limits.wait_ms)
        .with_min_bytes(limits.bytes_min)
        .with_max_bytes(limits.bytes_max)
        .with_topics(vec![topic]);
    Writer::of(&request, FETCH_VERSION)
}

/// Reads the response to Fetch v11 for one topic.
///
/// # Panics
/// When it is malformed.
#[must_use]
pub fn read_fetched(response: &mut Reader) -> Vec<Fetched> {
    let response: FetchResponse = response.message(FETCH_VERSION);
    assert_eq!(response.error_code, code::NONE, "Fetch as a whole");
    let fetched = |partition: PartitionData| Fetched {
        code: partition.error_code,
        high_watermark: partition.high_watermark,
        log_start: partition.log_start_offset,
        batches: batch::decode(&partition.records.unwrap_or_default()),
    };
    only(response.responses).partitions.into_iter().map(fetched).collect()
}

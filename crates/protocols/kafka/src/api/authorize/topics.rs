//! What a client may do with topics: unless it may look at one, it does not learn whether there is one of that name.

use std::sync::Arc;

use thetis_access::{Operation, Resource};
use thetis_catalog::{Catalog, TopicId};

use super::groups::may_topic;
use super::{Asker, Gate, Verdict, partly, row_of, take_out, without};
use crate::api::refuse_produce;
use crate::broker::Broker;
use crate::wire::{
    AlterConfigsRequest, AlterConfigsResourceResponse, ApiKey, CreatableTopicResult,
    CreatePartitionsRequest, CreatePartitionsTopicResult, CreateTopicsRequest,
    DeletableTopicResult, DeleteRecordsPartitionResult, DeleteRecordsRequest,
    DeleteRecordsTopicResult, DeleteTopicState, DeleteTopicsRequest, DescribeClusterRequest,
    DescribeConfigsRequest, DescribeConfigsResult, EpochEndOffset, ErrorCode,
    FetchPartitionResponse, FetchRequest, FetchResponse, FetchTopicResponse,
    IncrementalAlterConfigsRequest, ListOffsetsPartitionResponse, ListOffsetsRequest,
    ListOffsetsTopicResponse, MetadataRequest, MetadataRequestTopic, MetadataTopic,
    OffsetForLeaderEpochRequest, OffsetForLeaderTopicResult, ProduceRequest, ProduceResponse, Uuid,
};

const DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;

pub(super) fn produce(broker: &Broker, caller: &Asker, mut request: ProduceRequest) -> Verdict {
    if let Some(id) = &request.transactional_id
        && !caller.is_allowed(Resource::TransactionalId, id)
    {
        let code = ErrorCode::TransactionalIdAuthorizationFailed;
        let responses =
            refuse_produce(request.topic_data, code, "the transactional id is not allowed");
        return Verdict::Denied(ProduceResponse { responses, ..Default::default() }.into());
    }
    let refused = take_out(&mut request.topic_data, |topic| {
        may_topic(broker, caller, &topic.name, topic.topic_id)
    });
    without(request, refused, |response, refused| {
        response.responses.extend(refuse_produce(
            refused,
            DENIED,
            "writing to the topic is not allowed",
        ));
    })
}

/// Judges what a request names. The partitions of a session are those that were judged when it was opened: it ends with
/// the ACLs that allowed them, and nobody else can use it.
pub(super) fn fetch(
    gate: &Gate,
    broker: &Broker,
    caller: &Asker,
    mut request: FetchRequest,
) -> Verdict {
    let generation = caller.generation();
    let known = Arc::clone(&gate.fetch_session);
    let goes_on = request.session_id != 0 && request.session_epoch > 0;
    if goes_on && *known.lock() != (request.session_id, generation) {
        let error_code = ErrorCode::FetchSessionIdNotFound;
        return Verdict::Denied(FetchResponse { error_code, ..Default::default() }.into());
    }
    let refused = take_out(&mut request.topics, |topic| {
        may_topic(broker, caller, &topic.topic, topic.topic_id)
    });
    if !refused.is_empty() {
        // Without a session the client asks for everything each time, and hears each time what it may not read.
        (request.session_id, request.session_epoch) = (0, -1);
        request.forgotten_topics_data.clear();
    }
    let (caller, catalog) = (caller.clone(), broker.catalog.clone());
    partly(request, move |response| {
        *known.lock() = (response.session_id, generation);
        if caller.generation() != generation {
            response.responses.iter_mut().for_each(|it| withhold(&catalog, &caller, it));
        }
        response.responses.extend(refused.into_iter().map(|topic| FetchTopicResponse {
            topic: topic.topic,
            topic_id: topic.topic_id,
            partitions: topic.partitions.iter().map(|it| unread(it.partition)).collect(),
        }));
    })
}

/// Takes out what was read of a topic if the right to it was revoked while the request waited.
fn withhold(catalog: &Catalog, caller: &Asker, topic: &mut FetchTopicResponse) {
    let by_id = catalog.get_by_id(TopicId::from_bytes(topic.topic_id.0));
    let name = by_id.as_ref().map_or(&topic.topic, |it| &it.name);
    if !caller.is_allowed(Resource::Topic, name) {
        topic.partitions.iter_mut().for_each(|it| *it = unread(it.partition_index));
    }
}

fn unread(partition_index: i32) -> FetchPartitionResponse {
    FetchPartitionResponse {
        partition_index,
        error_code: DENIED,
        high_watermark: -1,
        ..FetchPartitionResponse::default()
    }
}

pub(super) fn list_offsets(caller: &Asker, mut request: ListOffsetsRequest) -> Verdict {
    let may = |name: &str| caller.is_allowed(Resource::Topic, name);
    let refused = take_out(&mut request.topics, |topic| may(&topic.name));
    without(request, refused, |response, refused| {
        response.topics.extend(refused.into_iter().map(|topic| ListOffsetsTopicResponse {
            name: topic.name,
            partitions: Vec::from_iter(topic.partitions.iter().map(|it| {
                ListOffsetsPartitionResponse {
                    partition_index: it.partition_index,
                    error_code: DENIED,
                    ..ListOffsetsPartitionResponse::default()
                }
            })),
        }));
    })
}

pub(super) fn for_leader_epoch(
    caller: &Asker,
    mut request: OffsetForLeaderEpochRequest,
) -> Verdict {
    let may = |name: &str| caller.is_allowed(Resource::Topic, name);
    let refused = take_out(&mut request.topics, |topic| may(&topic.topic));
    without(request, refused, |response, refused| {
        response.topics.extend(refused.into_iter().map(|topic| OffsetForLeaderTopicResult {
            topic: topic.topic,
            partitions: Vec::from_iter(topic.partitions.iter().map(|it| EpochEndOffset {
                partition: it.partition,
                error_code: DENIED,
                ..EpochEndOffset::default()
            })),
        }));
    })
}

pub(super) fn metadata(
    broker: &Broker,
    caller: &Asker,
    mut request: MetadataRequest,
    version: i16,
) -> Verdict {
    let creates = request.allow_auto_topic_creation && broker.settings.auto_create_topics;
    let creating = caller.attempt(row_of(ApiKey::CreateTopics));
    let is_allowed = |topic: &MetadataRequestTopic| match &topic.name {
        _ if topic.topic_id != Uuid::ZERO => may_topic(broker, caller, "", topic.topic_id),
        Some(name) => {
            caller.is_allowed(Resource::Topic, name)
                && (!creates
                    || creating.may(Resource::Topic, name)
                    || broker.cluster.topic(name).is_some()
                    || creating.check(Resource::Topic, name).is_ok())
        }
        None => true,
    };
    // Version 0 has no null: there an empty list asks for all.
    let asked = request.topics.as_mut().filter(|topics| version > 0 || !topics.is_empty());
    let asks_all = asked.is_none();
    let mut refused = asked.map_or_else(Vec::new, |topics| take_out(topics, is_allowed));
    if version == 0 && !asks_all && request.topics.as_ref().is_some_and(Vec::is_empty) {
        // Nothing is left, which would ask for all: the refused names stay, and their responses are replaced.
        request.topics = Some(refused.clone());
        request.allow_auto_topic_creation = false;
    }
    let caller = caller.clone();
    partly(request, move |response| {
        let name = |topic: &MetadataTopic| topic.name.clone().unwrap_or_default();
        let may_see = |topic: &MetadataTopic| caller.sees(Resource::Topic, &name(topic));
        let is_refused = |topic: &MetadataTopic| refused.iter().any(|it| it.name == topic.name);
        response.topics.retain(|topic| if asks_all { may_see(topic) } else { !is_refused(topic) });
        for topic in &mut response.topics {
            // Where nobody asked, only the highest bit is set.
            if topic.topic_authorized_operations > 0 {
                let allowed = caller.operations(Resource::Topic, &name(topic));
                topic.topic_authorized_operations &= allowed.0.cast_signed();
            }
        }
        cluster_operations(&caller, &mut response.cluster_authorized_operations);
        response.topics.extend(refused.drain(..).map(|topic| MetadataTopic {
            error_code: DENIED,
            name: topic.name,
            topic_id: topic.topic_id,
            ..MetadataTopic::default()
        }));
    })
}

/// Leaves in a response what the client may do with the cluster, if it asked.
fn cluster_operations(caller: &Asker, operations: &mut i32) {
    if *operations > 0 {
        let allowed = caller.operations(Resource::Cluster, thetis_access::CLUSTER);
        *operations = match allowed.has(Operation::Describe) {
            true => *operations & allowed.0.cast_signed(),
            false => 0,
        };
    }
}

pub(super) fn describe_cluster(caller: &Asker, request: DescribeClusterRequest) -> Verdict {
    let caller = caller.clone();
    partly(request, move |response| {
        cluster_operations(&caller, &mut response.cluster_authorized_operations);
    })
}

pub(super) fn create(caller: &Asker, mut request: CreateTopicsRequest) -> Verdict {
    let may = |name: &str| caller.is_allowed(Resource::Topic, name);
    let refused = take_out(&mut request.topics, |topic| may(&topic.name));
    let caller = caller.clone();
    partly(request, move |response| {
        for topic in &mut response.topics {
            if !caller.may(Operation::DescribeConfigs, Resource::Topic, &topic.name) {
                topic.topic_config_error_code = DENIED;
                (topic.num_partitions, topic.replication_factor, topic.configs) = (-1, -1, None);
            }
        }
        response.topics.extend(refused.into_iter().map(|topic| CreatableTopicResult {
            name: topic.name,
            error_code: DENIED,
            error_message: Some("creating the topic is not allowed".to_owned()),
            ..CreatableTopicResult::default()
        }));
    })
}

pub(super) fn delete(broker: &Broker, caller: &Asker, mut request: DeleteTopicsRequest) -> Verdict {
    let may = |name: &str| caller.is_allowed(Resource::Topic, name);
    let by_name = take_out(&mut request.topic_names, |name| may(name));
    let mut refused = take_out(&mut request.topics, |topic| match &topic.name {
        Some(name) => may(name),
        None => broker.cluster.topic_by_id(topic.topic_id).is_none_or(|it| may(&it.name)),
    });
    refused.extend(
        by_name
            .into_iter()
            .map(|name| DeleteTopicState { name: Some(name), ..DeleteTopicState::default() }),
    );
    without(request, refused, |response, refused| {
        response.responses.extend(refused.into_iter().map(|topic| DeletableTopicResult {
            name: topic.name,
            topic_id: topic.topic_id,
            error_code: DENIED,
            error_message: Some("deleting the topic is not allowed".to_owned()),
        }));
    })
}

pub(super) fn delete_records(caller: &Asker, mut request: DeleteRecordsRequest) -> Verdict {
    let may = |name: &str| caller.is_allowed(Resource::Topic, name);
    let refused = take_out(&mut request.topics, |topic| may(&topic.name));
    without(request, refused, |response, refused| {
        response.topics.extend(refused.into_iter().map(|topic| DeleteRecordsTopicResult {
            name: topic.name,
            partitions: Vec::from_iter(topic.partitions.iter().map(|it| {
                DeleteRecordsPartitionResult {
                    partition_index: it.partition_index,
                    low_watermark: -1,
                    error_code: DENIED,
                }
            })),
        }));
    })
}

pub(super) fn create_partitions(caller: &Asker, mut request: CreatePartitionsRequest) -> Verdict {
    let may = |name: &str| caller.is_allowed(Resource::Topic, name);
    let refused = take_out(&mut request.topics, |topic| may(&topic.name));
    without(request, refused, |response, refused| {
        response.results.extend(refused.into_iter().map(|topic| CreatePartitionsTopicResult {
            name: topic.name,
            error_code: DENIED,
            error_message: None,
        }));
    })
}

/// Why a client may not do something with the settings of a resource; `None` if it may.
fn config_refusal(caller: &Asker, kind: i8, name: &str) -> Option<ErrorCode> {
    let (may, code) = match kind {
        2 => (caller.is_allowed(Resource::Topic, name), DENIED),
        32 => (caller.is_allowed(Resource::Group, name), ErrorCode::GroupAuthorizationFailed),
        _ => (caller.is_allowed_cluster(), ErrorCode::ClusterAuthorizationFailed),
    };
    (!may).then_some(code)
}

pub(super) fn describe_configs(caller: &Asker, mut request: DescribeConfigsRequest) -> Verdict {
    let refusal = |kind, name: &str| config_refusal(caller, kind, name);
    let mut refused = Vec::new();
    request.resources.retain(|it| {
        let code = refusal(it.resource_type, &it.resource_name);
        refused.extend(code.map(|error_code| DescribeConfigsResult {
            error_code,
            resource_type: it.resource_type,
            resource_name: it.resource_name.clone(),
            ..DescribeConfigsResult::default()
        }));
        code.is_none()
    });
    without(request, refused, |response, refused| response.results.extend(refused))
}

fn unaltered(caller: &Asker, kind: i8, name: &str) -> Option<AlterConfigsResourceResponse> {
    let error_code = config_refusal(caller, kind, name)?;
    Some(AlterConfigsResourceResponse {
        error_code,
        error_message: None,
        resource_type: kind,
        resource_name: name.to_owned(),
    })
}

pub(super) fn alter_configs(caller: &Asker, mut request: AlterConfigsRequest) -> Verdict {
    let mut refused = Vec::new();
    request.resources.retain(|it| {
        let refusal = unaltered(caller, it.resource_type, &it.resource_name);
        let may = refusal.is_none();
        refused.extend(refusal);
        may
    });
    without(request, refused, |response, refused| response.responses.extend(refused))
}

pub(super) fn alter_some_configs(
    caller: &Asker,
    mut request: IncrementalAlterConfigsRequest,
) -> Verdict {
    let mut refused = Vec::new();
    request.resources.retain(|it| {
        let refusal = unaltered(caller, it.resource_type, &it.resource_name);
        let may = refusal.is_none();
        refused.extend(refusal);
        may
    });
    without(request, refused, |response, refused| response.responses.extend(refused))
}

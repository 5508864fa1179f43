//! What a client may do with topics: unless it may look at one, it does not learn whether there is one of that name.

use std::sync::Arc;

use thetis_access::{Operation, Resource};
use thetis_catalog::{Catalog, TopicId};

use super::{Asker, Gate, Verdict, partly, row_of, take_out, whole, without};
use crate::api::configs::resource_type;
use crate::api::refuse_produce;
use crate::broker::Broker;
use crate::wire::{
    AlterConfigsRequest, AlterConfigsResourceResponse, ApiKey, CreatableTopicResult,
    CreatePartitionsRequest, CreatePartitionsTopicResult, CreateTopicsRequest,
    DeletableTopicResult, DeleteTopicsRequest, DescribeClusterRequest, DescribeConfigsRequest,
    DescribeConfigsResult, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribedTopic, ErrorCode, FetchPartitionResponse, FetchRequest, FetchTopicResponse,
    IncrementalAlterConfigsRequest, MetadataRequest, MetadataRequestTopic, MetadataTopic,
    ProduceRequest, ProduceResponse, Uuid,
};

const DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;

pub(super) fn produce(broker: &Broker, caller: Asker, mut request: ProduceRequest) -> Verdict {
    if let Some(id) = &request.transactional_id
        && !caller.is_allowed(Resource::TransactionalId, id)
    {
        let code = ErrorCode::TransactionalIdAuthorizationFailed;
        let responses =
            refuse_produce(request.topic_data, code, "the transactional id is not allowed");
        return Verdict::Denied(ProduceResponse { responses, ..Default::default() }.into());
    }
    let refused = take_out(&mut request.topic_data, |topic| {
        caller.is_allowed_topic(broker, &topic.name, topic.topic_id)
    });
    let refused = refuse_produce(refused, DENIED, "writing to the topic is not allowed");
    without(request, refused, |it| &mut it.responses)
}

/// Judges what a request names. The partitions of a session are those that were judged when it was opened: it ends with
/// the ACLs that allowed them, and nobody else can use it.
pub(super) fn fetch(
    gate: &Gate,
    broker: &Broker,
    caller: Asker,
    mut request: FetchRequest,
) -> Verdict {
    let generation = caller.generation();
    let known = Arc::clone(&gate.fetch_session);
    let goes_on = request.session_id != 0 && request.session_epoch > 0;
    if goes_on && *known.lock() != (request.session_id, generation) {
        return whole(Err(ErrorCode::FetchSessionIdNotFound), request);
    }
    let refused = take_out(&mut request.topics, |topic| {
        caller.is_allowed_topic(broker, &topic.topic, topic.topic_id)
    });
    if !refused.is_empty() {
        // Without a session the client asks for everything each time, and hears each time what it may not read.
        (request.session_id, request.session_epoch) = (0, -1);
        request.forgotten_topics_data.clear();
    }
    let catalog = broker.catalog.clone();
    partly(request, move |response| {
        *known.lock() = (response.session_id, generation);
        if caller.generation() != generation {
            response.responses.iter_mut().for_each(|it| withhold(&catalog, &caller, it));
        }
        response.responses.extend(refused.into_iter().map(|topic| FetchTopicResponse {
            topic: topic.topic,
            topic_id: topic.topic_id,
            partitions: topic.partitions.iter().map(|it| unread(it.partition, DENIED)).collect(),
        }));
    })
}

/// Takes out what was read of a topic if the right to it was revoked while the request waited, or may have been.
fn withhold(catalog: &Catalog, caller: &Asker, topic: &mut FetchTopicResponse) {
    let by_id = catalog.get_by_id(TopicId::from_bytes(topic.topic_id.0));
    let name = by_id.as_ref().map_or(&topic.topic, |it| &it.name);
    if let Err(denied) = caller.attempt(caller.row).check(Resource::Topic, name) {
        let code = if denied.is_passing { ErrorCode::NotLeaderOrFollower } else { DENIED };
        topic.partitions.iter_mut().for_each(|it| *it = unread(it.partition_index, code));
    }
}

fn unread(partition_index: i32, code: ErrorCode) -> FetchPartitionResponse {
    FetchPartitionResponse { partition_index, high_watermark: -1, ..code.into() }
}

pub(super) fn metadata(
    broker: &Broker,
    caller: Asker,
    mut request: MetadataRequest,
    version: i16,
) -> Verdict {
    let creates = request.allow_auto_topic_creation && broker.settings.auto_create_topics;
    let creating = caller.attempt(row_of(ApiKey::CreateTopics));
    let is_allowed = |topic: &MetadataRequestTopic| match &topic.name {
        _ if topic.topic_id != Uuid::ZERO => caller.is_allowed_topic(broker, "", topic.topic_id),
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
    partly(request, move |response| {
        let name = |topic: &MetadataTopic| topic.name.clone().unwrap_or_default();
        let may_see = |topic: &MetadataTopic| caller.sees(Resource::Topic, &name(topic));
        let is_refused = |topic: &MetadataTopic| refused.iter().any(|it| it.name == topic.name);
        response.topics.retain(|topic| if asks_all { may_see(topic) } else { !is_refused(topic) });
        for topic in &mut response.topics {
            let name = name(topic);
            caller.limit_operations(Resource::Topic, &name, &mut topic.topic_authorized_operations);
        }
        cluster_operations(&caller, &mut response.cluster_authorized_operations);
        response.topics.extend(refused.drain(..).map(|topic| MetadataTopic {
            name: topic.name,
            topic_id: topic.topic_id,
            ..DENIED.into()
        }));
    })
}

/// If a client asks for all topics, the handler leaves out those that it may not describe, before it cuts a page.
pub(super) fn topic_partitions(
    caller: Asker,
    mut request: DescribeTopicPartitionsRequest,
) -> Verdict {
    let refused = take_out(&mut request.topics, |it| caller.is_allowed(Resource::Topic, &it.name));
    let denied = |name| DescribedTopic { name: Some(name), ..DENIED.into() };
    let refused: Vec<_> = refused.into_iter().map(|topic| denied(topic.name)).collect();
    // Without a name the request would ask for all.
    if request.topics.is_empty() && !refused.is_empty() {
        let response = DescribeTopicPartitionsResponse { topics: refused, ..Default::default() };
        return Verdict::Denied(response.into());
    }
    partly(request, move |response| {
        for topic in &mut response.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            caller.limit_operations(Resource::Topic, name, &mut topic.topic_authorized_operations);
        }
        response.topics.extend(refused);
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

pub(super) fn describe_cluster(caller: Asker, request: DescribeClusterRequest) -> Verdict {
    partly(request, move |response| {
        cluster_operations(&caller, &mut response.cluster_authorized_operations);
    })
}

pub(super) fn create(caller: Asker, mut request: CreateTopicsRequest) -> Verdict {
    let refused = take_out(&mut request.topics, |it| caller.is_allowed(Resource::Topic, &it.name));
    partly(request, move |response| {
        for topic in &mut response.topics {
            if !caller.may(Operation::DescribeConfigs, Resource::Topic, &topic.name) {
                topic.topic_config_error_code = DENIED;
                (topic.num_partitions, topic.replication_factor, topic.configs) = (-1, -1, None);
            }
        }
        response.topics.extend(refused.into_iter().map(|topic| CreatableTopicResult {
            name: topic.name,
            error_message: Some("creating the topic is not allowed".to_owned()),
            ..DENIED.into()
        }));
    })
}

pub(super) fn delete(broker: &Broker, caller: Asker, mut request: DeleteTopicsRequest) -> Verdict {
    let may = |name: &str| caller.is_allowed(Resource::Topic, name);
    let by_name = take_out(&mut request.topic_names, |name| may(name));
    let refused = take_out(&mut request.topics, |topic| match &topic.name {
        Some(name) => may(name),
        None => broker.cluster.topic_by_id(topic.topic_id).is_none_or(|it| may(&it.name)),
    });
    let denied = |name, topic_id| DeletableTopicResult {
        name,
        topic_id,
        error_code: DENIED,
        error_message: Some("deleting the topic is not allowed".to_owned()),
    };
    let refused = refused.into_iter().map(|topic| denied(topic.name, topic.topic_id));
    let by_name = by_name.into_iter().map(|name| denied(Some(name), Uuid::ZERO));
    without(request, refused.chain(by_name).collect(), |it| &mut it.responses)
}

pub(super) fn create_partitions(caller: Asker, mut request: CreatePartitionsRequest) -> Verdict {
    let refused = take_out(&mut request.topics, |it| caller.is_allowed(Resource::Topic, &it.name));
    let denied = |name| CreatePartitionsTopicResult { name, ..DENIED.into() };
    let refused = refused.into_iter().map(|topic| denied(topic.name));
    without(request, refused.collect(), |it| &mut it.results)
}

/// Takes out the resources whose settings the client may not use, and returns their results. `key` gives type and name.
fn refuse_configs<T>(
    caller: &Asker,
    resources: &mut Vec<T>,
    key: fn(&T) -> (i8, &str),
) -> Vec<AlterConfigsResourceResponse> {
    let mut refused = Vec::new();
    resources.retain(|resource| {
        let (resource_type, name) = key(resource);
        let right = match resource_type {
            resource_type::TOPIC => caller.require(Resource::Topic, name),
            resource_type::GROUP => caller.require(Resource::Group, name),
            _ => caller.require_cluster(),
        };
        let Err(code) = right else { return true };
        let resource_name = name.to_owned();
        refused.push(AlterConfigsResourceResponse { resource_type, resource_name, ..code.into() });
        false
    });
    refused
}

pub(super) fn describe_configs(caller: Asker, mut request: DescribeConfigsRequest) -> Verdict {
    let refused =
        refuse_configs(&caller, &mut request.resources, |it| (it.resource_type, &it.resource_name));
    let refused = refused.into_iter().map(|it| DescribeConfigsResult {
        resource_type: it.resource_type,
        resource_name: it.resource_name,
        ..it.error_code.into()
    });
    without(request, refused.collect(), |it| &mut it.results)
}

pub(super) fn alter_configs(caller: Asker, mut request: AlterConfigsRequest) -> Verdict {
    let refused =
        refuse_configs(&caller, &mut request.resources, |it| (it.resource_type, &it.resource_name));
    without(request, refused, |it| &mut it.responses)
}

pub(super) fn alter_some_configs(
    caller: Asker,
    mut request: IncrementalAlterConfigsRequest,
) -> Verdict {
    let refused =
        refuse_configs(&caller, &mut request.resources, |it| (it.resource_type, &it.resource_name));
    without(request, refused, |it| &mut it.responses)
}

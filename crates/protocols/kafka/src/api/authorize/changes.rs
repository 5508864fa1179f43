//! Writes what a request changes to the audit trail: an entry for each resource that it names, which the response ends.
//! Users, ACLs and quotas are recorded by their handlers, which know what a filter has matched.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use thetis_access::audit::{Entry, setting};
use thetis_access::rights::Effect;
use thetis_access::{Attempt, CLUSTER, Caller, Resource};
use thetis_catalog::TopicId;

use super::{Gate, Verdict, row_of};
use crate::api::configs::resource_type;
use crate::broker::Broker;
use crate::wire::{
    AlterConfigsResource, AlterConfigsResponse, ApiKey, ErrorCode, IncrementalAlterConfigsResponse,
    MetadataRequest, OffsetCommitRequest, Request, Response, Uuid,
};

/// Parts of a request that the detail of an entry shows.
const PARTS_SHOWN_MAX: usize = 64;

/// Commits from outside a group that are recorded for one connection. That is how tools reset offsets, but also how a consumer
/// that chooses its own partitions commits every few seconds.
const RESETS_RECORDED_MAX: usize = 10;

/// A resource, as both the request and its response name it.
type Key = (Resource, String);

/// Has the changes recorded that a verdict lets through. Denials are recorded where they are decided.
pub(super) fn recorded(gate: &Gate, broker: &Broker, caller: &Caller, verdict: Verdict) -> Verdict {
    let (request, amend) = match verdict {
        Verdict::Granted(request) => (request, None),
        Verdict::Partly(request, amend) => (request, Some(amend)),
        Verdict::Denied(_) => return verdict,
    };
    let entries = begin(gate, broker, caller.attempt(row_of(request.api())), &request);
    match amend {
        None if entries.is_empty() => Verdict::Granted(request),
        Some(amend) if entries.is_empty() => Verdict::Partly(request, amend),
        amend => Verdict::Partly(
            request,
            Box::new(move |response| {
                end(entries, response);
                amend.into_iter().for_each(|amend| amend(response));
            }),
        ),
    }
}

fn begin(
    gate: &Gate,
    broker: &Broker,
    attempt: Attempt<'_>,
    request: &Request,
) -> Vec<(Key, Entry)> {
    let changes = match request {
        Request::Metadata(it) => creations(broker, it),
        Request::OffsetCommit(it)
            if it.generation_id_or_member_epoch < 0
                && gate.resets.fetch_add(1, Ordering::Relaxed) < RESETS_RECORDED_MAX =>
        {
            vec![(group(&it.group_id), offsets(broker, it))]
        }
        _ if attempt.row.effect == Effect::Changes => changes(broker, request),
        _ => Vec::new(),
    };
    let begin = |(key, detail): (Key, String)| {
        let entry = attempt.change(key.0, &key.1).detail(detail);
        (key, entry)
    };
    changes.into_iter().map(begin).collect()
}

fn topic(name: &str) -> Key {
    (Resource::Topic, name.to_owned())
}

fn group(name: &str) -> Key {
    (Resource::Group, name.to_owned())
}

fn cluster() -> Key {
    (Resource::Cluster, CLUSTER.to_owned())
}

/// What has settings, by its number in the protocol.
fn configured(kind: i8, name: &str) -> Key {
    match kind {
        resource_type::TOPIC => topic(name),
        resource_type::GROUP => group(name),
        _ => (Resource::Cluster, name.to_owned()),
    }
}

fn listed(parts: impl Iterator<Item = String>) -> String {
    parts.take(PARTS_SHOWN_MAX).collect::<Vec<_>>().join(", ")
}

fn config(name: &str, value: Option<&String>) -> String {
    setting(name, value.map_or("", String::as_str))
}

fn altered(resource: &AlterConfigsResource) -> (Key, String) {
    let configs = resource.configs.iter().map(|it| {
        let verbs = ["set", "delete", "append", "subtract"];
        let verb = usize::try_from(it.config_operation).ok().and_then(|at| verbs.get(at));
        format!("{} {}", verb.unwrap_or(&"?"), config(&it.name, it.value.as_ref()))
    });
    (configured(resource.resource_type, &resource.resource_name), listed(configs))
}

fn offsets(broker: &Broker, request: &OffsetCommitRequest) -> String {
    listed(request.topics.iter().flat_map(|topic| {
        let by_id = broker.catalog.get_by_id(TopicId::from_bytes(topic.topic_id.0));
        let name = by_id.map_or_else(|| topic.name.clone(), |it| it.name.clone());
        let partitions = topic.partitions.iter();
        partitions
            .map(move |it| format!("{name}-{} at {}", it.partition_index, it.committed_offset))
    }))
}

/// The topics that a request for metadata would create.
fn creations(broker: &Broker, request: &MetadataRequest) -> Vec<(Key, String)> {
    let creates = request.allow_auto_topic_creation && broker.settings.auto_create_topics;
    let asked = request.topics.iter().filter(|_| creates).flatten();
    let names = asked.filter(|it| it.topic_id == Uuid::ZERO).filter_map(|it| it.name.as_ref());
    let new = names.filter(|name| broker.cluster.topic(name).is_none());
    new.map(|name| (topic(name), "create".to_owned())).collect()
}

/// The resources that a request changes, and how.
fn changes(broker: &Broker, request: &Request) -> Vec<(Key, String)> {
    match request {
        Request::CreateTopics(it) if !it.validate_only => {
            Vec::from_iter(it.topics.iter().map(|it| {
                let configs = it.configs.iter().map(|it| config(&it.name, it.value.as_ref()));
                let partitions = format!("partitions={}", it.num_partitions);
                (topic(&it.name), listed([partitions].into_iter().chain(configs)))
            }))
        }
        Request::DeleteTopics(it) => {
            let by_id = |id: Uuid| broker.catalog.get_by_id(TopicId::from_bytes(id.0));
            let others = it.topics.iter();
            let others = others.filter_map(|it| {
                it.name.clone().or_else(|| Some(by_id(it.topic_id)?.name.clone()))
            });
            let names = it.topic_names.iter().cloned().chain(others);
            names.map(|name| (topic(&name), String::new())).collect()
        }
        Request::CreatePartitions(it) if !it.validate_only => it
            .topics
            .iter()
            .map(|it| (topic(&it.name), format!("partitions={}", it.count)))
            .collect(),
        Request::DeleteRecords(it) => Vec::from_iter(it.topics.iter().map(|it| {
            let parts = it.partitions.iter();
            let parts =
                parts.map(|it| format!("partition {} before {}", it.partition_index, it.offset));
            (topic(&it.name), listed(parts))
        })),
        Request::AlterConfigs(it) if !it.validate_only => {
            Vec::from_iter(it.resources.iter().map(|it| {
                let configs = it.configs.iter().map(|it| config(&it.name, it.value.as_ref()));
                (configured(it.resource_type, &it.resource_name), listed(configs))
            }))
        }
        Request::IncrementalAlterConfigs(it) if !it.validate_only => {
            it.resources.iter().map(altered).collect()
        }
        Request::DeleteGroups(it) => {
            it.groups_names.iter().map(|it| (group(it), String::new())).collect()
        }
        Request::OffsetDelete(it) => {
            vec![(group(&it.group_id), listed(it.topics.iter().map(|it| it.name.clone())))]
        }
        Request::AlterShareGroupOffsets(it) => {
            vec![(group(&it.group_id), listed(it.topics.iter().map(|it| it.topic_name.clone())))]
        }
        Request::DeleteShareGroupOffsets(it) => {
            vec![(group(&it.group_id), listed(it.topics.iter().map(|it| it.topic_name.clone())))]
        }
        Request::UnregisterBroker(it) => vec![(cluster(), format!("node {}", it.broker_id))],
        Request::UpdateFeatures(it) if it.validate_only => Vec::new(),
        // These only validate, or their handlers record them.
        Request::CreateTopics(_)
        | Request::CreatePartitions(_)
        | Request::AlterConfigs(_)
        | Request::IncrementalAlterConfigs(_)
        | Request::CreateAcls(_)
        | Request::DeleteAcls(_)
        | Request::AlterClientQuotas(_)
        | Request::AlterUserScramCredentials(_) => Vec::new(),
        _ => vec![(cluster(), String::new())],
    }
}

fn end(entries: Vec<(Key, Entry)>, response: &Response) {
    let (of_all, own) = outcomes(response);
    let mut codes = HashMap::new();
    for (key, code) in own {
        // A resource that is named twice may have been changed once.
        let known = codes.entry(key).or_insert(code);
        if code == ErrorCode::None {
            *known = code;
        }
    }
    for (key, entry) in entries {
        match codes.get(&key).copied().unwrap_or(of_all) {
            ErrorCode::None => entry.end(None::<&str>),
            // To ask for a topic that cannot be created is no change.
            _ if response.api() == ApiKey::Metadata => entry.discard(),
            code => entry.end(Some(format_args!("{code:?}"))),
        }
    }
}

fn first_error(codes: impl IntoIterator<Item = ErrorCode>) -> ErrorCode {
    codes.into_iter().find(|code| *code != ErrorCode::None).unwrap_or_default()
}

/// The outcome for the resources that a response does not name, and those of the others.
fn outcomes(response: &Response) -> (ErrorCode, Vec<(Key, ErrorCode)>) {
    let own = match response {
        Response::Metadata(it) => Vec::from_iter(
            it.topics.iter().filter_map(|it| Some((topic(it.name.as_ref()?), it.error_code))),
        ),
        Response::CreateTopics(it) => {
            it.topics.iter().map(|it| (topic(&it.name), it.error_code)).collect()
        }
        Response::DeleteTopics(it) => Vec::from_iter(
            it.responses.iter().filter_map(|it| Some((topic(it.name.as_ref()?), it.error_code))),
        ),
        Response::CreatePartitions(it) => {
            it.results.iter().map(|it| (topic(&it.name), it.error_code)).collect()
        }
        Response::DeleteRecords(it) => Vec::from_iter(it.topics.iter().map(|it| {
            (topic(&it.name), first_error(it.partitions.iter().map(|it| it.error_code)))
        })),
        Response::AlterConfigs(AlterConfigsResponse { responses, .. })
        | Response::IncrementalAlterConfigs(IncrementalAlterConfigsResponse {
            responses, ..
        }) => {
            let all = responses.iter();
            all.map(|it| (configured(it.resource_type, &it.resource_name), it.error_code)).collect()
        }
        Response::DeleteGroups(it) => {
            it.results.iter().map(|it| (group(&it.group_id), it.error_code)).collect()
        }
        _ => return (outcome_of_all(response), Vec::new()),
    };
    (ErrorCode::UnknownServerError, own)
}

/// The first error in a response that is about one resource.
fn outcome_of_all(response: &Response) -> ErrorCode {
    macro_rules! of_partitions {
        ($topics:expr) => {
            first_error($topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code))
        };
    }
    let (whole, part) = match response {
        Response::OffsetCommit(it) => (ErrorCode::None, of_partitions!(it.topics)),
        Response::OffsetDelete(it) => (it.error_code, of_partitions!(it.topics)),
        Response::AlterShareGroupOffsets(it) => (it.error_code, of_partitions!(it.responses)),
        Response::DeleteShareGroupOffsets(it) => {
            (it.error_code, first_error(it.responses.iter().map(|it| it.error_code)))
        }
        Response::ElectLeaders(it) => {
            let parts = it.replica_election_results.iter().flat_map(|it| &it.partition_result);
            (it.error_code, first_error(parts.map(|it| it.error_code)))
        }
        Response::AlterPartitionReassignments(it) => (it.error_code, of_partitions!(it.responses)),
        Response::AlterReplicaLogDirs(it) => (ErrorCode::None, of_partitions!(it.results)),
        Response::WriteTxnMarkers(it) => {
            (ErrorCode::None, first_error(it.markers.iter().map(|it| of_partitions!(it.topics))))
        }
        Response::UpdateFeatures(it) => {
            (it.error_code, first_error(it.results.iter().map(|it| it.error_code)))
        }
        Response::UnregisterBroker(it) => (it.error_code, ErrorCode::None),
        _ => (ErrorCode::None, ErrorCode::None),
    };
    first_error([whole, part])
}

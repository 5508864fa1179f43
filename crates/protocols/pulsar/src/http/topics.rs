//! `/admin/v2/persistent/TENANT/NAMESPACE/TOPIC/...`: topics, their partitions, and what can be done with them.

pub(super) mod calls;

use std::sync::Arc;

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};
use thetis_access::{Caller, Operation, Resource};
use thetis_types::set_of;
use tokio::task::block_in_place;

use super::forward::ask;
use super::message::{AdminRequest, AdminResponse, AdminResult, Failure, topic_name};
use super::policies::{self, Owner, existing};
use super::{permissions, stats};
use crate::bounds;
use crate::error::Refused;
use crate::front::Front;
use crate::lookup;
use crate::names::TopicName;
use crate::permissions::Scope;
use crate::policies::Kind;
use crate::policies::table::MAX_SUBSCRIPTIONS;
use crate::rules;
use crate::wire::ServerError;

/// Parts of a path that name a topic: domain, tenant, namespace and its own name.
const NAME_PARTS: usize = 4;

pub(super) async fn act(
    front: &Arc<Front>,
    caller: &Caller,
    asked: AdminRequest<'_>,
) -> AdminResult {
    if asked.path.len() < NAME_PARTS
        || (asked.path.len() == NAME_PARTS && asked.path[3] == "partitioned")
    {
        return list(front, caller, &asked);
    }
    let (name, rest) = asked.path.split_at(NAME_PARTS);
    let renamed = policies::subscription_limit(rest);
    let rest = renamed.as_ref().map_or(rest, |it| &it[..]);
    let (name, asked) = (topic_name(name)?, asked.at(rest));
    if let (&Method::GET, ["partitions"]) = (&asked.method, rest) {
        let partitions =
            lookup::partitions_of(front, caller, &name, asked.says("checkAllowAutoCreation"))?;
        return Ok(AdminResponse::Is(json!({ "partitions": partitions, "deleted": false })));
    }
    front.topics.refresh(&name)?;
    front.policies.check_namespace(&name)?;
    match (&asked.method, rest) {
        (&Method::PUT, ["partitions"]) => {
            let said = asked.read()?;
            create(front, &name, Some(wanted_count(&said)?), &said["properties"])
        }
        (&Method::PUT, []) => create(front, &name, None, &asked.read().unwrap_or_default()),
        (&Method::POST, ["partitions"]) => grow(front, &name, wanted_count(&asked.read()?)?).await,
        (&Method::DELETE, [] | ["partitions"]) => delete(front, &name, asked.says("force")).await,
        // A topic has all its partitions from the start.
        (&Method::POST, ["createMissedPartitions"]) => {
            calls::each(front, &name).map(|_| AdminResponse::Done)
        }
        (method, ["permissions", role @ ..]) => {
            let topic = front.topics.topic_of(&name)?;
            let scope = Scope::topic(&topic)?;
            if method == Method::POST && front.settings.access.obeys_rules() {
                front.permissions.tie(&topic)?;
            }
            permissions::act(front, &scope, Some(&Scope::namespace(&name.namespace)), role, &asked)
        }
        _ if policies::is_policy(&asked) => {
            let name = front.topics.topic_of(&name)?;
            let topic = front.topics.get(&name)?.ok_or_else(|| Refused::topic(&name))?;
            policies::act(front, Owner::Topic(&topic, &name), &asked)
        }
        _ => of_partitions(front, &name, &asked).await,
    }
}

/// Has the owners of the partitions do a request, and puts their answers together.
async fn of_partitions(
    front: &Arc<Front>,
    name: &TopicName,
    asked: &AdminRequest<'_>,
) -> AdminResult {
    Ok(AdminResponse::Is(match (&asked.method, asked.path) {
        (&Method::GET, ["partitioned-stats"]) => {
            stats::of_topic(gather(front, name, &asked.at(&["stats"])).await?)
        }
        (&Method::GET, ["partitioned-internalStats"]) => {
            let all = gather(front, name, &asked.at(&["internalStats"])).await?;
            json!({ "metadata": { "partitions": all.len() }, "partitions": Value::from_iter(all) })
        }
        (&Method::GET, ["subscriptions"]) => {
            let all = gather(front, name, asked).await?;
            let names = all.iter().filter_map(|(_, names)| names.as_array()).flatten();
            json!(set_of(names.filter_map(Value::as_str)))
        }
        (&Method::GET, ["subscription", _, "properties"]) => {
            return properties(front, name, asked).await;
        }
        (&Method::GET, ["compaction"]) | (&Method::POST, ["terminate"]) => {
            gather(front, name, asked).await?.pop().unwrap_or_default().1
        }
        (&Method::POST, ["terminate", "partitions"]) => {
            let ids = gather(front, name, asked).await?.into_iter().enumerate();
            ids.map(|(index, (_, id))| (index.to_string(), id)).collect()
        }
        // These are about one partition: an id means nothing in the others.
        (&Method::GET, _)
        | (
            _,
            ["backlogSize"]
            | ["subscription", _, "resetcursor" | "expireMessages" | "analyzeBacklog"],
        ) => {
            return ask(front, name, asked).await;
        }
        _ => return change_all(front, name, asked).await,
    }))
}

/// The name and the answer of each partition.
async fn gather(
    front: &Arc<Front>,
    name: &TopicName,
    asked: &AdminRequest<'_>,
) -> Result<Vec<(String, Value)>, Failure> {
    let mut all = Vec::new();
    for partition in calls::each(front, name)? {
        if let AdminResponse::Is(value) = ask(front, &partition, asked).await? {
            all.push((partition.to_string(), value));
        }
    }
    Ok(all)
}

/// The properties of a subscription in the first partition that has it.
async fn properties(front: &Arc<Front>, name: &TopicName, asked: &AdminRequest<'_>) -> AdminResult {
    let mut answered = Err(Failure::nothing());
    for partition in calls::each(front, name)? {
        answered = ask(front, &partition, asked).await;
        if !answered.as_ref().is_err_and(|it| it.status == StatusCode::NOT_FOUND) {
            break;
        }
    }
    answered
}

/// Refuses a new subscription if a partition has as many as its policy allows. Not checked by the partition's leader, which
/// gets the same request for a new partition, and must give that all subscriptions of the others.
async fn check_subscriptions(
    front: &Arc<Front>,
    name: &TopicName,
    new: &str,
) -> Result<(), Failure> {
    let policies = front.policies.applied(name)?;
    if rules::limit(&policies, MAX_SUBSCRIPTIONS).is_none() {
        return Ok(());
    }
    for (_, names) in
        gather(front, name, &AdminRequest::plain(Method::GET, &["subscriptions"])).await?
    {
        let Some(names) = names.as_array().filter(|all| !all.iter().any(|it| it == new)) else {
            continue;
        };
        rules::check_room(&policies, MAX_SUBSCRIPTIONS, ServerError::NotAllowedError, || {
            names.len()
        })
        .map_err(|it| Failure::new(StatusCode::PRECONDITION_FAILED, it.message))?;
    }
    Ok(())
}

/// Changes each partition. A subscription that exists or is missing only in some of them is no failure, so a request that
/// failed halfway can be repeated.
async fn change_all(front: &Arc<Front>, name: &TopicName, asked: &AdminRequest<'_>) -> AdminResult {
    if let (&Method::PUT, ["subscription", of]) = (&asked.method, asked.path) {
        bounds::check_name("subscription", of)?;
        // One may be made before its topic is used.
        front.creator.create_if_missing(name)?;
        check_subscriptions(front, name, of).await?;
    }
    let mut outcome = Err(Failure::nothing());
    for partition in calls::each(front, name)? {
        match ask(front, &partition, asked).await {
            Err(it) if ![StatusCode::NOT_FOUND, StatusCode::CONFLICT].contains(&it.status) => {
                return Err(it);
            }
            answered => outcome = outcome.or(answered),
        }
    }
    outcome
}

/// The topics of a namespace; those with partitions, or those that are one.
fn list(front: &Front, caller: &Caller, asked: &AdminRequest<'_>) -> AdminResult {
    let [domain, tenant, namespace, rest @ ..] = asked.path else { return Err(Failure::nothing()) };
    let namespace = format!("{tenant}/{namespace}");
    existing(front, Kind::Namespace, &namespace)?;
    let is_persistent = *domain == "persistent";
    let is_its = |name: &TopicName| {
        name.namespace == namespace
            && name.is_persistent == is_persistent
            && caller.may(Operation::Describe, Resource::Topic, &name.stored())
    };
    let names = match rest {
        [] => front.topics.names(is_its),
        _ => front.topics.partitioned_names(is_its),
    };
    Ok(AdminResponse::Is(names.iter().map(ToString::to_string).collect()))
}

/// The number of partitions that a request names, by itself or with properties.
fn wanted_count(said: &Value) -> Result<u32, Failure> {
    let count = crate::policies::number(said.get("partitions").unwrap_or(said));
    let count = count.and_then(|count| u32::try_from(count).ok());
    count
        .ok_or_else(|| Failure::new(StatusCode::BAD_REQUEST, "the body is no number of partitions"))
}

fn create(
    front: &Front,
    name: &TopicName,
    partitions: Option<u32>,
    properties: &Value,
) -> AdminResult {
    let properties = policies::of_properties(front, properties)?;
    if front.creator.create(name, partitions)?.is_none() {
        return Err(Failure::new(StatusCode::CONFLICT, format!("there is a topic {name} already")));
    }
    let now_ms = front.catalog.environment().clock.wall_ms();
    front.policies.change(Kind::Topic, &name.to_string(), |all| {
        all.insert(stats::CREATED.to_owned(), now_ms.into());
        all.extend(properties.iter().cloned());
    })?;
    Ok(AdminResponse::Done)
}

async fn grow(front: &Arc<Front>, name: &TopicName, total: u32) -> AdminResult {
    if calls::each(front, name)?.contains(name) {
        return Err(Failure::new(StatusCode::CONFLICT, format!("{name} has no partitions")));
    }
    front.configurations.check_room(name, total)?;
    let have = front.topics.get(name)?.ok_or_else(|| Refused::topic(name))?.partition_count();
    // With the same number, it completes a request that failed halfway.
    let added = if total == have { 0..total } else { have..total };
    if total != have {
        block_in_place(|| front.catalog.add_partitions(&name.stored(), total))
            .map_err(Refused::from)?;
    }
    // The catalog only logs a failure of this. Here it can be told.
    calls::copy_subscriptions(front, name, added).await?;
    Ok(AdminResponse::Done)
}

async fn delete(front: &Arc<Front>, name: &TopicName, forces: bool) -> AdminResult {
    for partition in calls::each(front, name)? {
        if !forces && calls::is_used(front, &partition).await? {
            let reason =
                format!("{name} has producers or consumers; close them, or add ?force=true");
            return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
        }
    }
    delete_all(front, std::slice::from_ref(name))?;
    Ok(AdminResponse::Done)
}

/// Deletes topics, also those that are in use.
pub(super) fn delete_all(front: &Front, topics: &[TopicName]) -> Result<(), Refused> {
    topics
        .iter()
        .filter_map(|it| front.catalog.get(&it.stored()))
        .try_for_each(|it| it.check_unprotected("deleted"))?;
    for topic in topics {
        // This API shows ACLs as permissions, and revokes them, whichever protocol has made them.
        if let Ok(scope) = Scope::topic(topic)
            && !front.permissions.grants(&scope)?.is_empty()
        {
            front.permissions.tie(topic)?;
        }
    }
    let names: Vec<String> = topics.iter().map(TopicName::stored).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let outcomes = block_in_place(|| front.catalog.delete_all(&names));
    Ok(outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))?)
}

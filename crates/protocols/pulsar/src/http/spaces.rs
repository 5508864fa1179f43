//! `/admin/v2/clusters`, `tenants` and `namespaces`.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};
use thetis_access::{Caller, Operation, Resource};
use thetis_types::limits::TOPIC_NAME_BYTES_MAX;
use thetis_types::{map_of, set_of};

use super::message::{AdminRequest, AdminResponse, AdminResult, Failure, field};
use super::permissions;
use super::policies::{self, Owner, built_in, existing, renamed};
use super::topics;
use super::topics::calls::{self, Action};
use super::unload::{DESTINATION, check_bundle};
use crate::bounds;
use crate::front::Front;
use crate::names::TopicName;
use crate::permissions::{ADMINISTER, Grants, Scope};
use crate::policies::{CLUSTER, Kind, Policies};

pub(super) async fn act(
    front: &Arc<Front>,
    caller: &Caller,
    asked: &AdminRequest<'_>,
) -> AdminResult {
    let list = |kind, prefix: &str| Ok(AdminResponse::Is(json!(names(front, kind, prefix)?)));
    match asked.path {
        ["clusters"] => {
            let mut all = names(front, Kind::Cluster, "")?;
            all.remove(CLUSTER);
            all.insert(front.settings.cluster.clone());
            Ok(AdminResponse::Is(json!(all)))
        }
        ["namespaces", tenant, namespace, "topics"] => {
            topics_of(front, caller, &format!("{tenant}/{namespace}"), asked)
        }
        ["namespaces", tenant, rest @ ..] => {
            existing(front, Kind::Tenant, tenant)?;
            let [name, rest @ ..] = rest else {
                return list(Kind::Namespace, &format!("{tenant}/"));
            };
            namespace(front, tenant, checked(name)?, &asked.at(rest)).await
        }
        ["clusters", name] => cluster(front, checked(name)?, asked),
        ["tenants"] => list(Kind::Tenant, ""),
        ["tenants", name] => tenant(front, checked(name)?, asked),
        _ => Err(Failure::nothing()),
    }
}

/// Refuses a name with other characters than Pulsar allows. Names become prefixes in rules, so none may reach into another.
pub(super) fn checked(name: &str) -> Result<&str, Failure> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_=:.".contains(it);
    if name.chars().all(is_allowed) && !name.ends_with(':') {
        return Ok(name);
    }
    let reason = format!("{name:?} is not a valid name; use letters, digits and -_=.");
    Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason))
}

pub(super) fn names(front: &Front, kind: Kind, prefix: &str) -> Result<BTreeSet<String>, Failure> {
    let all = front.policies.owners(kind)?.into_iter().chain([built_in(kind).to_owned()]);
    Ok(set_of(all.filter(|name| name.starts_with(prefix))))
}

/// The object in the body of a request, which may have none.
fn body(asked: &AdminRequest<'_>) -> Result<Policies, Failure> {
    let said: Option<Policies> = if asked.body.is_empty() { None } else { asked.read()? };
    Ok(said.unwrap_or_default())
}

/// Creates a record with PUT, or changes it with POST.
fn save(front: &Front, kind: Kind, name: &str, method: &Method, said: &Policies) -> AdminResult {
    if method == Method::PUT {
        // It is a part of the names of topics.
        bounds::at_most("bytes in a name", name.len(), TOPIC_NAME_BYTES_MAX)?;
    }
    if method == Method::POST {
        existing(front, kind, name)?;
        front.policies.change(kind, name, |all| all.extend(said.clone()))?;
    } else if !front.policies.create(kind, name, said)? {
        let reason = format!("there is a {kind:?} {name} already");
        return Err(Failure::new(StatusCode::CONFLICT, reason));
    }
    Ok(AdminResponse::Done)
}

/// Refuses a new name beside the others with this prefix if the setting `limit` forbids so many.
pub(super) fn check_room(
    front: &Front,
    limit: &str,
    kind: Kind,
    prefix: &str,
    name: &str,
) -> Result<(), Failure> {
    let configuration = front.configurations.of_cluster()?;
    if configuration.get::<usize>(limit) == 0 {
        return Ok(());
    }
    let others = names(front, kind, prefix)?;
    let count = || if others.contains(name) { 0 } else { others.len() + 1 };
    let checked = configuration.check_limit(limit, count);
    checked.map_err(|it| Failure::new(StatusCode::PRECONDITION_FAILED, it.message))
}

/// Refuses to delete what is not empty, unless the request forces it and the setting `permit` allows that.
fn check_deletion(
    front: &Front,
    is_empty: bool,
    permit: &str,
    asked: &AdminRequest<'_>,
) -> Result<(), Failure> {
    if is_empty {
        Ok(())
    } else if !asked.says("force") {
        Err(Failure::new(StatusCode::CONFLICT, "it is not empty: delete what is in it first"))
    } else if front.configurations.of_cluster()?.get(permit) {
        Ok(())
    } else {
        Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, format!("{permit} is false")))
    }
}

fn cluster(front: &Front, name: &str, asked: &AdminRequest<'_>) -> AdminResult {
    match asked.method {
        Method::PUT | Method::POST => {
            save(front, Kind::Cluster, name, &asked.method, &body(asked)?)
        }
        Method::GET => Ok(AdminResponse::Is(existing(front, Kind::Cluster, name)?.into())),
        Method::DELETE => {
            existing(front, Kind::Cluster, name)?;
            front.policies.forget(Kind::Cluster, name)?;
            Ok(AdminResponse::Done)
        }
        _ => Err(Failure::nothing()),
    }
}

fn tenant(front: &Front, name: &str, asked: &AdminRequest<'_>) -> AdminResult {
    let scope = Scope::tenant(name);
    match asked.method {
        Method::PUT | Method::POST => {
            let mut said = body(asked)?;
            let roles: Vec<String> = field(&said.remove("adminRoles").unwrap_or_default())?;
            let grants = roles.into_iter().map(|role| (role, vec![ADMINISTER.to_owned()]));
            said.entry("allowedClusters").and_modify(|it| *it = renamed(front, it.take(), CLUSTER));
            check_room(front, "maxTenants", Kind::Tenant, "", name)?;
            save(front, Kind::Tenant, name, &asked.method, &said)?;
            front.permissions.grant_only(&scope, map_of(grants))?;
        }
        Method::GET => {
            let mut all = existing(front, Kind::Tenant, name)?;
            all.insert(
                "adminRoles".to_owned(),
                front.permissions.grants(&scope)?.into_keys().collect(),
            );
            let clusters = all.entry("allowedClusters").or_insert(json!([CLUSTER]));
            *clusters = renamed(front, clusters.take(), &front.settings.cluster);
            return Ok(AdminResponse::Is(all.into()));
        }
        Method::DELETE => {
            existing(front, Kind::Tenant, name)?;
            let namespaces = names(front, Kind::Namespace, &format!("{name}/"))?;
            check_deletion(front, namespaces.is_empty(), "forceDeleteTenantAllowed", asked)?;
            for namespace in namespaces {
                delete_namespace(front, &namespace, asked)?;
            }
            front.permissions.revoke_all(&scope, &front.catalog)?;
            front.policies.forget(Kind::Tenant, name)?;
        }
        _ => return Err(Failure::nothing()),
    }
    Ok(AdminResponse::Done)
}

async fn namespace(
    front: &Arc<Front>,
    tenant: &str,
    local: &str,
    asked: &AdminRequest<'_>,
) -> AdminResult {
    let name = &format!("{tenant}/{local}");
    if asked.method == Method::PUT && asked.path.is_empty() {
        check_room(front, "maxNamespacesPerTenant", Kind::Namespace, &format!("{tenant}/"), name)?;
        return create_namespace(front, name, &body(asked)?.into());
    }
    let (mut known, scope) = (existing(front, Kind::Namespace, name)?, Scope::namespace(name));
    let clusters = known.entry("replication").or_insert(json!([CLUSTER])).clone();
    let action = match (&asked.method, asked.path) {
        (&Method::GET, []) => {
            let mut all = policies::to_document(front, &known);
            all["auth_policies"]["namespace_auth"] = json!(front.permissions.grants(&scope)?);
            return Ok(AdminResponse::Is(all));
        }
        (&Method::GET, ["replication"]) => {
            return Ok(AdminResponse::Is(renamed(front, clusters, &front.settings.cluster)));
        }
        (&Method::DELETE, []) => return delete_namespace(front, name, asked),
        (method, ["permissions", role @ ..])
            if role.len() == usize::from(method != Method::GET) =>
        {
            return permissions::act(front, &scope, None, role, asked);
        }
        (&Method::PUT, ["unload"]) => Action::Unload(asked.parameter(DESTINATION)),
        (&Method::PUT, [bundle, "unload"]) => {
            check_bundle(bundle)?;
            Action::Unload(asked.parameter(DESTINATION))
        }
        (&Method::POST, ["clearBacklog"]) => Action::ClearBacklogs,
        (&Method::POST, ["clearBacklog", of]) => Action::ClearBacklog(of),
        (&Method::POST, ["unsubscribe", of]) => Action::Unsubscribe(of),
        _ => return policies::act(front, Owner::Namespace(name), asked),
    };
    front.topics.refresh_all()?;
    for partition in front.topics.names(|it| it.namespace == *name) {
        match calls::apply(front, &partition, action).await {
            Err(failure) if failure.status != StatusCode::NOT_FOUND => return Err(failure),
            _ => {}
        }
    }
    Ok(AdminResponse::Done)
}

fn create_namespace(front: &Front, name: &str, said: &Value) -> AdminResult {
    let auth = &said["auth_policies"];
    let mut all: Vec<(_, Grants)> = vec![(Scope::namespace(name), field(&auth["namespace_auth"])?)];
    let mut topics = Vec::new();
    for (topic, grants) in field::<Policies>(&auth["destination_auth"])? {
        let foreign = || Failure::new(StatusCode::BAD_REQUEST, format!("{topic} is not in {name}"));
        let topic =
            TopicName::parse(&topic).filter(|it| it.namespace == name).ok_or_else(foreign)?;
        let topic = front.topics.topic_of(&topic)?;
        all.push((Scope::topic(&topic)?, field(&grants)?));
        topics.push(topic);
    }
    // A bad request leaves nothing behind.
    all.iter().try_for_each(|(scope, grants)| scope.changes(grants).map(drop))?;
    save(front, Kind::Namespace, name, &Method::PUT, &policies::of_document(front, said)?)?;
    topics.iter().try_for_each(|topic| front.permissions.tie(topic))?;
    all.iter().try_for_each(|(scope, grants)| permissions::grant(front, scope, grants))?;
    Ok(AdminResponse::Done)
}

fn delete_namespace(front: &Front, name: &str, asked: &AdminRequest<'_>) -> AdminResult {
    front.topics.refresh_all()?;
    let topics = front.topics.counts(|topic| topic.namespace == name);
    check_deletion(front, topics.is_empty(), "forceDeleteNamespaceAllowed", asked)?;
    topics::delete_all(front, &Vec::from_iter(topics.into_iter().map(|(topic, _)| topic)))?;
    front.permissions.revoke_all(&Scope::namespace(name), &front.catalog)?;
    front.policies.forget(Kind::Namespace, name)?;
    Ok(AdminResponse::Done)
}

/// The topics and partitions of a namespace that the caller may know of.
fn topics_of(
    front: &Front,
    caller: &Caller,
    namespace: &str,
    asked: &AdminRequest<'_>,
) -> AdminResult {
    existing(front, Kind::Namespace, namespace)?;
    let is_its = |name: &TopicName| {
        let is_wanted = match asked.parameter("mode") {
            Some("ALL") => true,
            Some("NON_PERSISTENT") => !name.is_persistent,
            _ => name.is_persistent,
        };
        name.namespace == namespace
            && is_wanted
            && caller.may(Operation::Describe, Resource::Topic, &name.stored())
    };
    Ok(AdminResponse::Is(front.topics.names(is_its).iter().map(ToString::to_string).collect()))
}

//! Tenants and namespaces for `thetis apply` and `thetis export`, with the checks of Pulsar's own routes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use thetis_catalog::{RetentionPolicies as _, Topic};
use thetis_report::{Failure, SpacePolicies, Spaces};
use thetis_types::limits::TOPIC_NAME_BYTES_MAX;
use thetis_types::spelling::nearest;
use thetis_types::{map_of, set_of};

use super::{message, policies, spaces};
use crate::error::Refused;
use crate::front::Front;
use crate::names::{DEFAULT_NAMESPACE, TopicName};
use crate::policies::settings::{change_setting, show_settings};
use crate::policies::table::{self, POLICIES};
use crate::policies::{Kind, Policies, put, unconfirmed};
use crate::reload;
use crate::retention::{AllPolicies, IN_SETTINGS, RETENTION};

fn failure(cause: impl Into<message::Failure>) -> Failure {
    let message::Failure { status, reason } = cause.into();
    if status.is_client_error() { Failure::Invalid(reason) } else { Failure::Unknown(reason) }
}

fn unreadable(refused: Refused) -> Failure {
    Failure::Unavailable(refused.message)
}

/// Policies that a topic has as settings.
const AS_SETTINGS: [&str; 2] = [RETENTION, table::MAX_MESSAGE_SIZE];

/// The stored policies that are in effect, and that this release would accept.
fn settable(kind: Kind, stored: &Policies) -> SpacePolicies {
    let idle = unconfirmed(stored);
    let checked = stored.iter().filter_map(|(name, value)| {
        let (policy, key) = table::find(name).filter(|_| !idle.contains(&name.as_str()))?;
        let value = policy.check(kind, key, value).ok()?;
        (policy.stored_name(kind, key) == *name).then(|| (name.clone(), value))
    });
    map_of(checked.filter(|(name, _)| kind != Kind::Topic || !AS_SETTINGS.contains(&&name[..])))
}

fn find_policy(kind: Kind, name: &str) -> Result<(&'static table::Policy, Option<&str>), Failure> {
    if kind == Kind::Topic && AS_SETTINGS.contains(&name) {
        let remedy = "write retention.ms, retention.bytes or max.message.bytes under settings";
        return Err(Failure::Invalid(format!("a topic has {name} as settings; {remedy}")));
    }
    table::find(name).ok_or_else(|| {
        let name = &name[..name.floor_char_boundary(TOPIC_NAME_BYTES_MAX)];
        let remedy = match nearest(name, POLICIES.iter().map(|it| it.names()[0])) {
            Some(meant) => format!("did you mean {meant}?"),
            None => "docs/protocols/pulsar-admin.md lists all".to_owned(),
        };
        Failure::Invalid(format!("there is no policy {name:?}; {remedy}"))
    })
}

fn name_of(topic: &str) -> Result<TopicName, Failure> {
    TopicName::of_stored(topic).ok_or_else(|| {
        Failure::Invalid(format!("Pulsar cannot name {topic}; write NAME or TENANT/NAMESPACE/NAME"))
    })
}

/// Refuses a name that no tenant, no namespace and no topic in a namespace can have.
///
/// # Errors
/// Why not.
pub fn check_name(name: &str) -> Result<(), Failure> {
    crate::bounds::at_most("bytes in a name", name.len(), TOPIC_NAME_BYTES_MAX).map_err(failure)?;
    let space =
        if name.matches('/').count() > 1 { name_of(name)?.namespace } else { name.to_owned() };
    space.split('/').try_for_each(|part| spaces::checked(part).map(drop).map_err(failure))
}

/// [`Spaces::check_policy`] or [`Spaces::check_topic_policy`], as far as that needs no node.
///
/// # Errors
/// Every node would refuse it.
pub fn check_policy(
    is_of_topic: bool,
    name: &str,
    value: &Value,
) -> Result<SpacePolicies, Failure> {
    let kind = if is_of_topic { Kind::Topic } else { Kind::Namespace };
    let (policy, key) = find_policy(kind, name)?;
    match policy.lists_clusters() {
        // Only a node knows the name of its cluster.
        true => Ok(SpacePolicies::new()),
        false => {
            policies::parts(kind, policy, key, value).map(BTreeMap::from_iter).map_err(failure)
        }
    }
}

/// The topic that has the policies of this owner; none for a partition.
fn topic_named(front: &Front, owner: &str) -> Option<Arc<Topic>> {
    front.catalog.get(&TopicName::parse(owner)?.stored())
}

impl Spaces for Front {
    fn all(&self) -> Result<BTreeMap<String, SpacePolicies>, Failure> {
        let mut names = self.policies.owners(Kind::Tenant).map_err(unreadable)?;
        names.extend([policies::built_in(Kind::Tenant), DEFAULT_NAMESPACE].map(str::to_owned));
        let mut all = map_of(names.into_iter().map(|it| (it, SpacePolicies::new())));
        for (name, stored) in self.policies.all(Kind::Namespace).map_err(unreadable)? {
            all.insert(name, settable(Kind::Namespace, &stored));
        }
        Ok(all)
    }

    fn other_policies(&self) -> Result<Vec<String>, Failure> {
        let mut others = Vec::new();
        for kind in [Kind::Namespace, Kind::Topic] {
            for (owner, stored) in self.policies.all(kind).map_err(unreadable)? {
                let is_listed = kind == Kind::Namespace || topic_named(self, &owner).is_some();
                let mut listed = if is_listed { settable(kind, &stored) } else { BTreeMap::new() };
                listed.extend(
                    stored
                        .get(IN_SETTINGS)
                        .filter(|it| stored.get(RETENTION) == Some(it))
                        .map(|it| (RETENTION.to_owned(), it.clone())),
                );
                let is_other =
                    |it: &&String| table::find(it).is_some() && !listed.contains_key(*it);
                let names = stored.keys().filter(is_other);
                others.extend(names.map(|name| format!("the policy {name} of {owner}")));
            }
        }
        Ok(others)
    }

    fn topics_keeping_backlog(&self) -> Result<BTreeSet<String>, Failure> {
        let (policies, topics) =
            (AllPolicies::read(self).map_err(unreadable)?, self.topics.catalog.list());
        Ok(set_of(
            topics.iter().filter(|it| policies.of(it).keeps_backlog).map(|it| it.name.clone()),
        ))
    }

    fn keep_backlog(&self, topic: &str) -> Result<(), Failure> {
        let invalid =
            || Failure::Invalid(format!("Pulsar cannot name {topic}; leave keeps_backlog out"));
        let owner = TopicName::of_stored(topic).ok_or_else(invalid)?.to_string();
        let mark = |all: &mut Policies| put(all, IN_SETTINGS, Some(json!({})));
        self.policies.change(Kind::Topic, &owner, mark).map_err(failure)?;
        reload::announce(self, Kind::Topic, &owner);
        Ok(())
    }

    fn check_name(&self, space: &str) -> Result<(), Failure> {
        check_name(space)
    }

    fn check_policy(&self, name: &str, value: &Value) -> Result<SpacePolicies, Failure> {
        let (policy, key) = find_policy(Kind::Namespace, name)?;
        let checked = policies::checked(self, Kind::Namespace, policy, key, value);
        checked.map(BTreeMap::from_iter).map_err(failure)
    }

    fn topic_policies(&self) -> Result<BTreeMap<String, SpacePolicies>, Failure> {
        let of_topic = |(owner, mut stored): (String, Policies)| {
            let topic = topic_named(self, &owner)?;
            show_settings(&topic, &mut stored);
            Some((topic.name.clone(), settable(Kind::Topic, &stored)))
        };
        let all = self.policies.all(Kind::Topic).map_err(unreadable)?;
        Ok(map_of(all.into_iter().filter_map(of_topic)))
    }

    fn check_topic_policy(
        &self,
        topic: &str,
        name: &str,
        value: &Value,
    ) -> Result<SpacePolicies, Failure> {
        name_of(topic)?;
        let (policy, key) = find_policy(Kind::Topic, name)?;
        let checked = policies::checked(self, Kind::Topic, policy, key, value);
        checked.map(BTreeMap::from_iter).map_err(failure)
    }

    fn change_topic(
        &self,
        topic: &str,
        changes: &[(String, Option<Value>)],
    ) -> Result<(), Failure> {
        let (name, gone) =
            (name_of(topic)?, || Failure::Conflict(format!("{topic} was just deleted")));
        let topic = self.catalog.get(topic).ok_or_else(gone)?;
        for (policy, value) in changes {
            change_setting(&self.policies, &topic, &name, policy, value.as_ref())
                .map_err(failure)?;
        }
        let change = |all: &mut Policies| {
            changes.iter().for_each(|(name, value)| put(all, name, value.clone()));
        };
        self.policies.change(Kind::Topic, &name.to_string(), change).map_err(failure)?;
        reload::announce(self, Kind::Topic, &name.to_string());
        Ok(())
    }

    fn change(&self, space: &str, changes: &[(String, Option<Value>)]) -> Result<(), Failure> {
        let kind = Kind::of_space(space);
        let (limit, prefix) = match space.split_once('/') {
            Some((tenant, _)) => ("maxNamespacesPerTenant", format!("{tenant}/")),
            None => ("maxTenants", String::new()),
        };
        spaces::check_room(self, limit, kind, &prefix, space).map_err(failure)?;
        let change = |all: &mut Policies| {
            changes.iter().for_each(|(name, value)| put(all, name, value.clone()));
        };
        self.policies.change(kind, space, change).map_err(failure)?;
        reload::announce(self, kind, space);
        Ok(())
    }

    fn delete(&self, space: &str) -> Result<(), Failure> {
        self.topics.refresh_all().map_err(unreadable)?;
        let inner = spaces::names(self, Kind::Namespace, &format!("{space}/")).map_err(failure)?;
        if !inner.is_empty() || !self.topics.counts(|it| it.namespace == space).is_empty() {
            return Err(Failure::Conflict(format!("{space} is no longer empty")));
        }
        self.policies.forget(Kind::of_space(space), space).map_err(failure)
    }
}

//! Tenants and namespaces for `thetis apply` and `thetis export`, with the checks of Pulsar's own routes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use thetis_catalog::RetentionPolicies as _;
use thetis_report::{Failure, SpacePolicies, Spaces};
use thetis_types::limits::TOPIC_NAME_BYTES_MAX;
use thetis_types::spelling::nearest;
use thetis_types::{map_of, set_of};

use super::{message, policies, spaces};
use crate::error::Refused;
use crate::front::Front;
use crate::names::{DEFAULT_NAMESPACE, TopicName};
use crate::policies::table::{self, POLICIES};
use crate::policies::{Kind, Policies, put, unconfirmed};
use crate::reload;
use crate::retention::{AllPolicies, IN_SETTINGS};

fn failure(cause: impl Into<message::Failure>) -> Failure {
    let message::Failure { status, reason } = cause.into();
    if status.is_client_error() { Failure::Invalid(reason) } else { Failure::Unknown(reason) }
}

fn unreadable(refused: Refused) -> Failure {
    Failure::Unavailable(refused.message)
}

/// The stored policies of a namespace that are in effect, and that this release would accept.
fn settable(stored: &Policies) -> SpacePolicies {
    let idle = unconfirmed(stored);
    let checked = stored.iter().filter_map(|(name, value)| {
        let (policy, key) = table::find(name).filter(|_| !idle.contains(&name.as_str()))?;
        let value = policy.check(Kind::Namespace, key, value).ok()?;
        (policy.stored_name(Kind::Namespace, key) == *name).then(|| (name.clone(), value))
    });
    map_of(checked)
}

impl Spaces for Front {
    fn all(&self) -> Result<BTreeMap<String, SpacePolicies>, Failure> {
        let mut names = self.policies.owners(Kind::Tenant).map_err(unreadable)?;
        names.extend([policies::built_in(Kind::Tenant), DEFAULT_NAMESPACE].map(str::to_owned));
        let mut all = map_of(names.into_iter().map(|it| (it, SpacePolicies::new())));
        for (name, stored) in self.policies.all(Kind::Namespace).map_err(unreadable)? {
            all.insert(name, settable(&stored));
        }
        Ok(all)
    }

    fn other_policies(&self) -> Result<Vec<String>, Failure> {
        let mut others = Vec::new();
        for kind in [Kind::Namespace, Kind::Topic] {
            for (owner, stored) in self.policies.all(kind).map_err(unreadable)? {
                let listed = if kind == Kind::Topic { BTreeMap::new() } else { settable(&stored) };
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
        crate::bounds::at_most("bytes in a name", space.len(), TOPIC_NAME_BYTES_MAX)
            .map_err(failure)?;
        space.split('/').try_for_each(|part| spaces::checked(part).map(drop).map_err(failure))
    }

    fn check_policy(&self, name: &str, value: &Value) -> Result<SpacePolicies, Failure> {
        let Some((policy, key)) = table::find(name) else {
            let name = &name[..name.floor_char_boundary(TOPIC_NAME_BYTES_MAX)];
            let remedy = match nearest(name, POLICIES.iter().map(|it| it.names()[0])) {
                Some(meant) => format!("did you mean {meant}?"),
                None => "docs/protocols/pulsar-admin.md lists all".to_owned(),
            };
            return Err(Failure::Invalid(format!("there is no policy {name:?}; {remedy}")));
        };
        let checked = policies::checked(self, Kind::Namespace, policy, key, value);
        checked.map(BTreeMap::from_iter).map_err(failure)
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

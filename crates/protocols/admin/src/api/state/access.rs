//! The users, ACLs and quotas of a state.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use thetis_access::{
    ANY_NAME, CLUSTER, Change, Credential, Entity, Limit, Mechanism, NAME_BYTES_MAX, Operation,
    Pattern, Permission, Quotas, Resource, Rule, Rules, Users, Who,
};
use thetis_catalog::topic_of_name;
use thetis_types::{map_of, quantity, set_of};

use super::plan::{Plan, Problems, Refusal, Stage, Work};
use super::topics::{SIZE_UNITS, typed, with_unit};
use super::{AclEntry, Pruned, QuotaEntry, State, StateExport, UserEntry, check_cluster};
use crate::Backend;
use crate::api::topics::stored_name;
use crate::api::users::PASSWORD_CHARS_MAX;
use crate::api::{Error, acls, quotas};

/// Users in a state. Each costs milliseconds of hashing.
const USERS_MAX: usize = 2_000;

type Rates = BTreeMap<String, f64>;

impl AclEntry {
    fn rules(&self) -> impl Iterator<Item = Rule> {
        let name = match (self.resource, self.name.as_deref()) {
            (Resource::Cluster, None) => CLUSTER,
            (Resource::Topic, Some(name)) => stored_name(name),
            (_, name) => name.unwrap_or_default(),
        };
        self.operations.iter().map(move |operation| Rule {
            resource: self.resource,
            pattern: self.pattern.unwrap_or(Pattern::Literal),
            name: name.to_owned(),
            principal: self.principal.clone(),
            host: self.host.as_deref().unwrap_or(ANY_NAME).to_owned(),
            operation: *operation,
            permission: self.permission.unwrap_or(Permission::Allow),
        })
    }

    fn without_operation(rule: Rule) -> AclEntry {
        AclEntry {
            principal: rule.principal,
            resource: rule.resource,
            name: (rule.resource != Resource::Cluster).then_some(rule.name),
            pattern: Some(rule.pattern).filter(|it| *it != Pattern::Literal),
            host: Some(rule.host).filter(|it| it != ANY_NAME),
            permission: Some(rule.permission).filter(|it| *it != Permission::Allow),
            operations: Vec::new(),
        }
    }
}

impl QuotaEntry {
    fn entity(&self) -> Result<Entity, Error> {
        let user = self.user.as_deref().map(|it| it.strip_prefix("User:").unwrap_or(it));
        quotas::entity(user.map(str::to_owned), self.client_id.clone())
    }

    fn rates(&self) -> Result<Rates, Refusal> {
        let rate = |(name, value): (&String, &Value)| {
            let refuse = |why: String| Refusal::of(format!("limits.{name}"), why);
            let limit = limit_of(name).ok_or_else(|| {
                let all = Limit::ALL.map(Limit::name).join(", ");
                refuse(format!("there is no limit {name:?}; use {all}"))
            })?;
            let text = typed(value);
            let rate = match text.parse() {
                // 500.000 may be meant as half a million.
                Ok(rate)
                    if !is_bytes(name) || text.split_once('.').is_none_or(|it| it.1.len() != 3) =>
                {
                    rate
                }
                _ if is_bytes(name) => {
                    quantity::bytes(&text).map_err(|why| refuse(format!("{name}: {why}")))? as f64
                }
                _ => return Err(refuse(format!("{name} is {value}; write a number"))),
            };
            Change::SetQuota(self.entity()?, limit, rate).check().map_err(refuse)?;
            Ok((name.clone(), rate))
        };
        self.limits.iter().map(rate).collect()
    }
}

fn limit_of(name: &str) -> Option<Limit> {
    Limit::ALL.into_iter().find(|it| it.name() == name)
}

fn is_bytes(limit: &str) -> bool {
    limit.ends_with("_byte_rate")
}

fn shown_rate(limit: &str, rate: f64) -> String {
    let bytes = rate.to_string().parse().ok().filter(|_| is_bytes(limit));
    bytes.map_or_else(|| rate.to_string(), |it| with_unit(it, SIZE_UNITS))
}

fn quota_name(entity: &Entity) -> String {
    let parts = [("user", &entity.user), ("client id", &entity.client_id)];
    let parts = parts.into_iter().filter_map(|(kind, who)| match who.as_ref()? {
        Who::Default => Some(format!("default {kind}")),
        Who::Named(name) => Some(format!("{kind} {name}")),
    });
    Vec::from_iter(parts).join(", ")
}

pub(super) fn export(
    Backend { access, .. }: &Backend,
    into: &mut StateExport,
) -> Result<(), Error> {
    access.read().map_err(Error::unavailable)?;
    let present = access.state();
    for name in present.users.keys().filter(|it| !access.is_admin(it)) {
        into.state.user.push(UserEntry { name: name.clone(), password: None, password_file: None });
    }
    let mut acls = BTreeMap::<_, Vec<_>>::new();
    for rule in present.rules.iter() {
        // A cluster like this one would refuse the others.
        if access.obeys_rules()
            && acls::check_new(rule).is_ok()
            && access.check_spelling(rule).is_ok()
            && rule.meant_group().is_none()
        {
            acls.entry(AclEntry::without_operation(rule.clone())).or_default().push(rule.operation);
        } else {
            into.omitted.push(format!("an ACL that has no effect here: {rule}"));
        }
    }
    into.state.acl.extend(acls.into_iter().map(|(it, operations)| AclEntry { operations, ..it }));
    for (entity, limits) in &present.quotas {
        let quotas::Quota { user, client_id, .. } = quotas::quota(entity, limits);
        let limits =
            limits.iter().map(|(it, rate)| (it.name().into(), shown_rate(it.name(), *rate).into()));
        into.state.quota.push(QuotaEntry { user, client_id, limits: map_of(limits) });
    }
    Ok(())
}

/// The users, rules and quotas of a state, each in one spelling.
pub(super) fn meaning(state: &State) -> impl Iterator<Item = Value> {
    let users = state.user.iter().map(|it| json!(["user", it]));
    let rules = state.acl.iter().flat_map(AclEntry::rules).map(|it| json!(["acl", it.to_string()]));
    let quotas = state.quota.iter().map(|it| {
        let user = it.user.as_deref().map(|it| it.strip_prefix("User:").unwrap_or(it));
        json!(["quota", user, it.client_id, it.rates().ok()])
    });
    users.chain(rules).chain(quotas)
}

pub(super) fn check(state: &State, problems: &mut Problems) {
    let (mut users, mut rules, mut entities) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    problems.each("user", &state.user, |UserEntry { name, password, .. }| {
        let password_chars = password.as_ref().map_or(1, |it| it.chars().count());
        let why = if !users.insert(name) {
            return Err(Refusal::twice("name", format!("user {name}")));
        } else if users.len() == USERS_MAX + 1 {
            format!("a state has at most {USERS_MAX} users; split it")
        } else if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            format!("a name has 1 to {NAME_BYTES_MAX} bytes, not {}", name.len())
        } else if !(1..=PASSWORD_CHARS_MAX).contains(&password_chars) {
            format!("the password of {name} must have 1 to {PASSWORD_CHARS_MAX} characters")
        } else {
            return Ok(());
        };
        Err(Refusal::of("name", why))
    });
    let listed = listed_topics(state);
    problems.each("acl", &state.acl, |entry| {
        if entry.operations.is_empty() {
            return Err(Refusal::of("operations", "an ACL needs at least one operation"));
        }
        entry.rules().try_for_each(|rule| {
            acls::check_new(&rule)?;
            if (rule.pattern, rule.permission) == (Pattern::Prefixed, Permission::Allow) {
                let written = entry.name.as_deref().unwrap_or_default();
                acls::check_allowed_prefix(written).map_err(|why| Refusal::of("name", why))?;
            }
            if rule.permission == Permission::Deny {
                let spelled =
                    rule.check_spelling(&|name| topic_of_name(name, |it| listed.contains(it)));
                spelled.map_err(|why| Refusal::of("name", why))?;
            }
            rules.replace(rule).map_or(Ok(()), |it| Err(Refusal::twice("", format!("ACL {it}"))))
        })
    });
    problems.each("quota", &state.quota, |entry| {
        if let Some(entity) = entities.replace(entry.entity()?) {
            return Err(Refusal::twice("", format!("the quota of {}", quota_name(&entity))));
        }
        match entry.rates()?.is_empty() {
            true => Err(Refusal::of("limits", "a quota needs at least one limit")),
            false => Ok(()),
        }
    });
}

pub(super) fn plan(plan: &mut Plan<'_>, state: &State) -> Result<(), Error> {
    let (access, caller) = (&plan.backend.access, plan.attempt.caller);
    // Other callers are refused before anything is compared.
    if caller.may_all(Operation::Describe) || caller.may_all(Operation::DescribeConfigs) {
        access.read().map_err(Error::unavailable)?;
    }
    let present = access.state();
    plan_users(plan, &state.user, &present.users);
    plan_acls(plan, state, &present.rules);
    plan_quotas(plan, &state.quota, &present.quotas);
    Ok(())
}

fn plan_users(plan: &mut Plan<'_>, entries: &[UserEntry], present: &Users) {
    let Backend { access, catalog, .. } = plan.backend;
    plan.each("user", entries, |plan, UserEntry { name, password, .. }| {
        let known = present.get(name);
        if known.is_some() && password.is_none() {
            return Ok(check_cluster(plan.attempt, Operation::Describe)?);
        }
        // Also if nothing changes: the plan tells whether a password is right.
        check_cluster(plan.attempt, Operation::Alter)?;
        if access.is_admin(name) {
            let why = format!("{name} is the user of access.admin_file; leave it out");
            return Err(Refusal::of("name", why));
        }
        let secret = password.clone().unwrap_or_else(|| access.nonce());
        let is_current =
            |it: &_| known.and_then(|all| all.get(it)).is_some_and(|it| it.accepts(&secret));
        let changes =
            Vec::from_iter(Mechanism::ALL.into_iter().filter(|it| !is_current(it)).map(|it| {
                let credential = Credential::new(it, &secret, &*catalog.environment().entropy);
                Change::AddCredential(name.clone(), credential)
            }));
        let (stage, action, detail) = match (known, password) {
            _ if changes.is_empty() => return Ok(()),
            (Some(_), _) => (Stage::ChangePassword, "update", "password: changed"),
            (None, Some(_)) => (Stage::CreateUser, "create", "password: set"),
            (None, None) => (Stage::CreateUser, "create", "password: none, so it cannot log in"),
        };
        plan.add(stage, action, name, vec![detail.to_owned()], Work::Access(changes));
        Ok(())
    });
    plan.prune("user", Pruned::Users, |plan| {
        check_cluster(plan.attempt, Operation::Describe)?;
        let listed = set_of(entries.iter().map(|it| &it.name));
        for (name, credentials) in present.iter().filter(|(name, _)| !listed.contains(name)) {
            if name == plan.attempt.caller.user() {
                plan.keep(name, "it is your own login");
                continue;
            }
            check_cluster(plan.attempt, Operation::Alter)?;
            let changes = credentials.keys().map(|it| Change::RemoveCredential(name.clone(), *it));
            plan.add(
                Stage::DeleteUser,
                "delete",
                name,
                Vec::new(),
                Work::Access(changes.collect()),
            );
        }
        Ok(())
    });
}

fn listed_topics(state: &State) -> BTreeSet<&str> {
    set_of(state.topic.iter().map(|it| stored_name(&it.name)))
}

fn plan_acls(plan: &mut Plan<'_>, state: &State, present: &Rules) {
    let (entries, catalog) = (&state.acl, &plan.backend.catalog);
    let listed = listed_topics(state);
    // The topics of the state count too, though they are created later.
    let topic_of =
        |name: &str| topic_of_name(name, |it| listed.contains(it) || catalog.get(it).is_some());
    plan.each("acl", entries, |plan, entry| {
        check_cluster(plan.attempt, Operation::Describe)?;
        acls::check_enforced(plan.backend)?;
        for rule in entry.rules() {
            // The deletion of a topic may revoke its ACLs.
            if present.contains(&rule) && !plan.deleted_topics.contains(&rule.name) {
                continue;
            }
            check_cluster(plan.attempt, Operation::Alter)?;
            rule.check_spelling(&topic_of).map_err(|why| Refusal::of("name", why))?;
            plan.backend.access.check_enforceable(&rule).map_err(Error::from)?;
            let denies = rule.permission == Permission::Deny;
            let stage = if denies { Stage::AddDeny } else { Stage::AddAllow };
            let name = rule.to_string();
            plan.add(stage, "create", &name, Vec::new(), Work::Access(vec![Change::AddRule(rule)]));
        }
        Ok(())
    });
    plan.prune("acl", Pruned::Acls, |plan| {
        check_cluster(plan.attempt, Operation::Describe)?;
        let listed = set_of(entries.iter().flat_map(AclEntry::rules));
        let caller = plan.attempt.caller;
        let saved = set_of(acls::revoke_saved(plan.backend, &|it| !present.contains(it), true)?);
        let unlisted = || present.iter().chain(&saved).filter(|it| !listed.contains(it));
        let is_own = |it: &&Rule| {
            it.permission == Permission::Allow && !caller.is_free() && caller.is(&it.principal)
        };
        let own = Vec::from_iter(unlisted().filter(is_own));
        let limits_own = |deny: &Rule| {
            let names_caller = caller.is(&deny.principal) || deny.principal.ends_with(ANY_NAME);
            own.iter()
                .any(|it| it.overlaps(deny) && (names_caller || it.principal.contains("Group:")))
        };
        for rule in unlisted() {
            let (name, denies) = (rule.to_string(), rule.permission == Permission::Deny);
            if !plan.backend.access.obeys_rules() {
                plan.keep(&name, "ACLs are not enforced here");
            } else if is_own(&rule) {
                plan.keep(&name, "it is your own right");
            } else if denies && limits_own(rule) {
                plan.keep(&name, "it may limit a right of yours that is kept");
            } else {
                check_cluster(plan.attempt, Operation::Alter)?;
                plan.check_no_link(&name)?;
                let stage = if denies { Stage::RemoveDeny } else { Stage::RemoveAllow };
                let work = Work::Access(vec![Change::RemoveRule(rule.clone())]);
                plan.add(stage, "delete", &name, Vec::new(), work);
            }
        }
        Ok(())
    });
}

fn plan_quotas(plan: &mut Plan<'_>, entries: &[QuotaEntry], present: &Quotas) {
    plan.each("quota", entries, |plan, entry| {
        check_cluster(plan.attempt, Operation::DescribeConfigs)?;
        let entity = entry.entity()?;
        let old = present.get(&entity).into_iter().flatten();
        let old = map_of(old.map(|(limit, rate)| (limit.name().to_owned(), *rate)));
        let name = quota_name(&entity);
        let (edits, details) =
            plan.compare(&name, &old, &entry.rates()?, |limit, rate| shown_rate(limit, *rate));
        let changes = edits.iter().filter_map(|(limit, rate)| match rate {
            Some(rate) => Some(Change::SetQuota(entity.clone(), limit_of(limit)?, *rate)),
            None => Some(Change::RemoveQuota(entity.clone(), limit_of(limit)?)),
        });
        if !edits.is_empty() {
            check_cluster(plan.attempt, Operation::AlterConfigs)?;
            let action = if old.is_empty() { "create" } else { "update" };
            plan.add(Stage::Quota, action, &name, details, Work::Access(changes.collect()));
        }
        Ok(())
    });
    plan.prune("quota", Pruned::Quotas, |plan| {
        check_cluster(plan.attempt, Operation::DescribeConfigs)?;
        let listed = set_of(entries.iter().flat_map(QuotaEntry::entity));
        for (entity, limits) in present.iter().filter(|(it, _)| !listed.contains(it)) {
            check_cluster(plan.attempt, Operation::AlterConfigs)?;
            let changes = limits.keys().map(|it| Change::RemoveQuota(entity.clone(), *it));
            let work = Work::Access(changes.collect());
            plan.add(Stage::Quota, "delete", &quota_name(entity), Vec::new(), work);
        }
        Ok(())
    });
}

//! Pulsar's permissions as rules of `thetis_access`. The rules are the only record of them, so what is granted here holds
//! for all protocols, and an equal rule made with Kafka's tools shows as a permission.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use thetis_access::{
    ANONYMOUS, ANY_NAME, ANY_USER, Access, Attempt, Caller, Change, GROUP_PREFIX, Operation,
    Pattern, Permission, Resource, Rule, principal_of,
};
use thetis_catalog::Catalog;
use thetis_types::{map_of, set_of};
use tokio::task::block_in_place;

use crate::error::Refused;
use crate::names::TopicName;
use crate::policies::table::SUBSCRIPTION_AUTH_MODE;
use crate::policies::{Kind, Policies, PolicyStore};

/// The role of clients that do not authenticate.
const ANONYMOUS_ROLE: &str = "anonymous";

/// A principal that is no client. Its ALLOW only keeps names closed.
const NOBODY: &str = "Nobody:deleted";

/// The one action on a tenant.
pub(crate) const ADMINISTER: &str = "administer";

/// Actions on parts of Pulsar that Thetis does not have. They are accepted and not kept.
const IDLE_ACTIONS: [&str; 4] = ["functions", "sources", "sinks", "packages"];

/// The policy of a topic that says that its permissions are to be revoked when it is deleted.
pub(crate) const HAS_PERMISSIONS: &str = "hasPermissions";

/// The actions of each role.
pub(crate) type Grants = BTreeMap<String, Vec<String>>;

/// The topics that a permission is about.
pub(crate) struct Scope {
    pattern: Pattern,
    name: String,
    actions: &'static [(&'static str, Operation)],
}

impl Scope {
    const USE: &[(&str, Operation)] =
        &[("produce", Operation::Write), ("consume", Operation::Read)];

    pub(crate) fn tenant(name: &str) -> Scope {
        Scope { actions: &[(ADMINISTER, Operation::All)], ..Scope::namespace(name) }
    }

    pub(crate) fn namespace(name: &str) -> Scope {
        Scope { pattern: Pattern::Prefixed, name: format!("{name}/"), actions: Scope::USE }
    }

    /// `name` is that of a topic, not of a partition.
    pub(crate) fn topic(name: &TopicName) -> Result<Scope, Refused> {
        let name = name.stored();
        if name == ANY_NAME {
            return Err(Refused::not_allowed("an ACL for this name would apply to all topics"));
        }
        Ok(Scope { pattern: Pattern::Literal, name, actions: Scope::USE })
    }

    fn rule(&self, principal: &str, operation: Operation) -> Rule {
        Rule {
            resource: Resource::Topic,
            pattern: self.pattern,
            name: self.name.clone(),
            principal: principal.to_owned(),
            host: ANY_NAME.to_owned(),
            operation,
            permission: Permission::Allow,
        }
    }

    /// The changes after which these roles have exactly these actions.
    pub(crate) fn changes(&self, grants: &Grants) -> Result<Vec<Change>, Refused> {
        let is_known = |action: &str| {
            IDLE_ACTIONS.contains(&action) || self.actions.iter().any(|(name, _)| *name == action)
        };
        if let Some(unknown) = grants.values().flatten().find(|it| !is_known(it)) {
            let message = format!("{unknown:?} is no action; use produce or consume");
            return Err(Refused::not_allowed(message));
        }
        let mut changes = Vec::new();
        for (role, wanted) in grants {
            for (action, operation) in self.actions {
                let rule = self.rule(&principal(role), *operation);
                let is_wanted = wanted.iter().any(|it| it == action);
                let change =
                    if is_wanted { Change::AddRule(rule) } else { Change::RemoveRule(rule) };
                change.check().map_err(Refused::not_allowed)?;
                changes.push(change);
                if role.starts_with(GROUP_PREFIX) {
                    // As 0.4.0 stored it.
                    changes.push(Change::RemoveRule(self.rule(&principal_of(role), *operation)));
                }
            }
        }
        Ok(changes)
    }

    fn grants<'a>(&self, rules: impl Iterator<Item = &'a Rule>) -> Grants {
        let mut grants = Grants::new();
        for rule in rules {
            let action = self.actions.iter().find(|it| *rule == self.rule(&rule.principal, it.1));
            let group = rule.principal.starts_with(GROUP_PREFIX).then_some(&*rule.principal);
            let user = rule.principal.strip_prefix("User:").or(group);
            if let (Some(user), Some((action, _))) = (user, action) {
                let role = if user == ANONYMOUS { ANONYMOUS_ROLE } else { user };
                grants.entry(role.to_owned()).or_default().push((*action).to_owned());
            }
        }
        // Rules come in no order.
        grants.values_mut().for_each(|actions| actions.sort());
        grants
    }
}

fn principal(role: &str) -> String {
    match role {
        ANONYMOUS_ROLE => principal_of(ANONYMOUS),
        _ if role.starts_with(GROUP_PREFIX) => role.to_owned(),
        _ => principal_of(role),
    }
}

fn has_role(caller: &Caller, role: &str) -> bool {
    role == ANY_NAME || caller.is(&principal(role))
}

/// Reads, grants and checks permissions.
pub(crate) struct Permissions {
    pub(crate) policies: Arc<PolicyStore>,
    pub(crate) access: Arc<Access>,
}

impl Permissions {
    /// The permissions on a scope, including those that another node has just granted.
    pub(crate) fn grants(&self, scope: &Scope) -> Result<Grants, Refused> {
        self.read_grants(scope)?;
        Ok(scope.grants(self.access.state().rules.named(&scope.name)))
    }

    /// Takes over what metadata says about the permissions on a scope.
    pub(crate) fn read_grants(&self, scope: &Scope) -> Result<(), Refused> {
        let access = &self.access;
        Ok(block_in_place(|| access.read_rules(Resource::Topic, scope.pattern, &scope.name))?)
    }

    /// Gives these roles exactly these actions.
    pub(crate) fn grant(&self, scope: &Scope, grants: &Grants) -> Result<(), Refused> {
        let changes = scope.changes(grants)?;
        if !changes.is_empty() {
            block_in_place(|| self.access.change(changes))?;
        }
        Ok(())
    }

    /// Passes the permissions on a deleted topic on to its rescued records, if everybody could use those otherwise.
    pub(crate) fn keep_closed(&self, rescued: String, grants: &Grants) -> Result<(), Refused> {
        let state = self.access.state();
        let is_open = state.rules.allows_without()
            && state.rules.about(Resource::Topic, &rescued).next().is_none();
        drop(state);
        let scope = Scope { pattern: Pattern::Literal, name: rescued, actions: Scope::USE };
        if is_open { self.grant(&scope, grants) } else { Ok(()) }
    }

    /// [`Permissions::grant`] that revokes the permissions of all other roles.
    pub(crate) fn grant_only(&self, scope: &Scope, mut grants: Grants) -> Result<(), Refused> {
        for role in self.grants(scope)?.into_keys() {
            grants.entry(role).or_default();
        }
        self.grant(scope, &grants)
    }

    /// Revokes the permissions on a tenant or namespace that is being deleted. A table that everybody could use otherwise keeps
    /// them, under its topic's name. The names of the copies that a link may be making again are not known, so there the
    /// whole prefix stays closed.
    pub(crate) fn revoke_all(&self, scope: &Scope, catalog: &Catalog) -> Result<(), Refused> {
        let roles = self.grants(scope)?.into_keys();
        let revocations = scope.changes(&map_of(roles.map(|role| (role, Vec::new()))))?;
        if revocations.is_empty() {
            return Ok(());
        }
        let revoked = set_of(revocations.iter().filter_map(Change::removed_rule));
        let (state, mut passed_on) = (self.access.state(), Vec::new());
        if state.rules.allows_without() {
            for topic in block_in_place(|| catalog.tables.topics_with_tables())? {
                let rules = Vec::from_iter(state.rules.about(Resource::Topic, &topic));
                if rules.iter().all(|it| revoked.contains(it)) {
                    let literal = |it: &Rule| Rule {
                        pattern: Pattern::Literal,
                        name: topic.clone(),
                        ..it.clone()
                    };
                    passed_on.extend(rules.into_iter().map(literal).map(Change::AddRule));
                }
            }
            let mut rules = state.rules.about(Resource::Topic, &scope.name);
            if rules.all(|it| revoked.contains(it)) && block_in_place(|| catalog.has_links())? {
                passed_on.push(Change::AddRule(scope.rule(NOBODY, Operation::Describe)));
            }
        }
        drop(state);
        for changes in [passed_on, revocations].into_iter().filter(|it| !it.is_empty()) {
            block_in_place(|| self.access.change(changes))?;
        }
        Ok(())
    }

    /// Has the permissions on a topic revoked when it is deleted, through any protocol.
    pub(crate) fn tie(&self, topic: &TopicName) -> Result<(), Refused> {
        self.policies.change(Kind::Topic, &topic.to_string(), |policies| {
            policies.insert(HAS_PERMISSIONS.to_owned(), true.into());
        })
    }

    /// Whether `caller` is an administrator of a tenant. Other rights on its topics do not count, however wide: an
    /// administrator can pass rights on.
    pub(crate) fn administers(&self, caller: &Caller, tenant: &str) -> bool {
        let scope = Scope::tenant(tenant);
        let is_own = |rule: &Rule| {
            (rule.principal == ANY_USER || caller.is(&rule.principal))
                && *rule == scope.rule(&rule.principal, Operation::All)
        };
        self.access.state().rules.named(&scope.name).any(is_own)
            && caller.may(Operation::Alter, Resource::Topic, &scope.name)
    }

    /// Refuses a subscription that its namespace reserves for other roles.
    pub(crate) fn allow_subscription(
        &self,
        attempt: Attempt<'_>,
        topic: &TopicName,
        subscription: &str,
    ) -> Result<(), Refused> {
        if attempt.caller.is_free() {
            return Ok(());
        }
        let policies = self.policies.get(Kind::Namespace, &topic.namespace)?.unwrap_or_default();
        self.allow_subscription_by(&policies, attempt, topic, subscription)
    }

    /// The same by the `policies` of the namespace.
    pub(crate) fn allow_subscription_by(
        &self,
        policies: &Policies,
        attempt: Attempt<'_>,
        topic: &TopicName,
        subscription: &str,
    ) -> Result<(), Refused> {
        let caller = attempt.caller;
        let roles = policies.get(&format!("permissions/subscription/{subscription}"));
        let roles = roles.and_then(Value::as_array).filter(|it| !it.is_empty());
        let is_own = |role: &Value| role.as_str().is_some_and(|it| has_role(caller, it));
        let is_reserved = roles.is_some_and(|it| !it.iter().any(is_own));
        let lacks_prefix = policies.get(SUBSCRIPTION_AUTH_MODE).is_some_and(|it| it == "Prefix")
            && !principal_of(subscription).starts_with(caller.principal());
        if !(is_reserved || lacks_prefix) || self.administers(caller, topic.tenant()) {
            return Ok(());
        }
        let hint = if is_reserved { "" } else { ": its name has to begin with the user's name" };
        let why = format_args!("may not use the subscription {subscription}{hint}");
        Err(attempt.deny(Resource::Topic, &topic.stored(), why).into())
    }
}

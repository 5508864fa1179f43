//! Users, rules and quotas in memory, and the limits on them. Pure: applies one change at a time, and knows no metadata.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::{Change, Credential, Entity, Mechanism, Quotas, Rules, Who};

/// ACLs of a cluster.
pub(crate) const RULES_MAX: usize = 200_000;
/// Users of a cluster.
pub(crate) const USERS_MAX: usize = 100_000;
/// Users and client ids that have quotas.
pub(crate) const QUOTAS_MAX: usize = 100_000;
/// Bytes of the resource's name, the principal and the host of an ACL together.
pub(crate) const RULE_BYTES_MAX: usize = 1024;
/// Bytes of the name of a user, or of a client id in a quota.
pub const NAME_BYTES_MAX: usize = 255;
/// Bytes of the salt of a credential.
pub(crate) const SALT_BYTES_MAX: usize = 1024;

/// The users' credentials, by name and mechanism.
pub type Users = BTreeMap<String, BTreeMap<Mechanism, Credential>>;

/// What metadata says, as it was at one moment.
#[derive(Clone, Default)]
pub struct State {
    /// Users, but for the one in the settings.
    pub users: Users,
    /// What they may do.
    pub rules: Rules,
    /// How much of it.
    pub quotas: Quotas,
}

impl State {
    /// Makes a change. Returns whether connected clients may now do something else, or more or less of it.
    pub(crate) fn apply(&mut self, change: Change) -> bool {
        match change {
            Change::AddCredential(name, credential) => {
                self.users.entry(name).or_default().insert(credential.mechanism(), credential);
                false
            }
            Change::RemoveCredential(name, mechanism) => {
                remove(&mut self.users, &name, &mechanism);
                false
            }
            Change::AddRule(rule) => self.rules.insert(rule),
            Change::RemoveRule(rule) => self.rules.remove(&rule),
            Change::SetQuota(entity, limit, rate) => {
                let before = self.quotas.entry(entity).or_default().insert(limit, rate);
                before.map(f64::to_bits) != Some(rate.to_bits())
            }
            Change::RemoveQuota(entity, limit) => remove(&mut self.quotas, &entity, &limit),
        }
    }

    /// Refuses changes that add something beyond a limit. What is stored already stays, and can always be removed.
    pub(crate) fn check_room(&self, changes: &[Change]) -> Result<(), String> {
        let (mut users, mut rules, mut quotas) = (BTreeSet::new(), HashSet::new(), BTreeSet::new());
        for change in changes {
            change.check()?;
            match change {
                Change::AddCredential(name, _) if !self.users.contains_key(name) => {
                    users.insert(name)
                }
                Change::AddRule(rule) if !self.rules.contains(rule) => rules.insert(rule),
                Change::SetQuota(of, ..) if !self.quotas.contains_key(of) => quotas.insert(of),
                _ => false,
            };
        }
        check_count("users", self.users.len(), users.len(), USERS_MAX)?;
        check_count("ACLs", self.rules.count(), rules.len(), RULES_MAX)?;
        check_count("entities with quotas", self.quotas.len(), quotas.len(), QUOTAS_MAX)
    }
}

/// Takes an entry out of an inner map, and the inner map with its last entry; false if there was none.
fn remove<A: Ord, B: Ord, V>(all: &mut BTreeMap<A, BTreeMap<B, V>>, outer: &A, inner: &B) -> bool {
    let Some(own) = all.get_mut(outer) else { return false };
    let was_there = own.remove(inner).is_some();
    if own.is_empty() {
        all.remove(outer);
    }
    was_there
}

fn check_count(what: &str, have: usize, more: usize, max: usize) -> Result<(), String> {
    if more > 0 && have + more > max {
        return Err(format!("a cluster may have {max} {what}, and has {have}; remove some first"));
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(format!("a name has 1 to {NAME_BYTES_MAX} bytes, not {}", name.len()));
    }
    Ok(())
}

impl Change {
    /// Refuses a change that adds something too long, or a quota that allows nothing.
    ///
    /// # Errors
    /// The limit, in words for the client.
    pub fn check(&self) -> Result<(), String> {
        match self {
            Change::AddCredential(_, credential) if credential.salt.len() > SALT_BYTES_MAX => {
                Err(format!("a salt has at most {SALT_BYTES_MAX} bytes"))
            }
            Change::AddCredential(name, _) => check_name(name),
            Change::AddRule(it)
                if it.name.len() + it.principal.len() + it.host.len() > RULE_BYTES_MAX =>
            {
                Err(format!("the names of an ACL have at most {RULE_BYTES_MAX} bytes"))
            }
            Change::SetQuota(_, limit, rate) if !(rate.is_finite() && *rate > 0.0) => {
                Err(format!("{} must be above 0, not {rate}", limit.name()))
            }
            Change::SetQuota(Entity { user: Some(Who::Named(user)), .. }, ..)
                if crate::group_in(user).is_some() =>
            {
                Err(format!(
                    "a quota cannot be for {user:.100}; name a user, or set the default quota"
                ))
            }
            Change::SetQuota(Entity { user, client_id }, ..) => {
                [user, client_id].into_iter().try_for_each(|who| match who {
                    Some(Who::Named(name)) => check_name(name),
                    _ => Ok(()),
                })
            }
            _ => Ok(()),
        }
    }
}

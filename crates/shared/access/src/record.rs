//! The records in metadata (docs/formats/access.md): their keys, reading them, and the writes of a change.

use bytes::Bytes;
use thetis_meta::{
    Component, Key, KeyRange, MetaError, MetaStore, Table, UnreadableRecord, Write, items, keyspace,
};

use crate::{Credential, Entity, Limit, Mechanism, Pattern, Resource, Rule};

const CREDENTIALS: Table<Credential> = Table::json(&keyspace::CREDENTIALS);
/// A rule is all in its key.
const RULES: Table<()> = Table::new(&keyspace::ACL_RULES, |()| Vec::new(), |_| Ok(()));
const QUOTAS: Table<f64> = Table::json(&keyspace::QUOTAS);

/// Rules in the first page of those with one name; most names have a few.
const RULES_PER_PAGE: usize = 16;

/// Everything about access.
pub(crate) fn all() -> Key {
    keyspace::ACCESS.key()
}

/// A change of users or rules. Making it again changes nothing more.
#[derive(Clone, Debug)]
pub enum Change {
    /// Gives a user a credential, in place of another one of its mechanism.
    AddCredential(String, Credential),
    /// Takes one away. A user without any is gone.
    RemoveCredential(String, Mechanism),
    /// Adds a rule.
    AddRule(Rule),
    /// Takes one away.
    RemoveRule(Rule),
    /// Sets a quota, in the unit of its limit.
    SetQuota(Entity, Limit, f64),
    /// Takes one away.
    RemoveQuota(Entity, Limit),
}

impl Change {
    /// The rule that it removes, if it does.
    #[must_use]
    pub fn removed_rule(&self) -> Option<&Rule> {
        if let Change::RemoveRule(rule) = self { Some(rule) } else { None }
    }

    /// The write to metadata that makes it.
    #[must_use]
    pub fn into_write(self) -> Write {
        let user =
            |name: &str, mechanism: Mechanism| CREDENTIALS.key().text(name).word(mechanism.name());
        match self {
            Change::AddCredential(name, credential) => {
                CREDENTIALS.put(user(&name, credential.mechanism()), &credential)
            }
            Change::RemoveCredential(name, mechanism) => Write::delete(user(&name, mechanism)),
            Change::AddRule(rule) => RULES.put(rule_key(&rule), &()),
            Change::RemoveRule(rule) => Write::delete(rule_key(&rule)),
            Change::SetQuota(entity, limit, rate) => QUOTAS.put(quota_key(&entity, limit), &rate),
            Change::RemoveQuota(entity, limit) => Write::delete(quota_key(&entity, limit)),
        }
    }
}

/// The rule itself, since no two are equal.
fn rule_key(rule: &Rule) -> Key {
    RULES.key().bytes(&json(rule))
}

fn quota_key(entity: &Entity, limit: Limit) -> Key {
    QUOTAS.key().bytes(&json(entity)).word(limit.name())
}

fn json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("texts and numbers can be written")
}

/// All users, rules and quotas, as the changes that make them.
pub(crate) fn read_all(meta: &dyn MetaStore) -> Result<Vec<Change>, MetaError> {
    let mut changes = Vec::new();
    for item in items(meta, all()) {
        let item = item?;
        changes.extend(change_of(&item.key, Some(&item.stored.value))?);
    }
    Ok(changes)
}

/// What has become of the record with this key, which is without the prefix of [`all`].
pub(crate) fn read_one(meta: &dyn MetaStore, key: &Key) -> Result<Option<Change>, MetaError> {
    let key = all().join(key);
    change_of(&key, meta.get(&key)?.map(|stored| stored.value).as_ref())
}

/// The rules with this name. Their keys are neighbours, since the JSON of a rule begins with these three fields.
pub(crate) fn read_rules(
    meta: &dyn MetaStore,
    resource: Resource,
    pattern: Pattern,
    name: &str,
) -> Result<Vec<Rule>, MetaError> {
    #[derive(serde::Serialize)]
    struct Start<'a> {
        resource: Resource,
        pattern: Pattern,
        name: &'a str,
    }
    let mut start = json(&Start { resource, pattern, name });
    // The closing brace.
    start.pop();
    let prefix = RULES.key();
    let mut range = Some(KeyRange::under(prefix.clone()).starting_at(prefix.bytes(&start)));
    let mut rules = Vec::new();
    while let Some(next) = range {
        let page = meta.range(&next, RULES_PER_PAGE.max(rules.len()))?;
        for item in page.items {
            match change_of(&item.key, Some(&item.stored.value))? {
                Some(Change::AddRule(rule))
                    if (rule.resource, rule.pattern, &*rule.name) == (resource, pattern, name) =>
                {
                    rules.push(rule);
                }
                _ => return Ok(rules),
            }
        }
        range = page.next;
    }
    Ok(rules)
}

/// The ACL that is stored under `key`, if it is the key of one.
#[must_use]
pub fn rule_in(key: &Key) -> Option<Rule> {
    match change_of(key, None)
        .ok()
        .filter(|_| key.as_bytes().starts_with(RULES.key().as_bytes()))?
    {
        Some(Change::RemoveRule(rule)) => Some(rule),
        _ => None,
    }
}

/// The change after which `key` has this value, or none. `None` for a record of a later release.
fn change_of(key: &Key, value: Option<&Bytes>) -> Result<Option<Change>, MetaError> {
    Ok(match &key.components()[..] {
        [_, Component::Word(word), Component::Text(name), last]
            if word == CREDENTIALS.last_word() =>
        {
            let is_its =
                |it: &Mechanism| matches!(last, Component::Word(word) if word == it.name());
            let mechanism = Mechanism::ALL.into_iter().find(is_its);
            match value.map(|it| CREDENTIALS.decode_at(key, it)).transpose()? {
                Some(it) => Some(Change::AddCredential(name.clone(), it)),
                None => mechanism.map(|it| Change::RemoveCredential(name.clone(), it)),
            }
        }
        [_, Component::Word(word), Component::Bytes(rule)] if word == RULES.last_word() => {
            let rule = parsed(key, rule)?;
            Some(match value.map(|it| RULES.decode_at(key, it)).transpose()? {
                Some(_) => Change::AddRule(rule),
                None => Change::RemoveRule(rule),
            })
        }
        [_, Component::Word(word), Component::Bytes(entity), Component::Word(limit)]
            if word == QUOTAS.last_word() =>
        {
            let Some(limit) = Limit::ALL.into_iter().find(|known| known.name() == limit) else {
                return Ok(None);
            };
            let entity = parsed(key, entity)?;
            Some(match value.map(|it| QUOTAS.decode_at(key, it)).transpose()? {
                Some(rate) => Change::SetQuota(entity, limit, rate),
                None => Change::RemoveQuota(entity, limit),
            })
        }
        _ => None,
    })
}

fn parsed<T: serde::de::DeserializeOwned>(key: &Key, json: &[u8]) -> Result<T, MetaError> {
    serde_json::from_slice(json)
        .map_err(|error| UnreadableRecord { key: key.clone(), detail: error.to_string() }.into())
}

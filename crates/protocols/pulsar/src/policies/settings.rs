//! Policies that are settings of the topic, so that they hold for all protocols: the storage class is its profile, and the
//! largest message its `max.message.bytes`. Retention has a file of its own.

use std::collections::HashMap;

use serde_json::Value;
use thetis_catalog::config::PROFILE;
use thetis_catalog::{Catalog, CatalogError, Format, Topic, TopicSpec, is_internal};
use tokio::task::block_in_place;

use super::kind::Kind;
use super::store::PolicyStore;
use super::table::{MAX_MESSAGE_SIZE, PERSISTENCE, STORAGE_CLASS};
use super::values::{Policies, merged};
use crate::error::Refused;
use crate::names::TopicName;
use crate::settings::Settings;

const MAX_MESSAGE_BYTES: &str = "max.message.bytes";

/// The name of Pulsar's default storage class. Here it means the server's default profile.
const DEFAULT_CLASS: &str = "bookkeeper";

fn class_of(persistence: &Value) -> Option<&str> {
    persistence[STORAGE_CLASS].as_str().filter(|class| !class.is_empty())
}

fn profile_of(class: &str) -> Option<&str> {
    Some(class).filter(|class| *class != DEFAULT_CLASS)
}

/// Replaces the policies of a topic with what its settings say, because other protocols change those, too.
pub(crate) fn show_settings(topic: &Topic, policies: &mut Policies) {
    let set = topic.configs().set();
    if let Some(bytes) = set.get(MAX_MESSAGE_BYTES).and_then(|it| it.parse::<i64>().ok()) {
        policies.insert(MAX_MESSAGE_SIZE.to_owned(), bytes.into());
    }
    if let Some(policy) = policies.get_mut(PERSISTENCE).filter(|it| class_of(it).is_some()) {
        policy[STORAGE_CLASS] = set.get(PROFILE).map_or(DEFAULT_CLASS, String::as_str).into();
    }
}

/// Refuses a checked value of the policy `name` that this server cannot give effect to.
pub(crate) fn check_available(
    catalog: &Catalog,
    settings: &Settings,
    name: &str,
    value: &Value,
) -> Result<(), String> {
    let bytes_max = settings.message_bytes_max;
    if name == MAX_MESSAGE_SIZE && value.as_u64() > Some(bytes_max) {
        return Err(format!(
            "{name} cannot be {value}: pulsar.message_size_max is {bytes_max} bytes"
        ));
    }
    let class = class_of(value).filter(|_| name == PERSISTENCE);
    let Some(profile) = class.and_then(profile_of) else { return Ok(()) };
    let example = TopicSpec {
        name: "example".to_owned(),
        partitions: 1,
        format: Format::Pulsar,
        configs: [(PROFILE.to_owned(), profile.to_owned())].into(),
    };
    // Settings are checked before the name, which may be taken.
    match block_in_place(|| catalog.check(&example)) {
        Err(CatalogError::ConfigValue { fault, .. }) => {
            Err(format!("{profile:?} cannot be the storage class: {fault}"))
        }
        _ => Ok(()),
    }
}

/// The profile that a namespace chooses for its topics; none for the server's default. Blocks.
fn profile_in(store: &PolicyStore, namespace: &str) -> Result<Option<String>, CatalogError> {
    let key = Kind::Namespace.key_of(namespace);
    let stored = block_in_place(|| store.topics.catalog.environment().meta.get(&key))?;
    let policies = stored.map(|it| super::store::POLICIES.decode(&it.value)).transpose();
    let policies = policies.map_err(|it| CatalogError::Record { detail: it.message })?;
    let policies = merged(None, policies);
    Ok(policies.get(PERSISTENCE).and_then(class_of).and_then(profile_of).map(str::to_owned))
}

/// Gives new topics of any protocol the profile of their namespace, unless they name one. Blocks.
pub(crate) fn choose_profiles(
    store: &PolicyStore,
    specs: &mut [TopicSpec],
) -> Result<(), CatalogError> {
    let mut chosen: HashMap<String, Option<String>> = HashMap::new();
    for spec in specs.iter_mut().filter(|spec| !is_internal(&spec.name)) {
        let name = TopicName::of_stored(&spec.name).filter(|name| name.is_persistent);
        let Some(TopicName { namespace, .. }) = name else { continue };
        if !chosen.contains_key(&namespace) {
            chosen.insert(namespace.clone(), profile_in(store, &namespace)?);
        }
        if let Some(profile) = &chosen[&namespace] {
            spec.configs.entry(PROFILE.to_owned()).or_insert_with(|| profile.clone());
        }
    }
    Ok(())
}

/// Puts a policy of a topic into its settings, or takes it out, if it is one that lives there. Blocks.
pub(crate) fn change_setting(
    store: &PolicyStore,
    topic: &Topic,
    name: &TopicName,
    policy: &str,
    value: Option<&Value>,
) -> Result<(), Refused> {
    let (key, setting) = match (policy, value.and_then(class_of)) {
        (MAX_MESSAGE_SIZE, _) => {
            (MAX_MESSAGE_BYTES, value.filter(|bytes| **bytes != 0).map(Value::to_string))
        }
        (PERSISTENCE, Some(class)) => (PROFILE, profile_of(class).map(str::to_owned)),
        (PERSISTENCE, None) => {
            let own = merged(store.get(Kind::Topic, &name.to_string())?, None);
            // Otherwise no policy of the topic has chosen its profile.
            if own.get(PERSISTENCE).and_then(class_of).is_none() {
                return Ok(());
            }
            (PROFILE, profile_in(store, &name.namespace)?)
        }
        _ => return Ok(()),
    };
    block_in_place(|| store.topics.catalog.change_configs(topic.id, &[(key, setting.as_deref())]))?;
    Ok(())
}

//! The settings of a topic as the API shows and takes them. The catalog checks the values.

use std::collections::BTreeMap;

use thetis_catalog::config::KEYS;
use thetis_catalog::{Catalog, CatalogError, ConfigKey, Topic};
use thetis_types::ColdSort;
use thetis_types::spelling::nearest;

use super::{TopicSetting, TopicSettingOrigin};
use crate::api::Error;

/// Bytes of an unknown key for which a similar one is looked for.
const KEY_BYTES_MAX: usize = 100;

pub(crate) fn find_setting(name: &str) -> Result<&'static ConfigKey, CatalogError> {
    ConfigKey::find(name).ok_or_else(|| {
        let key = name[..name.floor_char_boundary(KEY_BYTES_MAX)].to_owned();
        let nearest = nearest(&key, KEYS.iter().map(|it| it.name));
        CatalogError::UnknownConfig { key, nearest }
    })
}

/// New values by key; `None` takes a setting back.
pub(super) struct Changes(Vec<(String, Option<String>)>);

impl Changes {
    /// Translates values such as `7d` into the form that is stored.
    pub(super) fn parse(
        typed: impl IntoIterator<Item = (String, Option<String>)>,
    ) -> Result<Changes, Error> {
        let mut changes = Vec::new();
        for (name, value) in typed {
            let key = find_setting(&name)?;
            let stored = value.map(|value| {
                key.kafka_form(&value)
                    .map_err(|why| Error::invalid(format!("{name}={value}: {why}")))
            });
            changes.push((name, stored.transpose()?));
        }
        Ok(Changes(changes))
    }

    pub(super) fn apply(&self, mut set: BTreeMap<String, String>) -> BTreeMap<String, String> {
        for (key, value) in &self.0 {
            match value {
                Some(value) => set.insert(key.clone(), value.clone()),
                None => set.remove(key),
            };
        }
        set
    }

    /// For the audit trail.
    pub(super) fn text(&self) -> String {
        let text = self.0.iter().map(|(key, value)| match value {
            Some(value) => format!("{key}={value}"),
            None => format!("{key} unset"),
        });
        Vec::from_iter(text).join(", ")
    }
}

/// All settings, by key.
pub(super) fn describe(catalog: &Catalog, topic: &Topic) -> Result<Vec<TopicSetting>, Error> {
    let inherited = catalog.with_inherited(|inherited| inherited(topic));
    let applied = catalog.status(topic).map_err(Error::unavailable)?.applied;
    let of_cluster = catalog.cluster_defaults();
    let mut all = Vec::from_iter(KEYS.iter().map(|key| {
        let (default, is_of_node) = topic.configs().defaults().get(key);
        let of_policy = inherited.iter().find(|(name, _)| *name == key.name);
        let (value, origin) = match (of_policy, topic.configs().set().get(key.name)) {
            (Some((_, value)), _) => (value.to_string(), TopicSettingOrigin::Policy),
            (None, Some(value)) => (value.clone(), TopicSettingOrigin::Topic),
            (None, None) if of_cluster.contains_key(key.name) => {
                (default.to_owned(), TopicSettingOrigin::Cluster)
            }
            (None, None) if is_of_node => (default.to_owned(), TopicSettingOrigin::Node),
            (None, None) => (default.to_owned(), TopicSettingOrigin::Default),
        };
        let instead = applied.iter().find(|it| it.name == key.name && it.value != value);
        TopicSetting {
            key: key.name.to_owned(),
            value,
            origin,
            default: default.to_owned(),
            description: key.doc.trim().to_owned(),
            note: instead.map(|it| format!("{}: {}", it.value, it.why)),
        }
    }));
    all.cold_sort_by(|one, other| one.key.cmp(&other.key));
    Ok(all)
}

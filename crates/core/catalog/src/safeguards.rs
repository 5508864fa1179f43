//! The settings that protect records: the protection and the grace period. Tools remove every setting that they do not know,
//! so only a value weakens one of these, and its removal never does.

use std::collections::BTreeMap;

use crate::config::{PROTECTED, UNDO_MS};
use crate::{Catalog, CatalogError, Defaults, Topic};

type Settings = BTreeMap<String, String>;

/// The value that `key` would fall back to, if that is weaker than what `set` has.
#[must_use]
pub fn weaker_default(key: &str, set: &Settings, defaults: &Defaults) -> Option<String> {
    let (value, default) = (set.get(key)?, defaults.typed());
    match key {
        PROTECTED if value == "true" && !default.is_protected => Some("false".to_owned()),
        UNDO_MS if value.parse().is_ok_and(|ms: i64| ms > default.undo_ms) => {
            Some(default.undo_ms.to_string())
        }
        _ => None,
    }
}

/// Puts the safeguards of `before` back that `wanted` lacks.
pub(crate) fn keep(before: &Settings, wanted: &mut Settings, defaults: &Defaults) {
    for key in [PROTECTED, UNDO_MS] {
        if weaker_default(key, before, defaults).is_some() {
            wanted.entry(key.to_owned()).or_insert_with(|| before[key].clone());
        }
    }
}

/// Sets each safeguard that `wanted` lacks to its default, for a request that removes it on purpose. The caller then changes
/// the settings to `wanted`.
///
/// # Errors
/// As [`Catalog::set_configs`].
pub fn lower_to_defaults(
    catalog: &Catalog,
    topic: &Topic,
    wanted: &Settings,
) -> Result<(), CatalogError> {
    let removed = [PROTECTED, UNDO_MS].into_iter().filter(|key| !wanted.contains_key(*key));
    let default =
        |key| Some((key, weaker_default(key, topic.configs().set(), &catalog.defaults())?));
    let defaults = Vec::from_iter(removed.filter_map(default));
    if !defaults.is_empty() {
        catalog.check_configs(topic, wanted)?;
        let changes = Vec::from_iter(defaults.iter().map(|(key, value)| (*key, Some(&value[..]))));
        catalog.change_configs(topic.id, &changes)?;
    }
    Ok(())
}

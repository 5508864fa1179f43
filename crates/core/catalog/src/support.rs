//! Refuses topic settings that this process or its cluster cannot put into effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_types::sync::RwLock;

use crate::config::{
    ASSUME_MESSAGE, KEYS, LINK, LINK_HOLD_BYTES, PLACEHOLDER, PROTECTED, TABLE, UNDO_MS,
};
use crate::{CatalogError, ConfigKey, Configs, Level, Registry, Topic, is_internal};

/// Prefixes of the keys that 0.2.0 does not know. It cannot read a topic that sets one.
const OF_LEVEL_ONE: [&str; 2] = ["thetis.schema.", TABLE];

const NO_TABLES: &str =
    "this program keeps no tables; use a server that was built with the feature `tables`";

fn is_of_level_one(key: &str) -> bool {
    OF_LEVEL_ONE.iter().any(|prefix| key.starts_with(prefix))
}

/// The level from which on all nodes can read a topic with this setting.
fn level_of(key: &str, value: &str) -> Level {
    match (key, value) {
        (ASSUME_MESSAGE | LINK, _) | (TABLE, "cdc") => Level::NEW_SETTINGS,
        (LINK_HOLD_BYTES | PLACEHOLDER | PROTECTED | UNDO_MS, _) => Level::SHARED_ACKS,
        _ if is_of_level_one(key) => Level::ONE_PORT,
        _ => Level::default(),
    }
}

component! {
    /// Which topic settings this process and its cluster can put into effect.
    pub struct SettingSupport {
        registry: Arc<Registry>,
    } state {
        /// Why settings are refused, by the prefix of their keys.
        refusals: RwLock<BTreeMap<&'static str, String>> = RwLock::new([(TABLE, NO_TABLES.to_owned())].into()),
    }
}

impl SettingSupport {
    /// Refuses new values, except for the default, of the settings whose keys begin with `prefix`. `why` gives the reason and
    /// the remedy; `None` accepts them. At first only those of [`TABLE`] are refused.
    pub fn refuse(&self, prefix: &'static str, why: Option<String>) {
        match why {
            Some(why) => self.refusals.write().insert(prefix, why),
            None => self.refusals.write().remove(prefix),
        };
    }

    /// Drops the defaults that an older node could not read: tools write back all that they have read.
    pub fn drop_unreadable_defaults(&self, configs: &mut BTreeMap<String, String>) {
        let level = self.registry.view().level;
        configs.retain(|name, value| {
            !(level < level_of(name, value)
                && ConfigKey::find(name).is_some_and(|key| key.default == value))
        });
    }

    /// Checks the settings that the topic of this name is to have. `before` is the topic, if it exists.
    pub(crate) fn check(
        &self,
        name: &str,
        configs: &Configs,
        before: Option<&Topic>,
    ) -> Result<(), CatalogError> {
        for key in KEYS {
            let Some(value) = configs.set().get(key.name) else { continue };
            if value == key.default || before.is_some_and(|it| it.configs().get(key.name) == value)
            {
                continue;
            }
            if let Some(fault) = self.objection(name, key.name, value) {
                return Err(CatalogError::bad_value(key.name, value, &fault));
            }
        }
        Ok(())
    }

    fn objection(&self, topic: &str, key: &str, value: &str) -> Option<String> {
        let level = self.registry.view().level;
        if level < level_of(key, value) {
            return Some(format!(
                "the cluster is at level {}, so it may have nodes that do not know this setting; finish the upgrade first, with `thetis cluster upgrade`",
                level.0
            ));
        }
        let why = if is_of_level_one(key) && is_internal(topic) {
            "the server's own topics have no tables and no schemas"
        } else if key == TABLE && topic.starts_with("non-persistent://") {
            "a non-persistent topic keeps no records for a table; use a persistent one"
        } else {
            let refusals = self.refusals.read();
            return refusals.iter().find(|it| key.starts_with(it.0)).map(|it| it.1.clone());
        };
        Some(why.to_owned())
    }
}

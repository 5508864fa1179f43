//! The settings of topics: how values are checked, and a topic's values as text and typed. The settings themselves are in `table`.

mod effect;
mod table;
mod typed;
mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_types::spelling::nearest;
use thetis_types::{Durability, Profile, map_of};

use self::Allowed::{APlaceholder, AProfile, AtLeast, Between, Fraction, OneOf, SomeOf};
pub use self::table::{
    ASSUME_LATEST, ASSUME_MESSAGE, CLEANUP_POLICY, DURABILITY, KEYS, LINK, LINK_HOLD_BYTES,
    PARTITIONED, PLACEHOLDER, PROFILE, PROTECTED, REPLICAS, RETENTION_BYTES, RETENTION_MS,
    SCHEMA_SHARED, SCHEMA_VALIDATION, SEGMENT_RECORDS, TABLE, TopicConfig, UNDO_MS,
};
pub use self::values::{Cleanup, Compression, TableMode, TimestampType, Validation};
use crate::error::CatalogError;

/// Type of a configuration value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConfigType {
    /// `true` or `false`.
    Boolean,
    /// A signed 32-bit number.
    Int,
    /// A signed 64-bit number.
    Long,
    /// A decimal number.
    Double,
    /// Text.
    String,
    /// Texts, separated by commas.
    List,
}

/// What values of a key are allowed beyond their type.
#[derive(Clone, Copy, Debug)]
pub enum Allowed {
    /// All of them.
    Any,
    /// This number and higher ones.
    AtLeast(i64),
    /// Numbers from this to that.
    Between(i64, i64),
    /// Numbers from 0 to 1.
    Fraction,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// The name of a profile.
    AProfile,
    /// Text, or bytes after `hex:`.
    APlaceholder,
    /// A list of these words, which may be empty.
    SomeOf(&'static [&'static str]),
}

/// One configuration key.
#[derive(Clone, Copy, Debug)]
pub struct ConfigKey {
    /// Its name.
    pub name: &'static str,
    /// Its type.
    pub kind: ConfigType,
    /// The value of a topic that does not set it.
    pub default: &'static str,
    /// What it means.
    pub doc: &'static str,
    /// Its values.
    pub allowed: Allowed,
}

impl ConfigKey {
    /// The key of this name of a topic.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static ConfigKey> {
        ConfigKey::among(KEYS, name)
    }

    /// The key of this name among `keys`.
    #[must_use]
    pub fn among(keys: &'static [ConfigKey], name: &str) -> Option<&'static ConfigKey> {
        keys.iter().find(|key| key.name == name)
    }

    /// Whether `value` suits the key.
    ///
    /// # Errors
    /// Why not.
    pub fn check(&self, value: &str) -> Result<(), CatalogError> {
        let Some(mut fault) = self.fault(value) else { return Ok(()) };
        if let Ok(meant) = self.kafka_form(value)
            && self.fault(&meant).is_none()
        {
            fault += &format!("; write {meant:?}");
        }
        Err(CatalogError::bad_value(self.name, value, &fault))
    }

    fn fault(&self, value: &str) -> Option<String> {
        let number = match self.kind {
            ConfigType::Int => match value.parse::<i32>() {
                Ok(number) => i64::from(number),
                Err(_) => return Some("expected a 32-bit number".into()),
            },
            ConfigType::Long => match value.parse::<i64>() {
                Ok(number) => number,
                Err(_) => return Some("expected a 64-bit number".into()),
            },
            ConfigType::Double => match value.parse::<f64>() {
                Ok(number)
                    if matches!(self.allowed, Fraction) && !(0.0..=1.0).contains(&number) =>
                {
                    return Some("expected a number from 0 to 1".into());
                }
                Ok(_) => 0,
                Err(_) => return Some("expected a decimal number".into()),
            },
            ConfigType::Boolean | ConfigType::String | ConfigType::List => 0,
        };
        match self.allowed {
            AtLeast(least) if number < least => Some(format!("expected at least {least}")),
            Between(least, most) if !(least..=most).contains(&number) => {
                Some(format!("expected a number from {least} to {most}"))
            }
            OneOf(words) if !words.contains(&value) => {
                let named: Vec<_> = words.iter().filter(|word| !word.is_empty()).copied().collect();
                Some(format!("expected one of {}", named.join(", ")))
            }
            APlaceholder => values::placeholder(value).err(),
            AProfile => value.parse::<Profile>().err().map(|error| error.to_string()),
            SomeOf(_) if value.trim().is_empty() => None,
            SomeOf(words) if !value.split(',').all(|part| words.contains(&part.trim())) => {
                Some(format!("expected some of {}", words.join(", ")))
            }
            _ => None,
        }
    }
}

/// Checked values, and the typed settings that result from them.
#[derive(Clone, Debug, PartialEq)]
struct Values {
    set: BTreeMap<String, String>,
    typed: TopicConfig,
}

// The only decimal setting is never NaN.
impl Eq for Values {}

impl Values {
    fn new(set: BTreeMap<String, String>, inherited: &BTreeMap<String, String>) -> Values {
        let value = |name: &str| set.get(name).or_else(|| inherited.get(name)).map(String::as_str);
        Values { typed: TopicConfig::parse(value), set }
    }
}

impl Default for Values {
    fn default() -> Values {
        Values::new(BTreeMap::new(), &BTreeMap::new())
    }
}

/// What a topic that does not set a key takes instead of the table's default: the server's own
/// configuration. Checked once, shared by all topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Defaults(Arc<Values>);

impl Defaults {
    /// Checks the server's defaults.
    ///
    /// # Errors
    /// An unknown key, with the nearest known one, or a value that does not suit its key.
    pub fn new(values: BTreeMap<String, String>) -> Result<Defaults, CatalogError> {
        check_all(KEYS, &values)?;
        // A value that is the table's own was chosen by nobody, or might as well have been.
        let differs = |(name, value): &(String, String)| {
            ConfigKey::find(name).is_some_and(|key| key.default != value)
        };
        let set = map_of(values.into_iter().filter(differs));
        Ok(Defaults(Arc::new(Values::new(set, &BTreeMap::new()))))
    }

    /// These defaults, overridden by `values`.
    pub(crate) fn with(&self, values: &BTreeMap<String, String>) -> Result<Defaults, CatalogError> {
        Defaults::new(map_of(self.0.set.clone().into_iter().chain(values.clone())))
    }

    /// The defaults that say how long records stay, by key. A negative number means no limit.
    #[must_use]
    pub fn retention(&self) -> BTreeMap<String, i64> {
        let TopicConfig { retention_ms, retention_bytes, undo_ms, .. } = *self.typed();
        let all =
            [(RETENTION_MS, retention_ms), (RETENTION_BYTES, retention_bytes), (UNDO_MS, undo_ms)];
        map_of(all.map(|(key, value)| (key.to_owned(), value)))
    }

    /// The [retention](Defaults::retention) that keeps all that one of these keeps.
    pub fn longest(all: &mut dyn Iterator<Item = &BTreeMap<String, i64>>) -> BTreeMap<String, i64> {
        let mut longest = BTreeMap::<String, i64>::new();
        for (key, value) in all.flatten() {
            match longest.get_mut(key) {
                Some(known) if known.cast_unsigned() < value.cast_unsigned() => *known = *value,
                Some(_) => {}
                None => _ = longest.insert(key.clone(), *value),
            }
        }
        longest
    }

    /// These defaults with at least this retention.
    pub(crate) fn keeping(&self, other: &BTreeMap<String, i64>) -> Result<Defaults, CatalogError> {
        let longest = Defaults::longest(&mut [&self.retention(), other].into_iter());
        let known = longest.into_iter().filter(|(key, _)| ConfigKey::find(key).is_some());
        self.with(&map_of(known.map(|(key, value)| (key, value.to_string()))))
    }

    /// The settings of a topic that sets nothing.
    #[must_use]
    pub fn typed(&self) -> &TopicConfig {
        &self.0.typed
    }

    /// The default of a key, and whether it is the server's own.
    #[must_use]
    pub fn get(&self, key: &ConfigKey) -> (&str, bool) {
        self.0.set.get(key.name).map_or((key.default, false), |value| (value.as_str(), true))
    }
}

/// Checks `values` by `keys`.
///
/// # Errors
/// An unknown key, with the nearest known one, or a value that does not suit its key.
pub fn check_all(
    keys: &'static [ConfigKey],
    values: &BTreeMap<String, String>,
) -> Result<(), CatalogError> {
    for (name, value) in values {
        let key = ConfigKey::among(keys, name).ok_or_else(|| CatalogError::UnknownConfig {
            key: name.clone(),
            nearest: nearest(name, keys.iter().map(|key| key.name)),
        })?;
        key.check(value)?;
    }
    Ok(())
}

/// The configuration of a topic, defaults filled in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configs {
    /// Absent when empty, as most are.
    own: Option<Box<Values>>,
    defaults: Defaults,
}

impl Configs {
    /// Checks `set`, the values that differ from the defaults.
    ///
    /// # Errors
    /// An unknown key, with the nearest known one, or a value that does not suit its key.
    pub fn parse(
        set: &BTreeMap<String, String>,
        defaults: &Defaults,
    ) -> Result<Configs, CatalogError> {
        check_all(KEYS, set)?;
        let own = (!set.is_empty()).then(|| Box::new(Values::new(set.clone(), &defaults.0.set)));
        Ok(Configs { own, defaults: defaults.clone() })
    }

    /// The values that have an effect, typed.
    #[must_use]
    #[inline]
    pub fn typed(&self) -> &TopicConfig {
        self.own.as_ref().map_or(&self.defaults.0.typed, |own| &own.typed)
    }

    /// What the topic takes where it sets nothing.
    #[must_use]
    pub fn defaults(&self) -> &Defaults {
        &self.defaults
    }

    /// The values that differ from the defaults.
    #[must_use]
    pub fn set(&self) -> &BTreeMap<String, String> {
        static NOTHING: BTreeMap<String, String> = BTreeMap::new();
        self.own.as_ref().map_or(&NOTHING, |own| &own.set)
    }

    /// The value of a known key.
    ///
    /// # Panics
    /// For a key that is not in [`KEYS`].
    #[must_use]
    pub fn get(&self, name: &'static str) -> &str {
        let default = || self.defaults.get(ConfigKey::find(name).expect("a key of the table")).0;
        self.set().get(name).map_or_else(default, String::as_str)
    }

    /// The number of a known numeric key.
    ///
    /// # Panics
    /// For a key that is not numeric.
    #[must_use]
    pub fn number(&self, name: &'static str) -> i64 {
        self.get(name).parse().expect("numbers were checked when they were set")
    }

    /// Whether its cleanup policy has `policy`, `delete` or `compact`; it may have both.
    #[must_use]
    pub fn cleans_by(&self, policy: &str) -> bool {
        self.get(CLEANUP_POLICY).split(',').any(|part| part.trim() == policy)
    }

    /// The topic's own durability, if it chose one.
    #[must_use]
    pub fn durability(&self) -> Option<Durability> {
        self.flushes_each_record().map_or(self.typed().durability, |_| Some(Durability::Disk))
    }

    /// The topic's profile.
    #[must_use]
    pub fn profile(&self) -> Profile {
        self.typed().profile
    }
}

#[cfg(test)]
mod tests;

//! The settings and modes of subjects and contexts, and how metadata and rule sets are merged.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use thetis_schema_formats::Policy;
use thetis_types::set_of;

use crate::Level;

thetis_types::named_enum! {
    /// Which changes a subject takes.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    #[serde(rename_all = "UPPERCASE")]
    pub enum Mode {
        /// All but imports.
        #[default]
        ReadWrite = "READWRITE",
        /// None.
        ReadOnly = "READONLY",
        /// None. On a context, it also applies to subjects that have their own mode.
        #[serde(rename = "READONLY_OVERRIDE")]
        ReadOnlyOverride = "READONLY_OVERRIDE",
        /// New schemas bring their ids, and are not checked for compatibility.
        Import = "IMPORT",
    }
    /// Its name, such as `READWRITE`.
    pub fn name;
}

impl Mode {
    /// The mode of this name, in any case.
    #[must_use]
    pub fn of(name: &str) -> Option<Mode> {
        Mode::ALL.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(name))
    }
}

/// A [`Policy`] as a setting.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum CompatibilityPolicy {
    /// [`Policy::Strict`].
    Strict,
    /// [`Policy::Lenient`].
    Lenient,
}

/// The settings of a subject or a context. Each absent one is inherited.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// What is demanded of a new schema.
    pub compatibility: Option<Level>,
    /// How JSON Schema's optional properties are judged.
    pub compatibility_policy: Option<CompatibilityPolicy>,
    /// A property of the metadata. A new schema that has it is compared only with versions that have the same value.
    pub compatibility_group: Option<String>,
    /// Whether all schemas are normalized.
    pub normalize: Option<bool>,
    /// If false, new Avro schemas may have defaults that do not fit their types.
    pub validate_new_schemas: Option<bool>,
    /// What the metadata of a new schema is merged into.
    pub default_metadata: Option<Value>,
    /// What is merged into the metadata of a new schema.
    pub override_metadata: Option<Value>,
    /// What the rules of a new schema are merged into.
    pub default_rule_set: Option<Value>,
    /// What is merged into the rules of a new schema.
    pub override_rule_set: Option<Value>,
}

impl Config {
    /// Its level, or the default.
    #[must_use]
    pub fn level(&self) -> Level {
        self.compatibility.unwrap_or_default()
    }

    pub(super) fn policy(&self) -> Policy {
        match self.compatibility_policy {
            Some(CompatibilityPolicy::Lenient) => Policy::Lenient,
            Some(CompatibilityPolicy::Strict) | None => Policy::Strict,
        }
    }

    /// These settings, with those of `other` for the absent ones.
    pub(super) fn or(self, other: Config) -> Config {
        Config {
            compatibility: self.compatibility.or(other.compatibility),
            compatibility_policy: self.compatibility_policy.or(other.compatibility_policy),
            compatibility_group: self.compatibility_group.or(other.compatibility_group),
            normalize: self.normalize.or(other.normalize),
            validate_new_schemas: self.validate_new_schemas.or(other.validate_new_schemas),
            default_metadata: self.default_metadata.or(other.default_metadata),
            override_metadata: self.override_metadata.or(other.override_metadata),
            default_rule_set: self.default_rule_set.or(other.default_rule_set),
            override_rule_set: self.override_rule_set.or(other.override_rule_set),
        }
    }
}

/// Merges metadata or rule sets; later layers win. The result has its keys in order, and no empty parts.
pub(super) fn merged<const N: usize>(layers: [&Option<Value>; N]) -> Option<Value> {
    let mut all = Value::Null;
    layers.into_iter().flatten().for_each(|layer| merge(&mut all, layer));
    all.sort_all_objects();
    let parts = all.as_object_mut()?;
    parts.retain(|_, part| match part {
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        _ => !part.is_null(),
    });
    (!parts.is_empty()).then_some(all)
}

fn merge(into: &mut Value, layer: &Value) {
    match (into, layer) {
        (_, Value::Null) => {}
        (Value::Object(into), Value::Object(layer)) => {
            for (key, value) in layer {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(into), Value::Array(layer)) => {
            // A rule replaces the one of its name.
            let name = |item: &Value| item.get("name").unwrap_or(item).to_string();
            let replaced = set_of(layer.iter().map(name));
            into.retain(|item| !replaced.contains(&name(item)));
            into.extend_from_slice(layer);
        }
        (into, layer) => layer.clone_into(into),
    }
}

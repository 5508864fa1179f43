//! Whether a new schema may follow those that a topic has.

use serde_json::Value;

use crate::avro::reads;
use crate::{Registered, Schema, SchemaType};

/// Why a schema may not follow the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Incompatible(&'static str);

/// What a topic demands of a new schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Compatibility {
    /// A consumer with the new schema reads what was written before.
    is_backward: bool,
    /// A consumer with the previous schema reads what is written from now on.
    is_forward: bool,
    /// That holds for all earlier schemas, not only for the last one.
    is_transitive: bool,
    /// No other schema is accepted at all.
    is_frozen: bool,
}

impl Compatibility {
    /// The level of this name: `BACKWARD`, `FORWARD` or `FULL`, each also with `_TRANSITIVE`, `ALWAYS_COMPATIBLE` or
    /// `ALWAYS_INCOMPATIBLE`. Any other name means `FULL`.
    #[must_use]
    pub fn of(name: &str) -> Compatibility {
        let is_open = name == "ALWAYS_COMPATIBLE";
        Compatibility {
            is_backward: !is_open && !name.starts_with("FORWARD"),
            is_forward: !is_open && !name.starts_with("BACKWARD"),
            is_transitive: name.ends_with("TRANSITIVE"),
            is_frozen: name == "ALWAYS_INCOMPATIBLE",
        }
    }

    /// Whether `new` may follow the `known` schemas, which are in the order of their versions.
    ///
    /// # Errors
    /// Why not.
    pub fn check(self, known: &[Registered], new: &Schema) -> Result<(), Incompatible> {
        if self.is_frozen && !known.is_empty() {
            return Err(Incompatible("the topic takes no other schema"));
        }
        if !self.is_backward && !self.is_forward {
            return Ok(());
        }
        let count = if self.is_transitive { known.len() } else { 1 };
        known.iter().rev().take(count).try_for_each(|old| self.check_pair(&old.schema, new))
    }

    fn check_pair(self, old: &Schema, new: &Schema) -> Result<(), Incompatible> {
        if old.is_same(new) {
            return Ok(());
        }
        if old.r#type != new.r#type {
            return Err(Incompatible("the topic has a schema of another type"));
        }
        let json = |schema: &Schema| serde_json::from_slice::<Value>(&schema.definition).ok();
        let root = |schema: &Schema| json(schema)?.get("rootMessageTypeName").cloned();
        match new.r#type {
            SchemaType::PROTOBUF_NATIVE if root(old) == root(new) => Ok(()),
            SchemaType::AVRO | SchemaType::JSON | SchemaType::PROTOBUF => {
                let (Some(old), Some(new)) = (json(old), json(new)) else {
                    return Err(Incompatible("the definition is no Avro schema"));
                };
                if (self.is_backward && !reads(&new, &old))
                    || (self.is_forward && !reads(&old, &new))
                {
                    let why = "a field that only the reader has needs a default, and others keep their type";
                    return Err(Incompatible(why));
                }
                Ok(())
            }
            _ => Err(Incompatible("the topic has another schema of this type")),
        }
    }
}

#[cfg(test)]
mod tests;

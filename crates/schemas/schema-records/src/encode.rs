//! From JSON to a key or value as a registry's serializer writes it.

use std::sync::Arc;

use bytes::Bytes;
use thetis_catalog::Topic;
use thetis_schema::registry::{Subject, Which};
use thetis_schema_formats::json::tree_bytes;
use thetis_schema_formats::{Budget, Parsed};

use crate::framing::prefix;
use crate::{Resolver, Schema, Side, Unavailable};

/// Encodes with one schema.
pub struct Encoder {
    schema: Arc<Schema>,
    prefix: Bytes,
}

impl Resolver {
    /// The encoder for the latest schema of a topic's keys or values, or why there is none. `message` is the full name of a
    /// Protobuf message; by default the one that the topic shares with Pulsar, or else the first.
    ///
    /// # Errors
    /// The schemas cannot be read now.
    pub fn encoder(
        &self,
        topic: &Topic,
        side: Side,
        message: Option<&str>,
    ) -> Result<Result<Encoder, String>, Unavailable> {
        let shared = self.links_in_use(topic)?.and_then(|it| it.message(side));
        let subject = Subject::of_topic(&topic.name, side == Side::Key);
        let view = self.registry.view()?;
        let Ok(version) = view.version(&subject, Which::Latest, false) else {
            return Ok(Err(format!(
                "the subject {subject} has no schema; register one, or set thetis.schema.shared if the topic has a Pulsar schema"
            )));
        };
        let parsed = view.parsed(&version)?;
        let path = match (&parsed, message) {
            (Parsed::Protobuf(file), Some(name)) => file.message_path(name),
            (Parsed::Protobuf(file), None) => {
                shared.and_then(|it| file.message_path(&it)).or(Some(vec![0]))
            }
            (_, name) => name.is_none().then(Vec::new),
        };
        let Some(path) = path else {
            let name = message.unwrap_or_default();
            return Ok(Err(format!(
                "the latest schema of {subject} has no Protobuf message {name:.200}; give a full name, or none"
            )));
        };
        let prefix = prefix(version.id, &path);
        Ok(self.registry_schema(&version, &parsed, path).map(|schema| Encoder { schema, prefix }))
    }
}

impl Encoder {
    /// The prefix and the payload.
    ///
    /// # Errors
    /// What is wrong with `json`, as the rest of a sentence about it.
    pub fn encode(&self, json: &[u8], budget: &mut Budget) -> Result<Vec<u8>, String> {
        let Schema { codec, name, .. } = &*self.schema;
        let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
        let payload = codec.encode_text(json, budget).map_err(|why| {
            // The syntax errors of this parser name line and column.
            let has_room = budget.take(tree_bytes(json)).is_ok();
            match has_room.then(|| serde_json::from_slice::<serde_json::Value>(json)) {
                Some(Err(why)) => format!("is not JSON: {why}"),
                _ => format!("does not fit {name}: {why}"),
            }
        })?;
        Ok([&self.prefix[..], &payload].concat())
    }
}

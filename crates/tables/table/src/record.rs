//! Makes the [`Record`] of a table from one of its topic: finds the schema of its value, and decodes its key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::IgnoredAny;
use thetis_catalog::Topic;
use thetis_catalog::config::TableMode;
use thetis_columns::{DECODED_KEY_BYTES_MAX, json_key_text, key_text};
use thetis_schema_formats::shape::{Shape, Type};
use thetis_schema_formats::value::Value;
use thetis_schema_formats::{Budget, Codec};
use thetis_schema_records::{
    Embedded, Field, Reader, Record as Found, Resolver, Side, Unavailable,
};
use thetis_types::EntryFormat;

use crate::topic::origin_of;
use crate::{Encoding, Origin, Record};

/// For the records of one read.
pub(crate) struct RecordReader<'a> {
    topic: &'a Topic,
    origin: Origin,
    reader: Reader<'a>,
    /// For keys and for values, unless the table keeps such JSON as bytes.
    embedded: Option<[Embedded<'a>; 2]>,
    budget: Budget,
}

/// A key or a value.
enum Content {
    Null,
    Plain(Bytes),
    Typed(Arc<dyn Codec>, Bytes),
    Bad(String),
}

impl<'a> RecordReader<'a> {
    pub(crate) fn new(
        resolver: &'a Resolver,
        topic: &'a Topic,
        reads_embedded: bool,
    ) -> RecordReader<'a> {
        let (config, mut reader) = (topic.config(), resolver.reader(topic));
        if config.table_assumes_latest {
            reader = reader.assuming_latest(&config.table_assumed_message);
        }
        let embedded = reads_embedded.then(|| [resolver.embedded(), resolver.embedded()]);
        RecordReader {
            topic,
            origin: origin_of(topic),
            reader,
            embedded,
            budget: resolver.budget(),
        }
    }

    /// Copies the bytes: slices would keep write buffers and expanded entries in memory.
    pub(crate) fn record(
        &mut self,
        partition: u32,
        format: EntryFormat,
        mut found: Found,
    ) -> Result<Record, Unavailable> {
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let (config, Origin { is_keyed, is_copy, .. }) = (self.topic.config(), &self.origin);
        let (is_keyed, is_copy, is_decoded) = (*is_keyed, *is_copy, config.table != TableMode::Raw);
        // Pulsar's tombstone is an empty message.
        let may_be_tombstone =
            is_keyed && format == EntryFormat::PulsarMessage && found.key.is_some();
        found.value =
            found.value.as_ref().filter(|it| !(may_be_tombstone && it.is_empty())).map(copy);
        let mut value = found.value.clone();
        // Compaction goes by the key of the message, not by one inside its payload.
        if is_decoded && found.fault.is_none() && (is_copy || !config.cleanup.compacts) {
            self.reader.split(&mut found)?;
        }
        let encoding = match &found.fault {
            Some(fault) => Encoding::Bad(fault.clone()),
            None if !is_decoded || value.is_none() => Encoding::Raw,
            None => match self.content(&found, Side::Value)? {
                Content::Null if is_copy => {
                    value = None;
                    Encoding::Raw
                }
                Content::Null => Encoding::Null,
                Content::Plain(_) if is_copy => Encoding::Bad(
                    "it has no schema; set value.converter.schemas.enable=true, or use a schema registry".to_owned(),
                ),
                Content::Plain(bytes) => {
                    value = Some(bytes);
                    Encoding::Raw
                }
                Content::Typed(codec, payload) => Encoding::Typed(codec, payload),
                Content::Bad(reason) => Encoding::Bad(reason),
            },
        };
        let has_key = is_keyed && is_decoded && found.key.is_some();
        let decoded_key = if has_key { self.decoded_key(&found)? } else { None };
        Ok(Record {
            partition: if self.topic.segments().is_some() { 0 } else { partition.cast_signed() },
            offset: found.offset.0,
            timestamp_ms: found.timestamp,
            key: found.key.as_ref().map(copy),
            has_null_in_key: decoded_key.as_ref().is_some_and(|it| it.1),
            decoded_key: decoded_key.map(|it| it.0),
            headers: found
                .headers
                .iter()
                .map(|it| (copy(&it.key), it.value.as_ref().map(copy)))
                .collect(),
            value,
            encoding,
        })
    }

    fn content(&mut self, found: &Found, side: Side) -> Result<Content, Unavailable> {
        let is_key = side == Side::Key;
        let whole = if is_key { &found.key } else { &found.value }.clone().unwrap_or_default();
        let (typed, bytes) = match self.reader.field(found, side)? {
            Field::Null => return Ok(Content::Null),
            Field::Bad(reason) => return Ok(Content::Bad(reason)),
            Field::Plain(bytes) => (None, bytes),
            Field::Typed(schema, payload) => (Some(&schema.codec), payload),
        };
        // Pulsar's connectors send Connect's JSON under a schema of bytes.
        let is_bytes = |it: &&Arc<dyn Codec>| it.shape().types[it.shape().root] == Type::Bytes;
        if let Some(codec) = typed.filter(|it| !(self.origin.is_copy && is_bytes(it))) {
            return Ok(Content::Typed(codec.clone(), whole.slice_ref(bytes)));
        }
        let embedded = self.embedded.as_mut().map(|it| it[usize::from(is_key)].find(bytes));
        Ok(match embedded.unwrap_or(Ok(None)) {
            Ok(Some((codec, payload))) => Content::Typed(codec, whole.slice_ref(payload)),
            Ok(None) => Content::Plain(whole.slice_ref(bytes)),
            Err(reason) => Content::Bad(reason),
        })
    }

    /// The text, and whether a field is null. None if the key is compared as it is stored.
    fn decoded_key(&mut self, found: &Found) -> Result<Option<(String, bool)>, Unavailable> {
        let is_copy = self.origin.is_copy;
        // The key in such a payload is not the one that compaction goes by.
        if !is_copy && self.reader.has_inline_key(found)? {
            return Ok(None);
        }
        let text = match self.content(found, Side::Key)? {
            Content::Typed(codec, payload) if payload.len() <= DECODED_KEY_BYTES_MAX => {
                // Keys that differ in a part which is left out would become one.
                let key =
                    codec.salvage(&payload, &mut self.budget).ok().filter(|it| it.1.is_none());
                key.and_then(|(key, _)| {
                    Some((key_text(codec.shape(), &key, !is_copy)?, has_null(codec.shape(), &key)))
                })
            }
            Content::Plain(bytes) if is_copy && bytes.len() <= DECODED_KEY_BYTES_MAX => {
                let fields: BTreeMap<String, Option<IgnoredAny>> =
                    serde_json::from_slice(&bytes).unwrap_or_default();
                json_key_text(&bytes).map(|it| (it, fields.values().any(Option::is_none)))
            }
            _ => None,
        };
        self.budget.end_value().map_err(Unavailable)?;
        Ok(text)
    }
}

/// Whether a field of a key is null, apart from the one for the properties that a JSON Schema does not declare.
fn has_null(shape: &Shape, key: &Value<'_>) -> bool {
    let (Type::Struct(fields), Value::Struct(values)) = (&shape.types[shape.root], key) else {
        return false;
    };
    fields
        .iter()
        .zip(values)
        .any(|it| *it.1 == Value::Null && shape.types[it.0.r#type] != Type::Json)
}

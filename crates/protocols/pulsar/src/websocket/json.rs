//! The JSON of the WebSocket API, with its forms of ids and times.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT};
use prost::Message as _;
use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use thetis_records::pulsar::client::Encryption;
use thetis_records::pulsar::{KeyValue, Metadata, SingleMetadata};

use super::publisher::Outgoing;
use super::socket::ErrorCode;
use crate::bounds::MESSAGE_PROPERTIES_MAX;
use crate::rates::time_text;
use crate::wire::MessageId;

/// Bytes of the id of a message, in base64.
const ID_BYTES_MAX: usize = 16 << 10;

/// Why a message is not published.
pub(super) type Failure = (ErrorCode, String);

/// Text, for which Pulsar also takes a number or a boolean.
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Text, D::Error> {
        deserializer.deserialize_any(TextVisitor).map(Text)
    }
}

struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = String;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E>(self, value: &str) -> Result<String, E> {
        Ok(value.to_owned())
    }

    fn visit_bool<E>(self, value: bool) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_i64<E>(self, value: i64) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_u64<E>(self, value: u64) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_f64<E>(self, value: f64) -> Result<String, E> {
        Ok(value.to_string())
    }
}

/// The properties of a message, of which no more are read than it may have.
struct Properties(BTreeMap<String, Text>);

impl<'de> Deserialize<'de> for Properties {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Properties, D::Error> {
        deserializer.deserialize_map(Properties(BTreeMap::new()))
    }
}

impl<'de> Visitor<'de> for Properties {
    type Value = Properties;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Properties, A::Error> {
        while let Some((key, value)) = map.next_entry()? {
            self.0.insert(key, value);
            if self.0.len() > MESSAGE_PROPERTIES_MAX {
                let why =
                    format!("a message exceeds the limit of {MESSAGE_PROPERTIES_MAX} properties");
                return Err(A::Error::custom(why));
            }
        }
        Ok(self)
    }
}

/// The request of a producer.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Publish {
    payload: Option<String>,
    properties: Option<Properties>,
    context: Option<Text>,
    key: Option<Text>,
    event_time: Option<String>,
    deliver_at: Option<i64>,
    deliver_after_ms: Option<i64>,
}

impl Publish {
    /// Its context, and its message.
    pub(super) fn into_message(
        mut self,
        now_ms: i64,
    ) -> (Option<String>, Result<Outgoing, Failure>) {
        let context = self.context.take().map(|it| it.0);
        (context, self.read(now_ms).map_err(|why| (ErrorCode::Payload, why)))
    }

    fn read(self, now_ms: i64) -> Result<Outgoing, String> {
        let payload = self.payload.ok_or("the field payload is missing")?;
        let value = STANDARD_PAD_INDIFFERENT.decode(payload);
        let value = value.map_err(|error| format!("the payload is not base64: {error}"))?;
        let event_time = self.event_time.map(|text| {
            read_time(&text).ok_or_else(|| {
                format!(
                    "eventTime is {text:.64?}: give a time such as 2021-10-29T16:01:38.967-07:00"
                )
            })
        });
        let properties = self.properties.into_iter().flat_map(|all| all.0);
        let single = SingleMetadata {
            properties: properties.map(|(key, value)| KeyValue { key, value: value.0 }).collect(),
            partition_key: self.key.map(|it| it.0),
            event_time: event_time.transpose()?,
            ..SingleMetadata::default()
        };
        let after = self.deliver_after_ms.filter(|ms| *ms > 0).map(|ms| now_ms.saturating_add(ms));
        let deliver_at = after.or(self.deliver_at.filter(|ms| *ms > 0));
        Ok(Outgoing { single, value: value.into(), deliver_at })
    }
}

/// The response to a producer.
pub(super) fn receipt(context: Option<String>, outcome: Result<MessageId, Failure>) -> String {
    let mut receipt = match outcome {
        Ok(id) => json!({ "result": "ok", "errorCode": 0, "messageId": write_id(&id) }),
        Err((code, why)) => {
            let code = code as u16;
            json!({ "result": format!("send-error:{code}"), "errorCode": code, "errorMsg": why })
        }
    };
    if let Some(context) = context {
        receipt["context"] = context.into();
    }
    receipt.to_string()
}

/// The request of a consumer or reader.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Request {
    pub(super) r#type: Option<String>,
    #[serde(default, deserialize_with = "id_of")]
    pub(super) message_id: Option<MessageId>,
    pub(super) permit_messages: Option<u32>,
}

fn id_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<MessageId>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    text.map(|text| read_id(&text).map_err(D::Error::custom)).transpose()
}

/// A message for a consumer. `entry` is the metadata of its entry.
pub(super) fn message(
    id: &MessageId,
    entry: &Metadata,
    (single, value): &(SingleMetadata, bytes::Bytes),
    redeliveries: u32,
) -> Value {
    let mut message = json!({
        "messageId": write_id(id),
        "properties": object(&single.properties),
        "publishTime": time_text(entry.publish_time),
        "redeliveryCount": redeliveries,
    });
    message["payload"] = STANDARD.encode(value).into();
    if let Some(ms) = single.event_time.filter(|ms| *ms > 0) {
        message["eventTime"] = time_text(ms).into();
    }
    if let Some(key) = &single.partition_key {
        message["key"] = key.clone().into();
    }
    message
}

/// What a consumer needs to decrypt a message.
pub(super) fn encryption_context(entry: &Metadata, encryption: &Encryption) -> Value {
    const COMPRESSIONS: [&str; 5] = ["NONE", "LZ4", "ZLIB", "ZSTD", "SNAPPY"];
    let keys = encryption.keys.iter().map(|key| {
        let value = STANDARD.encode(&key.value);
        (key.name.clone(), json!({ "keyValue": value, "metadata": object(&key.metadata) }))
    });
    let compression = usize::try_from(entry.compression()).ok().and_then(|it| COMPRESSIONS.get(it));
    json!({
        "keys": Value::from_iter(keys),
        "param": STANDARD.encode(encryption.param()),
        "algorithm": encryption.algorithm,
        "compressionType": compression,
        "uncompressedMessageSize": entry.uncompressed_size(),
        "batchSize": entry.num_messages_in_batch,
    })
}

fn object(pairs: &[KeyValue]) -> Value {
    pairs.iter().map(|it| (it.key.clone(), it.value.clone())).collect()
}

/// An id as Pulsar's clients serialize it, in base64.
fn write_id(id: &MessageId) -> String {
    STANDARD.encode(id.encode_to_vec())
}

pub(super) fn read_id(text: &str) -> Result<MessageId, String> {
    if text.len() > ID_BYTES_MAX {
        return Err(format!("{} bytes in a messageId; the limit is {ID_BYTES_MAX}", text.len()));
    }
    let bytes = STANDARD_PAD_INDIFFERENT.decode(text).ok().filter(|it| !it.is_empty());
    let id = bytes.and_then(|bytes| MessageId::decode(&bytes[..]).ok());
    id.ok_or_else(|| format!("{text:?} is no messageId: give the one of a message"))
}

/// Milliseconds since 1970 of a time in RFC 3339.
fn read_time(text: &str) -> Option<u64> {
    let (local, offset) = match text.strip_suffix('Z') {
        Some(local) => (local, "+00:00"),
        None => text.split_at_checked(text.len().checked_sub("+00:00".len())?)?,
    };
    let local = humantime::parse_rfc3339(&format!("{local}Z")).ok()?;
    let local = u64::try_from(local.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
    let (sign, offset) = offset.split_at_checked(1)?;
    let (hours, minutes) = offset.split_once(':')?;
    let offset_ms = (hours.parse::<u64>().ok()? * 60 + minutes.parse::<u64>().ok()?) * 60_000;
    match sign {
        "+" => local.checked_sub(offset_ms),
        "-" => local.checked_add(offset_ms),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_have_the_form_of_pulsar() {
        let id = MessageId { ledger: 0, entry: 3, ..MessageId::default() };
        assert_eq!(write_id(&id), "CAAQAw==");
        assert_eq!(read_id("CAAQAw=="), Ok(id));
        for bad in ["", "?", "/w=="] {
            assert!(read_id(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn times_are_read_with_any_offset() {
        let ms = read_time("2021-10-29T16:01:38.967-07:00").unwrap();
        assert_eq!(time_text(ms), "2021-10-29T23:01:38.967Z");
        assert_eq!(read_time("2021-10-30T04:31:38.967+05:30"), Some(ms));
        assert_eq!(read_time("2021-10-29T23:01:38Z"), Some(ms - 967));
        for bad in ["", "yesterday", "2021-10-29T23:01:38", "1970-01-01T00:00:00+01:00", "ääää"]
        {
            assert_eq!(read_time(bad), None, "{bad}");
        }
        assert_eq!(time_text(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}

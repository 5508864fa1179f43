//! Kafka's headers, which are bytes, as Pulsar's properties, which are text, and back.

use std::collections::{BTreeMap, HashSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use crate::kafka::Header;
use crate::limits::HEADERS_MAX;
use crate::pulsar::KeyValue;

/// A property with this prefix says that the property named by the rest is in base64.
const ENCODED: &str = "__base64.";

/// Of several headers with one name only the last is kept: Pulsar's clients disagree about which they show.
pub(super) fn properties_of(headers: impl IntoIterator<Item = Header>) -> Vec<KeyValue> {
    let headers = Vec::from_iter(headers.into_iter().take(HEADERS_MAX));
    let mut names = HashSet::new();
    let mut properties = Vec::new();
    for Header { key, value } in headers.into_iter().rev() {
        if !names.insert(key.clone()) {
            continue;
        }
        let key = String::from_utf8_lossy(&key).into_owned();
        let value = String::from_utf8(value.unwrap_or_default().into()).unwrap_or_else(|binary| {
            properties.push(KeyValue { key: format!("{ENCODED}{key}"), value: "true".into() });
            STANDARD.encode(binary.as_bytes())
        });
        properties.push(KeyValue { key, value });
    }
    properties.reverse();
    properties
}

/// Undoes the encoding, so that a message that a Pulsar client has passed on has its original headers.
pub(super) fn headers_of(properties: &[KeyValue]) -> Vec<Header> {
    let marked: HashSet<&str> =
        properties.iter().filter_map(|it| it.key.strip_prefix(ENCODED)).collect();
    let decoded: BTreeMap<&str, Bytes> = properties
        .iter()
        .filter(|it| marked.contains(&it.key[..]))
        .filter_map(|it| Some((&it.key[..], STANDARD.decode(&it.value).ok()?.into())))
        .collect();
    let is_mark =
        |name: &str| name.strip_prefix(ENCODED).is_some_and(|it| decoded.contains_key(it));
    let header = |KeyValue { key, value }: &KeyValue| Header {
        key: key.clone().into(),
        value: Some(decoded.get(&key[..]).cloned().unwrap_or_else(|| value.clone().into())),
    };
    properties.iter().filter(|it| !is_mark(&it.key)).take(HEADERS_MAX).map(header).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(key: &'static str, value: &'static [u8]) -> Header {
        Header { key: key.into(), value: Some(value.into()) }
    }

    #[test]
    fn binary_values_are_marked_and_come_back() {
        let headers = [header("twice", b"1"), header("id", &[0, 200]), header("twice", b"2")];
        let properties = properties_of(headers.to_vec());
        let shown: Vec<_> = properties.iter().map(|it| (&it.key[..], &it.value[..])).collect();
        assert_eq!(shown, [("id", "AMg="), ("__base64.id", "true"), ("twice", "2")]);
        assert_eq!(headers_of(&properties), headers[1..]);
    }

    #[test]
    fn a_mark_on_something_else_is_an_ordinary_property() {
        let headers = [header("id", b"no base64"), header("__base64.id", b"true")];
        assert_eq!(headers_of(&properties_of(headers.to_vec())), headers);
    }
}

//! The headers from which admin clients rebuild a message that they look at. Java reads a header as Latin-1.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use thetis_records::pulsar::Metadata;

use crate::http::stats;
use crate::rates::time_text;

pub(super) fn headers(id: String, metadata: &Metadata) -> Vec<(String, String)> {
    let (key, is_encoded) = match &metadata.partition_key {
        Some(key) if !key.chars().all(is_latin) || key.trim() != key => {
            (Some(STANDARD.encode(key)), Some(true))
        }
        key => (key.clone(), metadata.partition_key_b64_encoded),
    };
    let headers = [
        ("Message-ID", Some(id)),
        ("publish-time", Some(time_text(metadata.publish_time))),
        ("event-time", metadata.event_time.map(time_text)),
        ("producer-name", Some(metadata.producer_name.clone())),
        ("sequence-id", Some(metadata.sequence_id.cast_signed().to_string())),
        ("partition-key", key),
        ("partition-key-b64-encoded", is_encoded.map(|it| it.to_string())),
        ("Base64-ordering-key", metadata.ordering_key.as_ref().map(|it| STANDARD.encode(it))),
        ("null-value", metadata.null_value.map(|it| it.to_string())),
        ("num-batch-message", metadata.num_messages_in_batch.map(|it| it.to_string())),
        ("PROPERTY", Some(escaped(&stats::object(&metadata.properties).to_string()))),
    ];
    let named = |(name, value): (_, Option<_>)| Some((format!("X-Pulsar-{name}"), value?));
    headers.into_iter().filter_map(named).collect()
}

fn is_printable(character: char) -> bool {
    matches!(character, ' '..='~')
}

fn is_latin(character: char) -> bool {
    is_printable(character) || matches!(character, '\u{a0}'..='\u{ff}')
}

/// The same JSON in printable ASCII.
fn escaped(json: &str) -> String {
    let escape = |unit: u16| match char::from_u32(unit.into()).filter(|it| is_printable(*it)) {
        Some(character) => character.to_string(),
        None => format!("\\u{unit:04x}"),
    };
    json.encode_utf16().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use thetis_records::pulsar::KeyValue;

    use super::*;

    #[test]
    fn text_that_is_no_ascii_survives_as_a_header() {
        let metadata = Metadata {
            partition_key: Some("€".to_owned()),
            properties: vec![KeyValue { key: "name".to_owned(), value: "é😀".to_owned() }],
            null_value: Some(true),
            sequence_id: 7,
            ..Metadata::default()
        };
        let headers = thetis_types::map_of(headers("1:2".to_owned(), &metadata));
        let said = |name: &str| headers[&format!("X-Pulsar-{name}")].as_str();
        assert_eq!(said("PROPERTY"), r#"{"name":"\u00e9\ud83d\ude00"}"#);
        assert_eq!([said("partition-key"), said("partition-key-b64-encoded")], ["4oKs", "true"]);
        assert_eq!([said("null-value"), said("sequence-id")], ["true", "7"]);
    }
}

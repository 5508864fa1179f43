//! How `thetis consume` writes a record: by a format string, length-prefixed, or as JSON.

use std::io::{self, BufWriter, Write};
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Serialize;
use thetis_kafka::records::{Header, Record};

use crate::output;
use thetis_link::client::Fetched;

/// Bytes written to stdout at once.
const WRITE_BYTES: usize = 64 << 10;

/// The form of the output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordFormat {
    /// Text with fields in it.
    Template(Vec<TemplatePiece>),
    /// The value behind its length, four bytes, big-endian.
    LengthPrefixed,
    /// One object a line.
    Json,
}

/// A part of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TemplatePiece {
    /// Bytes written as they are.
    Text(Vec<u8>),
    /// The value.
    Value,
    /// The key.
    Key,
    /// The headers, as `name=value` with commas between them.
    Headers,
    /// The timestamp in RFC 3339.
    Time,
    /// The offset.
    Offset,
    /// The partition.
    Partition,
    /// The topic.
    Topic,
    /// The timestamp, in milliseconds since 1970.
    Timestamp,
}

/// A record under `--json`. Fields are only added.
#[derive(Serialize)]
struct JsonRecord<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: i64,
    #[serde(flatten)]
    key: JsonBytes<'a>,
    #[serde(flatten)]
    value: JsonBytes<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<JsonHeader<'a>>,
}

/// A header of a record under `--json`.
#[derive(Serialize)]
struct JsonHeader<'a> {
    name: String,
    /// Only for a name that is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    name_base64: Option<String>,
    #[serde(flatten)]
    value: JsonBytes<'a>,
}

/// Bytes under a name: as text when they are text, else in base64 under another name.
struct JsonBytes<'a> {
    name: &'static str,
    base64_name: &'static str,
    bytes: Option<&'a [u8]>,
}

impl Serialize for JsonBytes<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap;
        let mut map = serializer.serialize_map(Some(1))?;
        match self.bytes.map(|bytes| (bytes, std::str::from_utf8(bytes))) {
            None => map.serialize_entry(self.name, &None::<&str>)?,
            Some((_, Ok(text))) => map.serialize_entry(self.name, text)?,
            Some((bytes, Err(_))) => {
                map.serialize_entry(self.base64_name, &BASE64.encode(bytes))?
            }
        }
        map.end()
    }
}

impl RecordFormat {
    /// The value and a newline.
    pub fn values() -> RecordFormat {
        RecordFormat::Template(vec![TemplatePiece::Value, TemplatePiece::Text(b"\n".to_vec())])
    }

    /// The key, a separator, the value and a newline.
    pub fn pairs(separator: &[u8]) -> RecordFormat {
        let [between, end] = [separator, b"\n"].map(|text| TemplatePiece::Text(text.to_vec()));
        RecordFormat::Template(vec![TemplatePiece::Key, between, TemplatePiece::Value, end])
    }

    /// Makes a record fit for a terminal. JSON has its own escapes.
    fn escape(&self, fetched: &mut Fetched) {
        if *self != RecordFormat::Json {
            let Record { key, value, headers, .. } = &mut fetched.record;
            let headers =
                headers.iter_mut().flat_map(|it| it.value.iter_mut().chain([&mut it.key]));
            for bytes in [key, value].into_iter().flatten().chain(headers) {
                *bytes = output::record(bytes).into();
            }
        }
    }

    /// Writes records to stdout, and flushes it.
    pub fn print(&self, records: Vec<Fetched>) -> io::Result<()> {
        let mut out = BufWriter::with_capacity(WRITE_BYTES, io::stdout().lock());
        for mut fetched in records {
            if output::is_terminal() {
                self.escape(&mut fetched);
            }
            self.write(&mut out, &fetched)?;
        }
        out.flush()
    }

    fn write(&self, out: &mut impl Write, fetched: &Fetched) -> io::Result<()> {
        let Fetched { topic, record, .. } = fetched;
        let value = record.value.as_deref();
        match self {
            RecordFormat::Json => output::json_line(out, &json(topic, fetched)),
            RecordFormat::LengthPrefixed => {
                let value = value.unwrap_or_default();
                let length = u32::try_from(value.len())
                    .map_err(|_| io::Error::other("a value is too long for its length"))?;
                out.write_all(&length.to_be_bytes())?;
                out.write_all(value)
            }
            RecordFormat::Template(pieces) => pieces.iter().try_for_each(|piece| match piece {
                TemplatePiece::Text(text) => out.write_all(text),
                TemplatePiece::Value => out.write_all(value.unwrap_or_default()),
                TemplatePiece::Key => out.write_all(record.key.as_deref().unwrap_or_default()),
                TemplatePiece::Headers => write_headers(out, &record.headers),
                TemplatePiece::Time => out.write_all(output::time(record.timestamp).as_bytes()),
                TemplatePiece::Offset => write!(out, "{}", record.offset),
                TemplatePiece::Partition => write!(out, "{}", fetched.partition),
                TemplatePiece::Topic => out.write_all(topic.as_bytes()),
                TemplatePiece::Timestamp => write!(out, "{}", record.timestamp),
            }),
        }
    }
}

/// A header without a value is its name alone.
fn write_headers(out: &mut impl Write, headers: &[Header]) -> io::Result<()> {
    for (index, header) in headers.iter().enumerate() {
        if index > 0 {
            out.write_all(b",")?;
        }
        out.write_all(&header.key)?;
        if let Some(value) = &header.value {
            out.write_all(b"=")?;
            out.write_all(value)?;
        }
    }
    Ok(())
}

impl FromStr for RecordFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<RecordFormat, String> {
        let mut pieces = Vec::new();
        let mut plain = Vec::new();
        let mut chars = text.chars();
        while let Some(c) = chars.next() {
            let literal = match c {
                '%' => match field(chars.next())? {
                    Some(piece) => {
                        pieces.push(TemplatePiece::Text(std::mem::take(&mut plain)));
                        pieces.push(piece);
                        continue;
                    }
                    None => '%',
                },
                '\\' => match chars.next() {
                    Some('n') => '\n',
                    Some('t') => '\t',
                    Some('0') => '\0',
                    Some('\\') => '\\',
                    _ => return Err("after \\ write n, t, 0 or \\".to_owned()),
                },
                c => c,
            };
            plain.extend_from_slice(literal.encode_utf8(&mut [0; 4]).as_bytes());
        }
        pieces.push(TemplatePiece::Text(plain));
        pieces.retain(|piece| *piece != TemplatePiece::Text(Vec::new()));
        Ok(RecordFormat::Template(pieces))
    }
}

/// The field a letter after the percent sign stands for; `None` for the percent sign itself.
fn field(letter: Option<char>) -> Result<Option<TemplatePiece>, String> {
    match letter {
        Some('v' | 's') => Ok(Some(TemplatePiece::Value)),
        Some('k') => Ok(Some(TemplatePiece::Key)),
        Some('h') => Ok(Some(TemplatePiece::Headers)),
        Some('d') => Ok(Some(TemplatePiece::Time)),
        Some('o') => Ok(Some(TemplatePiece::Offset)),
        Some('p') => Ok(Some(TemplatePiece::Partition)),
        Some('t') => Ok(Some(TemplatePiece::Topic)),
        Some('T') => Ok(Some(TemplatePiece::Timestamp)),
        Some('%') => Ok(None),
        _ => Err("after % write v, k, h, o, p, t, T, d or %".to_owned()),
    }
}

fn json<'a>(topic: &'a str, fetched: &'a Fetched) -> JsonRecord<'a> {
    let record = &fetched.record;
    let value =
        |bytes: Option<&'a [u8]>| JsonBytes { name: "value", base64_name: "value_base64", bytes };
    JsonRecord {
        topic,
        partition: fetched.partition,
        offset: record.offset,
        timestamp: record.timestamp,
        key: JsonBytes { name: "key", base64_name: "key_base64", bytes: record.key.as_deref() },
        value: value(record.value.as_deref()),
        headers: record
            .headers
            .iter()
            .map(|header| JsonHeader {
                name: String::from_utf8_lossy(&header.key).into_owned(),
                name_base64: str::from_utf8(&header.key)
                    .is_err()
                    .then(|| BASE64.encode(&header.key)),
                value: value(header.value.as_deref()),
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn written(format: &RecordFormat, key: Option<&[u8]>, value: Option<&[u8]>) -> Vec<u8> {
        let bytes = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
        let record = Record {
            offset: 7,
            timestamp: 1_000,
            key: key.map(bytes),
            value: value.map(bytes),
            headers: vec![Header { key: Bytes::from("h"), value: None }],
        };
        let mut out = Vec::new();
        format.write(&mut out, &Fetched { topic: "t".into(), partition: 3, record }).unwrap();
        out
    }

    #[test]
    fn templates_place_fields() {
        let format: RecordFormat = "%t/%p/%o@%T %k=%v 100%%\\t\\n".parse().unwrap();
        assert_eq!(written(&format, Some(b"k"), Some(b"\xff")), b"t/3/7@1000 k=\xff 100%\t\n");
        for bad in ["%", "%x", "\\", "\\x"] {
            assert!(bad.parse::<RecordFormat>().unwrap_err().contains("write"), "{bad}");
        }
    }

    #[test]
    fn json_keeps_null_text_and_other_bytes_apart() {
        let text =
            String::from_utf8(written(&RecordFormat::Json, None, Some(b"\xff\x00"))).unwrap();
        assert_eq!(
            text,
            "{\"topic\":\"t\",\"partition\":3,\"offset\":7,\"timestamp\":1000,\"key\":null,\
             \"value_base64\":\"/wA=\",\"headers\":[{\"name\":\"h\",\"value\":null}]}\n"
        );
    }

    #[test]
    fn length_prefixed_values_hold_any_bytes() {
        assert_eq!(written(&RecordFormat::LengthPrefixed, None, Some(b"a\n")), b"\0\0\0\x02a\n");
    }

    #[test]
    fn a_record_cannot_steer_a_terminal_or_forge_a_line() {
        let (key, value) = (Bytes::from("\u{9b}"), Bytes::from_static(b"a\tb\n\x1b[2J\xff"));
        let record = Record { key: Some(key), value: Some(value), ..Record::default() };
        let mut fetched = Fetched { topic: "t".into(), partition: 0, record };
        let format: RecordFormat = "%k %v\\n".parse().unwrap();
        format.escape(&mut fetched);
        let mut out = Vec::new();
        format.write(&mut out, &fetched).unwrap();
        assert_eq!(out, b"\\u{9b} a\tb\\n\\u{1b}[2J\\xff\n");
    }
}

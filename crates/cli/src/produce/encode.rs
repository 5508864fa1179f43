//! `thetis produce --encode`: collects records, and has the admin listener encode their JSON with the topic's schemas.

use bytes::Bytes;
use thetis_admin::api::records::{
    ENCODE_RECORDS, Encode, EncodeParams, Encoding, JsonRecords, KeyAndValue, split_record_error,
};

use crate::admin::Node;
use crate::exit::Failure;
use thetis_link::client::NewRecord;

/// Records, and bytes of them, at which a request is made.
const RECORDS_MAX: usize = 1_000;
const BYTES_MAX: usize = 128 << 10;

pub(super) struct Encoder {
    node: Node,
    topic: EncodeParams,
    how: Encode,
    waiting: Vec<NewRecord>,
    waiting_bytes: usize,
    /// The number in the input of each waiting record.
    numbers: Vec<u64>,
    /// Whether those numbers count lines.
    has_lines: bool,
}

impl Encoder {
    /// Fails at once if the topic has no schema.
    pub(super) fn new(
        node: Node,
        topic: &str,
        how: Encode,
        has_lines: bool,
    ) -> Result<Encoder, Failure> {
        let encoder = Encoder {
            node,
            topic: EncodeParams { topic: topic.to_owned() },
            how,
            waiting: Vec::new(),
            waiting_bytes: 0,
            numbers: Vec::new(),
            has_lines,
        };
        encoder.ask(&[])?;
        Ok(encoder)
    }

    /// Returns whether it is time for [`Encoder::take`].
    pub(super) fn add(&mut self, record: NewRecord, number: u64) -> bool {
        self.numbers.push(number);
        self.waiting_bytes += record.key.iter().chain(&record.value).map(Bytes::len).sum::<usize>();
        self.waiting.push(record);
        self.waiting.len() >= RECORDS_MAX || self.waiting_bytes >= BYTES_MAX
    }

    /// The records that were added, encoded.
    pub(super) fn take(&mut self) -> Result<Vec<NewRecord>, Failure> {
        let mut records = std::mem::take(&mut self.waiting);
        if records.is_empty() {
            return Ok(records);
        }
        let encoded = self.ask(&records).map_err(|failure| self.locate(failure, &records))?;
        for (record, KeyAndValue { key, value }) in records.iter_mut().zip(encoded) {
            record.key = bytes_of(key)?.or(record.key.take());
            record.value = bytes_of(value)?;
        }
        self.numbers.clear();
        self.waiting_bytes = 0;
        Ok(records)
    }

    /// Names the place in the input, where the node names a place in the request: `the value of records[7] is not JSON`.
    fn locate(&self, failure: Failure, records: &[NewRecord]) -> Failure {
        let unit = if self.has_lines { "line" } else { "record" };
        let mut blamed = None;
        let failure = failure.reworded(|message| {
            let located = split_record_error(message).and_then(|(before, index, why)| {
                let number = self.numbers.get(index)?;
                blamed = records.get(index);
                let why = why.replace("at line 1 column", "at column");
                Some(format!("{before}{unit} {number}{why}"))
            });
            located.unwrap_or_else(|| match self.numbers.last() {
                // A request that is too large names no record. The last one has made it so.
                Some(number) if self.waiting_bytes > 2 * BYTES_MAX => {
                    blamed = records.last();
                    format!("{unit} {number}: {message}")
                }
                _ => message.to_owned(),
            })
        });
        match blamed.and_then(|it| layout_hint(it.value.as_ref()?)) {
            Some(hint) if self.has_lines => failure.hint(hint),
            _ => failure,
        }
    }

    fn ask(&self, records: &[NewRecord]) -> Result<Vec<KeyAndValue>, Failure> {
        let texts = records.iter().enumerate().map(|(index, record)| {
            let key = text_of(record.key.as_ref().filter(|_| self.how.key), index)?;
            Ok(KeyAndValue { key, value: text_of(record.value.as_ref(), index)? })
        });
        let records = texts.collect::<Result<_, Failure>>()?;
        let body = JsonRecords { records, encode: self.how.clone() };
        Ok(self.node.call_with(ENCODE_RECORDS, &self.topic, &body)?.records)
    }
}

/// The remedy for a line that is not one record in JSON.
fn layout_hint(line: &[u8]) -> Option<&'static str> {
    if line.trim_ascii_start().starts_with(b"[") {
        return Some("each line is one record; `jq -c '.[]'` turns an array of records into lines");
    }
    let error = serde_json::from_str::<serde::de::IgnoredAny>(str::from_utf8(line).ok()?).err()?;
    Some(if error.is_eof() {
        "each line is one record; join indented JSON with `jq -c .`, or use --whole for a single record"
    } else {
        "write one JSON value on each line, with straight double quotes and no comma after it"
    })
}

fn text_of(bytes: Option<&Bytes>, index: usize) -> Result<Option<String>, Failure> {
    bytes.map(|it| String::from_utf8(it.to_vec())).transpose().map_err(|error| {
        Failure::failed(format!("records[{index}] is not UTF-8: {error}")).hint(
            "save the input as UTF-8, or leave out --encode for bytes that are encoded already",
        )
    })
}

fn bytes_of(base64: Option<String>) -> Result<Option<Bytes>, Failure> {
    let bytes = base64.map(|it| Encoding::Base64.decode(&it).map(Bytes::from)).transpose();
    bytes.map_err(|why| Failure::failed(format!("the response is malformed: {why}")))
}

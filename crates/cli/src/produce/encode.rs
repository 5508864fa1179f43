//! `thetis produce --encode`: collects records, and has the admin listener encode their JSON with the topic's schemas.

use bytes::Bytes;
use serde_json::json;
use thetis_admin::api::records::{Encode, EncodedRecords, Encoding, JsonRecords, KeyAndValue};

use crate::admin::{Method, Node, segment};
use crate::exit::{Exit, Failure};
use thetis_link::client::NewRecord;

/// Records, and bytes of them, at which a request is made.
const RECORDS_MAX: usize = 1_000;
const BYTES_MAX: usize = 128 << 10;

pub(super) struct Encoder {
    node: Node,
    path: String,
    how: Encode,
    waiting: Vec<NewRecord>,
    waiting_bytes: usize,
    /// Records before those.
    done: usize,
}

impl Encoder {
    /// Fails at once if the topic has no schema.
    pub(super) fn new(node: Node, topic: &str, how: Encode) -> Result<Encoder, Failure> {
        let path = format!("/topics/{}/encode", segment(topic));
        let encoder = Encoder { node, path, how, waiting: Vec::new(), waiting_bytes: 0, done: 0 };
        encoder.ask(&[])?;
        Ok(encoder)
    }

    /// Returns whether it is time for [`Encoder::take`].
    pub(super) fn add(&mut self, record: NewRecord) -> bool {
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
        let lost = format!("nothing was written from record {} of the input on", self.done + 1);
        let encoded = self.ask(&records).map_err(|failure| failure.within(&lost))?;
        for (record, KeyAndValue { key, value }) in records.iter_mut().zip(encoded) {
            record.key = bytes_of(key)?.or(record.key.take());
            record.value = bytes_of(value)?;
        }
        self.done += records.len();
        self.waiting_bytes = 0;
        Ok(records)
    }

    fn ask(&self, records: &[NewRecord]) -> Result<Vec<KeyAndValue>, Failure> {
        let texts = records.iter().map(|record| {
            let key = text_of(record.key.as_ref().filter(|_| self.how.key))?;
            Ok(KeyAndValue { key, value: text_of(record.value.as_ref())? })
        });
        let records = texts.collect::<Result<_, Failure>>()?;
        let body = json!(JsonRecords { records, encode: self.how.clone() });
        let encoded: EncodedRecords =
            self.node.api_send(Method::POST, &self.path, &[], Some(body))?;
        Ok(encoded.records)
    }
}

fn text_of(bytes: Option<&Bytes>) -> Result<Option<String>, Failure> {
    bytes.map(|it| String::from_utf8(it.to_vec())).transpose().map_err(|error| {
        Failure::new(Exit::Failed, format!("a record is not JSON: {error}"))
            .hint("leave out --encode for bytes that are encoded already")
    })
}

fn bytes_of(base64: Option<String>) -> Result<Option<Bytes>, Failure> {
    let bytes = base64.map(|it| Encoding::Base64.decode(&it).map(Bytes::from)).transpose();
    bytes.map_err(|why| Failure::new(Exit::Failed, format!("the response is malformed: {why}")))
}

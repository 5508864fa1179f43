//! What a conversion changes where a topic shares its schemas. A Kafka record names its schema in a prefix or a header, a
//! Pulsar message by a version in its metadata. The caller knows the schemas, and says here which bytes come and go.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, Bytes};
use thetis_types::Offset;

use super::unpacked::size_of_value;
use crate::kafka::Header;
use crate::pulsar::{self, SingleMetadata};

/// The header that names the schema of a Kafka record's key.
pub const KEY_SCHEMA_HEADER: &str = "__key_schema_id";
/// The header that names the schema of its value.
pub const VALUE_SCHEMA_HEADER: &str = "__value_schema_id";

/// Where a Pulsar message has the key that its schema describes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum KeyPlace {
    /// Its schema describes only the value.
    #[default]
    Untyped,
    /// In its metadata.
    Separated,
    /// In its payload, before the value.
    Inline,
}

/// Key and value of a payload with [`KeyPlace::Inline`]; none if its lengths do not add up.
#[must_use]
pub fn split_inline(mut payload: Bytes) -> Option<(Option<Bytes>, Option<Bytes>)> {
    let mut next = || match payload.try_get_i32().ok()? {
        -1 => Some(None),
        length => {
            let length = usize::try_from(length).ok().filter(|it| *it <= payload.len())?;
            Some(Some(payload.split_to(length)))
        }
    };
    let both = (next()?, next()?);
    payload.is_empty().then_some(both)
}

/// Whether `payload` consists of whole Protobuf fields.
#[must_use]
pub fn may_be_protobuf(mut payload: &[u8]) -> bool {
    while !payload.is_empty() && pulsar::next_field(&mut payload).is_ok() {}
    payload.is_empty()
}

fn join_inline(key: Option<&Bytes>, value: Option<&Bytes>) -> Bytes {
    let mut payload = Vec::new();
    for part in [key, value] {
        payload.extend(part.map_or(-1, size_of_value).to_be_bytes());
        payload.extend_from_slice(part.map_or(&[], |it| it));
    }
    payload.into()
}

/// What Kafka's consumers get in front of the keys and values of one Pulsar entry. The default changes nothing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Prefixes {
    /// For keys; empty if the registry has no schema for them.
    pub key: Bytes,
    /// The same for values.
    pub value: Bytes,
    /// Where the keys are.
    pub key_place: KeyPlace,
    /// Whether an empty payload is a tombstone, because the schema has no such value.
    pub is_empty_null: bool,
}

impl Prefixes {
    pub(super) fn apply(
        &self,
        key: &mut Option<Bytes>,
        value: &mut Option<Bytes>,
        headers: &mut Vec<Header>,
    ) {
        value.take_if(|it| it.is_empty() && self.is_empty_null);
        if self.key_place == KeyPlace::Inline {
            let Some(both) = value.clone().and_then(split_inline) else { return };
            (*key, *value) = both;
        }
        for (part, prefix, header) in
            [(key, &self.key, KEY_SCHEMA_HEADER), (value, &self.value, VALUE_SCHEMA_HEADER)]
        {
            if let Some(bytes) = part.as_mut().filter(|_| !prefix.is_empty()) {
                *bytes = [&prefix[..], bytes].concat().into();
                // A Pulsar client may have passed it on, and deserializers would prefer it.
                headers.retain(|it| it.key != header);
            }
        }
    }
}

/// How a record with a registry's framing becomes a Pulsar message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versioned {
    /// The version of its schema for Pulsar's clients.
    pub version: u64,
    /// The length of the prefix that its key loses.
    pub key_prefix_bytes: usize,
    /// The same for its value.
    pub value_prefix_bytes: usize,
    /// Where its key goes.
    pub key_place: KeyPlace,
}

/// That for all records of one entry, in runs. No part of the entry has records of two runs. The default is for a topic that
/// was never shared, and changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Versions {
    /// Each holds from its offset up to the next.
    runs: Vec<(Offset, Option<Versioned>)>,
}

impl Versions {
    /// Begins the next run. With `None` its records stay as they are.
    pub fn push(&mut self, offset: Offset, records: Option<Versioned>) {
        self.runs.push((offset, records));
    }

    pub(super) fn has_runs(&self) -> bool {
        !self.runs.is_empty()
    }

    pub(super) fn begins_run(&self, offset: Offset) -> bool {
        self.runs.binary_search_by_key(&offset, |it| it.0).is_ok()
    }

    /// The most bytes that [`Versions::single`] adds to a message: its key once more, and lengths and flags.
    pub(super) fn growth_bytes(single: &SingleMetadata) -> usize {
        const LENGTHS_BYTES: usize = 16;
        LENGTHS_BYTES + single.partition_key.as_ref().map_or(0, String::len)
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.runs[..])
    }

    /// What becomes of the record at `offset`.
    #[must_use]
    pub fn at(&self, offset: Offset) -> Option<Versioned> {
        self.runs[..self.runs.partition_point(|it| it.0 <= offset)].last()?.1
    }

    /// The message of the record at `offset`.
    pub(super) fn single(
        &self,
        offset: Offset,
        (mut single, value): (SingleMetadata, Bytes),
    ) -> (SingleMetadata, Bytes) {
        let Some(how) = self.at(offset) else { return (single, value) };
        let bare = |bytes: Bytes, prefix: usize| bytes.slice(prefix.min(bytes.len())..);
        let key = || single.key_bytes().map(|key| bare(key, how.key_prefix_bytes));
        let mut value = bare(value, how.value_prefix_bytes);
        match how.key_place {
            KeyPlace::Untyped => {}
            KeyPlace::Separated => {
                single.partition_key = key().map(|key| STANDARD.encode(key));
                single.partition_key_b64_encoded = single.partition_key.as_ref().map(|_| true);
            }
            KeyPlace::Inline => {
                value = join_inline(key().as_ref(), (!single.null_value()).then_some(&value));
                single.null_value = None;
            }
        }
        single.payload_size = size_of_value(&value);
        (single, value)
    }
}

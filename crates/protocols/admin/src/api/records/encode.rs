//! From JSON to the bytes that a registry's serializer would make of it, with the latest schemas of a topic.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_catalog::Topic;
use thetis_schema_formats::Budget;
use thetis_schema_records::{Encoder, Side, Unavailable};

use super::{Encode, EncodedRecords, JsonRecords, KeyAndValue, budget};
use crate::Backend;
use crate::api::{Error, Request};

/// Bytes that the keys and values of one request may have once they are encoded. Defaults can make them far larger than the JSON.
const ENCODED_BYTES_MAX: usize = 16 << 20;

/// Steps to encode them.
const STEPS_MAX: usize = 16_000_000;

/// Whose schemas to use.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct EncodeParams {
    /// The name of the topic.
    pub topic: String,
}

/// Encodes the keys and values of one request.
pub(super) struct Encoders {
    key: Option<Encoder>,
    value: Option<Encoder>,
    bytes: usize,
    budget: Budget,
}

impl Encoders {
    /// Without `how` they change nothing.
    pub(super) fn of(
        backend: &Backend,
        topic: &Topic,
        how: Option<&Encode>,
    ) -> Result<Encoders, Error> {
        let encoder = |side, message: Option<&str>| {
            backend.resolver.encoder(topic, side, message)?.map_err(Error::invalid)
        };
        let value = how.map(|it| encoder(Side::Value, it.message.as_deref())).transpose()?;
        let key = how.filter(|it| it.key).map(|_| encoder(Side::Key, None)).transpose()?;
        Ok(Encoders { key, value, bytes: 0, budget: backend.resolver.budget() })
    }

    pub(super) fn encode(
        &mut self,
        index: usize,
        side: Side,
        json: Option<Vec<u8>>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let encoder = if side == Side::Key { &self.key } else { &self.value };
        let (Some(encoder), Some(text)) = (encoder, &json) else { return Ok(json) };
        let encoded = encoder.encode(text, &mut self.budget);
        self.budget.end_value().map_err(Unavailable)?;
        let encoded = encoded
            .map_err(|why| Error::invalid(format!("the {side} of records[{index}] {why}")))?;
        self.bytes += encoded.len();
        if self.bytes > ENCODED_BYTES_MAX || self.budget.steps() > STEPS_MAX {
            return Err(Error::invalid(format!(
                "the encoded records have more than {ENCODED_BYTES_MAX} bytes, or take more than {STEPS_MAX} steps; send fewer at a time"
            )));
        }
        Ok(Some(encoded))
    }
}

/// Does `work`, which encodes, within the node's memory for work.
pub(super) fn encoding<T>(
    backend: &Backend,
    work: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    budget::working(backend, 2 * ENCODED_BYTES_MAX, work)
}

pub(super) fn encode(
    request: &Request,
    params: EncodeParams,
    body: JsonRecords,
) -> Result<EncodedRecords, Error> {
    let backend = &request.backend;
    let topic = backend.topic(&params.topic)?;
    let mut encoders = Encoders::of(backend, &topic, Some(&body.encode))?;
    let records = body.records.into_iter().enumerate().map(|(index, record)| {
        let mut encode = |side, text: Option<String>| {
            let encoded = encoders.encode(index, side, text.map(String::into_bytes));
            encoded.map(|it| it.map(|bytes| STANDARD.encode(bytes)))
        };
        Ok(KeyAndValue {
            key: encode(Side::Key, record.key)?,
            value: encode(Side::Value, record.value)?,
        })
    });
    Ok(EncodedRecords { records: encoding(backend, || records.collect())? })
}

/// Splits the error about one record into the words before `records[INDEX]`, the index, and the rest. The response has no
/// field for the index, so this wording must stay.
#[must_use]
pub fn split_record_error(message: &str) -> Option<(&str, usize, &str)> {
    let (before, rest) = message.split_once("records[")?;
    let (index, after) = rest.split_once(']')?;
    Some((before, index.parse().ok()?, after))
}

//! The records of an entry of any format, with keys, headers and times, for readers that have no format of their own.

use std::ops::ControlFlow;

use bytes::Bytes;
use thetis_types::{Offset, StoredEntry};

use super::ConvertError;
use super::headers::headers_of;
use super::unpacked::{Content, Unpacked};
use crate::kafka::Header;
use crate::limits::HEADERS_MAX;

/// A record as a Kafka consumer would get it. Its slices keep the whole expanded entry in memory: copy what is to be kept.
#[derive(Debug)]
pub struct Visited {
    /// Its offset.
    pub offset: Offset,
    /// Milliseconds since 1970; -1 if it has no time.
    pub timestamp: i64,
    /// Its key.
    pub key: Option<Bytes>,
    /// None in a tombstone.
    pub value: Option<Bytes>,
    /// Its headers or properties.
    pub headers: Vec<Header>,
}

/// Shows `visit` the records of an entry in order, until it breaks. Blocks while another thread has a large entry expanded,
/// if this one is large.
///
/// # Errors
/// The rest of the entry cannot be read.
pub fn visit_records<B>(
    entry: &StoredEntry,
    visit: impl FnMut(Visited) -> ControlFlow<B>,
) -> Result<Option<B>, ConvertError> {
    visit_all(super::unpacked_or_lone(entry, Ok::<Unpacked, _>)?, visit)
}

/// [`visit_records`], but an encrypted or malformed message of Pulsar is an error, and not one record.
///
/// # Errors
/// The rest of the entry cannot be read.
pub fn visit_readable<B>(
    entry: &StoredEntry,
    visit: impl FnMut(Visited) -> ControlFlow<B>,
) -> Result<Option<B>, ConvertError> {
    visit_all(Unpacked::of(entry)?, visit)
}

fn visit_all<B>(
    mut records: Unpacked,
    mut visit: impl FnMut(Visited) -> ControlFlow<B>,
) -> Result<Option<B>, ConvertError> {
    while let Some(record) = next(&mut records)? {
        if let ControlFlow::Break(result) = visit(record) {
            return Ok(Some(result));
        }
    }
    Ok(None)
}

fn next(records: &mut Unpacked) -> Result<Option<Visited>, ConvertError> {
    let Some((offset, content)) = records.next().transpose()? else { return Ok(None) };
    let timestamp = records.timestamp_of(&content);
    let (key, value, headers) = match content {
        Content::Kafka(it) => (it.key, it.value, it.headers.take(HEADERS_MAX).collect()),
        Content::Pulsar(single, value) => (
            single.key_bytes(),
            (!single.null_value()).then_some(value),
            headers_of(&single.properties),
        ),
        Content::Plain(value) => (None, Some(value), Vec::new()),
    };
    Ok(Some(Visited { offset, timestamp, key, value, headers }))
}

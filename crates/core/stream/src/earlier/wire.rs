//! The bytes of a read of an earlier part, and of its response (docs/design/peer-port.md#reading-an-earlier-part).

use bytes::{Buf, BufMut, Bytes};
use thetis_types::{AttemptId, EntryFormat, Epoch, HeadVersion, Offset, StoredEntry, StreamId};
use thetis_wal::{EntryHeader, ReadError};

/// What is asked about a range of offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RangeQuery {
    Entries { bytes_max: usize },
    Headers { entries_max: usize },
    FirstAtTime { timestamp: i64 },
    MaxTime,
    EpochEnd { epoch: Epoch },
    Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Request {
    pub(crate) part: StreamId,
    pub(crate) from: Offset,
    pub(crate) until: Offset,
    pub(crate) query: RangeQuery,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Response {
    Entries(Vec<StoredEntry>),
    Headers(Vec<EntryHeader>),
    /// An offset, with a timestamp or an epoch.
    Found(Option<(Offset, i64)>),
    Bytes(u64),
}

// The first byte of a response.
const ENTRIES: u8 = 1;
const HEADERS: u8 = 2;
const FOUND: u8 = 3;
const NOT_FOUND: u8 = 4;
const BYTES: u8 = 5;
const UNAVAILABLE: u8 = 6;
const DAMAGED: u8 = 7;
const MISSING: u8 = 8;

impl Request {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let count = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let (kind, argument) = match self.query {
            RangeQuery::Entries { bytes_max } => (1, count(bytes_max)),
            RangeQuery::Headers { entries_max } => (2, count(entries_max)),
            RangeQuery::FirstAtTime { timestamp } => (3, timestamp),
            RangeQuery::MaxTime => (4, 0),
            RangeQuery::EpochEnd { epoch } => (5, epoch.0.into()),
            RangeQuery::Bytes => (6, 0),
        };
        let mut out = vec![kind];
        [self.part.0, self.from.0, self.until.0].into_iter().for_each(|it| out.put_u64_le(it));
        out.put_i64_le(argument);
        out
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Request> {
        let kind = bytes.try_get_u8().ok()?;
        let part = StreamId(bytes.try_get_u64_le().ok()?);
        let from = Offset(bytes.try_get_u64_le().ok()?);
        let until = Offset(bytes.try_get_u64_le().ok()?);
        let argument = bytes.try_get_i64_le().ok()?;
        let query = match kind {
            1 => RangeQuery::Entries { bytes_max: argument.try_into().ok()? },
            2 => RangeQuery::Headers { entries_max: argument.try_into().ok()? },
            3 => RangeQuery::FirstAtTime { timestamp: argument },
            4 => RangeQuery::MaxTime,
            5 => RangeQuery::EpochEnd { epoch: Epoch(argument.try_into().ok()?) },
            6 => RangeQuery::Bytes,
            _ => return None,
        };
        (bytes.is_empty() && from < until).then_some(Request { part, from, until, query })
    }
}

pub(crate) fn unavailable(why: &str) -> Vec<u8> {
    [&[UNAVAILABLE], why.as_bytes()].concat()
}

pub(crate) fn encode(answered: &Result<Response, ReadError>) -> Vec<u8> {
    let mut out = Vec::new();
    match answered {
        Ok(Response::Entries(entries)) => {
            out.put_u8(ENTRIES);
            for entry in entries {
                put_header(&mut out, &entry.into());
                out.put_u8(entry.format as u8);
                out.put_slice(&entry.payload);
            }
        }
        Ok(Response::Headers(headers)) => {
            out.put_u8(HEADERS);
            headers.iter().for_each(|header| put_header(&mut out, header));
        }
        Ok(Response::Found(Some((offset, value)))) => {
            out.put_u8(FOUND);
            out.put_u64_le(offset.0);
            out.put_i64_le(*value);
        }
        Ok(Response::Found(None)) => out.put_u8(NOT_FOUND),
        Ok(Response::Bytes(bytes)) => {
            out.put_u8(BYTES);
            out.put_u64_le(*bytes);
        }
        Err(ReadError::Io { detail, .. }) => return unavailable(detail),
        Err(ReadError::Damaged { offset, next, detail, .. }) => {
            out.put_u8(DAMAGED);
            [offset, next].into_iter().for_each(|it| out.put_u64_le(it.0));
            out.put_slice(detail.as_bytes());
        }
        Err(ReadError::Missing { offset, next, .. }) => {
            out.put_u8(MISSING);
            [offset, next].into_iter().for_each(|it| out.put_u64_le(it.0));
        }
    }
    out
}

/// The response to a request about `stream` from `from` on; `None` if the bytes are no response.
pub(crate) fn decode(
    mut bytes: Bytes,
    stream: StreamId,
    from: Offset,
) -> Option<Result<Response, ReadError>> {
    let bytes = &mut bytes;
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    Some(match bytes.try_get_u8().ok()? {
        ENTRIES => Ok(Response::Entries(get_all(bytes, get_entry)?)),
        HEADERS => Ok(Response::Headers(get_all(bytes, get_header)?)),
        FOUND => Ok(Response::Found(Some((get_offset(bytes)?, bytes.try_get_i64_le().ok()?)))),
        NOT_FOUND => Ok(Response::Found(None)),
        BYTES => Ok(Response::Bytes(bytes.try_get_u64_le().ok()?)),
        UNAVAILABLE => Err(ReadError::Io { stream, offset: from, detail: text(bytes) }),
        DAMAGED => {
            let (offset, next) = (get_offset(bytes)?, get_offset(bytes)?);
            Err(ReadError::Damaged { stream, offset, next, detail: text(bytes) })
        }
        MISSING => {
            Err(ReadError::Missing { stream, offset: get_offset(bytes)?, next: get_offset(bytes)? })
        }
        _ => return None,
    })
}

fn put_header(out: &mut Vec<u8>, header: &EntryHeader) {
    out.put_u64_le(header.base_offset.0);
    out.put_u32_le(header.record_count);
    out.put_u32_le(header.epoch.0);
    out.put_u64_le(header.version.0);
    out.put_u64_le(header.attempt.since.0);
    out.put_u64_le(header.attempt.nonce);
    out.put_i64_le(header.max_timestamp);
    out.put_u32_le(header.payload_bytes);
}

fn get_offset(bytes: &mut Bytes) -> Option<Offset> {
    bytes.try_get_u64_le().ok().map(Offset)
}

fn get_header(bytes: &mut Bytes) -> Option<EntryHeader> {
    Some(EntryHeader {
        base_offset: get_offset(bytes)?,
        record_count: bytes.try_get_u32_le().ok()?,
        epoch: Epoch(bytes.try_get_u32_le().ok()?),
        version: HeadVersion(bytes.try_get_u64_le().ok()?),
        attempt: AttemptId { since: get_offset(bytes)?, nonce: bytes.try_get_u64_le().ok()? },
        max_timestamp: bytes.try_get_i64_le().ok()?,
        payload_bytes: bytes.try_get_u32_le().ok()?,
    })
}

fn get_entry(bytes: &mut Bytes) -> Option<StoredEntry> {
    let header = get_header(bytes)?;
    let format = EntryFormat::from_ordinal(bytes.try_get_u8().ok()?)?;
    let length = usize::try_from(header.payload_bytes).ok().filter(|it| *it <= bytes.len())?;
    Some(StoredEntry {
        base_offset: header.base_offset,
        record_count: header.record_count,
        epoch: header.epoch,
        version: header.version,
        max_timestamp: header.max_timestamp,
        attempt: header.attempt,
        format,
        payload: bytes.split_to(length),
    })
}

fn get_all<T>(bytes: &mut Bytes, get: fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    std::iter::from_fn(|| (!bytes.is_empty()).then(|| get(bytes))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_bytes_of_the_protocol_page() {
        let query = RangeQuery::Entries { bytes_max: 256 };
        let request = Request { part: StreamId(7), from: Offset(1), until: Offset(2), query };
        let words = [7u64, 1, 2, 256].map(u64::to_le_bytes).concat();
        assert_eq!(request.encode(), [&[1], &words[..]].concat());
        assert_eq!(Request::decode(&request.encode()), Some(request));
        assert!((0..33).all(|cut| Request::decode(&request.encode()[..cut]).is_none()));
    }

    #[test]
    fn an_entry_reads_back_and_a_part_of_it_does_not() {
        let entry = StoredEntry {
            base_offset: Offset(4),
            record_count: 2,
            epoch: Epoch(3),
            version: HeadVersion(9),
            max_timestamp: -1,
            attempt: AttemptId { since: Offset(1), nonce: 77 },
            format: EntryFormat::KafkaBatch,
            payload: Bytes::from_static(b"payload"),
        };
        let answer = Response::Entries(vec![entry]);
        let bytes = Bytes::from(encode(&Ok(answer.clone())));
        let read = |bytes| decode(bytes, StreamId(1), Offset(4)).map(Result::unwrap);
        assert_eq!(read(bytes.clone()), Some(answer));
        assert!((2..bytes.len()).all(|cut| read(bytes.slice(..cut)).is_none()));
    }
}

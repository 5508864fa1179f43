//! Answers another shard's reads of a part that a stream has left. `crate::earlier` sends them.

use thetis_types::{ShardId, StreamId};

use super::Stream;
use crate::earlier::wire::{self, RangeQuery, Request, Response};
use crate::error::ReadError;

/// Maximum payload bytes of one response. A response with a single entry may be larger.
const READ_BYTES_MAX: usize = 4 << 20;

/// Maximum entry headers in one response.
const HEADERS_MAX: usize = 16_384;

/// Handles a request for records of an earlier part, which `find` looks up. Reports a loss only if
/// `is_leader` is still true after the read. Readers may skip lost records, and a former leader's
/// files are no proof of a loss.
pub fn answer_earlier(
    request: &[u8],
    find: impl FnOnce(StreamId) -> Option<Stream>,
    is_leader: impl FnOnce(ShardId) -> bool,
) -> Vec<u8> {
    let Some(request) = Request::decode(request) else {
        return wire::unavailable("the request cannot be understood");
    };
    let Some(part) = find(request.part) else {
        return wire::unavailable("the node that was asked does not have them");
    };
    match answer(&part, request) {
        Err(error) if error.behind().is_some() && !is_leader(request.part.shard()) => {
            wire::unavailable("its leader is changing")
        }
        answered => wire::encode(&answered),
    }
}

fn answer(part: &Stream, request: Request) -> Result<Response, ReadError> {
    let Request { from, until, query, .. } = request;
    let part = part.with_hidden();
    let (stream, end) = (part.id(), part.committed_end());
    if from < part.kept_from() || !part.is_end_known() {
        let detail = "they are trimmed there, or their storage is unavailable".to_owned();
        return Err(ReadError::Io { stream, offset: from, detail });
    }
    // The part may have lost its last records in a forced election.
    if from >= end {
        return Err(ReadError::Missing { stream, offset: from, next: until });
    }
    let until = until.min(end);
    let (reader, times) = (part.part_reader(), part.times());
    Ok(match query {
        RangeQuery::Entries { bytes_max } => {
            Response::Entries(reader.entries_in(from, until, bytes_max.min(READ_BYTES_MAX))?)
        }
        RangeQuery::Headers { entries_max } => {
            let mut headers = reader.headers_in(from, entries_max.min(HEADERS_MAX))?;
            headers.retain(|header| header.base_offset < until);
            Response::Headers(headers)
        }
        RangeQuery::FirstAtTime { timestamp } => {
            Response::Found(times.first_at_time_in(from, until, timestamp)?.map(|at| (at, 0)))
        }
        RangeQuery::MaxTime => Response::Found(times.max_time_in(from, until)?),
        RangeQuery::EpochEnd { epoch } => {
            let found = reader.epoch_end_in(epoch, from, until)?;
            Response::Found(found.map(|(epoch, end)| (end, epoch.0.into())))
        }
        RangeQuery::Bytes => Response::Bytes(part.bytes_between(from, until)?),
    })
}

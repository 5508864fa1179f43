//! The counter in metadata from which streams and logs get their ids.

use std::ops::Range;

use thetis_meta::keyspace::STREAMS;
use thetis_meta::{KeyRange, MetaError, MetaStore, Refusal, UPDATE_ATTEMPTS_MAX, contended, pages};
use thetis_types::StreamId;
use thetis_types::clock::Entropy;

use crate::tables::{NEXT_ID, is_done, stream_key};

/// The smallest id, at least `from`, that is above all streams in metadata. A lower id could
/// overwrite an existing stream.
fn above_streams(meta: &dyn MetaStore, from: u64) -> Result<u64, MetaError> {
    let mut free = from;
    for page in pages(meta, KeyRange::under(STREAMS.key()).starting_at(stream_key(StreamId(from))))
    {
        let last = page?.last().and_then(|item| item.key.number_under(&STREAMS.key()));
        free = last.map_or(free, |last| last.saturating_add(1));
    }
    Ok(free)
}

/// Reserves `count` unused ids, none below `above`. The counter in metadata is not enough:
/// metadata may have been restored from a backup, and a new stream would then find another stream's
/// records in its log.
pub(crate) fn reserve(
    meta: &dyn MetaStore,
    entropy: &dyn Entropy,
    above: u64,
    count: u64,
) -> Result<Range<u64>, MetaError> {
    let key = NEXT_ID.key();
    for _ in 0..UPDATE_ATTEMPTS_MAX {
        let (next, version) = NEXT_ID.get_versioned(meta, &key)?.unzip();
        let next = match next.unwrap_or(1) {
            0 => 0,
            next => above_streams(meta, next.max(above))?,
        };
        let after = next.saturating_add(count);
        if next == 0 || after - next < count {
            let what = format!("the record store/next-stream holds {next}");
            return Err(Refusal::Corrupt { what }.into());
        }
        let token = entropy.next_u64() | 1;
        let write = NEXT_ID.put(key.clone(), &after).if_unchanged(version).with_token(token);
        if is_done(meta, None, write)? {
            return Ok(next..after);
        }
    }
    Err(contended(&key))
}

//! Finds the entries that belong to one large message. Some clients refuse such a message by the id of one chunk, and can
//! only use it if all chunks come again.

use std::cell::Cell;
use std::collections::BTreeSet;

use thetis_records::pulsar::{Metadata, metadata_of};
use thetis_stream::{Read, Stream};
use thetis_types::{EntryFormat, Offset, OffsetRange};

/// Entries that are searched in each direction. Those of other producers may lie between the chunks.
const SEARCHED_ENTRIES_MAX: usize = 10_000;

/// Entries that are searched for one request.
const REQUEST_ENTRIES_MAX: usize = 200_000;

/// These entries and the other chunks of their messages, as far as they can be read. Blocks.
pub(crate) fn completed(stream: &Stream, starts: &[Offset]) -> Vec<Offset> {
    let mut all = BTreeSet::new();
    let left = Cell::new(REQUEST_ENTRIES_MAX);
    for at in starts {
        if all.insert(*at)
            && let Some((range, chunk)) = entry(stream, *at)
        {
            let later =
                chunk.num_chunks_from_msg().saturating_sub(chunk.chunk_id()).saturating_sub(1);
            let back = |it: OffsetRange| it.start.0.checked_sub(1).map(Offset);
            all.extend(search(stream, range, &chunk, chunk.chunk_id(), back, &left));
            all.extend(search(stream, range, &chunk, later, |it| Some(it.end), &left));
        }
    }
    all.into_iter().collect()
}

/// The nearest `count` other chunks in the direction of `step`, as long as the request has entries `left`.
fn search(
    stream: &Stream,
    mut from: OffsetRange,
    chunk: &Metadata,
    count: i32,
    step: fn(OffsetRange) -> Option<Offset>,
    left: &Cell<usize>,
) -> impl Iterator<Item = Offset> {
    let next = move || {
        left.set(left.get().checked_sub(1)?);
        entry(stream, step(from)?).inspect(|(range, _)| from = *range)
    };
    std::iter::from_fn(next)
        .take(SEARCHED_ENTRIES_MAX)
        .filter(|(_, it)| {
            it.producer_name == chunk.producer_name && it.sequence_id == chunk.sequence_id
        })
        .take(usize::try_from(count).unwrap_or(0))
        .map(|(range, _)| range.start)
}

/// The entry that covers an offset. One of another protocol has empty metadata.
fn entry(stream: &Stream, at: Offset) -> Option<(OffsetRange, Metadata)> {
    let Ok(Read::Entries(entries)) = stream.scan(at, 1) else { return None };
    let stored = entries.first().filter(|it| it.range().contains(at))?;
    let metadata = match stored.format {
        EntryFormat::PulsarMessage => metadata_of(&stored.payload).ok()?,
        _ => Metadata::default(),
    };
    Some((stored.range(), metadata))
}

//! Which offsets an id of a message means. An entry of several messages has one id; clients say which of them are left by a
//! set of bits, one for each message.

use thetis_stream::Stream;
use thetis_types::{Offset, OffsetRange, planted};

use crate::error::Refused;
use crate::wire::MessageId;

/// The kind of acknowledgement that is about everything before, too.
pub(crate) const CUMULATIVE: i32 = 1;

/// What an acknowledgement says of one entry.
pub(crate) struct Finished {
    pub(crate) entry: OffsetRange,
    pub(crate) ranges: Vec<OffsetRange>,
}

/// The offsets that `id` says are finished, if it names `entry`.
pub(crate) fn finished(id: &MessageId, entry: OffsetRange) -> Finished {
    let ranges = match id.ack_set.is_empty() || planted("subscriptions: ack sets are ignored") {
        true => vec![entry],
        false => clear_runs(entry, &id.ack_set),
    };
    Finished { entry, ranges }
}

/// The least number of messages that the batch of `id` had when the client got it. It may have been cut since.
pub(crate) fn least_count(id: &MessageId) -> u64 {
    let last = (0_u64..).zip(&id.ack_set).filter(|(_, word)| **word != 0).last();
    let bits = last.map_or(1, |(index, word)| 64 * (index + 1) - u64::from(word.leading_zeros()));
    bits.max(u64::try_from(id.batch_size()).unwrap_or(0))
}

/// The entry that covers `offset`; nothing if there is none.
pub(crate) fn entry_at(stream: &Stream, offset: Offset) -> Result<OffsetRange, Refused> {
    if offset >= stream.committed_end() || offset < stream.trim_offset() {
        return Ok(OffsetRange { start: offset, end: offset });
    }
    let found = tokio::task::block_in_place(|| stream.summaries(offset, 1))?;
    Ok(found.first().map_or(OffsetRange { start: offset, end: offset }, |header| {
        OffsetRange::at(header.base_offset, u64::from(header.record_count))
    }))
}

/// The bits of what is `left` of an entry; none if that is all of it.
pub(crate) fn left_in(entry: OffsetRange, left: &[OffsetRange]) -> Vec<i64> {
    if left == [entry] {
        return Vec::new();
    }
    let words = usize::try_from(entry.count().div_ceil(64)).unwrap_or(0);
    let mut bits = vec![0_i64; words];
    for offset in left.iter().flat_map(|range| range.start.0..range.end.0) {
        let index = usize::try_from(offset - entry.start.0).unwrap_or(0);
        bits[index / 64] |= 1 << (index % 64);
    }
    bits
}

/// The offsets of an entry whose bit is not set, as ranges. It takes a step for each range, not for each offset.
fn clear_runs(entry: OffsetRange, bits: &[i64]) -> Vec<OffsetRange> {
    let mut runs: Vec<OffsetRange> = Vec::new();
    let mut add = |first: u64, end: u64| {
        let end = entry.start.plus(end.min(entry.count()));
        match runs.last_mut() {
            _ if first >= entry.count() => {}
            Some(last) if last.end == entry.start.plus(first) => last.end = end,
            _ => runs.push(OffsetRange::new(entry.start.plus(first), end)),
        }
    };
    for (base, word) in (0..entry.count()).step_by(64).zip(bits) {
        let mut clear = !word.cast_unsigned();
        while clear != 0 {
            let first = clear.trailing_zeros();
            let end = first + (clear >> first).trailing_ones();
            add(base + u64::from(first), base + u64::from(end));
            clear &= u64::MAX.checked_shl(end).unwrap_or(0);
        }
    }
    add(64 * bits.len() as u64, entry.count());
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_say_what_is_left_of_an_entry() {
        let entry = OffsetRange::at(Offset(100), 70);
        let left = [OffsetRange::at(Offset(101), 2), OffsetRange::at(Offset(169), 1)];
        let bits = left_in(entry, &left);
        assert_eq!(bits, [0b110, 1 << 5]);
        let range = |start, end| OffsetRange::new(Offset(start), Offset(end));
        assert_eq!(clear_runs(entry, &bits), [range(100, 101), range(103, 169)]);
        assert_eq!(clear_runs(entry, &[i64::MAX]), [range(163, 170)], "missing bits are clear");
        assert_eq!(clear_runs(entry, &[-1, 0, 0]), [range(164, 170)]);
        assert_eq!(least_count(&MessageId { ack_set: bits, ..MessageId::default() }), 70);
        assert_eq!(left_in(entry, &[entry]), Vec::<i64>::new());
    }
}

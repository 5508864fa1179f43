//! Counts the backlog of a subscription by reading it. Statistics count offsets instead, and so include what no consumer gets:
//! aborted messages and the markers of transactions.

use serde_json::{Value, json};
use thetis_cursor::Cursor;
use thetis_records::convert::{to_pulsar, work_bytes};
use thetis_stream::Read;
use thetis_types::{EntryFormat, Offset, OffsetRange};
use tokio::task::block_in_place;

use crate::error::Refused;
use crate::partition::Partition;

/// Bytes read at a time.
const READ_BYTES: usize = 1 << 20;

/// Bytes that one request reads. Its response says where the next one can go on.
const SCAN_BYTES_MAX: usize = 64 << 20;

/// Work on the entries of other protocols after which it ends, too, as [`work_bytes`] counts it.
const WORK_BYTES_MAX: usize = 1 << 30;

#[derive(Default)]
struct Found {
    entries: u64,
    messages: u64,
    /// Where the first and the last entry begin.
    span: Option<(Offset, Offset)>,
    is_aborted: bool,
}

/// What `cursor` has not finished from an offset on, up to the first open transaction.
pub(super) fn backlog(
    partition: &Partition,
    cursor: &Cursor,
    from: Offset,
) -> Result<Value, Refused> {
    let Found { entries, messages, span, is_aborted } =
        block_in_place(|| scan(partition, cursor, from))?;
    let id = |at: Offset| partition.position_text(at.0);
    Ok(json!({
        "entries": entries,
        "messages": messages,
        "filterAcceptedEntries": entries,
        "filterAcceptedMessages": messages,
        "filterRejectedEntries": 0,
        "filterRejectedMessages": 0,
        "filterRescheduledEntries": 0,
        "filterRescheduledMessages": 0,
        "aborted": is_aborted,
        "firstMessageId": span.map(|(first, _)| id(first)),
        "lastMessageId": span.map(|(_, last)| id(last)),
    }))
}

fn scan(partition: &Partition, cursor: &Cursor, mut at: Offset) -> Result<Found, Refused> {
    let end = partition.stream.committed_end();
    let mut found = Found::default();
    let mut bytes = 0;
    let mut work = 0;
    while let Some(part) = cursor.unfinished(OffsetRange::new(at.min(end), end)).next() {
        if bytes >= SCAN_BYTES_MAX {
            found.is_aborted = true;
            break;
        }
        let entries = match partition.stream.read(part.start, READ_BYTES)? {
            Read::Entries(entries) => entries,
            Read::Trimmed(start) => {
                at = start;
                continue;
            }
            Read::End(_) => break,
        };
        bytes += entries.iter().map(|entry| entry.payload.len()).sum::<usize>();
        let entries = partition.committed(entries)?;
        let Some(last) = entries.last() else { break };
        at = last.range().end;
        for entry in entries.iter().filter(|entry| entry.base_offset < end) {
            if work >= WORK_BYTES_MAX {
                return Ok(Found { is_aborted: true, ..found });
            }
            if entry.format != EntryFormat::PulsarMessage {
                work += work_bytes(entry);
            }
            let left = cursor.unfinished_count(entry.range());
            if left > 0 && matches!(to_pulsar(entry), Ok(Some(_))) {
                found.entries += 1;
                found.messages += left;
                let first = found.span.map_or(entry.base_offset, |(first, _)| first);
                found.span = Some((first, entry.base_offset));
            }
        }
    }
    Ok(found)
}

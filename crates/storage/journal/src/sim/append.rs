//! The next entry of a log, for tests that do not care which.

use bytes::Bytes;
use thetis_types::{AttemptId, Entry, Epoch};

use crate::error::AppendError;
use crate::journal::{Append, Log, Position};

/// Appends one record, whose bytes `payload` computes from its offset.
///
/// # Errors
/// As [`Log::append`].
pub fn append_next(log: &Log, payload: impl FnOnce(u64) -> Bytes) -> Result<Position, AppendError> {
    let head = log.head().unwrap_or_default();
    log.append(&[Append {
        epoch: Epoch(1),
        version: head.version.next(),
        base_offset: head.end,
        attempt: AttemptId::NONE,
        entry: &Entry::of_record(payload(head.end.0), 5),
    }])
}

//! Plain records in entries: how several are framed in one, and how any plain entry comes apart
//! again. The one place that knows the framing (docs/formats/journal.md, entry formats).

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{Entry, EntryFormat, Offset, StoredEntry};

/// Bytes in front of each record of a batch: its length, u32, little-endian.
const LENGTH_BYTES: usize = 4;

/// Records that do not make an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BatchError {
    /// There is none.
    #[error("a batch needs at least one record")]
    Empty,
    /// There are more than offsets in one entry.
    #[error("a batch of more than {} records; split it", u32::MAX)]
    TooManyRecords,
    /// One does not fit its length.
    #[error("a record of {bytes} bytes; 4 GiB - 1 is the most there can be")]
    RecordTooLarge {
        /// Its size.
        bytes: usize,
    },
}

/// An entry that does not come apart into plain records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SplitError {
    /// Lengths and bytes do not agree.
    #[error("the batch at {offset} is damaged: its lengths do not add up")]
    Framing {
        /// Its base offset.
        offset: Offset,
    },
    /// The entry is another protocol's.
    #[error("the entry at {offset} is not plain records; read it through its own protocol")]
    Foreign {
        /// Its base offset.
        offset: Offset,
    },
}

impl Entry {
    /// An entry of one plain record.
    #[must_use]
    pub const fn of_record(value: Bytes, timestamp_ms: i64) -> Entry {
        Entry {
            record_count: 1,
            max_timestamp: timestamp_ms,
            format: EntryFormat::Record,
            payload: value,
        }
    }

    /// An entry of several plain records, which are copied.
    ///
    /// # Errors
    /// There is none, or more or larger ones than an entry holds.
    pub fn of_records<T: AsRef<[u8]>>(
        values: impl IntoIterator<Item = T>,
        timestamp_ms: i64,
    ) -> Result<Entry, BatchError> {
        // Measured first: one allocation, and nothing is copied twice.
        let values: Vec<T> = values.into_iter().collect();
        let bytes = values.iter().map(|value| LENGTH_BYTES + value.as_ref().len()).sum();
        let mut payload = BytesMut::with_capacity(bytes);
        let mut record_count = 0_u32;
        for value in &values {
            let value = value.as_ref();
            let length = u32::try_from(value.len())
                .map_err(|_| BatchError::RecordTooLarge { bytes: value.len() })?;
            payload.put_u32_le(length);
            payload.put_slice(value);
            record_count = record_count.checked_add(1).ok_or(BatchError::TooManyRecords)?;
        }
        if record_count == 0 {
            return Err(BatchError::Empty);
        }
        let payload = payload.freeze();
        Ok(Entry {
            record_count,
            max_timestamp: timestamp_ms,
            format: EntryFormat::Records,
            payload,
        })
    }
}

impl StoredEntry {
    /// Its plain records and their offsets, as slices of it.
    ///
    /// # Errors
    /// The entry is another protocol's, or damaged: then it gives none of its records.
    #[inline]
    pub fn into_records(self) -> Result<Records, SplitError> {
        let offset = self.base_offset;
        let is_whole = match self.format {
            EntryFormat::KafkaBatch | EntryFormat::PulsarMessage => {
                return Err(SplitError::Foreign { offset });
            }
            EntryFormat::Record => self.record_count == 1,
            EntryFormat::Records => is_framed(&self.payload, self.record_count),
        };
        if !is_whole {
            return Err(SplitError::Framing { offset });
        }
        let is_framed = self.format == EntryFormat::Records;
        Ok(Records { next: offset, end: self.range().end, rest: self.payload, is_framed })
    }
}

/// Whether `bytes` are `count` lengths, each with as many bytes behind it, and nothing more.
fn is_framed(bytes: &[u8], count: u32) -> bool {
    let mut rest = bytes;
    for _ in 0..count {
        let Some((length, after)) = rest.split_first_chunk::<LENGTH_BYTES>() else { return false };
        let Some(after) = after.get(u32::from_le_bytes(*length) as usize..) else { return false };
        rest = after;
    }
    rest.is_empty()
}

/// The plain records of one entry, in their order; none, unless made from an entry.
#[derive(Clone, Debug, Default)]
pub struct Records {
    next: Offset,
    end: Offset,
    /// The bytes from the next record on: known to be framed as they should be.
    rest: Bytes,
    is_framed: bool,
}

impl Iterator for Records {
    type Item = (Offset, Bytes);

    /// PERF: inlined, as all that a reader calls for each record up to here: a fifth of what reading back 100 bytes
    /// takes, since crates are compiled apart.
    #[inline]
    fn next(&mut self) -> Option<(Offset, Bytes)> {
        if self.next == self.end {
            return None;
        }
        let offset = self.next;
        self.next = offset.plus(1);
        let length = if self.is_framed { self.rest.get_u32_le() as usize } else { self.rest.len() };
        // PERF: the last one takes over what holds the bytes, without counting who else does.
        let is_last = self.next == self.end;
        let value =
            if is_last { std::mem::take(&mut self.rest) } else { self.rest.split_to(length) };
        Some((offset, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AttemptId, Epoch, HeadVersion};

    fn stored(entry: Entry) -> StoredEntry {
        StoredEntry {
            base_offset: Offset(7),
            record_count: entry.record_count,
            epoch: Epoch(0),
            version: HeadVersion(1),
            max_timestamp: entry.max_timestamp,
            attempt: AttemptId::NONE,
            format: entry.format,
            payload: entry.payload,
        }
    }

    fn split(entry: &StoredEntry) -> Result<Vec<(Offset, Bytes)>, SplitError> {
        Ok(entry.clone().into_records()?.collect())
    }

    #[test]
    fn records_come_back_with_their_offsets() {
        let batch = stored(Entry::of_records(["a", "", "ccc"], 5).unwrap());
        let expected = [(7, "a"), (8, ""), (9, "ccc")];
        let expected = expected.map(|(offset, value)| (Offset(offset), Bytes::from(value)));
        assert_eq!(split(&batch).unwrap(), expected);
        let one = stored(Entry::of_record(Bytes::from_static(b"one"), 5));
        assert_eq!(split(&one).unwrap(), [(Offset(7), Bytes::from_static(b"one"))]);
        assert_eq!(Entry::of_records(Vec::<&[u8]>::new(), 0), Err(BatchError::Empty));
    }

    #[test]
    fn wrong_framing_is_an_error_at_every_cut_and_beyond_the_end() {
        let damaged = Err(SplitError::Framing { offset: Offset(7) });
        let batch = stored(Entry::of_records(["a", "bb"], 5).unwrap());
        for cut in 0..batch.payload.len() {
            let cut = StoredEntry { payload: batch.payload.slice(..cut), ..batch.clone() };
            assert_eq!(split(&cut), damaged);
        }
        let mut longer = batch.payload.to_vec();
        longer.push(0);
        assert_eq!(split(&StoredEntry { payload: longer.into(), ..batch.clone() }), damaged);
        let foreign = StoredEntry { format: EntryFormat::KafkaBatch, ..batch };
        assert_eq!(split(&foreign), Err(SplitError::Foreign { offset: Offset(7) }));
    }
}

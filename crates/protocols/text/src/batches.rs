//! Single records, for GET and FETCH. Owns that the rest of their batch is kept for the next request, which would otherwise
//! read, check and convert all of it again.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_isolation::Committed;
use thetis_stream::{Read, Stream};
use thetis_types::recent::Recent;
use thetis_types::{Epoch, Offset, StreamId};

use crate::error::Error;

/// Bytes kept for all topics together.
const KEPT_BYTES_MAX: usize = 16 << 20;

/// Bytes of memory for the records of one batch, beyond which none is kept. An empty record takes some, too.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The batch that was read last of each stream.
pub(crate) struct Batches(Mutex<Recent<StreamId, Arc<Batch>>>);

/// The committed records of one entry from some offset on.
struct Batch {
    /// The stream's epoch and its count of rewrites before the read. With others, the records may be gone.
    seen: (Epoch, u64),
    from: Offset,
    /// Each record's offset, and where its value ends in `values`.
    ends: Vec<(Offset, usize)>,
    values: Bytes,
}

impl Default for Batches {
    fn default() -> Batches {
        Batches(Mutex::new(Recent::new(KEPT_BYTES_MAX)))
    }
}

impl Batches {
    /// The first record from an offset on, and its offset; without one, where to go on.
    pub(crate) fn record_from(
        &self,
        committed: &Committed,
        stream: &Stream,
        from: Offset,
    ) -> Result<(Offset, Option<Bytes>), Error> {
        let seen = (stream.epoch(), stream.rewrites());
        let kept = self.0.lock().get(&stream.id()).cloned();
        let kept = kept.filter(|it| it.seen == seen && it.from.max(stream.trim_offset()) <= from);
        if let Some((at, value)) = kept.and_then(|batch| batch.record_from(from)) {
            return Ok((at, Some(value)));
        }
        let entries = match committed.read_plain(stream, from, 1)? {
            Read::End(next) => return Ok((next, None)),
            Read::Trimmed(start) => return Err(Error::Trimmed { at: from, start }),
            Read::Entries(entries) => entries,
        };
        let (mut records, mut bytes) = (Vec::new(), 0);
        for entry in entries {
            let wanted = entry.into_records()?.filter(|(at, _)| *at >= from);
            records.extend(wanted.take_while(|record| {
                let is_first = bytes == 0;
                bytes += size_of_val(record) + record.1.len();
                is_first || bytes <= BATCH_BYTES_MAX
            }));
        }
        if records.len() > 1 {
            let batch = Batch::of(seen, from, &records);
            let bytes = batch.values.len() + size_of_val(&batch.ends[..]);
            self.0.lock().put(stream.id(), Arc::new(batch), bytes);
        }
        Ok(records.into_iter().next().map_or((from, None), |(at, value)| (at, Some(value))))
    }

    /// Forgets what is kept of a stream.
    pub(crate) fn forget(&self, stream: StreamId) {
        self.0.lock().remove(&stream);
    }
}

impl Batch {
    /// Copies the values: slices would keep the whole buffer of their read.
    fn of(seen: (Epoch, u64), from: Offset, records: &[(Offset, Bytes)]) -> Batch {
        let mut values = Vec::with_capacity(records.iter().map(|(_, value)| value.len()).sum());
        let ends = records.iter().map(|(at, value)| {
            values.extend_from_slice(value);
            (*at, values.len())
        });
        Batch { seen, from, ends: ends.collect(), values: values.into() }
    }

    fn record_from(&self, from: Offset) -> Option<(Offset, Bytes)> {
        let index = self.ends.partition_point(|(at, _)| *at < from);
        let (at, end) = *self.ends.get(index)?;
        let start = self.ends[..index].last().map_or(0, |(_, end)| *end);
        Some((at, self.values.slice(start..end)))
    }
}

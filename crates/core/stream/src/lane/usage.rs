//! Storage and traffic statistics of a stream. They are for operators and affect no decision.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use thetis_types::{ColdSort, Home, OffsetRange};
use thetis_wal::{Bill, Log, Purpose};

use super::traffic::TrafficCounters;
use super::{Stream, Traffic};
use crate::error::{ReadError, StreamError};

/// A range of readable offsets in one log.
pub struct Extent {
    /// The engine; `None` if the range is stored in a shard that the stream has left.
    pub home: Option<Home>,
    /// Never empty.
    pub range: OffsetRange,
    log: Arc<dyn Log>,
}

impl Extent {
    /// The payload bytes of its entries. Blocks, and may use the network unless the extent is in
    /// [`Home::Journal`].
    ///
    /// # Errors
    /// As [`Stream::read`], or the extent has been trimmed meanwhile.
    pub fn bytes(&self) -> Result<u64, ReadError> {
        self.log.bytes_between(self.range.start, self.range.end)
    }
}

/// Reports a stream's traffic, storage and cost.
#[derive(Clone, Copy)]
pub struct StreamUsage<'a> {
    pub(super) stream: &'a Stream,
}

impl Stream {
    /// Its statistics.
    #[must_use]
    pub fn usage(&self) -> StreamUsage<'_> {
        StreamUsage { stream: self }
    }
}

impl StreamUsage<'_> {
    /// Takes the traffic since the last call, if there was any. Meant for a single caller. Does not
    /// lock an idle stream.
    #[must_use]
    pub fn take_traffic(self) -> Option<Traffic> {
        let TrafficCounters { records_in, bytes_in, records_out, bytes_out } =
            &self.stream.lane.traffic;
        if [records_in, records_out, bytes_out].iter().all(|it| it.load(Relaxed) == 0) {
            return None;
        }
        let _appends = self.stream.lane.open.lock();
        Some(Traffic {
            records_in: records_in.swap(0, Relaxed),
            bytes_in: bytes_in.swap(0, Relaxed),
            records_out: records_out.swap(0, Relaxed),
            bytes_out: bytes_out.swap(0, Relaxed),
        })
    }

    /// Bytes of payload that [`Stream::read`] has returned since the stream was opened here.
    #[must_use]
    pub fn bytes_read(self) -> u64 {
        self.stream.lane.bytes_read.load(Relaxed)
    }

    /// Where the readable offsets are stored, by first offset. Extents overlap where records are stored twice.
    #[must_use]
    pub fn extents(self) -> Vec<Extent> {
        let view = self.stream.view();
        let mut extents = Vec::from_iter(view.copies().filter_map(|stored| {
            let held = stored.held.range;
            let (start, end) = (held.start.max(view.trim), held.end.min(view.end));
            (start < end).then(|| Extent {
                home: stored.part.is_none().then_some(stored.held.home),
                range: OffsetRange::new(start, end),
                log: stored.log.clone(),
            })
        }));
        extents.cold_sort_by_key(|it| it.range.start);
        extents
    }

    /// The stream's usage of the object store. Writes for journal segments are counted as copying.
    ///
    /// # Errors
    /// The metadata store did not respond.
    pub fn bill(self) -> Result<Bill, StreamError> {
        let (stream, shared) = (self.stream.lane.id, &self.stream.lane.shared);
        let mut total = Bill::default();
        for segment in shared.record(stream)?.0.chain(stream) {
            for (_, engine) in shared.engines.all() {
                let mut bill = engine.bill(segment.log)?;
                for spending in bill.spending.iter_mut().filter(|_| segment.home.is_journal()) {
                    if spending.purpose == Purpose::Wal {
                        spending.purpose = Purpose::Materialise;
                    }
                }
                total.add(bill);
            }
        }
        Ok(total)
    }
}

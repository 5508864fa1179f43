//! The compacted view of a partition: a stream of its own that gets a copy of the partition's committed records at their
//! offsets, and is compacted by the same rounds. The partition stays as it is, and retention goes on trimming it.
//!
//! ```text
//! partition                  trim |==========================| end
//! view        |= =  =   =    =   =  =  |
//!                                      horizon
//! ```
//!
//! Records go from the partition only once the view has them, or it would miss tombstones. So a view that ends before the
//! partition begins was overtaken by a request to delete records, and counts as empty.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thetis_meta::{MetaError, MetaStore};
use thetis_stream::{Append, AppendError, Appending, Priority, Read, ReadError, Stream};
use thetis_types::sync::Mutex;
use thetis_types::{Entry, Offset, OffsetRange, StoredEntry};

use crate::content;
use crate::error::CompactionError;
use crate::progress::Progress;
use crate::protocol::{Protocol, Protocols};
use crate::round::{Policy, Round};
use crate::rules::Target;
use crate::walk::{GoesOn, Walk};

/// Bytes that are copied at once. A view that is larger than this takes its own size between two rounds.
pub(crate) const COPY_BYTES: u64 = 256 << 20;

/// Bytes of copies that may be in flight.
const IN_FLIGHT_BYTES_MAX: u64 = 1 << 20;

/// The share of uncompacted bytes at which a view is compacted although nobody has asked for it.
const DIRTY_RATIO_MIN: f64 = 0.5;

pub(crate) struct View {
    pub(crate) partition: Stream,
    pub(crate) stream: Stream,
    meta: Arc<dyn MetaStore>,
    /// Held while records are copied.
    copying: Mutex<()>,
    /// Held during a round.
    progress: Mutex<Progress>,
    /// Where the last round ended, for readers that cannot wait for the running one.
    horizon: AtomicU64,
}

impl View {
    pub(crate) fn open(
        partition: Stream,
        stream: Stream,
        meta: Arc<dyn MetaStore>,
        cluster: &Arc<dyn MetaStore>,
    ) -> Result<View, MetaError> {
        let progress = Progress::load(&*meta, cluster, &stream)?;
        let horizon = AtomicU64::new(progress.until.0);
        let progress = Mutex::new(progress);
        Ok(View { partition, stream, meta, copying: Mutex::default(), progress, horizon })
    }

    /// No key occurs twice in it below this offset.
    pub(crate) fn horizon(&self) -> Offset {
        let start = if self.is_overtaken() { &self.partition } else { &self.stream }.trim_offset();
        Offset(self.horizon.load(Ordering::Acquire)).max(start)
    }

    fn is_overtaken(&self) -> bool {
        // In this order: a copy that was made in between has come before the trim.
        self.partition.trim_offset() > self.stream.committed_end()
    }

    /// Copies the partition's records before `until`, as far as their transactions have ended, and about `bytes_max` at most.
    /// Returns where the view ends then. Does not wait for another thread that copies.
    pub(crate) fn copy(
        &self,
        transactions: &dyn Protocol,
        until: Offset,
        bytes_max: u64,
        goes_on: GoesOn<'_>,
    ) -> Result<Offset, CompactionError> {
        let View { partition, stream, .. } = self;
        let Some(_copying) = self.copying.try_lock() else { return Ok(stream.committed_end()) };
        let (from, start) = (stream.committed_end(), partition.trim_offset());
        if from < start {
            stream.trim(from)?;
        }
        if until <= from.max(start) {
            return Ok(from);
        }
        let until = until.min(transactions.needed_from(partition)?).min(partition.visible_end());
        if until <= from.max(start) {
            return Ok(from);
        }
        // After a power loss, other records could get the offsets of those that only the view has kept.
        partition.flush()?;
        stream.set_profile(partition.profile())?;
        let mut copy = Copying { stream, next: from, bytes: 0, waited_bytes: 0, last: None };
        let walk = Walk { stream: partition, protocol: transactions, decided_until: until };
        // A request to delete records may overtake the copy. What lies before the records that it misses is deleted, too.
        let (mut seen_until, mut gone_until) = (from, if from < start { start } else { Offset(0) });
        let copied = walk.each(OffsetRange::new(from, until), goes_on, |entry, is_aborted| {
            if entry.base_offset > std::mem::replace(&mut seen_until, entry.range().end) {
                gone_until = gone_until.max(entry.base_offset);
            }
            // An empty batch may begin before the view's end.
            if !is_aborted && entry.base_offset >= copy.next && entry.range().end <= until {
                copy.fill(entry.base_offset)?;
                copy.append(content::committed(entry))?;
            }
            Ok(copy.bytes < bytes_max)
        });
        if let Some(reached) = copied.as_ref().ok().filter(|reached| **reached > seen_until) {
            gone_until = gone_until.max(*reached);
        }
        let filled = copied.and_then(|reached| Ok(copy.fill(reached)?));
        copy.wait()?;
        if gone_until > Offset(0) {
            stream.trim(gone_until.min(stream.committed_end()))?;
        }
        filled.map(|()| stream.committed_end())
    }

    /// Waits for the thread that copies, if one does.
    pub(crate) fn await_copy(&self) {
        drop(self.copying.lock());
    }

    /// Copies and compacts the partition's records before `until`. Does not wait for another thread that does so.
    pub(crate) fn extend(
        &self,
        transactions: &dyn Protocol,
        until: Offset,
        goes_on: GoesOn<'_>,
    ) -> Result<(), CompactionError> {
        let Some(mut progress) = self.progress.try_lock() else { return Ok(()) };
        loop {
            let before = self.stream.committed_end();
            let bytes_max = self.stream.readable_bytes()?.max(COPY_BYTES);
            let end = self.copy(transactions, until, bytes_max, goes_on)?;
            while progress.until < end && self.round(&mut progress, 0.0, goes_on)? {}
            if end >= until || end == before {
                return Ok(());
            }
        }
    }

    /// One round if it is due: records that retention has handed over take little space then.
    pub(crate) fn maintain(&self, goes_on: GoesOn<'_>) -> Result<bool, CompactionError> {
        let Some(mut progress) = self.progress.try_lock() else { return Ok(false) };
        // Copies nothing, and empties a view that was overtaken.
        self.copy(&Protocols::default(), Offset(0), 0, goes_on)?;
        self.round(&mut progress, DIRTY_RATIO_MIN, goes_on)
    }

    fn round(
        &self,
        progress: &mut Progress,
        dirty_ratio_min: f64,
        goes_on: GoesOn<'_>,
    ) -> Result<bool, CompactionError> {
        let target = Target::View { topic_start: self.partition.with_hidden().trim_offset() };
        let policy =
            Policy { dirty_ratio_min, lag_ms_min: 0, lag_ms_max: i64::MAX, tombstones_kept_ms: 0 };
        let protocol = Protocols::default();
        let round = Round::new(&self.stream, &protocol, target, policy);
        let Some(written) = round.write(progress, goes_on)? else { return Ok(false) };
        let is_done = written.finish(progress)?;
        if is_done {
            self.horizon.fetch_max(progress.until.0, Ordering::Release);
            progress.save(&*self.meta, &self.stream)?;
        }
        Ok(is_done)
    }
}

/// Appends to a view.
struct Copying<'a> {
    stream: &'a Stream,
    next: Offset,
    bytes: u64,
    waited_bytes: u64,
    last: Option<Appending>,
}

impl Copying<'_> {
    fn append(&mut self, entry: Entry) -> Result<(), AppendError> {
        self.bytes += entry.payload.len() as u64;
        let priority = Priority::Compaction;
        let append = Append { expected: Some(self.next), priority, ..Append::of(entry) };
        let appending = self.stream.append(&append)?;
        self.next = appending.range().end;
        self.last = Some(appending);
        if self.bytes - self.waited_bytes >= IN_FLIGHT_BYTES_MAX { self.wait() } else { Ok(()) }
    }

    fn fill(&mut self, until: Offset) -> Result<(), AppendError> {
        let gap = OffsetRange::new(self.next.min(until), until);
        thetis_records::kafka::gap(gap).try_for_each(|(_, empty)| self.append(empty))
    }

    fn wait(&mut self) -> Result<(), AppendError> {
        self.waited_bytes = self.bytes;
        self.last.take().map_or(Ok(()), |last| last.wait().map(drop))
    }
}

/// Where one consumer reads a partition: in its view, if the consumer has asked for that, and behind it in the partition.
///
/// The consumer keeps the horizon that it has found. A later round may remove a value from the view together with its
/// tombstone, and a consumer that has got the value needs the tombstone.
#[derive(Clone)]
pub struct Source {
    partition: Stream,
    view: Option<(Arc<View>, Offset)>,
}

impl PartialEq for Source {
    fn eq(&self, other: &Source) -> bool {
        let view = |it: &Source| it.view.as_ref().map(|(view, end)| (Arc::as_ptr(view), *end));
        self.partition.is_same(&other.partition) && view(self) == view(other)
    }
}

impl Source {
    /// For a consumer of all records.
    #[must_use]
    pub fn whole(partition: Stream) -> Source {
        Source { partition, view: None }
    }

    pub(crate) fn compacted(view: Arc<View>) -> Source {
        let horizon = view.horizon();
        Source { partition: view.partition.clone(), view: Some((view, horizon)) }
    }

    /// The view, and the offset from which on the partition is read instead.
    fn view(&self) -> Option<(&Stream, Offset)> {
        let (view, horizon) = self.view.as_ref().filter(|(view, _)| !view.is_overtaken())?;
        // A view that began after a trim lacks the records that were restored since.
        let is_whole = view.stream.trim_offset() <= self.partition.trim_offset();
        is_whole.then(|| (&view.stream, self.partition.trim_offset().max(*horizon)))
    }

    /// The first offset that can be read.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.view().map_or(self.partition.trim_offset(), |(view, end)| view.trim_offset().min(end))
    }

    /// The view, if `at` is read there. It has only committed records, so they need no filter.
    #[must_use]
    pub fn view_at(&self, at: Offset) -> Option<&Stream> {
        self.view().filter(|(_, end)| at < *end).map(|(view, _)| view)
    }

    /// The stream in which `at` is read.
    #[must_use]
    pub fn stream_at(&self, at: Offset) -> &Stream {
        self.view_at(at).unwrap_or(&self.partition)
    }

    /// [`Stream::read`] in the view; none if `at` is read in the partition.
    #[must_use]
    pub fn read_view(&self, at: Offset, bytes_max: usize) -> Option<Result<Read, ReadError>> {
        let (view, end) = self.view().filter(|(_, end)| at < *end)?;
        Some(view.scan(at, bytes_max).map(|read| match read {
            Read::Entries(mut entries) => {
                entries.retain(|entry| entry.base_offset < end);
                entries.iter_mut().for_each(|entry| cut_gap(entry, end));
                Read::Entries(entries)
            }
            Read::Trimmed(start) => Read::Trimmed(start.min(end)),
            end @ Read::End(_) => end,
        }))
    }

    /// [`thetis_stream::RecordTimes::first_at_time`].
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn first_at_time(&self, timestamp: i64) -> Result<Option<Offset>, ReadError> {
        if let Some((view, end)) = self.view()
            && let Some(found) = view.times().first_at_time(timestamp)?.filter(|found| *found < end)
        {
            return Ok(Some(found));
        }
        self.partition.times().first_at_time(timestamp)
    }
}

/// Has an empty batch of the view end at `end` at the latest: behind that, the partition may have records.
fn cut_gap(entry: &mut StoredEntry, end: Offset) {
    if entry.range().end > end
        && content::batch_of(entry).is_some_and(|it| it.header.record_count == 0)
        && let Some((_, part)) =
            thetis_records::kafka::gap(OffsetRange::new(entry.base_offset, end)).next()
    {
        entry.record_count = part.record_count;
        entry.payload = part.payload;
    }
}

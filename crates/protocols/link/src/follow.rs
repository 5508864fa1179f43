//! Follows one partition of a source: says what to fetch, appends what comes at the same offsets, and stops where it would have
//! to guess. Has no socket and no clock, so the simulation runs it as it is.
//!
//! The end of the stream is the only checkpoint. Whenever the source may have changed unseen, the follower fetches the last
//! record that it has once more, and goes on only if that is still the same.

use std::sync::Arc;

use thetis_catalog::{AdmittedAppend, AppendSource, Catalog, TopicId};
use thetis_kafka::partition::Partition;
use thetis_kafka::wire::FetchPartitionResponse;
use thetis_records::kafka::{
    Batch, BatchError, BatchHeader, Batches, copied, gap, gap_before_start,
};
use thetis_report::links::LinkStop;
use thetis_stream::{Append, AppendBackoff, Appending, Read, Stream};
use thetis_types::{Entry, EntryFormat, Offset, OffsetRange, StoredEntry, planted, thread};

use crate::fingerprint::{self, Fingerprint};

/// Offsets without records that one step may pass. They take an entry for each 2^31.
const GAP_OFFSETS_MAX: u64 = 1 << 46;

/// Bytes that hold the entries of such a gap.
const GAP_BYTES_MAX: usize = 4 << 20;

/// The leader epoch of a follower that knows none.
const NO_EPOCH: i32 = -1;

/// Why a partition is not copied now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// `None` if it may pass by itself.
    pub stop: Option<LinkStop>,
    /// What has happened.
    pub message: String,
}

impl Obstacle {
    /// One that may pass.
    pub fn passing(why: impl ToString) -> Obstacle {
        Obstacle { stop: None, message: why.to_string() }
    }

    pub(crate) fn stopping(stop: LinkStop, message: String) -> Obstacle {
        Obstacle { stop: Some(stop), message }
    }
}

/// What to fetch next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// From which offset.
    pub offset: i64,
    /// The source's leader epoch of the last batch, by which it finds that it was truncated; -1 if that is unknown.
    pub last_epoch: i32,
}

/// The part of a partition that never reached the copy, or was aborted there by a failover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tail {
    /// All batches from this offset on.
    pub cut: i64,
    /// Before that, those of these producers, each from its offset.
    pub producers: Vec<(i64, i64)>,
}

impl Tail {
    /// Its first offset.
    #[must_use]
    pub fn start(&self) -> i64 {
        self.producers.iter().map(|(_, first)| *first).fold(self.cut, i64::min)
    }

    fn has(&self, header: &BatchHeader) -> bool {
        let is_its =
            |(id, first): &(i64, i64)| *id == header.producer_id && *first <= header.base_offset;
        header.last_offset() >= self.cut || self.producers.iter().any(is_its)
    }
}

/// Where a follower stands.
struct Place {
    /// The end of the stream once all appends have committed.
    end: i64,
    /// Nothing below this offset is wanted.
    floor: i64,
    /// Where the source began when the copy was empty. Zero if that is of no concern any more.
    source_start: i64,
    last_epoch: i32,
    /// The last record, until the source has shown that it still has it.
    unchecked: Option<Fingerprint>,
    /// The rest of the present response is left to the next fetch.
    fetches_again: bool,
    /// The present response has skipped offsets, which may have had markers.
    has_skipped: bool,
}

impl Place {
    fn wanted(&self) -> Wanted {
        let offset = self.unchecked.map_or(self.end.max(self.floor), |it| it.offset);
        Wanted { offset, last_epoch: self.last_epoch }
    }
}

/// See the top of the file. All its functions may block.
pub struct Follower {
    partition: Arc<Partition>,
    /// The topic whose rules apply. A simulated stream has none.
    pub(crate) topic: Option<(Arc<Catalog>, TopicId)>,
    /// With one, nothing else is copied.
    tail: Option<Tail>,
    /// Whether the source may have removed single records.
    pub is_compacted: bool,
    /// Whether the next records that the source has deleted are given up.
    pub skips_trimmed: bool,
    /// The producers of open transactions whose records the source no longer has, so that their markers may be gone too.
    /// Holds for the next response.
    pub(crate) vanished: Vec<i64>,
    has_had_response: bool,
    place: Option<Place>,
    last_append: Option<Appending>,
}

impl Follower {
    /// One that goes on at the end of the partition.
    #[must_use]
    pub fn new(partition: Arc<Partition>, tail: Option<Tail>) -> Follower {
        Follower {
            partition,
            topic: None,
            tail,
            is_compacted: false,
            skips_trimmed: false,
            vanished: Vec::new(),
            has_had_response: false,
            place: None,
            last_append: None,
        }
    }

    /// Event: the source may have changed unseen, as after a lost connection or with a new leader.
    pub fn lose_place(&mut self) {
        self.place = None;
    }

    /// Whether the source is known to have the records that the copy has.
    #[must_use]
    pub fn is_in_step(&self) -> bool {
        self.place.as_ref().is_some_and(|place| place.unchecked.is_none())
    }

    /// Waits until all its appends have committed.
    ///
    /// # Errors
    /// They may not have.
    pub fn settle(&mut self) -> Result<(), Obstacle> {
        let settled = self.last_append.take().map(Appending::wait).transpose();
        settled.map(drop).map_err(Obstacle::passing).inspect_err(|_| self.lose_place())
    }

    /// What to fetch next.
    ///
    /// # Errors
    /// The stream cannot be read.
    pub fn wanted(&mut self) -> Result<Wanted, Obstacle> {
        if let Some(place) = &self.place {
            return Ok(place.wanted());
        }
        self.settle()?;
        let place = self.find_place()?;
        Ok(self.place.insert(place).wanted())
    }

    /// The last record of the copy. Nothing may be in flight.
    pub(crate) fn last_record(&self) -> Result<Option<Fingerprint>, Obstacle> {
        Ok(self.find_place()?.unchecked)
    }

    fn stream(&self) -> &Stream {
        self.partition.stream()
    }

    fn read(&self, from: Offset, bytes_max: usize) -> Result<Vec<StoredEntry>, Obstacle> {
        Ok(match self.stream().scan(from, bytes_max).map_err(Obstacle::passing)? {
            Read::Entries(entries) => entries,
            Read::End(_) | Read::Trimmed(_) => Vec::new(),
        })
    }

    fn find_place(&self) -> Result<Place, Obstacle> {
        let end = self.stream().committed_end();
        let last = self.read(Offset(end.0.saturating_sub(1)), 1)?.pop();
        let floor = self.tail.as_ref().map_or(0, Tail::start);
        let mut place = Place {
            end: end.0.cast_signed(),
            floor,
            source_start: 0,
            last_epoch: NO_EPOCH,
            unchecked: None,
            fetches_again: false,
            has_skipped: false,
        };
        let Some(last) = last.filter(|_| floor <= place.end) else { return Ok(place) };
        if last.format == EntryFormat::KafkaBatch {
            let header = BatchHeader::read(&last.payload);
            place.last_epoch = header.map_or(NO_EPOCH, |it| it.leader_epoch);
        }
        let entry = fingerprint::entry_in(&last);
        let records = fingerprint::of_entry(last.base_offset, &entry, self.is_compacted);
        place.unchecked = records.unwrap_or_default().pop();
        if planted("link: the last record is not compared") {
            place.unchecked = None;
        }
        Ok(place)
    }

    /// Event: the source has no offset `asked`, and begins at `start`. Returns the offsets that are given up, if any.
    ///
    /// # Errors
    /// The partition has to stop.
    pub fn out_of_range(
        &mut self,
        asked: Wanted,
        start: i64,
        now_ms: i64,
    ) -> Result<Option<OffsetRange>, Obstacle> {
        self.settle()?;
        let is_empty = self.has_copied_nothing()?;
        let Some(mut place) = self.place.take_if(|it| it.wanted() == asked) else {
            return Ok(None);
        };
        // The start only rises, so the offset was beyond the end.
        if start <= asked.offset {
            return Err(diverged(format!("it has no offset {} any more", asked.offset)));
        }
        place.unchecked = None;
        let next = place.end.max(place.floor);
        let lost = (next < start && !is_empty).then(|| offsets(next, start));
        if let Some(lost) = lost.filter(|_| !planted("link: trimmed records are skipped")) {
            if !std::mem::take(&mut self.skips_trimmed) {
                let last = start - 1;
                let why = format!(
                    "the source deleted the offsets {next} to {last} before they were copied"
                );
                return Err(Obstacle::stopping(LinkStop::Trimmed, why));
            }
            // Their markers may be among the lost offsets, and their records are about to go here, too.
            self.abort(usize::try_from(lost.count()).unwrap_or(usize::MAX), now_ms)?;
            place.end = self.stream().committed_end().0.cast_signed();
        }
        if next < start {
            (place.floor, place.last_epoch) = (start, NO_EPOCH);
            place.source_start = if is_empty { start } else { 0 };
        }
        self.place = Some(place);
        Ok(lost.filter(|_| !planted("link: trimmed records are skipped")))
    }

    /// Whether the copy may begin wherever the source does. A crash may have left the gap before its first batch.
    fn has_copied_nothing(&self) -> Result<bool, Obstacle> {
        if self.has_had_response || self.tail.is_some() || self.stream().trim_offset() > Offset(0) {
            return Ok(false);
        }
        let mut at = Offset(0);
        loop {
            let entries = self.read(at, GAP_BYTES_MAX)?;
            let Some(last) = entries.last() else { return Ok(true) };
            if !entries.iter().all(is_gap) {
                return Ok(false);
            }
            at = last.range().end;
        }
    }

    /// Where the source began when it gave the copy its first offsets. Zero once a trim has taken that role.
    pub(crate) fn began_from(&self) -> Result<i64, Obstacle> {
        let is_before_start = |entry: &StoredEntry| {
            is_gap(entry) && BatchHeader::read(&entry.payload).is_ok_and(|it| it.is_before_start())
        };
        let mut at = Offset(0);
        while let Some(entry) = self.read(at, 1)?.into_iter().next().filter(is_before_start) {
            at = entry.range().end;
        }
        Ok(at.0.cast_signed())
    }

    /// Event: the source has responded to `asked` without an error. Its batches are placed, and commit by themselves.
    ///
    /// # Errors
    /// Some were not placed. After any error the follower finds its place again.
    pub fn take(
        &mut self,
        asked: Wanted,
        response: &FetchPartitionResponse,
        now_ms: i64,
    ) -> Result<(), Obstacle> {
        self.settle()?;
        let Some(mut place) = self.place.take_if(|it| it.wanted() == asked) else { return Ok(()) };
        let taken = self.take_at(&mut place, response, now_ms);
        self.vanished.clear();
        self.last_append.iter_mut().for_each(Appending::start);
        taken?;
        // Until then a crash or an error has to find the start again.
        self.has_had_response |= place.floor <= place.end;
        self.place = Some(place);
        Ok(())
    }

    fn take_at(
        &mut self,
        place: &mut Place,
        response: &FetchPartitionResponse,
        now_ms: i64,
    ) -> Result<(), Obstacle> {
        let parted_at = response.diverging_epoch.end_offset;
        if parted_at >= 0 && !planted("link: a diverging epoch is ignored") {
            return Err(diverged(format!("it was truncated to offset {parted_at} or below")));
        }
        // A new leader may need a moment to learn how far its records are committed.
        if response.high_watermark < place.end {
            let (theirs, ours) = (response.high_watermark, place.end);
            let why = format!("the source ends at offset {theirs}, before the copy's end {ours}");
            return Err(Obstacle::passing(why));
        }
        (place.fetches_again, place.has_skipped) = (false, false);
        for batch in response.records.parts.iter().flat_map(|it| Batches::new(it.clone())) {
            match batch {
                Ok(batch) => self.take_batch(place, batch, now_ms)?,
                // The source cuts a response at a number of bytes.
                Err(BatchError::Truncated { .. }) => break,
                Err(BatchError::Magic(magic)) => {
                    return Err(unsupported(format!("they have the message format {magic}")));
                }
                Err(error) => return Err(Obstacle::passing(error)),
            }
        }
        if response.high_watermark == place.floor {
            self.append_gap(place, place.floor, now_ms)?;
        }
        Ok(())
    }

    fn take_batch(
        &mut self,
        place: &mut Place,
        mut batch: Batch,
        now_ms: i64,
    ) -> Result<(), Obstacle> {
        let BatchHeader { base_offset, leader_epoch, .. } = batch.header;
        let damaged =
            |why| Obstacle::passing(format!("the batch at offset {base_offset} is damaged: {why}"));
        batch.verify().map_err(damaged)?;
        let mut entry = copied::entry_of(&batch).map_err(unsupported)?;
        let end = batch.header.last_offset().saturating_add(1);
        if base_offset < 0 || end <= place.wanted().offset {
            return Ok(());
        }
        if let Some(last) = place.unchecked.take() {
            if !last.fits(base_offset, &entry, self.is_compacted) {
                return Err(diverged(format!("it has another record at offset {}", last.offset)));
            }
            // A record that was truncated looks like one that was compacted away. The source tells them apart by the
            // epoch, but only in a fetch from behind that record.
            place.fetches_again =
                !last.fits(base_offset, &entry, false) && place.last_epoch != NO_EPOCH;
        }
        if place.fetches_again {
            return Ok(());
        }
        place.last_epoch = leader_epoch;
        if end <= place.end && !planted("link: a batch that is there is appended") {
            return Ok(());
        }
        if self.tail.as_ref().is_some_and(|tail| !tail.has(&batch.header)) {
            place.floor = end;
            return Ok(());
        }
        self.abort_vanished(place, &batch.header, now_ms)?;
        if end <= place.end && place.has_skipped {
            return Ok(());
        }
        // The source has joined batches since, as compaction does with empty ones.
        if let Ok(skipped @ 1..) = i32::try_from(place.end - base_offset)
            && end > place.end
        {
            if entry.format != EntryFormat::KafkaBatch {
                return Err(diverged(format!("it has another entry at offset {base_offset}")));
            }
            batch = copied::without_first(&batch, skipped).map_err(unsupported)?;
            entry = copied::entry_of(&batch).map_err(unsupported)?;
        }
        if !planted("link: gaps are closed") {
            self.append_gap(place, batch.header.base_offset, now_ms)?;
        }
        self.append(place, entry, now_ms)
    }

    /// Aborts the vanished transactions at offsets that the source skips before or with `next`. Otherwise a later marker of their
    /// producers would commit them. The source shows none of their records, whether it has aborted or replaced them.
    fn abort_vanished(
        &mut self,
        place: &mut Place,
        next: &BatchHeader,
        now_ms: i64,
    ) -> Result<(), Obstacle> {
        if self.vanished.is_empty() {
            return Ok(());
        }
        let is_filler = next.record_count == 0 && next.producer_id < 0;
        let skipped_until =
            if is_filler { next.last_offset().saturating_add(1) } else { next.base_offset };
        place.has_skipped |= place.end < skipped_until;
        // If the offsets are too few for all, the producer that goes on comes first.
        self.vanished.sort_by_key(|it| *it == next.producer_id);
        while place.end < skipped_until
            && let Some(producer_id) = self.vanished.pop()
        {
            self.abort_of(producer_id, now_ms)?;
            self.settle()?;
            place.end = self.stream().committed_end().0.cast_signed();
        }
        if self.vanished.pop_if(|it| *it == next.producer_id).is_some() && place.has_skipped {
            return Err(diverged(format!(
                "it has removed the end of a transaction of the producer {}",
                next.producer_id
            )));
        }
        Ok(())
    }

    /// The transactions that are open at the end of the copy: their producers and first offsets.
    pub(crate) fn open_transactions(&mut self) -> Result<Vec<(i64, i64)>, Obstacle> {
        self.settle()?;
        let open = self.partition.writers().map_err(Obstacle::passing)?.open;
        Ok(open
            .into_iter()
            .map(|(producer_id, first)| (producer_id, first.0.cast_signed()))
            .collect())
    }

    /// The gap gets the epoch of the batch after it, so that the source can check it if a crash leaves it at the end.
    fn append_gap(&mut self, place: &mut Place, until: i64, now_ms: i64) -> Result<(), Obstacle> {
        let missing = offsets(place.end, until.max(place.end));
        if missing.count() > GAP_OFFSETS_MAX {
            return Err(unsupported(format!("they skip more than {GAP_OFFSETS_MAX} offsets")));
        }
        let start = Offset(place.source_start.cast_unsigned()).clamp(missing.start, missing.end);
        let before_start = gap_before_start(OffsetRange::new(missing.start, start));
        for (_, mut entry) in before_start.chain(gap(OffsetRange::new(start, missing.end))) {
            let prefix = BatchHeader::read(&entry.payload)
                .map_err(unsupported)?
                .patched_prefix(0, place.last_epoch);
            entry.payload = [&prefix, &entry.payload[prefix.len()..]].concat().into();
            self.append(place, entry, now_ms)?;
        }
        Ok(())
    }

    fn append(&mut self, place: &mut Place, entry: Entry, now_ms: i64) -> Result<(), Obstacle> {
        let expected = Some(Offset(place.end.cast_unsigned()));
        let append = Append { expected, ..Append::of(entry) };
        let stream = self.partition.stream();
        let (topic, checked);
        let admitted = match &self.topic {
            Some((catalog, id)) => {
                topic = catalog
                    .get_by_id(*id)
                    .ok_or_else(|| Obstacle::passing("the copy is deleted"))?;
                let handle = catalog.partition(stream);
                checked =
                    handle.check(&topic, AppendSource::Link, append).map_err(Obstacle::passing)?;
                handle.admit(&checked).map_err(Obstacle::passing)?
            }
            None => AdmittedAppend::exempt(stream, &append),
        };
        let mut backoff = AppendBackoff::default();
        loop {
            let placed = self.partition.try_copy(admitted, &mut backoff, now_ms);
            if let Some(appending) = placed.map_err(Obstacle::passing)? {
                place.end = appending.range().end.0.cast_signed();
                self.last_append = Some(appending);
                return Ok(());
            }
            self.last_append.iter_mut().for_each(Appending::start);
            thread::sleep(backoff.pause());
        }
    }

    /// Aborts the transactions that are open at the end of the copy, whose markers will never come.
    ///
    /// # Errors
    /// Some may still be open.
    pub fn abort_open(&mut self, now_ms: i64) -> Result<(), Obstacle> {
        self.settle()?;
        self.lose_place();
        self.abort(if planted("link: a failover aborts nothing") { 0 } else { usize::MAX }, now_ms)
    }

    /// Aborts up to `count_max` open transactions, each of which takes an offset. Nothing may be in flight.
    fn abort(&mut self, count_max: usize, now_ms: i64) -> Result<(), Obstacle> {
        let open = self.partition.writers().map_err(Obstacle::passing)?.open;
        for (producer_id, _) in open.into_iter().take(count_max) {
            self.abort_of(producer_id, now_ms)?;
        }
        self.settle()
    }

    fn abort_of(&mut self, producer_id: i64, now_ms: i64) -> Result<(), Obstacle> {
        let end = self.partition.abortion_of(producer_id).map_err(Obstacle::passing)?;
        let mut backoff = AppendBackoff::default();
        self.last_append = loop {
            match self.partition.try_end(end, &mut backoff, now_ms).map_err(Obstacle::passing)? {
                None => thread::sleep(backoff.pause()),
                placed => break placed,
            }
        };
        Ok(())
    }
}

/// Whether an entry only stands for offsets without records.
pub(crate) fn is_gap(entry: &StoredEntry) -> bool {
    entry.format == EntryFormat::KafkaBatch
        && BatchHeader::read(&entry.payload).is_ok_and(|it| it.record_count == 0)
}

fn offsets(start: i64, end: i64) -> OffsetRange {
    OffsetRange::new(Offset(start.cast_unsigned()), Offset(end.cast_unsigned()))
}

fn diverged(how: String) -> Obstacle {
    let why = format!("the source has lost records that were copied: {how}");
    Obstacle::stopping(LinkStop::Diverged, why)
}

fn unsupported(why: impl std::fmt::Display) -> Obstacle {
    Obstacle::stopping(LinkStop::Unsupported, format!("the next records cannot be stored: {why}"))
}

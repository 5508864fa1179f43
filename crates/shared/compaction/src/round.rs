//! One round for one stream: whether it is due, then a pass that finds the last record of each key, and a pass that writes the
//! stream anew. A run of entries of which nothing is left becomes one empty batch, so a reader can go on from any offset.

use thetis_catalog::TopicConfig;
use thetis_stream::{ReadError, Rewriting, Stream};
use thetis_types::{Epoch, Offset, OffsetRange, planted};

use crate::content;
use crate::error::CompactionError;
use crate::progress::Progress;
use crate::protocol::Protocol;
use crate::rules::{Cleaner, Latest, Target};
use crate::tombstones::Hold;
use crate::walk::{GoesOn, MessageEnds, Walk};

/// The settings that say when a round is due, and which records may go.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Policy {
    pub(crate) dirty_ratio_min: f64,
    pub(crate) lag_ms_min: i64,
    pub(crate) lag_ms_max: i64,
    pub(crate) tombstones_kept_ms: i64,
}

impl Policy {
    pub(crate) fn of(config: &TopicConfig) -> Policy {
        Policy {
            dirty_ratio_min: config.min_cleanable_dirty_ratio,
            lag_ms_min: config.min_compaction_lag_ms,
            lag_ms_max: config.max_compaction_lag_ms,
            tombstones_kept_ms: config.delete_retention_ms,
        }
    }
}

/// One round for a partition, if it is due; true if the partition has a new form. For callers without a catalog.
///
/// # Errors
/// Why it stays as it was.
pub fn compact(
    stream: &Stream,
    protocol: &dyn Protocol,
    config: &TopicConfig,
    progress: &mut Progress,
) -> Result<bool, CompactionError> {
    let round = Round::new(stream, protocol, Target::Topic, Policy::of(config));
    let written = round.write(progress, &mut || true)?;
    written.map_or(Ok(false), |written| written.finish(progress))
}

pub(crate) struct Round<'a> {
    pub(crate) stream: &'a Stream,
    pub(crate) protocol: &'a dyn Protocol,
    pub(crate) target: Target,
    pub(crate) policy: Policy,
    pub(crate) hold: Option<Hold>,
    /// Where the round begins: at 0, or at the first segment behind records that cannot be read.
    pub(crate) from: Offset,
    /// Records from here on are too new to take part.
    pub(crate) spared_from: Offset,
}

/// A new form that readers do not see yet.
pub(crate) struct Written {
    rewriting: Rewriting,
    progress: Progress,
}

impl Written {
    /// Records from here on are as they were.
    pub(crate) fn until(&self) -> Offset {
        self.progress.until
    }

    /// The offset behind the last tombstone that it lacks; 0 if this round has dropped none.
    pub(crate) fn dropped_until(&self) -> Offset {
        self.progress.dropped_until
    }

    /// Replaces the old form; false if the stream has changed too much for that.
    pub(crate) fn finish(self, progress: &mut Progress) -> Result<bool, CompactionError> {
        let is_done = self.rewriting.finish()?;
        if is_done {
            let dropped_until = progress.dropped_until.max(self.progress.dropped_until);
            *progress = Progress { dropped_until, ..self.progress };
        }
        Ok(is_done)
    }
}

impl<'a> Round<'a> {
    /// A round in which all records take part, and no tombstone waits for a table.
    pub(crate) fn new(
        stream: &'a Stream,
        protocol: &'a dyn Protocol,
        target: Target,
        policy: Policy,
    ) -> Round<'a> {
        let (from, spared_from) = (Offset(0), Offset(u64::MAX));
        Round { stream, protocol, target, policy, hold: None, from, spared_from }
    }

    /// Writes the new form, if a round is due.
    pub(crate) fn write(
        &self,
        progress: &Progress,
        goes_on: GoesOn<'_>,
    ) -> Result<Option<Written>, CompactionError> {
        // Hidden records take part, or a restore would bring back values whose tombstones are gone.
        Round { stream: &self.stream.with_hidden(), ..*self }.write_all(progress, goes_on)
    }

    fn write_all(
        &self,
        progress: &Progress,
        goes_on: GoesOn<'_>,
    ) -> Result<Option<Written>, CompactionError> {
        let Round { stream, protocol, .. } = *self;
        let now_ms = stream.believed_ms();
        let Some(until) = self.due_until(progress, now_ms)? else { return Ok(None) };
        // Only sealed records are safe on disk, and so may replace others.
        let until = if stream.segments().is_fragmented(self.from)? {
            until.min(stream.segments().open_from())
        } else {
            until
        };
        let (latest, until) = self.find_latest(progress.unique_until.min(until), until, goes_on)?;
        if until > stream.segments().open_from() {
            stream.segments().open_segment()?;
        }
        let Some(mut rewriting) = stream.segments().rewrite_sealed(self.from)? else {
            return Ok(None);
        };
        // A start replays the batches behind a snapshot, and would miss the sequence numbers of those that go now.
        let last_batches = match planted("compaction: producers are not saved first") {
            true => Vec::new(),
            false => protocol.save(stream)?,
        };
        let horizon_ms = stream.stamp_ms().saturating_add(self.policy.tombstones_kept_ms);
        let mut cleaner =
            Cleaner::new(self.target, latest, last_batches, until, now_ms, horizon_ms, self.hold);
        cleaner.is_behind_damage = self.from > Offset(0);
        let walk = Walk { stream, protocol, decided_until: until };
        let mut message_ends = MessageEnds::default();
        // That of the entry before, for the empty batch that may stand for it.
        let mut last_epoch = None;
        let left = rewriting.left();
        walk.each(left, goes_on, |entry, is_aborted| {
            let before = last_epoch.replace(entry.epoch).unwrap_or(entry.epoch);
            let at = entry.base_offset;
            let stays = cleaner.clean(entry, is_aborted, |it| message_ends.find(walk, it, at))?;
            if let Some(stays) = stays {
                fill(&mut rewriting, at, before)?;
                rewriting.append(entry.epoch, at, &stays)?;
            }
            Ok(true)
        })?;
        let Some(last_epoch) = last_epoch else { return Ok(None) };
        // No record is left at the end, because Pulsar has aborted it or 0.2.0 has removed it. librdkafka needs one.
        let is_at_end = rewriting.left().count() > 0 && left.end == stream.committed_end();
        if is_at_end && !matches!(self.target, Target::View { .. }) {
            let last = Offset(left.end.0 - 1);
            fill(&mut rewriting, last, last_epoch)?;
            rewriting.append(last_epoch, last, &content::end_marker()?)?;
        }
        fill(&mut rewriting, left.end, last_epoch)?;
        // Here, because the round is finished under a lock that other media need too.
        rewriting.flush()?;
        Ok(Some(Written { rewriting, progress: cleaner.progress() }))
    }

    /// The last record of each key in `[from, until)`, or in the first part of that; and the end of the part.
    fn find_latest(
        &self,
        from: Offset,
        until: Offset,
        goes_on: GoesOn<'_>,
    ) -> Result<(Latest, Offset), CompactionError> {
        let mut latest = Latest::default();
        let walk = Walk { stream: self.stream, protocol: self.protocol, decided_until: until };
        let until = walk.each(OffsetRange::new(from, until), goes_on, |entry, is_aborted| {
            if !is_aborted || planted("compaction: aborted records replace others") {
                latest.see(entry);
            }
            Ok(!latest.is_full())
        })?;
        Ok((latest, until))
    }

    /// Where a round would end now; none if it is not due.
    fn due_until(
        &self,
        progress: &Progress,
        now_ms: i64,
    ) -> Result<Option<Offset>, CompactionError> {
        let stream = self.stream;
        let end = stream.committed_end();
        // First without the protocols, which may have to ask metadata.
        if !self.is_due(progress, end.min(self.spared_from), now_ms)? {
            return Ok(None);
        }
        let needed = self.protocol.needed_from(stream)?.min(end).min(self.spared_from);
        let until = match self.policy.lag_ms_min {
            _ if planted("compaction: open transactions take part") => end,
            0 => needed,
            lag_ms => {
                let from = progress.until.max(stream.times().aged_until(lag_ms.unsigned_abs()));
                let since_ms = now_ms.saturating_sub(lag_ms).saturating_add(1);
                stream.times().first_at_time_in(from, needed, since_ms)?.unwrap_or(needed)
            }
        };
        // A subscription may be in the middle of an entry.
        let entry = (until < end).then(|| stream.summaries(until, 1)).transpose()?;
        let until = entry.iter().flatten().fold(until, |until, it| until.min(it.base_offset));
        Ok(self.is_due(progress, until, now_ms)?.then_some(until))
    }

    fn is_due(&self, progress: &Progress, until: Offset, now_ms: i64) -> Result<bool, ReadError> {
        let stream = self.stream;
        if until <= stream.trim_offset() {
            return Ok(false);
        }
        let has_expired = matches!(self.target, Target::View { topic_start }
            if progress.keyless_until > Offset(0) && progress.keyless_until <= topic_start);
        let is_held = self.hold.is_some_and(|it| it.from < progress.held_until);
        if has_expired || (progress.has_due(until, now_ms) && !is_held) {
            return Ok(true);
        }
        let dirty_from = progress.until.max(stream.trim_offset());
        if until <= dirty_from {
            return Ok(false);
        }
        let dirty = stream.bytes_between(dirty_from, until)?;
        let all = stream.bytes_between(self.from, until)?;
        #[expect(clippy::cast_precision_loss, reason = "a share need not be exact")]
        if dirty as f64 >= self.policy.dirty_ratio_min * all as f64 {
            return Ok(true);
        }
        let oldest = stream.summaries(dirty_from, 1)?.first().map_or(now_ms, |it| it.max_timestamp);
        let lag_ms = self.policy.lag_ms_max;
        Ok(now_ms.saturating_sub(oldest) > lag_ms
            || (lag_ms < i64::MAX && dirty_from < stream.times().aged_until(lag_ms.unsigned_abs())))
    }
}

/// Has empty batches stand for the offsets that are left below `until`.
fn fill(rewriting: &mut Rewriting, until: Offset, epoch: Epoch) -> Result<(), CompactionError> {
    // The first entry may begin below the trim offset.
    let gap = OffsetRange::new(rewriting.left().start.min(until), until);
    Ok(thetis_records::kafka::gap(gap)
        .try_for_each(|(at, empty)| rewriting.append(epoch, at, &empty))?)
}

//! Decides which records stay. No I/O.
//!
//! | record | in a topic | in a view |
//! |---|---|---|
//! | the last one of its key | stays | stays |
//! | an earlier one, or one of an aborted transaction | goes | goes |
//! | a tombstone, the marker of an abort | goes `delete.retention.ms` after the first round that met it; a tombstone also waits for a table | goes |
//! | the marker of a commit | goes: its records are as others from then on | goes |
//! | without a key | stays | stays while the topic has it |
//!
//! In a topic, the last record of a round always stays. librdkafka moves its position past records and markers, but not past
//! empty batches, and would never reach the end.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use thetis_types::{Entry, EntryFormat, Offset, StoredEntry, planted};

use crate::content::{self, Content, Item};
use crate::error::CompactionError;
use crate::progress::Progress;
use crate::protocol::LastBatch;
use crate::tombstones::Hold;

/// Keys, at about 50 bytes each, at which a round ends. The next one goes on from there.
pub(crate) const KEYS_MAX: usize = if cfg!(test) { 100 } else { 4_000_000 };

/// What is compacted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// A partition of a topic.
    Topic,
    /// One that a node of 0.2.0 may lead next. Such a node shows the removed messages of a Pulsar batch to Kafka
    /// consumers, and tells them of aborts whose markers are gone.
    TopicAtLevel0,
    /// The view of a partition that begins at this offset.
    View { topic_start: Offset },
}

/// Where the last record of each key is.
#[derive(Debug, Default)]
pub(crate) struct Latest {
    /// By two hashes of the key, which together are never those of another one.
    offsets: HashMap<(u64, u64), Offset>,
}

impl Latest {
    /// Whether it knows as many keys as one round may.
    pub(crate) fn is_full(&self) -> bool {
        self.offsets.len() >= KEYS_MAX
    }

    /// Takes note of an entry that is not aborted, in the order of the offsets. A large message counts from its last chunk.
    pub(crate) fn see(&mut self, entry: &StoredEntry) {
        for Item { offset, key, .. } in &content::items(entry) {
            self.offsets.extend(key.as_ref().map(|key| (hash(key), *offset)));
        }
    }

    fn has_later(&self, key: &[u8], offset: Offset) -> bool {
        self.offsets.get(&hash(key)).is_some_and(|latest| *latest > offset)
    }
}

fn hash(key: &[u8]) -> (u64, u64) {
    let with = |salt: u8| {
        let mut hasher = DefaultHasher::new();
        salt.hash(&mut hasher);
        key.hash(&mut hasher);
        hasher.finish()
    };
    (with(0), with(1))
}

/// Is shown all entries of a stream in order, and says what is left of each.
pub(crate) struct Cleaner {
    target: Target,
    latest: Latest,
    last_batches: HashSet<LastBatch>,
    now_ms: i64,
    /// The horizon of tombstones and markers that are met first.
    horizon_ms: i64,
    /// An entry with unknown keys has stayed. Without the tombstones behind it, its values would come back.
    has_hidden_keys: bool,
    /// Earlier entries are not shown. They may need any tombstone and any marker.
    pub(crate) is_behind_damage: bool,
    hold: Option<Hold>,
    progress: Progress,
}

impl Cleaner {
    /// For a round that ends at `until`. Tombstones that it sees first stay until `horizon_ms`.
    pub(crate) fn new(
        target: Target,
        latest: Latest,
        last_batches: Vec<LastBatch>,
        until: Offset,
        now_ms: i64,
        horizon_ms: i64,
        hold: Option<Hold>,
    ) -> Cleaner {
        Cleaner {
            target,
            latest,
            last_batches: last_batches.into_iter().collect(),
            now_ms,
            horizon_ms,
            has_hidden_keys: false,
            is_behind_damage: false,
            hold,
            progress: Progress { until, unique_until: until, ..Progress::default() },
        }
    }

    /// What the round has found.
    pub(crate) fn progress(&self) -> Progress {
        self.progress
    }

    /// What is left of an entry; none if nothing is. `message_end` finds the last chunk of a large message, which decides for
    /// the others; none if the message may still be on its way.
    pub(crate) fn clean(
        &mut self,
        entry: &StoredEntry,
        is_aborted: bool,
        message_end: impl FnOnce(&content::Chunk) -> Result<Option<Offset>, CompactionError>,
    ) -> Result<Option<Entry>, CompactionError> {
        if entry.range().end > self.progress.until {
            let horizon_ms = content::horizon(entry).unwrap_or(i64::MAX);
            self.progress.later_due_ms = self.progress.later_due_ms.min(horizon_ms);
            return Ok(Some(content::whole(entry)));
        }
        if is_aborted {
            return self.without_records(entry);
        }
        let is_left_out =
            self.target == Target::TopicAtLevel0 && entry.format == EntryFormat::PulsarMessage;
        let Some(content) = (!is_left_out).then(|| Content::read(entry)).flatten() else {
            self.has_hidden_keys = true;
            return Ok(Some(content::committed(entry)));
        };
        if let Some(aborts) = content.aborts() {
            return self.clean_marker(&content, aborts);
        }
        if let (Some(chunk), [Item { key: Some(key), offset, .. }]) =
            (content.leading_chunk(), &content.items[..])
        {
            let goes = self.latest.has_later(key, *offset)
                && message_end(chunk)?.is_some_and(|end| self.latest.has_later(key, end));
            return Ok((!goes).then(|| content::whole(entry)));
        }
        self.clean_records(&content)
    }

    fn clean_records(&mut self, content: &Content<'_>) -> Result<Option<Entry>, CompactionError> {
        let set_ms = content::horizon(content.entry);
        let mut horizon_ms = None;
        let mut stays = |item: &Item| match &item.key {
            None => self.keeps_keyless(item.offset),
            Some(key) if self.latest.has_later(key, item.offset) => false,
            Some(key) if item.is_tombstone && !self.has_hidden_keys && !self.is_behind_damage => {
                let stays_until_ms = self
                    .stays_until(item.offset, set_ms)
                    .or_else(|| self.hold_or_drop(item.offset, key, set_ms?));
                horizon_ms = horizon_ms.or(stays_until_ms);
                stays_until_ms.is_some()
            }
            Some(_) => true,
        };
        let stay: Vec<bool> = content.items.iter().map(&mut stays).collect();
        match stay.contains(&true) {
            true => content.with(&stay, horizon_ms).map(Some),
            false => self.without_records(content.entry),
        }
    }

    fn clean_marker(
        &mut self,
        marker: &Content<'_>,
        aborts: bool,
    ) -> Result<Option<Entry>, CompactionError> {
        let entry = marker.entry;
        if self.is_behind_damage {
            return Ok(Some(content::whole(entry)));
        }
        if !aborts || planted("compaction: the markers of aborts go") {
            return Ok(self.is_last(entry.base_offset).then(|| content::whole(entry)));
        }
        if self.target == Target::TopicAtLevel0 {
            return Ok(Some(content::whole(entry)));
        }
        let horizon_ms = self.stays_until(entry.base_offset, content::horizon(entry));
        horizon_ms.map(|ms| marker.with(&[true], Some(ms))).transpose()
    }

    /// The horizon of a tombstone or of the marker of an abort; none if it goes now. Notes when it is due.
    fn stays_until(&mut self, offset: Offset, set_ms: Option<i64>) -> Option<i64> {
        let horizon_ms = set_ms.unwrap_or(self.horizon_ms);
        let due_ms = match self.target {
            Target::View { .. } => return None,
            _ if self.is_last(offset) => &mut self.progress.later_due_ms,
            _ if set_ms.is_some_and(|ms| ms <= self.now_ms) => return None,
            _ => &mut self.progress.due_ms,
        };
        *due_ms = horizon_ms.min(*due_ms);
        Some(horizon_ms)
    }

    /// For a tombstone whose horizon has passed: that horizon if it stays for the table.
    fn hold_or_drop(&mut self, offset: Offset, key: &[u8], horizon_ms: i64) -> Option<i64> {
        if !self.hold.as_mut().is_some_and(|it| it.takes(offset, key)) {
            self.progress.dropped_until = offset.plus(1);
            return None;
        }
        self.progress.held_until = offset.plus(1);
        self.progress.due_ms = self.progress.due_ms.min(horizon_ms);
        Some(horizon_ms)
    }

    fn keeps_keyless(&mut self, offset: Offset) -> bool {
        let Target::View { topic_start } = self.target else { return true };
        if offset >= topic_start {
            self.progress.keyless_until = offset.plus(1);
        }
        offset >= topic_start
    }

    fn is_last(&self, offset: Offset) -> bool {
        !matches!(self.target, Target::View { .. }) && offset.plus(1) == self.progress.until
    }

    /// What is left of an entry whose records all go. The header of a producer's last batch stays, as in Apache Kafka: a
    /// partition that has lost its snapshot would refuse the next batch as out of order.
    fn without_records(&self, entry: &StoredEntry) -> Result<Option<Entry>, CompactionError> {
        let Some(batch) = content::batch_of(entry) else { return Ok(None) };
        let header = &batch.header;
        let its = LastBatch {
            producer_id: header.producer_id,
            epoch: header.producer_epoch,
            // Zero comes after the largest one.
            last_sequence: header.base_sequence.wrapping_add(header.last_offset_delta) & i32::MAX,
        };
        let stays = self.last_batches.contains(&its);
        Ok(stays.then(|| content::header_only(entry, header)).transpose()?)
    }
}

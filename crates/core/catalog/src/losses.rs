//! Records that were deleted before a reader had them (docs/formats/topics.md). Owns the event, the count and the record of
//! each loss. The readers are found by the layers above.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thetis_meta::{
    Component, Item, Key, MetaError, PAGE_ITEMS_MAX, Table, items, keyspace, write_all,
};
use thetis_stream::{Medium, Stream};
use thetis_types::sync::Mutex;
use thetis_types::{ColdSort, Offset, map_of};

use crate::{Registry, Topic, TopicId};

/// A record that cannot be read counts as absent: it is only a report.
const LOSSES: Table<Stored> = Table::json(&keyspace::READER_LOSSES);

/// How long a loss is shown after its last records went.
const KEPT_MS: i64 = 7 * 86_400_000;

/// Time between two searches for older ones.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);

/// Bytes of the losses in one partition. The largest stay.
const RECORD_BYTES_MAX: usize = 256 << 10;

/// Bytes of a loss besides the name of its reader, at most.
const LOSS_BYTES: usize = 160;

/// A reader that goes on losing records is logged again after this time.
const LOG_INTERVAL_MS: i64 = 3_600_000;

/// Readers that one round logs by name.
const LOGGED_MAX: usize = 20;

/// How long retention waits while some readers are not known, as in a failover. After that the disk comes first.
const UNKNOWN_WAIT_MAX: Duration = Duration::from_secs(10);

/// The records of a partition that are about to be deleted.
#[derive(Clone, Copy)]
pub struct Cut<'a> {
    /// Its topic.
    pub topic: &'a Topic,
    /// Its stream.
    pub stream: &'a Stream,
    /// Where they end.
    pub before: Offset,
}

impl Cut<'_> {
    /// The partition as readers name it. A topic with segments has one.
    #[must_use]
    pub fn partition(&self) -> u32 {
        let mut places = (0..).zip(&self.topic.partitions);
        let found = places.find(|(_, it)| it.id() == self.stream.id());
        found.filter(|_| self.topic.segments().is_none()).map_or(0, |(index, _)| index)
    }
}

/// Records of one partition that a reader never got.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The reader's kind, as the API names it.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// How many.
    pub records: u64,
    /// What deleted the last of them, as a phrase.
    pub cause: String,
    /// When, in milliseconds since 1970.
    pub last_ms: i64,
}

/// What a search for readers has found.
#[derive(Default)]
pub struct Unread {
    /// Each with the index of its cut.
    pub losses: Vec<(usize, Loss)>,
    /// Why there may be more.
    pub missing: Option<String>,
}

type Search = Box<dyn Fn(&[Cut<'_>]) -> Unread + Send + Sync>;

/// The record of one partition.
#[derive(Serialize, Deserialize)]
struct Stored {
    topic: TopicId,
    losses: Vec<Loss>,
}

impl Stored {
    fn add(&mut self, new: &[&Loss]) {
        let key = |it: &Loss| (it.kind.clone(), it.name.clone());
        let newest_ms = new.iter().map(|it| it.last_ms).max().unwrap_or(0);
        self.losses.retain(|it| newest_ms - it.last_ms < KEPT_MS);
        let mut all = map_of(self.losses.drain(..).map(|it| (key(&it), it)));
        for &loss in new {
            let before = all.get(&key(loss));
            let records = loss.records + before.map_or(0, |it| it.records);
            all.insert(key(loss), Loss { records, ..loss.clone() });
        }
        self.losses.extend(all.into_values());
        self.losses.cold_sort_by_key(|it| Reverse(it.records));
        let mut bytes = 0;
        self.losses.retain(|it| {
            bytes += LOSS_BYTES + it.name.escape_default().count();
            bytes <= RECORD_BYTES_MAX
        });
    }
}

component! {
    /// Finds, counts and stores the records that were deleted before a reader had them.
    pub struct Losses {
        registry: Arc<Registry>,
    } state {
        search: OnceLock<Search>,
        /// Held while records are rewritten.
        writing: Mutex<()>,
        /// Since the start, by kind of reader.
        counts: Mutex<BTreeMap<String, u64>>,
        /// When each reader was last logged, by topic, kind and name.
        logged_ms: Mutex<BTreeMap<(String, String, String), i64>>,
        /// For each medium's retention.
        unknown_since: [Mutex<Option<Duration>>; Medium::ALL.len()],
        swept_at: Mutex<Option<Duration>>,
    }
}

impl Losses {
    /// Has retention call `search` before it deletes records. That may block. Only the first call counts.
    pub fn search_readers_with(
        &self,
        search: impl Fn(&[Cut<'_>]) -> Unread + Send + Sync + 'static,
    ) {
        self.search.get_or_init(|| Box::new(search));
    }

    /// What readers would lose by these cuts; none if the cuts have to wait.
    pub(crate) fn find_unread<'a>(
        &self,
        cuts: &[Cut<'a>],
        medium: Medium,
    ) -> Option<Vec<(Cut<'a>, Loss)>> {
        let Unread { losses, missing } =
            self.search.get().map(|search| search(cuts)).unwrap_or_default();
        let now = self.registry.environment().clock.monotonic();
        let mut since = self.unknown_since[medium as usize].lock();
        *since = missing.as_ref().map(|_| since.unwrap_or(now));
        if since.is_some_and(|since| now < since + UNKNOWN_WAIT_MAX) {
            return None;
        }
        if let Some(why) = missing {
            tracing::warn!(
                why,
                "retention deletes records although the positions of some readers are unknown"
            );
        }
        Some(losses.into_iter().map(|(index, loss)| (cuts[index], loss)).collect())
    }

    /// Counts, logs and stores losses. Blocks.
    pub fn note(&self, losses: &[(Cut<'_>, Loss)]) {
        if losses.is_empty() {
            return;
        }
        for (_, loss) in losses {
            *self.counts.lock().entry(loss.kind.clone()).or_default() += loss.records;
        }
        self.log(losses);
        if let Err(error) = self.store(losses) {
            tracing::warn!(%error, "the descriptions of readers lack some records that they have lost");
        }
    }

    fn log(&self, losses: &[(Cut<'_>, Loss)]) {
        let now_ms = self.registry.environment().clock.wall_ms();
        let mut logged = self.logged_ms.lock();
        logged.retain(|_, ms| now_ms - *ms < LOG_INTERVAL_MS);
        let mut sums = BTreeMap::new();
        for (cut, loss) in losses {
            let reader = (cut.topic.name.clone(), loss.kind.clone(), loss.name.clone());
            if !logged.contains_key(&reader) {
                sums.entry(reader).or_insert((0, &loss.cause)).0 += loss.records;
            }
        }
        let mut sums = Vec::from_iter(sums);
        sums.cold_sort_by_key(|(_, (records, _))| Reverse(*records));
        for ((topic, kind, reader), (records, cause)) in sums.iter().take(LOGGED_MAX) {
            tracing::warn!(topic, kind, reader, records, cause, "unread records were deleted");
        }
        if sums.len() > LOGGED_MAX {
            let readers = sums.len() - LOGGED_MAX;
            tracing::warn!(readers, "more readers lost records; see `thetis reader list --losing`");
        }
        logged.extend(sums.into_iter().map(|(reader, _)| (reader, now_ms)));
    }

    fn store(&self, losses: &[(Cut<'_>, Loss)]) -> Result<(), MetaError> {
        let mut by_key: BTreeMap<Key, (TopicId, Vec<&Loss>)> = BTreeMap::new();
        for same in losses.chunk_by(|(a, _), (b, _)| a.stream.id() == b.stream.id()) {
            let cut = same[0].0;
            let key = LOSSES.key().text(&cut.topic.name).number(cut.partition().into());
            let (_, all) = by_key.entry(key).or_insert((cut.topic.id, Vec::new()));
            all.extend(same.iter().map(|(_, loss)| loss));
        }
        let (meta, keys) =
            (&*self.registry.environment().meta, Vec::from_iter(by_key.keys().cloned()));
        let _writing = self.writing.lock();
        for keys in keys.chunks(PAGE_ITEMS_MAX) {
            let writes = keys.iter().zip(meta.get_all(keys)?).map(|(key, before)| {
                let (topic, new) = &by_key[key];
                let before = before.and_then(|it| LOSSES.decode(&it.value).ok());
                let before = before.filter(|it| it.topic == *topic);
                let mut stored = before.unwrap_or(Stored { topic: *topic, losses: Vec::new() });
                stored.add(new);
                LOSSES.put(key.clone(), &stored)
            });
            write_all(meta, writes.collect())?;
        }
        Ok(())
    }

    /// The records that readers have lost on this node since its start, by their kinds.
    #[must_use]
    pub fn lost_records(&self) -> BTreeMap<String, u64> {
        self.counts.lock().clone()
    }

    /// The losses of the last week in all partitions of the cluster, or of one topic, each with its topic's name. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn recent(&self, topic: Option<&str>) -> Result<Vec<(String, Loss)>, MetaError> {
        let mut all = Vec::new();
        let under = topic.map_or(LOSSES.key(), |it| LOSSES.key().text(it));
        self.each_loss_record(under, |_, recent| all.extend(recent))?;
        Ok(all)
    }

    /// Deletes the records of deleted topics, and those without a recent loss, if that is due. Blocks.
    pub(crate) fn forget_old(&self) {
        let now = self.registry.environment().clock.monotonic();
        let mut swept_at = self.swept_at.lock();
        if now < *swept_at.get_or_insert(now) + SWEEP_INTERVAL {
            return;
        }
        *swept_at = Some(now);
        let mut writes = Vec::new();
        let found = self.each_loss_record(LOSSES.key(), |item, recent| {
            writes.extend(recent.is_empty().then(|| item.removal()));
        });
        if let Err(error) =
            found.and_then(|()| write_all(&*self.registry.environment().meta, writes))
        {
            tracing::debug!(%error, "old losses of readers stay for now");
        }
    }

    /// Shows each record with its recent losses.
    fn each_loss_record(
        &self,
        under: Key,
        mut show: impl FnMut(Item, Vec<(String, Loss)>),
    ) -> Result<(), MetaError> {
        let now_ms = self.registry.environment().clock.wall_ms();
        let recent = |item: &Item| {
            let Component::Text(name) = item.key.components().into_iter().nth(1)? else {
                return None;
            };
            let stored = LOSSES.decode(&item.stored.value).ok()?;
            self.registry.get(&name).filter(|it| it.id == stored.topic)?;
            let recent = stored.losses.into_iter().filter(|it| now_ms - it.last_ms < KEPT_MS);
            Some(Vec::from_iter(recent.map(|it| (name.clone(), it))))
        };
        for item in items(&*self.registry.environment().meta, under) {
            let item = item?;
            let recent = recent(&item).unwrap_or_default();
            show(item, recent);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(name: &str, records: u64, last_ms: i64) -> Loss {
        Loss {
            kind: "group".into(),
            name: name.into(),
            records,
            cause: "retention".into(),
            last_ms,
        }
    }

    fn empty() -> Stored {
        Stored { topic: TopicId(uuid::Uuid::from_u128(7)), losses: Vec::new() }
    }

    #[test]
    fn losses_add_up_to_the_golden_record() {
        let mut stored = empty();
        stored.add(&[&loss("billing", 9, -KEPT_MS), &loss("expired", 9, -KEPT_MS)]);
        stored.add(&[&loss("billing", 3, 1_000)]);
        stored.add(&[&loss("billing", 4, 2_000)]);
        assert_eq!(LOSSES.encode(&stored), &include_bytes!("../golden/losses-v1.bin")[..]);
    }

    #[test]
    fn a_full_record_keeps_the_largest_losses() {
        let all = Vec::from_iter((1..=5_000).map(|it| loss(&format!("g{it}"), it, 0)));
        let mut stored = empty();
        stored.add(&Vec::from_iter(&all));
        assert!(LOSSES.encode(&stored).len() <= RECORD_BYTES_MAX && stored.losses.len() > 1_000);
        assert!(stored.losses.iter().zip(all.iter().rev()).all(|(kept, largest)| kept == largest));
    }
}

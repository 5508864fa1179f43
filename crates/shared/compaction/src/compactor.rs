//! Compaction on one node: goes through its compacted topics and its views, and keeps what each round has found.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use thetis_catalog::{Catalog, HookError, Level, Topic, is_moving};
use thetis_isolation::Committed;
use thetis_meta::{MetaStore, write_all};
use thetis_stream::{Lifecycle, Medium, Store, Stream};
use thetis_types::sync::Mutex;
use thetis_types::{Offset, StreamId, jobs};

use crate::error::CompactionError;
use crate::newest::Arrivals;
use crate::progress::Progress;
use crate::protocol::{Copies, Protocol, Protocols};
use crate::round::{Policy, Round, Written};
use crate::rules::Target;
use crate::tombstones::{self, Hold, announce};
use crate::view::{COPY_BYTES, Source, View};
use crate::walk::GoesOn;

/// New bytes before a partition of an internal topic is compacted. Idle consumers keep committing, and each round costs writes
/// of metadata.
const INTERNAL_NEW_BYTES_MIN: u64 = 1 << 20;
/// How long it waits for them. Its few old records would keep journal files and objects for years.
const INTERNAL_WAIT_MS_MAX: i64 = 24 * 60 * 60 * 1_000;

/// How long an abort is remembered after its records are gone. A reader may have read them just before, and asks afterwards.
pub(crate) const ABORTS_KEPT_MS: i64 = 10 * 60 * 1_000;

/// The compaction of a node. Every function but [`Compactor::register`] blocks.
pub struct Compactor {
    catalog: Arc<Catalog>,
    committed: Arc<Committed>,
    protocols: Mutex<Vec<Weak<dyn Protocol>>>,
    /// Each is locked during its round.
    partitions: Mutex<HashMap<StreamId, (Stream, Slot)>>,
    /// [`thetis_catalog::Registry::changes`] when the stores were last searched for views and for what deleted topics have left.
    searched_at: Mutex<Option<u64>>,
    /// By the stream of their partition.
    views: Mutex<HashMap<StreamId, Arc<View>>>,
    /// Held while a view is opened or created, and while a round replaces a partition that has none.
    opening: Mutex<()>,
}

type Slot = Arc<Mutex<Option<Compacted>>>;

/// A partition of a compacted topic.
struct Compacted {
    stream: Stream,
    target: Target,
    progress: Progress,
    /// Since this time, no aborted record is left before this offset.
    aborts_gone: Option<(i64, Offset)>,
    aborts_forgotten_until: Offset,
    damage: Option<Damage>,
    arrivals: Arrivals,
    /// Of an internal topic, when it gets a round even with few new bytes.
    waits_until_ms: i64,
}

/// Records that cannot be read. Their segment stays as it is, so that they can be restored, and rounds begin behind it.
struct Damage {
    at: Offset,
    next_segment: Offset,
    /// Of those rounds. It is not saved, because it says nothing of the earlier records.
    progress: Progress,
}

impl Compactor {
    /// For the topics of `catalog`, with the transactions that `committed` knows.
    #[must_use]
    pub fn new(catalog: Arc<Catalog>, committed: Arc<Committed>) -> Compactor {
        let (protocols, partitions, searched_at, views, opening) = Default::default();
        Compactor { catalog, committed, protocols, partitions, searched_at, views, opening }
    }

    /// Asks `protocol` from now on, for as long as it exists.
    pub fn register(&self, protocol: Weak<dyn Protocol>) {
        self.protocols.lock().push(protocol);
    }

    /// Compacts all partitions and views of this node that are due, and returns how many. May take long.
    pub fn compact_all(&self, goes_on: GoesOn<'_>) -> usize {
        self.compact_where(None, goes_on)
    }

    /// The same for those that depend on `medium`, without their newest records. Calls for other media may run meanwhile.
    pub fn compact_in(&self, medium: Medium, goes_on: GoesOn<'_>) -> usize {
        self.compact_where(Some(medium), goes_on)
    }

    fn compact_where(&self, medium: Option<Medium>, goes_on: GoesOn<'_>) -> usize {
        let is_chosen = |it: &Stream| medium.is_none_or(|medium| it.medium() == medium);
        let topics = self.catalog.list();
        self.follow_catalog();
        let mut protocols = Protocols(vec![self.committed.clone()]);
        protocols.0.extend(self.protocols.lock().iter().filter_map(Weak::upgrade));
        let mut compacted = 0;
        for topic in topics.iter().filter(|it| it.is_internal() || it.config().cleanup.compacts) {
            if topic.here().any(is_chosen) && !self.catalog.trimmer.allows_compaction(topic) {
                continue;
            }
            for stream in topic.here().filter(|it| is_chosen(it)) {
                if !goes_on() {
                    return compacted;
                }
                if !topic.is_internal() && !stream.allows_expiry() {
                    continue;
                }
                let subject = format!("{} of topic {:?}", stream.id(), topic.name);
                jobs::work_on(&subject);
                let new = || (stream.clone(), Slot::default());
                let slot = self.partitions.lock().entry(stream.id()).or_insert_with(new).1.clone();
                // Its medium has changed during a round.
                let Some(mut slot) = slot.try_lock() else { continue };
                let done = self.load(&mut slot, stream).and_then(|partition| {
                    let spares = medium.is_some()
                        && !topic.is_internal()
                        && !self.catalog.trimmer.is_short_of_space(stream);
                    let done = self.compact(topic, partition, &protocols, spares, goes_on);
                    done.or_else(|error| partition.note_damage(&error).and(Err(error)))
                });
                compacted += usize::from(or_report(&subject, stream, done));
            }
        }
        let views: Vec<Arc<View>> = self.views.lock().values().cloned().collect();
        for view in views.iter().filter(|it| is_chosen(&it.partition)) {
            if !goes_on() {
                break;
            }
            let subject = format!("the compacted view of {}", view.partition.id());
            jobs::work_on(&subject);
            compacted += usize::from(or_report(&subject, &view.partition, view.maintain(goes_on)));
        }
        compacted
    }

    /// Drops what is kept for streams that have left or were deleted, and opens the views of those that have come.
    fn follow_catalog(&self) {
        let Some(mut searched_at) = self.searched_at.try_lock() else { return };
        self.partitions.lock().retain(|_, (stream, _)| self.catalog.serves(stream));
        self.views
            .lock()
            .retain(|_, it| self.catalog.serves(&it.partition) && !it.stream.is_gone());
        let changes = Some(self.catalog.changes());
        if *searched_at == changes {
            return;
        }
        *searched_at = changes;
        for store in self.catalog.stores() {
            let is_complete = self.search(&store).unwrap_or_else(|error| {
                jobs::failed(store.limits().shard, error);
                false
            });
            searched_at.take_if(|_| !is_complete);
        }
    }

    /// False if a stream is not there and not yet marked as deleted.
    fn search(&self, store: &Store) -> Result<bool, CompactionError> {
        let mut is_complete = true;
        for id in store.viewed()? {
            match store.get(id) {
                Some(partition) if self.catalog.serves(&partition) => {
                    self.view(&partition, false)?;
                }
                // An earlier part of a partition that has moved. The catalog deletes it and its view.
                Some(_) => {}
                None if store.is_deleted(id)? => store.delete_view(id)?,
                None => is_complete = false,
            }
        }
        let mut removals = Vec::new();
        for id in Progress::streams(&**store.meta())? {
            match store.get(id) {
                Some(_) => {}
                None if store.is_deleted(id)? => removals.push(Progress::removal(id)),
                None => is_complete = false,
            }
        }
        write_all(&**store.meta(), removals)?;
        Ok(is_complete)
    }

    fn store_of(&self, stream: &Stream) -> Result<Arc<Store>, CompactionError> {
        // In this order: if the stream is still served afterwards, the store is that of its term.
        let store = self.catalog.store_of(stream.id());
        store.filter(|_| self.catalog.serves(stream)).ok_or(CompactionError::Elsewhere)
    }

    fn cluster_meta(&self) -> &Arc<dyn MetaStore> {
        &self.catalog.environment().meta
    }

    fn load<'a>(
        &self,
        slot: &'a mut Option<Compacted>,
        stream: &Stream,
    ) -> Result<&'a mut Compacted, CompactionError> {
        let is_at_level_0 = self.catalog.view().level < Level::ONE_PORT;
        let target = if is_at_level_0 { Target::TopicAtLevel0 } else { Target::Topic };
        // What the rounds of level 0 have found is not saved, so the first one after it compacts what they left out.
        let is_current = |it: &Compacted| it.stream.is_same(stream) && it.target == target;
        if !slot.as_ref().is_some_and(is_current) {
            let progress = match stream.segments().open_from() {
                Offset(0) => Progress::default(),
                _ => Progress::load(&**self.store_of(stream)?.meta(), self.cluster_meta(), stream)?,
            };
            let loaded = Compacted {
                stream: stream.clone(),
                target,
                progress,
                aborts_gone: None,
                aborts_forgotten_until: Offset(0),
                damage: None,
                arrivals: Arrivals::default(),
                waits_until_ms: stream.believed_ms() + INTERNAL_WAIT_MS_MAX,
            };
            *slot = Some(loaded);
        }
        Ok(slot.as_mut().expect("it was just inserted"))
    }

    /// One round for a partition, if it is due; true if the partition has a new form.
    fn compact(
        &self,
        topic: &Arc<Topic>,
        partition: &mut Compacted,
        protocol: &Protocols,
        spares_newest: bool,
        goes_on: GoesOn<'_>,
    ) -> Result<bool, CompactionError> {
        partition.forget_aborts(protocol)?;
        let Compacted { stream, target, progress, damage, arrivals, waits_until_ms, .. } =
            partition;
        damage.take_if(|it| stream.with_hidden().scan(it.at, 1).is_ok());
        let (from, progress) = match damage {
            Some(damage) => (damage.next_segment, &mut damage.progress),
            None => (Offset(0), progress),
        };
        if topic.is_internal() && has_little_new(stream, progress) {
            let now_ms = stream.believed_ms();
            if now_ms < *waits_until_ms {
                return Ok(false);
            }
            *waits_until_ms = now_ms + INTERNAL_WAIT_MS_MAX;
        }
        let copies = Arc::new(Copies { catalog: self.catalog.clone(), topic: topic.clone() });
        let protocol = &Protocols(protocol.0.iter().cloned().chain([copies as _]).collect());
        let hold = Hold::of(&self.catalog, topic, stream, progress.dropped_until);
        let spared_from = match spares_newest {
            true => arrivals.spared_from(stream, topic.config(), progress.until)?,
            false => Offset(u64::MAX),
        };
        let whole = Round::new(stream, protocol, *target, Policy::of(topic.config()));
        let round = Round { hold, from, spared_from, ..whole };
        let Some(written) = round.write(progress, goes_on)? else { return Ok(false) };
        self.catalog.hooks.prepare_removal(topic, stream).map_err(HookError::from)?;
        let view = self.view(stream, false)?;
        // Behind its horizon a view's consumers read the partition, and would miss the tombstones that go now.
        if let Some(view) = &view {
            view.extend(&*self.committed, written.until(), goes_on)?;
            if view.horizon() < written.until() {
                return Ok(false);
            }
        }
        // A view that is created now could copy a value from the old form, and miss its tombstone in the new one.
        let _opening = self.opening.lock();
        let has_new_view = view.is_none() && self.known_view(stream).is_some();
        if has_new_view || !self.is_wanted(topic, &round, &written)? {
            return Ok(false);
        }
        let dropped = written.dropped_until();
        let is_announced =
            dropped == Offset(0) || announce(&**self.cluster_meta(), topic, stream, dropped)?;
        if !is_announced || !written.finish(progress)? {
            return Ok(false);
        }
        if *target == Target::Topic && from == Offset(0) {
            progress.save(&**self.store_of(stream)?.meta(), stream)?;
        }
        Ok(true)
    }

    /// Whether the records that a round has removed may still go. It may take long, a subscription may have gone back
    /// meanwhile, and a node that was paused has not heard of new settings yet.
    fn is_wanted(
        &self,
        topic: &Topic,
        round: &Round<'_>,
        written: &Written,
    ) -> Result<bool, CompactionError> {
        let settings = |topic: &Topic| {
            let Policy { lag_ms_min, tombstones_kept_ms, .. } = Policy::of(topic.config());
            let hold_bytes = topic.has_table().then_some(topic.config().table_hold_bytes);
            (topic.id, topic.config().cleanup.compacts, lag_ms_min, tombstones_kept_ms, hold_bytes)
        };
        let now = self
            .catalog
            .refresh_defaults()
            .and_then(|()| self.catalog.look(&topic.name))
            .ok()
            .flatten();
        Ok(now.is_some_and(|now| {
            settings(&now) == settings(topic) && self.catalog.trimmer.allows_compaction(&now)
        }) && round.protocol.needed_from(round.stream)? >= written.until())
    }

    fn known_view(&self, partition: &Stream) -> Option<Arc<View>> {
        self.views
            .lock()
            .get(&partition.id())
            .filter(|it| {
                it.partition.is_same(partition) && it.stream.lifecycle() != Lifecycle::Deleting
            })
            .cloned()
    }

    /// The view of a partition; none if it has none, unless the caller `creates` it.
    fn view(
        &self,
        partition: &Stream,
        creates: bool,
    ) -> Result<Option<Arc<View>>, CompactionError> {
        if let Some(known) = self.known_view(partition) {
            return Ok(Some(known));
        }
        let store = self.store_of(partition)?;
        if !creates && store.view_of(partition.part())?.is_none() {
            return Ok(None);
        }
        let _opening = self.opening.lock();
        if let Some(known) = self.known_view(partition) {
            return Ok(Some(known));
        }
        let stream = match store.view_of(partition.part())? {
            Some(stream) => stream,
            None => store.create_view(partition.part(), partition.profile())?,
        };
        let view = View::open(partition.clone(), stream, store.meta().clone(), self.cluster_meta());
        let view = Arc::new(view?);
        self.views.lock().insert(partition.id(), view.clone());
        Ok(Some(view))
    }

    fn created_view(&self, partition: &Stream) -> Result<Arc<View>, CompactionError> {
        Ok(self.view(partition, true)?.expect("it is created if need be"))
    }

    /// The offset behind the last tombstone of a partition that has gone since this was first asked.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn tombstones_dropped_until(
        &self,
        topic: &Topic,
        partition: &Stream,
    ) -> Result<Offset, CompactionError> {
        tombstones::dropped_until(&**self.cluster_meta(), topic, partition)
    }

    /// Removes what was noted for the table of the topics of this name, which is dropped.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn forget_table(&self, topic: &str) -> Result<(), CompactionError> {
        tombstones::forget(&**self.cluster_meta(), topic)
    }

    /// How far the view of a partition is compacted; none if it has no view.
    ///
    /// # Errors
    /// Metadata failed, or the partition has left.
    pub fn view_horizon(&self, partition: &Stream) -> Result<Option<Offset>, CompactionError> {
        Ok(self.view(partition, false)?.map(|view| view.horizon()))
    }

    /// The parts in this node's shards that have a view ([`Stream::part`]).
    ///
    /// # Errors
    /// Metadata failed.
    pub fn viewed(&self) -> Result<HashSet<StreamId>, CompactionError> {
        let mut all = HashSet::new();
        for store in self.catalog.stores() {
            all.extend(store.viewed()?);
        }
        Ok(all)
    }

    /// Where a consumer reads that asks for the compacted view now.
    ///
    /// # Errors
    /// As [`Compactor::view_horizon`].
    pub fn compacted(&self, partition: &Stream) -> Result<Source, CompactionError> {
        let view = self.view(partition, false)?;
        Ok(view.map_or_else(|| Source::whole(partition.clone()), Source::compacted))
    }

    /// Has the view of a partition cover the records before `until`, as far as their transactions have ended. Creates the view
    /// if need be. Returns at once if another thread works on it.
    ///
    /// # Errors
    /// Why it covers less. A later call goes on.
    pub fn extend_view(
        &self,
        partition: &Stream,
        until: Offset,
        goes_on: GoesOn<'_>,
    ) -> Result<(), CompactionError> {
        self.created_view(partition)?.extend(&*self.committed, until, goes_on)
    }

    /// Waits until the view of `partition` has the records that are being copied there now.
    pub fn await_copy(&self, partition: &Stream) {
        self.known_view(partition).inspect(|view| view.await_copy());
    }

    /// Copies records that retention is about to remove into the view of their partition, which is created if need be.
    /// Returns how far of `cut` they may go now.
    ///
    /// # Errors
    /// None may go.
    pub fn release(&self, partition: &Stream, cut: Offset) -> Result<Offset, CompactionError> {
        let view = self.created_view(partition)?;
        let copied = view.copy(&*self.committed, cut, COPY_BYTES, &mut || true).or_else(|error| {
            // What the view has may go, although later records cannot be copied.
            Some(view.stream.committed_end())
                .filter(|end| *end > partition.trim_offset())
                .ok_or(error)
        });
        Ok(copied?.min(cut))
    }
}

impl Compacted {
    fn note_damage(&mut self, error: &CompactionError) -> Result<(), CompactionError> {
        if let CompactionError::Read(error) = error
            && error.behind().is_some()
            && self.damage.as_ref().is_none_or(|it| it.next_segment <= error.offset())
        {
            let at = error.offset().max(self.stream.kept_from());
            let next_segment = self.stream.segments().segment_after(at)?;
            let progress =
                Progress { until: next_segment, unique_until: next_segment, ..Progress::default() };
            self.damage = Some(Damage { at, next_segment, progress });
        }
        Ok(())
    }

    /// Lets the protocols forget the aborts whose records have been gone for long enough.
    fn forget_aborts(&mut self, protocol: &Protocols) -> Result<(), CompactionError> {
        let now_ms = self.stream.believed_ms();
        let is_over = |(since_ms, _): &(i64, Offset)| now_ms - since_ms >= ABORTS_KEPT_MS;
        if let Some((_, before)) = self.aborts_gone.filter(is_over) {
            protocol.forget_aborts(&self.stream, before)?;
            self.aborts_forgotten_until = before;
            self.aborts_gone = None;
        }
        if self.progress.unique_until > self.aborts_forgotten_until {
            self.aborts_gone.get_or_insert((self.stream.stamp_ms(), self.progress.unique_until));
        }
        Ok(())
    }
}

fn has_little_new(stream: &Stream, progress: &Progress) -> bool {
    // A move seals what was never compacted.
    let from =
        if stream.part() == stream.id() { stream.segments().open_from() } else { progress.until };
    let new = stream.bytes_between(from.max(stream.trim_offset()), stream.committed_end());
    new.is_ok_and(|bytes| bytes < INTERNAL_NEW_BYTES_MIN)
}

fn or_report(subject: &str, stream: &Stream, done: Result<bool, CompactionError>) -> bool {
    done.unwrap_or_else(|error| {
        if !is_moving(stream)
            && !matches!(error, CompactionError::Stopped | CompactionError::Elsewhere)
        {
            jobs::failed(subject, error);
        }
        false
    })
}

//! The parts that partitions have left behind. Owns when their records are drained into the current part, and when such a
//! part is trimmed or deleted. Nobody tells its shard: that reads what the current part still needs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_stream::{Earlier, ShardCalls, Store, Stream, answer_earlier, earlier_parts};
use thetis_types::{ErrorKind, Offset, ShardId, StreamId, jobs, planted, thread, within_reach};

use super::places::Known;
use super::record::place_key;
use crate::moves::Arrivals;
use crate::{CatalogError, Hooks, Leadership, Registry, Shard, View, invariants};

/// What one node drains, unless it is told otherwise.
pub const DRAIN_BYTES_PER_SECOND: u64 = 64 << 20;

/// Bytes of a drain after which its progress is durable.
const DRAIN_STEP_BYTES: u64 = 1 << 30;
const DRAIN_STEP_BYTES_SIMULATED: u64 = 4 << 10;

/// Earlier parts that a stream keeps without being drained for that.
const EARLIER_KEPT_MAX: usize = 8;

/// The longest pause of a drain between two looks at whether it is to go on.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Parts in open shards that one round of collection looks at. Each costs a read of metadata.
const COLLECTED_MAX: usize = 128;

/// The two queues of drains. Each needs a thread, since a throttled drain may take any time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Drains {
    /// Those that only the node's rate limits.
    Unthrottled,
    /// Those that a protocol limits.
    Throttled,
}

component! {
    /// Reads, drains and deletes the parts that partitions have left.
    pub struct EarlierParts {
        pub(super) registry: Arc<Registry>,
        pub(super) hooks: Arc<Hooks>,
        pub(super) leadership: Arc<Leadership>,
        pub(super) arrivals: Arc<Arrivals>,
    } state {
        /// The last part that a collection has looked at.
        collected: AtomicU64,
        drain_bytes_per_second: AtomicU64 = AtomicU64::new(DRAIN_BYTES_PER_SECOND),
        calls: OnceLock<Arc<dyn ShardCalls>>,
    }
}

impl EarlierParts {
    /// How earlier parts in any shard are reached. Call it before a shard is served.
    pub fn set_calls(&self, calls: Arc<dyn ShardCalls>) {
        self.calls.get_or_init(|| calls);
    }

    /// Has the streams of `store` use them.
    pub(crate) fn share_calls(&self, store: &Store) {
        if let Some(calls) = self.calls.get() {
            store.set_calls(calls.clone());
        }
    }

    /// The response to such a call. Blocks.
    #[must_use]
    pub fn respond(&self, request: &[u8]) -> Vec<u8> {
        let find = |part: StreamId| self.registry.shards.store(part.shard())?.get(part);
        answer_earlier(request, find, |shard| self.leadership.confirm_shard(shard).is_ok())
    }

    /// What a partition and its compacted view still read from earlier parts; `None` until its current part has begun. Any
    /// node may ask. Blocks if the partition has moved.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn of(&self, stream: StreamId) -> Result<Option<Vec<Earlier>>, CatalogError> {
        match self.registry.shards.places.known(stream).filter(|known| known.place.moves > 0) {
            Some(known) => self.needed_by(&known),
            None => Ok(Some(Vec::new())),
        }
    }

    fn needed_by(&self, known: &Known) -> Result<Option<Vec<Earlier>>, CatalogError> {
        let meta = self.registry.environment().meta_of(known.place.shard());
        Ok(earlier_parts(&meta, known.place.part, known.view.is_some())?)
    }

    /// The offset up to which `stream` reads a `part` that it has left: 0 if it needs neither the part nor its view. `None`
    /// for its current part, and in any doubt. Blocks if the partition has moved.
    pub(crate) fn left_end(&self, part: StreamId, stream: StreamId) -> Option<Offset> {
        let known = self.registry.shards.places.known(stream).filter(|it| it.place.part != part)?;
        let needed = self.needed_by(&known).ok()??;
        // As in `collect`, the record counts only if its part was still the current one.
        let now = self.registry.environment().meta.get(&place_key(known.topic, stream)).ok()??;
        let end = needed.iter().find(|it| it.part == part).map(|it| it.range.end);
        end.or(known.view.is_none().then_some(Offset(0))).filter(|_| now.version == known.version)
    }

    /// How many parts in a shard that this node serves were left by their partitions, and are not deleted yet.
    #[must_use]
    pub fn count_in(&self, shard: ShardId) -> usize {
        self.arrivals.left.lock().keys().filter(|part| part.shard() == shard).count()
    }

    /// Trims and deletes parts that were left, as far as their partitions do not need them: all of closed shards, and some of
    /// the others in turn. Blocks. Failures are logged and left for a later call.
    pub fn collect(&self) {
        if !planted("move: the place of a deleted topic is not read again")
            && let Err(error) = self.arrivals.reread_orphaned_places()
        {
            jobs::delayed("the places of deleted topics", error);
        }
        let view = self.registry.view();
        let last = StreamId(self.collected.load(Ordering::Relaxed));
        let left: Vec<Stream> = self.arrivals.left.lock().values().cloned().collect();
        let (closed, mut open): (Vec<_>, Vec<_>) =
            left.into_iter().partition(|it| is_closed(&view, it.part()));
        let looked_at = open.partition_point(|it| it.part() <= last);
        open.rotate_left(looked_at);
        open.truncate(COLLECTED_MAX);
        self.collected.store(open.last().map_or(0, |it| it.part().0), Ordering::Relaxed);
        for part in closed.iter().chain(&open).take_while(|_| jobs::advance()) {
            if let Err(error) = self.collect_part(part) {
                jobs::delayed(part.id(), &error);
                if matches!(error, CatalogError::Meta(_)) {
                    return;
                }
            }
        }
    }

    fn collect_part(&self, left: &Stream) -> Result<(), CatalogError> {
        let store = self.registry.shards.store(left.part().shard());
        let is_its = |store: &Arc<Store>| store.get(left.part()).is_some_and(|it| it.is_same(left));
        let Some(store) = store.filter(is_its) else {
            let mut all = self.arrivals.left.lock();
            if all.get(&left.part()).is_some_and(|it| it.is_same(left)) {
                all.remove(&left.part());
            }
            return Ok(());
        };
        // It had a place, and that goes only with the partition.
        let Some(known) = self.registry.shards.places.known(left.id()) else {
            return self.delete_part(&store, left);
        };
        let needed = match self.needed_by(&known)? {
            Some(needed) => needed,
            None if planted("move: a missing record counts as naming nothing") => Vec::new(),
            None => return Ok(()),
        };
        let view = known.view.map(|_| store.view_of(left.part())).transpose()?.flatten();
        let start = |part: &Stream| {
            needed.iter().find(|it| it.part == part.part()).map(|it| it.range.start)
        };
        let parts = [Some(left), view.as_ref()].into_iter().flatten();
        let is_needed = parts.clone().any(|part| start(part).is_some());
        let cuts = parts.map(|part| (part, start(part).unwrap_or(part.committed_end())));
        let cuts: Vec<_> = cuts.filter(|(part, cut)| *cut > part.kept_from()).collect();
        if is_needed && cuts.is_empty() {
            return Ok(());
        }
        // SUBTLE: the record counts only if its part was still the current one. Afterwards it is trimmed like this one, and
        // says nothing about what later parts need.
        let now = || self.registry.environment().meta.get(&place_key(known.topic, left.id()));
        if !planted("move: a part is collected by an old place")
            && now()?.is_none_or(|now| now.version != known.version)
        {
            return Ok(());
        }
        // A late commit may bring an older place of a deleted topic back.
        if self.registry.get_by_id(known.topic).is_some() {
            invariants::check_left(&self.registry.shards, left, known.place.part)?;
        }
        match is_needed {
            true => {
                Ok(cuts.into_iter().try_for_each(|(part, cut)| part.draining().trim_left(cut))?)
            }
            false => self.delete_part(&store, left),
        }
    }

    fn delete_part(&self, store: &Store, left: &Stream) -> Result<(), CatalogError> {
        if store.view_of(left.part()).is_ok_and(|view| view.is_some()) {
            store.delete_view(left.part())?;
        }
        store.abandon(&[left.part()]);
        self.arrivals.left.lock().remove(&left.part());
        Ok(())
    }

    /// How many partitions of a shard that this node serves are to be drained.
    #[must_use]
    pub fn drains_in(&self, shard: ShardId) -> usize {
        let (view, places) = (self.registry.view(), &self.registry.shards.places);
        let Some(store) = self.registry.shards.store(shard) else { return 0 };
        let known = places.streams_in(shard).into_iter().filter_map(|id| places.known(id));
        let drains = |known: &Known| {
            store
                .get(known.place.part)
                .is_some_and(|it| self.is_due(known, &it.draining().earlier(), &view))
        };
        known.filter(drains).count()
    }

    /// Whether a closed shard that this node serves has parts that were left, and none of them is to be drained.
    #[must_use]
    pub fn stay_in(&self, shard: ShardId) -> bool {
        let (view, places) = (self.registry.view(), &self.registry.shards.places);
        let left = self.arrivals.left.lock().clone();
        let mut left = left.values().filter(|it| it.part().shard() == shard).peekable();
        left.peek().is_some()
            && left.all(|it| places.known(it.id()).is_some_and(|it| self.may_stay(&it, &view)))
    }

    /// Whether the records of a partition may stay in a closed shard: any node can read them in the bucket. Such a shard costs
    /// threads and replicas until they expire, so there are no more of them than nodes. Coordinators must load quickly.
    fn may_stay(&self, known: &Known, view: &View) -> bool {
        let is_former = |it: &&Shard| it.is_closed || (it.is_reserved && it.home.is_none());
        let topic = self.registry.get_by_id(known.topic);
        topic.is_some_and(|it| it.config().profile.needs_objects() && !it.is_internal())
            && view.shards.values().filter(is_former).count() <= view.nodes.len()
    }

    /// Whether a stream with these earlier parts is to be drained.
    fn is_due(&self, known: &Known, earlier: &[Earlier], view: &View) -> bool {
        let must_leave =
            earlier.iter().any(|it| is_closed(view, it.part)) && !self.may_stay(known, view);
        // In a closed shard the copy would have to be copied again.
        let is_useful = !earlier.is_empty() && !is_closed(view, known.place.part);
        ((known.place.drains || must_leave) && is_useful) || earlier.len() > EARLIER_KEPT_MAX
    }

    /// Limits what this node drains.
    pub fn set_drain_rate(&self, bytes_per_second: u64) {
        self.drain_bytes_per_second.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    /// Takes one step for each partition here that is in `queue`, while `goes_on`. Returns whether a step was taken. May
    /// take long. Failures are logged and left for a later call.
    pub fn drain_some(&self, queue: Drains, goes_on: &dyn Fn() -> bool) -> bool {
        let mut has_drained = false;
        for store in self.registry.stores() {
            let streams = self.registry.shards.places.streams_in(store.limits().shard);
            for id in streams.into_iter().take_while(|_| goes_on()) {
                match self.drain(&store, id, queue, goes_on) {
                    Ok(drained) => has_drained |= drained,
                    Err(error) if error.kind() == ErrorKind::Corrupt => {
                        jobs::failed(
                            id,
                            format_args!(
                                "a partition cannot be drained; restore its records, or delete them up to the damage: {error}"
                            ),
                        );
                    }
                    Err(error) => jobs::delayed(id, error),
                }
            }
        }
        has_drained
    }

    fn drain(
        &self,
        store: &Store,
        id: StreamId,
        queue: Drains,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<bool, CatalogError> {
        let Some(known) = self.registry.shards.places.known(id) else { return Ok(false) };
        let Some(partition) = store.get(known.place.part) else { return Ok(false) };
        let view = known.view.and_then(|view| store.get(view));
        let cluster = self.registry.view();
        let mut has_drained = false;
        for stream in [Some(&partition), view.as_ref()].into_iter().flatten() {
            stream.settle()?;
            let earlier = stream.draining().earlier();
            let rate = || self.drain_rate(&known, &partition, queue).filter(|_| goes_on());
            if self.is_due(&known, &earlier, &cluster) && rate().is_some() {
                let mut pace = |bytes| pace(bytes, &rate);
                stream
                    .draining()
                    .step(within_reach(DRAIN_STEP_BYTES, DRAIN_STEP_BYTES_SIMULATED), &mut pace)?;
                has_drained |= stream.draining().earlier() != earlier;
            }
        }
        Ok(has_drained)
    }

    /// The bytes per second at which `queue` drains a partition; none if that is gone, or in the other queue.
    fn drain_rate(&self, known: &Known, stream: &Stream, queue: Drains) -> Option<u64> {
        let topic = self.registry.get_by_id(known.topic);
        if stream.has_left()
            || (topic.is_none() && self.registry.kept_topic(&known.name, known.topic).is_none())
        {
            return None;
        }
        let hooks = self.hooks.all();
        let limit = hooks.iter().filter_map(|it| it.drain_rate_max(topic.as_ref()?, stream)).min();
        let own = self.drain_bytes_per_second.load(Ordering::Relaxed);
        match (queue, limit) {
            (Drains::Unthrottled, None) => Some(own),
            (Drains::Throttled, Some(limit)) => Some(limit.clamp(1, own)),
            _ => None,
        }
    }
}

/// Waits as long as `bytes` of a drain may take. False if the drain is to end, because it has no rate any more.
fn pace(bytes: usize, rate: &dyn Fn() -> Option<u64>) -> bool {
    let mut left = bytes as u64;
    while let Some(rate) = rate() {
        if left == 0 {
            return true;
        }
        let now = left.min((rate / u64::from(1_000 / PAUSE_MAX.subsec_millis())).max(1));
        thread::sleep(Duration::from_micros(now.saturating_mul(1_000_000) / rate));
        left -= now;
    }
    false
}

fn is_closed(view: &View, part: StreamId) -> bool {
    view.shards.get(&part.shard()).is_some_and(|shard| shard.is_closed)
}

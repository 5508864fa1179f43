//! Where the streams of topics are: the stores that this node serves, one for each shard, and what it last heard of
//! the other nodes. Owns which shards new partitions go to; which node serves a shard is decided above.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_meta::{GuardedStore, MetaError, Refusal, Write};
use thetis_stream::{NewStream, Store, StreamError, StreamSpec, plan_elsewhere};
use thetis_types::retry::poll_until;
use thetis_types::sync::RwLock;
use thetis_types::{Profile, ShardId, StreamId, planted, thread};

use crate::partition::Partition;
use crate::view::{Shard, View};
use crate::{Environment, Places, ShardReplicas};

/// For how long after the node's start new partitions wait until all shards are confirmed.
const WAIT_FOR_ALL: Duration = Duration::from_secs(10);
/// The same for the first shard. Clients give up after 30 s.
const WAIT_FOR_ANY: Duration = Duration::from_secs(20);
const CONFIRMATION_POLL: Duration = Duration::from_millis(50);

/// How long a node that was paused may take to hear of the others again.
const RESUMPTION_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Shards {
    pub(crate) environment: Environment,
    pub(crate) places: Places,
    /// The only store of a node that runs alone.
    alone: Option<Arc<Store>>,
    stores: RwLock<BTreeMap<ShardId, Arc<Store>>>,
    /// Those of the shards that this node leads.
    pub(crate) replicas: RwLock<BTreeMap<ShardId, Arc<dyn ShardReplicas>>>,
    pub(crate) is_metadata_silent: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    view: RwLock<Arc<View>>,
    /// Counts new partitions, to spread them.
    turn: AtomicUsize,
    /// By the monotonic clock.
    started: Duration,
}

/// Which shards new streams go to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Placement {
    /// All that take new streams, in turn.
    Spread,
    /// Those of them that this node serves, if there are any.
    Local,
}

/// A stream that has its number, its shard, and does not exist yet.
pub(crate) struct Planned {
    new: NewStream,
    write: Write,
}

impl Planned {
    pub(crate) fn id(&self) -> StreamId {
        self.new.id()
    }

    /// The write that makes it exist.
    pub(crate) fn write(&self) -> Write {
        self.write.clone()
    }
}

impl Shards {
    pub(crate) fn alone(store: Arc<Store>) -> Shards {
        let environment = Environment {
            meta: store.meta().clone(),
            clock: store.clock().clone(),
            entropy: store.entropy().clone(),
            durability: store.limits().durability,
        };
        let stores = RwLock::new([(ShardId(0), store.clone())].into());
        Shards { alone: Some(store), stores, ..Shards::none(environment, View::alone()) }
    }

    /// Those of a node in a cluster that serves none yet.
    pub(crate) fn none(mut environment: Environment, view: View) -> Shards {
        environment.meta = Arc::new(GuardedStore::new(environment.meta));
        Shards {
            started: environment.clock.monotonic(),
            environment,
            places: view.places.clone(),
            alone: None,
            stores: RwLock::default(),
            replicas: RwLock::default(),
            is_metadata_silent: OnceLock::new(),
            view: RwLock::new(Arc::new(view)),
            turn: AtomicUsize::new(0),
        }
    }

    #[inline]
    pub(crate) fn only(&self) -> Option<&Arc<Store>> {
        self.alone.as_ref()
    }

    /// See [`crate::Leadership::is_cut_off`].
    pub(crate) fn is_cut_off(&self) -> bool {
        self.view().is_abandoned
            || (self.lacks_metadata() && self.replicas.read().values().all(|it| it.lacks_quorum()))
    }

    /// See [`crate::Leadership::lacks_metadata`].
    pub(crate) fn lacks_metadata(&self) -> bool {
        self.is_metadata_silent.get().is_some_and(|is_so| is_so())
    }

    /// See [`crate::Leadership::check_in_touch`].
    pub(crate) fn check_in_touch(&self) -> Result<(), MetaError> {
        let (clock, is_in_touch) = (&*self.environment.clock, || !self.is_cut_off());
        if is_in_touch() || poll_until(clock, RESUMPTION_MAX, RESUMPTION_MAX / 20, &is_in_touch) {
            return Ok(());
        }
        let why = "this node reaches neither the metadata nor its replicas; ask another node";
        Err(Refusal::Unavailable { cause: Arc::new(std::io::Error::other(why)) }.into())
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.view.read().clone()
    }

    pub(crate) fn set_view(&self, view: View) {
        *self.view.write() = Arc::new(View { places: self.places.clone(), ..view });
    }

    pub(crate) fn all(&self) -> Vec<Arc<Store>> {
        self.stores.read().values().cloned().collect()
    }

    pub(crate) fn store(&self, shard: ShardId) -> Option<Arc<Store>> {
        self.stores.read().get(&shard).cloned()
    }

    pub(crate) fn add(&self, shard: ShardId, store: Arc<Store>) {
        self.stores.write().insert(shard, store);
    }

    pub(crate) fn remove(&self, shard: ShardId) -> Option<Arc<Store>> {
        self.stores.write().remove(&shard)
    }

    /// Has the streams that are here loaded, all at once, for [`Shards::find`].
    pub(crate) fn load(&self, ids: &[u64]) -> Result<(), StreamError> {
        for store in self.all() {
            let shard = store.limits().shard;
            let is_its = |id: &StreamId| id.shard() == shard && self.places.part_of(*id) == *id;
            store.load_those(ids.iter().copied().map(StreamId).filter(is_its))?;
        }
        Ok(())
    }

    /// The stream as a partition of a topic; `None` if it should be here and is not.
    pub(crate) fn find(&self, id: StreamId) -> Result<Option<Partition>, StreamError> {
        let part =
            match planted("move: the first part is served") && self.store(id.shard()).is_some() {
                true => id,
                false => self.places.part_of(id),
            };
        let here = match self.store(part.shard()) {
            Some(store) if store.is_withheld(part) => None,
            Some(store) if part == id => return Ok(store.find(id)?.map(Partition::Here)),
            // A part that has moved here is nowhere until it has begun.
            store => store.and_then(|store| store.get(part)),
        };
        Ok(Some(here.map_or(Partition::Elsewhere(id), Partition::Here)))
    }

    /// Whether streams of `profile` can be written.
    pub(crate) fn admit(&self, profile: Profile) -> Result<(), thetis_stream::error::Refusal> {
        // All nodes of a cluster have the same object store, or none.
        self.stores.read().values().next().map_or(Ok(()), |store| store.admit(profile))
    }

    /// Whether a store was opened while BookKeeper was unavailable.
    pub(crate) fn awaits_bookkeeper(&self) -> bool {
        self.stores.read().values().any(|store| thetis_stream::bookkeeper_outage(store).is_some())
    }

    /// Gives shards time to confirm after a start, so that the first topics are neither refused nor all in one shard. The
    /// caller must not hold the catalog's lock, which a shard needs to open.
    pub(crate) fn await_confirmation(&self) {
        let is_awaited = |it: &Shard| it.is_unconfirmed && !it.is_reserved && !it.is_closed;
        loop {
            let view = self.view();
            if !view.shards.values().any(is_awaited) {
                return;
            }
            let wait = if view.shards_for_new().is_empty() { WAIT_FOR_ANY } else { WAIT_FOR_ALL };
            if self.environment.clock.monotonic() >= self.started + wait {
                return;
            }
            thread::sleep(CONFIRMATION_POLL);
        }
    }

    /// Gives new streams their shards and numbers, in order.
    pub(crate) fn plan(
        &self,
        specs: &[StreamSpec],
        placement: Placement,
    ) -> Result<Vec<Planned>, MetaError> {
        let mut shards = match self.alone {
            Some(_) => vec![ShardId(0)],
            None => self.view().shards_for_new(),
        };
        if placement == Placement::Local {
            let stores = self.stores.read();
            if shards.iter().any(|shard| stores.contains_key(shard)) {
                shards.retain(|shard| stores.contains_key(shard));
            }
        }
        if shards.is_empty() {
            let cause = Arc::new(std::io::Error::other("no node serves streams yet"));
            return Err(thetis_meta::Refusal::Unavailable { cause }.into());
        }
        let turn = self.turn.fetch_add(specs.len(), Ordering::Relaxed);
        let mut planned: Vec<Option<Planned>> = specs.iter().map(|_| None).collect();
        for (place, shard) in shards.iter().enumerate() {
            let is_its = |index: &usize| (turn + index) % shards.len() == place;
            let its: Vec<usize> = (0..specs.len()).filter(is_its).collect();
            let its_specs: Vec<StreamSpec> =
                its.iter().map(|index| specs[*index].clone()).collect();
            for (index, new) in its.into_iter().zip(self.plan_in(*shard, &its_specs)?) {
                planned[index] = Some(new);
            }
        }
        Ok(planned.into_iter().map(|it| it.expect("each has a shard")).collect())
    }

    /// Gives a stream its number that continues one of `shard`: in the next shard, which another node serves if there
    /// is one.
    pub(crate) fn plan_after(
        &self,
        shard: ShardId,
        spec: StreamSpec,
    ) -> Result<Planned, MetaError> {
        let view = self.view();
        let open = match self.alone {
            Some(_) => Vec::new(),
            None => view.open_shards(),
        };
        let open = open.into_iter().filter(|it| !view.is_unconfirmed(*it));
        let (before, behind): (Vec<_>, Vec<_>) = open.partition(|it| *it <= shard);
        let others: Vec<ShardId> = behind.into_iter().chain(before).collect();
        let owner = |shard: &ShardId| view.owner(*shard).map(|node| node.id);
        let elsewhere = others.iter().find(|it| owner(it) != owner(&shard));
        let next = elsewhere.or(others.first()).copied().unwrap_or(shard);
        let mut planned = self.plan_in(next, &[spec])?;
        Ok(planned.pop().expect("one stream for each spec"))
    }

    fn plan_in(&self, shard: ShardId, specs: &[StreamSpec]) -> Result<Vec<Planned>, MetaError> {
        if specs.is_empty() {
            return Ok(Vec::new());
        }
        let part = self.environment.meta_of(shard);
        let new = match self.store(shard) {
            Some(store) => store.plan(specs)?,
            None => plan_elsewhere(shard, &part, &*self.environment.entropy, specs)?,
        };
        let planned = |new: NewStream| Planned { write: part.outside(new.write()), new };
        Ok(new.into_iter().map(planned).collect())
    }

    /// Serves those of `new` that belong here; their writes were made, or may have been.
    pub(crate) fn begin(&self, new: impl IntoIterator<Item = Planned>) {
        let mut by_shard: BTreeMap<ShardId, Vec<NewStream>> = BTreeMap::new();
        for Planned { new, .. } in new {
            by_shard.entry(new.id().shard()).or_default().push(new);
        }
        for (shard, new) in by_shard {
            if let Some(store) = self.store(shard) {
                store.begin(new);
            }
        }
    }

    /// Ends the present handles of those of `ids` that are here.
    pub(crate) fn revoke(&self, ids: &[StreamId]) {
        for part in ids.iter().map(|id| self.places.part_of(*id)) {
            self.store(part.shard()).inspect(|store| store.revoke(part));
        }
    }

    /// Deletes those of `ids` that are here; nobody can ask for them any more.
    pub(crate) fn abandon(&self, ids: &[StreamId]) {
        for (shard, store) in &*self.stores.read() {
            let parts = ids.iter().map(|id| self.places.part_of(*id));
            let its: Vec<StreamId> = parts.filter(|part| part.shard() == *shard).collect();
            if !its.is_empty() {
                store.abandon(&its);
            }
        }
        self.places.make_due(ids.iter().copied());
    }
}

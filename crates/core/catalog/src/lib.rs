//! Topics, shared by all protocols. Only the catalog names, creates, configures, grows, locates and deletes them.
//!
//! | module | owns |
//! |---|---|
//! | `names` | what a name means |
//! | `create`, `grow`, `delete` | the life of a topic; `hooks` is how protocols take part in it |
//! | `closing` | how the leaders of a deleted topic confirm that it takes no more records |
//! | `undo` | deleted topics and records that can be restored |
//! | `restored` | metadata from a backup, until an operator confirms it |
//! | `config`, `configure`, `defaults` | the table of settings; changing them for a topic, and for the cluster |
//! | `copies` | topics that a link copies from another cluster: what only the link may change |
//! | `link_holds` | the records that stay until the link of another site has them |
//! | `maintenance` | the background jobs of the stores, and their faults |
//! | `retention`, `retain` | how long records stay; trimming |
//! | `losses` | records that were deleted before a reader had them |
//! | `settling` | letting consumers finish their records before a move |
//! | `announce` | having all nodes obey a change before its client is told |
//! | `support` | settings that this process or its cluster cannot put into effect |
//! | `tables` | which records the table of a topic still needs |
//! | `invariants` | what must hold before records are trimmed, deleted or moved |
//! | `gate` | whether a partition takes records: terminated, exclusive, over quota |
//! | `status` | which settings apply to a topic, and why |
//! | `locate`, `shards`, `view` | which node serves a partition |
//! | `moves` | moving a partition to another shard |
//! | `assignment` | asking the cluster for a shard on certain nodes; which shards are in use |
//! | `replicas` | whether this node still leads a partition, and how many replicas keep up |
//! | `roles`, `held` | what protocols build on that: fenced metadata, `min.insync.replicas` of one append |
//! | `load`, `follow`, `bucket` | the copies of topic records in memory and in the object store |
//!
//! A topic exists once its record is written (docs/formats/topics.md), by a write on condition that the
//! name is free. The streams of a topic are created before. Streams whose topic is deleted, or whose record was
//! not written, are closed at once and deleted later ([`Store::abandon`]). After a crash the next open
//! recognises them by their label.

mod announce;
mod assignment;
pub mod bucket;
mod closing;
mod collision;
pub mod config;
mod configure;
mod copies;
mod create;
mod defaults;
mod delete;
mod deletion;
mod error;
mod follow;
mod gate;
mod grow;
mod held;
mod hooks;
mod invariants;
mod link_holds;
mod load;
mod locate;
mod losses;
mod maintenance;
mod moves;
mod names;
mod partition;
pub mod producers;
mod record;
mod replicas;
mod restored;
mod retain;
mod retention;
mod roles;
mod schemas;
mod segments;
mod settling;
mod shards;
mod status;
mod support;
mod tables;
mod topic;
mod topics;
mod unbound;
mod undo;
mod view;
mod withheld;

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, OnceLock, Weak};

use thetis_meta::{
    Condition, Feed, Key, MetaError, Refusal, Resolved, Version, Versioned, Write, batches, resolve,
};
use thetis_object::ObjectStore;
use thetis_stream::{Store, Stream, StreamError, StreamSpec};
use thetis_types::sync::{Mutex, RwLock};
use thetis_types::{Head, Offset, Profile, ShardId, StreamId, map_of};

pub use assignment::{AssignError, Assigner};
use bucket::Bucket;
use config::PROFILE;
pub use config::{ConfigKey, Configs, Defaults, TopicConfig};
pub use copies::{FOLLOWED_SETTINGS, Origin, SitePart, SitePolicies, SiteState};
pub use deletion::Deletion;
pub use error::CatalogError;
pub use follow::{Change, FOLLOWED_WITHIN};
pub use gate::{Closed, Gate};
pub use hooks::{HookError, TopicHooks};
use load::Loading;
pub use locate::Location;
pub use losses::{Cut, Loss, Unread};
pub use maintenance::Maintenance;
pub use moves::{
    DRAIN_BYTES_PER_SECOND, Drains, MoveRequest, Place, Places, StoredPlace, move_requests_key,
    places_key,
};
pub use names::{Named, indexes_with_keys, is_kafka_name, partition_name, split_partition_name};
pub use partition::{Partition, Partitions, Segments};
pub use record::{Format, TopicId, TopicRecord, TopicSegment};
use record::{record_at, topic_key};
pub use replicas::{REPLICAS_MAX, ReplicaError, ShardReplicas};
pub use restored::checksums::{
    ChecksumFeed, ChecksumGeneration, Checksums, KindSet, LINKS_KIND, RARE_KINDS, RIGHTS,
    observe_changes,
};
pub use restored::generations::advance_first_generation;
pub use restored::lost::{HighWaterMarks, accept_lost_changes, end_sessions, first_schema_id};
pub use restored::{confirm_restore, restored_shards};
pub use retain::{Held, HeldRecords, Holder, Outlook, Passed, Threat, start_of_last};
pub use retention::{Retention, RetentionPolicies, RetentionPolicy};
pub use roles::MinInSync;
pub use schemas::{InvalidRecord, RecordSchemas, ValidationError};
pub use segments::SEGMENTS_MAX;
pub use settling::{Consumers, Settled};
pub use shards::{Environment, shard_key};
use shards::{Planned, Shards};
pub use status::{Applied, Inherited, STATUS, Status};
pub use tables::TableFlusher;
pub use topic::{Topic, is_internal};
use topics::Topics;
pub use undo::{HiddenRecords, KeptTopic, Restoring};
pub use view::{Level, Node, Shard, View};

/// Partitions of one topic: its record must fit a metadata value.
pub const PARTITIONS_MAX: u32 = 10_000;

/// What a new topic is to be.
#[derive(Clone, Debug)]
pub struct TopicSpec {
    /// Its name.
    pub name: String,
    /// Its partitions, at least one.
    pub partitions: u32,
    /// Who creates it.
    pub format: Format,
    /// Configuration that differs from the defaults.
    pub configs: BTreeMap<String, String>,
}

/// How often a change of a topic is tried while other nodes change that topic, too.
const CHANGE_TRIES_MAX: u32 = 16;

/// What became of a write: the version it got, or none where its condition did not hold.
type Written = Result<Option<Version>, MetaError>;

/// All topics of a node, or of its cluster.
pub struct Catalog {
    shards: Shards,
    replicas: RwLock<BTreeMap<ShardId, Arc<dyn ShardReplicas>>>,
    defaults: defaults::Layers,
    kept: undo::Kept,
    topics: RwLock<Topics>,
    /// What other nodes change about them.
    feed: Feed,
    loading: Loading,
    /// Serialises the acts that change topics.
    acts: Mutex<()>,
    /// Where the topics are to be known, too, and what sees to that once they are loaded.
    objects: Option<Arc<dyn ObjectStore>>,
    bucket: OnceLock<Bucket>,
    /// Told of each [`Change`].
    listeners: RwLock<Vec<follow::Listener>>,
    hooks: RwLock<Vec<Weak<dyn TopicHooks>>>,
    gates: gate::Gates,
    record_schemas: OnceLock<Weak<dyn RecordSchemas>>,
    site_state: OnceLock<Weak<dyn SiteState>>,
    refusals: support::Refusals,
    /// The first offset that each stream's table still needs, where that is known.
    table_offsets: Mutex<BTreeMap<StreamId, Offset>>,
    table_flusher: OnceLock<Weak<dyn TableFlusher>>,
    moves: moves::Moves,
    /// Topics whose deletion a thread of this process is working on.
    deleting: Mutex<HashSet<TopicId>>,
    /// Topics whose streams could not take their profile.
    profiles_due: Mutex<std::collections::BTreeSet<String>>,
    /// Partitions of all topics beyond which no more are made, if that is limited.
    partitions_total_max: OnceLock<usize>,
    assigner: OnceLock<Arc<dyn Assigner>>,
    /// Held by retention from its last look at the subscriptions until the trim.
    trimming: [Mutex<()>; thetis_stream::Medium::ALL.len()],
    losses: losses::Losses,
    restores: restored::Restores,
    audience: announce::Audience,
}

impl Catalog {
    /// Loads all topics of a node that runs alone, and deletes the streams of topics that never got their name.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn open(store: Arc<Store>, defaults: Defaults) -> Result<Catalog, CatalogError> {
        let catalog = Catalog::open_unloaded(store, defaults, None)?;
        catalog.load()?;
        Ok(catalog)
    }

    /// [`Catalog::open`] without its topics, of which there may be very many, over a store that may have no streams
    /// yet: [`Catalog::find`] finds them, and [`Catalog::load`] MUST be called next. What needs all topics waits until
    /// it has returned. Then `objects` know them, too, for when this machine is lost.
    ///
    /// # Errors
    /// The defaults of topics need an object store, and there is none.
    pub fn open_unloaded(
        store: Arc<Store>,
        defaults: Defaults,
        objects: Option<Arc<dyn ObjectStore>>,
    ) -> Result<Catalog, CatalogError> {
        let catalog = Catalog::new(Shards::alone(store), defaults)?;
        Ok(Catalog { objects, ..catalog })
    }

    fn new(mut shards: Shards, defaults: Defaults) -> Result<Catalog, CatalogError> {
        let restores = restored::Restores::over(&mut shards.environment.meta);
        admit(&shards, &Configs::parse(&BTreeMap::new(), &defaults)?)?;
        let catalog = Catalog {
            defaults: defaults::Layers::new(defaults, shards.environment.meta.clone()),
            kept: undo::Kept::new(shards.environment.meta.clone()),
            feed: Feed::new(shards.environment.meta.clone(), Key::of("topic")),
            moves: moves::Moves::new(shards.environment.meta.clone()),
            shards,
            replicas: RwLock::default(),
            topics: RwLock::default(),
            loading: Loading::default(),
            acts: Mutex::default(),
            objects: None,
            bucket: OnceLock::new(),
            listeners: RwLock::default(),
            hooks: RwLock::default(),
            gates: gate::Gates::default(),
            record_schemas: OnceLock::new(),
            site_state: OnceLock::new(),
            refusals: support::Refusals::default(),
            table_offsets: Mutex::default(),
            table_flusher: OnceLock::new(),
            deleting: Mutex::default(),
            profiles_due: Mutex::default(),
            partitions_total_max: OnceLock::new(),
            assigner: OnceLock::new(),
            trimming: Default::default(),
            losses: losses::Losses::default(),
            restores,
            audience: announce::Audience::default(),
        };
        catalog.refresh_defaults()?;
        catalog.read_kept()?;
        Ok(catalog)
    }

    /// Makes the streams of a store that is served from now on those that topics name, as topics want them.
    fn join(&self, store: &Store) -> Result<(), CatalogError> {
        let topics = self.list();
        // SUBTLE: after the topics. The record that keeps a topic is written before the topic is deleted.
        self.read_kept()?;
        unbound::abandon_unbound(&self.shards, store, &topics, self.kept_streams())?;
        topics.iter().for_each(|topic| self.keep_profile(topic));
        Ok(())
    }

    /// Tells the journals and the bucket how topics are now, or that they are gone.
    fn tell(&self, changes: impl IntoIterator<Item = (TopicId, Option<TopicRecord>)>) {
        let changes = map_of(changes);
        changes
            .values()
            .flatten()
            .for_each(|it| restored::names::note(self, &it.name, Some(it.id)));
        if let Some(bucket) = self.bucket.get() {
            bucket.tell(changes);
            if bucket.is_behind() {
                bucket::missed::note(&*self.environment().meta);
            }
        }
    }

    /// The streams of a node that runs alone.
    ///
    /// # Panics
    /// In a cluster, where a node has a store for each shard that it serves: [`Catalog::stores`].
    #[must_use]
    pub fn store(&self) -> &Arc<Store> {
        self.shards.only().expect("the node runs alone")
    }

    /// Whether there are, or may be, other nodes.
    #[must_use]
    pub fn is_clustered(&self) -> bool {
        self.shards.only().is_none()
    }

    /// A stream that this node serves now.
    #[must_use]
    pub fn stream(&self, id: StreamId) -> Option<Stream> {
        let part = self.shards.places.part_of(id);
        self.shards.store(part.shard())?.get(part)
    }

    /// The stores that this node serves now.
    #[must_use]
    pub fn stores(&self) -> Vec<Arc<Store>> {
        self.shards.all()
    }

    /// Metadata, clock and the like, the same for all of them.
    #[must_use]
    pub fn environment(&self) -> &Environment {
        &self.shards.environment
    }

    /// The cluster as this node last saw it.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.shards.view()
    }

    /// The topic of this name, if it is known here: one that is not may exist all the same, see [`Catalog::find`].
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Arc<Topic>> {
        self.topics.read().by_name(name).cloned()
    }

    /// The topic of this name, also if it is not loaded yet or another node has created it a moment ago. Blocks if it
    /// is not known here.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn find(&self, name: &str) -> Result<Option<Arc<Topic>>, CatalogError> {
        match self.get(name) {
            None => self.look(name),
            known => Ok(known),
        }
    }

    /// The topic of this name as it is now, whatever other nodes have done. Blocks if there are any.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn look(&self, name: &str) -> Result<Option<Arc<Topic>>, CatalogError> {
        if !self.is_clustered() && self.loading.is_done() {
            return Ok(self.get(name));
        }
        // Without the lock if nothing has changed. Otherwise each request would hold it for a round trip to the other
        // nodes, and changes of topics would wait behind all of them.
        if self.is_clustered() {
            let stored = self.environment().meta.get(&topic_key(name))?;
            let known = self.get(name);
            if known.as_ref().map(|it| it.version) == stored.map(|it| it.version) {
                return Ok(known);
            }
        }
        let _act = self.acts.lock();
        self.look_again(name)
    }

    /// The topic with this id. A deleted topic's id is never found again.
    #[must_use]
    pub fn get_by_id(&self, id: TopicId) -> Option<Arc<Topic>> {
        self.topics.read().by_id(id).cloned()
    }

    /// [`Catalog::get_by_id`], also if the topic is not loaded yet. Blocks until it is.
    #[must_use]
    pub fn find_by_id(&self, id: TopicId) -> Option<Arc<Topic>> {
        self.loading.wait_for(|| self.get_by_id(id))
    }

    /// Rises whenever a topic that is known here comes, changes or goes.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.topics.read().changes
    }

    /// All topics, by name. Blocks until they are loaded.
    #[must_use]
    pub fn list(&self) -> Vec<Arc<Topic>> {
        self.loading.wait_for(|| None::<()>);
        self.topics.read().iter().cloned().collect()
    }

    /// How many topics there are. Blocks until they are loaded.
    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.loading.wait_for(|| None::<()>);
        self.topics.read().iter().len()
    }

    /// Up to `count` topics, by name, from the name `first` on. Blocks until they are loaded.
    #[must_use]
    pub fn list_from(&self, first: &str, count: usize) -> Vec<Arc<Topic>> {
        self.loading.wait_for(|| None::<()>);
        self.topics.read().iter_from(first).take(count).cloned().collect()
    }

    /// Takes over what metadata holds under `name`.
    ///
    /// A node that runs alone is the only writer, so if a write loses there, an earlier one of its own has won:
    ///
    /// 1. A change is written and its response lost.
    /// 2. Reading back whether it happened fails, too, so its caller is told that this is unknown.
    /// 3. What is in memory stays as it was, and every later write would lose against the change.
    fn look_again(&self, name: &str) -> Result<Option<Arc<Topic>>, CatalogError> {
        self.adopt(name, self.shards.environment.meta.get(&topic_key(name))?)
    }

    /// Takes over the record that was just read under `name`.
    fn adopt(
        &self,
        name: &str,
        stored: Option<Versioned>,
    ) -> Result<Option<Arc<Topic>>, CatalogError> {
        let key = topic_key(name);
        let found = stored.map(|stored| topic_at(&key, &stored, &self.shards, &self.defaults()));
        let found = found.transpose()?.map(Arc::new);
        match &found {
            // The streams here become as another node wants them.
            Some(found) if self.is_clustered() => self.replaced(found)?,
            Some(found) => self.keep_profile(found),
            None if self.is_clustered() => self.gone(name)?,
            None => self.topics.write().remove(name),
        }
        if let Some(found) = &found {
            self.topics.write().insert(found.clone());
        }
        Ok(found)
    }

    /// Replaces the record of `topic`, which may name `added`: if it certainly was not, they are abandoned.
    fn replace(
        &self,
        topic: &Topic,
        record: TopicRecord,
        added: Vec<Planned>,
    ) -> Result<Arc<Topic>, CatalogError> {
        let put = self.put(&record, Condition::Version(topic.version));
        let records = vec![(put, added.len())];
        let written = self.make(added, records).pop().expect("one outcome for each write");
        let Some(version) = written? else {
            self.look_again(&record.name)?;
            return Err(CatalogError::Contended { name: record.name });
        };
        let topic = Arc::new(Topic::new(record, version, &self.shards, &self.defaults())?);
        self.topics.write().insert(topic.clone());
        self.tell([(topic.id, Some(topic.record()))]);
        Ok(topic)
    }

    fn put(&self, record: &TopicRecord, condition: Condition) -> Write {
        let put = Write::put(topic_key(&record.name), record.encode());
        put.only_if(condition).with_token(self.token())
    }

    /// By which a write is recognised.
    fn token(&self) -> u64 {
        self.shards.environment.entropy.next_u64() | 1
    }

    /// Makes a write for the topic `name`, and fails if its condition or guard does not hold.
    fn write_one(&self, write: Write, name: &str) -> Result<Version, CatalogError> {
        let written = self
            .write_batch(&[write.with_token(self.token())])
            .pop()
            .expect("one outcome for each write");
        written?.ok_or_else(|| CatalogError::Contended { name: name.to_owned() })
    }

    /// What became of each write. None is done behind a batch that failed.
    fn write_all(&self, writes: Vec<Write>) -> Vec<Written> {
        let mut written = Vec::with_capacity(writes.len());
        let mut failure = None;
        for batch in batches(writes) {
            let outcomes = match &failure {
                None => self.write_batch(&batch),
                Some(MetaError::Unknown { cause }) => {
                    let refusal = Refusal::Unavailable { cause: cause.clone() };
                    vec![Err(refusal.into()); batch.len()]
                }
                Some(refused) => vec![Err(refused.clone()); batch.len()],
            };
            failure = failure.or_else(|| outcomes.iter().find_map(|it| it.as_ref().err().cloned()));
            written.extend(outcomes);
        }
        written
    }

    /// What became of each write of a batch. A lost response is resolved by reading back.
    fn write_batch(&self, batch: &[Write]) -> Vec<Written> {
        let meta = &self.shards.environment.meta;
        let cause = match meta.batch(batch.to_vec()) {
            Ok(outcomes) => return outcomes.iter().map(|outcome| Ok(outcome.done())).collect(),
            Err(MetaError::Unknown { cause }) => cause,
            Err(refused) => return vec![Err(refused); batch.len()],
        };
        let resolved = batch.iter().map(|write| match resolve(&**meta, write) {
            Ok(Resolved::Done { version }) => Ok(Some(version)),
            Ok(Resolved::Gone) => Ok(Some(Version::default())),
            // A refused read says nothing of the write (invariant CERTAIN). Nor does another node's record: that may be a
            // change of the one just written, and name its streams.
            Ok(Resolved::NotDone { .. } | Resolved::Overtaken { .. }) | Err(_) => {
                Err(MetaError::Unknown { cause: cause.clone() })
            }
        });
        resolved.collect()
    }
}

/// Repeats a change that has lost against that of another node. [`Catalog::replace`] has read the winner's record by then.
fn until_uncontended<T>(change: impl Fn() -> Result<T, CatalogError>) -> Result<T, CatalogError> {
    for _ in 1..CHANGE_TRIES_MAX {
        match change() {
            Err(CatalogError::Contended { .. }) => {}
            outcome => return outcome,
        }
    }
    change()
}

/// The topic whose record lies at `key`.
fn topic_at(
    key: &Key,
    stored: &Versioned,
    shards: &Shards,
    defaults: &Defaults,
) -> Result<Topic, CatalogError> {
    Topic::new(record_at(key, stored)?, stored.version, shards, defaults)
}

pub(crate) fn stream_spec(topic: TopicId, index: u32, configs: &Configs) -> StreamSpec {
    StreamSpec {
        profile: configs.profile(),
        durability: configs.durability(),
        label: format!("{topic}/{index}"),
        after: Head::default(),
    }
}

/// Whether the store has what the profile of `configs` needs.
fn admit(shards: &Shards, configs: &Configs) -> Result<(), CatalogError> {
    shards.admit(configs.profile()).map_err(|why| CatalogError::ConfigValue {
        key: PROFILE,
        value: configs.get(PROFILE).into(),
        fault: why.to_string(),
    })
}

/// The streams of `topic` take `profile`, those that have another.
fn set_profile(topic: &Topic, profile: Profile) -> Result<(), StreamError> {
    let mut others = topic.here().filter(|stream| stream.profile() != profile);
    others.try_for_each(|stream| unless_left(stream, stream.set_profile(profile)))
}

/// The outcome of a change of settings. A stream that has left meanwhile takes those of its topic where it arrives.
fn unless_left(stream: &Stream, changed: Result<(), StreamError>) -> Result<(), StreamError> {
    changed.or_else(|error| if stream.has_left() { Ok(()) } else { Err(error) })
}

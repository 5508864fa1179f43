//! What all connections of the node share: topics, their partitions as this protocol sees them, cursors, settings.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_access::rights::{Row, pulsar};
use thetis_access::{Access, Caller, Operation, Resource, TokenSecret};
use thetis_catalog::config::{DURABILITY, PARTITIONED, RETENTION_MS};
use thetis_catalog::{
    Catalog, CatalogError, Format, Location, Named, Node, Partitions, Topic, TopicHooks, TopicSpec,
};
use thetis_compaction::Compactor;
use thetis_cursor::Cursors;
use thetis_isolation::Committed;
use thetis_net::Clients;
use thetis_net::peer::Peers;
use thetis_stream::{Append, AppendError, Appending, Patience, Store, Stream};
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, StreamId};

use crate::allowance::Allowances;
use crate::error::Refused;
use crate::limits::NodeUsage;
use crate::moves;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::rates::Inflow;
use crate::runtime::{self, Runtime};
use crate::transactions::Transactions;
use crate::wire::ServerError;

/// What addresses of clients begin with.
pub const PLAIN: &str = "pulsar://";
/// The same for clients that use TLS.
pub const ENCRYPTED: &str = "pulsar+ssl://";

/// How the front behaves.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Where clients are told to connect in the clear: host and port.
    pub advertised: Option<(String, u16)>,
    /// Where they are told to connect if they want TLS.
    pub advertised_tls: Option<(String, u16)>,
    /// The other nodes of its cluster.
    pub peers: Peers,
    /// Users and rules.
    pub access: Arc<Access>,
    /// Whether clients have to prove that they are a user.
    pub authenticates: bool,
    /// What tokens may be signed with, besides the keys of the identity provider.
    pub token_secret: Option<TokenSecret>,
    /// Bytes of a message that clients are told to stay within; at most [`crate::wire::MESSAGE_BYTES_MAX`].
    pub message_bytes_max: u64,
    /// Whether a topic that does not exist is made when somebody writes to it or reads it, unless administrators say
    /// otherwise.
    pub auto_create_topics: bool,
    /// Connections at a time.
    pub connections_max: usize,
    /// The clients of all listeners of the process.
    pub clients: Clients,
    /// How long a client may say nothing before it is asked whether it is there; after as long again it is let go.
    pub silence_max: Duration,
}

/// The Pulsar front of one node.
pub struct Front {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) settings: Settings,
    pub(crate) cursors: Mutex<BTreeMap<ShardId, Arc<Cursors>>>,
    pub(crate) partitions: Mutex<BTreeMap<StreamId, Arc<Partition>>>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) allowances: Allowances,
    pub(crate) policy_charges: Mutex<crate::policies::memory::Charges>,
    pub(crate) inflow: Inflow,
    pub(crate) usage: Arc<NodeUsage>,
    pub(crate) compactor: Arc<Compactor>,
    next_number: AtomicU64,
    /// Counts the changes to the policies of namespaces, which say who may use which subscription.
    pub(crate) namespace_changes: tokio::sync::watch::Sender<u64>,
    /// For calls from the catalog, which come on any thread.
    pub(crate) this: Weak<Front>,
    pub(crate) resolver: std::sync::OnceLock<Arc<thetis_schema_records::Resolver>>,
    pub(crate) runtime: Runtime,
}

impl Front {
    /// The front over the topics of `catalog`. Needs tokio's runtime of several threads.
    #[must_use]
    pub fn new(
        catalog: Arc<Catalog>,
        settings: Settings,
        committed: Arc<Committed>,
        compactor: Arc<Compactor>,
    ) -> Arc<Front> {
        let front = Arc::new_cyclic(|this| Front {
            transactions: Arc::new(Transactions::new(catalog.clone(), committed)),
            catalog,
            allowances: Allowances::of(&settings.clients),
            policy_charges: Mutex::default(),
            settings,
            cursors: Mutex::default(),
            partitions: Mutex::default(),
            inflow: Inflow::default(),
            usage: Arc::default(),
            compactor,
            next_number: AtomicU64::new(1),
            namespace_changes: tokio::sync::watch::Sender::new(0),
            this: this.clone(),
            resolver: std::sync::OnceLock::new(),
            runtime: Runtime::current(),
        });
        front.compactor.register(front.this.clone());
        tokio::task::block_in_place(|| {
            front.catalog.register(front.this.clone());
            let own: Arc<dyn TopicHooks> = front.clone();
            front.catalog.finish_deletions_of(&[own]);
        });
        front.follow_policies();
        if front.catalog.is_clustered() {
            front.follow_catalog();
            front.confirm_at_intervals();
        }
        front
    }

    /// Forgets the subscriptions of a part that was deleted or has left.
    pub(crate) fn forget_cursors(&self, part: StreamId) {
        let cursors = self.cursors.lock().get(&part.shard()).cloned();
        cursors.inspect(|cursors| cursors.forget_part(part));
    }

    /// A number that nothing else in this process has.
    pub(crate) fn number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// The topic of this name, also if it is not known here yet.
    pub(crate) fn topic(&self, name: &TopicName) -> Result<Option<Arc<Topic>>, Refused> {
        let stored = name.stored();
        let known = self.catalog.get(&stored);
        let found = match known {
            None => tokio::task::block_in_place(|| self.catalog.find(&stored))?,
            known => known,
        };
        Ok(found.filter(|topic| Front::serves(topic)))
    }

    /// The topic or partition of this name.
    pub(crate) fn resolve(&self, name: &TopicName) -> Result<Option<Named>, Refused> {
        let stored = name.stored();
        let found = match self.catalog.get(&stored) {
            Some(topic) => Some(Named { topic, partition: None }),
            None => tokio::task::block_in_place(|| self.catalog.resolve(&stored))?,
        };
        Ok(found.filter(|named| Front::serves(&named.topic)))
    }

    /// The name of the topic that `name` is a partition of; `name` itself if it is none.
    pub(crate) fn topic_of(&self, name: &TopicName) -> Result<TopicName, Refused> {
        let Some((topic, _)) = name.partition() else { return Ok(name.clone()) };
        let is_partition = self.resolve(name)?.is_some_and(|named| named.partition.is_some());
        Ok(if is_partition { topic } else { name.clone() })
    }

    /// Refuses a topic that hides a partition: clients of the partitioned topic would write to it without knowing.
    pub(crate) fn check_hides_nothing(&self, topic: &str) -> Result<(), Refused> {
        let hidden = tokio::task::block_in_place(|| self.catalog.find_partition(topic))?;
        let Some(hidden) = hidden.filter(|it| Front::partition_count(&it.topic) > 0) else {
            return Ok(());
        };
        let message = format!(
            "{topic} is both a topic and a partition of {}; read what you need from the former, then delete it",
            hidden.topic.name
        );
        Err(Refused::new(ServerError::NotAllowedError, message))
    }

    /// Takes over what other nodes have just done to a topic.
    pub(crate) fn refresh(&self, name: &TopicName) -> Result<(), Refused> {
        let look =
            |name: &TopicName| tokio::task::block_in_place(|| self.catalog.look(&name.stored()));
        if look(name)?.is_none()
            && let Some((topic, _)) = name.partition()
        {
            look(&topic)?;
        }
        Ok(())
    }

    /// The same for all topics.
    pub(crate) fn refresh_all(&self) -> Result<(), Refused> {
        if self.catalog.is_clustered() {
            tokio::task::block_in_place(|| self.catalog.refresh())?;
        }
        Ok(())
    }

    /// Whether clients of this protocol see a topic.
    pub(crate) fn serves(topic: &Topic) -> bool {
        !topic.is_internal() && !matches!(topic.partitions, Partitions::Segments(_))
    }

    /// The topics that `is_wanted`, and how many partitions each has for clients.
    pub(crate) fn counts(&self, is_wanted: impl Fn(&TopicName) -> bool) -> Vec<(TopicName, u32)> {
        let topics = self.catalog.list();
        let served = topics.iter().filter(|it| Front::serves(it));
        let named = served
            .filter_map(|it| Some((TopicName::of_stored(&it.name)?, Front::partition_count(it))));
        named.filter(|(name, _)| is_wanted(name)).collect()
    }

    /// The names of topics and partitions that `is_wanted`, as clients write them.
    pub(crate) fn names(&self, is_wanted: impl Fn(&TopicName) -> bool) -> Vec<TopicName> {
        let parts = self.counts(is_wanted).into_iter().flat_map(|(name, count)| match count {
            0 => vec![name],
            count => (0..count).map(|index| name.with_partition(index)).collect(),
        });
        parts.collect()
    }

    /// The names of topics with partitions that `is_wanted`.
    pub(crate) fn partitioned_names(
        &self,
        is_wanted: impl Fn(&TopicName) -> bool,
    ) -> Vec<TopicName> {
        let all = self.counts(is_wanted).into_iter();
        all.filter(|(_, count)| *count > 0).map(|(name, _)| name).collect()
    }

    /// How many partitions clients see; 0 of a topic that is one.
    pub(crate) fn partition_count(topic: &Topic) -> u32 {
        match topic.partition_count() {
            1 if !topic.config().is_partitioned => 0,
            count => count,
        }
    }

    /// The topic or partition of this name; made if need be and allowed.
    pub(crate) fn partition(
        self: &Arc<Self>,
        name: &TopicName,
        creates: bool,
    ) -> Result<Arc<Partition>, Refused> {
        // A client of a deleted topic reconnects to its partitions. Topics of those names would keep it from being created again.
        let creates = creates && name.partition().is_none();
        let Named { topic, partition: index } = match self.resolve(name)? {
            Some(named) => named,
            None => Named { topic: self.make(name, creates, None)?, partition: None },
        };
        if index.is_none() && Front::partition_count(&topic) > 0 {
            let message = format!("{name} has partitions: name one of them");
            return Err(Refused::new(ServerError::NotAllowedError, message));
        }
        let (topic, stream) = self.stream_here(name, topic, index.unwrap_or(0).cast_signed())?;
        let stream = &stream;
        let partitions = self.partitions.lock();
        if let Some(known) = partitions.get(&stream.id())
            && known.stream.is_same(stream)
        {
            return Ok(known.clone());
        }
        drop(partitions);
        let cursors = match name.is_persistent {
            true => Some(self.cursors_of(stream)?),
            false => None,
        };
        let mut partitions = self.partitions.lock();
        // Fails if the shard has left. Under the lock, so that `let_go` sees the partition if it leaves later.
        let made = Partition::new(stream.clone(), &topic, name.clone(), index, cursors, self)?;
        let partition = partitions.entry(stream.id()).or_insert_with(|| made.clone());
        // The stream was away, and others have written to it.
        if !partition.stream.is_same(stream) {
            std::mem::replace(partition, made).dismiss();
        }
        Ok(partition.clone())
    }

    fn make(
        &self,
        name: &TopicName,
        creates: bool,
        partitions: Option<u32>,
    ) -> Result<Arc<Topic>, Refused> {
        if !creates || !self.configuration_of(name)?.get::<bool>("allowAutoTopicCreation") {
            return Err(Refused::topic(name));
        }
        if let Some((whole, _)) = name.partition()
            && self.topic(&whole)?.is_some_and(|topic| Front::partition_count(&topic) > 0)
        {
            // The client means a partition that the topic does not have.
            return Err(Refused::topic(name));
        }
        // A lookup has sent the client here. Partitions are looked up one by one, once they exist.
        let create = if partitions.is_some() { Catalog::create } else { Catalog::create_here };
        match self.create_by(create, name, partitions)? {
            Some(made) => Ok(made),
            // Somebody else was faster.
            None => self.topic(name)?.ok_or_else(|| Refused::topic(name)),
        }
    }

    /// Makes a topic, unless it is there or none may be made.
    pub(crate) fn create_if_missing(&self, name: &TopicName) -> Result<(), Refused> {
        if self.resolve(name)?.is_none() {
            self.make(name, true, self.configuration_of(name)?.partitions(name))?;
        }
        Ok(())
    }

    /// Makes a topic, with partitions or as one; none if there is one of the name.
    pub(crate) fn create(
        &self,
        name: &TopicName,
        partitions: Option<u32>,
    ) -> Result<Option<Arc<Topic>>, Refused> {
        self.create_by(Catalog::create, name, partitions)
    }

    fn create_by(
        &self,
        create: fn(&Catalog, TopicSpec) -> Result<Arc<Topic>, CatalogError>,
        name: &TopicName,
        partitions: Option<u32>,
    ) -> Result<Option<Arc<Topic>>, Refused> {
        self.check_namespace(name)?;
        self.check_room(name, partitions.unwrap_or(1))?;
        let mut configs = Vec::new();
        if !name.is_persistent {
            configs.push((DURABILITY.to_owned(), "memory".to_owned()));
        }
        if partitions.is_some() {
            configs.push((PARTITIONED.to_owned(), "true".to_owned()));
        }
        if self.may_have_released_leaders() {
            configs.push((RETENTION_MS.to_owned(), "-1".to_owned()));
        }
        let spec = TopicSpec {
            name: name.stored(),
            partitions: partitions.unwrap_or(1),
            format: Format::Pulsar,
            configs: configs.into_iter().collect(),
        };
        match tokio::task::block_in_place(|| create(&self.catalog, spec)) {
            Err(CatalogError::Exists { .. }) => Ok(None),
            made => Ok(Some(made?)),
        }
    }

    /// The store that has `stream`, unless that has moved on.
    pub(crate) fn store_of(&self, stream: &Stream) -> Result<Arc<Store>, Refused> {
        let store = self.catalog.store_of(stream.id());
        store.filter(|it| it.limits().shard == stream.part().shard()).ok_or_else(Refused::elsewhere)
    }

    /// The cursors of the shard in which `stream` is, perhaps without those that [`Front::cursors_of`] takes over.
    pub(crate) fn cursors_of_shard(&self, stream: &Stream) -> Result<Arc<Cursors>, Refused> {
        let store = self.store_of(stream)?;
        let shard = store.limits().shard;
        // Others who want them wait: there must not be two.
        let mut all = self.cursors.lock();
        if let Some(known) = all.get(&shard) {
            let now = store.get(known.log().id());
            if now.is_some_and(|log| log.is_same(known.log())) {
                return Ok(known.clone());
            }
        }
        let profile = self.catalog.defaults().typed().profile;
        // An acknowledgement does not wait until objects have a copy.
        let profile = profile.without_wait();
        let account = &self.settings.clients.account;
        let cursors = tokio::task::block_in_place(|| Cursors::open_in(&store, profile, account))?;
        all.insert(shard, cursors.clone());
        Ok(cursors)
    }

    /// How many partitions a client is told that a topic has; 0 if it is one itself, or will be.
    pub(crate) fn partitions_of(
        &self,
        caller: &Caller,
        name: &TopicName,
        may_create: bool,
    ) -> Result<u32, Refused> {
        if name.is_coordinator() {
            return Ok(1);
        }
        self.check_namespace(name)?;
        self.allow(caller, pulsar::PARTITION_METADATA, name)?;
        if let Some(Named { topic, partition }) = self.resolve(name)? {
            return Ok(if partition.is_some() { 0 } else { Front::partition_count(&topic) });
        }
        let configuration = self.configuration_of(name)?;
        if !(may_create && configuration.get("allowAutoTopicCreation")) {
            return Err(Refused::topic(name));
        }
        let count = configuration.partitions(name);
        if count.is_none() && name.partition().is_none() {
            return Ok(0);
        }
        // From here on the client uses names that create nothing, so this is the first use of the topic.
        if !caller.may(Operation::Read, Resource::Topic, &name.stored()) {
            self.allow(caller, pulsar::PRODUCER, name)?;
        }
        let attempt = caller.attempt(pulsar::PARTITION_METADATA);
        let made = Front::create_for(attempt, name, || self.make(name, true, count))?;
        Ok(Front::partition_count(&made))
    }

    /// The stream of a topic or partition, on whichever node it is.
    pub(crate) fn place_of(
        &self,
        name: &TopicName,
    ) -> Result<Option<thetis_catalog::Partition>, Refused> {
        let Some(Named { topic, partition }) = self.resolve(name)? else { return Ok(None) };
        Ok(topic.place(partition.unwrap_or(0).cast_signed()).cloned())
    }

    /// Where clients connect: in the clear, and encrypted.
    pub(crate) fn service_urls(&self) -> (Option<String>, Option<String>) {
        let url = |scheme, place: &Option<(String, u16)>| {
            place.as_ref().map(|(host, port)| format!("{scheme}{host}:{port}"))
        };
        let Settings { advertised, advertised_tls, .. } = &self.settings;
        (url(PLAIN, advertised), url(ENCRYPTED, advertised_tls))
    }

    /// Where clients of a topic or partition connect: to the node that serves it.
    pub(crate) fn service_urls_of(
        &self,
        caller: &Caller,
        name: &TopicName,
    ) -> Result<(Option<String>, Option<String>), Refused> {
        if name.is_coordinator() {
            return Ok(self.service_urls());
        }
        self.check_namespace(name)?;
        self.allow(caller, pulsar::LOOKUP, name)?;
        let node = match self.place_of(name)?.map(|partition| self.catalog.locate(&partition)) {
            None => match self.creator_of(name) {
                Some(node) => node,
                None => return Ok(self.service_urls()),
            },
            Some(Location::Local(stream)) => {
                let urls = self.confirm(&stream).map(|()| self.service_urls());
                let next = || self.next_urls(&stream).filter(|urls| *urls != (None, None));
                return urls.or_else(|refused| next().ok_or(refused));
            }
            Some(Location::Remote(node)) => node,
            Some(Location::Unavailable) => return Err(Refused::elsewhere()),
        };
        match moves::urls_of(&node) {
            (None, None) => Err(Refused::elsewhere()),
            urls => Ok(urls),
        }
    }

    /// The node that is to create a topic at its first use, and then serves it. None if that is this one.
    fn creator_of(&self, name: &TopicName) -> Option<Node> {
        let Settings { advertised, advertised_tls, .. } = &self.settings;
        let has_listeners = |node: &Node| {
            let schemes = [(PLAIN, advertised), (ENCRYPTED, advertised_tls)];
            schemes
                .iter()
                .all(|(scheme, own)| own.is_none() || node.listeners.contains_key(*scheme))
        };
        // A node of commit 3401737 would create it anywhere.
        let view = Some(self.catalog.view()).filter(|_| !self.may_have_released_leaders())?;
        view.node_for(&name.stored(), has_listeners).cloned()
    }

    /// Whether `caller` has the right of `row` to the topic that `name` resolves to, or else to a new one of this name.
    /// Records a denial.
    pub(crate) fn allow(
        &self,
        caller: &Caller,
        row: &'static Row,
        name: &TopicName,
    ) -> Result<(), Refused> {
        if caller.is_free() {
            return Ok(());
        }
        Ok(caller.attempt(row).check(Resource::Topic, &self.topic_of(name)?.stored())?)
    }

    /// Whether `caller` may do this with the topic that has this name in the catalog. Records nothing.
    pub(crate) fn allow_topic(
        caller: &Caller,
        operation: Operation,
        topic: &str,
    ) -> Result<(), Refused> {
        if caller.may(operation, Resource::Topic, topic) {
            return Ok(());
        }
        let message =
            format!("{} lacks the right to {operation:?} for {topic}", caller.principal());
        Err(Refused::new(ServerError::AuthorizationError, message))
    }
}

/// Hands an entry to a stream, and waits while there is no room for it. Cancel safe: it has its place or not.
pub(crate) async fn place(stream: &Stream, append: &Append) -> Result<Appending, AppendError> {
    let mut patience = Patience::default();
    loop {
        if let Some(mut appending) = stream.try_append(append, &mut patience)? {
            appending.start();
            return Ok(appending);
        }
        match stream.is_leaving() {
            // Its client is sent on as soon as the stream has left.
            true => drop(runtime::timeout(patience.pause(), stream.listen()).await),
            false => runtime::sleep(patience.pause()).await,
        }
    }
}

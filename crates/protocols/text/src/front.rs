//! What all sessions of the front share: topics, cursors, queues, settings.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_access::Access;
use thetis_catalog::{
    Catalog, Change, Deletion, Environment, Format, HookError, Partition, Partitions, Topic,
    TopicHooks, TopicId,
};
use thetis_cursor::bookmark::{Bookmark, Bookmarks};
use thetis_isolation::Committed;
use thetis_meta::MetaError;
use thetis_net::Clients;
use thetis_net::peer::Peers;
use thetis_net::tls::Tls;
use thetis_stream::{Session, Stream};
use thetis_types::{Offset, StreamId};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::AbortHandle;

use crate::batches::Batches;
use crate::command::Command;
use crate::cursor::{CURSOR, Cursors, QUEUE};
use crate::error::Error;
use crate::names::{self, check_staying};
use crate::queue::Queue;

/// How long a queue hands out records before this node confirms again that it leads the topic.
const QUEUE_CONFIRMED_FOR: Duration = Duration::from_secs(1);

/// How long a move waits for records of GET that are on their way. Those that take longer are given out again.
const DELIVERY_WAIT_MAX: Duration = Duration::from_millis(200);

/// How the front behaves.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's number; in a cluster, that of its [`thetis_catalog::Node`].
    pub node_id: u32,
    /// The address clients reach the node at, as METRICS tells it.
    pub address: String,
    /// What AUTH must say before anything else is answered; `None` lets everybody in. Whoever says it may do everything.
    pub token: Option<String>,
    /// Whether clients may say that they are a user instead, and have to if there is no token.
    pub authenticates: bool,
    /// Users and rules; those in metadata, and no others, where there is none.
    pub access: Option<Arc<Access>>,
    /// The node's filter of transactions. Needed if the process also serves Kafka's producers.
    pub committed: Option<Arc<Committed>>,
    /// The listener's certificate; without one nothing is encrypted.
    pub tls: Option<Tls>,
    /// The other nodes of its cluster.
    pub peers: Peers,
    /// Connections at a time; more are closed at once.
    pub connections_max: usize,
    /// The clients of all listeners of the process.
    pub clients: Clients,
    /// How long a connection may say nothing, unless it follows a topic.
    pub connection_idle_max: Duration,
    /// How long an append may wait for its commit. Less than a node waits for a forwarded request.
    pub commit_wait_max: Duration,
    /// Records after which a topic begins another segment if REGISTER does not say; 0 for never.
    pub segment_records: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            node_id: 1,
            address: String::new(),
            token: None,
            authenticates: false,
            access: None,
            committed: None,
            tls: None,
            peers: Peers::default(),
            connections_max: 10_000,
            clients: Clients::default(),
            connection_idle_max: Duration::from_secs(3_600),
            commit_wait_max: Duration::from_secs(100),
            segment_records: 0,
        }
    }
}

/// Why the front did not open.
#[derive(Debug, thiserror::Error)]
#[error("the cursors, users and ACLs cannot be loaded: {0}")]
pub struct OpenError(#[from] MetaError);

/// Which node runs a command.
pub(crate) enum CommandTarget {
    /// This node runs or refuses it.
    Here,
    /// The topic's leader, if one is known.
    Node(Result<u32, Error>),
    /// The leaders of the topic's segments.
    Segments,
    /// This node, for the one segment that another node has named.
    Segment,
}

/// The text front of one node.
pub struct Front {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) settings: Settings,
    pub(crate) access: Arc<Access>,
    pub(crate) committed: Arc<Committed>,
    pub(crate) cursors: Cursors,
    /// The latest session of each topic that a client of this node holds, and the task that watches it.
    pub(crate) leases: Mutex<HashMap<TopicId, (Session, AbortHandle)>>,
    pub(crate) batches: Batches,
    /// The queues of the topics that GET was asked about since the start.
    queues: Mutex<HashMap<StreamId, Arc<Queue>>>,
    /// In a cluster, the streams whose cursors were loaded.
    loaded: Mutex<HashMap<StreamId, Stream>>,
}

impl TopicHooks for Front {
    fn name(&self) -> &'static str {
        "text"
    }

    fn deleted(&self, deletion: &Deletion) -> Result<(), HookError> {
        deletion.streams().iter().try_for_each(|stream| self.forget(*stream))?;
        Ok(deletion.remove_by_stream(&CURSOR.key())?)
    }

    /// Before a move, saves the positions that are only in memory. GET and a relaxed ACK are refused from the pause on.
    fn removing(&self, _: &Topic, stream: &Stream) -> Result<(), HookError> {
        if !stream.is_leaving() {
            return Ok(());
        }
        let queue = self.queues.lock().get(&stream.id()).cloned();
        if let Some(queue) = queue {
            queue.settle(DELIVERY_WAIT_MAX);
        }
        Ok(self.cursors.save(stream.id())?)
    }
}

impl Front {
    /// Loads cursors. Blocks. In a cluster it needs a tokio runtime.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn open(catalog: Arc<Catalog>, settings: Settings) -> Result<Arc<Front>, OpenError> {
        let Environment { meta, entropy, clock, .. } = catalog.environment();
        let cursors = match catalog.permanent_store() {
            Some(store) => {
                // One that cannot be read is not gone.
                let exists = |stream| !matches!(store.find(stream), Ok(None));
                Cursors::open(Bookmarks::new(meta.clone(), entropy.clone(), CURSOR), exists)?
            }
            None => Cursors::default(),
        };
        cursors.charge_to(&settings.clients.account);
        let access = match &settings.access {
            Some(access) => Arc::clone(access),
            None => {
                Access::open(meta.clone(), entropy.clone(), thetis_access::Settings::default())?
            }
        };
        let own = || Arc::new(Committed::without_broker(meta.clone(), clock.clone()));
        let committed = settings.committed.clone().unwrap_or_else(own);
        let front = Arc::new(Front {
            catalog,
            settings,
            access,
            committed,
            cursors,
            leases: Mutex::default(),
            batches: Batches::default(),
            queues: Mutex::default(),
            loaded: Mutex::default(),
        });
        front.catalog.hooks.register(Arc::<Front>::downgrade(&front));
        if let Some(changes) = front.catalog.changes_by_other_nodes() {
            front.follow_catalog(changes);
        }
        Ok(front)
    }

    /// Lets go of what is kept beside streams when another node serves them or deletes their topic.
    fn follow_catalog(self: &Arc<Self>, mut changes: UnboundedReceiver<Change>) {
        let front = Arc::downgrade(self);
        tokio::spawn(async move {
            while let Some(change) = changes.recv().await {
                let Some(front) = front.upgrade() else { return };
                match change {
                    Change::Moved | Change::PartitionsMoved(_) => front.let_go(),
                    Change::Planned => {}
                    Change::Deleted(topic) => {
                        let mut streams = topic.partitions.iter().map(Partition::id);
                        let forget = || streams.try_for_each(|stream| front.forget(stream));
                        if let Err(error) = tokio::task::block_in_place(forget) {
                            tracing::warn!(topic = topic.name, %error, "cursors of a deleted topic stay");
                        }
                    }
                }
            }
        });
    }

    fn let_go(&self) {
        let has_left = |_: &StreamId, stream: &mut Stream| !self.catalog.serves(stream);
        let mut loaded = self.loaded.lock();
        let left: Vec<StreamId> = loaded.extract_if(has_left).map(|(id, _)| id).collect();
        for stream in left {
            self.queues.lock().remove(&stream);
            self.batches.forget(stream);
            self.cursors.unload(stream);
        }
    }

    /// The cursors, in which those of `stream` are as they were left, by whatever node.
    pub(crate) fn cursors_of(&self, stream: &Stream) -> Result<&Cursors, Error> {
        if self.cursors.load_by_stream() {
            let mut loaded = self.loaded.lock();
            if !loaded.get(&stream.id()).is_some_and(|known| known.is_same(stream)) {
                let entropy = self.catalog.environment().entropy.clone();
                let home =
                    Bookmarks::new(self.catalog.leadership.fenced_meta(stream)?, entropy, CURSOR);
                self.queues.lock().remove(&stream.id());
                tokio::task::block_in_place(|| self.cursors.load(stream.id(), home))?;
                loaded.insert(stream.id(), stream.clone());
            }
        }
        Ok(&self.cursors)
    }

    /// Which node has to run `command`.
    pub(crate) fn target_of(&self, command: &Command) -> CommandTarget {
        let Some(name) = command.topic() else { return CommandTarget::Here };
        if names::split(name).is_some() {
            return CommandTarget::Segment;
        }
        // What fails here fails again where the command is done, and is told there.
        let Ok(topic) = self.find(name) else { return CommandTarget::Here };
        let is_elsewhere = match &topic.partitions {
            Partitions::One(only) => only.here().is_none() && !topic.is_internal(),
            Partitions::Many(_) => false,
            Partitions::Segments(all) => match command.is_for_first_segment() {
                true if all.streams()[0].here().is_none() => true,
                _ => return CommandTarget::Segments,
            },
        };
        match is_elsewhere {
            true => CommandTarget::Node(self.leader(&topic, topic.partitions[0].id())),
            false => CommandTarget::Here,
        }
    }

    /// The other node that leads a stream of `topic`.
    pub(crate) fn leader(&self, topic: &Topic, stream: StreamId) -> Result<u32, Error> {
        let view = self.catalog.view();
        let leader = view.server_of(stream).filter(|node| node.id != self.settings.node_id);
        let leader = leader.filter(|node| node.text.is_some());
        leader.map(|node| node.id).ok_or_else(|| Error::Elsewhere { name: topic.name.clone() })
    }

    /// The topic of this name, also if it is not known here yet.
    fn find(&self, name: &str) -> Result<Arc<Topic>, Error> {
        let topic = match self.catalog.get(name) {
            None => tokio::task::block_in_place(|| self.catalog.find(name))?,
            known => known,
        };
        topic.ok_or_else(|| Error::UnknownTopic { name: name.to_owned() })
    }

    /// The topic of this name, if this protocol serves it.
    fn served(&self, name: &str) -> Result<Arc<Topic>, Error> {
        let topic = self.find(name)?;
        match topic.partitions {
            Partitions::One(_) | Partitions::Segments(_) if !topic.is_internal() => Ok(topic),
            _ => {
                Err(Error::Unserved { name: name.to_owned(), partitions: topic.partition_count() })
            }
        }
    }

    /// The same, if it was created here or by the library.
    pub(crate) fn plain(&self, name: &str) -> Result<Arc<Topic>, Error> {
        let topic = Some(self.served(name)?).filter(|topic| topic.format == Format::Plain);
        topic.ok_or_else(|| Error::NotPlain { name: name.to_owned() })
    }

    /// Makes the positions of all cursors durable. Blocks. What fails here is only that records are
    /// given out again.
    pub fn close(&self) {
        if let Err(error) = self.cursors.save_all() {
            tracing::warn!(%error, "cursors were not saved; some records will be given out again");
        }
    }

    /// The stream of the topic, or the segment, of this name.
    pub(crate) fn stream(&self, name: &str) -> Result<Stream, Error> {
        Ok(self.topic_and_stream(name)?.1)
    }

    /// The same, if no other node has taken it over: for a reply from memory. Takes a round trip in a cluster.
    pub(crate) fn confirmed(&self, name: &str) -> Result<Stream, Error> {
        let stream = self.stream(name)?;
        self.catalog.partition(&stream).confirm()?;
        Ok(stream)
    }

    /// The topic or segment of this name, with its stream.
    pub(crate) fn topic_and_stream(&self, name: &str) -> Result<(Arc<Topic>, Stream), Error> {
        let (topic, stream) = match names::split(name) {
            None => {
                let topic = self.served(name)?;
                let stream = topic.partition(0).cloned();
                (topic, stream)
            }
            Some((name, number)) => {
                let topic = self.plain(name)?;
                match names::stream_of(&topic, number) {
                    None => {
                        let topic = self.look(name)?;
                        let stream = names::stream_of(&topic, number);
                        (topic, stream)
                    }
                    stream => (topic, stream),
                }
            }
        };
        let stream = stream.ok_or_else(|| Error::Elsewhere { name: topic.name.clone() })?;
        Ok((topic, stream))
    }

    /// The topic of this name as it is now, whatever other nodes have done.
    pub(crate) fn look(&self, name: &str) -> Result<Arc<Topic>, Error> {
        let topic = tokio::task::block_in_place(|| self.catalog.look(name))?;
        topic.ok_or_else(|| Error::UnknownTopic { name: name.to_owned() })
    }

    /// The cursor of this name.
    pub(crate) fn cursor(&self, topic: &str, name: &str) -> Result<(Stream, Arc<Bookmark>), Error> {
        let stream = self.stream(topic)?;
        let cursor = self.cursors_of(&stream)?.get(stream.id(), name);
        if cursor.is_none() {
            // The cursors of a stream that has left are not kept.
            check_staying(&stream, topic)?;
        }
        let unknown = || Error::UnknownCursor {
            topic: names::topic_of(topic).to_owned(),
            name: name.to_owned(),
        };
        Ok((stream, cursor.ok_or_else(unknown)?))
    }

    /// The queue GET takes from, of a topic that ends at `end` or before.
    pub(crate) fn queue(&self, stream: &Stream, end: Offset) -> Result<Arc<Queue>, Error> {
        let cursors = self.cursors_of(stream)?;
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get(&stream.id()) {
            return Ok(queue.clone());
        }
        let cursor = cursors.get_or_make(stream.id(), QUEUE, stream.trim_offset())?;
        let queue = Arc::new(Queue::new(cursor, end));
        queues.insert(stream.id(), queue.clone());
        Ok(queue)
    }

    /// Where the next GET begins, if there has been one. Creates no queue, which would miss records that are restored later.
    pub(crate) fn queue_position(
        &self,
        stream: &Stream,
        end: Offset,
    ) -> Result<Option<Offset>, Error> {
        let exists = self.cursors_of(stream)?.get(stream.id(), QUEUE).is_some();
        exists.then(|| Ok(self.queue(stream, end)?.position())).transpose()
    }

    /// Deletes the queue of a topic, so that the next GET begins at the start. False if there is none. Blocks.
    pub(crate) fn forget_queue(&self, stream: &Stream) -> Result<bool, Error> {
        let cursors = self.cursors_of(stream)?;
        let mut queues = self.queues.lock();
        let was_there = cursors.forget(stream.id(), QUEUE)?;
        queues.remove(&stream.id());
        Ok(was_there)
    }

    /// Refuses a GET now and then if another node has taken the queue over. Until then both hand out the same records.
    pub(crate) fn check_queue(&self, queue: &Queue, stream: &Stream) -> Result<(), Error> {
        let now = self.catalog.environment().clock.monotonic();
        if queue.confirmed_at.lock().is_none_or(|at| now.saturating_sub(at) >= QUEUE_CONFIRMED_FOR)
        {
            self.catalog.partition(stream).confirm()?;
            *queue.confirmed_at.lock() = Some(now);
        }
        Ok(())
    }

    /// Deletes the cursors of a deleted stream that are in memory, so that no late save brings them back. Blocks.
    fn forget(&self, stream: StreamId) -> Result<(), MetaError> {
        self.queues.lock().remove(&stream);
        self.loaded.lock().remove(&stream);
        self.batches.forget(stream);
        self.cursors.forget_all(stream)
    }

    pub(crate) fn how_to_authenticate(&self) -> &'static str {
        match self.settings.authenticates {
            true => "unauthenticated say AUTH <user> <password> first",
            false => "unauthenticated say AUTH <token> first",
        }
    }
}

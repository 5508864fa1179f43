//! A cluster in memory, for tests of what stands on catalogs: two nodes over one metadata store, and two shards that
//! move between them.
#![allow(dead_code, reason = "each test crate uses a part")]

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_catalog::{
    Catalog, CatalogError, Environment, MoveRequest, Node, Shard, ShardReplicas, View, shard_key,
};
use thetis_meta::{Guard, Key, MemoryStore, MetaStore, ScopedStore, Write};
use thetis_stream::{Limits, ShardCalls, Store};
use thetis_types::clock::{Clock, Entropy, ManualClock, SeededEntropy};
use thetis_types::{Durability, ShardId};
use thetis_wal::memory::MemoryWal;

pub(crate) struct Nodes {
    environment: Environment,
    pub(crate) wals: [MemoryWal; 2],
    /// Those of node 0 and node 1, and how the nodes present themselves.
    pub(crate) catalogs: [Arc<Catalog>; 2],
    peers: [Node; 2],
    /// The nodes that have copies of each shard.
    pub(crate) replicas: Vec<u32>,
    /// The node that serves each shard.
    owners: [Option<u32>; 2],
    /// The node to which each shard moves, or has moved, as planned.
    heirs: [Option<u32>; 2],
    /// How often each shard has left a node.
    moves: [u32; 2],
    /// Whether each shard is closed.
    closed: [bool; 2],
    /// Whether a partition has moved.
    has_moves: Arc<AtomicBool>,
    /// How many replicas of each shard keep up.
    pub(crate) in_sync: Arc<AtomicUsize>,
    /// How many of them get an append that is waited for.
    pub(crate) reached: Arc<AtomicUsize>,
    /// Whether a node confirms no deletions.
    pub(crate) is_paused: Arc<[AtomicBool; 2]>,
}

/// The replicas of a shard in one term.
struct Term {
    meta: Arc<dyn MetaStore>,
    guard: Guard,
    in_sync: Arc<AtomicUsize>,
    reached: Arc<AtomicUsize>,
}

impl ShardReplicas for Term {
    fn in_sync(&self) -> usize {
        self.in_sync.load(Ordering::SeqCst)
    }

    fn wait_for(&self, _: usize) -> usize {
        self.reached.load(Ordering::SeqCst)
    }

    fn confirm(&self) -> bool {
        matches!(self.meta.get(&self.guard.key), Ok(Some(it)) if it.version == self.guard.version)
    }

    fn guard(&self) -> Option<Guard> {
        Some(self.guard.clone())
    }
}

/// Reaches the node that serves a shard, by what that says itself.
struct Calls([Weak<Catalog>; 2]);

impl ShardCalls for Calls {
    fn call(&self, shard: ShardId, request: &[u8]) -> std::io::Result<Vec<u8>> {
        let mut catalogs = self.0.iter().filter_map(Weak::upgrade);
        let leader = catalogs.find(|catalog| catalog.leadership.confirm_shard(shard).is_ok());
        Ok(leader
            .ok_or_else(|| std::io::Error::other("it has no leader"))?
            .earlier_parts
            .respond(request))
    }
}

/// What the nodes share.
pub(crate) fn environment() -> Environment {
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
    let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new(clock.clone()));
    let entropy: Arc<dyn Entropy> = Arc::new(SeededEntropy::new(1));
    Environment { meta, clock, entropy, durability: Durability::Disk }
}

impl Nodes {
    /// Node 0 serves shard 0, and node 1 serves shard 1.
    pub(crate) fn new(
        environment: Environment,
        catalogs: [Arc<Catalog>; 2],
        peers: [Node; 2],
        replicas: Vec<u32>,
    ) -> Nodes {
        let (wals, owners, heirs, moves) = (Default::default(), [None; 2], [None; 2], [0; 2]);
        let [in_sync, reached] = [3, 3].map(|count| Arc::new(AtomicUsize::new(count)));
        let is_paused = Arc::default();
        let mut nodes = Nodes {
            environment,
            wals,
            catalogs,
            peers,
            replicas,
            owners,
            heirs,
            moves,
            closed: [false; 2],
            has_moves: Arc::default(),
            in_sync,
            reached,
            is_paused,
        };
        let calls = Arc::new(Calls(nodes.catalogs.each_ref().map(Arc::downgrade)));
        nodes.catalogs.iter().for_each(|catalog| catalog.earlier_parts.set_calls(calls.clone()));
        nodes.serve(0, 0);
        nodes.serve(1, 1);
        nodes.confirm_deletions();
        nodes
    }

    /// Has the nodes confirm deletions until this is dropped. They follow no other change by themselves, but for those of
    /// topics once a partition has moved.
    fn confirm_deletions(&self) {
        let watch = self.environment.meta.watch(&Key::of("closing-topic")).unwrap();
        let deletions = self.environment.meta.watch(&Key::of("topic")).unwrap();
        let has_moves = self.has_moves.clone();
        let catalogs = self.catalogs.each_ref().map(Arc::downgrade);
        let is_paused = Arc::downgrade(&self.is_paused);
        std::thread::spawn(move || {
            let (mut has_begun, mut has_places) = (false, false);
            while let Some(is_paused) = is_paused.upgrade() {
                has_begun |= watch.try_wake().is_some();
                // A partition that has moved gets no request.
                has_places |= deletions.try_wake().is_some() && has_moves.load(Ordering::SeqCst);
                for (catalog, is_paused) in catalogs.iter().zip(&*is_paused) {
                    let is_due = (has_begun || has_places) && !is_paused.load(Ordering::SeqCst);
                    if let Some(catalog) = is_due.then(|| catalog.upgrade()).flatten() {
                        let _ = has_places.then(|| catalog.refresh());
                        let _ = catalog.closings.confirm();
                    }
                }
                std::thread::sleep(Duration::from_millis(10));
            }
        });
    }

    fn show(&self) {
        let shard = |shard: usize| Shard {
            owner: self.owners[shard],
            heir: self.heirs[shard],
            epoch: self.moves[shard],
            replicas: self.replicas.clone(),
            in_sync: self.replicas.clone(),
            is_closed: self.closed[shard],
            ..Shard::default()
        };
        let view = View {
            level: thetis_catalog::Level::NEWEST,
            nodes: self.peers.iter().map(|peer| (peer.id, peer.clone())).collect(),
            shards: (0..).map(ShardId).zip((0..2).map(shard)).collect(),
            ..View::default()
        };
        self.catalogs.iter().for_each(|catalog| catalog.set_view(view.clone()));
    }

    /// Moves a partition to `shard`, and has both nodes follow.
    pub(crate) fn move_partition(&self, topic: &str, index: i32, shard: u32) {
        let request = MoveRequest { to: ShardId(shard), ..MoveRequest::default() };
        self.try_move(topic, index, &request).unwrap();
        self.follow();
    }

    /// The leader's part of a move. The other node hears nothing of it.
    pub(crate) fn try_move(
        &self,
        topic: &str,
        index: i32,
        request: &MoveRequest,
    ) -> Result<(), CatalogError> {
        self.has_moves.store(true, Ordering::SeqCst);
        for catalog in &self.catalogs {
            let topic = catalog.find(topic)?.unwrap();
            let stream = topic
                .partition(index)
                .filter(|it| catalog.leadership.confirm_shard(it.part().shard()).is_ok());
            if let Some(stream) = stream {
                return catalog.moves.move_now(&topic, stream, request);
            }
        }
        panic!("no node leads partition {index} of {topic}");
    }

    /// Has both nodes follow the places of partitions.
    pub(crate) fn follow(&self) {
        self.catalogs.iter().for_each(|catalog| catalog.moves.refresh_places().unwrap());
    }

    /// The shard takes no more partitions.
    pub(crate) fn close(&mut self, shard: usize) {
        self.closed[shard] = true;
        self.show();
    }

    /// The owner of the shard is about to hand it over to `node`.
    pub(crate) fn plan(&mut self, shard: usize, node: u32) {
        self.heirs[shard] = Some(node);
        self.show();
    }

    /// The shard has no owner any more.
    pub(crate) fn leave(&mut self, shard: usize) {
        let id = ShardId(u32::try_from(shard).unwrap());
        if let Some(owner) = self.owners[shard].take() {
            let store = self.catalogs[owner as usize].leave(id).unwrap();
            let _ = store.close();
            self.moves[shard] += 1;
        }
        self.show();
    }

    /// The shard has no owner, and its next term ends before any node has opened it.
    pub(crate) fn skip_term(&mut self, shard: usize) {
        self.leave(shard);
        self.moves[shard] += 1;
    }

    /// Has `node` serve the shard, opened as after a crash.
    pub(crate) fn serve(&mut self, shard: usize, node: u32) {
        self.leave(shard);
        self.open(shard, node);
        self.show();
    }

    /// Has the other node take the shard over. Its leader notices nothing, and goes on serving it.
    pub(crate) fn depose(&mut self, shard: usize) {
        let former = self.owners[shard].unwrap();
        let (catalog, view) =
            (self.catalogs[former as usize].clone(), self.catalogs[former as usize].view());
        self.moves[shard] += 1;
        self.open(shard, 1 - former);
        self.show();
        catalog.set_view(View::clone(&view));
    }

    fn open(&mut self, shard: usize, node: u32) {
        let id = ShardId(u32::try_from(shard).unwrap());
        let wal = self.wals[shard].clone();
        wal.crash(Durability::Disk);
        let Environment { meta, clock, entropy, .. } = self.environment.clone();
        let key = Key::of("term").number(id.0.into());
        let version = meta.write(Write::put(key.clone(), "")).unwrap().done().unwrap();
        let guard = Guard { key, version };
        let term = Term {
            meta: meta.clone(),
            guard: guard.clone(),
            in_sync: self.in_sync.clone(),
            reached: self.reached.clone(),
        };
        self.catalogs[node as usize].leadership.set_replicas(id, Some(Arc::new(term)));
        // As in a real cluster: what a former leader still has under way in the background must not be written.
        let meta = Arc::new(ScopedStore::new(meta, shard_key(id), Some(guard)));
        let limits = Limits { shard: id, ..Limits::default() };
        let store = Store::open(Arc::new(wal), meta, clock, entropy, limits).unwrap().0;
        self.catalogs[node as usize].serve(Arc::new(store)).unwrap();
        self.owners[shard] = Some(node);
    }
}

//! Clusters for tests: members in this process, on addresses of their own that survive a restart.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use thetis_meta::{
    Key, KeyRange, LeaseId, MetaError, MetaStore, Page, Renewal, Versioned, Watch, Write,
    WriteOutcome,
};
use thetis_net::peer::{Peers, Port, Service};
use thetis_raft::{Member, MemberId, Options};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::testing::eventually;

use crate::cables::{Cables, Socket};

/// The system's time.
pub(crate) struct Real(Instant);

impl Default for Real {
    #[expect(clippy::disallowed_methods, reason = "the tests of elections run in real time")]
    fn default() -> Real {
        Real(Instant::now())
    }
}

impl Clock for Real {
    fn wall_ms(&self) -> i64 {
        0
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Random numbers of the standard library.
pub(crate) struct Random;

impl Entropy for Random {
    fn next_u64(&self) -> u64 {
        use std::hash::{BuildHasher, RandomState};
        RandomState::new().hash_one(0)
    }
}

/// A listener on a loopback address that nobody else uses, so that a restarted member finds its port free: connections
/// begin at 127.0.0.1.
pub(crate) fn listener() -> TcpListener {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed) + (std::process::id() << 8);
    let [_, high, middle, low] = number.to_be_bytes();
    let address = Ipv4Addr::new(127, high.max(1), middle, low);
    TcpListener::bind((address, 0)).expect("the kernel has a free port")
}

/// For a member in real time over plain sockets.
pub(crate) fn options(listener: TcpListener) -> Options {
    World::default().options(listener)
}

/// What the members of a cluster live in.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) silence: Duration,
    pub(crate) cables: Cables,
}

impl Default for World {
    fn default() -> World {
        let clock = Arc::new(Real::default());
        World { clock, silence: Options::SILENCE, cables: Cables::default() }
    }
}

impl World {
    /// One in which no leader is lost, however busy the machine is.
    pub(crate) fn patient(clock: Arc<dyn Clock>) -> World {
        World { clock, silence: Duration::from_secs(60), ..World::default() }
    }

    fn options(&self, listener: TcpListener) -> Options {
        let address = listener.local_addr().expect("it is bound").to_string();
        let network = Arc::new(Socket { at: address.clone(), cables: self.cables.clone() });
        let (clock, silence) = (Arc::clone(&self.clock), self.silence);
        let incoming = Port::open(listener, &Peers::default()).unwrap().incoming(Service::Metadata);
        Options { incoming, address, network, clock, entropy: Arc::new(Random), silence }
    }
}

/// A directory in memory where there is one: what a disk does is tested elsewhere, and every write waits for it.
pub(crate) fn directory() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// A member and where it lives.
pub(crate) struct Node {
    pub(crate) member: Option<Member>,
    pub(crate) directory: TempDir,
    pub(crate) address: SocketAddr,
    world: World,
}

impl Node {
    /// The first member if there are no others, else a voter beside them.
    fn new(others: &[Node], world: &World) -> Node {
        let directory = directory();
        let listener = listener();
        let address = listener.local_addr().unwrap();
        let options = world.options(listener);
        let member = if others.is_empty() {
            Member::found(directory.path(), options).unwrap()
        } else {
            let known = others.iter().map(|node| node.address.to_string()).collect();
            let member = Member::join(directory.path(), options, known).unwrap();
            member.promote(member.status().member).unwrap();
            member
        };
        Node { member: Some(member), directory, address, world: world.clone() }
    }

    pub(crate) fn member(&self) -> &Member {
        self.member.as_ref().expect("it runs")
    }

    pub(crate) fn id(&self) -> MemberId {
        self.member().status().member
    }

    /// The member as a store that takes its directory along when it ends.
    pub(crate) fn into_store(mut self) -> Among<Member> {
        let store = self.member.take().expect("it runs");
        Among::new(store, vec![self])
    }

    pub(crate) fn stop(&mut self) {
        self.member = None;
    }

    /// Starts the stopped member on another listener.
    pub(crate) fn start_at(&mut self, listener: TcpListener, seeds: &[SocketAddr]) {
        self.address = listener.local_addr().unwrap();
        let seeds = seeds.iter().map(SocketAddr::to_string).collect();
        let member = Member::join(self.directory.path(), self.world.options(listener), seeds);
        self.member = Some(member.unwrap());
    }

    pub(crate) fn restart(&mut self) {
        self.stop();
        let options = self.world.options(TcpListener::bind(self.address).unwrap());
        self.member = Some(Member::open(self.directory.path(), options).unwrap());
    }
}

/// So many voters.
pub(crate) fn cluster(count: usize, world: &World) -> Vec<Node> {
    let mut nodes = Vec::new();
    for _ in 0..count {
        nodes.push(Node::new(&nodes, world));
    }
    // A majority makes a member a voter before that one has heard of it.
    let voters = |node: &Node| node.member().status().members.iter().filter(|it| it.votes).count();
    eventually("all to know the voters", || {
        nodes.iter().all(|it| voters(it) == count).then_some(())
    });
    nodes
}

/// Where the leader is among the nodes that run, once they agree.
pub(crate) fn leader(nodes: &[Node]) -> usize {
    eventually("a leader", || {
        let running = || nodes.iter().filter(|node| node.member.is_some());
        let named = running().next()?.member().status().leader?;
        let agreed = running().all(|node| node.member().status().leader == Some(named));
        let is_named = |node: &Node| node.member.is_some() && node.id() == named;
        if agreed { nodes.iter().position(is_named) } else { None }
    })
}

pub(crate) fn key(name: &str) -> Key {
    Key::of("k").text(name)
}

/// Writes a key, again if the leader was lost meanwhile.
pub(crate) fn put(store: &dyn MetaStore, name: &str) {
    eventually("a write", || store.write(Write::put(key(name), name.to_owned())).ok())
        .done()
        .unwrap();
}

/// Whether [`put`] has written this key.
pub(crate) fn has(store: &dyn MetaStore, name: &str) -> bool {
    let found = eventually("a read", || store.get(&key(name)).ok());
    found.inspect(|found| assert_eq!(found.value, name.as_bytes())).is_some()
}

/// A store that needs others to run.
pub(crate) struct Among<S> {
    store: S,
    /// Ends after the store.
    _others: Vec<Node>,
}

impl<S> Among<S> {
    pub(crate) fn new(store: S, others: Vec<Node>) -> Among<S> {
        Among { store, _others: others }
    }
}

impl<S: MetaStore> MetaStore for Among<S> {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.store.get(key)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        self.store.range(range, limit)
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        self.store.batch(writes)
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.store.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.store.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.store.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.store.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.store.sweep()
    }
}

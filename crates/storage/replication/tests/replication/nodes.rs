//! Three nodes of one shard in this process: real directories and sockets, and between them gates that can be cut or
//! slowed. Plays the part of metadata, too: it alone gives epochs and names the replicas.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thetis_journal::{Disk, Journal, OsDisk};
use thetis_replication::{
    FenceError, Member, Options, Peer, Reach, Refusal, ReplicaId, ReplicaService, ReplicatedDisk,
    Serving, Tcp, fence, fences_needed,
};
use thetis_types::testing::eventually;

use thetis_net::peer::{Peers, Port, Service};
use thetis_types::ShardId;

use crate::bad_sector::{BadSector, Device};

pub(crate) const SHARD: ShardId = ShardId(3);

/// What every connection to a node goes through.
pub(crate) struct Gate {
    pub(crate) address: String,
    state: Arc<GateState>,
}

#[derive(Default)]
struct GateState {
    /// Where it leads; nowhere when cut.
    target: Mutex<Option<String>>,
    open: Mutex<Vec<TcpStream>>,
    delay_us: AtomicU64,
    passed_bytes: AtomicU64,
}

impl Gate {
    fn new() -> Gate {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let state = Arc::new(GateState::default());
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for inside in listener.incoming().map_while(Result::ok) {
                let target = shared.target.lock().unwrap().clone();
                let Some(Ok(outside)) = target.map(TcpStream::connect) else { continue };
                let both = [inside.try_clone().unwrap(), outside.try_clone().unwrap()];
                shared.open.lock().unwrap().extend(both);
                for (from, to) in
                    [(inside.try_clone().unwrap(), outside.try_clone().unwrap()), (outside, inside)]
                {
                    let shared = Arc::clone(&shared);
                    std::thread::spawn(move || pass(from, to, &shared));
                }
            }
        });
        Gate { address, state }
    }

    /// Leads to `target`, or to nobody. Connections that are open are cut.
    pub(crate) fn lead(&self, target: Option<String>) {
        *self.state.target.lock().unwrap() = target;
        for stream in self.state.open.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Bytes that have passed, in both directions.
    pub(crate) fn passed_bytes(&self) -> u64 {
        self.state.passed_bytes.load(Ordering::SeqCst)
    }

    /// Holds up each piece of what passes.
    pub(crate) fn slow(&self, by: Duration) {
        self.state.delay_us.store(u64::try_from(by.as_micros()).unwrap(), Ordering::Relaxed);
    }
}

fn pass(mut from: TcpStream, mut to: TcpStream, state: &GateState) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(bytes @ 1..) = from.read(&mut buffer) {
        let delay_us = state.delay_us.load(Ordering::Relaxed);
        if delay_us > 0 {
            std::thread::sleep(Duration::from_micros(delay_us));
        }
        state.passed_bytes.fetch_add(bytes as u64, Ordering::SeqCst);
        if to.write_all(&buffer[..bytes]).is_err() {
            break;
        }
    }
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}

pub(crate) struct Node {
    pub(crate) path: PathBuf,
    pub(crate) gate: Gate,
    pub(crate) bad_sector: BadSector,
    pub(crate) lacks_room: Arc<AtomicBool>,
    pub(crate) is_clock_stopped: Arc<AtomicBool>,
    peers: Peers,
    running: Option<(Arc<ReplicaService>, Serving)>,
}

impl Node {
    fn new(number: u32, path: PathBuf) -> Node {
        let peers = Peers::default();
        peers.set_node(number);
        let mut node = Node {
            path,
            gate: Gate::new(),
            bad_sector: BadSector::default(),
            lacks_room: Arc::default(),
            is_clock_stopped: Arc::default(),
            peers,
            running: None,
        };
        node.start();
        node
    }

    pub(crate) fn start(&mut self) {
        let path = self.path.clone();
        let bad = Arc::clone(&self.bad_sector);
        let lacks_room = Arc::clone(&self.lacks_room);
        let is_clock_stopped = Arc::clone(&self.is_clock_stopped);
        let replicas = ReplicaService::new(
            move |shard| {
                let disk = OsDisk::of_replica(path.join(shard.0.to_string()))?;
                Ok(Arc::new(Device {
                    disk,
                    bad: Arc::clone(&bad),
                    lacks_room: Arc::clone(&lacks_room),
                    is_clock_stopped: Arc::clone(&is_clock_stopped),
                }) as Arc<dyn Disk>)
            },
            Arc::new(Tcp::default()),
        );
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let incoming = Port::open(listener, &self.peers).unwrap().incoming(Service::Replication);
        let serving = Tcp::serve(&replicas, incoming).unwrap();
        self.gate.lead(Some(serving.address().to_string()));
        self.running = Some((replicas, serving));
    }

    /// Ends the node's part of the process. What was handed to the system stays, as when a process is killed.
    pub(crate) fn kill(&mut self) {
        self.gate.lead(None);
        self.running = None;
    }

    /// Where it responds behind its gate.
    pub(crate) fn running_at(&self) -> String {
        self.running.as_ref().unwrap().1.address().to_string()
    }

    /// Ends all connections; they can be made again.
    pub(crate) fn cut(&self) {
        self.gate.lead(Some(self.running_at()));
    }

    /// Replaces the disk of a node that does not run.
    pub(crate) fn empty(&self) {
        assert!(self.running.is_none());
        std::fs::remove_dir_all(&self.path).unwrap();
    }

    pub(crate) fn replicas(&self) -> &Arc<ReplicaService> {
        &self.running.as_ref().unwrap().0
    }
}

/// The nodes, and what metadata knows of the shard.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) epoch: u64,
    pub(crate) members: Vec<Member>,
    /// The test has damaged a file on every replica.
    pub(crate) is_damaged: bool,
}

/// A leader and its journal.
pub(crate) struct Leader {
    pub(crate) node: usize,
    pub(crate) disk: Arc<ReplicatedDisk>,
    pub(crate) journal: Journal,
}

impl Cluster {
    pub(crate) fn new(directory: &Path) -> Cluster {
        let nodes: Vec<_> =
            (0..3).map(|node| Node::new(node, directory.join(node.to_string()))).collect();
        let mut cluster = Cluster { nodes, epoch: 0, members: Vec::new(), is_damaged: false };
        cluster.members = (0..3).map(|node| cluster.member(node)).collect();
        cluster
    }

    /// What the node says of its replica now.
    pub(crate) fn member(&self, node: usize) -> Member {
        let address = self.nodes[node].gate.address.clone();
        let (replica, _) = eventually("the node responds", || {
            fence(&Peer::new(node as u64, &address), &[], &Tcp::default(), SHARD, self.epoch)
        });
        Member { node: node as u64, id: replica, address }
    }

    /// Raises the epoch and fences the replicas of `nodes`. Returns the node that must repair its end, or
    /// else the one that goes farthest.
    pub(crate) fn fence(&mut self, nodes: &[usize]) -> usize {
        assert!(nodes.len() >= fences_needed(self.members.len()));
        self.epoch += 1;
        let found = nodes.iter().map(|node| (self.fence_one(*node), *node));
        found
            .max_by_key(|&(reach, node)| (reach.epoch, reach.position.is_none(), reach, node))
            .map(|(_, node)| node)
            .unwrap()
    }

    /// Fences one replica. A node that was just restarted may not have its directory back yet.
    fn fence_one(&self, node: usize) -> Reach {
        let member = &self.members[node];
        eventually(&format!("node {node} is fenced"), || {
            match fence(&member.peer(), &[], &Tcp::default(), SHARD, self.epoch) {
                Ok((found, reach)) => {
                    assert_eq!(found, member.id, "metadata names another replica of node {node}");
                    Ok(reach)
                }
                Err(FenceError::Refused(Refusal::Fenced { epoch })) => {
                    panic!("node {node} obeys epoch {epoch}, and {} is the last", self.epoch)
                }
                Err(error) => Err(error),
            }
        })
    }

    /// Has `node` lead the shard under the epoch of the last fence.
    pub(crate) fn own(&self, node: usize, options: thetis_journal::Options) -> Leader {
        self.own_equal(node, Vec::new(), options)
    }

    /// The same with replicas that the last leader left equal.
    pub(crate) fn own_equal(
        &self,
        node: usize,
        equal: Vec<ReplicaId>,
        options: thetis_journal::Options,
    ) -> Leader {
        let replicas = self.nodes[node].replicas();
        let disk = replicas
            .own(SHARD, self.epoch, &self.members, Options { equal, ..Default::default() })
            .unwrap();
        let (journal, recovery) = Journal::open(disk.clone(), options).unwrap();
        assert_eq!(!recovery.damage.is_empty(), self.is_damaged, "{:?}", recovery.damage);
        Leader { node, disk, journal }
    }

    pub(crate) fn take_over(
        &mut self,
        nodes: &[usize],
        options: thetis_journal::Options,
    ) -> Leader {
        let node = self.fence(nodes);
        self.own(node, options)
    }
}

impl Leader {
    /// Ends the leader as when its process is killed.
    pub(crate) fn crash(self) {}
}

impl Drop for Leader {
    /// A journal that waits for a quorum would not end.
    fn drop(&mut self) {
        self.disk.stop();
    }
}

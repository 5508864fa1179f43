//! The network between replicas. It behaves as TCP does over a bad network: packets that are lost, doubled or reordered show
//! as bytes that come late, or as a connection that ends. Different connections overtake each other freely.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::io::{self, IoSlice};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use thetis_replication::{Network, Peer, ReplicaService, SILENCE_MAX, Socket};
use thetis_types::sync::{Condvar, Mutex};
use thetis_types::{schedule, thread};

use crate::chance::{below, time_below};
use crate::disk::Line;

const SEND: Duration = Duration::from_micros(20);
const TRAVEL: Duration = Duration::from_micros(500);
/// How long a connection is tried where packets disappear.
const CONNECT_WAIT: Duration = Duration::from_secs(1);

/// How often a message is sent again where packets disappear.
const RESEND_EVERY: Duration = Duration::from_millis(200);

/// How the way from one node to another is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Way {
    #[default]
    Open,
    Slow(Duration),
    /// Nothing arrives until it is open again.
    Cut,
}

/// The network of all nodes. Its own locks are not the simulation's: nobody else runs while one is held.
#[derive(Default)]
pub(super) struct Net {
    ways: parking_lot::Mutex<BTreeMap<(u32, u32), Way>>,
    listeners: parking_lot::Mutex<BTreeMap<String, Listener>>,
    pipes: parking_lot::Mutex<Vec<Weak<Pipe>>>,
    /// For a caller and the node that it means, the node that it reaches instead.
    misled: parking_lot::Mutex<BTreeMap<(u32, u32), u32>>,
    /// Nodes that do not know their number yet, and so accept no connection.
    starting: parking_lot::Mutex<BTreeSet<u32>>,
    /// Nodes that do not give their number, like those before 0.5.0.
    pub(super) anonymous: parking_lot::Mutex<BTreeSet<u32>>,
    packets: parking_lot::Mutex<u64>,
}

/// A process, and what answers there.
type Listener = (Arc<Line>, Weak<ReplicaService>);

/// One direction of a connection.
struct Pipe {
    ends: (u32, u32),
    flow: Mutex<Flow>,
    moved: Condvar,
}

#[derive(Default)]
struct Flow {
    /// What is under way, and when it arrives. No bytes are the end.
    packets: VecDeque<(Duration, Bytes)>,
    is_broken: bool,
}

/// The network as one process sees it.
#[derive(Clone)]
pub(super) struct Port {
    pub(super) net: Arc<Net>,
    pub(super) node: u32,
    pub(super) line: Arc<Line>,
}

struct End {
    port: Port,
    incoming: Arc<Pipe>,
    outgoing: Arc<Pipe>,
    timeout: parking_lot::Mutex<Duration>,
}

impl Net {
    pub(super) fn set(&self, from: u32, to: u32, way: Way) {
        self.ways.lock().insert((from, to), way);
        self.change_pipes(|ends| ends == (from, to), |_| {});
    }

    /// Calls of `from` to `meant` reach `reached`, as after a stale answer of DNS. Their connections break.
    pub(super) fn mislead(&self, from: u32, meant: u32, reached: u32) {
        self.misled.lock().insert((from, meant), reached);
        let is_between = |ends| ends == (from, meant) || ends == (meant, from);
        self.change_pipes(is_between, |flow| flow.is_broken = true);
    }

    pub(super) fn open_all(&self) {
        self.misled.lock().clear();
        self.ways.lock().clear();
        self.change_pipes(|_| true, |_| {});
    }

    /// Breaks the connections of a node; what is under way is lost.
    pub(super) fn reset(&self, node: u32) {
        self.change_pipes(|(from, to)| from == node || to == node, |flow| flow.is_broken = true);
    }

    /// Waits while a message on a connection of its own travels from one node to another: where the way is cut, for as
    /// long as it `is_wanted`. Whether it has arrived.
    pub(super) fn carry(&self, ends: (u32, u32), is_wanted: impl Fn() -> bool) -> bool {
        thread::sleep(self.travel(ends));
        while self.way(ends) == Way::Cut && is_wanted() {
            thread::sleep(RESEND_EVERY);
        }
        self.way(ends) != Way::Cut
    }

    /// How many were sent so far.
    pub(super) fn packets(&self) -> u64 {
        *self.packets.lock()
    }

    fn travel(&self, ends: (u32, u32)) -> Duration {
        *self.packets.lock() += 1;
        match self.way(ends) {
            Way::Slow(time) => time,
            Way::Open | Way::Cut => time_below(TRAVEL),
        }
    }

    fn change_pipes(&self, is_meant: impl Fn((u32, u32)) -> bool, change: impl Fn(&mut Flow)) {
        let pipes: Vec<Arc<Pipe>> = self.pipes.lock().iter().filter_map(Weak::upgrade).collect();
        pipes.iter().filter(|pipe| is_meant(pipe.ends)).for_each(|pipe| pipe.change(&change));
    }

    fn way(&self, ends: (u32, u32)) -> Way {
        self.ways.lock().get(&ends).copied().unwrap_or_default()
    }

    fn pipe(&self, from: u32, to: u32) -> Arc<Pipe> {
        let pipe =
            Arc::new(Pipe { ends: (from, to), flow: Mutex::default(), moved: Condvar::new() });
        self.pipes.lock().push(Arc::downgrade(&pipe));
        pipe
    }
}

impl Flow {
    /// Moves the bytes that have arrived to `into`, as far as they fit. An empty packet is the end, and stays.
    fn take(&mut self, into: &mut [u8], now: Duration) -> usize {
        let mut filled = 0;
        while let Some((due, packet)) = self.packets.front_mut()
            && *due <= now
            && let count @ 1.. = packet.len().min(into.len() - filled)
        {
            packet.copy_to_slice(&mut into[filled..filled + count]);
            filled += count;
            if packet.is_empty() {
                self.packets.pop_front();
            }
        }
        filled
    }
}

impl Pipe {
    fn change(&self, change: impl FnOnce(&mut Flow)) {
        change(&mut self.flow.lock());
        self.moved.notify_all();
    }
}

fn node_at(address: &str) -> Option<u32> {
    address.split_once(':')?.0.parse().ok()
}

impl Port {
    /// Has `service` respond for as long as the process lives; returns its address.
    pub(super) fn listen(&self, number: u64, service: &Arc<ReplicaService>) -> String {
        let address = format!("{}:{number}", self.node);
        let listener = (Arc::clone(&self.line), Arc::downgrade(service));
        self.net.listeners.lock().insert(address.clone(), listener);
        self.net.starting.lock().insert(self.node);
        address
    }

    /// The address to which a call to `peer` goes.
    fn resolve(&self, peer: &Peer) -> String {
        let misled = self.net.misled.lock();
        let reached = node_at(peer.address()).and_then(|meant| misled.get(&(self.node, meant)));
        let Some(&reached) = reached else { return peer.address().to_owned() };
        let listeners = self.net.listeners.lock();
        let found =
            listeners.iter().find(|(at, (line, _))| node_at(at) == Some(reached) && !line.is_cut());
        found.map(|(at, _)| at.clone()).unwrap_or_default()
    }

    fn reach(&self, address: &str) -> io::Result<(Port, Arc<ReplicaService>)> {
        self.line.call(TRAVEL)?;
        let node = node_at(address).ok_or(io::ErrorKind::InvalidInput)?;
        if [(self.node, node), (node, self.node)].iter().any(|it| self.net.way(*it) == Way::Cut) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let listener = self.net.listeners.lock().get(address).cloned();
        let alive = listener.filter(|(line, _)| !line.is_cut());
        let found = alive.and_then(|(line, service)| Some((line, service.upgrade()?)));
        let (line, service) = found.ok_or(io::ErrorKind::ConnectionRefused)?;
        Ok((Port { net: Arc::clone(&self.net), node, line }, service))
    }

    fn end(self, incoming: Arc<Pipe>, outgoing: Arc<Pipe>) -> End {
        End { port: self, incoming, outgoing, timeout: SILENCE_MAX.into() }
    }
}

impl Network for Port {
    fn connect(&self, peer: &Peer) -> io::Result<Arc<dyn Socket>> {
        let (other, service) = self.reach(&self.resolve(peer)).inspect_err(|error| {
            if error.kind() == io::ErrorKind::TimedOut {
                thread::sleep(CONNECT_WAIT);
            }
        })?;
        if self.net.starting.lock().contains(&other.node) {
            return Err(io::Error::other("the node is starting"));
        }
        let there = self.net.pipe(self.node, other.node);
        let back = self.net.pipe(other.node, self.node);
        let name = format!("copy on {}", other.node);
        let theirs = other.end(Arc::clone(&there), Arc::clone(&back));
        thread::Builder::new().name(name).spawn(move || drop(service.answer(&theirs)))?;
        Ok(Arc::new(self.clone().end(back, there)))
    }

    fn identify(&self, node: u32) {
        self.net.starting.lock().remove(&node);
    }

    fn is_refused(&self, peer: &Peer) -> bool {
        self.reach(peer.address())
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

impl End {
    fn post(&self, packet: Bytes) {
        let travel = self.port.net.travel(self.outgoing.ends);
        self.outgoing.change(|flow| flow.packets.push_back((schedule::elapsed() + travel, packet)));
    }
}

impl Socket for End {
    fn node(&self) -> Option<u64> {
        let (_, node) = self.outgoing.ends;
        (!self.port.net.anonymous.lock().contains(&node)).then_some(node.into())
    }

    fn receive(&self, into: &mut [u8]) -> io::Result<usize> {
        let until = schedule::elapsed() + *self.timeout.lock();
        let mut flow = self.incoming.flow.lock();
        loop {
            if flow.is_broken || self.port.line.is_cut() {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            let now = schedule::elapsed();
            let is_open = self.port.net.way(self.incoming.ends) != Way::Cut;
            let next = match flow.packets.front().filter(|_| is_open) {
                Some((due, _)) if *due <= now => return Ok(flow.take(into, now)),
                Some((due, _)) => until.min(*due),
                None => until,
            };
            if now >= until {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.incoming.moved.wait_for(&mut flow, next - now);
        }
    }

    fn send(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.port.line.call(SEND)?;
        if self.incoming.flow.lock().is_broken {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let packet = parts.iter().map(|part| &**part).collect::<Vec<&[u8]>>().concat();
        let count = packet.len();
        self.post(packet.into());
        Ok(count)
    }

    /// Now and then the socket is full after any byte.
    fn try_send(&self, parts: &[IoSlice<'_>]) -> Option<usize> {
        let packet = parts.iter().map(|part| &**part).collect::<Vec<&[u8]>>().concat();
        let room = if below(8) == 0 { below(packet.len() as u64) } else { u64::MAX };
        let part = &packet[..usize::try_from(room).unwrap_or(usize::MAX).min(packet.len())];
        let sent = if part.is_empty() { 0 } else { self.send(&[IoSlice::new(part)]).unwrap_or(0) };
        (sent < packet.len()).then_some(sent)
    }

    fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        *self.timeout.lock() = timeout;
        Ok(())
    }

    fn hang_up(&self) {
        self.incoming.change(|flow| flow.is_broken = true);
        self.post(Bytes::new());
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.hang_up();
    }
}

impl fmt::Debug for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection {:?}", self.outgoing.ends)
    }
}

//! What each connection and each client sends and receives. The listener counts connections and bytes, and a session adds
//! names and requests through its [`Newcomer`](crate::Newcomer). Connections between nodes are not counted here.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::connection::ByteCounts;

/// Clients that are told apart. Further ones count without their client id.
const CLIENTS_MAX: usize = 5_000;
/// Such sums for a user and host. Further clients count only under their protocol.
const SUMS_MAX: usize = 1_000;
/// Stands for the names that these limits drop.
const OTHER: &str = "(other)";
/// Bytes that are kept of a user's name and of a client id.
const NAME_BYTES_MAX: usize = 200;
/// How long a silent client is remembered, while there is room.
const SILENCE_MAX: Duration = Duration::from_mins(15);
/// How long a connection may take to log in before it counts as a client without a user.
const NAMING_TIME_MAX: Duration = Duration::from_secs(2);

/// What a connection or a client has done in some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Connections opened, including refused ones.
    pub connects: u64,
    /// Requests sent.
    pub requests: u64,
    /// Bytes sent to the node, without the overhead of TLS.
    pub bytes_in: u64,
    /// Bytes received from it.
    pub bytes_out: u64,
}

impl Activity {
    fn combine(self, other: Activity, by: fn(u64, u64) -> u64) -> Activity {
        Activity {
            connects: by(self.connects, other.connects),
            requests: by(self.requests, other.requests),
            bytes_in: by(self.bytes_in, other.bytes_in),
            bytes_out: by(self.bytes_out, other.bytes_out),
        }
    }
}

/// What the connections of one client have in common.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Identity {
    /// The name of the listener.
    pub protocol: &'static str,
    /// `None` before the login.
    pub user: Option<Arc<str>>,
    /// What the client calls itself.
    pub client_id: Option<Arc<str>>,
    /// `None` in the sum of the clients beyond all limits.
    pub host: Option<IpAddr>,
}

/// The activity of a connection or a client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// All of it.
    pub total: Activity,
    /// The totals at the last two samples, the older first.
    sampled: [Activity; 2],
}

impl Tally {
    /// The activity within [`Snapshot::window`].
    #[must_use]
    pub fn recent(&self) -> Activity {
        self.total.combine(self.sampled[0], u64::saturating_sub)
    }

    fn sample(&mut self) {
        self.sampled = [self.sampled[1], self.total];
    }
}

/// An open connection.
#[derive(Clone, Debug)]
pub struct ConnectionUsage {
    /// Its client.
    pub identity: Identity,
    /// The client's port.
    pub port: u16,
    /// How long it has been open.
    pub age: Duration,
    /// What it has done.
    pub tally: Tally,
}

/// A client that is connected, or was a short while ago.
#[derive(Clone, Debug)]
pub struct ClientUsage {
    /// Who it is.
    pub identity: Identity,
    /// Its open connections.
    pub connections: u64,
    /// What all its connections have done, including closed ones.
    pub tally: Tally,
}

/// Connections or clients at one moment.
#[derive(Clone, Debug)]
pub struct Snapshot<T> {
    /// In no order.
    pub items: Vec<T>,
    /// The time since the sample before the last.
    pub window: Duration,
}

/// The counters of one connection. Writing them takes no lock.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    pub(crate) bytes: Arc<ByteCounts>,
    pub(crate) requests: AtomicU64,
    pub(crate) user: Name,
    pub(crate) client_id: Name,
}

/// Keeps the first name that it is given.
#[derive(Debug, Default)]
pub(crate) struct Name(OnceLock<Arc<str>>);

impl Name {
    pub(crate) fn set(&self, name: &str) {
        if !name.is_empty() {
            self.0.get_or_init(|| name[..name.floor_char_boundary(NAME_BYTES_MAX)].into());
        }
    }
}

#[derive(Debug)]
struct Open {
    protocol: &'static str,
    peer: SocketAddr,
    since: Instant,
    meter: Arc<Meter>,
    /// Its total is what has been added to the client's.
    tally: Tally,
}

impl Open {
    fn identity(&self) -> Identity {
        Identity {
            protocol: self.protocol,
            user: self.meter.user.0.get().cloned(),
            client_id: self.meter.client_id.0.get().cloned(),
            host: Some(self.peer.ip().to_canonical()),
        }
    }

    fn is_logging_in(&self, now: Instant) -> bool {
        self.meter.user.0.get().is_none() && now - self.since < NAMING_TIME_MAX
    }

    /// Adds to its client what it has done since the last call.
    fn settle(&mut self, clients: &mut Known, now: Instant) {
        let total = Activity {
            connects: 1,
            requests: self.meter.requests.load(Ordering::Relaxed),
            bytes_in: self.meter.bytes.received.load(Ordering::Relaxed),
            bytes_out: self.meter.bytes.sent.load(Ordering::Relaxed),
        };
        let before = std::mem::replace(&mut self.tally.total, total);
        if total != before {
            clients.add(self.identity(), total.combine(before, u64::saturating_sub), now);
        }
    }
}

/// The clients, each with the time of its last activity.
#[derive(Debug, Default)]
struct Known(HashMap<Identity, (Tally, Instant)>);

impl Known {
    fn add(&mut self, mut identity: Identity, activity: Activity, now: Instant) {
        if self.0.len() >= CLIENTS_MAX && !self.0.contains_key(&identity) {
            identity.client_id = Some(OTHER.into());
        }
        if self.0.len() >= CLIENTS_MAX + SUMS_MAX && !self.0.contains_key(&identity) {
            (identity.user, identity.host) = (Some(OTHER.into()), None);
        }
        let (tally, active) = self.0.entry(identity).or_insert((Tally::default(), now));
        tally.total = tally.total.combine(activity, u64::saturating_add);
        *active = now;
    }

    fn sample(&mut self, now: Instant) {
        let has_room = self.0.len() < CLIENTS_MAX;
        self.0.retain(|_, (tally, active)| {
            tally.sample();
            tally.recent() != Activity::default() || (has_room && now - *active < SILENCE_MAX)
        });
    }
}

#[derive(Debug)]
struct State {
    /// Connections so far.
    opened: u64,
    open: HashMap<u64, Open>,
    clients: Known,
    /// The times of the last two samples, the older first.
    sampled: [Instant; 2],
}

impl State {
    fn settle(&mut self) -> Instant {
        let now = Instant::now();
        for open in self.open.values_mut().filter(|it| !it.is_logging_in(now)) {
            open.settle(&mut self.clients, now);
        }
        now
    }
}

/// The connections and clients of all listeners of a node.
#[derive(Debug)]
pub struct Usage(Mutex<State>);

impl Default for Usage {
    fn default() -> Usage {
        let sampled = [Instant::now(); 2];
        Usage(Mutex::new(State {
            opened: 0,
            open: HashMap::new(),
            clients: Known::default(),
            sampled,
        }))
    }
}

impl Usage {
    /// Lists a connection until the result is dropped.
    pub(crate) fn open(self: &Arc<Self>, protocol: &'static str, peer: SocketAddr) -> Listed {
        let meter = Arc::<Meter>::default();
        let since = Instant::now();
        let open = Open { protocol, peer, since, meter: meter.clone(), tally: Tally::default() };
        let mut state = self.0.lock();
        state.opened += 1;
        let number = state.opened;
        state.open.insert(number, open);
        Listed { usage: self.clone(), number, meter }
    }

    /// Moves the window of recent activity on, and forgets silent clients. To be called every few seconds.
    pub fn sample(&self) {
        let mut state = self.0.lock();
        let now = state.settle();
        state.open.values_mut().for_each(|open| open.tally.sample());
        state.clients.sample(now);
        state.sampled = [state.sampled[1], now];
    }

    /// The open connections.
    #[must_use]
    pub fn connections(&self) -> Snapshot<ConnectionUsage> {
        let mut state = self.0.lock();
        let now = state.settle();
        let items = state.open.values().map(|open| ConnectionUsage {
            identity: open.identity(),
            port: open.peer.port(),
            age: now - open.since,
            tally: open.tally,
        });
        Snapshot { items: items.collect(), window: now - state.sampled[0] }
    }

    /// The clients that are connected or remembered.
    #[must_use]
    pub fn clients(&self) -> Snapshot<ClientUsage> {
        let mut state = self.0.lock();
        let now = state.settle();
        let known = state.clients.0.iter();
        let mut all: HashMap<_, _> =
            known.map(|(who, (tally, _))| (who.clone(), (0, *tally))).collect();
        for open in state.open.values().filter(|it| !it.is_logging_in(now)) {
            all.entry(open.identity()).or_default().0 += 1;
        }
        let client =
            |(identity, (connections, tally))| ClientUsage { identity, connections, tally };
        Snapshot { items: all.into_iter().map(client).collect(), window: now - state.sampled[0] }
    }
}

/// Takes a connection off the list when dropped. Its activity stays with its client.
pub(crate) struct Listed {
    usage: Arc<Usage>,
    number: u64,
    pub(crate) meter: Arc<Meter>,
}

impl Listed {
    /// Leaves no trace of a connection that was no client's.
    pub(crate) fn forget(self) {
        self.usage.0.lock().open.remove(&self.number);
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        let mut state = self.usage.0.lock();
        if let Some(mut open) = state.open.remove(&self.number) {
            open.settle(&mut state.clients, Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_beyond_the_limits_are_summed_and_silent_ones_make_room() {
        let usage = Arc::new(Usage::default());
        for number in 0..10_000_u32 {
            let listed = usage.open("kafka", (number.to_be_bytes(), 1).into());
            listed.meter.requests.fetch_add(2, Ordering::Relaxed);
        }
        usage.sample();
        let clients = usage.clients().items;
        assert_eq!(clients.len(), CLIENTS_MAX + SUMS_MAX + 1);
        assert_eq!(clients.iter().map(|it| it.tally.recent().requests).sum::<u64>(), 20_000);
        usage.sample();
        assert!(usage.clients().items.is_empty());
    }
}

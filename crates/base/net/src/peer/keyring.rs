//! The secrets that a node accepts now, and the secret on which each open connection relies. Owns that no connection
//! outlasts its secret. Reads no file.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::Arc;

use parking_lot::Mutex;
use thetis_types::set_of;

use super::greeting::Refusal;
use super::secret::{ConnectionId, End, Proven, Secret};
use crate::{Connection, Presence};

/// The secrets of a node; by default none. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Keyring(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The current one first.
    secrets: Vec<Secret>,
    /// A closed connection stays until its descriptor is used again, or the next change of the secrets.
    connections: HashMap<RawFd, Entry>,
}

#[derive(Debug)]
struct Entry {
    proven: Proven,
    end: End,
    socket: Presence,
    local: SocketAddr,
    peer: SocketAddr,
}

impl Entry {
    fn is_open(&self) -> bool {
        self.socket.is_open_at(self.local)
    }
}

impl State {
    /// The open connections that do not rely on the current secret.
    fn outdated(&self) -> impl Iterator<Item = &Entry> {
        let all =
            self.connections.values().filter(|it| Some(&it.proven.secret) != self.secrets.first());
        // An idle connection whose other end has closed it is never renewed.
        all.filter(|it| it.is_open() && it.socket.is_connected())
    }
}

impl Keyring {
    /// With these secrets, the current one first.
    #[must_use]
    pub fn new(secrets: Vec<Secret>) -> Keyring {
        Keyring(Arc::new(Mutex::new(State { secrets, connections: HashMap::new() })))
    }

    /// The secrets, the current one first.
    #[must_use]
    pub fn secrets(&self) -> Vec<Secret> {
        self.0.lock().secrets.clone()
    }

    /// Accepts only `secrets` from now on. Closes the connections that rely on another one, and returns their hosts.
    #[must_use]
    pub fn replace(&self, secrets: Vec<Secret>) -> BTreeSet<IpAddr> {
        let mut state = self.0.lock();
        state.connections.retain(|_, it| it.is_open());
        let mut hosts = BTreeSet::new();
        for entry in state.connections.values().filter(|it| !secrets.contains(&it.proven.secret)) {
            entry.socket.shut_down();
            hosts.insert(entry.peer.ip());
        }
        state.secrets = secrets;
        hosts
    }

    /// The hosts with a connection that does not rely on the current secret yet.
    #[must_use]
    pub fn outdated_hosts(&self) -> BTreeSet<IpAddr> {
        set_of(self.0.lock().outdated().map(|it| it.peer.ip()))
    }

    /// Those of these connections that this node has made, by the address that it called.
    pub(super) fn to_renew(&self) -> BTreeMap<SocketAddr, Vec<ConnectionId>> {
        let mut by_address = BTreeMap::<_, Vec<_>>::new();
        for entry in self.0.lock().outdated().filter(|it| it.end == End::Connecting) {
            by_address.entry(entry.peer).or_default().push(entry.proven.id);
        }
        by_address
    }

    /// Has a connection rely on `secret`, which its other end has proven since. Returns whether it does.
    pub(super) fn renew(&self, id: &ConnectionId, end: End, secret: &Secret) -> bool {
        let State { secrets, connections } = &mut *self.0.lock();
        let found = connections.values_mut().find(|it| it.proven.id == *id && it.end == end);
        let Some(entry) = found.filter(|_| secrets.contains(secret)) else { return false };
        entry.proven.secret = secret.clone();
        true
    }

    /// Follows a greeted connection, which must keep its descriptor. Fails if its secret was removed during the greeting.
    pub(super) fn register(
        &self,
        connection: &mut Connection,
        end: End,
        proven: Option<Proven>,
    ) -> io::Result<()> {
        let Some(proven) = proven else { return Ok(()) };
        let (local, peer) = (connection.socket().local_addr()?, connection.socket().peer_addr()?);
        let entry = Entry { proven, end, socket: Presence::of(connection), local, peer };
        let mut state = self.0.lock();
        if !state.secrets.contains(&entry.proven.secret) {
            return Err(Refusal::WrongSecret.into());
        }
        state.connections.insert(connection.socket().as_raw_fd(), entry);
        Ok(())
    }
}

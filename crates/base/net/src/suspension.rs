//! Disconnects all clients of a node that cannot respond to them, so that they turn to another node at once instead of
//! waiting for their timeouts. Does not decide when.

use std::collections::HashSet;

use parking_lot::Mutex;

use crate::Presence;

/// Whether a node serves clients, and the connections to close when it stops doing so.
#[derive(Debug, Default)]
pub struct Suspension(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_suspended: bool,
    connections: HashSet<Presence>,
}

/// A connection is known until this is dropped.
pub(crate) struct Registered<'a>(&'a Suspension, Presence);

impl Suspension {
    /// While it is set, all present and new connections are closed, except those of the admin API. Needs no thread of the
    /// runtime: they may all be blocked.
    pub fn set(&self, is_suspended: bool) {
        let mut state = self.0.lock();
        state.is_suspended = is_suspended;
        if is_suspended {
            state.connections.drain().for_each(Presence::disconnect);
        }
    }

    /// `None` while clients are suspended.
    pub(crate) fn register(&self, connection: Presence) -> Option<Registered<'_>> {
        let mut state = self.0.lock();
        (!state.is_suspended).then(|| {
            state.connections.insert(connection);
            Registered(self, connection)
        })
    }
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.0.0.lock().connections.remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::Connection;

    #[tokio::test]
    async fn a_client_is_disconnected_although_its_session_does_nothing() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut connection = Connection::Plain(listener.accept().await.unwrap().0);
        let (suspension, presence) = (Suspension::default(), Presence::of(&mut connection));
        let _registered = suspension.register(presence).unwrap();
        suspension.set(true);
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        assert!(suspension.register(presence).is_none());
        suspension.set(false);
        assert!(suspension.register(presence).is_some());
    }
}

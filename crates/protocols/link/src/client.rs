//! A small blocking Kafka client: what links and the commands need, and no more. It speaks to any server of the protocol.
//!
//! Owns connections by address, the routing to leaders and the one retry policy. One request is in flight at a time. In a
//! node it needs a thread of its own.

#![expect(clippy::missing_errors_doc, reason = "`ClientError` says it once")]

mod batches;
mod connection;
mod consumer;
mod error;
mod groups;
mod login_pacer;
mod member;
mod producer;
pub(crate) mod requests;
mod topics;
mod users;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use thetis_access::Mechanism;
use thetis_input::secret::Login;
use thetis_kafka::wire::{ApiKey, Call};
use thetis_net::Address;
use thetis_net::tls::ClientConfig;
use thetis_types::clock::{Clock, Entropy};
use thetis_types::retry::DoublingBackoff;

use connection::Connection;

pub use batches::NewRecord;
pub use connection::{SaslToken, TokenSource};
pub use consumer::{Consumer, ConsumerOptions, Fetched, Position, Start};
pub use error::ClientError;
pub use groups::{Group, Member, Offsets};
pub use login_pacer::LoginPacer;
pub use member::Membership;
pub use producer::{Producer, ProducerOptions, Written};
pub use topics::{NewTopic, Partition, SettingChange, Topic};
pub(crate) use topics::{RESOURCE_TOPIC, SOURCE_TOPIC};

/// Times one request is tried, the first included. With the pauses below, about seven seconds:
/// enough for a node to be restarted.
const ATTEMPTS_MAX: u32 = 10;
/// Longest pause between attempts.
const PAUSE_MS_MAX: u64 = 1_000;
const BACKOFF: DoublingBackoff = DoublingBackoff::from_millis(100, PAUSE_MS_MAX);

/// Where a client connects, and how.
#[derive(Clone)]
pub struct Target {
    /// At least one.
    pub addresses: Vec<Address>,
    /// Whether a cluster's only node is used at the address that worked. Behind a mapped port or a tunnel, the address that
    /// it advertises may lead nowhere, or to another server.
    pub keeps_address: bool,
    /// Set when the nodes are spoken to in TLS.
    pub tls: Option<Arc<ClientConfig>>,
    /// As whom, where the nodes ask.
    pub login: Option<Login>,
    /// How it logs in; without one, by whichever SCRAM works.
    pub mechanism: Option<Sasl>,
    /// With one, it logs in with tokens in place of `login`.
    pub tokens: Option<Arc<dyn TokenSource>>,
    /// With one, it logs in again before the server ends a session.
    pub clock: Option<Arc<dyn Clock>>,
    /// With one, it backs off from a broker that refuses its login.
    pub login_pacer: Option<Arc<LoginPacer>>,
    /// What the client calls itself.
    pub client_id: String,
    /// How long a server may take to answer, beyond the time a request itself allows it to wait.
    pub answer_wait: Duration,
    /// For nonces and salts.
    pub entropy: Arc<dyn Entropy>,
}

/// A way to log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sasl {
    /// Sends the password itself.
    Plain,
    /// Proves to know it.
    Scram(Mechanism),
}

impl Target {
    /// Without TLS and login.
    #[must_use]
    pub fn new(
        addresses: Vec<Address>,
        answer_wait: Duration,
        entropy: Arc<dyn Entropy>,
    ) -> Target {
        Target {
            addresses,
            keeps_address: false,
            tls: None,
            login: None,
            mechanism: None,
            tokens: None,
            clock: None,
            login_pacer: None,
            client_id: "thetis-cli".to_owned(),
            answer_wait,
            entropy,
        }
    }
}

/// Connections to the nodes of one cluster.
pub struct Client {
    target: Target,
    /// The node that is asked when any will do.
    bootstrap: Address,
    /// Where the nodes listen, by node id, as the cluster says.
    nodes: BTreeMap<i32, Address>,
    connections: BTreeMap<Address, Connection>,
    /// Times a request that is safe to repeat is tried.
    attempts_max: u32,
}

impl Client {
    /// Connects to the first address of `target` that responds, and learns what it speaks. `on_skip` gets each failure,
    /// and the address that is tried next.
    ///
    /// # Errors
    /// That of the last address: [`ClientError::Unreachable`] when nothing listens there, [`ClientError::NotKafka`] when
    /// something else does.
    pub fn connect(
        target: Target,
        on_skip: impl Fn(&ClientError, &Address),
    ) -> Result<Client, ClientError> {
        let mut client = Client::unconnected(target.addresses[0].clone(), target);
        client.reach_any(on_skip)?;
        Ok(client)
    }

    /// A client of the same cluster, which opens its own connections when it needs them.
    pub fn another(&self) -> Client {
        Client::unconnected(self.bootstrap.clone(), self.target.clone())
    }

    pub(crate) fn unconnected(bootstrap: Address, target: Target) -> Client {
        let (nodes, connections) = Default::default();
        Client { target, bootstrap, nodes, connections, attempts_max: ATTEMPTS_MAX }
    }

    /// Connects to the bootstrap node. If that is down, another of the target or of the cluster takes its place.
    fn reach_any(
        &mut self,
        on_skip: impl Fn(&ClientError, &Address),
    ) -> Result<Address, ClientError> {
        let mut tried = Vec::new();
        loop {
            let address = self.bootstrap.clone();
            let Err(error) = self.connection(&address) else { return Ok(address) };
            tried.push(address);
            let mut known = self.target.addresses.iter().chain(self.nodes.values());
            let next = known.find(|address| !tried.contains(*address));
            let Some(next) = next.filter(|_| error.is_of_one_node()) else { return Err(error) };
            on_skip(&error, next);
            self.bootstrap = next.clone();
        }
    }

    /// Asks any one node, once.
    pub(crate) fn ask<R: Call>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        let address = self.reach_any(|_, _| ())?;
        self.ask_at(&address, request, i16::MAX, Duration::ZERO)
    }

    /// Asks the node `id`, once. `version_max` is the highest version whose meaning the caller
    /// knows; `wait` is how long the request allows the server to wait.
    pub(crate) fn ask_node<R: Call>(
        &mut self,
        id: i32,
        request: &R,
        version_max: i16,
        wait: Duration,
    ) -> Result<R::Response, ClientError> {
        let address = self.nodes.get(&id).unwrap_or(&self.bootstrap).clone();
        self.ask_at(&address, request, version_max, wait)
    }

    pub(crate) fn ask_at<R: Call>(
        &mut self,
        address: &Address,
        request: &R,
        version_max: i16,
        wait: Duration,
    ) -> Result<R::Response, ClientError> {
        let answer = self.connection(address)?.call(request, version_max, wait);
        if answer.as_ref().is_err_and(ClientError::ends_connection) {
            self.connections.remove(address);
            if *address == self.bootstrap {
                self.prefer_another();
            }
        }
        answer
    }

    /// Has the next known node asked when any will do. One that has lost contact with its cluster still takes connections.
    pub(crate) fn prefer_another(&mut self) {
        let mut known = Vec::from_iter(self.target.addresses.iter().chain(self.nodes.values()));
        known.sort_unstable();
        let next = known.iter().find(|it| ***it > self.bootstrap).or(known.first());
        if let Some(next) = next {
            self.bootstrap = (*next).clone();
        }
    }

    /// Whether the node `id` knows this version of a request.
    pub(crate) fn speaks(
        &mut self,
        id: i32,
        api: ApiKey,
        version: i16,
    ) -> Result<bool, ClientError> {
        let address = self.nodes.get(&id).unwrap_or(&self.bootstrap).clone();
        Ok(self.connection(&address)?.speaks(api, version))
    }

    /// Where the nodes listen, as of the last metadata.
    pub(crate) fn nodes(&self) -> &BTreeMap<i32, Address> {
        &self.nodes
    }

    fn connection(&mut self, address: &Address) -> Result<&mut Connection, ClientError> {
        if !self.connections.contains_key(address) {
            let connection =
                Connection::open(address, &self.target).map_err(|error| match error {
                    ClientError::Unreachable { address, error, .. }
                        if address != self.bootstrap =>
                    {
                        let named_by = Some(self.bootstrap.clone());
                        ClientError::Unreachable { address, error, named_by }
                    }
                    other => other,
                })?;
            self.connections.insert(address.clone(), connection);
        }
        Ok(self.connections.get_mut(address).expect("inserted above when it was missing"))
    }

    /// Tries until it works, fails for good, or the attempts are used up. `act` must be safe to
    /// repeat: a lost answer is tried again.
    fn retrying<T>(
        &mut self,
        mut act: impl FnMut(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut backoff = BACKOFF;
        for _ in 1..self.attempts_max {
            match act(self) {
                Err(error) if error.retriable() => thread::sleep(backoff.next_pause()),
                outcome => return outcome,
            }
        }
        act(self)
    }
}

#[cfg(test)]
mod tests;

//! A small blocking Kafka client: what `topic`, `group`, `produce` and `consume` need and no more. It
//! speaks to any server of the protocol, not only to ours.
//!
//! Owns connections by address, the routing to leaders and the one retry policy. One request is in
//! flight at a time. Not for use inside a node.

mod batches;
mod connection;
mod consumer;
mod error;
mod groups;
mod member;
mod producer;
mod topics;
mod users;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use thetis_access::Mechanism;
use thetis_kafka::wire::Call;
use thetis_net::tls::ClientConfig;
use thetis_node::config::value::Address;
use thetis_node::login::Login;

use crate::output;
use connection::Connection;

pub(crate) use batches::NewRecord;
pub(crate) use consumer::{Consumer, ConsumerOptions, Fetched, Position, Start};
pub(crate) use error::ClientError;
pub(crate) use groups::{Group, Member, Offsets};
pub(crate) use member::Membership;
pub(crate) use producer::{Producer, ProducerOptions, Written};
pub(crate) use topics::{NewTopic, SettingChange, Topic};

/// Times one request is tried, the first included. With the pauses below, about seven seconds:
/// enough for a node to be restarted.
const ATTEMPTS_MAX: u32 = 10;
/// Pause before the second attempt; doubled after each.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
/// Longest pause between attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Where a client connects, and how.
#[derive(Clone)]
pub(crate) struct Target {
    /// At least one.
    pub(crate) addresses: Vec<Address>,
    /// Set when the nodes are spoken to in TLS.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// As whom, where the nodes ask.
    pub(crate) login: Option<Login>,
    /// What the client calls itself.
    pub(crate) client_id: String,
    /// How long a server may take to answer, beyond the time a request itself allows it to wait.
    pub(crate) answer_wait: Duration,
}

impl Target {
    /// Without TLS and login.
    pub(crate) fn new(addresses: Vec<Address>, answer_wait: Duration) -> Target {
        Target {
            addresses,
            tls: None,
            login: None,
            client_id: "thetis-cli".to_owned(),
            answer_wait,
        }
    }
}

/// Connections to the nodes of one cluster.
pub(crate) struct Client {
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
    /// Connects to the first address of `target` that responds, and learns what it speaks.
    ///
    /// # Errors
    /// That of the last address: [`ClientError::Unreachable`] when nothing listens there, [`ClientError::NotKafka`] when
    /// something else does.
    pub(crate) fn connect(target: Target) -> Result<Client, ClientError> {
        let mut client = Client::unconnected(target.addresses[0].clone(), target);
        client.reach_any(|error, next| output::note(&format!("thetis: {error}; trying {next}")))?;
        Ok(client)
    }

    /// A client of the same cluster, which opens its own connections when it needs them.
    pub(crate) fn another(&self) -> Client {
        Client::unconnected(self.bootstrap.clone(), self.target.clone())
    }

    fn unconnected(bootstrap: Address, target: Target) -> Client {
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
            let Some(next) = next.filter(|_| error.is_unconnected()) else { return Err(error) };
            on_skip(&error, next);
            self.bootstrap = next.clone();
        }
    }

    /// Asks any one node, once.
    fn ask<R: Call>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        let address = self.reach_any(|_, _| ())?;
        self.ask_at(&address, request, i16::MAX, Duration::ZERO)
    }

    /// Asks the node `id`, once. `version_max` is the highest version whose meaning the caller
    /// knows; `wait` is how long the request allows the server to wait.
    fn ask_node<R: Call>(
        &mut self,
        id: i32,
        request: &R,
        version_max: i16,
        wait: Duration,
    ) -> Result<R::Response, ClientError> {
        let address = self.nodes.get(&id).unwrap_or(&self.bootstrap).clone();
        self.ask_at(&address, request, version_max, wait)
    }

    fn ask_at<R: Call>(
        &mut self,
        address: &Address,
        request: &R,
        version_max: i16,
        wait: Duration,
    ) -> Result<R::Response, ClientError> {
        let answer = self.connection(address)?.call(request, version_max, wait);
        if answer.as_ref().is_err_and(ClientError::ends_connection) {
            self.connections.remove(address);
        }
        answer
    }

    fn connection(&mut self, address: &Address) -> Result<&mut Connection, ClientError> {
        if !self.connections.contains_key(address) {
            let connection = self.open(address).map_err(|error| match error {
                ClientError::Unreachable { address, error, .. } if address != self.bootstrap => {
                    let named_by = Some(self.bootstrap.clone());
                    ClientError::Unreachable { address, error, named_by }
                }
                other => other,
            })?;
            self.connections.insert(address.clone(), connection);
        }
        Ok(self.connections.get_mut(address).expect("inserted above when it was missing"))
    }

    /// Connects, as the user if there is one. Not every user has a credential for each mechanism.
    fn open(&self, address: &Address) -> Result<Connection, ClientError> {
        let open = || Connection::open(address, &self.target);
        let Some(login) = &self.target.login else { return open() };
        let log_in = |mechanism| {
            let mut connection = open()?;
            connection.log_in(login, mechanism)?;
            Ok(connection)
        };
        match log_in(Mechanism::Sha512) {
            Err(ClientError::Refused { .. }) => log_in(Mechanism::Sha256),
            done => done,
        }
    }

    /// Tries until it works, fails for good, or the attempts are used up. `act` must be safe to
    /// repeat: a lost answer is tried again.
    fn retrying<T>(
        &mut self,
        mut act: impl FnMut(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut pause = PAUSE_FIRST;
        for _ in 1..self.attempts_max {
            match act(self) {
                Err(error) if error.retriable() => {
                    thread::sleep(pause);
                    pause = (pause * 2).min(PAUSE_MAX);
                }
                outcome => return outcome,
            }
        }
        act(self)
    }
}

#[cfg(test)]
mod tests;

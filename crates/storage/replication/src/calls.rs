//! Blocking calls between nodes: one request, one response (docs/design/peer-port.md#calls). This module manages the
//! connections at both ends, but does not interpret the calls. They use the replication network, so the simulation
//! covers them.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use thetis_types::sync::{Mutex, RwLock};

use crate::network::{Network, Socket, connect_within};
use crate::peer::Peer;
use crate::service::ReplicaService;
use crate::wire::{self, DATA_BYTES_MAX, Data, Receiver, Refusal, Request, Response};

/// How long a node may take to accept a connection, and for each piece of a response.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of idle connections to one node. The other end closes them after a while.
const IDLE_MAX: usize = 4;

/// Bytes of one response.
const RESPONSE_BYTES_MAX: usize = 512 << 20;

type CallHandler = Arc<dyn Fn(Vec<u8>) -> Vec<u8> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Calls {
    handlers: RwLock<BTreeMap<u8, CallHandler>>,
    /// The idle connections.
    idle: Mutex<BTreeMap<Peer, Vec<Arc<dyn Socket>>>>,
}

/// A call that tests the network, and so gets a connection of its own.
pub struct TrialCall {
    network: Arc<dyn Network>,
    peer: Peer,
    kind: u8,
    request: Vec<u8>,
}

impl TrialCall {
    /// Whether each step takes at most `timeout`. Blocks.
    ///
    /// # Errors
    /// The node refuses the connection or the call.
    pub fn send_within(self, timeout: Duration) -> io::Result<bool> {
        let sent = connect_within(&self.network, &self.peer, timeout).and_then(|socket| {
            socket.set_timeout(timeout)?;
            exchange(&*socket, self.kind, &Data::new(self.request))
        });
        sent.map(|_| true).or_else(|error| if is_timeout(&error) { Ok(false) } else { Err(error) })
    }
}

impl ReplicaService {
    /// A call that another thread can send without keeping this service open.
    #[must_use]
    pub fn trial_call(&self, peer: Peer, kind: u8, request: Vec<u8>) -> TrialCall {
        TrialCall { network: Arc::clone(&self.network), peer, kind, request }
    }

    /// Registers `answer` as the handler for calls of this kind. It runs on the thread of each call's connection.
    pub fn answer_calls(
        &self,
        kind: u8,
        answer: impl Fn(Vec<u8>) -> Vec<u8> + Send + Sync + 'static,
    ) {
        self.calls.handlers.write().insert(kind, Arc::new(answer));
    }

    /// The response of `peer` to a `request` of at most 4 MiB. Blocks.
    ///
    /// # Errors
    /// The node cannot be reached, refuses, or takes too long.
    pub fn call(&self, peer: &Peer, kind: u8, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let request = &Data::new(request);
        let idle = self.calls.idle.lock().get_mut(peer).and_then(Vec::pop);
        let (socket, response) = match idle.map(|it| (exchange(&*it, kind, request), it)) {
            Some((Ok(response), socket)) => (socket, response),
            Some((Err(error), _)) if is_timeout(&error) => return Err(error),
            // There was no idle connection, or the other end had closed it.
            _ => {
                let socket = connect_within(&self.network, peer, TIMEOUT)?;
                socket.set_timeout(TIMEOUT)?;
                let response = exchange(&*socket, kind, request)?;
                (socket, response)
            }
        };
        let mut idle = self.calls.idle.lock();
        if !idle.contains_key(peer) {
            // It may replace a peer that is never called again. The others connect anew.
            idle.values_mut().for_each(Vec::clear);
        }
        let its = idle.entry(peer.clone()).or_default();
        if its.len() < IDLE_MAX {
            its.push(socket);
        }
        Ok(response)
    }

    /// Responds to the first call of a connection, and to all that follow.
    pub(crate) fn serve_calls(
        &self,
        mut socket: &dyn Socket,
        receiver: &mut Receiver<impl Read>,
        mut kind: u8,
        mut request: Vec<u8>,
    ) -> io::Result<()> {
        loop {
            let Some(answer) = self.calls.handlers.read().get(&kind).cloned() else {
                let refusal = Refusal::failed("the node does not accept such calls yet");
                return wire::send(&mut socket, &Response::Refused(refusal), &Data::default());
            };
            let mut response = answer(request);
            loop {
                let rest = response.split_off(response.len().min(DATA_BYTES_MAX));
                let called = Response::Called { is_last: rest.is_empty() };
                wire::send(&mut socket, &called, &Data::new(response))?;
                if rest.is_empty() {
                    break;
                }
                response = rest;
            }
            (kind, request) = match receiver.receive::<Request>()? {
                (Request::Call { kind }, data) => (kind, data.to_vec()),
                _ => return Err(io::Error::other("a connection has one purpose")),
            };
        }
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock)
}

fn exchange(mut socket: &dyn Socket, kind: u8, request: &Data) -> io::Result<Vec<u8>> {
    wire::send(&mut socket, &Request::Call { kind }, request)?;
    let mut receiver = Receiver::new(socket);
    let mut response = Vec::new();
    while response.len() <= RESPONSE_BYTES_MAX {
        match receiver.receive::<Response>()? {
            (Response::Called { is_last }, piece) => {
                response.extend_from_slice(piece);
                if is_last {
                    return Ok(response);
                }
            }
            (Response::Refused(refusal), _) => return Err(io::Error::other(refusal)),
            _ => break,
        }
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "no response to a call"))
}

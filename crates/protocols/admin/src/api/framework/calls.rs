//! Calls to other nodes, by which any node answers for the whole cluster (docs/design/peer-port.md, "The API service").
//! Owns both ends. The node that a client asks checks the rights; nodes trust each other.

use std::io;
use std::time::Duration;

use axum::body::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thetis_net::Connection;
use thetis_net::peer::{self, Endpoint, Framing, Peers, Service};
use thetis_types::set_of;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::error::{Code, Error, Outcome};
use super::page::Unanswered;
use super::routes::Routes;
use crate::{Backend, Phase};

const FRAMING: Framing = Framing::LittleEndian;
/// Bytes of a call or of its reply.
const FRAME_BYTES_MAX: usize = 256 << 20;
/// How long a node may take for a call that only reads.
const READ_WAIT_MAX: Duration = Duration::from_secs(10);
/// The same for a change.
const CHANGE_WAIT_MAX: Duration = Duration::from_secs(60);
/// How often a waiting call checks that the cluster still has its node.
const PRESENCE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Bytes of a reply whose making has left megabytes in small pieces.
const LARGE_REPLY_BYTES: usize = 1 << 20;

/// A function that runs on any node. Its name and the JSON of `A` and `R` are on the wire, so fields are only added, with
/// defaults. Calling it blocks, and needs a blocking thread of the runtime, as handlers have.
pub(crate) struct Call<A, R> {
    name: &'static str,
    run: fn(&Backend, A) -> Result<R, Error>,
    wait_max: Duration,
    changes: bool,
}

/// The replies of all nodes, by their numbers.
pub(crate) struct Replies<R> {
    pub(crate) answered: Vec<(u32, R)>,
    pub(crate) unanswered: Vec<Unanswered>,
    /// The nodes that gave no reply or do not know the call. Their reasons name them, unlike the errors of the call itself.
    pub(crate) unreached: Vec<u32>,
    /// Whether a node does not know the call.
    pub(crate) has_older: bool,
}

impl<A, R> Call<A, R> {
    /// A call that only reads.
    pub(crate) const fn new(name: &'static str, run: fn(&Backend, A) -> Result<R, Error>) -> Self {
        Call { name, run, wait_max: READ_WAIT_MAX, changes: false }
    }

    /// It changes something: it is never sent twice, and without a reply its outcome is unknown.
    pub(crate) const fn changes(self) -> Self {
        Call { changes: true, wait_max: CHANGE_WAIT_MAX, ..self }
    }

    /// It may take this long.
    pub(crate) const fn waiting(self, wait_max: Duration) -> Self {
        Call { wait_max, ..self }
    }
}

impl<A: Serialize + DeserializeOwned, R: Serialize + DeserializeOwned> Call<A, R> {
    /// Runs it on one node, which may be this one.
    pub(crate) fn on(&self, backend: &Backend, node: u32, argument: &A) -> Result<R, Error> {
        let argument = encode(argument);
        if node == backend.node_id() {
            return self.run_here(backend, &argument);
        }
        decode(&wait(self.start(backend, node, argument))?)?
    }

    /// Runs it on all nodes at once.
    pub(crate) fn on_all(&self, backend: &Backend, argument: &A) -> Replies<R> {
        self.on_all_but(backend, argument, &[])
    }

    /// The same without the nodes that were `silent` a moment ago. One that hangs is not waited for a second time.
    pub(crate) fn on_all_but(
        &self,
        backend: &Backend,
        argument: &A,
        silent: &[Unanswered],
    ) -> Replies<R> {
        let (argument, own) = (encode(argument), backend.node_id());
        let (started, unanswered) =
            start_others(backend, silent, &|node| self.start(backend, node, argument.clone()));
        let mut all = vec![(own, self.run_here(backend, &argument))];
        let mut unreached = Vec::new();
        for (node, reply) in started {
            let reply = wait(reply).inspect_err(|_| unreached.push(node));
            let place = all.len() - usize::from(node < own);
            all.insert(place, (node, reply.and_then(|it| decode(&it)?)));
        }
        let mut replies = Replies { answered: Vec::new(), unanswered, unreached, has_older: false };
        for (node, reply) in all {
            match reply {
                Ok(reply) => replies.answered.push((node, reply)),
                Err(error) => {
                    if error == unknown_call(node) {
                        replies.has_older = true;
                        replies.unreached.push(node);
                    }
                    replies.unanswered.push(Unanswered { node, why: error.error });
                }
            }
        }
        replies
    }

    fn run_here(&self, backend: &Backend, argument: &[u8]) -> Result<R, Error> {
        (self.run)(backend, decode(argument)?)
    }

    fn start(&self, backend: &Backend, node: u32, argument: Bytes) -> Started {
        let Call { name, wait_max, changes, .. } = *self;
        Outgoing { peers: backend.peers.clone(), node, name, argument, wait_max, changes }.start()
    }
}

/// A call as the node that runs it sees it.
pub(crate) trait Served: Sync {
    fn name(&self) -> &'static str;
    fn reply(&self, backend: &Backend, argument: &[u8]) -> Bytes;
}

impl<A: Serialize + DeserializeOwned, R: Serialize + DeserializeOwned> Served for Call<A, R> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn reply(&self, backend: &Backend, argument: &[u8]) -> Bytes {
        encode(&self.run_here(backend, argument))
    }
}

/// The reply of a node that does not know a call. It has no code of its own, so its wording is part of the protocol.
fn unknown_call(node: u32) -> Error {
    Error::unavailable(format!("node {node} runs an older release"))
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("the keys of the calls' maps are strings or numbers").into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(bytes).map_err(|error| {
        let why = format!("a message of another node is not understood: {error}");
        Error::new(Code::Internal, why).with_outcome(Outcome::Unknown)
    })
}

type Started = JoinHandle<Result<Bytes, Error>>;

/// Starts a call on the other nodes that are not `silent`, in the order of their numbers. Also returns those left out.
fn start_others(
    backend: &Backend,
    silent: &[Unanswered],
    start: &dyn Fn(u32) -> Started,
) -> (Vec<(u32, Started)>, Vec<Unanswered>) {
    let own = backend.node_id();
    let silent = Vec::from_iter(silent.iter().filter(|it| it.node != own).cloned());
    let is_asked = |node: &u32| *node != own && silent.iter().all(|it| it.node != *node);
    let others = set_of(backend.node_ids().into_iter().filter(is_asked));
    (others.into_iter().map(|node| (node, start(node))).collect(), silent)
}

fn wait(started: Started) -> Result<Bytes, Error> {
    Handle::current().block_on(started).map_err(Error::ended_badly)?
}

struct Outgoing {
    peers: Peers,
    node: u32,
    name: &'static str,
    argument: Bytes,
    wait_max: Duration,
    changes: bool,
}

impl Outgoing {
    fn start(self) -> Started {
        tokio::spawn(async move {
            let mut was_sent = false;
            let reply = tokio::select! {
                biased;
                reply = timeout(self.wait_max, self.exchange(&mut was_sent)) => reply,
                () = self.node_has_gone() => Ok(Err(io::ErrorKind::AddrNotAvailable.into())),
            };
            let why = match reply {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                    match self.peers.endpoint(self.node, Service::Kafka) {
                        Some(Endpoint::Released(_)) => "runs a release without this API".to_owned(),
                        _ => "is unavailable".to_owned(),
                    }
                }
                Ok(Err(error)) => format!("cannot be reached: {error}"),
                Err(_) => format!("did not respond within {:?}", self.wait_max),
            };
            let outcome =
                if was_sent && self.changes { Outcome::Unknown } else { Outcome::NotDone };
            Err(Error::unavailable(format!("node {} {why}", self.node)).with_outcome(outcome))
        })
    }

    /// Ends when the cluster misses the node. A process that hangs keeps its connections open.
    async fn node_has_gone(&self) {
        while self.peers.endpoint(self.node, Service::Api).is_some() {
            tokio::time::sleep(PRESENCE_CHECK_INTERVAL).await;
        }
    }

    async fn exchange(&self, was_sent: &mut bool) -> io::Result<Bytes> {
        let call = [self.name.as_bytes(), b"\n", &self.argument].concat();
        loop {
            let link = self.peers.connect(self.node, Service::Api).await?;
            let is_new = link.is_new;
            *was_sent = true;
            peer::count_message();
            match self.peers.exchange(link, FRAMING, &call, FRAME_BYTES_MAX).await {
                // An idle connection may lead to a process that is gone.
                Err(_) if !is_new && !self.changes => {}
                reply => return reply,
            }
        }
    }
}

/// Replies to the calls on one connection.
pub(crate) async fn serve(
    routes: &'static Routes,
    phase: Phase,
    mut connection: Connection,
    mut stop: watch::Receiver<bool>,
) -> io::Result<()> {
    loop {
        let call = tokio::select! {
            call = FRAMING.receive(&mut connection, FRAME_BYTES_MAX) => match call {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                call => call?,
            },
            () = thetis_net::told_to_stop(&mut stop) => return Ok(()),
        };
        let phase = phase.clone();
        let reply = tokio::task::spawn_blocking(move || reply(routes, &phase, &call)).await?;
        let reply = reply.unwrap_or_else(|error| encode(&Err::<(), _>(error)));
        peer::count_message();
        timeout(CHANGE_WAIT_MAX, FRAMING.send(&mut connection, &reply)).await??;
    }
}

fn reply(routes: &Routes, phase: &Phase, call: &[u8]) -> Result<Bytes, Error> {
    let backend =
        phase.backend().ok_or_else(|| Error::unavailable("the node is starting or stopping"))?;
    let (name, argument) = call.split_at(call.iter().position(|it| *it == b'\n').unwrap_or(0));
    let served = str::from_utf8(name).ok().and_then(|name| routes.calls.get(name));
    let reply = served.ok_or_else(|| unknown_call(backend.node_id()))?.reply(&backend, argument);
    if reply.len() >= LARGE_REPLY_BYTES {
        thetis_types::heap::trim();
    }
    Ok(reply)
}

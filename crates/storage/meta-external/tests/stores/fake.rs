//! A fake of Oxia's server, in memory. It shares the engine's messages, so only the real server checks their numbers.

#[allow(dead_code)]
#[path = "../../src/oxia/wire.rs"]
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use prost::Message;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The second of two shards has the keys of Thetis, until it is split.
const SHARD: i64 = 1;

type Out = UnboundedSender<Frame<Bytes>>;
type Status = (u32, &'static str);

pub(crate) struct Fake {
    pub(crate) address: String,
    pub(crate) state: Arc<Mutex<State>>,
    _runtime: Runtime,
}

#[derive(Default)]
pub(crate) struct State {
    /// Sorted by the number of slashes first.
    pub(crate) records: BTreeMap<(usize, String), wire::Record>,
    pub(crate) connections: JoinSet<()>,
    pub(crate) token: Option<&'static str>,
    /// Another server leads. This one still answers reads.
    pub(crate) successor: Option<String>,
    /// So many writes pass; the next one fails, and happens with [`State::release`].
    pub(crate) delay_after: Option<u32>,
    /// What comes before the leader's address in the assignments.
    pub(crate) scheme: &'static str,
    pub(crate) has_no_notifications: bool,
    pub(crate) sorts_naturally: bool,
    splits: i64,
    /// Keys that a split has parted from their sessions.
    unbound: BTreeSet<String>,
    delayed: Option<wire::WriteRequest>,
    next: i64,
    sessions: BTreeMap<i64, (Duration, Instant)>,
    followers: Vec<Out>,
}

impl Fake {
    pub(crate) fn start() -> Fake {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let state = Arc::new(Mutex::new(State::default()));
        let (serving, ticking) = (state.clone(), state.clone());
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let _ = socket.set_nodelay(true);
                let state = serving.clone();
                let service = service_fn(move |request| serve(state.clone(), request));
                let connection = Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(socket), service);
                serving.lock().connections.spawn(async { drop(connection.await) });
            }
        });
        runtime.spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(100)).await;
                let mut state = ticking.lock();
                for (id, (ttl, renewed)) in state.sessions.clone() {
                    if renewed.elapsed() > ttl {
                        state.close(id).unwrap();
                    }
                }
            }
        });
        Fake { address, state, _runtime: runtime }
    }
}

async fn serve(
    state: Arc<Mutex<State>>,
    request: Request<Incoming>,
) -> hyper::Result<Response<impl Body<Data = Bytes, Error = Infallible>>> {
    let (head, body) = request.into_parts();
    let message = body.collect().await?.to_bytes().split_off(5);
    let (out, mut frames) = unbounded_channel();
    let frames = futures_util::stream::poll_fn(move |context| {
        frames.poll_recv(context).map(|it| it.map(Ok))
    });
    let mut response = Response::new(StreamBody::new(frames));
    let mut state = state.lock();
    let shown =
        head.headers.get("authorization").and_then(|it| it.to_str().ok()?.strip_prefix("Bearer "));
    let answered = if shown == state.token {
        state.answer(&head.uri, message, &out)
    } else {
        Err((16, "bad token"))
    };
    let (code, words) = answered.err().unwrap_or_default();
    let mut status = HeaderMap::new();
    status.insert("grpc-status", code.into());
    status.insert("grpc-message", words.parse().unwrap());
    if code != 0 {
        *response.headers_mut() = status;
    } else if head.uri.path() != wire::NOTIFICATIONS {
        let _ = out.send(Frame::trailers(status));
    }
    Ok(response)
}

fn send(out: &Out, message: &impl Message) {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    let _ = out.send(Frame::data([&[0][..], &length, &message.encode_to_vec()].concat().into()));
}

pub(crate) fn sorted(key: &str) -> (usize, String) {
    (key.matches('/').count(), key.to_owned())
}

fn status(status: i32) -> wire::Record {
    wire::Record { status, ..Default::default() }
}

impl State {
    fn answer(&mut self, uri: &hyper::Uri, message: Bytes, out: &Out) -> Result<(), Status> {
        match uri.path() {
            wire::ASSIGNMENTS => send(out, &self.assignments(uri)),
            // Every other request begins with its shard.
            _ if wire::Follow::decode(message.clone()).unwrap().shard != SHARD + self.splits => {
                return Err((5, "no shard"));
            }
            wire::READ => {
                for get in wire::ReadRequest::decode(message).unwrap().gets {
                    let record = self
                        .records
                        .get(&sorted(&get.key))
                        .cloned()
                        .unwrap_or(status(wire::NO_KEY));
                    send(out, &wire::Records { records: vec![record] });
                }
            }
            wire::SCAN => {
                let scan = wire::ScanRequest::decode(message).unwrap();
                if self.sorts_naturally && scan.start > scan.end {
                    return Ok(());
                }
                let found = self.records.range(sorted(&scan.start)..sorted(&scan.end));
                for records in Vec::from_iter(found.map(|(_, it)| it.clone())).chunks(20) {
                    send(out, &wire::Records { records: records.to_vec() });
                }
            }
            _ if self.successor.is_some() => return Err((10, "not the leader")),
            wire::WRITE => {
                let request = wire::WriteRequest::decode(message).unwrap();
                if self.delay_after.take_if(|left| *left == 0).is_some() {
                    self.delayed = Some(request);
                    return Err((14, "no quorum yet"));
                }
                self.delay_after = self.delay_after.map(|left| left - 1);
                send(out, &self.write(request));
            }
            wire::NOTIFICATIONS if self.has_no_notifications => {
                return Err((9, wire::NO_NOTIFICATIONS));
            }
            wire::NOTIFICATIONS => {
                send(out, &());
                self.followers.push(out.clone());
            }
            wire::CREATE_SESSION => {
                let ms @ 2000..=300_000 = wire::CreateSession::decode(message).unwrap().timeout_ms
                else {
                    return Err((3, "bad timeout"));
                };
                self.next += 1;
                self.sessions.insert(self.next, (Duration::from_millis(ms.into()), Instant::now()));
                send(out, &wire::Created { id: self.next });
            }
            wire::KEEP_ALIVE => {
                let id = wire::Session::decode(message).unwrap().id;
                self.sessions.get_mut(&id).ok_or((5, wire::NO_SESSION))?.1 = Instant::now();
                send(out, &());
            }
            wire::CLOSE_SESSION => {
                send(out, &self.close(wire::Session::decode(message).unwrap().id)?)
            }
            _ => return Err((12, "no such call")),
        }
        Ok(())
    }

    fn assignments(&self, uri: &hyper::Uri) -> wire::Assignments {
        let leader = self.successor.clone().unwrap_or(uri.authority().unwrap().to_string());
        let shard = |shard, min, max| wire::Shard {
            shard,
            leader: format!("{}{leader}", self.scheme),
            hashes: Some(wire::Hashes { min, max }),
        };
        let shards = Some(wire::Shards {
            shards: vec![shard(0, 0, u32::MAX / 2), shard(SHARD + self.splits, 1 << 31, u32::MAX)],
        });
        wire::Assignments {
            namespaces: vec![wire::Namespace { name: "default".to_owned(), shards }],
        }
    }

    /// The keys go to a new shard, and lose the links from their sessions.
    pub(crate) fn split(&mut self) {
        self.splits += 1;
        self.unbound = self.records.values().map(|it| it.key.clone()).collect();
        self.followers.clear();
    }

    pub(crate) fn release(&mut self) {
        let request = self.delayed.take().unwrap();
        self.write(request);
    }

    fn conflicts(&self, key: &str, expected: Option<i64>) -> bool {
        let stamp =
            self.records.get(&sorted(key)).and_then(wire::Record::done).unwrap_or(wire::ABSENT);
        expected.is_some_and(|expected| expected != stamp)
    }

    fn write(&mut self, request: wire::WriteRequest) -> wire::WriteResponse {
        let (mut answer, mut changed) = (wire::WriteResponse::default(), BTreeMap::new());
        for wire::Put { key, value, expected, session, .. } in request.puts {
            answer.puts.push(if self.conflicts(&key, expected) {
                status(wire::OTHER_STAMP)
            } else if session.is_some_and(|id| !self.sessions.contains_key(&id)) {
                status(wire::SESSION_ENDED)
            } else {
                let done = wire::Record {
                    stamp: Some(wire::Stamp { id: self.next, changes: 0, session }),
                    ..status(wire::OK)
                };
                self.next += 1;
                self.unbound.remove(&key);
                changed.insert(key.clone(), done.done());
                self.records.insert(sorted(&key), wire::Record { key, value, ..done.clone() });
                done
            });
        }
        for wire::Delete { key, expected, .. } in request.deletes {
            answer.deletes.push(status(if self.conflicts(&key, expected) {
                wire::OTHER_STAMP
            } else if self.records.remove(&sorted(&key)).is_some() {
                changed.insert(key, None);
                wire::OK
            } else {
                wire::NO_KEY
            }));
        }
        let entry = |(key, stamp)| wire::Entry { key, change: Some(wire::Changed { stamp }) };
        let news = wire::Notifications { entries: changed.into_iter().map(entry).collect() };
        self.followers.iter().for_each(|follower| send(follower, &news));
        answer
    }

    fn close(&mut self, id: i64) -> Result<(), Status> {
        self.sessions.remove(&id).ok_or((5, wire::NO_SESSION))?;
        let bound =
            self.records.values().filter(|it| it.stamp.as_ref().unwrap().session == Some(id));
        let bound = bound.filter(|it| !self.unbound.contains(&it.key));
        let deletes =
            bound.map(|it| wire::Delete { key: it.key.clone(), ..Default::default() }).collect();
        self.write(wire::WriteRequest { deletes, ..Default::default() });
        Ok(())
    }
}

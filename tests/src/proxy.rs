//! A proxy before one HTTP/1.1 server: counts its requests, and is slow, away or forgetful when told.
//! Knows just enough of HTTP to tell where a request and an answer begin.
//!
//! Of the requests that change something it lets one at a time through to each path. The S3 server of
//! the tests looks whether an object exists and then writes it: of two conditional creations at the same
//! moment both would succeed, where S3 lets one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::server::free_address;

/// Bytes that are passed on at once.
const PIECE_BYTES: usize = 64 * 1024;
/// What a request begins with. Other bytes belong to the one before.
const METHODS: [&str; 5] = ["DELETE", "GET", "HEAD", "POST", "PUT"];

/// A running proxy. Dropping it ends its connections.
#[derive(Debug)]
pub struct Proxy {
    address: String,
    shared: Arc<Shared>,
    listener: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    server: String,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    is_wanted: bool,
    is_listening: bool,
    is_over: bool,
    latency: Duration,
    /// Methods, each for one answer that is to be lost.
    to_lose: Vec<String>,
    requests: BTreeMap<String, u64>,
    /// Paths that a request without an answer is changing.
    changing: BTreeSet<String>,
    /// Both ends of every connection.
    connections: Vec<TcpStream>,
}

impl Proxy {
    /// A proxy before the server at `server`, `host:port`.
    ///
    /// # Panics
    /// When it cannot listen.
    #[must_use]
    pub fn start(server: &str) -> Proxy {
        let address = free_address();
        let state = Mutex::new(State::default());
        let shared = Arc::new(Shared { server: server.to_owned(), state, changed: Condvar::new() });
        let (place, listening) = (address.clone(), Arc::clone(&shared));
        let listener = Some(std::thread::spawn(move || listen(&place, &listening)));
        let proxy = Proxy { address, shared, listener };
        proxy.set_away(false);
        proxy
    }

    /// `host:port` for clients.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// How long each answer is held back from here on.
    pub fn set_latency(&self, latency: Duration) {
        self.shared.state().latency = latency;
    }

    /// Loses the answers to the next `count` requests with `method`: the server has carried them out, and
    /// the client finds its connection ended.
    pub fn lose_answers(&self, method: &str, count: usize) {
        self.shared.state().to_lose.extend(std::iter::repeat_n(method.to_owned(), count));
    }

    /// Ends all connections and refuses new ones, or takes them again. It is so when this returns.
    pub fn set_away(&self, is_away: bool) {
        let mut state = self.shared.state();
        state.is_wanted = !is_away;
        self.shared.changed.notify_all();
        if is_away {
            for connection in state.connections.drain(..) {
                // One that has ended already has nothing to end.
                let _ignored = connection.shutdown(Shutdown::Both);
            }
        }
        while state.is_listening == is_away {
            drop(state);
            // Wakes a listener that waits for a connection.
            let _ignored = is_away.then(|| TcpStream::connect(&self.address));
            state = self.shared.state();
            if state.is_listening == is_away {
                let waited = self.shared.changed.wait_timeout(state, Duration::from_millis(100));
                state = waited.expect("no thread of the proxy panics").0;
            }
        }
    }

    /// The requests so far, by method.
    #[must_use]
    pub fn requests(&self) -> BTreeMap<String, u64> {
        self.shared.state().requests.clone()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.state().is_over = true;
        self.set_away(true);
        if let Some(listener) = self.listener.take() {
            listener.join().expect("the listener ends");
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread of the proxy panics")
    }

    fn tell(&self, is_listening: bool) {
        self.state().is_listening = is_listening;
        self.changed.notify_all();
    }
}

/// A request whose answer has not begun.
#[derive(Debug)]
struct PendingRequest {
    method: String,
    path: String,
}

/// Listens while the proxy is wanted.
fn listen(address: &str, shared: &Arc<Shared>) {
    loop {
        let mut state = shared.state();
        while !state.is_wanted {
            if state.is_over {
                return;
            }
            state = shared.changed.wait(state).expect("no thread of the proxy panics");
        }
        drop(state);
        let listener = TcpListener::bind(address).expect("the port is free again");
        shared.tell(true);
        for client in listener.incoming().map_while(Result::ok) {
            if !shared.state().is_wanted {
                break;
            }
            // A server that is not there ends the connection of its client.
            if let Ok(server) = TcpStream::connect(&shared.server) {
                connect(&client, &server, shared);
            }
        }
        drop(listener);
        shared.tell(false);
    }
}

/// Passes bytes between both ends, each way on a thread of its own, until one of them ends.
fn connect(client: &TcpStream, server: &TcpStream, shared: &Arc<Shared>) {
    let clone = |stream: &TcpStream| stream.try_clone().expect("a socket can be cloned");
    for stream in [client, server] {
        stream.set_nodelay(true).expect("a new socket has options");
    }
    let mut state = shared.state();
    state.connections.retain(|connection| connection.peer_addr().is_ok());
    state.connections.extend([clone(client), clone(server)]);
    drop(state);
    let asked = Arc::new(Mutex::new(None));
    let requests = (clone(client), clone(server), Arc::clone(&asked), Arc::clone(shared));
    std::thread::spawn(move || {
        let (client, server, asked, shared) = requests;
        pass_requests(&client, &server, &asked, &shared);
        end(&asked, &shared);
        // One that has ended already has nothing to end.
        let _ignored = server.shutdown(Shutdown::Both);
    });
    let answers = (clone(server), clone(client), asked, Arc::clone(shared));
    std::thread::spawn(move || {
        let (server, client, asked, shared) = answers;
        pass_answers(&server, &client, &asked, &shared);
        end(&asked, &shared);
        let _ignored = server.shutdown(Shutdown::Both);
        // Only this way: a client that still sends would be reset, and lose an answer that it has.
        let _ignored = client.shutdown(Shutdown::Write);
    });
}

/// Copies what the client sends until it ends.
fn pass_requests(
    mut client: &TcpStream,
    mut server: &TcpStream,
    asked: &Mutex<Option<PendingRequest>>,
    shared: &Shared,
) {
    let mut buffer = vec![0; PIECE_BYTES];
    while let Ok(bytes @ 1..) = client.read(&mut buffer) {
        note_request(&buffer[..bytes], asked, shared);
        // A server may answer and end without having read everything; then the rest is for nobody.
        let _ignored = server.write_all(&buffer[..bytes]);
    }
}

/// Copies what the server sends until it ends or an answer is to be lost.
fn pass_answers(
    mut server: &TcpStream,
    mut client: &TcpStream,
    asked: &Mutex<Option<PendingRequest>>,
    shared: &Shared,
) {
    let mut buffer = vec![0; PIECE_BYTES];
    while let Ok(bytes @ 1..) = server.read(&mut buffer) {
        let mut piece = buffer[..bytes].to_vec();
        if let Some(method) = end(asked, shared) {
            if !begin_answer(&method, shared) {
                return;
            }
            // The server ends the connection when it refuses what it has not read, and does not say so:
            // the next request on it would be lost.
            let line = piece.iter().position(|byte| *byte == b'\n');
            if let Some(line) = line.filter(|_| piece.starts_with(b"HTTP/1.1 4")) {
                piece.splice(line + 1..line + 1, *b"connection: close\r\n");
            }
        }
        if client.write_all(&piece).is_err() {
            return;
        }
    }
}

/// Counts a request where one begins, and holds it back while another changes the same path.
fn note_request(piece: &[u8], asked: &Mutex<Option<PendingRequest>>, shared: &Shared) {
    let mut asked = asked.lock().expect("no thread of the proxy panics");
    let line =
        String::from_utf8_lossy(piece.split(|byte| *byte == b'\r').next().unwrap_or_default());
    let mut words = line.split([' ', '?']);
    let method = words.next().filter(|word| METHODS.contains(word));
    let (None, Some(method), Some(path)) = (&*asked, method, words.next()) else { return };
    let mut state = shared.state();
    *state.requests.entry(method.to_owned()).or_default() += 1;
    if !matches!(method, "GET" | "HEAD") {
        while !state.changing.insert(path.to_owned()) {
            state = shared.changed.wait(state).expect("no thread of the proxy panics");
        }
    }
    *asked = Some(PendingRequest { method: method.to_owned(), path: path.to_owned() });
}

/// Ends the wait for an answer, if there is one, and tells to which method.
fn end(asked: &Mutex<Option<PendingRequest>>, shared: &Shared) -> Option<String> {
    let PendingRequest { method, path } =
        asked.lock().expect("no thread of the proxy panics").take()?;
    if !matches!(method.as_str(), "GET" | "HEAD") {
        shared.state().changing.remove(&path);
        shared.changed.notify_all();
    }
    Some(method)
}

/// Holds an answer back for the latency; whether it may pass at all.
fn begin_answer(method: &str, shared: &Shared) -> bool {
    let mut state = shared.state();
    if let Some(lost) = state.to_lose.iter().position(|to_lose| to_lose == method) {
        state.to_lose.remove(lost);
        return false;
    }
    let latency = state.latency;
    drop(state);
    std::thread::sleep(latency);
    true
}

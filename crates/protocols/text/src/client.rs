//! A blocking client of the text protocol: one connection, one request at a time. It never retries; its
//! errors say whether the request may have taken effect.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use thetis_text::client::{Client, Error};
//! use thetis_text::command::From;
//!
//! # fn main() -> Result<(), Error> {
//! let mut client = Client::connect("localhost", 9091, None)?;
//! client.register("orders", None)?;
//! client.put("orders", "one order")?;
//! let written = client.append("orders", &["any bytes\0", "and more"])?;
//! if let Some(records) = client.read("orders", &From::At(written.start), Duration::ZERO)? {
//!     assert_eq!(records.values.len(), 2);
//! }
//! while let Some(record) = client.get("orders")? {
//!     println!("{}", String::from_utf8_lossy(&record));
//! }
//! # Ok(())
//! # }
//! ```

use std::io::{self, Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use thetis_net::Socket;
use thetis_net::tls::ClientConfig;
use thetis_types::{Durability, ErrorKind, Offset, OffsetRange, Outcome};

use crate::command::From;
use crate::error;
use crate::reply::{Records, records};
use crate::wire::{LENGTH_BYTES, REQUEST_BYTES_MAX, frame};

/// Bytes read at a time, so that memory follows what arrives and not what is announced.
const READ_BYTES: u64 = 1 << 20;

/// How long a server may take to answer the greeting. One of another protocol may wait for more.
const GREETING_WAIT: Duration = Duration::from_secs(30);

/// What the first version puts before the error of a PUT.
const PUT_FAILED: &str = "forward append failed: ";

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No server accepts connections at the address.
    #[error("no server at {host}:{port}: {error}")]
    Unreachable {
        /// The host.
        host: String,
        /// The port.
        port: u16,
        /// The system's error.
        error: io::Error,
    },
    /// Not sent, because the request is invalid.
    #[error("not sent: {fault}")]
    Unsent {
        /// What is wrong.
        fault: String,
    },
    /// The server answered with an error.
    #[error("the server responded: ERR {0}")]
    Refused(Refusal),
    /// The connection broke or timed out before the answer.
    #[error("the connection broke before the reply: {0}")]
    Broken(io::Error),
    /// The connection broke during an earlier request: connect again.
    #[error("the connection broke earlier; connect again")]
    Gone,
    /// The answer does not fit the request.
    #[error("the server sent {answer:?}, which is not a response to {command}")]
    Strange {
        /// The request's first word.
        command: String,
        /// The beginning of the answer.
        answer: String,
    },
}

impl Error {
    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Unreachable { .. } | Error::Broken(_) | Error::Gone => ErrorKind::Unavailable,
            Error::Unsent { .. } => ErrorKind::Invalid,
            Error::Refused(refusal) => refusal.kind(),
            Error::Strange { .. } => ErrorKind::Internal,
        }
    }

    /// Whether the request took effect (invariant CERTAIN).
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::Unreachable { .. } | Error::Unsent { .. } | Error::Gone => Outcome::NotCommitted,
            Error::Refused(refusal) => refusal.outcome(),
            Error::Broken(_) | Error::Strange { .. } => Outcome::MayHaveCommitted,
        }
    }
}

/// An error that the server answered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// The text after `ERR `.
    pub text: String,
}

impl Refusal {
    /// Reads an answer that begins with `ERR `.
    #[must_use]
    pub fn of(answer: &[u8]) -> Option<Refusal> {
        let text = answer.strip_prefix(b"ERR ")?;
        Some(Refusal { text: String::from_utf8_lossy(text).into_owned() })
    }

    /// The word that programs may act on, if it has one. Texts of the first version have none.
    fn word(&self) -> &str {
        let text = self.text.strip_prefix(PUT_FAILED).unwrap_or(&self.text);
        text.split(' ').next().unwrap_or_default()
    }

    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match (self.word(), error::kind(self.word())) {
            (_, Some(kind)) => kind,
            ("uncertain", None) => ErrorKind::Unavailable,
            (_, None) if self.text.starts_with("unknown topic ") => ErrorKind::NotFound,
            (_, None) => ErrorKind::Invalid,
        }
    }

    /// Whether the request took effect (invariant CERTAIN). If another server gives an unknown reason for a failed PUT,
    /// it may have.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        let is_put_without_word =
            self.text.starts_with(PUT_FAILED) && error::kind(self.word()).is_none();
        if self.word() == "uncertain" || is_put_without_word {
            Outcome::MayHaveCommitted
        } else {
            Outcome::NotCommitted
        }
    }
}

/// A connection to a server. Each call blocks until its answer arrives. After [`Error::Broken`] the connection
/// is unusable; after any other error it can still be used.
#[derive(Debug)]
pub struct Client {
    /// Nothing once it broke: a late answer must never be taken for the next request's.
    socket: Option<Socket>,
    following: FollowState,
}

/// Which frames of a FOLLOW are still to come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FollowState {
    Ended,
    Running,
    /// Only the `END` that follows an error.
    Failed,
}

impl Client {
    /// Connects, with TLS if `tls` is given (see [`thetis_net::tls::client`]). Then requests may have up to
    /// [`REQUEST_BYTES_MAX`]; a Walrus node keeps its own limit. Write an IPv6 address without brackets.
    ///
    /// # Errors
    /// No server accepts connections, TLS fails, the server requires TLS, or it does not answer.
    pub fn connect(
        host: &str,
        port: u16,
        tls: Option<&Arc<ClientConfig>>,
    ) -> Result<Client, Error> {
        let mut client = Client::connect_within(host, port, tls, GREETING_WAIT)?;
        client.set_wait(None)?;
        Ok(client)
    }

    /// Like [`Client::connect`], and no answer is waited for longer than `wait`, from the first one on
    /// (see [`Client::set_wait`]).
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub fn connect_within(
        host: &str,
        port: u16,
        tls: Option<&Arc<ClientConfig>>,
        wait: Duration,
    ) -> Result<Client, Error> {
        let unreachable = |error| Error::Unreachable { host: host.to_owned(), port, error };
        let socket = Socket::connect(host, port, tls).map_err(unreachable)?;
        let mut client = Client { socket: Some(socket), following: FollowState::Ended };
        client.set_wait(Some(wait))?;
        match Refusal::of(&client.ask(b"HELLO")?) {
            Some(refusal) if refusal.word() == "unauthenticated" => Err(Error::Refused(refusal)),
            _ => Ok(client),
        }
    }

    /// Sets how long each call waits for its answer; without a limit by default. A call that exceeds it fails with
    /// [`Error::Broken`].
    ///
    /// # Errors
    /// The connection broke earlier, or `wait` is zero.
    pub fn set_wait(&mut self, wait: Option<Duration>) -> Result<(), Error> {
        let socket = self.socket.as_ref().ok_or(Error::Gone)?;
        let set = socket.set_timeouts(wait, wait);
        set.map_err(|error| Error::Unsent { fault: error.to_string() })
    }

    /// Sends the body of any request and returns the body of the answer, also if it is an error.
    ///
    /// # Errors
    /// [`Error::Unsent`] if the body is empty or exceeds [`REQUEST_BYTES_MAX`]. Otherwise the connection broke, and
    /// the request may have taken effect.
    pub fn ask(&mut self, body: &[u8]) -> Result<Bytes, Error> {
        if body.is_empty() || body.len() > REQUEST_BYTES_MAX {
            let fault = format!(
                "a request has 1 to {REQUEST_BYTES_MAX} bytes, and this one {}",
                body.len()
            );
            return Err(Error::Unsent { fault });
        }
        if self.following == FollowState::Failed {
            self.receive()?;
        }
        self.on_socket(|socket| socket.write_all(&frame(body)).and_then(|()| socket.flush()))?;
        let answer = self.receive()?;
        if body.starts_with(b"FOLLOW ") && answer.starts_with(b"OK") {
            self.following = FollowState::Running;
        }
        Ok(answer)
    }

    /// Waits for an answer without sending a request, for FOLLOW. Until its `END` or an error has been received, all calls
    /// but this and [`Client::ask`] fail with [`Error::Unsent`]. The next request discards the `END` that follows an error.
    ///
    /// # Errors
    /// The connection broke.
    pub fn receive(&mut self) -> Result<Bytes, Error> {
        let answer = self.on_socket(receive)?;
        if answer.starts_with(b"END") {
            self.following = FollowState::Ended;
        } else if answer.starts_with(b"ERR ") && self.following == FollowState::Running {
            self.following = FollowState::Failed;
        }
        Ok(answer)
    }

    /// Sends the token, if the server requires one.
    ///
    /// # Errors
    /// The token is wrong, or the connection broke.
    pub fn authenticate(&mut self, token: &str) -> Result<(), Error> {
        self.done(&format!("AUTH {}", word("a token", token)?))
    }

    /// Proves to be a user.
    ///
    /// # Errors
    /// User or password is wrong, or the connection broke.
    pub fn log_in(&mut self, user: &str, password: &str) -> Result<(), Error> {
        if password.trim() != password || password.contains(char::is_control) {
            let fault = "a password here is a line without spaces at its ends".to_owned();
            return Err(Error::Unsent { fault });
        }
        self.done(&format!("AUTH {} {password}", word("a user", user)?))
    }

    /// Creates a topic unless it exists. `None` uses the server's default durability.
    ///
    /// # Errors
    /// The topic exists with another durability, or the connection broke.
    pub fn register(&mut self, topic: &str, durability: Option<Durability>) -> Result<(), Error> {
        let level = durability.map_or_else(String::new, |level| format!(" durability={level}"));
        self.done(&format!("REGISTER {}{level}", word("a topic", topic)?))
    }

    /// Appends one record of text and waits until it is durable. The server removes white space at its end.
    ///
    /// # Errors
    /// The topic is unknown or refuses the record, or the connection broke.
    pub fn put(&mut self, topic: &str, text: &str) -> Result<(), Error> {
        self.done(&format!("PUT {} {text}", word("a topic", topic)?))
    }

    /// Takes the next record from the topic's shared queue; `None` if it is empty. The server counts a record as
    /// delivered once the answer is written, so one may be lost with [`Error::Broken`].
    ///
    /// # Errors
    /// The topic is unknown, or the connection broke.
    pub fn get(&mut self, topic: &str) -> Result<Option<Bytes>, Error> {
        let request = format!("GET {}", word("a topic", topic)?);
        let answer = self.answer(request.as_bytes())?;
        match &answer[..] {
            b"EMPTY" => Ok(None),
            [b'O', b'K', b' ', ..] => Ok(Some(answer.slice(3..))),
            _ => Err(strange(&request, &answer)),
        }
    }

    /// Returns the topic's state.
    ///
    /// # Errors
    /// The topic is unknown, or the connection broke.
    pub fn state(&mut self, topic: &str) -> Result<Value, Error> {
        self.json(&format!("STATE {}", word("a topic", topic)?))
    }

    /// Returns the node's state.
    ///
    /// # Errors
    /// The connection broke.
    pub fn metrics(&mut self) -> Result<Value, Error> {
        self.json("METRICS")
    }

    /// Appends records of any bytes. All of them become readable or none.
    ///
    /// # Errors
    /// The topic is unknown or sealed, there are no records or too many, or the connection broke.
    pub fn append(
        &mut self,
        topic: &str,
        values: &[impl AsRef<[u8]>],
    ) -> Result<OffsetRange, Error> {
        let mut body = format!("APPEND {}", word("a topic", topic)?).into_bytes();
        for value in values {
            body.extend_from_slice(format!(" {}", value.as_ref().len()).as_bytes());
        }
        body.push(b'\n');
        values.iter().for_each(|value| body.extend_from_slice(value.as_ref()));
        let answer = self.answer(&body)?;
        let text = std::str::from_utf8(&answer).ok().and_then(|text| text.strip_prefix("OK "));
        let mut offsets = text.into_iter().flat_map(|text| text.split(' ').map(str::parse));
        match (offsets.next(), offsets.next()) {
            (Some(Ok(start)), Some(Ok(end))) if start <= end => {
                Ok(OffsetRange { start: Offset(start), end: Offset(end) })
            }
            _ => Err(strange("APPEND", &answer)),
        }
    }

    /// Returns the next records from a position on, or `None` if there are none within `wait` (at most 30 s).
    ///
    /// # Errors
    /// The topic or the cursor is unknown, the records are trimmed, or the connection broke.
    pub fn read(
        &mut self,
        topic: &str,
        from: &From,
        wait: Duration,
    ) -> Result<Option<Records>, Error> {
        let place = match from {
            From::Start => "start".to_owned(),
            From::End => "end".to_owned(),
            From::At(offset) => offset.0.to_string(),
            From::Cursor(name) => format!("@{}", word("a cursor", name)?),
        };
        let topic = word("a topic", topic)?;
        let request = format!("READ {topic} {place} wait={}", wait.as_millis());
        let answer = self.answer(request.as_bytes())?;
        if answer.starts_with(b"EMPTY") {
            return Ok(None);
        }
        records(&answer).map(Some).ok_or_else(|| strange(&request, &answer))
    }

    /// Returns the position of a cursor, and creates it at the topic's start if it does not exist.
    ///
    /// # Errors
    /// The topic is unknown, there are too many cursors, or the connection broke.
    pub fn cursor(&mut self, topic: &str, name: &str) -> Result<Offset, Error> {
        self.offset(&format!("CURSOR {} {}", word("a topic", topic)?, word("a cursor", name)?))
    }

    /// Moves a cursor forward to `offset`, durably, and returns its position. It never moves back.
    ///
    /// # Errors
    /// The topic or the cursor is unknown, `offset` is past the end, or the connection broke.
    pub fn acknowledge(
        &mut self,
        topic: &str,
        name: &str,
        offset: Offset,
    ) -> Result<Offset, Error> {
        let (topic, name) = (word("a topic", topic)?, word("a cursor", name)?);
        self.offset(&format!("ACK {topic} {name} {}", offset.0))
    }

    /// Lists the topics that the text protocol serves.
    ///
    /// # Errors
    /// The connection broke.
    pub fn topics(&mut self) -> Result<Vec<String>, Error> {
        let answer = self.answer(b"TOPICS")?;
        let text = String::from_utf8_lossy(&answer);
        let mut lines = text.lines();
        match lines.next() {
            Some("OK") => Ok(lines.map(str::to_owned).collect()),
            _ => Err(strange("TOPICS", &answer)),
        }
    }

    /// The answer to a request, if it is no refusal.
    fn answer(&mut self, request: &[u8]) -> Result<Bytes, Error> {
        if self.following == FollowState::Running {
            let fault = "FOLLOW is running; send STOP, and receive until END".to_owned();
            return Err(Error::Unsent { fault });
        }
        let answer = self.ask(request)?;
        match Refusal::of(&answer) {
            Some(refusal) => Err(Error::Refused(refusal)),
            None => Ok(answer),
        }
    }

    fn done(&mut self, request: &str) -> Result<(), Error> {
        let answer = self.answer(request.as_bytes())?;
        if answer == "OK" { Ok(()) } else { Err(strange(request, &answer)) }
    }

    fn json(&mut self, request: &str) -> Result<Value, Error> {
        let answer = self.answer(request.as_bytes())?;
        serde_json::from_slice(&answer).map_err(|_| strange(request, &answer))
    }

    fn offset(&mut self, request: &str) -> Result<Offset, Error> {
        let answer = self.answer(request.as_bytes())?;
        let text = std::str::from_utf8(&answer).ok().and_then(|text| text.strip_prefix("OK "));
        let offset = text.and_then(|text| text.parse().ok()).map(Offset);
        offset.ok_or_else(|| strange(request, &answer))
    }

    /// Does something with the socket, and lets go of it when that fails.
    fn on_socket<T>(&mut self, act: impl FnOnce(&mut Socket) -> io::Result<T>) -> Result<T, Error> {
        let mut socket = self.socket.take().ok_or(Error::Gone)?;
        let done = act(&mut socket).map_err(Error::Broken)?;
        self.socket = Some(socket);
        Ok(done)
    }
}

/// The body of the next frame.
fn receive(socket: &mut Socket) -> io::Result<Bytes> {
    let mut length = [0; LENGTH_BYTES];
    socket.read_exact(&mut length)?;
    let mut left = u64::from(u32::from_le_bytes(length));
    let mut body = Vec::new();
    while left > 0 {
        let read = socket.take(left.min(READ_BYTES)).read_to_end(&mut body)? as u64;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        left -= read;
    }
    Ok(body.into())
}

/// One word of a request: a space in it would make two.
fn word<'a>(what: &str, text: &'a str) -> Result<&'a str, Error> {
    if text.is_empty() || text.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(Error::Unsent { fault: format!("{text:?} is not {what}: one word") });
    }
    Ok(text)
}

fn strange(request: &str, answer: &[u8]) -> Error {
    /// Characters that are shown.
    const SHOWN: usize = 80;
    Error::Strange {
        command: request.split(' ').next().unwrap_or_default().to_owned(),
        answer: String::from_utf8_lossy(answer).chars().take(SHOWN).collect(),
    }
}

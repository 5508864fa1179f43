//! Asking a running node over its admin address (docs/protocols/admin.md). Owns finding that address, one
//! request and one answer; what is asked is each command's.

use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde::de::DeserializeOwned;
use thetis_net::{Protocol, Socket};
use thetis_node::config::Config;
use thetis_node::config::value::{Address, Listen, Value, wait};
use thetis_node::login::Login;

use crate::exit::{Exit, Failure};
use crate::login::LoginArgs;
use crate::probe;

/// Bytes of an answer; more is certainly something else.
const ANSWER_BYTES_MAX: u64 = 64 << 20;
/// How often a question follows its partition to another node.
const REDIRECTS_MAX: u32 = 2;

/// The flag of commands that ask a node.
#[derive(Args, Debug)]
pub(crate) struct AdminArgs {
    /// Admin address of the node [default: admin.listen].
    #[arg(long, value_name = "HOST:PORT", value_parser = Address::parse)]
    admin: Option<Address>,
    // A record may have to come from an object store, and a round of giving back space may merge
    // objects before.
    /// Longest wait for the node's answer.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = wait)]
    timeout: Duration,
    #[command(flatten)]
    login: LoginArgs,
}

/// A node that can be asked.
pub(crate) struct Node {
    address: Address,
    /// As whom, where it asks.
    login: Option<Login>,
    answer_wait: Duration,
}

struct Answer {
    status: u16,
    /// The node to ask instead.
    elsewhere: Option<Address>,
    body: String,
}

impl AdminArgs {
    /// The node that is named, or configured.
    pub(crate) fn node(&self, config: Option<&Path>) -> Result<Node, Failure> {
        self.known(config)?.ok_or_else(|| {
            Failure::new(Exit::Usage, "the admin address of the node is not known")
                .hint("name it with --admin HOST:PORT, as in `thetis serve --admin HOST:PORT`")
        })
    }

    /// The same, where there is one.
    pub(crate) fn known(&self, config: Option<&Path>) -> Result<Option<Node>, Failure> {
        let configured = || {
            let settings = Config::load(config, &[])?.settings;
            Ok::<_, Failure>(match settings.admin_listen {
                Listen::At(listen) if listen.is_unspecified() => {
                    Some(Address { host: "localhost".to_owned(), port: listen.port })
                }
                Listen::At(listen) => Some(listen),
                Listen::Off => None,
            })
        };
        let address = match &self.admin {
            Some(address) => Some(address.clone()),
            None => configured()?,
        };
        let login = self.login.load()?;
        Ok(address.map(|address| Node { address, login, answer_wait: self.timeout }))
    }
}

impl Node {
    /// What a page says.
    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.ask("GET", path, REDIRECTS_MAX)
    }

    /// What comes of an act.
    pub(crate) fn post<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.ask("POST", path, 0)
    }

    fn ask<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        redirects: u32,
    ) -> Result<T, Failure> {
        let Node { address, .. } = self;
        let strange = |what: &str| {
            let why = format!("{address} does not answer like an admin address of a node: {what}");
            Failure::new(Exit::Failed, why)
        };
        let unanswered = |error: io::Error| {
            let why = match error.kind() {
                io::ErrorKind::WouldBlock => format!("none came within {:?}", self.answer_wait),
                _ => error.to_string(),
            };
            Failure::new(Exit::Unreachable, format!("no answer from {address}: {why}"))
                .hint("start the node with --admin HOST:PORT, and name that address with --admin")
        };
        let wrong_listener =
            || probe::wrong_listener(address, Protocol::Http, "--admin", self.answer_wait);
        let socket = Socket::connect(&address.host, address.port, None).map_err(unanswered)?;
        let answer = self.exchange(socket, method, path);
        let Answer { status, elsewhere, body } =
            answer.map_err(|error| wrong_listener().unwrap_or_else(|| unanswered(error)))?;
        if let Some(address) = elsewhere.filter(|_| status == 307 && redirects > 0) {
            let other = Node { address, login: self.login.clone(), ..*self };
            return other.ask(method, path, redirects - 1);
        }
        // What other listeners of a node say to HTTP.
        if status == 400
            && let Some(wrong_listener) = wrong_listener()
        {
            return Err(wrong_listener);
        }
        if status != 200 {
            let error = serde_json::from_str::<serde_json::Value>(&body).ok();
            let why = error.as_ref().and_then(|error| error["error"].as_str());
            return Err(why.map_or_else(
                || strange(&status.to_string()),
                |why| Failure::new(Exit::Failed, why),
            ));
        }
        serde_json::from_str(&body).map_err(|error| strange(&error.to_string()))
    }

    /// HTTP/1.0: the answer comes in one piece, and ends with the connection.
    fn exchange(&self, mut socket: Socket, method: &str, path: &str) -> io::Result<Answer> {
        let Node { address, login, answer_wait } = self;
        socket.set_timeouts(Some(*answer_wait), Some(*answer_wait))?;
        let login = login.as_ref().map_or_else(String::new, |Login { user, password }| {
            let said = STANDARD.encode(format!("{user}:{password}"));
            format!("authorization: Basic {said}\r\n")
        });
        let request = format!("{method} {path} HTTP/1.0\r\nhost: {address}\r\n{login}\r\n");
        socket.write_all(request.as_bytes())?;
        let mut answer = String::new();
        socket.take(ANSWER_BYTES_MAX).read_to_string(&mut answer)?;
        let read = || {
            let (head, body) = answer.split_once("\r\n\r\n")?;
            let location = head.lines().find_map(|line| line.strip_prefix("location: http://"));
            let elsewhere = location.and_then(|it| Address::parse(it.split('/').next()?).ok());
            Some(Answer {
                status: head.split(' ').nth(1)?.parse().ok()?,
                elsewhere,
                body: body.to_owned(),
            })
        };
        read().ok_or_else(|| io::Error::other("it does not speak HTTP"))
    }
}

/// A text as a value in an address.
pub(crate) fn escaped(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' => {
            char::from(byte).to_string()
        }
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}

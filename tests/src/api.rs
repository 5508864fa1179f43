//! A client of the admin listener and its HTTP API, in raw bytes.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::wait::deadline;

/// The status and the body of the response to a request without a body, at any path of an admin listener.
#[track_caller]
pub fn send_empty(address: &str, method: &str, path: &str) -> (u16, String) {
    Api::new(address).try_outside(method, path).expect("the node responds")
}

/// The same for `GET`.
#[track_caller]
pub fn get(address: &str, path: &str) -> (u16, String) {
    send_empty(address, "GET", path)
}

/// The value of a line of the metrics of the node with this admin listener.
#[must_use]
pub fn metric(address: &str, name: &str) -> f64 {
    figure(&get(address, "/metrics").1, name)
}

/// The value of a line in the text of the metrics.
#[must_use]
pub fn figure(text: &str, name: &str) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let line = line.unwrap_or_else(|| panic!("{name} is not in\n{text}"));
    line.parse().expect("a metric is a number")
}

/// The API of one node. Paths are without `/api/v1`. All methods panic if the node does not respond.
#[derive(Clone)]
pub struct Api {
    address: String,
    authorization: String,
}

impl Api {
    /// Without a login, at the address of an admin listener.
    #[must_use]
    pub fn new(address: &str) -> Api {
        Api { address: address.to_owned(), authorization: String::new() }
    }

    /// The same with a password.
    #[must_use]
    pub fn login(&self, user: &str, password: &str) -> Api {
        let basic = STANDARD.encode(format!("{user}:{password}"));
        Api { authorization: format!("authorization: Basic {basic}\r\n"), ..self.clone() }
    }

    /// The same with a token.
    #[must_use]
    pub fn bearer(&self, token: &str) -> Api {
        Api { authorization: format!("authorization: Bearer {token}\r\n"), ..self.clone() }
    }

    /// The status and the body of the response to a request without a body, at a path outside `/api/v1`.
    ///
    /// # Errors
    /// When the node does not respond.
    pub fn try_outside(&self, method: &str, path: &str) -> io::Result<(u16, String)> {
        let Api { address, authorization } = self;
        let mut socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(deadline()))?;
        let headers = format!("host: {address}\r\n{authorization}connection: close\r\n");
        socket.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n").as_bytes())?;
        let mut response = String::new();
        socket.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        Ok((status.ok_or(io::ErrorKind::InvalidData)?, body.to_owned()))
    }

    /// What the node says of its cluster; null if it does not respond.
    #[must_use]
    pub fn status(&self) -> Value {
        // The older route, which all releases have, ignores a login unless the listener asks for one.
        let path = if self.authorization.is_empty() { "/cluster" } else { "/api/v1/cluster" };
        let response = self.try_outside("GET", path);
        response.ok().and_then(|(_, body)| serde_json::from_str(&body).ok()).unwrap_or_default()
    }

    /// Sends a request. It is HTTP/1.0, so the response is not in chunks, and ends with the connection.
    #[must_use]
    pub fn open(&self, method: &str, path: &str, body: Option<&Value>) -> TcpStream {
        let Api { address, authorization } = self;
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = format!(
            "{method} /api/v1{path} HTTP/1.0\r\nhost: {address}\r\n{authorization}\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut socket = TcpStream::connect(address).expect("the listener accepts");
        socket.set_read_timeout(Some(deadline())).expect("it is not zero");
        socket.write_all(request.as_bytes()).expect("a request can be sent");
        socket
    }

    /// The status and the bytes of the response.
    #[must_use]
    pub fn raw(&self, method: &str, path: &str, body: Option<&Value>) -> (u16, Vec<u8>) {
        let mut bytes = Vec::new();
        self.open(method, path, body).read_to_end(&mut bytes).expect("the response ends");
        let end = bytes.windows(4).position(|it| it == b"\r\n\r\n").expect("the head ends");
        let body = bytes.split_off(end + 4);
        let status =
            String::from_utf8_lossy(&bytes).split(' ').nth(1).and_then(|it| it.parse().ok());
        (status.expect("a status is a number"), body)
    }

    /// The status and the JSON of the response.
    #[must_use]
    pub fn send(&self, method: &str, path: &str, body: Option<&Value>) -> (u16, Value) {
        let (status, body) = self.raw(method, path, body);
        (status, serde_json::from_slice(&body).expect("the response is JSON"))
    }

    /// The JSON of a request that must succeed.
    #[track_caller]
    pub fn ok(&self, method: &str, path: &str, body: Option<&Value>) -> Value {
        let (status, body) = self.send(method, path, body);
        assert_eq!(status, 200, "{method} {path}: {body}");
        body
    }

    /// The same for `GET`.
    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        self.ok("GET", path, None)
    }
}

//! The HTTP layer against a client that writes its requests by hand.

use std::io::{Read as _, Write as _};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::*;
use crate::Socket;
use crate::memory::Memory;

const SHORT: Duration = Duration::from_millis(50);
const LONG: Duration = Duration::from_secs(3_600);
const PATIENT: Timeouts = Timeouts { head: LONG, body: LONG, idle: LONG };

/// Only so that a broken test ends.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// More than half of a listener's share.
const LARGE_BYTES: usize = 40 << 20;

const GET: &str = "GET /open HTTP/1.1\r\nhost: a\r\n\r\n";

/// Knows alice's password, one token, and every certificate; `/open` is for everybody.
struct Users;

impl Authenticator for Users {
    type Caller = String;

    fn authenticate(&self, path: &str, credentials: &Credentials) -> Option<String> {
        match &credentials.authorization {
            Some(Authorization::Basic { user, password }) => {
                (password == "a:b").then(|| user.clone())
            }
            Some(Authorization::Bearer(token)) => (token == "t").then(|| "bob".to_owned()),
            None if path.starts_with("/open") => Some(credentials.host.clone()),
            None => credentials.subject.clone(),
        }
    }

    fn doubt(&self) -> Option<&'static str> {
        None
    }

    fn unauthorized(&self, _: &str) -> Response {
        StatusCode::UNAUTHORIZED.into_response()
    }
}

/// Responds with the caller and the body. A request for `/open/slow` notifies `entered` and waits for `released`.
struct Running {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    served: JoinHandle<()>,
    entered: Arc<Notify>,
    released: Arc<Notify>,
    memory: Memory,
}

impl Running {
    async fn start(timeouts: Timeouts, tls: Option<Tls>) -> Running {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let options = Options {
            protocol: "admin",
            connections_max: 16,
            clients: Clients::default(),
            is_reserved: false,
            tls,
            sites: Sites::default(),
            requires_login: false,
            timeouts,
            error: |status, why| (status, why.to_owned()).into_response(),
        };
        let memory = options.clients.memory.clone();
        let entered = Arc::new(Notify::new());
        let released = Arc::new(Notify::new());
        let events = (entered.clone(), released.clone());
        let handler = move |caller: String, request: Request<Bytes>| {
            let (entered, released) = events.clone();
            async move {
                if request.uri().path() == "/open/slow" {
                    entered.notify_one();
                    released.notified().await;
                }
                if request.uri().path() == "/open/large" {
                    return vec![0_u8; LARGE_BYTES].into_response();
                }
                format!("{caller} sent {:?}", request.body()).into_response()
            }
        };
        let stop = watch::Sender::new(false);
        let served = tokio::spawn(serve(socket, options, Users, handler, stop.subscribe()));
        Running { address, stop, served, entered, released, memory }
    }

    async fn send(&self, request: &str) -> TcpStream {
        // The server runs on this thread, so no short timeout begins before the first bytes are there.
        let mut client = std::net::TcpStream::connect(self.address).unwrap();
        let (first, rest) = request.as_bytes().split_at(request.len().min(1_024));
        std::io::Write::write_all(&mut client, first).unwrap();
        client.set_nonblocking(true).unwrap();
        let mut client = TcpStream::from_std(client).unwrap();
        client.write_all(rest).await.unwrap();
        client
    }
}

/// All that the server sends until it closes the connection.
async fn until_closed(mut client: TcpStream) -> String {
    let mut received = Vec::new();
    // A reset closes it, too.
    let _ = tokio::time::timeout(WAIT_MAX, client.read_to_end(&mut received)).await.unwrap();
    String::from_utf8(received).unwrap()
}

#[tokio::test]
async fn the_authenticator_decides_on_the_credentials() {
    let server = Running::start(PATIENT, None).await;
    for (authorization, expected) in [
        ("Basic YWxpY2U6YTpi", "alice sent b\"hi\""),
        ("basic YWxpY2U6YTpi", "alice sent"),
        ("Bearer t", "bob sent"),
        ("Basic YWxpY2U6bm8=", "HTTP/1.1 401"),
        ("Basic !", "HTTP/1.1 401"),
        ("Bearer u", "HTTP/1.1 401"),
        ("Digest t", "HTTP/1.1 401"),
    ] {
        let request = format!(
            "POST / HTTP/1.0\r\nauthorization: {authorization}\r\ncontent-length: 2\r\n\r\nhi"
        );
        let response = until_closed(server.send(&request).await).await;
        assert!(
            response.replace("HTTP/1.0", "HTTP/1.1").contains(expected),
            "{authorization}: {response}"
        );
    }
}

#[test]
fn secrets_are_not_printed() {
    for (header, printed) in [("Basic YWxpY2U6YTpi", "Basic(alice)"), ("Bearer t", "Bearer(..)")] {
        assert_eq!(format!("{:?}", Authorization::parse(header).unwrap()), printed);
    }
}

#[tokio::test]
async fn a_head_that_does_not_end_closes_the_connection() {
    let server = Running::start(Timeouts { head: SHORT, ..PATIENT }, None).await;
    assert_eq!(until_closed(server.send("GET /open HTTP/1.1\r\nhost").await).await, "");

    // The same for a later request.
    let mut client = server.send(GET).await;
    client.read_exact(&mut [0; 1]).await.unwrap();
    client.write_all(b"GET /op").await.unwrap();
    assert!(until_closed(client).await.ends_with("127.0.0.1 sent b\"\""));
}

#[tokio::test]
async fn a_body_that_does_not_end_gets_408() {
    let server = Running::start(Timeouts { body: SHORT, ..PATIENT }, None).await;
    let request = "POST /open HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nhalf";
    let response = until_closed(server.send(request).await).await;
    assert!(response.starts_with("HTTP/1.1 408"), "{response}");
}

#[tokio::test]
async fn a_body_has_a_limit() {
    let server = Running::start(PATIENT, None).await;
    for (bytes, status) in [(BODY_BYTES_MAX, " 200 "), (BODY_BYTES_MAX + 1, " 400 ")] {
        let body = "x".repeat(bytes);
        let request = format!("POST /open HTTP/1.0\r\ncontent-length: {bytes}\r\n\r\n{body}");
        let response = until_closed(server.send(&request).await).await;
        assert!(response.lines().next().unwrap().contains(status), "{bytes}");
    }
}

#[tokio::test]
async fn an_idle_connection_is_closed_but_not_one_that_waits_for_the_handler() {
    let server = Running::start(Timeouts { idle: SHORT, ..PATIENT }, None).await;
    let waiting = server.send("GET /open/slow HTTP/1.1\r\nhost: a\r\n\r\n").await;
    server.entered.notified().await;
    // When this one is closed, the other has waited for longer than the timeout.
    assert!(until_closed(server.send(GET).await).await.starts_with("HTTP/1.1 200"));
    server.released.notify_one();
    assert!(until_closed(waiting).await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn a_stop_closes_idle_connections_and_finishes_responses() {
    let server = Running::start(PATIENT, None).await;
    let waiting = server.send("GET /open/slow HTTP/1.1\r\nhost: a\r\n\r\n").await;
    server.entered.notified().await;
    let mut idle = server.send(GET).await;
    idle.read_exact(&mut [0; 1]).await.unwrap();
    server.stop.send_replace(true);
    until_closed(idle).await;
    server.released.notify_one();
    assert!(until_closed(waiting).await.starts_with("HTTP/1.1 200"));
    server.served.await.unwrap();
}

#[tokio::test]
async fn under_tls_a_certificate_names_the_caller_and_plain_http_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = directory.path().join("certificate.pem");
    let key = directory.path().join("key.pem");
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let tls = Tls::from_files(&certificate, &key).unwrap();
    let server = Running::start(PATIENT, tls.accepting_certificates(&certificate).ok()).await;

    let plain = until_closed(server.send(GET).await).await;
    assert!(plain.starts_with("HTTP/1.1 400") && plain.contains("HTTPS alone"), "{plain}");

    let port = server.address.port();
    for (client, expected) in [
        (crate::tls::client(&certificate), " 401 "),
        (crate::tls::client_with_certificate(&certificate, &certificate, &key), "CN=rcgen"),
    ] {
        let response = tokio::task::spawn_blocking(move || {
            let mut socket = Socket::connect("127.0.0.1", port, Some(&client.unwrap())).unwrap();
            socket.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
            let mut response = String::new();
            socket.read_to_string(&mut response).unwrap();
            response
        });
        let response = response.await.unwrap();
        assert!(response.contains(expected), "{response}");
    }
}

#[tokio::test]
async fn a_foreign_page_is_refused_before_the_handler() {
    let server = Running::start(PATIENT, None).await;
    for (header, expected) in [
        ("host: localhost", "127.0.0.1 sent"),
        ("host: other.example", "http.allowed_hosts"),
        ("origin: http://other.example", "http.allowed_origins"),
    ] {
        let request = format!("POST /open HTTP/1.0\r\n{header}\r\n\r\n");
        let response = until_closed(server.send(&request).await).await;
        assert!(response.contains(expected) && response.contains("nosniff"), "{response}");
    }
}

#[tokio::test]
async fn silent_slow_and_idle_clients_do_not_fill_the_listener() {
    let server = Running::start(PATIENT, None).await;
    let slow_body = "POST /open HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nhi";
    let mut others = Vec::new();
    for request in [GET, "", slow_body] {
        for _ in 0..20 {
            let mut client = server.send(request).await;
            if request == GET {
                assert_ne!(client.read(&mut [0; 512]).await.unwrap(), 0, "it was turned away");
            }
            others.push(client);
        }
        let response = until_closed(server.send(GET).await).await;
        assert!(
            response.contains("200 OK") && response.contains("connection: close"),
            "{response}"
        );
    }
}

#[tokio::test]
async fn heads_and_bodies_over_their_limits_are_refused_before_they_end() {
    let server = Running::start(PATIENT, None).await;
    let start = "POST /open HTTP/1.1\r\nhost: a\r\n";
    let announced = format!("{start}content-length: {}\r\n\r\n", BODY_BYTES_MAX + 1);
    assert!(until_closed(server.send(&announced).await).await.contains("limit of 1048576 bytes"));
    let head = format!("{start}long: {}", "a".repeat(HEAD_BYTES_MAX - start.len() - 6));
    assert!(until_closed(server.send(&head).await).await.contains("431"));
}

#[tokio::test]
async fn a_response_is_charged_until_it_is_sent_and_few_others_wait() {
    async fn status(client: &mut TcpStream) -> String {
        let mut line = [0; "HTTP/1.1 200".len()];
        client.read_exact(&mut line).await.unwrap();
        String::from_utf8_lossy(&line).replace("HTTP/1.1 ", "")
    }
    let server = Running::start(PATIENT, None).await;
    let request = "GET /open/large HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let mut slow = server.send(request).await;
    assert_eq!(status(&mut slow).await, "200");
    assert_eq!(status(&mut server.send(GET).await).await, "200");
    assert_eq!(server.memory.held_bytes(), LARGE_BYTES - crate::memory::SMALL_BYTES);

    // One of them waits until the slow client is disconnected.
    let (mut second, mut third) = (server.send(request).await, server.send(request).await);
    let mut statuses = [status(&mut second).await, status(&mut third).await];
    statuses.sort();
    assert_eq!(statuses, ["200", "503"]);
    assert!(until_closed(slow).await.len() < LARGE_BYTES);
}

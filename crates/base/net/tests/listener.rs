//! Listeners on real sockets: who gets a session, who is refused and how, and when all ends.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails here")]

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::BytesMut;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedKey, IsCa, Issuer, KeyPair,
    generate_simple_self_signed,
};
use rustls::pki_types::ServerName;
use tempfile::TempDir;
use thetis_net::tls::{self, Tls, TlsFault, Verdict};
use thetis_net::{Clients, Connection, LOGIN_BYTES_MAX, Newcomer, Options, serve_clients};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const REFUSAL: &[u8] = b"speak TLS";

/// A certificate for `localhost` and its key, as files.
struct Files {
    dir: TempDir,
}

impl Files {
    fn new() -> Files {
        let dir = tempfile::tempdir().unwrap();
        let CertifiedKey { cert, signing_key } =
            generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(dir.path().join("certificate"), cert.pem()).unwrap();
        std::fs::write(dir.path().join("key"), signing_key.serialize_pem()).unwrap();
        Files { dir }
    }

    fn certificate(&self) -> PathBuf {
        self.dir.path().join("certificate")
    }

    fn key(&self) -> PathBuf {
        self.dir.path().join("key")
    }

    fn tls(&self) -> Tls {
        Tls::from_files(&self.certificate(), &self.key()).unwrap()
    }
}

/// A listener whose sessions send back what they get.
struct Echo {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    server: JoinHandle<()>,
}

impl Echo {
    async fn start(tls: Option<Tls>, connections_max: usize) -> Echo {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let (stop, stopped) = watch::channel(false);
        let options = Options {
            protocol: "echo",
            connections_max,
            clients: Clients::default(),
            is_reserved: false,
            tls,
            plain_refusal: REFUSAL,
            limits_error_log: false,
        };
        let server = tokio::spawn(thetis_net::serve(socket, options, stopped, echo));
        Echo { address, stop, server }
    }

    async fn plain(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    async fn encrypted(
        &self,
        name: &'static str,
        trusted: &Path,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let connector = TlsConnector::from(tls::client(trusted).unwrap());
        connector.connect(ServerName::try_from(name).unwrap(), self.plain().await).await
    }

    async fn stop(self) {
        self.stop.send(true).unwrap();
        self.server.await.unwrap();
    }
}

async fn echo(
    mut connection: Connection,
    _: SocketAddr,
    mut stop: watch::Receiver<bool>,
) -> std::io::Result<()> {
    if let Connection::Counted(inner, _) = &connection
        && let Connection::Plain(socket) = &**inner
    {
        assert!(socket.nodelay().unwrap());
        #[cfg(target_os = "linux")]
        assert_eq!(socket2::SockRef::from(socket).tcp_notsent_lowat().unwrap(), 64 << 10);
    }
    let mut buffer = BytesMut::new();
    loop {
        connection.acknowledge_at_once();
        let read = tokio::select! {
            () = thetis_net::told_to_stop(&mut stop) => return Ok(()),
            read = connection.read_buf(&mut buffer) => read?,
        };
        if read == 0 {
            return Ok(());
        }
        connection.write_all(&buffer).await?;
        buffer.clear();
    }
}

async fn echoes(stream: &mut (impl AsyncReadExt + AsyncWriteExt + Unpin)) {
    stream.write_all(b"hello").await.unwrap();
    let mut said = [0; 5];
    stream.read_exact(&mut said).await.unwrap();
    assert_eq!(&said, b"hello");
}

#[tokio::test]
async fn a_certificate_is_shown_and_only_its_name_is_believed() {
    let (files, others) = (Files::new(), Files::new());
    let server = Echo::start(Some(files.tls()), 10).await;
    let mut client = server.encrypted("localhost", &files.certificate()).await.unwrap();
    echoes(&mut client).await;
    for (name, trusted) in [("elsewhere", &files), ("localhost", &others)] {
        let error = server.encrypted(name, &trusted.certificate()).await.unwrap_err();
        assert!(error.to_string().contains("certificate"), "{error}");
    }
    echoes(&mut client).await;
    server.stop().await;
}

#[tokio::test]
async fn a_client_without_tls_is_told_so_and_closed() {
    let server = Echo::start(Some(Files::new().tls()), 10).await;
    for said in [&b"hello"[..], b"\x05", b"\x16\x05\0\0"] {
        let mut client = server.plain().await;
        client.write_all(said).await.unwrap();
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).await.unwrap();
        assert_eq!(answer, REFUSAL);
    }
    server.stop().await;
}

#[tokio::test]
async fn tls_is_not_agreed_on_with_a_listener_that_has_none() {
    let files = Files::new();
    let server = Echo::start(None, 10).await;
    // It speaks, but not TLS.
    assert!(server.encrypted("localhost", &files.certificate()).await.is_err());
    echoes(&mut server.plain().await).await;
    server.stop().await;
}

#[tokio::test]
async fn more_than_the_most_are_closed_at_once() {
    let server = Echo::start(None, 1).await;
    let mut first = server.plain().await;
    echoes(&mut first).await;
    let mut second = server.plain().await;
    assert!(matches!(second.read(&mut [0]).await, Ok(0) | Err(_)));
    echoes(&mut first).await;
    server.stop().await;
}

/// A listener of two places, whose clients log in with one byte.
async fn with_logins(login_time_max: Duration) -> Echo {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let (stop, stopped) = watch::channel(false);
    let options = Options::for_nodes("echo", 2, Clients::default());
    let session = |mut connection: Connection, peer, stop, newcomer: Newcomer| async move {
        assert_eq!(newcomer.request_bytes_max(usize::MAX), LOGIN_BYTES_MAX);
        connection.read_u8().await?;
        newcomer.admit();
        assert_eq!(newcomer.request_bytes_max(usize::MAX), usize::MAX);
        echo(connection, peer, stop).await
    };
    let served = serve_clients(socket, options, Some(login_time_max), stopped, session);
    Echo { address, stop, server: tokio::spawn(served) }
}

#[tokio::test]
async fn silent_connections_make_room_for_clients() {
    let server = with_logins(Duration::from_secs(3600)).await;
    let mut silent = [server.plain().await, server.plain().await];
    let mut clients = Vec::new();
    for silent in &mut silent {
        let mut client = server.plain().await;
        client.write_all(b"\0").await.unwrap();
        echoes(&mut client).await;
        assert!(matches!(silent.read(&mut [0]).await, Ok(0) | Err(_)));
        clients.push(client);
    }
    assert!(matches!(server.plain().await.read(&mut [0]).await, Ok(0) | Err(_)));
    echoes(&mut clients[0]).await;
    server.stop().await;
}

#[tokio::test]
async fn a_login_has_a_deadline() {
    let server = with_logins(Duration::from_millis(10)).await;
    assert!(matches!(server.plain().await.read(&mut [0]).await, Ok(0) | Err(_)));
    server.stop().await;
}

#[tokio::test]
async fn stopping_ends_sessions_and_handshakes() {
    let files = Files::new();
    let server = Echo::start(Some(files.tls()), 10).await;
    let mut silent = server.plain().await;
    let mut client = server.encrypted("localhost", &files.certificate()).await.unwrap();
    echoes(&mut client).await;
    let address = server.address;
    server.stop().await;
    assert!(matches!(silent.read(&mut [0]).await, Ok(0) | Err(_)));
    assert!(TcpStream::connect(address).await.is_err());
}

/// `openssl req -x509` marks every certificate as one of an authority.
#[tokio::test]
async fn a_trusted_certificate_may_be_marked_as_an_authority() {
    let files = Files::new();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    std::fs::write(files.certificate(), params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(files.key(), key.serialize_pem()).unwrap();
    let server = Echo::start(Some(files.tls()), 10).await;
    echoes(&mut server.encrypted("localhost", &files.certificate()).await.unwrap()).await;
    assert!(server.encrypted("elsewhere", &files.certificate()).await.is_err());
    server.stop().await;
}

#[test]
fn what_clients_make_of_a_certificate_is_known_before_they_come() {
    const NOW_MS: i64 = 1_800_000_000_000;
    const YEARS_MS: i64 = 4_000 * 365 * 86_400_000;
    let files = Files::new();
    let verdict = |host, now_ms| files.tls().verdict(host, now_ms);
    assert!(matches!(verdict("localhost", NOW_MS), Verdict::SelfSigned));
    let Verdict::Refused(fault) = verdict("elsewhere", NOW_MS) else { panic!("another's name") };
    assert_eq!(fault.to_string(), "the server's certificate is for localhost, not for elsewhere");
    let later = verdict("localhost", NOW_MS + YEARS_MS);
    assert!(matches!(later, Verdict::Refused(TlsFault::Expired { .. })), "{later:?}");

    let mut authority = CertificateParams::new([]).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = Issuer::new(authority, KeyPair::generate().unwrap());
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    std::fs::write(files.certificate(), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    std::fs::write(files.key(), key.serialize_pem()).unwrap();
    assert!(matches!(files.tls().verdict("localhost", NOW_MS), Verdict::SignedByOther));
    assert!(matches!(files.tls().verdict("elsewhere", NOW_MS), Verdict::Refused(_)));
}

/// Windows' editors and shells save text so.
#[test]
fn files_in_utf_16_serve() {
    let files = Files::new();
    for path in [files.certificate(), files.key()] {
        let text = std::fs::read_to_string(&path).unwrap().replace('\n', "\r\n");
        let units = std::iter::once(0xFEFF).chain(text.encode_utf16());
        std::fs::write(&path, units.flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    }
    files.tls();
    tls::client(&files.certificate()).unwrap();
}

/// A client at another listener's port is turned away at once, and a browser is told why.
#[tokio::test]
async fn clients_of_other_protocols_are_turned_away() {
    for tls in [None, Some(Files::new().tls())] {
        let server = Echo::start(tls.clone(), 10).await;
        for (said, answer) in [
            (&b"GET / HTTP/1.1\r\n\r\n"[..], "HTTP/1.1 400 Bad Request\r\n"),
            (b"\x05\0\0\0HELLO", if tls.is_some() { "speak TLS" } else { "" }),
        ] {
            let mut client = server.plain().await;
            client.write_all(said).await.unwrap();
            let mut heard = String::new();
            client.read_to_string(&mut heard).await.unwrap();
            assert!(heard.starts_with(answer) && heard.is_empty() == answer.is_empty(), "{heard}");
        }
        server.stop().await;
    }
}

#[test]
fn files_that_do_not_serve_are_named() {
    let (files, others) = (Files::new(), Files::new());
    let empty = files.dir.path().join("empty");
    std::fs::write(&empty, "no PEM at all\n").unwrap();
    let torn = files.dir.path().join("torn");
    std::fs::write(&torn, "-----BEGIN CERTIFICATE-----\n!!\n-----END CERTIFICATE-----\n").unwrap();
    let missing = files.dir.path().join("missing");
    for (certificate, key, fault) in [
        (&missing, &files.key(), "could not read"),
        (&empty, &files.key(), "holds no certificate"),
        (&files.key(), &files.key(), "holds no certificate"),
        (&torn, &files.key(), "is not PEM"),
        (&files.certificate(), &missing, "could not read"),
        (&files.certificate(), &files.certificate(), "holds no private key"),
        (&files.certificate(), &others.key(), "cannot be used"),
    ] {
        let error = Tls::from_files(certificate, key).unwrap_err().to_string();
        let named = if fault.contains("key") || key == &missing { key } else { certificate };
        assert!(error.contains(fault) && error.contains(&named.display().to_string()), "{error}");
    }
}

//! A program against the client of the text protocol as it was released with 0.1.0 to 0.5.0: every public
//! item of `thetis_text::client` and what its signatures name, and at the end a program that runs. The rules are
//! those of `crates/thetis/tests/released_api.rs`.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::error::Error as StdError;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use thetis_catalog::{Catalog, Defaults};
use thetis_meta::MemoryStore;
use thetis_net::tls::{self, ClientConfig, TlsError};
use thetis_stream::{Limits, Store};
use thetis_text::client::{Client, Error, Refusal};
use thetis_text::command::From;
use thetis_text::reply::Records;
use thetis_text::wire::REQUEST_BYTES_MAX;
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::{Durability, ErrorKind, Offset, OffsetRange, Outcome};
use thetis_wal::memory::MemoryWal;

type Done<T> = Result<T, Error>;

/// A field has this type.
fn given<T>(_field: T) {}

#[test]
fn the_client_has_its_functions() {
    let _: fn(&str, u16, Option<&Arc<ClientConfig>>) -> Done<Client> = Client::connect;
    type Trust = Arc<ClientConfig>;
    let _: fn(&str, u16, Option<&Trust>, Duration) -> Done<Client> = Client::connect_within;
    let _: fn(&mut Client, &str, &str) -> Done<()> = Client::log_in;
    let _: fn(&mut Client, Option<Duration>) -> Done<()> = Client::set_wait;
    let _: fn(&mut Client, &[u8]) -> Done<Bytes> = Client::ask;
    let _: fn(&mut Client) -> Done<Bytes> = Client::receive;
    let _: fn(&mut Client, &str) -> Done<()> = Client::authenticate;
    let _: fn(&mut Client, &str, Option<Durability>) -> Done<()> = Client::register;
    let _: fn(&mut Client, &str, &str) -> Done<()> = Client::put;
    let _: fn(&mut Client, &str) -> Done<Option<Bytes>> = Client::get;
    let _: fn(&mut Client, &str) -> Done<Value> = Client::state;
    let _: fn(&mut Client) -> Done<Value> = Client::metrics;
    let _: fn(&mut Client, &str, &[Vec<u8>]) -> Done<OffsetRange> = Client::append;
    let _: fn(&mut Client, &str, &[&'static str]) -> Done<OffsetRange> = Client::append;
    let _: fn(&mut Client, &str, &From, Duration) -> Done<Option<Records>> = Client::read;
    let _: fn(&mut Client, &str, &str) -> Done<Offset> = Client::cursor;
    let _: fn(&mut Client, &str, &str, Offset) -> Done<Offset> = Client::acknowledge;
    let _: fn(&mut Client) -> Done<Vec<String>> = Client::topics;
    let _: fn(&Path) -> Result<Arc<ClientConfig>, TlsError> = tls::client;
    let _: fn(&Error) -> ErrorKind = Error::kind;
    let _: fn(&Error) -> Outcome = Error::outcome;
    let _: fn(&[u8]) -> Option<Refusal> = Refusal::of;
    let _: fn(&Refusal) -> ErrorKind = Refusal::kind;
    let _: fn(&Refusal) -> Outcome = Refusal::outcome;
    let bytes_max: usize = REQUEST_BYTES_MAX;
    assert_eq!(bytes_max, 8 << 20);
}

#[test]
fn types_have_their_traits_and_parts() {
    fn connection<T: Debug + Send + Sync + 'static>() {}
    connection::<Client>();
    fn error<T: StdError + Send + Sync + 'static>() {}
    error::<Error>();
    fn refusal<T: StdError + Clone + Eq + Send + Sync + 'static>() {}
    refusal::<Refusal>();
    fn part<T: Clone + Eq + Debug + Send + Sync + 'static>() {}
    part::<Records>();
    part::<From>();

    let _ = |error: Error| match error {
        Error::Unreachable { host, port, error } => {
            given::<(String, u16, io::Error)>((host, port, error))
        }
        Error::Unsent { fault } => given::<String>(fault),
        Error::Refused(Refusal { text }) => given::<String>(text),
        Error::Broken(error) => given::<io::Error>(error),
        Error::Gone => {}
        Error::Strange { command, answer } => given::<[String; 2]>([command, answer]),
    };
    let _ = |from: From| match from {
        From::Start | From::End | From::At(Offset(_)) => {}
        From::Cursor(name) => given::<String>(name),
    };
    let Records { first, values } = Records { first: Offset(7), values: vec![Bytes::new()] };
    assert_eq!((first, values.len()), (Offset(7), 1));
}

/// Against a node in memory, which may be put together in another way in each release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_runs() {
    let clock = Arc::new(ManualClock::default());
    let meta = Arc::new(MemoryStore::new(clock.clone()));
    let (wal, entropy) = (Arc::new(MemoryWal::default()), Arc::new(SeededEntropy::new(7)));
    let (store, _) = Store::open(wal, meta, clock, entropy, Limits::default()).unwrap();
    let catalog = Arc::new(Catalog::open(Arc::new(store), Defaults::default()).unwrap());
    let front = thetis_text::Front::open(catalog, thetis_text::Settings::default()).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let server = tokio::spawn(thetis_text::serve(front, listener, stopped));
    tokio::task::spawn_blocking(move || program(port)).await.unwrap().unwrap();
    stop.send(true).unwrap();
    server.await.unwrap();
}

fn program(port: u16) -> Done<()> {
    let mut client = Client::connect("127.0.0.1", port, None)?;
    client.set_wait(Some(Duration::from_secs(60)))?;
    client.register("orders", Some(Durability::Os))?;
    client.put("orders", "a coffee")?;
    let range = client.append("orders", &["a tea", "a cake"])?;
    assert_eq!(range, OffsetRange { start: Offset(1), end: Offset(3) });
    assert_eq!(client.get("orders")?, Some(Bytes::from_static(b"a coffee")));
    assert_eq!(client.cursor("orders", "billing")?, Offset(0));
    assert_eq!(client.acknowledge("orders", "billing", Offset(2))?, Offset(2));
    let rest = client.read("orders", &From::Cursor("billing".to_owned()), Duration::ZERO)?;
    assert_eq!(
        rest,
        Some(Records { first: Offset(2), values: vec![Bytes::from_static(b"a cake")] })
    );
    assert_eq!(
        (&client.state("orders")?["end"], client.topics()?),
        (&Value::from(3), vec!["orders".to_owned()])
    );
    assert_eq!(client.metrics()?["state"], "Leader");
    let answer = client.ask(b"GET unknown")?;
    assert_eq!(Refusal::of(&answer).map(|refusal| refusal.kind()), Some(ErrorKind::NotFound));
    let refused = client.put("unknown", "x").unwrap_err();
    assert_eq!((refused.kind(), refused.outcome()), (ErrorKind::NotFound, Outcome::NotCommitted));
    Ok(())
}

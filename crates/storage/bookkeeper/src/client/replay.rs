//! The client on answers that are given as bytes, for the fuzzer. Nothing here reaches the network.

use std::io::{self, Cursor, Read, Write};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_types::clock::{Clock, Entropy, ManualClock, SeededEntropy};

use super::registry::Registry;
use super::session::Dial;
use super::zookeeper::ZooKeeper;
use super::{Error, Ledger, Url, bookie, sasl, wire};

/// What a server sends, on whichever connection. What it is sent is dropped.
#[derive(Clone)]
struct Recording(Arc<Mutex<Cursor<Vec<u8>>>>);

impl Read for Recording {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.lock().read(into)
    }
}

impl Write for Recording {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn url() -> Url {
    let mut url: Url = "zk://server:1/ledgers".parse().expect("it is an address");
    // No outage is waited out.
    url.timeout = Duration::ZERO;
    url
}

fn ledger() -> Ledger {
    Ledger::new(0, ["a", "b", "c"].map(String::from).into(), &url(), &[], 0, 0)
}

/// Opens a cluster in a ZooKeeper that sends `frames`, and makes the one call that `call` chooses.
///
/// # Errors
/// As the client's.
pub fn replay_zookeeper(call: u8, frames: &[u8]) -> Result<(), Error> {
    let recording = Recording(Arc::new(Mutex::new(Cursor::new(frames.to_vec()))));
    let dial: Dial = Box::new(move |_, _| Ok(Box::new(recording.clone())));
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
    let entropy: Arc<dyn Entropy> = Arc::new(SeededEntropy::new(0));
    let tree = ZooKeeper::new(&url(), dial, &clock, &entropy)?;
    let registry = Registry::open(Box::new(tree), &url().root)?;
    match call % 6 {
        0 => registry.bookies().map(drop),
        1 => registry.address("bookie").map(drop),
        2 => registry.delete(registry.new_id()?),
        3 => registry.save(&mut ledger()).map(drop),
        4 => registry.save(&mut registry.ledger(0)?).map(drop),
        _ => registry.delete(0),
    }
}

/// Reads `frames` as the responses of a bookie about ledger 0. Returns how many of them have an entry.
#[must_use]
pub fn replay_bookie(mut frames: &[u8]) -> usize {
    let (mut context, mut entries) = (Context::from_waker(Waker::noop()), 0);
    while let Poll::Ready(Ok(response)) = pin!(bookie::receive(&mut frames)).poll(&mut context) {
        let challenge = String::from_utf8_lossy(&response.token.bytes);
        sasl::prove("user", "password", &challenge, "service", "random");
        let is_entry = ledger().verify(response.found.body).is_some();
        entries += usize::from(is_entry && wire::complaint(response.status).is_none());
    }
    entries
}

//! How a writer learns from metadata that another client has closed or deleted its ledger.
//!
//! The fence on the bookies is not enough. A bookie that returns with an empty disk has forgotten it, and a deletion
//! sets none. Such a bookie has restarted, so its responses count only once metadata has said, after the connection was
//! made, that the ledger is open. For a deletion, metadata is read now and then while entries are added.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use super::{Client, Error, Ledger};

/// An add also reads the ledger's metadata if the last read began this long ago.
const READ_EVERY: Duration = Duration::from_millis(250);
/// How long an add waits for that read. After a read that was late or failed, adds do not wait.
const READ_WAIT_MAX: Duration = Duration::from_secs(1);

/// What the writer of an open ledger knows of its metadata.
pub(super) struct Watch {
    /// The ledger was open after this many connections to bookies had been made.
    connections: u64,
    /// When the last read began.
    read_at: Duration,
    reading: Option<Receiver<Result<u64, Error>>>,
    /// Whether adds wait for the read.
    is_prompt: bool,
}

impl Watch {
    /// For a ledger that is about to be created.
    pub(super) fn new(client: &Client) -> Watch {
        Watch {
            connections: client.bookies.dialer.connections(),
            read_at: client.clock.monotonic(),
            reading: None,
            is_prompt: true,
        }
    }

    /// Whether a fence would have reached the bookie at the other end of this connection.
    pub(super) fn trusts(&self, connection: u64) -> bool {
        connection <= self.connections
    }

    /// Reads the metadata now, so that all present connections are trusted.
    pub(super) fn confirm(&mut self, client: &Client, ledger: &Ledger) -> Result<(), Error> {
        self.connections = check_open(client, ledger)?;
        Ok(())
    }

    /// Begins a read in the background, if one is due. It runs while the bookies write.
    pub(super) fn begin_read(&mut self, client: &Arc<Client>, ledger: &Ledger) {
        let now = client.clock.monotonic();
        if self.reading.is_some() || now < self.read_at + READ_EVERY {
            return;
        }
        let (tell, outcome) = mpsc::channel();
        let (client, ledger) = (Arc::clone(client), ledger.clone());
        let thread = std::thread::Builder::new().name("ledger-watch".into());
        if thread.spawn(move || drop(tell.send(check_open(&client, &ledger)))).is_ok() {
            self.reading = Some(outcome);
            self.read_at = now;
        }
    }

    /// Takes the outcome of the background read. Adds go on while metadata is away.
    pub(super) fn finish_read(&mut self) -> Result<(), Error> {
        let Some(reading) = &self.reading else { return Ok(()) };
        let wait = if self.is_prompt { READ_WAIT_MAX } else { Duration::ZERO };
        let outcome = reading.recv_timeout(wait);
        self.is_prompt = matches!(outcome, Ok(Ok(_)));
        if !matches!(outcome, Err(RecvTimeoutError::Timeout)) {
            self.reading = None;
        }
        match outcome {
            Ok(Ok(connections)) => self.connections = self.connections.max(connections),
            Ok(Err(Error::Away(_))) | Err(_) => {}
            Ok(Err(error)) => return Err(error),
        }
        Ok(())
    }
}

/// Returns how many connections had been made before metadata said that the ledger is open.
fn check_open(client: &Client, ledger: &Ledger) -> Result<u64, Error> {
    let connections = client.bookies.dialer.connections();
    match client.reread(ledger)?.is_open() {
        true => Ok(connections),
        false => Err(Error::Fenced(ledger.id)),
    }
}

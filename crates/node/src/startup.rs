//! A start in progress. Tells probes and the log what the node waits for, and tells the waiting threads when the start
//! is cancelled. No wait for other nodes or for names has a time limit: a restart would only begin it again.

use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_admin::Phase;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};

use crate::Error;
use crate::config::value::Address;

/// Time between two log lines about the same wait, and between any two.
const LOG_AGAIN: Duration = Duration::from_secs(10);
const LOG_PAUSE_MIN: Duration = Duration::from_secs(1);

/// Pause between two attempts.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Clones share it.
#[derive(Clone)]
pub(crate) struct Startup {
    pub(crate) phase: Phase,
    is_awaited: Weak<()>,
    /// The last wait in the log, and when it was written.
    logged: Arc<Mutex<(String, Instant)>>,
}

impl Startup {
    /// The start is cancelled when the second value is dropped.
    pub(crate) fn begin() -> (Startup, Arc<()>) {
        let guard = Arc::new(());
        let logged = Arc::new(Mutex::new((String::new(), Instant::now())));
        (Startup { phase: Phase::default(), is_awaited: Arc::downgrade(&guard), logged }, guard)
    }

    /// Reports that the node waits for `what`. Returns false once the start is cancelled.
    pub(crate) fn keep_waiting(&self, what: &str) -> bool {
        self.phase.wait_for(what);
        let mut logged = self.logged.lock();
        let pause = if logged.0 == what { LOG_AGAIN } else { LOG_PAUSE_MIN };
        if logged.1.elapsed() >= pause {
            tracing::info!("waiting for {what}");
            *logged = (what.to_owned(), Instant::now());
        }
        self.is_awaited.strong_count() > 0
    }

    /// [`Startup::keep_waiting`], then the pause before the next attempt. Blocks.
    pub(crate) fn pause(&self, what: &str) -> Result<(), Error> {
        if !self.keep_waiting(what) {
            return Err(Error::failed("the start was cancelled"));
        }
        std::thread::sleep(RETRY_PAUSE);
        Ok(())
    }

    /// Calls `open` until it succeeds, or fails for good. `what` names the thing that it opens. Blocks.
    pub(crate) fn retry<T, E: Display>(
        &self,
        what: &str,
        is_retryable: impl Fn(&E) -> bool,
        open: impl Fn() -> Result<T, E>,
    ) -> Result<T, Error> {
        loop {
            match open() {
                Err(error) if is_retryable(&error) => self.pause(&format!("{what}: {error}"))?,
                opened => return opened.map_err(|error| Error::failed(format!("{what}: {error}"))),
            }
        }
    }

    /// Waits until the host of a listener resolves. An orchestrator publishes a node's name after it has started it.
    pub(crate) async fn resolve(&self, listen: &Address) {
        while let Err(error) = lookup_host((listen.host.as_str(), listen.port)).await {
            self.keep_waiting(&format!("its own name {} to resolve: {error}", listen.host));
            sleep(RETRY_PAUSE).await;
        }
    }
}

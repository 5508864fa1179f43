//! How long calls wait for BookKeeper's metadata: they outlast an election, and fail at once in a longer outage.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_types::clock::Clock;

use super::Url;

/// How long after the start of an outage calls are still retried, unless the option `timeout` is shorter.
const ELECTION_MAX: Duration = Duration::from_secs(5);
/// Pause before each retry.
const RETRY_AFTER: Duration = Duration::from_millis(100);

pub(super) struct Outage {
    clock: Arc<dyn Clock>,
    wait_max: Duration,
    /// When the first call failed since one succeeded.
    since: Mutex<Option<Duration>>,
}

impl Outage {
    pub(super) fn new(url: &Url, clock: &Arc<dyn Clock>) -> Outage {
        let wait_max = url.timeout.min(ELECTION_MAX);
        Outage { clock: Arc::clone(clock), wait_max, since: Mutex::default() }
    }

    /// A call has failed. Returns whether to retry it, after a pause.
    pub(super) fn waits(&self) -> bool {
        let now = self.clock.monotonic();
        let waits = now < *self.since.lock().get_or_insert(now) + self.wait_max;
        if waits {
            std::thread::sleep(RETRY_AFTER);
        }
        waits
    }

    /// A call has succeeded.
    pub(super) fn end(&self) {
        *self.since.lock() = None;
    }
}

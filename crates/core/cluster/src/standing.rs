//! Whether this node has heard all announcements (docs/design/peer-port.md#catching-up). The others call a node for as long as it
//! has a lease. So one whose lease may have lapsed does not know the current rights, until it has read them again.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_meta::MetaError;
use thetis_types::clock::Clock;
use thetis_types::sync::{Condvar, Mutex};

/// How long clients wait for a node that has been paused to find its way back.
const RETURN_WAIT_MAX: Duration = Duration::from_secs(3);
/// A node that has not been seen running for so long may have been paused.
const UNSEEN_MAX: Duration = Duration::from_millis(1_500);

type CatchUp = Box<dyn Fn() -> Result<(), MetaError> + Send + Sync>;

/// See the top of the file.
pub struct Standing {
    clock: Arc<dyn Clock>,
    lease: Mutex<Lease>,
    renewed: Condvar,
    catch_up: OnceLock<CatchUp>,
}

/// A time by both clocks, because the monotonic one stops while a machine is suspended.
#[derive(Clone, Copy)]
pub(crate) struct Moment(Duration, i64);

struct Lease {
    /// When the last renewal that counts was asked for.
    asked_at: Moment,
    ttl: Duration,
    running_at: Moment,
    /// Set by the first client that finds the lease run out.
    waited_until: Option<Duration>,
}

impl Moment {
    fn since(self, earlier: Moment) -> Duration {
        self.0.saturating_sub(earlier.0).max(Duration::from_millis(self.1.abs_diff(earlier.1)))
    }
}

impl Standing {
    /// That of a node that is about to take its first lease, and to read the rights after that.
    pub(crate) fn new(clock: Arc<dyn Clock>, ttl: Duration) -> Standing {
        let now = Moment(clock.monotonic(), clock.wall_ms());
        let lease = Lease { asked_at: now, ttl, running_at: now, waited_until: None };
        Standing {
            clock,
            lease: Mutex::new(lease),
            renewed: Condvar::new(),
            catch_up: OnceLock::new(),
        }
    }

    /// Has `catch_up` called whenever the node has been without a lease. Only the first call counts.
    pub fn catch_up_with(
        &self,
        catch_up: impl Fn() -> Result<(), MetaError> + Send + Sync + 'static,
    ) {
        self.catch_up.get_or_init(|| Box::new(catch_up));
    }

    /// Whether the node knows all acknowledged changes. After a pause, this blocks until it does, for a few seconds at most. A
    /// node that has seen its lease run out lacks metadata, and waiting would only stall clients that need none.
    #[must_use]
    pub fn is_informed(&self) -> bool {
        let mut lease = self.lease.lock();
        loop {
            let now = self.now();
            if now.since(lease.asked_at) < lease.ttl {
                lease.running_at = now;
                return true;
            }
            let was_paused = now.since(lease.running_at) > UNSEEN_MAX;
            let wait = if was_paused { RETURN_WAIT_MAX } else { Duration::ZERO };
            let left = lease.waited_until.get_or_insert(now.0 + wait).saturating_sub(now.0);
            if left.is_zero() || self.renewed.wait_for(&mut lease, left).timed_out() {
                return false;
            }
        }
    }

    pub(crate) fn now(&self) -> Moment {
        Moment(self.clock.monotonic(), self.clock.wall_ms())
    }

    /// Reads what the node may have missed. Call it with a lease, so that later changes are announced.
    pub(crate) fn catch_up(&self) -> Result<(), MetaError> {
        self.catch_up.get().map_or(Ok(()), |catch_up| catch_up())
    }

    /// Event: the node has missed nothing, and has a lease that lasts for `ttl` from `asked_at`.
    pub(crate) fn note_renewal(&self, asked_at: Moment, ttl: Duration) {
        *self.lease.lock() = Lease { asked_at, ttl, running_at: self.now(), waited_until: None };
        self.renewed.notify_all();
    }

    /// Event: the node runs, but has not renewed its lease.
    pub(crate) fn note_failure(&self) {
        let (mut lease, now) = (self.lease.lock(), self.now());
        // A failure right after a pause must not hide the pause.
        if now.since(lease.running_at) <= UNSEEN_MAX {
            lease.running_at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::clock::ManualClock;
    use thetis_types::testing::eventually;

    use super::*;

    const TTL: Duration = Duration::from_secs(3);

    #[test]
    fn clients_wait_after_a_pause_but_not_for_metadata_that_is_away() {
        let clock = Arc::new(ManualClock::default());
        let standing = Standing::new(clock.clone(), TTL);
        for _ in 0..3 {
            assert!(standing.is_informed());
            clock.advance(Duration::from_secs(1));
        }
        assert!(!standing.is_informed());
        assert_eq!(standing.lease.lock().waited_until, Some(clock.monotonic()));

        standing.note_renewal(standing.now(), TTL);
        clock.advance(TTL);
        standing.note_failure();
        std::thread::scope(|scope| {
            scope.spawn(|| standing.is_informed());
            let until = eventually("a client has asked", || standing.lease.lock().waited_until);
            assert_eq!(until, clock.monotonic() + RETURN_WAIT_MAX);
            standing.note_renewal(standing.now(), TTL);
        });
        assert!(standing.is_informed());
    }
}

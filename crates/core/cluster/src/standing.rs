//! Whether this node knows the current rights (docs/design/peer-port.md#catching-up). The others wait for a node to take over a
//! change for as long as it has a lease. So one whose lease may have lapsed is unsure, until it has read the rights again.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_meta::MetaError;
use thetis_types::Currency;
use thetis_types::clock::Clock;
use thetis_types::sync::{Condvar, Mutex};

/// How long clients wait for a node that has been paused to find its way back.
const RETURN_WAIT_MAX: Duration = Duration::from_secs(3);
/// A node that has not been seen running for so long may have been paused.
const UNSEEN_MAX: Duration = Duration::from_millis(1_500);
/// A node that renews its lease for so long without a successful read gets no changes, as behind a firewall that lets nothing in.
pub(crate) const UNREAD_MAX: Duration = Duration::from_secs(5);
/// How long a response of the other nodes holds.
const OTHERS_KNOWN_FOR: Duration = Duration::from_millis(2_500);

type CatchUp = Box<dyn Fn() -> Result<(), MetaError> + Send + Sync>;

/// See the top of the file.
pub struct Standing {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    renewed: Condvar,
    catch_up: OnceLock<CatchUp>,
}

/// A time by both clocks, because the monotonic one stops while a machine is suspended.
#[derive(Clone, Copy)]
pub(crate) struct Moment(Duration, i64);

/// What other nodes say while this one lacks metadata.
#[derive(Clone, Copy)]
pub(crate) enum Others {
    GoOn,
    LackMetadataToo,
}

struct State {
    /// When the last renewal that counts was asked for.
    asked_at: Moment,
    ttl: Duration,
    running_at: Moment,
    /// Set by the first client that finds the lease run out.
    waited_until: Option<Duration>,
    /// The end of the last read of metadata, or of the last time without a lease.
    read_at: Duration,
    /// Announcements that are being taken over, and whether one was not.
    hearing: usize,
    has_missed: bool,
    others: Option<(Others, Duration)>,
}

impl Moment {
    fn since(self, earlier: Moment) -> Duration {
        self.0.saturating_sub(earlier.0).max(Duration::from_millis(self.1.abs_diff(earlier.1)))
    }
}

impl State {
    fn has_lease(&self, now: Moment) -> bool {
        now.since(self.asked_at) < self.ttl
    }

    fn currency(&self, now: Moment) -> Currency {
        match self.has_lease(now) {
            _ if self.has_missed => Currency::Behind,
            true if self.asked_at.0 > self.read_at + UNREAD_MAX => Currency::Behind,
            true => Currency::Current,
            false if self.hearing > 0 => Currency::Behind,
            false => match self.others.filter(|(_, at)| now.0 < *at + OTHERS_KNOWN_FOR) {
                Some((Others::GoOn, _)) => Currency::Behind,
                Some((Others::LackMetadataToo, _)) => Currency::Unsure,
                None => Currency::CutOff,
            },
        }
    }
}

impl Standing {
    /// That of a node that is about to take its first lease, and to read the rights after that.
    pub(crate) fn new(clock: Arc<dyn Clock>, ttl: Duration) -> Standing {
        let now = Moment(clock.monotonic(), clock.wall_ms());
        let state = Mutex::new(State {
            asked_at: now,
            ttl,
            running_at: now,
            waited_until: None,
            read_at: now.0,
            hearing: 0,
            has_missed: false,
            others: None,
        });
        Standing { clock, state, renewed: Condvar::new(), catch_up: OnceLock::new() }
    }

    /// Has `catch_up` called whenever the node may have missed a change. Only the first call counts.
    pub fn catch_up_with(
        &self,
        catch_up: impl Fn() -> Result<(), MetaError> + Send + Sync + 'static,
    ) {
        self.catch_up.get_or_init(|| Box::new(catch_up));
    }

    /// After a pause, this blocks until the node has a lease again, for a few seconds at most. A node that has seen its lease
    /// run out lacks metadata, and waiting would only stall clients that need none.
    #[must_use]
    pub fn currency(&self) -> Currency {
        let mut state = self.state.lock();
        loop {
            let now = self.now();
            if state.has_lease(now) {
                state.running_at = now;
                return state.currency(now);
            }
            let was_paused = now.since(state.running_at) > UNSEEN_MAX;
            let wait = if was_paused { RETURN_WAIT_MAX } else { Duration::ZERO };
            let left = state.waited_until.get_or_insert(now.0 + wait).saturating_sub(now.0);
            if left.is_zero() || self.renewed.wait_for(&mut state, left).timed_out() {
                return state.currency(now);
            }
        }
    }

    /// Runs `take_over` for an announced change of rights, if the node can. Returns whether the change is applied.
    pub fn hear(&self, take_over: impl FnOnce() -> Result<(), MetaError>) -> bool {
        self.state.lock().hearing += 1;
        let is_applied = self.currency() == Currency::Current && take_over().is_ok();
        let mut state = self.state.lock();
        state.hearing -= 1;
        state.has_missed |= !is_applied;
        is_applied
    }

    pub(crate) fn now(&self) -> Moment {
        Moment(self.clock.monotonic(), self.clock.wall_ms())
    }

    pub(crate) fn lease_age(&self) -> Duration {
        self.now().since(self.state.lock().asked_at)
    }

    pub(crate) fn has_missed(&self) -> bool {
        self.state.lock().has_missed
    }

    /// Reads what the node may have missed. Call it with a lease, so that later changes are announced.
    pub(crate) fn catch_up(&self) -> Result<(), MetaError> {
        let read = || self.catch_up.get().map_or(Ok(()), |catch_up| catch_up());
        read()?;
        // A change may have been announced after that read began.
        if std::mem::take(&mut self.state.lock().has_missed) {
            read().inspect_err(|_| self.state.lock().has_missed = true)?;
        }
        Ok(())
    }

    /// Event: the node has missed nothing, and has a lease that lasts for `ttl` from `asked_at`.
    pub(crate) fn note_renewal(&self, asked_at: Moment, ttl: Duration) {
        let (mut state, now) = (self.state.lock(), self.now());
        if !state.has_lease(now) {
            state.read_at = now.0;
        }
        (state.asked_at, state.ttl) = (asked_at, ttl);
        (state.running_at, state.waited_until) = (now, None);
        self.renewed.notify_all();
    }

    /// Event: the node runs, but has not renewed its lease.
    pub(crate) fn note_failure(&self) {
        let (mut state, now) = (self.state.lock(), self.now());
        // A failure right after a pause must not hide the pause.
        if now.since(state.running_at) <= UNSEEN_MAX {
            state.running_at = now;
        }
    }

    /// Event: other nodes have responded.
    pub(crate) fn note_others(&self, others: Others) {
        self.state.lock().others = Some((others, self.clock.monotonic()));
    }

    /// Event: metadata has responded to a read.
    pub(crate) fn note_read(&self) {
        self.state.lock().read_at = self.clock.monotonic();
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::clock::ManualClock;
    use thetis_types::testing::eventually;

    use super::*;

    const TTL: Duration = Duration::from_secs(3);
    const SECOND: Duration = Duration::from_secs(1);

    fn standing() -> (Arc<ManualClock>, Standing) {
        let clock = Arc::new(ManualClock::default());
        (clock.clone(), Standing::new(clock, TTL))
    }

    #[test]
    fn clients_do_not_wait_for_metadata_that_is_away_unless_a_change_was_missed() {
        let (clock, standing) = standing();
        for _ in 0..3 {
            assert_eq!(standing.currency(), Currency::Current);
            clock.advance(SECOND);
        }
        assert_eq!(standing.currency(), Currency::CutOff);
        assert_eq!(standing.state.lock().waited_until, Some(clock.monotonic()));
        standing.note_others(Others::GoOn);
        assert_eq!(standing.currency(), Currency::Behind);
        standing.note_others(Others::LackMetadataToo);
        assert_eq!(standing.currency(), Currency::Unsure);

        assert!(!standing.hear(|| unreachable!("it has no metadata")));
        assert_eq!(standing.currency(), Currency::Behind);
        standing.catch_up().unwrap();
        standing.note_renewal(standing.now(), TTL);
        assert_eq!(standing.currency(), Currency::Current);
    }

    #[test]
    fn clients_wait_after_a_pause() {
        let (clock, standing) = standing();
        clock.advance(10 * TTL);
        standing.note_failure();
        std::thread::scope(|scope| {
            scope.spawn(|| standing.currency());
            let until = eventually("a client has asked", || standing.state.lock().waited_until);
            assert_eq!(until, clock.monotonic() + RETURN_WAIT_MAX);
            standing.note_renewal(standing.now(), TTL);
        });
        assert_eq!(standing.currency(), Currency::Current);
    }

    #[test]
    fn a_lease_without_reads_is_not_enough() {
        let (clock, standing) = standing();
        for _ in 0..=UNREAD_MAX.as_secs() {
            clock.advance(SECOND);
            standing.note_renewal(standing.now(), TTL);
        }
        assert_eq!(standing.currency(), Currency::Behind);
        standing.note_read();
        assert_eq!(standing.currency(), Currency::Current);
    }
}

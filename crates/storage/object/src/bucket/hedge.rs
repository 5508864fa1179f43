//! Hedging: a second request, on another connection, when the first is slow. Owns when it is sent, and what the two
//! responses mean together. `client` decides which requests may be carried out twice.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use thetis_types::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::wire::Failure;

/// The least time before a second request.
const DELAY_MIN: Duration = Duration::from_secs(1);
/// Bytes of the largest request that is sent twice. They double the delay.
const BYTES_MAX: u32 = 32 << 20;
/// Bytes from which a request counts as large. A narrow link slows only these.
const LARGE_BYTES: u32 = 1 << 20;
/// Durations that are remembered for each class of requests, and how many of the longest are ignored.
const SAMPLES: usize = 16;
const OUTLIERS: usize = 2;
/// Requests that earn one second request, and how many second requests can be saved up.
const REQUESTS_PER_HEDGE: u32 = 10;
const BURST_MAX: u32 = 16;
/// How long a creation waits for its other response after a conflict.
const CONFLICT_WAIT: Duration = Duration::from_millis(500);

/// What happens if a request is carried out twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Twice {
    /// The same as once.
    Same,
    /// The later one is refused.
    Conflicts,
    /// The later one may replace what the caller relies on, so there is no second request.
    Replaces,
}

/// The second requests to one bucket.
#[derive(Default)]
pub(super) struct Hedging(Mutex<State>);

#[derive(Default)]
struct State {
    /// The latest durations, by whether a request creates and whether it is large.
    durations: [[[Duration; SAMPLES]; 2]; 2],
    /// Requests that have yet to earn the second requests that were sent.
    debt: u32,
}

impl State {
    fn durations(&mut self, twice: Twice, bytes: u32) -> &mut [Duration; SAMPLES] {
        &mut self.durations[usize::from(twice == Twice::Conflicts)]
            [usize::from(bytes >= LARGE_BYTES)]
    }

    fn delay(&mut self, twice: Twice, bytes: u32) -> Duration {
        let mut sorted = *self.durations(twice, bytes);
        sorted.sort_unstable();
        (DELAY_MIN + DELAY_MIN * bytes / BYTES_MAX).max(2 * sorted[SAMPLES - 1 - OUTLIERS])
    }

    fn responded(&mut self, twice: Twice, bytes: u32, after: Duration) {
        let durations = self.durations(twice, bytes);
        durations.rotate_right(1);
        durations[0] = after;
        self.debt = self.debt.saturating_sub(1);
    }

    fn take_hedge(&mut self) -> bool {
        let has_one = self.debt <= (BURST_MAX - 1) * REQUESTS_PER_HEDGE;
        if has_one {
            self.debt += REQUESTS_PER_HEDGE;
        }
        has_one
    }
}

impl Hedging {
    /// Sends `request`, and once more if it is slow. The connection of the slower one is closed.
    pub(super) async fn send<T, F>(
        &self,
        twice: Twice,
        bytes: u64,
        request: impl Fn() -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        if twice == Twice::Replaces || bytes > BYTES_MAX {
            return request().await;
        }
        let timed = || async {
            let sent = Instant::now();
            let result = request().await;
            if matches!(result, Ok(_) | Err(Failure::Answered { status: 404, .. })) {
                self.0.lock().responded(twice, bytes, sent.elapsed());
            }
            result
        };
        let mut first = pin!(timed());
        let delay = self.0.lock().delay(twice, bytes);
        if let Ok(result) = timeout(delay, &mut first).await {
            return result;
        }
        if !self.0.lock().take_hedge() {
            return first.await;
        }
        tracing::debug!(?delay, "a slow request to the object store is sent a second time");
        let second = pin!(timed());
        match select(first, second).await.factor_first() {
            (Err(failure), other) if twice == Twice::Conflicts => {
                settle_creation(failure, other).await
            }
            (Err(failure), other) if failure.is_passing() => other.await,
            (result, _) => result,
        }
    }
}

/// The outcome of a creation of which one request has failed. It is a refusal only if both were refused.
async fn settle_creation<T>(
    failure: Failure,
    other: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let other = match failure.is_conflict() {
        // The other may have created the object, and its response may never come. The caller can look.
        true => timeout(CONFLICT_WAIT, other).await.unwrap_or(Err(Failure::Overtaken)),
        false => other.await,
    };
    other.map_err(|other| if failure.is_refusal() { other } else { failure })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_follows_a_slow_store_but_not_outliers_or_other_requests() {
        let (mut state, slow) = (State::default(), Duration::from_secs(4));
        for _ in 0..=OUTLIERS {
            assert_eq!(state.delay(Twice::Conflicts, BYTES_MAX), 2 * DELAY_MIN);
            state.responded(Twice::Conflicts, BYTES_MAX, slow);
        }
        assert_eq!(state.delay(Twice::Conflicts, BYTES_MAX), 2 * slow);
        assert_eq!(state.delay(Twice::Conflicts, 0), DELAY_MIN);
        assert_eq!(state.delay(Twice::Same, BYTES_MAX), 2 * DELAY_MIN);
    }

    #[test]
    fn second_requests_add_a_tenth_at_most() {
        let (mut state, mut hedges) = (State::default(), 0);
        for _ in 0..1_000 {
            state.responded(Twice::Same, 0, Duration::ZERO);
            hedges += u32::from(state.take_hedge());
        }
        assert!((100..=100 + BURST_MAX).contains(&hedges), "{hedges}");
    }

    #[tokio::test]
    async fn a_creation_is_refused_only_if_both_requests_were() {
        let status = |status| Failure::answered(status, String::new());
        for (one, other, both) in
            [(412, 412, 412), (412, 500, 500), (500, 412, 500), (503, 403, 503)]
        {
            let settled = settle_creation::<()>(status(one), async { Err(status(other)) }).await;
            assert_eq!(settled, Err(status(both)));
            assert_eq!(settle_creation(status(one), async { Ok(()) }).await, Ok(()));
        }
    }
}

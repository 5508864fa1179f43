//! Spaces out the logins that a broker refuses. Brokers limit logins, and an account may be locked after many failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_kafka::wire::ErrorCode;
use thetis_net::Address;
use thetis_types::clock::{Clock, Entropy};
use thetis_types::thread;

use super::ClientError;

/// The pause after a refusal doubles between these.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// How often a login is tried that a broker refuses only for their rate, and the longest pause before the first repetition.
const THROTTLED_TRIES_MAX: u64 = 8;
const THROTTLED_PAUSE_MS: u64 = 500;

/// How Amazon MSK says that.
const THROTTLED: &str = "Too many connects";

pub(super) fn is_throttled(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { message: Some(why), .. } if why.contains(THROTTLED))
}

/// The last refusal by one broker.
struct RefusedLogin {
    what: String,
    code: ErrorCode,
    message: Option<String>,
    pause: Duration,
    /// By the monotonic clock.
    until: Duration,
}

/// Shared by all connections of a link on one node.
pub struct LoginPacer {
    clock: Arc<dyn Clock>,
    refusals: Mutex<BTreeMap<Address, RefusedLogin>>,
}

impl LoginPacer {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> LoginPacer {
        LoginPacer { clock, refusals: Mutex::default() }
    }

    /// Calls `log_in`, unless the pause after a refusal lasts; then it repeats that refusal. Blocks.
    pub(super) fn pace<T>(
        &self,
        broker: &Address,
        entropy: &dyn Entropy,
        log_in: impl Fn() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        if let Some(RefusedLogin { what, code, message, until, .. }) =
            self.refusals.lock().get(broker)
            && self.clock.monotonic() < *until
        {
            return Err(ClientError::Refused {
                what: what.clone(),
                code: *code,
                message: message.clone(),
            });
        }
        let mut outcome = log_in();
        for tried in 1..THROTTLED_TRIES_MAX {
            if !outcome.as_ref().is_err_and(is_throttled) {
                break;
            }
            let half_ms = tried * THROTTLED_PAUSE_MS / 2;
            thread::sleep(Duration::from_millis(half_ms + entropy.next_u64() % half_ms));
            outcome = log_in();
        }
        let (mut refusals, now) = (self.refusals.lock(), self.clock.monotonic());
        match (&outcome, refusals.get(broker)) {
            (Ok(_), _) => drop(refusals.remove(broker)),
            // Another connection was refused at the same time.
            (Err(_), Some(known)) if now < known.until => {}
            (Err(ClientError::Refused { what, code, message }), known) => {
                let pause = known.map_or(PAUSE_MIN, |it| (it.pause * 2).min(PAUSE_MAX));
                let (what, code, message) = (what.clone(), *code, message.clone());
                refusals.insert(
                    broker.clone(),
                    RefusedLogin { what, code, message, pause, until: now + pause },
                );
            }
            (Err(_), _) => {}
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use thetis_types::clock::{ManualClock, SeededEntropy};

    use super::*;

    fn refused(why: &str) -> Result<(), ClientError> {
        let code = ErrorCode::SaslAuthenticationFailed;
        Err(ClientError::Refused { what: "log in".into(), code, message: Some(why.into()) })
    }

    #[test]
    fn refused_logins_get_rarer_and_throttled_ones_are_repeated() {
        let clock = Arc::new(ManualClock::default());
        let (pacer, entropy) = (LoginPacer::new(clock.clone()), SeededEntropy::new(1));
        let (broker, logins) = ("127.0.0.1:1".parse().unwrap(), Cell::new(0));
        let count = || logins.replace(logins.get() + 1);
        for _ in 0..600 {
            assert!(pacer.pace(&broker, &entropy, || (count(), refused("wrong")).1).is_err());
            clock.advance(Duration::from_millis(100));
        }
        assert_eq!(logins.replace(0), 8);

        clock.advance(PAUSE_MAX);
        let throttled_once =
            || if count() == 0 { refused("[id]: Too many connects") } else { Ok(()) };
        pacer.pace(&broker, &entropy, throttled_once).unwrap();
    }
}

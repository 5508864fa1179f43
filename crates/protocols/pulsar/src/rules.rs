//! What a partition keeps of its policies for each message, and the turn that orders its clients' admission.

use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use thetis_records::pulsar::Metadata;
use thetis_types::Offset;
use tokio::sync::MutexGuard;

use crate::error::Refused;
use crate::policies::table::{DELAYED_DELIVERY, ENCRYPTION_REQUIRED, MAX_UNACKED};
use crate::policies::{Policies, number};
use crate::wire::ServerError;

/// The policies that are asked for each message.
#[derive(Clone, Copy, Default, PartialEq)]
struct Rules {
    needs_encryption: bool,
    ignores_delays: bool,
    delay_ms_max: Option<i64>,
    unacked_max: Option<usize>,
}

impl Rules {
    fn of(policies: &Policies) -> Rules {
        let delays = policies.get(DELAYED_DELIVERY).unwrap_or(&Value::Null);
        let ignores_delays = delays["active"] == false;
        let longest = ["maxDeliveryDelayInMillis", "maxDelayInMillis"].map(|it| &delays[it]);
        let longest = longest.into_iter().filter_map(number).find(|ms| *ms > 0);
        Rules {
            needs_encryption: is_on(policies, ENCRYPTION_REQUIRED),
            ignores_delays,
            delay_ms_max: longest.filter(|_| !ignores_delays),
            unacked_max: limit(policies, MAX_UNACKED),
        }
    }
}

/// What a partition keeps for its policies.
#[derive(Default)]
pub(crate) struct Admission {
    /// Held from the checks of a client until it is connected, and while anything that such a client needs is deleted.
    turn: tokio::sync::Mutex<()>,
    rules: RwLock<Rules>,
    /// Where the stream ended when the partition was first found inactive, and when that was, in milliseconds since 1970.
    pub(crate) inactive_since: Mutex<Option<(Offset, i64)>>,
}

/// No other client connects to the partition while this exists, and none of its subscriptions expires.
pub(crate) type Turn<'a> = MutexGuard<'a, ()>;

impl Admission {
    pub(crate) async fn turn(&self) -> Turn<'_> {
        self.turn.lock().await
    }

    /// Takes over the rules in these policies. Returns whether they have changed.
    pub(crate) fn set_rules(&self, policies: &Policies) -> bool {
        let rules = Rules::of(policies);
        std::mem::replace(&mut *self.rules.write(), rules) != rules
    }

    /// Whether messages are delivered at once, whatever time they name.
    pub(crate) fn ignores_delays(&self) -> bool {
        self.rules.read().ignores_delays
    }

    /// The unacknowledged entries at which a shared subscription gets no more.
    pub(crate) fn unacked_max(&self) -> usize {
        self.rules.read().unacked_max.unwrap_or(usize::MAX)
    }

    /// Refuses a message that a policy forbids.
    pub(crate) fn check_message(&self, metadata: &Metadata) -> Result<(), Refused> {
        let rules = *self.rules.read();
        let delay_ms =
            metadata.deliver_at_time.map(|at| at.saturating_sub_unsigned(metadata.publish_time));
        let why = match rules.delay_ms_max {
            _ if rules.needs_encryption && metadata.encryption_keys.is_empty() => {
                format!("the policy {ENCRYPTION_REQUIRED} allows only encrypted messages")
            }
            // In the words that clients know.
            Some(max) if delay_ms > Some(max) => {
                format!("Exceeds max allowed delivery delay of {max} milliseconds")
            }
            _ => return Ok(()),
        };
        Err(Refused::not_allowed(why))
    }
}

pub(crate) fn is_on(policies: &Policies, name: &str) -> bool {
    policies.get(name).is_some_and(|it| *it == true || it == "true")
}

/// The limit of this name. One of 0 is none.
pub(crate) fn limit(policies: &Policies, name: &str) -> Option<usize> {
    usize::try_from(number(policies.get(name)?)?).ok().filter(|max| *max > 0)
}

/// Refuses one more beside `others` if the limit of this name forbids so many.
pub(crate) fn check_room(
    policies: &Policies,
    name: &str,
    error: ServerError,
    others: impl FnOnce() -> usize,
) -> Result<(), Refused> {
    match limit(policies, name) {
        Some(max) if others() >= max => {
            let message = format!("the limit of {max} is reached; raise the policy {name}");
            Err(Refused::new(error, message))
        }
        _ => Ok(()),
    }
}

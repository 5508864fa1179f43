//! Decides whether an object may be closed before its linger ends (docs/design/object-log.md). Pure
//! functions.
//!
//! Closing early costs requests, and helps only senders that are blocked until they get a response.
//! An object that lingers shows whether they are: their appends stop.

use std::time::Duration;

/// A longer linger is meant to save requests, so it is never shortened.
const LINGER_MAX: Duration = Duration::from_millis(250);
/// Each linger pays for one request. So many unused ones can be saved, and so many borrowed.
const SAVED_MAX: u32 = 8;
const BORROWED_MAX: u32 = 3;
/// How long senders count as blocked before objects linger again to check that.
const BLOCKED_FOR: Duration = Duration::from_secs(30);

/// How the appends of one object have arrived.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Arrivals {
    pub(crate) first_at: Duration,
    pub(crate) last_at: Duration,
    pub(crate) bytes: u64,
    pub(crate) entries: usize,
    /// The first arrived while an earlier object was being uploaded, so it has not waited for that.
    pub(crate) began_during_upload: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The cost of recent requests that time has not paid yet, and when that was.
    owed: Duration,
    owed_at: Duration,
    /// What the senders had sent when they were last seen to be blocked.
    blocked: Option<Arrivals>,
    /// The last object, if it has lingered.
    lingered: Option<Arrivals>,
}

impl Pace {
    /// Whether the `open` object need not linger.
    pub(crate) fn may_close(&self, open: &Arrivals, linger: Duration) -> bool {
        let is_complete = |it: Arrivals| it.entries == 1 || open.bytes >= it.bytes / 4 * 3;
        let requests = if self.blocked(open).is_some_and(is_complete) {
            SAVED_MAX + BORROWED_MAX
        } else if self.lingered.is_some() {
            // Save up first, so that two objects linger in a row.
            SAVED_MAX - 1
        } else {
            SAVED_MAX
        };
        linger <= LINGER_MAX && self.owed(open.first_at) < linger * requests
    }

    /// Event: an object was closed at `now`.
    pub(crate) fn closed(
        &mut self,
        object: &Arrivals,
        is_full: bool,
        linger: Duration,
        now: Duration,
    ) {
        let has_lingered = !is_full && now.saturating_sub(object.first_at) >= linger;
        // Blocked senders send as much as before, in less time. Others send less if they have less time.
        let is_repeated = self.blocked(object).is_some_and(|it| match it.entries {
            1 => object.entries == 1 && !object.began_during_upload,
            _ => (it.bytes / 4 * 3..=it.bytes * 2).contains(&object.bytes),
        });
        let is_free = is_repeated && !has_lingered && self.lingered.is_none();
        // An object that has waited longer must not save up requests for the next ones.
        let waited = object.last_at.saturating_sub(object.first_at).max(linger);
        // A little less, so that steady lingering pays off what was borrowed.
        let cost = if is_free { Duration::ZERO } else { waited - linger / 64 };
        let owed_max =
            linger.saturating_mul(SAVED_MAX + if is_full { 1 } else { BORROWED_MAX + 2 });
        self.owed = self.owed(object.first_at).saturating_add(cost).min(owed_max);
        self.owed_at = object.first_at;
        if object.began_during_upload {
            // A lone entry in a whole linger was chance, then.
            self.blocked = self.blocked.filter(|it| it.entries > 1);
        }
        // Only the second in a row has all that the senders have collected during a whole linger.
        if has_lingered && let Some(last) = self.lingered {
            let has_stopped = |it: &Arrivals| {
                !it.began_during_upload && it.last_at.saturating_sub(it.first_at) <= linger / 4
            };
            let is_alike = (last.entries == 1) == (object.entries == 1);
            self.blocked =
                (has_stopped(&last) && has_stopped(object) && is_alike).then_some(*object);
        }
        self.lingered = has_lingered.then_some(*object);
    }

    fn owed(&self, now: Duration) -> Duration {
        self.owed.saturating_sub(now.saturating_sub(self.owed_at))
    }

    fn blocked(&self, open: &Arrivals) -> Option<Arrivals> {
        self.blocked.filter(|it| open.first_at < it.first_at + BLOCKED_FOR)
    }
}

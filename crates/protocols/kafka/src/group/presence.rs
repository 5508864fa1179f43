//! The deadlines of a member of the consumer protocol, and what a handled request changes in them. None of it is in the log.

use std::time::Duration;

use super::consumers::Consumer;
use super::member::timeout;
use super::message::{ConsumerHeartbeat, ReplyTo, Response};

/// What is known of a member's being there. It is not in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Presence {
    /// When it joined, or this coordinator started.
    pub(super) since: Duration,
    /// When it is taken for gone.
    pub(super) session_deadline: Duration,
    /// When it must have given up what it has to give up.
    pub(super) revocation_deadline: Option<Duration>,
    /// When a classic member must have joined again, or synced.
    pub(super) rebalance_deadline: Option<Duration>,
    /// [`super::Topics::changes`] and the generation of ACLs when its regular expression was last matched.
    pub(super) matched_at: Option<(u64, u64)>,
}

impl Presence {
    pub(super) fn of(member: &Consumer, now: Duration) -> Presence {
        let revocation = now + timeout(member.rebalance_timeout_ms);
        Presence {
            since: now,
            session_deadline: now + member.session_timeout(),
            revocation_deadline: (!member.revoking.is_empty()).then_some(revocation),
            rebalance_deadline: None,
            matched_at: None,
        }
    }

    /// How long the group has waited for its `member` to give up partitions or to join again.
    pub(super) fn awaited(&self, member: &Consumer, now: Duration) -> Option<Duration> {
        let deadline = self.revocation_deadline.or(self.rebalance_deadline)?;
        Some((now + timeout(member.rebalance_timeout_ms)).saturating_sub(deadline))
    }

    pub(super) fn deadline(&self) -> Duration {
        let others = self.revocation_deadline.into_iter().chain(self.rebalance_deadline);
        others.fold(self.session_deadline, Duration::min)
    }
}

/// A request that was handled, and its response.
#[derive(Debug)]
pub(super) struct Heard {
    pub(super) reply_to: ReplyTo,
    pub(super) response: Response,
    /// The response if the log does not take the change.
    pub(super) unwritten: Response,
    pub(super) seen: Option<Seen>,
}

/// What a request changes in the [`Presence`] of its member.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) member_id: String,
    pub(super) session_timeout: Duration,
    pub(super) matched_at: Option<(u64, u64)>,
    pub(super) rebalancing: Rebalancing,
}

/// How far a classic member has come with joining again.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rebalancing {
    AsBefore,
    Told,
    Joined,
    Synced,
}

impl Seen {
    pub(super) fn of(beat: &ConsumerHeartbeat) -> Seen {
        Seen {
            member_id: beat.member_id.clone(),
            session_timeout: beat.session_timeout,
            matched_at: beat.matches.as_ref().map(|matches| (matches.seen, beat.acl_generation)),
            rebalancing: Rebalancing::AsBefore,
        }
    }

    pub(super) fn of_classic(id: &str, member: &Consumer, rebalancing: Rebalancing) -> Seen {
        Seen {
            member_id: id.to_owned(),
            session_timeout: member.session_timeout(),
            matched_at: None,
            rebalancing,
        }
    }
}

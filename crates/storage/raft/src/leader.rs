//! What the leader does for all nodes: it keeps the time of leases, confirms that it still leads before a read, and
//! puts changes into the log. Any member can be asked; one that does not lead says so and does nothing.
//!
//! # Leases
//!
//! Only the leader looks at a clock, and what it decides is an entry of the log. A lease never ends too early:
//!
//! 1. Whoever becomes the leader gives every lease its full time again, since an earlier leader may have renewed it.
//! 2. A renewal counts when a quorum confirms *after* it that this member still leads: a later leader begins later.
//! 3. The entry that ends leases is refused by the log unless the leader that decided it still leads.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{
    ChangeMembershipError, ClientWriteError, ForwardToLeader, LinearizableReadError, RaftError,
};
use openraft::impls::{BasicNode, ProgressResponder};
use openraft::{ChangeMembers, Instant as _, RaftMetrics, ReadPolicy};
use thetis_meta::replica::{Command, CommandOutcome};
use thetis_meta::{AdaptiveTimeout, LeaseId, Renewal};
use thetis_types::{map_of, set_of};
use tokio::time::{sleep, timeout};

use crate::machine::Applied;
use crate::message::{Call, Failure, MembersChange, REMOVED, Reply};
use crate::types::{LeaderId, Library, MemberId, Types};

/// How long the leader works on a call before it gives up on a quorum.
pub(crate) const WORK_MAX: Duration = Duration::from_secs(8);

/// Election timeouts after which a leader stops waiting for a confirmation, so that the caller looks for another leader.
const CONFIRM_TIMEOUTS: u32 = 3;

/// Pause before a change of members is tried again that found another one under way.
const CHANGE_AGAIN: Duration = Duration::from_millis(50);

type Changed =
    Result<openraft::raft::ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>>;

/// A member as it answers calls.
#[derive(Clone)]
pub(crate) struct Leader {
    pub(crate) raft: Library,
    pub(crate) applied: Applied,
    pub(crate) timeout: Arc<AdaptiveTimeout>,
    /// Held while leases are ended. Otherwise every call would write the same entry, and a slow log would fall behind.
    pub(crate) ending: Arc<tokio::sync::Mutex<()>>,
}

impl Leader {
    /// Does what is asked, if this member leads.
    pub(crate) async fn answer(&self, call: Call) -> Result<Reply, Failure> {
        let is_harmless = call.is_harmless();
        timeout(WORK_MAX, self.work(call)).await.unwrap_or_else(|_| {
            let what = format!("no quorum of the members responded within {WORK_MAX:?}");
            Err(if is_harmless { Failure::Refused(what) } else { Failure::Unknown(what) })
        })
    }

    async fn work(&self, call: Call) -> Result<Reply, Failure> {
        match call {
            Call::Barrier => {
                self.end_lapsed().await?;
                Ok(Reply::Ready(self.confirm().await?))
            }
            Call::Get(_) | Call::Range(..) => {
                Err(Failure::Refused("members read their own copy".to_owned()))
            }
            Call::Change(command) => {
                self.end_lapsed().await?;
                let (answer, index) = self.write(command, None).await?;
                Ok(Reply::Changed(answer, index))
            }
            Call::Renew(lease) => self.renew(lease).await,
            Call::Sweep => {
                let (count, index) = self.end_lapsed().await?;
                Ok(Reply::Changed(CommandOutcome::Ended(count), index))
            }
            Call::Members(change) => self.change_members(change).await,
        }
    }

    /// Confirms with a quorum that this member leads; returns the entry up to which everybody has to read, which is
    /// applied here.
    async fn confirm(&self) -> Result<u64, Failure> {
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        let confirmed = timeout(self.timeout.get() * CONFIRM_TIMEOUTS, confirmed).await;
        match confirmed.map_err(|_| Failure::NotLeader(None))? {
            Ok(read) => Ok(read.log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(not_leader(to))
            }
            // This run has ended: the caller asks again.
            Err(error) => Err(Failure::Unknown(error.to_string())),
        }
    }

    /// Whether a quorum has responded to this leader within the election timeout.
    pub(crate) fn has_quorum(&self) -> bool {
        let acked = self.raft.metrics().borrow_watched().last_quorum_acked;
        acked.is_some_and(|acked| acked.elapsed() < self.timeout.get())
    }

    /// Refuses a change on a leader that is cut off. Once the change is in the log, its outcome would be unknown.
    async fn check_quorum(&self) -> Result<(), Failure> {
        if self.has_quorum() { Ok(()) } else { self.confirm().await.map(drop) }
    }

    /// The term in which this member leads, its leases' time begun.
    fn lead(&self) -> Result<LeaderId, Failure> {
        let leader = self.raft.as_leader().map_err(not_leader)?.to_committed_leader_id();
        self.applied.keep_time_of(leader);
        Ok(leader)
    }

    /// Ends the leases whose time is over, before anything is read or written that could show it. Returns how many
    /// keys went, and the entry that did it.
    async fn end_lapsed(&self) -> Result<(u64, u64), Failure> {
        self.lead()?;
        if self.applied.lapsed().is_empty() {
            return Ok((0, 0));
        }
        let _ending = self.ending.lock().await;
        let leader = self.lead()?;
        let lapsed = self.applied.lapsed();
        if lapsed.is_empty() {
            return Ok((0, *self.applied.index.borrow()));
        }
        match self.write(Command::End(lapsed), Some(leader)).await? {
            (CommandOutcome::Ended(count), index) => Ok((count, index)),
            (other, _) => unreachable!("the end of leases is answered with {other:?}"),
        }
    }

    async fn renew(&self, lease: LeaseId) -> Result<Reply, Failure> {
        // No write comes first: the lease could lapse during it.
        self.lead()?;
        self.applied.renew(lease);
        let index = self.confirm().await?;
        // Now every earlier entry is applied, also one by which an earlier leader ended it.
        if self.applied.is_alive(lease) {
            return Ok(Reply::Renewed(Renewal::Renewed, index));
        }
        // Its time may have ended just now, and once that is said, no later leader may give it time again.
        let (_, ended) = self.end_lapsed().await?;
        Ok(Reply::Renewed(Renewal::Lapsed, index.max(ended)))
    }

    /// Puts a command into the log and waits until it is applied here. With a leader, only if that one still leads.
    async fn write(
        &self,
        command: Command,
        only: Option<LeaderId>,
    ) -> Result<(CommandOutcome, u64), Failure> {
        self.check_quorum().await?;
        let (responder, answer) = ProgressResponder::complete_only();
        let mut write = self.raft.write(command).responder(responder);
        if let Some(leader) = only {
            write = write.with_leader(leader);
        }
        let unknown = |error: &dyn std::error::Error| Failure::Unknown(error.to_string());
        write.await.map_err(|stopped| unknown(&stopped))?;
        match answer.await.map_err(|gone| unknown(&gone))? {
            Ok(done) => {
                let answer = done.data.expect("a command has an answer");
                Ok((answer, done.log_id.index()))
            }
            Err(ClientWriteError::ForwardToLeader(to)) => Err(not_leader(to)),
            Err(error) => Err(unknown(&error)),
        }
    }

    async fn change_once(&self, change: MembersChange) -> Changed {
        match change {
            MembersChange::Add(member, address) => {
                self.raft.add_learner(member.0, BasicNode::new(address), false).await
            }
            MembersChange::Promote(member) => {
                let voter = ChangeMembers::AddVoterIds(set_of([member.0]));
                self.raft.change_membership(voter, true).await
            }
            MembersChange::Demote(member) => {
                let voter = ChangeMembers::RemoveVoters(set_of([member.0]));
                self.raft.change_membership(voter, true).await
            }
            MembersChange::Move(member, address) => {
                // Safe, because nobody talks to a member before it has said its name.
                let node = map_of([(member.0, BasicNode::new(address))]);
                self.raft.change_membership(ChangeMembers::SetNodes(node), true).await
            }
            MembersChange::Remove(member) => {
                let gone = set_of([member.0]);
                let is_voter = self.raft.voter_ids().any(|voter| voter == member.0);
                let change = match is_voter {
                    true => ChangeMembers::RemoveVoters(gone),
                    false => ChangeMembers::RemoveNodes(gone),
                };
                self.raft.change_membership(change, false).await
            }
        }
    }

    /// Returns once the members of this entry, or later ones, are visible here. The library publishes them only after
    /// it has answered the change.
    pub(crate) async fn sees_members_of(&self, index: u64) {
        let is_seen = |metrics: &RaftMetrics<Types>| {
            metrics.membership_config.log_id().is_some_and(|id| id.index() >= index)
        };
        // The change is committed even if this member is cut off or stops now.
        let _ = self.raft.wait(Some(WORK_MAX)).metrics(is_seen, "the new members").await;
    }

    /// Refuses a change after which too few voters would respond. It would take effect at once, and could never be committed
    /// or undone.
    async fn check_new_voters(&self, change: &MembersChange) -> Result<(), Failure> {
        let mut voters = set_of(self.raft.voter_ids());
        let is_changed = match change {
            MembersChange::Promote(member) => voters.insert(member.0),
            MembersChange::Demote(member) | MembersChange::Remove(member) => {
                voters.remove(&member.0)
            }
            MembersChange::Add(..) | MembersChange::Move(..) => false,
        };
        // The library refuses the last voter's removal in its own words.
        if !is_changed || voters.is_empty() {
            return Ok(());
        }
        let have_quorum = |metrics: &RaftMetrics<Types>| {
            let heard = |voter: &u64| *metrics.heartbeat.as_ref()?.get(voter)?;
            let responds = |voter: &&u64| {
                **voter == metrics.id
                    || heard(voter).is_some_and(|at| at.elapsed() < self.timeout.get())
            };
            voters.iter().filter(responds).count() > voters.len() / 2
        };
        let wait = self.raft.wait(Some((self.timeout.get() * CONFIRM_TIMEOUTS).min(WORK_MAX / 2)));
        if wait.metrics(have_quorum, "the new voters").await.is_ok() {
            return Ok(());
        }
        self.lead()?;
        let why = "too few of the voters after this change respond; first start the nodes that are down, or remove them";
        Err(Failure::Refused(why.to_owned()))
    }

    async fn change_members(&self, change: MembersChange) -> Result<Reply, Failure> {
        let changed = loop {
            self.lead()?;
            self.check_quorum().await?;
            if let MembersChange::Move(member, address) = &change {
                // A deposed leader may not know a new member.
                self.confirm().await?;
                let members = self.raft.metrics().borrow_watched().membership_config.clone();
                // A move is reported several times, and does not bring back a member that was removed.
                match members.get_node(&member.0) {
                    None => return Err(Failure::Refused(REMOVED.to_owned())),
                    Some(node) if node.addr == *address => {
                        return Ok(Reply::Ready(members.log_id().map_or(0, |id| id.index())));
                    }
                    Some(_) => {}
                }
            }
            self.check_new_voters(&change).await?;
            let changed = self.change_once(change.clone()).await;
            let is_busy = matches!(
                &changed,
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_)
                        | ChangeMembershipError::UncommittedLeaderLog(_)
                )))
            );
            if !is_busy {
                break changed;
            }
            // One change at a time: several nodes may join at once. And a new leader must first commit an entry.
            sleep(CHANGE_AGAIN).await;
        };
        match changed {
            Ok(done) => {
                // The next change is decided by these members.
                self.sees_members_of(done.log_id.index()).await;
                Ok(Reply::Ready(done.log_id.index()))
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(Failure::Refused(error.to_string()))
            }
            // An entry that this member has discarded may be committed by the next leader.
            Err(error) => Err(Failure::Unknown(error.to_string())),
        }
    }
}

fn not_leader(to: ForwardToLeader<Types>) -> Failure {
    let known = to.leader_id.zip(to.leader_node);
    Failure::NotLeader(known.map(|(id, node)| (MemberId(id), node.addr)))
}

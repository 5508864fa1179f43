//! What nodes say to each other: the messages of the Raft library, and calls for the leader. Owns no connection.

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, TransferLeaderRequest, VoteRequest};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use serde::{Deserialize, Serialize};
use thetis_meta::replica::{Command, CommandOutcome, Rows};
use thetis_meta::{Key, KeyRange, LeaseId, Page, Renewal, Versioned};

use crate::types::{MemberId, Types};

/// Why a member has failed whose cluster goes on without it. Leaders send this text.
pub(crate) const REMOVED: &str = "this node was removed from the cluster";

/// A request. The comment names the type of the answer, which is said as a `Result` of it and [`Broken`].
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// [`Appended`].
    Append(AppendEntriesRequest<Types>),
    /// `VoteResponse`.
    Vote(Candidacy),
    /// `VoteResponse`.
    PreVote(Candidacy),
    /// `TransferLeaderResponse`.
    Transfer(TransferLeaderRequest<Types>),
    /// The next rows of a snapshot: `()`.
    Snapshot(Rows),
    /// The end of the snapshot: `SnapshotResponse`.
    Install(VoteOf<Types>, SnapshotMetaOf<Types>),
    /// `Result<Reply, Failure>`.
    Call(Call),
    /// Part of version 1, but no release sends it.
    Follow,
    /// [`MemberLocation`]. A member before 0.6.0 closes the connection.
    Locate(MemberId),
    /// The same bytes. A member before 0.6.0 closes the connection.
    Echo(Bytes),
}

/// A request for a vote. The library's own has other bytes in each of its releases.
#[derive(Serialize, Deserialize)]
pub(crate) struct Candidacy {
    pub(crate) vote: VoteOf<Types>,
    pub(crate) last_log_id: Option<LogIdOf<Types>>,
    /// Whether the leader has asked the candidate to take over.
    pub(crate) is_transfer: bool,
}

impl From<VoteRequest<Types>> for Candidacy {
    fn from(request: VoteRequest<Types>) -> Candidacy {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Candidacy { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

/// What a member knows of addresses.
#[derive(Serialize, Deserialize)]
pub(crate) struct MemberLocation {
    /// Where it has last seen the member that was asked for.
    pub(crate) seen_at: Option<String>,
    /// The address that its own process advertises.
    pub(crate) own: String,
}

/// The last entry that a member has of those it got, or why it has none.
pub(crate) type Appended = Result<Option<LogIdOf<Types>>, StreamAppendError<Types>>;

/// Why a member could not do its part.
pub(crate) type Broken = String;

/// Something that only the leader can do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Says which entry somebody must have applied to read what is current: [`Reply::Ready`].
    Barrier,
    /// Part of version 1, but no release sends it.
    Get(Key),
    /// Part of version 1, but no release sends it.
    Range(KeyRange, u32),
    /// [`Reply::Changed`].
    Change(Command),
    /// [`Reply::Renewed`].
    Renew(LeaseId),
    /// Ends leases whose time is over: [`Reply::Changed`].
    Sweep,
    /// Changes who the members are: [`Reply::Ready`].
    Members(MembersChange),
}

/// A change of the members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum MembersChange {
    /// Adds a member that gets the log and does not vote.
    Add(MemberId, String),
    /// Lets it vote.
    Promote(MemberId),
    /// It is somewhere else now.
    Move(MemberId, String),
    /// Removes it for good.
    Remove(MemberId),
    /// It goes on getting the log, and does not vote. Only from level 1 on.
    Demote(MemberId),
}

impl Call {
    /// Whether it may be sent again although the last one may have been done.
    pub(crate) fn is_repeatable(&self) -> bool {
        match self {
            Call::Change(command) => matches!(command, Command::End(_)),
            Call::Barrier
            | Call::Get(_)
            | Call::Range(..)
            | Call::Renew(_)
            | Call::Sweep
            | Call::Members(_) => true,
        }
    }

    /// Whether its caller need not know if it was done although it failed.
    pub(crate) fn is_harmless(&self) -> bool {
        self.is_repeatable() && !matches!(self, Call::Members(_))
    }
}

/// What the leader answers.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// Whoever has applied the log up to this entry knows it.
    Ready(u64),
    /// What the key holds.
    Value(Option<Versioned>),
    /// A page of the range.
    Page(Page),
    /// What became of a command, and the entry that it was.
    Changed(CommandOutcome, u64),
    /// Whether the lease goes on, and the entry up to which that is known.
    Renewed(Renewal, u64),
}

/// Why the leader did not answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Failure {
    /// This member does not lead, so nothing was done. Perhaps it knows who does, and where.
    #[error("the member does not lead")]
    NotLeader(Option<(MemberId, String)>),
    /// Nothing was done, and nothing will be if it is asked again.
    #[error("{0}")]
    Refused(String),
    /// It may have been done.
    #[error("{0}")]
    Unknown(String),
}

/// The responses to [`Request::Follow`] in version 1.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum News {
    /// These keys changed by entries up to this one.
    Changed(u64, Vec<Key>),
    /// Anything may have changed up to this entry. Also the first that is said.
    Anything(u64),
    /// Nothing changed for a while.
    Quiet,
}

#[cfg(test)]
mod tests;

//! What goes into the coordinator and what comes out of it: plain values, no wire messages.
//!
//! Owns the vocabulary only. The broker's map turns requests of the wire into these and these
//! answers into responses of the version that was asked.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::consumers::{Consumer, Share};
use crate::partition::End;
use crate::wire::ErrorCode;

pub use crate::coordinator::machine::{Now, Record, ReplyTo, Token, Written};

/// What happens to the coordinator. Batches may settle in any order, and are acted on in the order of their tokens.
/// [`crate::coordinator::machine::Event::Tick`] is wanted at [`super::Coordinator::next_deadline`].
pub type Event = crate::coordinator::machine::Event<Request>;

/// What the caller has to do.
pub type Effect = crate::coordinator::machine::Effect<Response>;

/// What can be asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Become or stay a member. Answered when the group's next generation begins.
    Join(Join),
    /// Fetch one's assignment; the leader brings everybody's.
    Sync(Sync),
    /// Say that one is alive.
    Heartbeat(Heartbeat),
    /// Leave, one or several members.
    Leave(Leave),
    /// Join, stay in or leave a group of the consumer protocol.
    Consume(ConsumerHeartbeat),
    /// Commit offsets.
    Commit(Commit),
    /// Read committed offsets.
    FetchOffsets(FetchOffsets),
    /// Say how many transactions have ended here; see [`InTransaction`].
    CountEnds {
        /// The group.
        group_id: String,
    },
    /// A transaction has ended: the offsets that were committed in it count, or never will.
    EndTransaction(End),
    /// Name all groups.
    List,
    /// Show one group.
    Describe {
        /// The group.
        group_id: String,
    },
    /// Show one group of the consumer protocol.
    DescribeConsumers {
        /// The group.
        group_id: String,
    },
    /// Delete an empty group and its offsets.
    DeleteGroup {
        /// The group.
        group_id: String,
    },
    /// Delete some offsets of a group.
    DeleteOffsets {
        /// The group.
        group_id: String,
        /// Topics and their partitions.
        topics: Vec<(String, Vec<i32>)>,
    },
    /// Topics were deleted: remove their offsets from all groups. Ask after the names have stopped
    /// resolving and before they may be created again.
    ForgetTopic {
        /// Their names.
        topics: TopicNames,
    },
}

impl Request {
    /// The one group this is about.
    #[must_use]
    pub fn group_id(&self) -> Option<&str> {
        match self {
            Request::Join(Join { group_id, .. })
            | Request::Sync(Sync { group_id, .. })
            | Request::Heartbeat(Heartbeat { group_id, .. })
            | Request::Leave(Leave { group_id, .. })
            | Request::Consume(ConsumerHeartbeat { group_id, .. })
            | Request::Commit(Commit { group_id, .. })
            | Request::FetchOffsets(FetchOffsets { group_id, .. })
            | Request::CountEnds { group_id }
            | Request::Describe { group_id }
            | Request::DescribeConsumers { group_id }
            | Request::DeleteGroup { group_id }
            | Request::DeleteOffsets { group_id, .. } => Some(group_id),
            Request::List | Request::ForgetTopic { .. } | Request::EndTransaction(_) => None,
        }
    }
}

/// A protocol (assignment strategy) a member offers, most wanted first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// Its name.
    pub name: String,
    /// The member's metadata under it; its subscription, for consumers.
    pub metadata: Bytes,
}

/// JoinGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// The group.
    pub group_id: String,
    /// The member's id; empty when it has none yet.
    pub member_id: String,
    /// Name of a static member.
    pub group_instance_id: Option<String>,
    /// The client's name for itself.
    pub client_id: String,
    /// Where it connects from.
    pub client_host: String,
    /// Milliseconds without heartbeat after which the member is gone.
    pub session_timeout_ms: i32,
    /// Milliseconds the member may take to rejoin; negative (version 0 has no such field): the
    /// session timeout.
    pub rebalance_timeout_ms: i32,
    /// Type of the protocols, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The protocols it offers.
    pub protocols: Vec<Protocol>,
    /// Version 4 and later: a new dynamic member is sent back once to learn its id, so that
    /// a client that disconnects leaves no member behind.
    pub requires_known_member_id: bool,
    /// Version 9 and later: the client knows the field `skip_assignment`.
    pub can_skip_assignment: bool,
}

/// SyncGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sync {
    /// The group.
    pub group_id: String,
    /// The member.
    pub member_id: String,
    /// Its static name.
    pub group_instance_id: Option<String>,
    /// The generation it has joined.
    pub generation: i32,
    /// Checked when present (version 5 and later).
    pub protocol_type: Option<String>,
    /// Checked when present (version 5 and later).
    pub protocol: Option<String>,
    /// From the leader: the assignment of each member.
    pub assignments: Vec<(String, Bytes)>,
}

/// Heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The group.
    pub group_id: String,
    /// The member.
    pub member_id: String,
    /// Its static name.
    pub group_instance_id: Option<String>,
    /// The generation it believes in.
    pub generation: i32,
}

/// ConsumerGroupHeartbeat. What is `None` is as the member said before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerHeartbeat {
    /// The group.
    pub group_id: String,
    /// The member; empty if it is to get an id.
    pub member_id: String,
    /// The epoch it was told last; 0 to join, negative to leave.
    pub epoch: i32,
    /// Its static name; also there if it did not change.
    pub group_instance_id: Option<String>,
    /// Where it stands.
    pub rack_id: Option<String>,
    /// The client's name for itself.
    pub client_id: String,
    /// Where it connects from.
    pub client_host: String,
    /// Milliseconds that it may take to give up partitions.
    pub rebalance_timeout_ms: Option<i32>,
    /// Topics to which it subscribes.
    pub topics: Option<Vec<String>>,
    /// Regular expression by which it subscribes; empty for none.
    pub pattern: Option<String>,
    /// The response to [`Response::Match`].
    pub matches: Option<Matches>,
    /// Changes whenever the member may have got or lost a right.
    pub acl_generation: u64,
    /// The assignor that it wants.
    pub assignor: Option<String>,
    /// What it reads.
    pub owned: Option<Share>,
    /// Silence after which it is gone.
    pub session_timeout: Duration,
    /// Whether it is a ShareGroupHeartbeat.
    pub is_share: bool,
}

/// Names of topics, perhaps very many.
pub type TopicNames = Arc<BTreeSet<String>>;

/// The topics that a regular expression matches and that the member may know of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Matches {
    /// [`super::Topics::changes`] before they were looked for.
    pub seen: u64,
    /// Their names.
    pub topics: BTreeSet<String>,
}

/// A member of a group by either of its names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberIdentity {
    /// Its id; empty when it is named by instance id alone.
    pub member_id: String,
    /// Its static name.
    pub group_instance_id: Option<String>,
}

/// LeaveGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leave {
    /// The group.
    pub group_id: String,
    /// Who leaves.
    pub members: Vec<MemberIdentity>,
}

/// An offset to commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitPartition {
    /// The partition.
    pub partition: i32,
    /// The next offset to read.
    pub offset: i64,
    /// Leader epoch of the last record read, -1 when unknown.
    pub leader_epoch: i32,
    /// Text of the client's own.
    pub metadata: String,
    /// Time of the commit, milliseconds since 1970; `None`: now (only version 1 sends one).
    pub timestamp_ms: Option<i64>,
}

/// OffsetCommit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The group.
    pub group_id: String,
    /// The member; empty for a consumer that manages its partitions itself.
    pub member_id: String,
    /// Its static name.
    pub group_instance_id: Option<String>,
    /// The generation; -1 for a consumer that manages its partitions itself.
    pub generation: i32,
    /// Milliseconds to keep the offsets (versions 2 to 4); `None`: the configured retention.
    pub retention_ms: Option<i64>,
    /// Topics with their offsets.
    pub topics: Vec<(String, Vec<CommitPartition>)>,
    /// Set when the offsets count only if a transaction commits.
    pub transaction: Option<InTransaction>,
}

/// The transaction in which offsets are committed. Its coordinator has said that it is open, after [`Request::CountEnds`]
/// was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InTransaction {
    /// Whose transaction.
    pub producer_id: i64,
    /// The producer's epoch.
    pub producer_epoch: i16,
    /// What [`Request::CountEnds`] was answered with.
    pub ends: u64,
}

/// OffsetFetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchOffsets {
    /// The group.
    pub group_id: String,
    /// Topics and partitions; `None`: all that have an offset.
    pub topics: Option<Vec<(String, Vec<i32>)>>,
    /// Refuse to say what an open transaction may still change.
    pub requires_stable: bool,
    /// Id and epoch of a member that asks; `None` for others.
    pub member: Option<(String, i32)>,
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// To [`Request::Join`].
    Join(Joined),
    /// To [`Request::Sync`].
    Sync(Synced),
    /// To [`Request::Heartbeat`].
    Heartbeat(ErrorCode),
    /// To [`Request::Leave`].
    Leave(Left),
    /// To [`Request::Consume`].
    Consume(Result<Consuming, ErrorCode>),
    /// To [`Request::Consume`]: say which topics this regular expression matches, and ask again. With what it
    /// matched before, if only topics have changed since.
    Match(String, Option<Matches>),
    /// To [`Request::Commit`]: a code for every partition of the request, in its order.
    Commit(Vec<(String, Vec<(i32, ErrorCode)>)>),
    /// To [`Request::Commit`]: one of the producer's transactions has ended meanwhile, perhaps this one. Make sure again.
    Unverified,
    /// To [`Request::CountEnds`].
    Ends(u64),
    /// To [`Request::EndTransaction`].
    EndTransaction(ErrorCode),
    /// To [`Request::FetchOffsets`].
    FetchOffsets(Vec<(String, Vec<FetchedOffset>)>),
    /// To [`Request::FetchOffsets`]: the member may not read them.
    NoOffsets(ErrorCode),
    /// To [`Request::List`], by name.
    List(Vec<Listing>),
    /// To [`Request::Describe`].
    Describe(Description),
    /// To [`Request::DescribeConsumers`]; `None` if there is no such group of this protocol.
    DescribeConsumers(Option<ConsumersDescription>),
    /// To [`Request::DeleteGroup`].
    DeleteGroup(ErrorCode),
    /// To [`Request::DeleteOffsets`].
    DeleteOffsets {
        /// About the group as a whole.
        code: ErrorCode,
        /// A code for every partition of the request; empty when `code` is an error.
        topics: Vec<(String, Vec<(i32, ErrorCode)>)>,
    },
    /// To [`Request::ForgetTopic`]: the offsets are durably gone, or they are not and the request
    /// has to be made again.
    ForgetTopic(ErrorCode),
}

/// A member as the leader is told of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    /// Its id.
    pub member_id: String,
    /// Its static name.
    pub group_instance_id: Option<String>,
    /// Its metadata under the chosen protocol.
    pub metadata: Bytes,
}

/// Response to a join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// Result.
    pub code: ErrorCode,
    /// The generation; -1 on error.
    pub generation: i32,
    /// Type of the group's protocols.
    pub protocol_type: Option<String>,
    /// The protocol chosen.
    pub protocol: Option<String>,
    /// The leader's id; empty on error.
    pub leader: String,
    /// The leader is not to assign: the group is stable and keeps its assignment.
    pub skip_assignment: bool,
    /// The member's own id.
    pub member_id: String,
    /// All members, for the leader alone.
    pub members: Vec<JoinedMember>,
}

impl Joined {
    /// A refusal.
    #[must_use]
    pub fn refused(code: ErrorCode, member_id: &str) -> Joined {
        Joined {
            code,
            generation: -1,
            protocol_type: None,
            protocol: None,
            leader: String::new(),
            skip_assignment: false,
            member_id: member_id.to_owned(),
            members: Vec::new(),
        }
    }
}

/// Response to a sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    /// Result.
    pub code: ErrorCode,
    /// Type of the group's protocols.
    pub protocol_type: Option<String>,
    /// The protocol chosen.
    pub protocol: Option<String>,
    /// The member's assignment.
    pub assignment: Bytes,
}

impl Synced {
    /// A refusal.
    #[must_use]
    pub fn refused(code: ErrorCode) -> Synced {
        Synced { code, protocol_type: None, protocol: None, assignment: Bytes::new() }
    }
}

/// Response to a heartbeat of the consumer protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consuming {
    /// The member.
    pub member_id: String,
    /// Its epoch.
    pub epoch: i32,
    /// What it is to read, if that has changed or it said everything anew.
    pub share: Option<Share>,
    /// Others have to let go of partitions before it has all that it is to read.
    pub waits: bool,
}

/// Response to a leave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Left {
    /// About the request as a whole.
    pub code: ErrorCode,
    /// A code for each member of the request, in its order.
    pub members: Vec<(MemberIdentity, ErrorCode)>,
}

/// A committed offset as read; offset and epoch are -1 and the text empty when there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedOffset {
    /// The partition.
    pub partition: i32,
    /// The committed offset.
    pub offset: i64,
    /// Its leader epoch.
    pub leader_epoch: i32,
    /// Its text.
    pub metadata: String,
    /// [`ErrorCode::UnstableOffsetCommit`] where it may still change.
    pub code: ErrorCode,
}

/// State of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No members; it may have offsets.
    Empty,
    /// Waiting for members to join.
    PreparingRebalance,
    /// Waiting for the leader's assignment and for its record to be durable.
    CompletingRebalance,
    /// Members have their assignments.
    Stable,
    /// No such group.
    Dead,
}

impl State {
    /// The name Kafka's tools know.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::PreparingRebalance => "PreparingRebalance",
            State::CompletingRebalance => "CompletingRebalance",
            State::Stable => "Stable",
            State::Dead => "Dead",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A group in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// Its name.
    pub group_id: String,
    /// Type of its protocols; empty when it never had members.
    pub protocol_type: String,
    /// The name of its state.
    pub state: &'static str,
    /// `classic`, `consumer` or `share`.
    pub kind: &'static str,
}

/// A group of the consumer protocol as shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumersDescription {
    /// Whether it is a share group.
    pub is_share: bool,
    /// The name of its state.
    pub state: &'static str,
    /// Its epoch.
    pub epoch: i32,
    /// The epoch for which partitions were last shared out.
    pub target_epoch: i32,
    /// How they were.
    pub assignor: &'static str,
    /// Its members by id, each with what it is to have in the end.
    pub members: Vec<(String, Arc<Consumer>, Share)>,
}

/// A member as shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    /// Its id.
    pub member_id: String,
    /// Its static name.
    pub group_instance_id: Option<String>,
    /// The client's name for itself.
    pub client_id: String,
    /// Where it connects from.
    pub client_host: String,
    /// Its metadata under the chosen protocol; empty unless the group is stable.
    pub metadata: Bytes,
    /// Its assignment; empty unless the group is stable.
    pub assignment: Bytes,
}

/// A group as shown. One that does not exist is shown as [`State::Dead`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// Result; also [`ErrorCode::None`] for a group that does not exist.
    pub code: ErrorCode,
    /// Its name.
    pub group_id: String,
    /// Its state.
    pub state: State,
    /// Type of its protocols.
    pub protocol_type: String,
    /// The protocol chosen; empty unless the group is stable.
    pub protocol: String,
    /// Its members, by id.
    pub members: Vec<DescribedMember>,
}

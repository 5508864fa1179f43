//! What goes into the coordinator and what comes out of it: plain values.
//!
//! Owns the vocabulary only. A message of the wire that says all that is needed is used as it is, and means the same in
//! every version. The handlers in `api` deal with what differs between versions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::consumers::{Consumer, Share};
use crate::partition::End;
use crate::wire::{
    DescribedGroup, ErrorCode, HeartbeatRequest, JoinGroupProtocol, JoinGroupResponse,
    LeaveGroupRequest, LeaveGroupResponse, LeavingMember, LeftMember, ListedGroup,
    OffsetCommitRequest, OffsetCommitTopic, OffsetFetchGroup, OffsetFetchTopicResponse,
    SyncGroupRequest, SyncGroupResponse,
};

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
    Sync(SyncGroupRequest),
    /// Say that one is alive.
    Heartbeat(HeartbeatRequest),
    /// Leave, one or several members. Only those in `members` count.
    Leave(LeaveGroupRequest),
    /// Join, stay in or leave a group of the consumer protocol.
    Consume(ConsumerHeartbeat),
    /// Commit offsets.
    Commit(Commit),
    /// Read committed offsets.
    FetchOffsets {
        /// The group, its partitions by the topic's name, and perhaps the member that asks.
        group: OffsetFetchGroup,
        /// Refuse to say what an open transaction may still change.
        requires_stable: bool,
    },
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
            | Request::Sync(SyncGroupRequest { group_id, .. })
            | Request::Heartbeat(HeartbeatRequest { group_id, .. })
            | Request::Leave(LeaveGroupRequest { group_id, .. })
            | Request::Consume(ConsumerHeartbeat { group_id, .. })
            | Request::Commit(Commit { group_id, .. })
            | Request::FetchOffsets { group: OffsetFetchGroup { group_id, .. }, .. }
            | Request::CountEnds { group_id }
            | Request::Describe { group_id }
            | Request::DescribeConsumers { group_id }
            | Request::DeleteGroup { group_id }
            | Request::DeleteOffsets { group_id, .. } => Some(group_id),
            Request::List | Request::ForgetTopic { .. } | Request::EndTransaction(_) => None,
        }
    }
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
    /// The protocols it offers, most wanted first.
    pub protocols: Vec<JoinGroupProtocol>,
    /// Version 4 and later: a new dynamic member is sent back once to learn its id, so that
    /// a client that disconnects leaves no member behind.
    pub requires_known_member_id: bool,
    /// Version 9 and later: the client knows the field `skip_assignment`.
    pub can_skip_assignment: bool,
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
    /// Topics, by name, with their offsets.
    pub topics: Vec<OffsetCommitTopic>,
    /// Set when the offsets count only if a transaction commits.
    pub transaction: Option<InTransaction>,
}

impl Commit {
    /// The topic and the partition of each offset.
    pub(super) fn partitions(&self) -> impl Iterator<Item = (&str, i32)> {
        let topics = self.topics.iter();
        topics.flat_map(|of| of.partitions.iter().map(|it| (of.name.as_str(), it.partition_index)))
    }
}

impl From<OffsetCommitRequest> for Commit {
    fn from(request: OffsetCommitRequest) -> Commit {
        Commit {
            group_id: request.group_id,
            member_id: request.member_id,
            group_instance_id: request.group_instance_id,
            generation: request.generation_id_or_member_epoch,
            retention_ms: Some(request.retention_time_ms).filter(|ms| *ms >= 0),
            topics: request.topics,
            transaction: None,
        }
    }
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

/// Topics of a response, each with a code for its partitions.
pub type Codes = Vec<(String, Vec<(i32, ErrorCode)>)>;

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// To [`Request::Join`].
    Join(JoinGroupResponse),
    /// To [`Request::Sync`].
    Sync(SyncGroupResponse),
    /// To [`Request::Heartbeat`].
    Heartbeat(ErrorCode),
    /// To [`Request::Leave`].
    Leave(LeaveGroupResponse),
    /// To [`Request::Consume`].
    Consume(Result<Consuming, ErrorCode>),
    /// To [`Request::Consume`]: say which topics this regular expression matches, and ask again. With what it
    /// matched before, if only topics have changed since.
    Match(String, Option<Matches>),
    /// To [`Request::Commit`]: a code for every partition of the request, in its order.
    Commit(Codes),
    /// To [`Request::Commit`]: one of the producer's transactions has ended meanwhile, perhaps this one. Make sure again.
    Unverified,
    /// To [`Request::CountEnds`].
    Ends(u64),
    /// To [`Request::EndTransaction`].
    EndTransaction(ErrorCode),
    /// To [`Request::FetchOffsets`].
    FetchOffsets(Vec<OffsetFetchTopicResponse>),
    /// To [`Request::FetchOffsets`]: the member may not read them.
    NoOffsets(ErrorCode),
    /// To [`Request::List`], by name.
    List(Vec<ListedGroup>),
    /// To [`Request::Describe`]. A group that does not exist is shown as [`State::Dead`], without an error.
    Describe(DescribedGroup),
    /// To [`Request::DescribeConsumers`]; `None` if there is no such group of this protocol.
    DescribeConsumers(Option<ConsumersDescription>),
    /// To [`Request::DeleteGroup`].
    DeleteGroup(ErrorCode),
    /// To [`Request::DeleteOffsets`]: a code for every partition of the request, or one about the group as a whole.
    DeleteOffsets(Result<Codes, ErrorCode>),
    /// To [`Request::ForgetTopic`]: the offsets are durably gone, or they are not and the request
    /// has to be made again.
    ForgetTopic(ErrorCode),
}

impl Response {
    pub(super) fn refused_join(code: ErrorCode, member_id: &str) -> Response {
        Response::Join(JoinGroupResponse { member_id: member_id.to_owned(), ..code.into() })
    }
}

impl LeavingMember {
    /// Its part of the response.
    pub(super) fn left(self, error_code: ErrorCode) -> LeftMember {
        let LeavingMember { member_id, group_instance_id, .. } = self;
        LeftMember { member_id, group_instance_id, error_code }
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

thetis_types::named_enum! {
    /// State of a group.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum State {
        /// No members; it may have offsets.
        #[default]
        Empty = "Empty",
        /// Waiting for members to join.
        PreparingRebalance = "PreparingRebalance",
        /// Waiting for the leader's assignment and for its record to be durable.
        CompletingRebalance = "CompletingRebalance",
        /// Members have their assignments.
        Stable = "Stable",
        /// No such group.
        Dead = "Dead",
    }
    /// The name Kafka's tools know.
    pub fn name;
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

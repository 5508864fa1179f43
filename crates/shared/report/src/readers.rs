//! The facts about a reader, in the same form for all protocols.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_types::named_enum;

/// Members that one message names.
const NAMED_MAX: usize = 3;

named_enum! {
    /// A kind of reader.
    #[derive(
        Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
    )]
    #[serde(rename_all = "snake_case")]
    pub enum ReaderKind {
        /// A Kafka consumer group.
        Group = "group",
        /// A Kafka share group.
        ShareGroup = "share_group",
        /// A Pulsar subscription.
        Subscription = "subscription",
        /// A cursor of the text protocol.
        Cursor = "cursor",
        /// The queue of the text protocol's GET. Its name is `GET`.
        Queue = "queue",
    }
    /// Its name in the API.
    pub fn name;
}

impl ReaderKind {
    /// Whether it is one of Kafka's, whose names are unique in the cluster. The others belong to one topic.
    #[must_use]
    pub fn is_group(self) -> bool {
        matches!(self, Self::Group | Self::ShareGroup)
    }
}

/// Why a reader makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StuckReason {
    /// A partition has no leader, or its leader does not respond.
    NoLeader,
    /// Records wait, and no consumer is connected.
    NoMembers,
    /// The group waits for some of its members.
    Rebalancing,
    /// It has read up to a transaction that stays open.
    OpenTransaction,
    /// A member has records to read, and neither commits nor acknowledges.
    NotCommitting,
    /// It has as many unacknowledged messages as it may.
    UnackedLimit,
    /// Its consumers ask for no more messages.
    NoPermits,
}

/// A member of a group, or a consumer of a subscription.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReaderMember {
    /// The member id, or the name of a Pulsar consumer.
    pub id: String,
    /// Kafka's `group.instance.id`.
    pub instance: Option<String>,
    /// Kafka's `client.id`, or the version of a Pulsar client.
    pub client: String,
    /// Where it connects from.
    pub host: String,
    /// How many partitions it reads.
    pub partitions: usize,
    /// Pulsar only: the entries that it has got and not acknowledged.
    pub unacked: Option<usize>,
    /// Pulsar only: the messages that it has room for.
    pub permits: Option<i64>,
}

/// Names the first few members for a message.
pub fn some_of<'a>(members: impl IntoIterator<Item = &'a ReaderMember>) -> String {
    let mut members = members.into_iter();
    let first = members.by_ref().take(NAMED_MAX);
    let named = Vec::from_iter(first.map(|it| format!("{} ({} at {})", it.id, it.client, it.host)));
    match members.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// A reader, or its share of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reader {
    /// Its kind.
    pub kind: ReaderKind,
    /// Its name.
    pub name: String,
    /// Its state, in the words of its protocol.
    pub state: String,
    /// The protocol of a consumer group that has had members, or the type of a subscription.
    pub mode: Option<String>,
    /// Who reads.
    pub members: Vec<ReaderMember>,
    /// Where it is.
    pub positions: Vec<Position>,
    /// What its protocol knows to be in its way.
    pub obstacle: Option<Obstacle>,
}

impl Reader {
    /// One that has no members, and no positions yet.
    #[must_use]
    pub fn without_members(kind: ReaderKind, name: String, state: &str) -> Reader {
        let (members, positions) = (Vec::new(), Vec::new());
        Reader {
            kind,
            name,
            state: state.to_owned(),
            mode: None,
            members,
            positions,
            obstacle: None,
        }
    }
}

/// Where a reader is in one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The first offset that it has not finished; `None` before the first commit.
    pub offset: Option<u64>,
    /// Records behind `offset` that it has finished.
    pub finished: u64,
    /// The id of the member that is to finish `offset`.
    pub member: Option<String>,
    /// The time since the last commit or acknowledgement, or since the member came if that is shorter. A member's commit
    /// counts only if it has moved the offset.
    pub idle_ms: u64,
    /// For how long consumers have begun at `offset` again and again; `None` if they have not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retrying_ms: Option<u64>,
    /// The producer whose open transaction commits another offset.
    pub pending_producer: Option<String>,
}

/// A state that is normal for a moment, and stops a reader if it lasts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Obstacle {
    /// Its kind.
    pub reason: StuckReason,
    /// Who causes it, and what to do.
    pub message: String,
    /// How long it has lasted.
    pub age_ms: u64,
}

//! What can go wrong between a client and a server, as facts. The message names the value; the caller knows the remedy.

use std::io;

use thetis_kafka::wire::{ApiKey, ErrorCode};
use thetis_net::Address;
use thetis_types::{ErrorKind, Outcome};

/// Why a request did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No connection.
    #[error("cannot connect to {address}: {error}")]
    Unreachable {
        /// Where.
        address: Address,
        /// What the system says.
        error: io::Error,
        /// The server that named this address, when it is not the user's own.
        named_by: Option<Address>,
    },
    /// What answers is no Kafka server.
    #[error("the server at {address} does not speak the Kafka protocol: {reason}")]
    NotKafka {
        /// Where.
        address: Address,
        /// What came instead.
        reason: String,
        /// Nothing came, as from a node that is just starting or ending.
        is_silent: bool,
    },
    /// The connection ended before the answer; the request may have been carried out.
    #[error("{address} closed the connection before it responded to {api}: {error}")]
    Lost {
        /// Where.
        address: Address,
        /// What was asked.
        api: ApiKey,
        /// What the system says.
        error: io::Error,
    },
    /// The session has expired and the new login has failed, which ends the connection.
    #[error("{0}")]
    NotRenewed(Box<ClientError>),
    /// The response cannot be decoded, or belongs to another request.
    #[error("{0}")]
    InvalidResponse(String),
    /// No version in common.
    #[error("{0}")]
    Version(String),
    /// A request or its records cannot be encoded.
    #[error("{0}")]
    Encode(String),
    /// The server refused.
    #[error("could not {what}: {code}{}", detail(message.as_deref()))]
    Refused {
        /// What was asked, such as `create topic a`.
        what: String,
        /// The server's code.
        code: ErrorCode,
        /// The server's own words.
        message: Option<String>,
    },
    /// The topic is not there.
    #[error("topic {topic} does not exist on {address}")]
    UnknownTopic {
        /// The name asked for.
        topic: String,
        /// Where.
        address: Address,
        /// A topic with a name like it.
        nearest: Option<String>,
    },
    /// The group is not there.
    #[error("group {group} does not exist on {address}")]
    UnknownGroup {
        /// The name asked for.
        group: String,
        /// Where.
        address: Address,
        /// A group with a name like it.
        nearest: Option<String>,
    },
    /// The group has members, and only they may change its offsets.
    #[error(
        "group {group} has members, so its offsets cannot be changed{}",
        first_members(members)
    )]
    GroupInUse {
        /// The group.
        group: String,
        /// What its clients call themselves and where they connect from; empty when that was not asked.
        members: Vec<String>,
    },
    /// The partition is not there.
    #[error("topic {topic} has partitions 0 to {last}, not {partition}")]
    UnknownPartition {
        /// The topic.
        topic: String,
        /// The partition asked for.
        partition: i32,
        /// Its last one.
        last: i32,
    },
    /// The offset asked for is not there.
    #[error("partition {partition} of {topic} has offsets from {start} up to {end}, not {offset}")]
    OffsetOutOfRange {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// The offset asked for.
        offset: i64,
        /// First offset there.
        start: i64,
        /// First offset not there yet.
        end: i64,
    },
    /// Stored records that cannot be read.
    #[error("{0}")]
    Records(String),
    /// Records whose fate is unknown after every attempt to resolve it.
    #[error(
        "{records} records for partition {partition} of {topic} may or may not have been written: \
         {cause}"
    )]
    Uncertain {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// How many.
        records: u32,
        /// Why it could not be resolved.
        cause: Box<ClientError>,
    },
}

/// Shows the server's own words, when there are any.
fn detail(message: Option<&str>) -> String {
    message.map(|words| format!(": {words}")).unwrap_or_default()
}

/// Members that an error names; the rest is counted.
const MEMBERS_NAMED_MAX: usize = 3;

/// Shows the first members of a group.
fn first_members(members: &[String]) -> String {
    let (named, others) = members.split_at(members.len().min(MEMBERS_NAMED_MAX));
    match (named, others.len()) {
        ([], _) => String::new(),
        (named, 0) => format!(": {}", named.join(", ")),
        (named, count) => format!(": {} and {count} more", named.join(", ")),
    }
}

impl ClientError {
    /// Refusal with the code and words of an answer; nothing when the code says all is well.
    pub(crate) fn check(
        code: ErrorCode,
        message: Option<&str>,
        what: impl FnOnce() -> String,
    ) -> Result<(), ClientError> {
        if code == ErrorCode::None {
            return Ok(());
        }
        let message = message.filter(|words| !words.is_empty()).map(str::to_owned);
        Err(ClientError::Refused { what: what(), code, message })
    }

    /// Whether the connection cannot be used after this.
    pub(super) fn ends_connection(&self) -> bool {
        use ClientError::{InvalidResponse, Lost, NotRenewed};
        matches!(self, Lost { .. } | NotRenewed(_) | InvalidResponse(_))
    }

    /// Whether another node may accept the connection that has failed to open so. One that cannot check a login hangs up.
    pub(super) fn is_of_one_node(&self) -> bool {
        use ClientError::{Lost, NotKafka, Unreachable};
        matches!(self, Unreachable { .. } | NotKafka { .. } | Lost { .. })
    }

    /// Whether the same request may succeed later. Repeating it must be safe.
    pub(super) fn retriable(&self) -> bool {
        match self {
            // A node has answered before, so this one is probably restarting.
            ClientError::Lost { .. } | ClientError::Unreachable { .. } => true,
            ClientError::NotRenewed(_) => true,
            ClientError::NotKafka { is_silent, .. } => *is_silent,
            // The one code that clients may retry and this one had better not: bytes that were
            // damaged on the way once are damaged on every way.
            ClientError::Refused { code, .. } => {
                code.retriable() && *code != ErrorCode::CorruptMessage
            }
            _ => false,
        }
    }

    /// What to do about it.
    pub fn kind(&self) -> ErrorKind {
        match self {
            ClientError::Unreachable { .. }
            | ClientError::Lost { .. }
            | ClientError::NotRenewed(_) => ErrorKind::Unavailable,
            ClientError::NotKafka { .. }
            | ClientError::Version(_)
            | ClientError::Encode(_)
            | ClientError::OffsetOutOfRange { .. } => ErrorKind::Invalid,
            ClientError::InvalidResponse(_) => ErrorKind::Internal,
            ClientError::Refused { code: ErrorCode::TopicAlreadyExists, .. } => ErrorKind::Exists,
            ClientError::Refused { code, .. } if code.retriable() => ErrorKind::Unavailable,
            ClientError::Refused { .. } => ErrorKind::Invalid,
            ClientError::UnknownTopic { .. }
            | ClientError::UnknownGroup { .. }
            | ClientError::UnknownPartition { .. } => ErrorKind::NotFound,
            ClientError::GroupInUse { .. } => ErrorKind::Conflict,
            ClientError::Records(_) => ErrorKind::Corrupt,
            ClientError::Uncertain { cause, .. } => cause.kind(),
        }
    }

    /// Whether the request was carried out (invariant CERTAIN).
    pub fn outcome(&self) -> Outcome {
        match self {
            ClientError::Uncertain { .. } => Outcome::MayHaveCommitted,
            error if error.ends_connection() => Outcome::MayHaveCommitted,
            // Refusals after which the leader may have written all the same.
            ClientError::Refused {
                code:
                    ErrorCode::RequestTimedOut
                    | ErrorCode::NotEnoughReplicasAfterAppend
                    | ErrorCode::UnknownServerError,
                ..
            } => Outcome::MayHaveCommitted,
            _ => Outcome::NotCommitted,
        }
    }
}

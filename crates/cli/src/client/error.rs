//! What can go wrong between a command and a server, as facts; the message names the value and
//! `hint` the remedy.

use std::io;

use thetis_kafka::records::BatchError;
use thetis_kafka::wire::{ApiKey, DecodeError, EncodeError, ErrorCode, FrameError};
use thetis_net::tls::TlsFault;
use thetis_node::config::value::Address;
use thetis_types::{ErrorKind, Outcome};

use crate::exit::{Exit, Failure};
use crate::tls;

/// Why a request did not succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// No connection.
    #[error("nothing answers at {address}: {error}")]
    Unreachable {
        /// Where.
        address: Address,
        /// What the system says.
        error: io::Error,
        /// The server that named this address, when it is not the user's own.
        named_by: Option<Address>,
    },
    /// What answers is no Kafka server.
    #[error("what answers at {address} does not speak the Kafka protocol: {reason}")]
    NotKafka {
        /// Where.
        address: Address,
        /// What came instead.
        reason: String,
        /// Nothing came, as from a node that is just starting or ending.
        is_silent: bool,
    },
    /// The connection ended before the answer; the request may have been carried out.
    #[error("{address} went away before it answered {api}: {error}")]
    Lost {
        /// Where.
        address: Address,
        /// What was asked.
        api: ApiKey,
        /// What the system says.
        error: io::Error,
    },
    /// The answer is not one.
    #[error("the answer of {address} to {api} makes no sense: {error}")]
    Garbled {
        /// Where.
        address: Address,
        /// What was asked.
        api: ApiKey,
        /// What is wrong with it.
        error: DecodeError,
    },
    /// A frame that cannot be an answer.
    #[error("the answer of {address} to {api} cannot be read: {error}")]
    Frame {
        /// Where.
        address: Address,
        /// What was asked.
        api: ApiKey,
        /// What is wrong with it.
        error: FrameError,
    },
    /// An answer to something else.
    #[error("{address} answered request {found} where {expected} was asked")]
    OutOfStep {
        /// Where.
        address: Address,
        /// Number of the request that was sent.
        expected: i32,
        /// Number in the answer.
        found: i32,
    },
    /// No version in common.
    #[error("{address} speaks {api} in {theirs}, this client in {min} to {max}")]
    Version {
        /// Where.
        address: Address,
        /// What was to be asked.
        api: ApiKey,
        /// `no version` or `versions 0 to 2`.
        theirs: String,
        /// Lowest of ours.
        min: i16,
        /// Highest of ours.
        max: i16,
    },
    /// A request that has no place on the wire.
    #[error("could not write {api}: {error}")]
    Encode {
        /// What was to be asked.
        api: ApiKey,
        /// Why not.
        error: EncodeError,
    },
    /// The server refused.
    #[error("could not {what}: {code}{}", Detail(message.as_deref()))]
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
    #[error("group {group} has members, so its offsets cannot be changed{}", Members(members))]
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
    #[error("could not read partition {partition} of {topic} at offset {offset}: {error}")]
    Records {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// Where in it.
        offset: i64,
        /// What is wrong.
        error: BatchError,
    },
    /// Records that do not make a batch.
    #[error("could not make a batch of records: {error}")]
    Unsealed {
        /// Why not.
        error: BatchError,
    },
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
struct Detail<'a>(Option<&'a str>);

impl std::fmt::Display for Detail<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.map_or(Ok(()), |words| write!(f, ": {words}"))
    }
}

/// Members that an error names; the rest is counted.
const MEMBERS_NAMED_MAX: usize = 3;

/// Shows the first members of a group.
struct Members<'a>(&'a [String]);

impl std::fmt::Display for Members<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (named, others) = self.0.split_at(self.0.len().min(MEMBERS_NAMED_MAX));
        match (named, others.len()) {
            ([], _) => Ok(()),
            (named, 0) => write!(f, ": {}", named.join(", ")),
            (named, count) => write!(f, ": {} and {count} more", named.join(", ")),
        }
    }
}

impl ClientError {
    /// Refusal with the code and words of an answer; nothing when the code says all is well.
    pub(super) fn check(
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
        matches!(
            self,
            ClientError::Lost { .. }
                | ClientError::Garbled { .. }
                | ClientError::Frame { .. }
                | ClientError::OutOfStep { .. }
        )
    }

    /// Whether no server was reached, so that no request was sent.
    pub(super) fn is_unconnected(&self) -> bool {
        matches!(self, ClientError::Unreachable { .. } | ClientError::NotKafka { .. })
    }

    /// Whether the same request may succeed later. Repeating it must be safe.
    pub(super) fn retriable(&self) -> bool {
        match self {
            // A node has answered before, so this one is probably restarting.
            ClientError::Lost { .. } | ClientError::Unreachable { .. } => true,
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
    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            ClientError::Unreachable { .. } | ClientError::Lost { .. } => ErrorKind::Unavailable,
            ClientError::NotKafka { .. }
            | ClientError::Version { .. }
            | ClientError::Encode { .. }
            | ClientError::Unsealed { .. }
            | ClientError::OffsetOutOfRange { .. } => ErrorKind::Invalid,
            ClientError::Garbled { .. }
            | ClientError::Frame { .. }
            | ClientError::OutOfStep { .. } => ErrorKind::Internal,
            ClientError::Refused { code: ErrorCode::TopicAlreadyExists, .. } => ErrorKind::Exists,
            ClientError::Refused { code, .. } if code.retriable() => ErrorKind::Unavailable,
            ClientError::Refused { .. } => ErrorKind::Invalid,
            ClientError::UnknownTopic { .. }
            | ClientError::UnknownGroup { .. }
            | ClientError::UnknownPartition { .. } => ErrorKind::NotFound,
            ClientError::GroupInUse { .. } => ErrorKind::Conflict,
            ClientError::Records { .. } => ErrorKind::Corrupt,
            ClientError::Uncertain { cause, .. } => cause.kind(),
        }
    }

    /// Whether the request was carried out (invariant CERTAIN).
    pub(crate) fn outcome(&self) -> Outcome {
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

    fn remedy(&self) -> Option<String> {
        match self {
            ClientError::Unreachable { address, named_by: Some(by), .. } => Some(format!(
                "{by} tells its clients to come back to {address}; set its kafka.advertised to an \
                 address that can be reached from here"
            )),
            ClientError::Unreachable { address, .. } => Some(format!(
                "start a node with `thetis serve --kafka {address}`, or name another with --server"
            )),
            ClientError::Lost { error, .. } if error.kind() == io::ErrorKind::UnexpectedEof => {
                Some("if the server asks for a user, name one with --login FILE".to_owned())
            }
            ClientError::NotKafka { .. } => {
                Some("name the Kafka listener of a node with --server HOST:PORT".to_owned())
            }
            ClientError::UnknownTopic { topic, nearest, .. } => Some(match nearest {
                Some(name) => format!("did you mean {name}? `thetis topic list` shows all"),
                None => format!("create it with `thetis topic create {topic}`"),
            }),
            ClientError::UnknownGroup { nearest, .. } => Some(match nearest {
                Some(name) => format!("did you mean {name}? `thetis group list` shows all"),
                None => "`thetis group list` shows all; a group exists once it has a member or an \
                         offset"
                    .to_owned(),
            }),
            ClientError::GroupInUse { group, .. } => Some(format!(
                "stop its members and wait until `thetis group describe {group}` says Empty; one \
                 that was killed leaves when its session timeout is over"
            )),
            ClientError::Refused { code: ErrorCode::NonEmptyGroup, .. } => Some(
                "stop the members of the group first; `thetis group describe` shows them"
                    .to_owned(),
            ),
            ClientError::Refused { code: ErrorCode::GroupSubscribedToTopic, .. } => Some(
                "a member of the group reads the topic: stop it, or have it unsubscribe".to_owned(),
            ),
            ClientError::Refused { code: ErrorCode::InconsistentGroupProtocol, .. } => Some(
                "the members of this group do not offer the assignor range; name another group".to_owned(),
            ),
            // Some responses have no field for the reason.
            ClientError::Refused { code: ErrorCode::PolicyViolation, message: None, .. } => Some(
                "the node is at a limit, such as node.memory or topic.partitions_total_max; its log says which"
                    .to_owned(),
            ),
            ClientError::OffsetOutOfRange { .. } => {
                Some("name beginning, end or an offset in between".to_owned())
            }
            ClientError::Refused { code: ErrorCode::MessageTooLarge, .. } => Some(
                "send smaller batches with --batch-bytes, or create the topic with a larger \
                 `--set max.message.bytes=`"
                    .to_owned(),
            ),
            ClientError::Uncertain { topic, partition, .. } => Some(format!(
                "look with `thetis consume {topic} --partition {partition} --from end-10` before \
                 sending again"
            )),
            _ => None,
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        if let ClientError::Unreachable { address, error, named_by } = &error
            && let Some(fault) = TlsFault::of(error)
        {
            return tls::failure(address, fault, named_by.as_ref());
        }
        let exit = match (&error, error.outcome(), error.kind()) {
            (ClientError::Unreachable { .. }, ..) => Exit::Unreachable,
            (_, Outcome::MayHaveCommitted, _) => Exit::Uncertain,
            (_, _, ErrorKind::Corrupt) => Exit::Damaged,
            _ => Exit::Failed,
        };
        let failure = Failure::new(exit, error.to_string());
        match error.remedy() {
            Some(remedy) => failure.hint(remedy),
            None => failure,
        }
    }
}

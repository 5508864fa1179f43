//! Why a client is refused, in the words and numbers of the protocol.

use thetis_catalog::{AppendRefusal, CatalogError, ReplicaError};
use thetis_cursor::CursorsError;
use thetis_isolation::CommittedError;
use thetis_meta::{MetaError, UnreadableRecord};
use thetis_stream::error::Refusal;
use thetis_stream::{AppendError, ReadError, StreamError};
use thetis_types::account::Full;
use thetis_types::{ErrorKind, Outcome};

use crate::wire::ServerError;

/// Bytes of the text of a refusal, which may repeat what the client has said.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// A refusal.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Refused {
    pub(crate) error: ServerError,
    pub(crate) message: String,
}

impl Refused {
    pub(crate) fn new(error: ServerError, message: impl Into<String>) -> Refused {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            message = format!("{}...", &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]);
        }
        Refused { error, message }
    }

    /// There is no such topic.
    pub(crate) fn topic(name: impl std::fmt::Display) -> Refused {
        Refused::new(ServerError::TopicNotFound, format!("there is no topic {name}"))
    }

    /// There is no such subscription.
    pub(crate) fn subscription(name: &str) -> Refused {
        Refused::new(ServerError::SubscriptionNotFound, format!("there is no subscription {name}"))
    }

    /// The client has to look for the topic again.
    pub(crate) fn elsewhere() -> Refused {
        Refused::new(
            ServerError::ServiceNotReady,
            "another node serves the topic; look it up again",
        )
    }
}

impl From<Full> for Refused {
    fn from(full: Full) -> Refused {
        Refused::new(ServerError::NotAllowedError, full.to_string())
    }
}

/// By what the client should do.
fn of_kind(kind: ErrorKind) -> ServerError {
    match kind {
        ErrorKind::NotFound => ServerError::TopicNotFound,
        ErrorKind::Sealed => ServerError::TopicTerminatedError,
        ErrorKind::Fenced | ErrorKind::Unavailable | ErrorKind::Throttled => {
            ServerError::ServiceNotReady
        }
        ErrorKind::Invalid => ServerError::NotAllowedError,
        _ => ServerError::PersistenceError,
    }
}

/// Refusals of these errors, which all say of what kind they are.
macro_rules! refused {
    ($($error:ty),+) => {
        $(impl From<$error> for Refused {
            fn from(error: $error) -> Refused {
                Refused::new(of_kind(error.kind()), error.to_string())
            }
        })+
    };
}

refused!(AppendRefusal, CatalogError, StreamError, MetaError, ReadError, ReplicaError);

impl From<UnreadableRecord> for Refused {
    fn from(error: UnreadableRecord) -> Refused {
        Refused::new(ServerError::MetadataError, error.detail)
    }
}

impl From<CursorsError> for Refused {
    fn from(error: CursorsError) -> Refused {
        Refused::new(ServerError::ServiceNotReady, error.to_string())
    }
}

impl From<CommittedError> for Refused {
    fn from(error: CommittedError) -> Refused {
        Refused::new(ServerError::ServiceNotReady, error.to_string())
    }
}

impl From<AppendError> for Refused {
    fn from(error: AppendError) -> Refused {
        let refusal = match &error {
            // It may be there: a client that hears nothing certain sends again, and so does this one.
            error if error.outcome() != Outcome::NotCommitted => ServerError::PersistenceError,
            AppendError::Refused { why: Refusal::Sealed { .. }, .. } => {
                ServerError::TopicTerminatedError
            }
            error => of_kind(error.kind()),
        };
        Refused::new(refusal, error.to_string())
    }
}

impl From<thetis_access::Denied> for Refused {
    fn from(denied: thetis_access::Denied) -> Refused {
        Refused::new(ServerError::AuthorizationError, denied.to_string())
    }
}

impl From<thetis_access::ChangeError> for Refused {
    fn from(error: thetis_access::ChangeError) -> Refused {
        match error {
            thetis_access::ChangeError::Limit(why) => {
                Refused::new(ServerError::NotAllowedError, why)
            }
            thetis_access::ChangeError::Meta(error) => error.into(),
        }
    }
}

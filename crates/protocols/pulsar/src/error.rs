//! Why a client is refused, in the words and numbers of the protocol.

use thetis_catalog::{AppendRefusal, CatalogError, ReplicaError, ValidationError};
use thetis_compaction::CompactionError;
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

    /// The client must not repeat the request.
    pub(crate) fn not_allowed(message: impl Into<String>) -> Refused {
        Refused::new(ServerError::NotAllowedError, message)
    }

    /// The client should try again later.
    pub(crate) fn not_ready(message: impl Into<String>) -> Refused {
        Refused::new(ServerError::ServiceNotReady, message)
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
        Refused::not_ready(ELSEWHERE)
    }

    /// For a seek or a request for the last id. The C++ client reports success for `ServiceNotReady`, without having either.
    pub(crate) fn into_final(self) -> Refused {
        match self.error == ServerError::ServiceNotReady && self.is_own_failure() {
            true => Refused { error: ServerError::PersistenceError, ..self },
            false => self,
        }
    }

    /// Whether the node is to blame, and not the client or a change of leader.
    pub(crate) fn is_own_failure(&self) -> bool {
        use ServerError::{PersistenceError, ServiceNotReady, UnknownError};
        matches!(self.error, PersistenceError | ServiceNotReady | UnknownError)
            && self.message != ELSEWHERE
    }
}

const ELSEWHERE: &str = "another node serves the topic; look it up again";

/// Splits an outcome into the three optional fields of a response: the value, or else the error's code and its message.
pub(crate) fn response_fields<T>(
    outcome: Result<T, Refused>,
) -> (Option<T>, Option<i32>, Option<String>) {
    match outcome {
        Ok(value) => (Some(value), None, None),
        Err(Refused { error, message }) => (None, Some(error.into()), Some(message)),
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

/// Converts errors to refusals with the same text. The closure chooses the code.
macro_rules! refused {
    ($($error:ty),+ => $code:expr) => {
        $(impl From<$error> for Refused {
            fn from(error: $error) -> Refused {
                let code: fn(&$error) -> ServerError = $code;
                Refused::new(code(&error), error.to_string())
            }
        })+
    };
}

refused!(AppendRefusal, CatalogError, MetaError, ReadError => |it| of_kind(it.kind()));
refused!(ReplicaError, StreamError, ValidationError => |it| of_kind(it.kind()));
refused!(CommittedError, CompactionError, CursorsError => |_| ServerError::ServiceNotReady);
refused!(Full => |_| ServerError::NotAllowedError);
refused!(thetis_access::Denied => |it| match it.is_passing {
    true => ServerError::ServiceNotReady,
    false => ServerError::AuthorizationError,
});

impl From<UnreadableRecord> for Refused {
    fn from(error: UnreadableRecord) -> Refused {
        Refused::new(ServerError::MetadataError, error.detail)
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

impl From<thetis_access::ChangeError> for Refused {
    fn from(error: thetis_access::ChangeError) -> Refused {
        match error {
            thetis_access::ChangeError::Limit(why) => Refused::not_allowed(why),
            thetis_access::ChangeError::Meta(error) => error.into(),
        }
    }
}

//! What can go wrong with a store, and whether a change may have happened nevertheless.

use std::sync::Arc;

use thetis_meta::{MetaError, Refusal};

/// The status codes of gRPC that are told apart here.
pub(crate) mod code {
    pub(crate) const UNKNOWN: u32 = 2;
    pub(crate) const INVALID_ARGUMENT: u32 = 3;
    pub(crate) const NOT_FOUND: u32 = 5;
    pub(crate) const PERMISSION_DENIED: u32 = 7;
    pub(crate) const RESOURCE_EXHAUSTED: u32 = 8;
    pub(crate) const UNIMPLEMENTED: u32 = 12;
    pub(crate) const UNAUTHENTICATED: u32 = 16;
}

/// A failed call, with the store that it went to.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{store} {trouble}")]
pub struct ExternalError {
    /// Its address, without options.
    pub store: String,
    /// What went wrong.
    pub trouble: Trouble,
}

/// What went wrong. Each message continues a sentence that begins with the store.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Trouble {
    /// Something is wrong on this side, such as a file that the address names.
    #[error("cannot be used: {0}")]
    Setup(String),
    /// No change was sent.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The request may have arrived.
    #[error("did not respond: {0}")]
    Unanswered(String),
    /// The server answered with an error.
    #[error("responded: {message} (gRPC status {code})")]
    Status {
        /// The status code.
        code: u32,
        /// The server's words.
        message: String,
    },
    /// The answer is over the limit.
    #[error("sent a response of {0} bytes, which is over the limit of 160 MiB or 262144 items")]
    TooLarge(usize),
    /// The marker is gone, or is another one.
    #[error("does not have the metadata of this cluster: it was emptied, or is another store")]
    Foreign,
    /// A key or its value cannot be read.
    #[error("has a key {0} that this release of Thetis did not write")]
    Unreadable(String),
}

impl Trouble {
    /// Whether the same call may work in a moment, or at another endpoint.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Trouble::Unreachable(_) | Trouble::Unanswered(_) => true,
            Trouble::Status { .. } => !self.changed_nothing(),
            _ => false,
        }
    }

    /// Whether the request certainly had no effect. That a store is full is no such answer: etcd may say so after it has
    /// applied the request.
    pub(crate) fn changed_nothing(&self) -> bool {
        match self {
            Trouble::Setup(_) | Trouble::Unreachable(_) | Trouble::Foreign => true,
            Trouble::Unanswered(_) | Trouble::TooLarge(_) | Trouble::Unreadable(_) => false,
            Trouble::Status { code, .. } => matches!(
                *code,
                code::INVALID_ARGUMENT
                    | code::NOT_FOUND
                    | code::PERMISSION_DENIED
                    | code::UNIMPLEMENTED
                    | code::UNAUTHENTICATED
            ),
        }
    }

    /// Whether the store may go on answering reads while it refuses writes so.
    pub(crate) fn is_read_only(&self) -> bool {
        matches!(
            self,
            Trouble::Status { code: code::PERMISSION_DENIED | code::RESOURCE_EXHAUSTED, .. }
        )
    }

    pub(crate) fn incomplete() -> Trouble {
        Trouble::Unanswered("a part of the response is missing".to_owned())
    }
}

impl ExternalError {
    /// As the error of a call that changes nothing.
    pub(crate) fn of_read(self) -> MetaError {
        match self.trouble {
            Trouble::Unreadable(_) => Refusal::Corrupt { what: self.to_string() }.into(),
            _ => Refusal::Unavailable { cause: Arc::new(self) }.into(),
        }
    }

    /// As the error of a change.
    pub(crate) fn of_change(self) -> MetaError {
        match self.trouble.changed_nothing() {
            true => self.of_read(),
            false => MetaError::Unknown { cause: Arc::new(self) },
        }
    }
}

//! Errors of the object port. Each says whether the thing happened.

use thetis_types::{ErrorKind, Outcome};

use crate::{ObjectKey, Request};

/// Why a store did not do what it was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It could not be reached, or gave no answer in time.
    Unreachable,
    /// It asked to be left alone for a while.
    Busy,
    /// It failed within.
    Internal,
    /// Who asks may not.
    Denied,
    /// The credentials have expired, and this process cannot get others: it takes a restart.
    Expired,
    /// It cannot do what every store must, such as to refuse to write over an object, or has no such
    /// bucket: it takes a repair or another store.
    Unfit,
}

impl Cause {
    /// Whether the same may succeed later, without a restart and without a repair of this node.
    #[must_use]
    pub fn is_retryable(self) -> bool {
        !matches!(self, Cause::Expired | Cause::Unfit)
    }

    /// What to do, to be put behind what went wrong.
    fn remedy(self) -> &'static str {
        match self.is_retryable() {
            true => "; retry, or check the store",
            // Said with what went wrong.
            false => "",
        }
    }
}

/// A call that did not do what it was to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// There is an object of that name already; nothing was written.
    #[error("object {key} exists already; read it to learn whose it is")]
    Exists {
        /// Its name.
        key: ObjectKey,
    },
    /// There is no such object.
    #[error("object {key} is missing")]
    Missing {
        /// Its name.
        key: ObjectKey,
    },
    /// The object is shorter than was thought.
    #[error("object {key} has {size} bytes, but bytes {start} to {end} were asked for")]
    Range {
        /// Its name.
        key: ObjectKey,
        /// First byte asked for.
        start: u64,
        /// The byte after the last one asked for.
        end: u64,
        /// Its bytes.
        size: u64,
    },
    /// More bytes than an object may have; nothing was written.
    #[error("object {key} would have {bytes} bytes, over the limit of {max} bytes")]
    TooLarge {
        /// Its name.
        key: ObjectKey,
        /// Its bytes.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// The store certainly did not do it.
    #[error("the object store refused to {what} {key}: {detail}{}", cause.remedy())]
    Refused {
        /// What was asked, as a verb.
        what: &'static str,
        /// Of which object.
        key: ObjectKey,
        /// Why.
        cause: Cause,
        /// What the store said.
        detail: String,
    },
    /// The answer was lost: it may have been done, or be done in a moment.
    #[error(
        "the response to {what} {key} was lost: {detail}; it may have been done: check, then retry"
    )]
    Unknown {
        /// What was asked, as a verb.
        what: &'static str,
        /// Of which object.
        key: ObjectKey,
        /// Why.
        cause: Cause,
        /// What is known.
        detail: String,
    },
}

impl ObjectError {
    pub(crate) fn refused(
        request: Request,
        key: &ObjectKey,
        cause: Cause,
        detail: impl Into<String>,
    ) -> ObjectError {
        ObjectError::Refused {
            what: request.word(),
            key: key.clone(),
            cause,
            detail: detail.into(),
        }
    }

    pub(crate) fn unknown(
        request: Request,
        key: &ObjectKey,
        cause: Cause,
        detail: impl Into<String>,
    ) -> ObjectError {
        ObjectError::Unknown {
            what: request.word(),
            key: key.clone(),
            cause,
            detail: detail.into(),
        }
    }

    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            ObjectError::Exists { .. } => ErrorKind::Exists,
            ObjectError::TooLarge { .. } => ErrorKind::Invalid,
            ObjectError::Missing { .. } | ObjectError::Range { .. } => ErrorKind::Corrupt,
            ObjectError::Refused { .. } | ObjectError::Unknown { .. } => ErrorKind::Unavailable,
        }
    }

    /// Whether the same call may succeed later, without a restart and without a repair of this node.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            ObjectError::Refused { cause, .. } | ObjectError::Unknown { cause, .. } => {
                cause.is_retryable()
            }
            _ => true,
        }
    }

    /// Whether it happened.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            ObjectError::Unknown { .. } => Outcome::MayHaveCommitted,
            _ => Outcome::NotCommitted,
        }
    }
}

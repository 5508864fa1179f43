//! Why a node did not start, ended, or did not stop cleanly.

/// What the operator has to look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The settings are wrong; another try fails the same way.
    Settings,
    /// Something that the node needs has failed: a port, a disk, the cluster, one of its services.
    Failed,
}

/// A message for operators, and perhaps a remedy.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
    hint: Option<String>,
}

impl Error {
    pub(crate) fn failed(message: impl Into<String>) -> Error {
        Error { kind: ErrorKind::Failed, message: message.into(), hint: None }
    }

    pub(crate) fn settings(message: impl Into<String>) -> Error {
        Error { kind: ErrorKind::Settings, message: message.into(), hint: None }
    }

    /// Adds the remedy.
    #[must_use]
    pub(crate) fn hint(self, hint: impl Into<String>) -> Error {
        Error { hint: Some(hint.into()), ..self }
    }

    /// What the operator has to look at.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// What to do about it, if the message does not say.
    #[must_use]
    pub fn remedy(&self) -> Option<&str> {
        self.hint.as_deref()
    }
}

//! Why a node did not start, ended, or did not stop cleanly.

use std::io;

use rustix::process::{getegid, geteuid};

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

    /// Adds the remedy if the file system has refused access.
    #[must_use]
    pub(crate) fn explain_access(self, cause: &io::Error) -> Error {
        Error { hint: access_remedy(cause).or(self.hint), ..self }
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

/// What to do if `error` means that a directory may not be written.
#[must_use]
pub fn access_remedy(error: &io::Error) -> Option<String> {
    let (user, group) = (geteuid().as_raw(), getegid().as_raw());
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        return Some(format!("mount a volume there that user {user} can write to"));
    }
    (error.kind() == io::ErrorKind::PermissionDenied).then(|| {
        format!(
            "Thetis runs as user {user}: give it the directory with `chown -R {user}:{group} DIR`, or run it as the \
             directory's owner (in a container, with --user; in Kubernetes, set fsGroup)"
        )
    })
}

//! The settings of a bucket, and the errors of opening a store. They exist without the features of the clouds too.

use std::path::PathBuf;
use std::time::Duration;

use thetis_types::ErrorKind;

/// What the address of a bucket does not say. What is `None` here too is taken from the usual variables of
/// the environment, such as `AWS_REGION` and `AWS_ACCESS_KEY_ID`, or from the files that they name.
#[derive(Clone, Default)]
pub struct Settings {
    /// Where the store listens, such as `http://127.0.0.1:9000`; the cloud itself by default.
    pub endpoint: Option<String>,
    /// The region of a bucket of S3.
    pub region: Option<String>,
    /// Who asks: for S3 the id of the key, for Azure the storage account.
    pub access_key: Option<String>,
    /// What proves it: for S3 and Azure the key, for Google an access token.
    pub secret_key: Option<String>,
    /// How long an answer may take, without the time for the bytes; 15 seconds by default. A longer
    /// wait bears a slower store; after a shorter one it is known sooner that it is away.
    pub answer_wait: Option<Duration>,
}

/// An object store that cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The address means nothing.
    #[error(
        "{address:?} is no address of an object store: {what}; use `s3://BUCKET/PREFIX`, optionally with \
         `?endpoint=URL&region=NAME`, or `gs://BUCKET/PREFIX`, or `az://CONTAINER/PREFIX?account=NAME`, or \
         `file:///DIRECTORY`, or `memory:`"
    )]
    Address {
        /// The address, without what could be secret.
        address: String,
        /// What is wrong with it.
        what: String,
    },
    /// The directory cannot be used.
    #[error("cannot keep objects in {}: {source}", directory.display())]
    Directory {
        /// The directory.
        directory: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The settings of a bucket do not fit together.
    #[error("cannot keep objects in the bucket {bucket:?}: {detail}")]
    Bucket {
        /// The bucket.
        bucket: String,
        /// Why.
        detail: SetupError,
    },
}

/// Why the client of a cloud cannot be set up.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SetupError {
    /// No source of credentials is configured.
    #[error(
        "there are no credentials; set {variables}, or add `credentials=instance` to {address} to use the {identity} of this cloud instance"
    )]
    NoCredentials {
        /// The variables that would give some.
        variables: String,
        /// Where the user has written the bucket's address.
        address: &'static str,
        /// The cloud's term for the identity of an instance.
        identity: &'static str,
    },
    /// A setting or a variable is wrong.
    #[error("{0}")]
    Invalid(String),
}

#[cfg(feature = "bucket")]
impl SetupError {
    pub(crate) fn no_credentials(variables: String, identity: &'static str) -> SetupError {
        SetupError::NoCredentials { variables, address: "the address", identity }
    }
}

impl From<String> for SetupError {
    fn from(why: String) -> SetupError {
        SetupError::Invalid(why)
    }
}

impl OpenError {
    /// Whether no source of credentials is configured for the cloud of the bucket.
    #[must_use]
    pub fn lacks_credentials(&self) -> bool {
        matches!(self, OpenError::Bucket { detail: SetupError::NoCredentials { .. }, .. })
    }

    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            OpenError::Address { .. } | OpenError::Bucket { .. } => ErrorKind::Invalid,
            OpenError::Directory { .. } => ErrorKind::Unavailable,
        }
    }
}

//! Why an operation on a table failed. After any of these, a commit has not happened.

use thetis_meta::{MetaError, UnreadableRecord};
use thetis_object::ObjectError;

/// Why an operation failed, and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be read or written.
    #[error("{0}{remedy}", remedy = remedy(.0))]
    Object(#[from] ObjectError),
    /// The metadata store failed.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// A catalog or a directory cannot be used now.
    #[error("{0}")]
    Unavailable(String),
    /// It cannot be done with these settings, or with this table.
    #[error("{0}")]
    Invalid(String),
    /// A file or a response is not what the format says.
    #[error("cannot read {what}: {why}; restore it, or drop the table")]
    Malformed {
        /// Its path or name.
        what: String,
        /// What is wrong with it.
        why: String,
    },
    /// The table of this name was dropped, renamed or replaced since it was loaded.
    #[error("the table {0} was dropped or replaced; load it again")]
    Gone(String),
    /// The table of this name was made by another program, or for another topic.
    #[error(
        "the catalog's table {0} was not made for this topic, and is left as it is; rename or drop it there"
    )]
    Taken(String),
    /// The built-in catalog has the table outside the place for tables.
    #[error(
        "the table is at {location}, outside {root}; set table.location back, or drop the table"
    )]
    Elsewhere {
        /// Where the table is.
        location: String,
        /// Where tables are kept now.
        root: String,
    },
}

fn remedy(error: &ObjectError) -> &'static str {
    match error {
        ObjectError::Missing { .. } => "; restore it, or drop the table",
        _ => "",
    }
}

impl From<UnreadableRecord> for Error {
    fn from(error: UnreadableRecord) -> Error {
        Error::malformed(&format!("the catalog's record {}", error.key), error.detail)
    }
}

impl Error {
    pub(crate) fn invalid(why: impl ToString) -> Error {
        Error::Invalid(why.to_string())
    }

    pub(crate) fn malformed(what: &str, why: impl ToString) -> Error {
        Error::Malformed { what: what.to_owned(), why: why.to_string() }
    }

    pub(crate) fn is_missing_file(&self) -> bool {
        matches!(self, Error::Object(ObjectError::Missing { .. }))
    }
}

//! Why a step has not done its work. Every step can be repeated.

/// Why a step has not done its work.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The catalog or the storage of the table failed.
    #[error(transparent)]
    Iceberg(#[from] thetis_iceberg::Error),
    /// A Parquet file cannot be written or understood.
    #[error(transparent)]
    Columns(#[from] thetis_columns::Error),
    /// The topic, a schema or the place for tables cannot be used now.
    #[error("{0}")]
    Unavailable(String),
    /// Another program has made or changed the table in a way that cannot be continued.
    #[error("{0}; undo that, or begin a new table with `thetis table drop`")]
    Foreign(String),
    /// Each attempt to commit met another commit.
    #[error("other commits came first again and again; raise thetis.table.interval.ms")]
    Contended,
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopped,
}

impl Error {
    pub(crate) fn unavailable(why: impl std::fmt::Display) -> Error {
        Error::Unavailable(why.to_string())
    }
}

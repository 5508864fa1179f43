//! What a catalog does: it says which metadata of a table is current, and replaces that atomically.

pub(crate) mod built_in;
pub(crate) mod rest;

use std::sync::Arc;

use serde::Deserialize;

use crate::metadata::{Metadata, Update};
use crate::storage::Folder;
use crate::{Error, NewTable, PartitionField, Schema};

/// The table property with the name of the topic.
pub(crate) const TOPIC: &str = "thetis.topic.name";

/// How files are partitioned.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Spec {
    pub(crate) spec_id: i32,
    pub(crate) fields: Vec<PartitionField>,
}

/// One version of a table.
pub(crate) struct State {
    pub(crate) name: String,
    pub(crate) metadata: Metadata,
    /// The path of the metadata.
    pub(crate) file: String,
    /// Its number in the built-in catalog.
    pub(crate) version: Option<i64>,
    pub(crate) folder: Folder,
    pub(crate) schema: Schema,
    /// The first spec. We keep to it when another program adds one, which the format allows.
    pub(crate) spec: Spec,
}

impl State {
    fn new(
        name: &str,
        metadata: Metadata,
        file: String,
        version: Option<i64>,
        folder: Folder,
    ) -> Result<Arc<State>, Error> {
        if metadata.format_version != 2 {
            return Err(Error::Invalid(format!(
                "the table {name} has format version {}, and only 2 is written; rename or drop it",
                metadata.format_version
            )));
        }
        let malformed = |why| Error::malformed(&file, why);
        let schema = Schema::deserialize(metadata.schema()).map_err(malformed)?;
        let first = metadata.partition_specs.iter().min_by_key(|spec| spec["spec-id"].as_i64());
        let spec = Spec::deserialize(first.unwrap_or_default()).map_err(malformed)?;
        Ok(Arc::new(State { name: name.to_owned(), metadata, file, version, folder, schema, spec }))
    }
}

/// A catalog's response to a commit.
pub(crate) enum Response {
    Done(Arc<State>),
    /// The table has changed.
    Refused,
    /// It may have happened, or may still happen.
    Lost(Error),
}

pub(crate) trait Catalog: Send + Sync {
    /// The current version, which may be `known`.
    fn load(&self, name: &str, known: Option<&Arc<State>>) -> Result<Option<Arc<State>>, Error>;

    /// Creates the table, unless it exists.
    fn create(&self, name: &str, new: &NewTable) -> Result<(), Error>;

    /// Applies `update`, unless the main branch or the schema has changed since `base`. An error means that it did not.
    fn commit(&self, base: &State, update: &Update) -> Result<Response, Error>;

    /// Forgets the table if it is that of `topic`, and says whether it did.
    fn remove(&self, name: &str, topic: &str) -> Result<bool, Error>;

    /// Finishes what follows a commit.
    fn heal(&self, _table: &State) -> Result<(), Error> {
        Ok(())
    }
}

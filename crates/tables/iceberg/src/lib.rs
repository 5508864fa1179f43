//! Apache Iceberg tables of format version 2: metadata, manifests, commits and catalogs. It knows neither Parquet nor
//! records. Every call blocks.
//!
//! | module | owns |
//! |---|---|
//! | `warehouse`, `table` | finding a table, and one loaded version of it |
//! | `commit`, `draft`, `summary` | the checks of a change, the files of its snapshot, and its outcome |
//! | `progress` | which record of progress belongs to the current snapshot |
//! | `expiry`, `upkeep`, `purge` | which snapshots and files go |
//! | `catalog` | which version is current: in the metadata store, or in a foreign REST catalog |
//! | `schema`, `file`, `metadata`, `manifest` | the format |
//! | `storage`, `names` | where files are, and what they are called |

mod catalog;
mod commit;
mod draft;
mod error;
mod expiry;
mod file;
mod manifest;
mod metadata;
mod names;
mod progress;
mod purge;
mod schema;
mod storage;
mod summary;
mod table;
#[cfg(test)]
mod tests;
mod upkeep;
mod warehouse;

pub use catalog::built_in::Pointer;
pub use catalog::rest::{RestOptions, Signing};
pub use commit::{Attempt, Change, Outcome};
pub use error::Error;
pub use expiry::Retention;
pub use file::{
    ColumnStatistics, Content, DELETE_PATH_ID, DELETE_POSITION_ID, DataFile, LiveFile, OtherSpec,
    Partition,
};
pub use metadata::Properties;
pub use names::{NAMESPACE, table_name};
pub use progress::{Ancestry, TaggedSnapshot};
pub use schema::{Field, PartitionField, Schema, Transform, Type};
pub use storage::Storage;
pub use summary::Totals;
pub use table::Table;
pub use upkeep::Upkeep;
pub use warehouse::{NewTable, Warehouse};

//! Records as the columns of a table, in Parquet files (docs/reference/table-columns.md). Does no I/O, and knows neither
//! topics nor commits.
//!
//! | module | owns |
//! |---|---|
//! | `columns` | a table's schema, and which field each column has |
//! | `evolve` | which column a field goes to, and the columns that a new schema adds |
//! | `meaning` | logical types, and the conversion of their values |
//! | `placeholder` | what Debezium sends for a value that it does not have |
//! | `key` | the text by which decoded keys are compared |
//! | `envelope` | the column `_thetis` |
//! | `writer` | the writer of data files |
//! | `shred`, `merge` | its two inputs: decoded values, and other files |
//! | `layout`, `leaf`, `output`, `statistics` | Parquet's schema, the buffer of a column, row groups, bounds |
//! | `input`, `deletes` | reading files; position deletes |

mod columns;
mod deletes;
mod envelope;
mod evolve;
mod input;
mod key;
mod layout;
mod leaf;
mod meaning;
mod merge;
mod output;
mod placeholder;
mod shred;
mod statistics;
#[cfg(test)]
mod tests;
mod writer;

pub use columns::{Columns, PROPERTY, Plan};
pub use deletes::{read_deletes, write_deletes};
pub use envelope::{ERROR_ID, Extra, Keyed, TIMESTAMP_ID, read_keys};
pub use input::{Input, Ranged, read_texts};
pub use key::{DECODED_KEY_BYTES_MAX, json_key_text, key_text};
pub use output::File;
pub use placeholder::Placeholder;
pub use statistics::is_all_null;
pub use writer::{Cells, Content, Row, Splitter, Writer};

/// Why a row or a file was not written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The value does not fit its columns. Nothing of the row was written, and the writer takes further rows.
    #[error("{0}")]
    Row(String),
    /// Rows cannot be written with the table's schema.
    #[error("{0}")]
    Schema(String),
    /// The [`Input`] failed.
    #[error("{0}")]
    Input(String),
    /// A file is damaged, or has a form that is not supported.
    #[error("a Parquet file cannot be used: {0}")]
    File(String),
}

impl From<parquet::errors::ParquetError> for Error {
    fn from(error: parquet::errors::ParquetError) -> Error {
        Error::File(error.to_string())
    }
}

//! What a table asks of its topic. `topic.rs` answers for a real one; simulations and benchmarks have their own.

use std::sync::Arc;

use bytes::Bytes;
use thetis_schema_formats::{Budget, Codec};

use crate::{Batch, Error, Origin, Position};

/// A committed record.
#[derive(Clone)]
pub struct Record {
    /// The index of its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: u64,
    /// Milliseconds since 1970; negative if it has no timestamp.
    pub timestamp_ms: i64,
    /// Its key.
    pub key: Option<Bytes>,
    /// The [text](thetis_columns::key_text) of that, if it has a schema and the table has a row for each key.
    pub decoded_key: Option<String>,
    /// Whether that text omits a field because it is null.
    pub has_null_in_key: bool,
    /// Its value as the producer sent it; none for a null value or a tombstone.
    pub value: Option<Bytes>,
    /// The name and the value of each header.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// How its value is read.
    pub encoding: Encoding,
}

/// How a value is read.
#[derive(Clone)]
pub enum Encoding {
    /// It stays bytes.
    Raw,
    /// Its bytes stand for null.
    Null,
    /// This codec decodes this part of it.
    Typed(Arc<dyn Codec>, Bytes),
    /// It cannot be decoded, for this reason.
    Bad(String),
}

/// A topic as one node sees it during one step. Every function may block.
pub trait Source {
    /// What its table is to be made from.
    fn origin(&self) -> Origin;

    /// The partitions that this node leads, each with the offset at which a new table begins.
    fn led(&self) -> Vec<(u32, u64)>;

    /// Adds some records from `position.next` on to `batch`, unless that is full, and moves `position` behind them. Returns
    /// whether there may be more.
    ///
    /// # Errors
    /// A record cannot be read now. `position` is behind those that were added.
    fn read(
        &self,
        partition: u32,
        position: &mut Position,
        batch: &mut Batch,
    ) -> Result<bool, Error>;

    /// What the connector of a copy sends for an omitted value, unless that is Debezium's default.
    fn placeholder(&self) -> Option<&[u8]> {
        None
    }

    /// What decoding one batch is charged to.
    fn budget(&self) -> Budget {
        Budget::default()
    }

    /// Whether the topic still asks for a table of this origin, whatever other nodes have done.
    ///
    /// # Errors
    /// That is not known.
    fn is_current(&self) -> Result<bool, Error> {
        Ok(true)
    }

    /// The offset from which on the log has lost records that the table has, if it has lost any.
    ///
    /// # Errors
    /// That is not known.
    fn diverges_at(&self, _partition: u32, _position: &Position) -> Result<Option<u64>, Error> {
        Ok(None)
    }

    /// How many partitions it has on all nodes.
    fn partitions(&self) -> u32 {
        1
    }

    /// The offset from which on neither compaction nor a trim has removed a tombstone.
    ///
    /// # Errors
    /// That is not known.
    fn tombstones_kept_from(&self, _partition: u32) -> Result<u64, Error> {
        Ok(0)
    }

    /// If its partitions are the segments of a text topic: those that exist now, whatever other nodes have done.
    ///
    /// # Errors
    /// That is not known.
    fn segments(&self) -> Result<Option<Vec<u32>>, Error> {
        Ok(None)
    }
}

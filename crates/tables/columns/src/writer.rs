//! The writer of a data file. Rows keep the order in which they come.

mod cells;

use thetis_schema_formats::Budget;
use thetis_schema_formats::shape::Shape;
use thetis_schema_formats::value::Value;

use crate::leaf::Levels;
use crate::output::Output;
use crate::shred::{Node, ROW_BYTES_MAX, Shredder, Source};
use crate::{Columns, Error, File, Input, Plan, envelope, merge};
pub use cells::{Cells, Splitter};

/// Bytes of the bound of a string or binary column.
const BOUND_BYTES_MAX: usize = 32;

/// Memory of a row from which on it ends its row group, and so is encoded while it is still charged.
const LARGE_ROW_BYTES: usize = 16 << 20;

/// A record.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// Its time since 1970.
    pub timestamp_micros: i64,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// That as [text](crate::key_text), if it has a schema.
    pub decoded_key: Option<&'a str>,
    /// In a copy, the database table that it comes from.
    pub source: Option<&'a str>,
    /// In a copy, what later changes must know about it.
    pub note: Option<&'a str>,
    /// The keys and values of its headers.
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
    /// Its value.
    pub content: Content<'a>,
    /// Why that is not all of the record's value.
    pub error: Option<&'a str>,
    /// The value as it is stored. A row with an error keeps it.
    pub stored: &'a [u8],
}

/// The value of a record.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    /// It has none.
    Null,
    /// A decoded value, with its shape and the plan for that.
    Value(&'a Plan, &'a Shape, &'a Value<'a>),
    /// Bytes, with the plan for no shape.
    Raw(&'a Plan, &'a [u8]),
    /// The content of each column, from a [`Splitter`] for the same columns.
    Cells(&'a Cells),
}

/// Writes one file into memory. After any error but [`Error::Row`] it must be dropped.
pub struct Writer {
    output: Output,
    nodes: Vec<Node>,
    envelope: Source,
    fingerprint: u64,
    last_id: i32,
}

impl Writer {
    /// An empty file with these columns.
    ///
    /// # Errors
    /// Parquet cannot hold a column that another program has added.
    pub fn new(columns: &Columns) -> Result<Writer, Error> {
        let fields = &columns.schema.fields;
        let mut next_leaf = 0;
        Ok(Writer {
            output: Output::new(fields, BOUND_BYTES_MAX)?,
            nodes: fields.iter().map(|it| Node::new(it, &mut next_leaf)).collect(),
            envelope: envelope::source(&columns.schema)?,
            fingerprint: columns.fingerprint(),
            last_id: columns.last_id,
        })
    }

    /// Its rows, which is also the position of the next one.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.output.rows
    }

    /// The memory in use: the compressed row groups, and the values of the open one.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.output.memory_bytes()
    }

    /// Adds a row. Returns whether its columns have all of the record's value.
    ///
    /// # Errors
    /// After [`Error::Row`], it can be added with that error and without content.
    pub fn push(&mut self, row: &Row<'_>, budget: &mut Budget) -> Result<bool, Error> {
        let is_whole = self.shred(row, budget).inspect_err(|_| self.output.roll_back())?;
        self.output.accept(1)?;
        if budget.output_bytes() >= LARGE_ROW_BYTES && self.output.open_rows > 0 {
            self.output.end_row_group()?;
        }
        Ok(is_whole)
    }

    fn shred(&mut self, row: &Row<'_>, budget: &mut Budget) -> Result<bool, Error> {
        let (plan, shape, value) = match row.content {
            Content::Value(plan, shape, value) => (Some(plan), Some(shape), value),
            Content::Raw(plan, bytes) => (Some(plan), None, &Value::Bytes(bytes.into())),
            Content::Null | Content::Cells(_) => (None, None, &Value::Null),
        };
        if plan.is_some_and(|it| it.fingerprint != self.fingerprint) {
            return Err(Error::Schema("a row was planned for other columns".to_owned()));
        }
        let room_bytes = if shape.is_some() { ROW_BYTES_MAX } else { usize::MAX };
        let leaves = &mut self.output.leaves;
        let mut shredder = Shredder { leaves, shape, room_bytes, budget, flaw: None };
        let top = Levels::default();
        for (index, node) in self.nodes.iter().enumerate().filter(|it| it.1.id != envelope::ID) {
            if let Content::Cells(cells) = row.content {
                node.leaves.clone().for_each(|it| shredder.leaves[it].push_cell(&cells.0[it]));
                continue;
            }
            let source = plan.map_or(&Source::Absent, |it| &it.sources[index]);
            shredder.write(node, source, value, top, 0).map_err(Error::Row)?;
        }
        let flaw = shredder.flaw.take();
        let error = row.error.or(flaw.as_deref()).or(plan.and_then(|it| it.doubt.as_deref()));
        shredder.room_bytes = usize::MAX;
        if let Some(node) = self.nodes.iter().rfind(|it| it.id == envelope::ID) {
            let value = envelope::value(row, error);
            shredder.write(node, &self.envelope, &value, top, 0).map_err(Error::Schema)?;
        }
        Ok(error.is_none())
    }

    /// Adds the rows of a file of the same table, but for those at the sorted positions `deleted`. Reads one of its row
    /// groups at a time.
    ///
    /// # Errors
    /// The file cannot be read, or has columns that are newer than the writer's.
    pub fn append(&mut self, input: impl Input, deleted: &[u64]) -> Result<(), Error> {
        merge::append(&mut self.output, self.last_id, &input, deleted)
    }

    /// Ends the file.
    ///
    /// # Errors
    /// The encoder failed.
    pub fn finish(self) -> Result<File, Error> {
        self.output.finish()
    }
}

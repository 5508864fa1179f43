//! Rows in the form of their columns, so that one row can take values from another, whatever their types and schemas.

use thetis_schema_formats::Budget;
use thetis_schema_formats::shape::Shape;
use thetis_schema_formats::value::Value;

use crate::leaf::Levels;
use crate::shred::{ROW_BYTES_MAX, Shredder, Source};
use crate::{Columns, Error, Input, Plan, Writer, envelope, merge};

/// The value of one row: a cell for each of Parquet's columns. Nulls and the cells of `_thetis` are empty.
#[derive(Clone, Debug)]
pub struct Cells(pub(super) Vec<Vec<u8>>);

impl Cells {
    /// The memory in use.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.0.iter().map(|it| size_of_val(it) + it.capacity()).sum()
    }

    /// The index and the bytes of each cell that is not null.
    pub fn values(&self) -> impl Iterator<Item = (u32, &[u8])> {
        (0..).zip(self.0.iter().map(Vec::as_slice)).filter(|it| !it.1.is_empty())
    }
}

/// Makes [`Cells`] from values and from files.
pub struct Splitter(Writer);

impl Splitter {
    /// For these columns.
    ///
    /// # Errors
    /// As [`Writer::new`].
    pub fn new(columns: &Columns) -> Result<Splitter, Error> {
        Writer::new(columns).map(Splitter)
    }

    /// The cells of a value, and the first part of it that its column cannot hold. None if it gives no row.
    pub fn split(
        &mut self,
        plan: &Plan,
        shape: &Shape,
        value: &Value<'_>,
        budget: &mut Budget,
    ) -> Option<(Cells, Option<String>)> {
        let leaves = &mut self.0.output.leaves;
        let mut shredder =
            Shredder { leaves, shape: Some(shape), room_bytes: ROW_BYTES_MAX, budget, flaw: None };
        let mut columns =
            self.0.nodes.iter().zip(&plan.sources).filter(|it| it.0.id != envelope::ID);
        let fits = columns.all(|(node, source)| {
            shredder.write(node, source, value, Levels::default(), 0).is_ok()
        });
        let flaw = shredder.flaw.or_else(|| plan.doubt.clone());
        self.take(1).pop().filter(|_| fits).map(|it| (it, flaw))
    }

    /// The rows of a file at these sorted positions. None if they take more than `bytes_max`.
    ///
    /// # Errors
    /// The file cannot be read. The splitter must be dropped.
    pub fn read(
        &mut self,
        input: impl Input,
        positions: &[u64],
        bytes_max: usize,
    ) -> Result<Option<Vec<Cells>>, Error> {
        let Writer { output, nodes, last_id, .. } = &mut self.0;
        let overhead = positions.len() * output.leaves.len() * size_of::<Vec<u8>>();
        let Some(room) = bytes_max.checked_sub(overhead) else { return Ok(None) };
        let own = nodes.iter().rfind(|it| it.id == envelope::ID);
        let is_wanted = |leaf| !own.is_some_and(|it| it.leaves.contains(&leaf));
        let fits = merge::pick(output, *last_id, &input, positions, is_wanted, room)?;
        let taken = self.take(positions.len());
        Ok(fits.then_some(taken))
    }

    /// Gives `to` the value that `from` has for this field of the root. False, without a change, if that has under `bytes_min`.
    pub fn copy(
        &self,
        plan: &Plan,
        field: usize,
        bytes_min: usize,
        from: &Cells,
        to: &mut Cells,
    ) -> bool {
        let columns = self.0.nodes.iter().zip(&plan.sources);
        let own = columns.filter(|it| matches!(it.1, Source::Field(index, _) if *index == field));
        let leaves = own.flat_map(|it| it.0.leaves.clone());
        if leaves.clone().map(|it| from.0[it].len()).sum::<usize>() < bytes_min {
            return false;
        }
        leaves.for_each(|it| to.0[it].clone_from(&from.0[it]));
        true
    }

    fn take(&mut self, rows: usize) -> Vec<Cells> {
        let leaves = &mut self.0.output.leaves;
        let mut all = vec![Cells(vec![Vec::new(); leaves.len()]); rows];
        for (index, leaf) in leaves.iter_mut().enumerate() {
            for (row, cell) in all.iter_mut().zip(leaf.take_cells()) {
                row.0[index] = cell;
            }
        }
        all
    }
}

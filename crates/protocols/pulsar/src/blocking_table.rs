//! Calls to a table of metadata from a task. Each lets the runtime move its other tasks to another thread first.

use thetis_meta::{Key, MetaStore, Table, Write};
use tokio::task::block_in_place;

use crate::error::Refused;

/// A table in a store.
pub(crate) struct BlockingTable<'a, T>(pub(crate) &'a dyn MetaStore, pub(crate) Table<T, Refused>);

impl<T> BlockingTable<'_, T> {
    pub(crate) fn get(&self, key: &Key) -> Result<Option<T>, Refused> {
        block_in_place(|| self.1.get(self.0, key))
    }

    /// As [`Table::update`].
    pub(crate) fn change<R>(
        &self,
        key: &Key,
        change: impl Fn(&mut Option<T>) -> Result<R, Refused>,
    ) -> Result<R, Refused> {
        block_in_place(|| self.1.update(self.0, key, &change))
    }

    pub(crate) fn delete(&self, key: Key) -> Result<(), Refused> {
        let _ = block_in_place(|| self.0.write(Write::delete(key)))?;
        Ok(())
    }

    /// Visits the records below a key.
    pub(crate) fn each(
        &self,
        under: Key,
        mut visit: impl FnMut(&Key, T) -> Result<(), Refused>,
    ) -> Result<(), Refused> {
        let mut rows = self.1.scan(self.0, under);
        block_in_place(|| rows.try_for_each(|row| row.and_then(|it| visit(&it.key, it.record))))
    }
}

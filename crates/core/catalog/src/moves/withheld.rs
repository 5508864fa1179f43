//! What topics and moves mean to the parts that wait for a lost journal: which need not wait, and which can be deleted.

use thetis_stream::Store;
use thetis_types::{Offset, StreamId};

use crate::{CatalogError, EarlierParts, TopicId};

impl EarlierParts {
    /// [`Store::withhold_local_streams`], with the ends of the parts that partitions have left. Blocks.
    ///
    /// # Errors
    /// Metadata failed. The store must not be used; open it again.
    pub fn withhold_local_streams(&self, store: &Store) -> Result<bool, CatalogError> {
        let act = self.registry.acts.lock();
        self.arrivals.read_places()?;
        drop(act);
        Ok(store.withhold_local_streams(&|part, stream| self.left_end(part, stream))?)
    }

    /// Deletes the [withheld](Store::withheld) parts that no partition needs any more. Blocks.
    ///
    /// # Errors
    /// Metadata failed; call again.
    pub fn abandon_withheld(&self, store: &Store) -> Result<(), CatalogError> {
        self.registry.refresh()?;
        self.registry.refresh_kept()?;
        let is_gone = |(part, stream, label): &(StreamId, StreamId, String)| {
            TopicId::of_label(label).is_some_and(|topic| {
                self.registry.get_by_id(topic).is_none() && !self.registry.is_kept(stream.0)
            }) || self.left_end(*part, *stream) == Some(Offset(0))
        };
        let gone = store.withheld().into_iter().filter(is_gone).map(|(part, ..)| part);
        store.abandon(&Vec::from_iter(gone));
        store.abandon_withheld_views()?;
        store.delete_abandoned();
        Ok(())
    }
}

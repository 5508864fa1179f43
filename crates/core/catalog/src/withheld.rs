//! Deletes the parts that wait for a lost journal once their topic is gone, so that their shard stops waiting.

use thetis_stream::Store;
use thetis_types::StreamId;

use crate::{Catalog, CatalogError, TopicId};

impl Catalog {
    /// Abandons the [withheld](Store::withheld) parts of deleted topics. Blocks.
    ///
    /// # Errors
    /// Metadata failed, and nothing was abandoned.
    pub fn abandon_withheld(&self, store: &Store) -> Result<(), CatalogError> {
        let _act = self.acts.lock();
        self.follow()?;
        let is_gone = |(_, label): &(StreamId, String)| {
            TopicId::of_label(label).is_some_and(|topic| self.get_by_id(topic).is_none())
        };
        let gone = store.withheld().into_iter().filter(is_gone).map(|(part, _)| part);
        store.abandon(&Vec::from_iter(gone));
        Ok(())
    }
}

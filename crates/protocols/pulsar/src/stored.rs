//! Records of this front in metadata: JSON in an envelope. What they mean is up to the callers. Every function blocks.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thetis_meta::record::RecordKind;
use thetis_meta::{Key, KeyRange, MetaStore, PAGE_ITEMS_MAX, Write, update};
use tokio::task::block_in_place;

use crate::error::Refused;
use crate::wire::ServerError;

/// The records of one kind.
pub(crate) struct Stored<'a>(pub(crate) &'a dyn MetaStore, pub(crate) RecordKind);

impl Stored<'_> {
    pub(crate) fn open<T: DeserializeOwned>(&self, value: &Bytes) -> Result<T, Refused> {
        let broken = |why: String| Refused::new(ServerError::MetadataError, why);
        let (_, payload) = self.1.open(value).map_err(|it| broken(it.to_string()))?;
        serde_json::from_slice(&payload).map_err(|it| broken(it.to_string()))
    }

    pub(crate) fn seal(&self, record: &impl Serialize) -> Bytes {
        self.1.seal(&serde_json::to_vec(record).expect("text and numbers are always JSON"))
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, key: &Key) -> Result<Option<T>, Refused> {
        block_in_place(|| self.0.get(key))?.map(|it| self.open(&it.value)).transpose()
    }

    /// Creates, changes or deletes a record atomically. `change` runs again if another writer was faster.
    pub(crate) fn change<T: Serialize + DeserializeOwned, R>(
        &self,
        key: &Key,
        change: impl Fn(&mut Option<T>) -> Result<R, Refused>,
    ) -> Result<R, Refused> {
        block_in_place(|| {
            update(self.0, key, &|value| {
                let mut record = value.as_ref().map(|it| self.open(it)).transpose()?;
                let result = change(&mut record)?;
                *value = record.map(|it| self.seal(&it));
                Ok(result)
            })
        })
    }

    pub(crate) fn delete(&self, key: Key) -> Result<(), Refused> {
        let _ = block_in_place(|| self.0.write(Write::delete(key)))?;
        Ok(())
    }

    /// Visits the records below a key, a page at a time.
    pub(crate) fn each<T: DeserializeOwned>(
        &self,
        under: Key,
        mut visit: impl FnMut(&Key, T) -> Result<(), Refused>,
    ) -> Result<(), Refused> {
        let mut range = Some(KeyRange::under(under));
        while let Some(part) = range {
            let page = block_in_place(|| self.0.range(&part, PAGE_ITEMS_MAX))?;
            page.items
                .iter()
                .try_for_each(|item| visit(&item.key, self.open(&item.stored.value)?))?;
            range = page.next;
        }
        Ok(())
    }
}

//! The object store as a shard's records see it: no object is created before the bucket has the metadata that gives it
//! meaning, and none is created or deleted once a recovery has taken the bucket over.

use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use thetis_object::{ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, Place, Request};

use super::backup::{Failure, Shared};
use crate::Catalog;

pub(super) struct Gate {
    pub(super) objects: Arc<dyn ObjectStore>,
    pub(super) backup: Arc<Shared>,
    /// Weak, because the catalog has the shard that has this store.
    pub(super) catalog: Weak<Catalog>,
}

fn refused(request: Request, key: &ObjectKey, failure: Failure) -> ObjectError {
    let detail = format!("metadata is not backed up: {}", failure.detail);
    ObjectError::Refused { what: request.word(), key: key.clone(), cause: failure.cause, detail }
}

impl ObjectStore for Gate {
    fn place(&self) -> Option<Place> {
        self.objects.place()
    }

    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        if let Some(catalog) = self.catalog.upgrade() {
            self.backup.request_topics(&catalog);
        }
        self.backup.await_written().map_err(|why| refused(Request::Create, key, why))?;
        self.objects.create(key, parts)
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.objects.read(key, range)
    }

    fn read_up_to(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.objects.read_up_to(key, range)
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.objects.head(key)
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        self.objects.list(prefix, after, keys_max)
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.backup.check_not_replaced().map_err(|why| refused(Request::Delete, key, why))?;
        self.objects.delete(key)
    }
}

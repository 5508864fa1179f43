//! The object store as a shard's records see it: no object is created before the bucket has the metadata that gives it
//! meaning, and none is created or deleted once a recovery has taken the bucket over.

use std::sync::{Arc, Weak};

use thetis_object::{GuardedStore, ObjectError, ObjectKey, ObjectStore, Request};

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

impl GuardedStore for Gate {
    fn inner(&self) -> &dyn ObjectStore {
        &*self.objects
    }

    fn admit(&self, request: Request, key: &ObjectKey) -> Result<(), ObjectError> {
        let checked = match request {
            Request::Create => {
                if let Some(catalog) = self.catalog.upgrade() {
                    self.backup.request_topics(&catalog);
                }
                self.backup.await_written()
            }
            Request::Delete => self.backup.check_not_replaced(),
            Request::Read | Request::Head | Request::List => Ok(()),
        };
        checked.map_err(|why| refused(request, key, why))
    }
}

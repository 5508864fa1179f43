//! Wrappers that may refuse a request, and otherwise pass it on unchanged.

use std::ops::Range;

use bytes::Bytes;

use crate::{ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, Place, Request};

/// An [`ObjectStore`] that checks each request to another one. It overwrites no object.
pub trait GuardedStore: Send + Sync {
    /// The store that gets the admitted requests.
    fn inner(&self) -> &dyn ObjectStore;

    /// Called before each request. For a listing, `key` is the prefix.
    ///
    /// # Errors
    /// The refusal that the caller gets.
    fn admit(&self, request: Request, key: &ObjectKey) -> Result<(), ObjectError>;
}

impl<S: GuardedStore> ObjectStore for S {
    fn place(&self) -> Option<Place> {
        self.inner().place()
    }

    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        self.admit(Request::Create, key)?;
        self.inner().create(key, parts)
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.admit(Request::Read, key)?;
        self.inner().read(key, range)
    }

    fn read_up_to(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.admit(Request::Read, key)?;
        self.inner().read_up_to(key, range)
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.admit(Request::Head, key)?;
        self.inner().head(key)
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        self.admit(Request::List, prefix)?;
        self.inner().list(prefix, after, keys_max)
    }

    fn peek(&self, prefix: &ObjectKey, after: Option<&ObjectKey>) -> Result<Page, ObjectError> {
        self.admit(Request::List, prefix)?;
        self.inner().peek(prefix, after)
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.admit(Request::Delete, key)?;
        self.inner().delete(key)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_types::clock::ManualClock;

    use super::*;
    use crate::Cause;
    use crate::memory::MemoryObjects;

    struct NoDeletes(MemoryObjects);

    impl GuardedStore for NoDeletes {
        fn inner(&self) -> &dyn ObjectStore {
            &self.0
        }

        fn admit(&self, request: Request, key: &ObjectKey) -> Result<(), ObjectError> {
            match request {
                Request::Delete => Err(ObjectError::refused(request, key, Cause::Unfit, "kept")),
                _ => Ok(()),
            }
        }
    }

    #[test]
    fn only_admitted_requests_reach_the_store() {
        let store = NoDeletes(MemoryObjects::new(Arc::new(ManualClock::default())));
        let key = ObjectKey::new("a").unwrap();
        store.create(&key, &[Bytes::from("x")]).unwrap();
        store.delete(&key).unwrap_err();
        assert_eq!(store.read(&key, 0..1).unwrap(), "x");
    }
}

//! The part of a store that belongs to one shard of a cluster, as a store of its own. The first shard has no prefix,
//! because it may be older than its cluster.

use std::ops::{Deref, Range};

use bytes::Bytes;
use thetis_types::ShardId;

use crate::{Cause, ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, Place, Request};

/// The objects of one shard. `S` points to the whole store.
pub struct ShardObjects<S> {
    whole: S,
    /// Empty, or ends with a slash.
    prefix: String,
}

impl<S> ShardObjects<S> {
    /// The part of `whole` that belongs to `shard`.
    pub fn new(whole: S, shard: ShardId) -> ShardObjects<S> {
        let prefix = if shard == ShardId(0) { String::new() } else { format!("{shard}/") };
        ShardObjects { whole, prefix }
    }

    fn outside(&self, request: Request, key: &ObjectKey) -> Result<ObjectKey, ObjectError> {
        ObjectKey::new(format!("{}{key}", self.prefix))
            .map_err(|error| ObjectError::refused(request, key, Cause::Unfit, error.to_string()))
    }

    fn inside(&self, info: ObjectInfo) -> Option<ObjectInfo> {
        let key = ObjectKey::new(info.key.as_str().strip_prefix(&self.prefix)?).ok()?;
        Some(ObjectInfo { key, ..info })
    }
}

impl<S> ObjectStore for ShardObjects<S>
where
    S: Deref + Send + Sync,
    S::Target: ObjectStore,
{
    fn place(&self) -> Option<Place> {
        let whole = self.whole.place()?;
        let Some(prefix) = self.prefix.strip_suffix('/') else { return Some(whole) };
        Some(match whole {
            Place::Directory(directory) => Place::Directory(directory.join(prefix)),
            Place::Bucket(place) => {
                // As a bucket that is opened at this prefix spells it, with its endpoint last.
                let (address, endpoint) =
                    place.split_at(place.rfind(" at http").unwrap_or(place.len()));
                Place::Bucket(format!("{}/{prefix}{endpoint}", address.trim_end_matches('/')))
            }
        })
    }

    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        self.whole.create(&self.outside(Request::Create, key)?, parts)
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.whole.read(&self.outside(Request::Read, key)?, range)
    }

    fn read_up_to(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.whole.read_up_to(&self.outside(Request::Read, key)?, range)
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        let info = self.whole.head(&self.outside(Request::Head, key)?)?;
        Ok(info.and_then(|info| self.inside(info)))
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        let prefix = self.outside(Request::List, prefix)?;
        let after = after.map(|after| self.outside(Request::List, after)).transpose()?;
        let page = self.whole.list(&prefix, after.as_ref(), keys_max)?;
        let objects = page.objects.into_iter().filter_map(|info| self.inside(info)).collect();
        Ok(Page { objects, is_cut: page.is_cut })
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.whole.delete(&self.outside(Request::Delete, key)?)
    }
}

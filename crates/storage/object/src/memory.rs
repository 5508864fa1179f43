//! The model of an object store: obviously right, in memory. For tests and simulation.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use thetis_types::clock::Clock;
use thetis_types::sync::RwLock;

use crate::{ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, beyond, page_keys, size_of};

/// A store in memory. Clones share it.
#[derive(Clone)]
pub struct MemoryObjects {
    objects: Arc<RwLock<BTreeMap<ObjectKey, (Bytes, i64)>>>,
    clock: Arc<dyn Clock>,
}

impl MemoryObjects {
    /// An empty store, whose objects are as old as `clock` says.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> MemoryObjects {
        MemoryObjects { objects: Arc::default(), clock }
    }

    /// Changes the bytes of an object behind everyone's back, as rot would.
    pub fn damage(&self, key: &ObjectKey, damage: impl FnOnce(&mut [u8])) {
        if let Some((bytes, _)) = self.objects.write().get_mut(key) {
            let mut damaged = BytesMut::from(&bytes[..]);
            damage(&mut damaged);
            *bytes = damaged.freeze();
        }
    }
}

impl ObjectStore for MemoryObjects {
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        size_of(key, parts)?;
        let mut objects = self.objects.write();
        if objects.contains_key(key) {
            return Err(ObjectError::Exists { key: key.clone() });
        }
        objects.insert(key.clone(), (Bytes::from(parts.concat()), self.clock.wall_ms()));
        Ok(())
    }

    fn overwrite(&self, key: &ObjectKey, bytes: Bytes) -> Result<(), ObjectError> {
        self.objects.write().insert(key.clone(), (bytes, self.clock.wall_ms()));
        Ok(())
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let objects = self.objects.read();
        let (bytes, _) =
            objects.get(key).ok_or_else(|| ObjectError::Missing { key: key.clone() })?;
        let beyond = || beyond(key, &range, bytes.len() as u64);
        let start = usize::try_from(range.start).map_err(|_| beyond())?;
        let end = usize::try_from(range.end).map_err(|_| beyond())?;
        if start > end || end > bytes.len() {
            return Err(beyond());
        }
        Ok(bytes.slice(start..end))
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        Ok(self.objects.read().get(key).map(|(bytes, created)| info(key, bytes, *created)))
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        let objects = self.objects.read();
        let first = Bound::Excluded(after.map_or(prefix, |after| after.max(prefix)));
        let mut found = objects
            .range((first, Bound::Unbounded))
            .filter(|(key, _)| key.is_under(prefix))
            .map(|(key, (bytes, created))| info(key, bytes, *created));
        let page: Vec<ObjectInfo> = found.by_ref().take(page_keys(keys_max)).collect();
        let is_cut = found.next().is_some();
        Ok(Page { objects: page, is_cut })
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.objects.write().remove(key);
        Ok(())
    }
}

fn info(key: &ObjectKey, bytes: &Bytes, created_ms: i64) -> ObjectInfo {
    ObjectInfo { key: key.clone(), size: bytes.len() as u64, created_ms }
}

#[cfg(test)]
mod tests {
    use thetis_types::clock::ManualClock;

    use super::*;

    #[test]
    fn keeps_the_contract() {
        crate::conformance::suite(&|| {
            Arc::new(MemoryObjects::new(Arc::new(ManualClock::default())))
        });
    }
}

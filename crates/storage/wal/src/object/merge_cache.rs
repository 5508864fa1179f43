//! A cache of whole objects for one round of merging. The logs that share an object are merged one
//! after the other, and would otherwise each pay for a request.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use thetis_object::{ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page};
use thetis_types::sync::Mutex;

/// Objects up to this size are read whole. Larger ones are read by range.
const WHOLE_BYTES_MAX: u64 = 8 << 20;

/// Bytes kept at a time.
const KEPT_BYTES_MAX: usize = 96 << 20;

/// A store that reads whole objects.
pub(crate) struct WholeObjects {
    inner: Arc<dyn ObjectStore>,
    /// The most recently fetched objects, oldest first.
    kept: Mutex<VecDeque<(ObjectKey, Bytes)>>,
}

impl WholeObjects {
    pub(crate) fn new(inner: Arc<dyn ObjectStore>) -> WholeObjects {
        WholeObjects { inner, kept: Mutex::default() }
    }

    fn keep(&self, key: &ObjectKey, whole: Bytes) {
        let mut kept = self.kept.lock();
        kept.push_back((key.clone(), whole));
        let mut bytes: usize = kept.iter().map(|(_, whole)| whole.len()).sum();
        while bytes > KEPT_BYTES_MAX
            && let Some((_, oldest)) = kept.pop_front()
        {
            bytes -= oldest.len();
        }
    }
}

/// The bytes `range` of an object, if the range is within its bounds.
fn part(whole: &Bytes, range: &Range<u64>) -> Option<Bytes> {
    let (start, end) = (usize::try_from(range.start).ok()?, usize::try_from(range.end).ok()?);
    (start <= end && end <= whole.len()).then(|| whole.slice(start..end))
}

impl ObjectStore for WholeObjects {
    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let kept = self.kept.lock().iter().find(|(name, _)| name == key).map(|(_, it)| it.clone());
        if let Some(part) = kept.and_then(|whole| part(&whole, &range)) {
            return Ok(part);
        }
        let size = self.inner.head(key)?.map_or(0, |info| info.size);
        if size == 0 || size > WHOLE_BYTES_MAX || range.end > size {
            return self.inner.read(key, range);
        }
        let whole = self.inner.read(key, 0..size)?;
        let found = part(&whole, &range);
        self.keep(key, whole);
        found.map_or_else(|| self.inner.read(key, range), Ok)
    }

    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        self.inner.create(key, parts)
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.inner.head(key)
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        self.inner.list(prefix, after, keys_max)
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.inner.delete(key)
    }
}

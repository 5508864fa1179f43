//! The records of recently used files, by path. The files never change, so nothing here is ever out of date.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::Error;

/// Records and files in each of the two generations.
const GENERATION_ITEMS_MAX: usize = 16_384;

/// When the young generation is full it becomes the old one. A use makes a file young again.
pub(crate) struct Cache<T>(Mutex<Generations<T>>);

struct Generations<T> {
    young: BTreeMap<String, Arc<[T]>>,
    young_items: usize,
    old: BTreeMap<String, Arc<[T]>>,
}

impl<T> Cache<T> {
    pub(crate) fn new() -> Cache<T> {
        let (young, old) = Default::default();
        Cache(Mutex::new(Generations { young, young_items: 0, old }))
    }

    /// The records of `path`. No lock is held during `read`.
    pub(crate) fn get(
        &self,
        path: &str,
        read: impl FnOnce() -> Result<Vec<T>, Error>,
    ) -> Result<Arc<[T]>, Error> {
        if let Some(records) = self.0.lock().young.get(path) {
            return Ok(records.clone());
        }
        let old = self.0.lock().old.remove(path);
        let records = old.map_or_else(|| read().map(Arc::from), Ok)?;
        self.insert(path, records.clone());
        Ok(records)
    }

    pub(crate) fn insert(&self, path: &str, records: Arc<[T]>) {
        let mut cache = self.0.lock();
        if cache.young_items >= GENERATION_ITEMS_MAX {
            cache.old = std::mem::take(&mut cache.young);
            cache.young_items = 0;
        }
        cache.young_items += records.len() + 1;
        cache.young.insert(path.to_owned(), records);
    }
}

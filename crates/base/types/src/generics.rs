//! Substitutes for generic code of which the compiler makes a large copy for each caller (CONTRIBUTING.md#builds).

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;

/// As `BTreeMap::from_iter`, which compiles a whole sort for each type of iterator. Prefer that for a large map that is
/// kept: it fills the nodes, and this may leave them half empty.
pub fn map_of<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    for (key, value) in entries {
        map.insert(key, value);
    }
    map
}

/// As [`map_of`], for a set.
pub fn set_of<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut set = BTreeSet::new();
    for item in items {
        set.insert(item);
    }
    set
}

/// Hides the type of a future. Tokio compiles up to four copies of its task for each type that it spawns.
pub fn boxed<'a, T>(
    future: impl Future<Output = T> + Send + 'a,
) -> Pin<Box<dyn Future<Output = T> + Send + 'a>> {
    Box::pin(future)
}

/// As [`boxed`], for what `spawn_blocking` runs.
pub fn boxed_fn<'a, T>(work: impl FnOnce() -> T + Send + 'a) -> Box<dyn FnOnce() -> T + Send + 'a> {
    Box::new(work)
}

//! Reads a range of keys page by page.

use crate::{Item, Key, KeyRange, MetaError, MetaStore, PAGE_ITEMS_MAX};

/// The items of `range`, in pages that are read as they are needed. Ends after an error.
pub fn pages(
    meta: &dyn MetaStore,
    range: KeyRange,
) -> impl Iterator<Item = Result<Vec<Item>, MetaError>> {
    let mut left = Some(range);
    std::iter::from_fn(move || {
        Some(meta.range(&left.take()?, PAGE_ITEMS_MAX).map(|page| {
            left = page.next;
            page.items
        }))
    })
}

/// The items under `prefix`, one by one, from [`pages`].
pub fn items(
    meta: &dyn MetaStore,
    prefix: Key,
) -> Box<dyn Iterator<Item = Result<Item, MetaError>> + '_> {
    // Boxed, so that the adapters are compiled here and not in each caller.
    Box::new(pages(meta, KeyRange::under(prefix)).flat_map(|page| match page {
        Ok(items) => items.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    }))
}

/// All items under `prefix`.
///
/// # Errors
/// Those of [`MetaStore::range`].
pub fn read_under(meta: &dyn MetaStore, prefix: Key) -> Result<Vec<Item>, MetaError> {
    items(meta, prefix).collect()
}

/// All keys under `prefix`. Holds only one page of values at a time.
///
/// # Errors
/// Those of [`MetaStore::range`].
pub fn keys_under(meta: &dyn MetaStore, prefix: Key) -> Result<Vec<Key>, MetaError> {
    items(meta, prefix).map(|item| Ok(item?.key)).collect()
}

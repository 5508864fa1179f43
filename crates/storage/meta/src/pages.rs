//! Reads a range of keys page by page.

use crate::{Item, KeyRange, MetaError, MetaStore, PAGE_ITEMS_MAX};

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

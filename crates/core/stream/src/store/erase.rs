//! The records of a shard that is retired (docs/formats/cluster-records.md#retirement), for callers that have no store open.
//! Owns which of them can go with the shard's journal.

use thetis_meta::{Component, Item, KeyRange, MetaError, MetaStore, PAGE_ITEMS_MAX, delete_under};

use super::log_list::{REWRITTEN, UNCOPIED};
use super::{own, streams_key};
use crate::record::{Lifecycle, StreamRecord};

/// Whether a stream record can go with its shard: the stream is deleted, or has the server's notes about the shard.
fn is_dispensable(item: &Item) -> bool {
    StreamRecord::decode(&item.stored.value).is_ok_and(|record| {
        let is_own = record.label.strip_prefix("own/").is_some_and(|name| name != "view");
        is_own || record.lifecycle == Lifecycle::Deleting
    })
}

/// Whether the shard whose metadata is `meta` has a stream that somebody may still need.
///
/// # Errors
/// Metadata failed.
pub fn has_streams(meta: &dyn MetaStore) -> Result<bool, MetaError> {
    let mut range = Some(KeyRange::under(streams_key()));
    while let Some(part) = range {
        let page = meta.range(&part, PAGE_ITEMS_MAX)?;
        if !page.items.iter().all(is_dispensable) {
            return Ok(true);
        }
        range = page.next;
    }
    Ok(false)
}

/// Deletes the records that refer to the journal of a retired shard. The counters stay, so no number is given again. So do
/// streams that were created after the retirement: they have no records yet.
///
/// # Errors
/// Metadata failed; call again.
pub fn erase_streams(meta: &dyn MetaStore) -> Result<(), MetaError> {
    let is_named = |item: &Item| matches!(item.key.components()[..], [_, Component::Word(_)]);
    delete_under(meta, own::all(), is_named)?;
    delete_under(meta, REWRITTEN.all(), |_| true)?;
    delete_under(meta, UNCOPIED.all(), |_| true)?;
    delete_under(meta, streams_key(), is_dispensable)
}

//! Deleting the stream records of a retired shard (docs/formats/cluster-records.md#retirement),
//! without an open store. This module decides which records can be deleted with the shard's
//! journal.

use thetis_meta::keyspace::{BACKED_UP_PARTS, STREAMS};
use thetis_meta::{Component, Item, MetaError, MetaStore, delete_under, items};

use crate::context::log_list::{REWRITTEN, UNCOPIED};
use crate::record::{Lifecycle, StreamRecord};
use crate::tables::OWN;

/// Whether a stream record can be deleted with its shard: the stream is deleted, or is an internal
/// stream with the server's notes about the shard.
fn is_dispensable(item: &Item) -> bool {
    StreamRecord::decode(&item.stored.value).is_ok_and(|record| {
        let is_own = record.label.strip_prefix("own/").is_some_and(|name| name != "view");
        is_own || record.lifecycle == Lifecycle::Deleting
    })
}

/// Whether the shard whose metadata is `meta` has a stream that may still be needed.
///
/// # Errors
/// Metadata failed.
pub fn has_streams(meta: &dyn MetaStore) -> Result<bool, MetaError> {
    for item in items(meta, STREAMS.key()) {
        if !is_dispensable(&item?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the metadata records that refer to the journal of a retired shard. Keeps the counters,
/// so that no id is reused. Also keeps streams that were created after the retirement, which hold
/// no data yet.
///
/// # Errors
/// Metadata failed; call again.
pub fn erase_streams(meta: &dyn MetaStore) -> Result<(), MetaError> {
    let is_named = |item: &Item| matches!(item.key.components()[..], [_, Component::Word(_)]);
    delete_under(meta, OWN.key(), is_named)?;
    delete_under(meta, REWRITTEN.all(), |_| true)?;
    delete_under(meta, BACKED_UP_PARTS.key(), |_| true)?;
    delete_under(meta, UNCOPIED.all(), |_| true)?;
    delete_under(meta, STREAMS.key(), is_dispensable)
}

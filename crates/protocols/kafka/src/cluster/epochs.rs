//! Leader epochs in a cluster. Clients know two kinds:
//!
//! | kind | told by | value |
//! |---|---|---|
//! | the epoch of a *term* | Metadata, which every node must answer for every partition | [`FIRST_TERM`] plus the shard's epoch, and an offset that rises with each move of the partition |
//! | the epoch of a stream | records, ListOffsets | rises with each opening of the shard and each move; always lower |
//!
//! A shard is opened at most once in a term. To find where a term ended, the leader counts the openings since, in a list that
//! it keeps in metadata (docs/formats/kafka.md). An opening that is missing there moves the end back in no case, so
//! no consumer is wrongly told that its records were truncated. For the same reason, all terms before a partition's last move
//! end where it moved.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use thetis_catalog::{Catalog, Place, View};
use thetis_meta::{MetaError, MetaStore, Table, keyspace};
use thetis_stream::{Store, Stream};
use thetis_types::{Epoch, Offset, ShardId};

use crate::wire::ErrorCode;

/// The leader epoch of a shard's epoch 0. Clients ignore a leader with a lower epoch than they know, and know those of
/// streams, too: from records, and from the time before the node was in a cluster. No stream's epoch gets this far.
const FIRST_TERM: i32 = 1 << 24;

/// The leader epoch of a client that knows none.
pub(crate) const NO_EPOCH: i32 = -1;

const TERMS: Table<Vec<u32>> = Table::new(
    &keyspace::LEADER_EPOCHS,
    |terms| terms.iter().flat_map(|term| term.to_le_bytes()).collect(),
    |payload| Ok(payload.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect()),
);

/// Terms in the list; the oldest makes room for a new one.
const TERMS_MAX: usize = 1_000;

/// The leader epoch of a shard's term.
pub(crate) fn of_term(term: u32) -> i32 {
    i32::try_from(term).map_or(i32::MAX, |term| FIRST_TERM.saturating_add(term))
}

/// The term that a leader epoch stands for; `None` for the epoch of a stream.
pub(crate) fn term_of(leader_epoch: i32) -> Option<u32> {
    u32::try_from(leader_epoch.checked_sub(FIRST_TERM)?).ok()
}

/// The term of a partition's present shard that one of the partition's terms stands for.
fn in_shard(place: &Place, term: u32) -> i64 {
    i64::from(term) - place.epoch_offset
}

/// The highest epoch of a stream up to this one, and where it ends. Blocks.
pub(crate) fn epoch_end(stream: &Stream, epoch: Epoch) -> (Epoch, Offset) {
    // Where nothing of that epoch or a lower one is left, what is left is of higher ones.
    stream.epoch_end(epoch).unwrap_or((epoch, stream.trim_offset()))
}

/// The terms of the shards that this node leads.
pub(crate) struct Terms {
    catalog: Arc<Catalog>,
    node_id: i32,
    /// The terms in which each shard was opened, in rising order, as metadata has them.
    openings: Mutex<HashMap<ShardId, Arc<[u32]>>>,
}

impl Terms {
    pub(crate) fn new(catalog: Arc<Catalog>, node_id: i32) -> Terms {
        Terms { catalog, node_id, openings: Mutex::default() }
    }

    /// The term in which this node leads a shard.
    fn of_shard(&self, view: &View, shard: ShardId) -> Result<u32, ErrorCode> {
        let is_me = |node: u32| i32::try_from(node) == Ok(self.node_id);
        let led = view.shards.get(&shard).filter(|it| it.owner.is_some_and(is_me));
        led.map(|it| it.epoch).ok_or(ErrorCode::NotLeaderOrFollower)
    }

    /// The place of a stream that this node leads, and the term of its shard.
    fn current(&self, stream: &Stream) -> Result<(Place, u32), ErrorCode> {
        let view = self.catalog.view();
        let place = view.place(stream.id());
        if place.part != stream.part() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let term = self.of_shard(&view, place.shard())?;
        Ok((place, term))
    }

    /// Refuses a client whose current leader epoch is that of another term.
    ///
    /// The epoch of a stream passes. Nodes of 0.1.0 tell no epoch. Clients based on librdkafka then send that of
    /// the record that they read last, and would be refused for ever once the partition has moved.
    pub(crate) fn check(&self, stream: &Stream, known: i32) -> Result<(), ErrorCode> {
        let Some(known) = term_of(known) else { return Ok(()) };
        let (place, current) = self.current(stream)?;
        match in_shard(&place, known).cmp(&current.into()) {
            Ordering::Less => Err(ErrorCode::FencedLeaderEpoch),
            Ordering::Equal => Ok(()),
            Ordering::Greater => Err(ErrorCode::UnknownLeaderEpoch),
        }
    }

    /// Where `stream` ended in `term`, or a later offset; `None` if that term has not begun. Blocks.
    pub(crate) fn end_of(&self, stream: &Stream, term: u32) -> Result<Option<Offset>, ErrorCode> {
        let (place, current) = self.current(stream)?;
        let moved_at = place.first_offset.max(stream.trim_offset());
        if term < place.first_epoch {
            return Ok(Some(moved_at));
        }
        let term = in_shard(&place, term);
        let openings_since = match term.cmp(&current.into()) {
            Ordering::Greater => return Ok(None),
            Ordering::Equal => 0,
            Ordering::Less => {
                let store = self.catalog.store_of(stream.id());
                let store = store.ok_or(ErrorCode::NotLeaderOrFollower)?;
                // Without the list, the present opening is the only one that is known.
                let openings = self.openings(&store, current).unwrap_or_else(|_| [current].into());
                openings.iter().filter(|opened| i64::from(**opened) > term).count()
            }
        };
        let openings_since = u32::try_from(openings_since).unwrap_or(u32::MAX);
        let (_, end) = epoch_end(stream, Epoch(stream.epoch().0.saturating_sub(openings_since)));
        // The shard may have been opened several times before the partition arrived.
        Ok(Some(end.max(moved_at)))
    }

    /// Adds the present terms to the lists of the shards that this node leads. Blocks.
    pub(crate) fn record(&self) {
        for store in self.catalog.stores() {
            let shard = store.limits().shard;
            let Ok(current) = self.of_shard(&self.catalog.view(), shard) else { continue };
            if let Err(error) = self.openings(&store, current) {
                tracing::debug!(%shard, %error, "a leader epoch is not recorded yet");
            }
        }
    }

    /// The list of a shard, with the `current` term. The store's metadata refuses the write if it is of an earlier term.
    fn openings(&self, store: &Store, current: u32) -> Result<Arc<[u32]>, MetaError> {
        let shard = store.limits().shard;
        let known = self.openings.lock().get(&shard).cloned();
        if let Some(known) = known.filter(|terms| terms.last() == Some(&current)) {
            return Ok(known);
        }
        let terms: Arc<[u32]> = append(&**store.meta(), current)?.into();
        self.openings.lock().insert(shard, terms.clone());
        Ok(terms)
    }
}

/// Adds a term to the stored list, and returns the list. One that cannot be read counts as empty.
fn append(meta: &dyn MetaStore, term: u32) -> Result<Vec<u32>, MetaError> {
    let terms = TERMS.get_if_readable(meta, &TERMS.key())?.into_iter().flatten();
    let mut terms: Vec<u32> = terms.filter(|earlier| *earlier < term).chain([term]).collect();
    terms.drain(..terms.len().saturating_sub(TERMS_MAX));
    TERMS.store(meta, TERMS.key(), &terms)?;
    Ok(terms)
}

#[cfg(test)]
mod tests {
    use thetis_meta::MemoryStore;
    use thetis_types::clock::ManualClock;

    use super::*;

    #[test]
    fn the_list_has_the_bytes_of_the_format_page_and_keeps_the_newest_terms() {
        let meta = MemoryStore::new(Arc::new(ManualClock::default()));
        for term in [1, 3, 3] {
            append(&meta, term).unwrap();
        }
        let stored =
            meta.get(&thetis_meta::Key::of("kafka").word("leader-epochs")).unwrap().unwrap();
        assert_eq!(TERMS.envelope.open(&stored.value).unwrap().1[..], [1, 0, 0, 0, 3, 0, 0, 0]);
        let terms = (4..1_004).map(|term| append(&meta, term).unwrap()).last().unwrap();
        assert_eq!((terms.len(), terms[0]), (TERMS_MAX, 4));
    }
}

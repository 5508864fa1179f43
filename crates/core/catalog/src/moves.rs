//! Moving partitions between shards (docs/design/moves.md). Owns the steps; what is to move is decided above.
//!
//! | module | owns |
//! |---|---|
//! | `record`, `places` | where a partition is, in metadata and in memory |
//! | `requests` | what is asked to move |
//! | `depart` | the steps in the shard that a partition leaves, up to the commit |
//! | `arrive` | following places: beginning a part that has come here, and removing the places of deleted topics |
//! | `handover` | the state that protocols pass on |
//! | `earlier` | the parts that a partition has left: reading, draining and deleting them |

mod arrive;
mod depart;
mod earlier;
mod handover;
mod places;
mod record;
mod requests;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_meta::{Feed, Item, Key, KeyRange, MetaError, MetaStore, ScopedStore, pages};
use thetis_stream::{ShardCalls, Stream};
use thetis_types::sync::{Mutex, quiet};
use thetis_types::{ShardId, StreamId};

use crate::{Catalog, shard_key};
pub use earlier::{DRAIN_BYTES_PER_SECOND, Drains};
pub use places::{Place, Places};
pub use record::{StoredPlace, places_key};
pub use requests::{MoveRequest, move_requests_key};

/// What a node keeps about moves, besides the places.
pub(crate) struct Moves {
    /// What other nodes change about places.
    feed: Feed,
    /// When the step that follows the feed began, while it lasts.
    following_since: quiet::Mutex<Option<Duration>>,
    /// Held while a place is taken over in memory.
    learning: Mutex<()>,
    /// Moves of which nobody here knows yet whether they happened.
    unsettled: Mutex<Vec<depart::Commit>>,
    /// The parts in this node's shards that their stream has left, by number.
    left: Mutex<BTreeMap<StreamId, Stream>>,
    /// The last of them that was looked at.
    collected: AtomicU64,
    drain_bytes_per_second: AtomicU64,
    calls: OnceLock<Arc<dyn ShardCalls>>,
}

impl Moves {
    pub(crate) fn new(meta: Arc<dyn MetaStore>) -> Moves {
        Moves {
            feed: Feed::new(meta, places_key()),
            following_since: quiet::Mutex::default(),
            learning: Mutex::default(),
            unsettled: Mutex::default(),
            left: Mutex::default(),
            collected: AtomicU64::new(0),
            drain_bytes_per_second: AtomicU64::new(DRAIN_BYTES_PER_SECOND),
            calls: OnceLock::new(),
        }
    }
}

impl Catalog {
    /// The metadata of any shard, without a guard.
    pub(crate) fn meta_of(&self, shard: ShardId) -> ScopedStore {
        ScopedStore::new(self.environment().meta.clone(), shard_key(shard), None)
    }

    pub(crate) fn read_under(&self, prefix: Key) -> Result<Vec<Item>, MetaError> {
        let mut items = Vec::new();
        for page in pages(&*self.environment().meta, KeyRange::under(prefix)) {
            items.extend(page?);
        }
        Ok(items)
    }
}

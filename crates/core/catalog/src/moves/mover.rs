//! The state of the moves that this node has begun, and the steps by which it follows those of other nodes.

use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{Key, keyspace};
use thetis_types::sync::{Mutex, quiet};
use thetis_types::{Fault, FaultCode, StreamId, planted};

use super::depart::Commit;
use super::record::place_key;
use crate::moves::Arrivals;
use crate::{CatalogError, Handovers, Hooks, Leadership, Registry, StoredPlace, Topic};

/// A longer step of [`Moves::follow_places`] is a fault, because clients give up after 30 s.
const FOLLOWING_MAX: Duration = Duration::from_secs(20);

component! {
    /// Moves partitions to other shards.
    pub struct Moves {
        pub(super) registry: Arc<Registry>,
        pub(super) hooks: Arc<Hooks>,
        pub(super) leadership: Arc<Leadership>,
        pub(super) handovers: Arc<Handovers>,
        pub(super) arrivals: Arc<Arrivals>,
    } state {
        /// When the step that follows the places began, while it lasts.
        following_since: quiet::Mutex<Option<Duration>>,
        /// Moves whose outcome this node does not know yet.
        pub(super) unsettled: Mutex<Vec<Commit>>,
    }
}

impl Moves {
    /// Takes over the changes of places that this node has heard of, and goes on with moves whose outcome is open. Blocks.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; call again.
    pub fn follow_places(&self) -> Result<(), CatalogError> {
        *self.following_since.lock() = Some(self.registry.environment().clock.monotonic());
        self.settle_commits();
        let _act = self.registry.acts.lock();
        let learn = |key: &Key, stored| self.arrivals.learn_key(key, stored);
        let read = self.arrivals.feed.read(|| self.registry.shards.places.keys(), learn);
        let applied = self.arrivals.apply_places();
        *self.following_since.lock() = None;
        applied.and(read)
    }

    /// The fault of a node that cannot follow changes. Any change of a topic that hangs on this node has that effect.
    /// No store notices it, because the partitions that wait are not open yet.
    pub(crate) fn following_fault(&self) -> Option<Fault> {
        let since = (*self.following_since.lock())?;
        let age = self.registry.environment().clock.monotonic().saturating_sub(since);
        (age >= FOLLOWING_MAX && !planted("health: a hanging change of a topic is not reported")).then(|| {
            let what = format!(
                "a change of topics has waited {} s for the metadata; new and moved partitions are not served here until it ends",
                age.as_secs()
            );
            Fault::new(FaultCode::MetadataUnavailable, "topics", what).aged(age)
        })
    }

    /// Blocks until [`Moves::follow_places`] may have something new to do, or `at_most` has passed.
    pub fn wait_for_places(&self, at_most: Duration) {
        self.arrivals.feed.wait(at_most);
    }

    /// [`Moves::follow_places`] with every change that was made before the call.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; call again.
    pub fn refresh_places(&self) -> Result<(), CatalogError> {
        self.settle_commits();
        let _act = self.registry.acts.lock();
        self.arrivals.read_places()?;
        self.arrivals.apply_places()
    }

    /// The same for one partition: for a client that knows of a move before this node does. Blocks.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; call again.
    pub fn refresh_place(&self, topic: &Topic, stream: StreamId) -> Result<(), CatalogError> {
        let key = place_key(topic.id, stream);
        let stored = self.registry.environment().meta.get(&key)?;
        let Some(stored) = stored else { return Ok(()) };
        self.arrivals.learn(&StoredPlace::decode(&key, &stored.value)?, stored.version);
        // Also if it was known: another thread may be opening the part.
        let _act = self.registry.acts.lock();
        self.arrivals.apply_places()
    }

    /// Whether partitions can move at all.
    #[must_use]
    pub fn are_possible(&self) -> bool {
        self.registry.is_clustered() && self.registry.view().level >= keyspace::PLACES.level
    }

    /// Whether this node, `me`, is about to serve a partition: its shard comes, or it has moved to a shard here.
    #[must_use]
    pub fn is_arriving(&self, stream: StreamId, me: u32) -> bool {
        self.registry.view().placement(stream).is_some_and(|shard| shard.heir == Some(me))
            || self.registry.store_of(stream).is_some()
    }
}

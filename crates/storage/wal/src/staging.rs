//! Temporary objects, through which one node passes bytes to another without sending them directly.
//! This module names them and removes any that a crash has left. No metadata references them; if a
//! temporary object is missing, its reader refuses the request that needed it.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_object::{ObjectKey, ObjectStore, create_unique, pages};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::jobs;
use thetis_types::sync::Mutex;

/// The first segment of their keys.
const PREFIX: &str = "staging";

/// The age at which an object counts as abandoned, and the interval between searches for such
/// objects.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

/// The temporary objects of a cluster. Every function blocks.
pub struct Staging {
    store: Arc<dyn ObjectStore>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    /// When the last search began, on the monotonic clock.
    collected_at: Mutex<Option<Duration>>,
}

impl std::fmt::Debug for Staging {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Staging").finish_non_exhaustive()
    }
}

impl Staging {
    /// Uses `store`, which all nodes must be able to reach.
    #[must_use]
    pub fn new(
        store: Arc<dyn ObjectStore>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Staging {
        Staging { store, clock, entropy, collected_at: Mutex::default() }
    }

    /// Stores `parts` as a new object, and returns its name.
    ///
    /// # Errors
    /// The store failed. The object may exist; [`Staging::collect`] removes it.
    pub fn create(&self, parts: &[Bytes]) -> io::Result<String> {
        let name = format!("{:016x}{:016x}", self.entropy.next_u64(), self.entropy.next_u64());
        create_unique(&*self.store, &key(&name)?, parts).map_err(io::Error::other)?;
        Ok(name)
    }

    /// The bytes `range` of an object, not verified.
    ///
    /// # Errors
    /// The store failed, or the object is gone.
    pub fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        self.store.read(&key(name)?, range).map_err(io::Error::other)
    }

    /// Deletes an object.
    ///
    /// # Errors
    /// The store failed. [`Staging::collect`] tries again.
    pub fn delete(&self, name: &str) -> io::Result<()> {
        self.store.delete(&key(name)?).map_err(io::Error::other)
    }

    /// Deletes abandoned objects. A listing costs a request, so most calls do nothing.
    ///
    /// # Errors
    /// The store failed.
    pub fn collect(&self) -> io::Result<()> {
        let now = self.clock.monotonic();
        if self.collected_at.lock().is_some_and(|at| now.saturating_sub(at) < ABANDONED_AFTER) {
            return Ok(());
        }
        let prefix = ObjectKey::new(PREFIX).expect("one short segment");
        for page in pages(&*self.store, &prefix) {
            for object in page.map_err(io::Error::other)? {
                if !jobs::advance() {
                    return Ok(());
                }
                let age_ms =
                    u64::try_from(self.clock.expiry_ms().saturating_sub(object.created_ms));
                if age_ms.is_ok_and(|ms| Duration::from_millis(ms) >= ABANDONED_AFTER) {
                    self.store.delete(&object.key).map_err(io::Error::other)?;
                }
            }
        }
        *self.collected_at.lock() = Some(now);
        Ok(())
    }
}

fn key(name: &str) -> io::Result<ObjectKey> {
    ObjectKey::new(format!("{PREFIX}/{name}")).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use thetis_object::memory::MemoryObjects;
    use thetis_types::clock::{ManualClock, SeededEntropy};

    use super::*;

    #[test]
    fn only_old_temporary_objects_are_collected() {
        let clock = Arc::new(ManualClock::default());
        let store = Arc::new(MemoryObjects::new(clock.clone()));
        let staging = Staging::new(store.clone(), clock.clone(), Arc::new(SeededEntropy::new(1)));
        let parts = [Bytes::from_static(b"ab"), Bytes::from_static(b"cd")];
        let other = ObjectKey::new("log/1").unwrap();
        store.create(&other, &parts).unwrap();
        let old = staging.create(&parts).unwrap();
        clock.advance(ABANDONED_AFTER);
        let new = staging.create(&parts).unwrap();
        staging.collect().unwrap();
        assert!(staging.read(&old, 1..3).is_err());
        assert_eq!(staging.read(&new, 1..3).unwrap(), "bc");
        assert!(store.head(&other).unwrap().is_some());
        assert!(staging.delete("../log/1").is_err());
    }
}

//! The schema registry: subjects, their versions, and the ids of their schemas (docs/formats/schemas.md). Every
//! node reads and changes it in metadata; none leads.
//!
//! | module | owns |
//! |---|---|
//! | `subject`, `version`, `config`, `error`, `limits` | the vocabulary |
//! | `records` | keys and encodings |
//! | `index` | all subjects in memory, without definitions; loaded at the first request |
//! | `commit` | the order of changes among nodes, and keeping the index current |
//! | `view` | what is answered from the index, and what a client may see |
//! | `load` | definitions, references, and the cache of parsed schemas |
//! | `parser` | the thread that parses large schemas |
//! | `candidate`, `register` | a schema that a client sends: whether it is known, compatible, and which id it gets |
//! | `guard` | the say of Pulsar's strategy about a subject that a topic shares |
//! | `manage` | deletion, settings and modes |

mod candidate;
mod commit;
mod config;
mod error;
mod guard;
mod index;
mod limits;
mod load;
mod manage;
mod parser;
mod records;
mod register;
mod subject;
mod version;
mod view;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use thetis_meta::MetaStore;
use thetis_types::account::{Account, Purpose};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::measure::Samples;
use thetis_types::sync::{Mutex, RwLock};
use thetis_types::turn;

pub use self::limits::RESERVED_IDS;
use crate::Definitions;
pub use config::{CompatibilityPolicy, Config, Mode};
pub use error::Error;
pub use guard::Guard;
use index::Index;
use load::Cache;
pub use subject::Subject;
pub use version::{Definition, Draft, Guid, Reference, Version, Which};
pub use view::View;

/// How long [`Registry::recent`] trusts the index. A permanent deletion waits this long before it is answered.
const RECENT: Duration = Duration::from_millis(200);

/// One node's access to the registry.
pub struct Registry {
    pub(crate) meta: Arc<dyn MetaStore>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    /// Never locked during I/O.
    index: RwLock<Index>,
    generation: AtomicU64,
    /// Held while records are read into the index, so that none replaces a newer one.
    refreshing: Mutex<()>,
    /// Held during a change, so that only nodes compete, not their clients.
    changing: Mutex<()>,
    cache: Mutex<Cache>,
    guard: OnceLock<Weak<dyn Guard>>,
}

impl Registry {
    /// Reads nothing yet.
    #[must_use]
    pub fn new(
        meta: Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Registry {
        Registry {
            meta,
            clock,
            entropy,
            index: RwLock::default(),
            generation: AtomicU64::new(0),
            refreshing: Mutex::default(),
            changing: Mutex::default(),
            cache: Mutex::default(),
            guard: OnceLock::new(),
        }
    }

    /// Counts the memory of the subjects in `account`, and refuses new ones when that is full.
    pub fn charge_to(&self, account: &Account) {
        let mut index = self.index.write();
        index.charge = account.count(Purpose::Topics, index.charge.bytes());
    }

    /// The registry with every change that any node has answered. Blocks; usually for one read.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn view(&self) -> Result<View<'_>, Error> {
        self.refresh()?;
        Ok(View::of(self))
    }

    /// The registry without any I/O, if [`Registry::view`] was called a moment ago. It may lack the latest changes, but has
    /// nothing whose permanent deletion was answered.
    #[must_use]
    pub fn recent(&self) -> Option<View<'_>> {
        let confirmed = self.index.read().confirmed?;
        (self.clock.monotonic() < confirmed + RECENT).then(|| View::of(self))
    }

    /// Rises whenever this node learns of a change.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Adds its metrics, as of the last request to this node.
    pub fn measure(&self, samples: &mut Samples) {
        let index = self.index.read();
        let help =
            "Versions of all subjects, as of the last use of the schema registry at this node";
        samples.gauge("registry_versions", help, index.version_count() as u64);
        let help = "Size of the schema registry in metadata, as of its last use at this node";
        samples.gauge("registry_stored_bytes", help, index.stored_bytes as u64);
    }

    /// The store, for a call that may wait. Readers of records must not wait for this thread's turn meanwhile.
    fn store(&self) -> &dyn MetaStore {
        turn::end_if(|| true);
        &*self.meta
    }

    fn definitions(&self) -> Definitions<'_> {
        Definitions::of(self.store(), &[])
    }
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

//! Undoing the deletion of topics and records (docs/design/undo.md). `grace` and `kept_topic` are what a deletion needs of that.

pub(crate) mod grace;
pub(crate) mod kept_topic;
mod purge;
mod records;
mod restore;
pub(crate) mod saved;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

pub(crate) use self::purge::SpaceWatch;
pub use self::records::HiddenRecords;
pub use self::restore::Restoring;
use crate::{
    Announcements, Closings, Deletions, GracePeriods, Hooks, Registry, TableProgress, Trimmer,
};

component! {
    /// Restores and purges deleted topics and records.
    pub struct Undo {
        registry: Arc<Registry>,
        hooks: Arc<Hooks>,
        announcements: Arc<Announcements>,
        tables: Arc<TableProgress>,
        closings: Arc<Closings>,
        grace_periods: Arc<GracePeriods>,
        deletions: Arc<Deletions>,
        trimmer: Arc<Trimmer>,
    } state {
        /// Counts the trims that were undone here. No record that `restored::generations` watches shows them.
        pub(crate) undone_trims: AtomicU64,
    }
}

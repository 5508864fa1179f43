//! The locks that the core blocks on: the real ones, and nothing else, unless the feature `scheduled`
//! puts those of a simulation in their place. It does so only in a build with debug assertions: the demo, the tests and the
//! simulation share that one build, and a build for production never has them.

#[cfg(all(feature = "scheduled", debug_assertions))]
pub use crate::schedule::sync::{
    Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, WaitTimeoutResult, mpsc,
};
#[cfg(not(all(feature = "scheduled", debug_assertions)))]
pub use parking_lot::{
    Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, WaitTimeoutResult,
};
#[cfg(not(all(feature = "scheduled", debug_assertions)))]
pub use std::sync::mpsc;

/// The lock for a `static`, which simulations that run side by side would share. A scheduler wakes only the threads of its own
/// simulation, so this one is always real. Never hold it across a wait.
pub use parking_lot::Mutex as StaticMutex;

/// Locks that are taken often, and seldom held across a wait. A simulation changes threads at them only if they are held.
pub mod quiet {
    #[cfg(not(all(feature = "scheduled", debug_assertions)))]
    pub use parking_lot::{Mutex, RwLock};

    #[cfg(all(feature = "scheduled", debug_assertions))]
    pub use crate::schedule::sync::quiet::{Mutex, RwLock};
}

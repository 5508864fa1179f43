//! The locks that the core blocks on: the real ones, and nothing else, unless the feature `scheduled`
//! puts those of a simulation in their place.

#[cfg(feature = "scheduled")]
pub use crate::schedule::sync::{
    Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, WaitTimeoutResult, mpsc,
};
#[cfg(not(feature = "scheduled"))]
pub use parking_lot::{
    Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, WaitTimeoutResult,
};
#[cfg(not(feature = "scheduled"))]
pub use std::sync::mpsc;

/// Locks that are taken often, and seldom held across a wait. A simulation changes threads at them only if they are held.
pub mod quiet {
    #[cfg(not(feature = "scheduled"))]
    pub use parking_lot::{Mutex, RwLock};

    #[cfg(feature = "scheduled")]
    pub use crate::schedule::sync::quiet::{Mutex, RwLock};
}

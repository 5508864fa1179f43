//! The concurrency primitives that `watermarks` and `parked` use. The test `orderings` compiles those modules again
//! with the primitives of a model checker in place of these.

pub(crate) use std::sync::Arc;
pub(crate) use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
pub(crate) use thetis_types::thread::{self, Thread};

/// Sleeps until woken, or for `most`; may wake up early.
pub(crate) fn park(most: Option<std::time::Duration>) {
    match most {
        None => thread::park(),
        Some(most) => thread::park_timeout(most),
    }
}

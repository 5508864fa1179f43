//! The threads of the core: the real ones, and nothing else, unless the feature `scheduled` puts those
//! of a simulation in their place.

use std::panic::resume_unwind;

#[cfg(all(feature = "scheduled", debug_assertions))]
pub use crate::schedule::thread::{
    Builder, JoinHandle, Scope, ScopedJoinHandle, Thread, current, park, park_timeout, scope,
    sleep, spawn, yield_now,
};
#[cfg(not(all(feature = "scheduled", debug_assertions)))]
pub use std::thread::{
    Builder, JoinHandle, Scope, ScopedJoinHandle, Thread, current, park, park_timeout, scope,
    sleep, spawn, yield_now,
};

/// What `act` gives for each of `items`, in their order, on at most `at_once` threads. For work that waits for
/// something else than the processor; a panic in it is the caller's.
pub fn each<T: Sync, R: Send>(items: &[T], at_once: usize, act: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (act, share) = (&act, items.len().div_ceil(at_once).max(1));
    scope(|scope| {
        let start = |part| scope.spawn(move || Vec::from_iter(<[T]>::iter(part).map(act)));
        let threads: Vec<_> = items.chunks(share).map(start).collect();
        let joined = threads.into_iter().map(|it| it.join().unwrap_or_else(|it| resume_unwind(it)));
        joined.flatten().collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_answer_stands_where_its_item_stood() {
        for count in [0, 1, 2, 7, 100] {
            let items: Vec<usize> = (0..count).collect();
            assert_eq!(
                each(&items, 3, |item| item * 2),
                Vec::from_iter((0..count).map(|it| it * 2))
            );
        }
    }
}

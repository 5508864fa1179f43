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
    let results = Vec::from_iter(items.iter().map(|_| parking_lot::Mutex::new(None)));
    each_index(items.len(), at_once, &|at| *results[at].lock() = Some(act(&items[at])));
    results.into_iter().map(|it| it.into_inner().expect("each item had its turn")).collect()
}

/// Without type parameters, so that it is compiled once.
fn each_index(count: usize, at_once: usize, act: &(dyn Fn(usize) + Sync)) {
    let share = count.div_ceil(at_once).max(1);
    scope(|scope| {
        let start = |first| scope.spawn(move || (first..count.min(first + share)).for_each(act));
        for thread in Vec::from_iter((0..count).step_by(share).map(start)) {
            thread.join().unwrap_or_else(|it| resume_unwind(it));
        }
    });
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

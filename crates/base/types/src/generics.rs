//! Substitutes for generic code of which the compiler makes a large or slow copy for each caller (CONTRIBUTING.md#builds).

use std::any::Any;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::mpsc::{self, RecvError, RecvTimeoutError};
use std::time::Duration;

/// As `BTreeMap::from_iter`, which compiles a whole sort for each type of iterator. Prefer that for a large map that is
/// kept: it fills the nodes, and this may leave them half empty.
pub fn map_of<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    for (key, value) in entries {
        map.insert(key, value);
    }
    map
}

/// As [`map_of`], for a set.
pub fn set_of<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut set = BTreeSet::new();
    for item in items {
        set.insert(item);
    }
    set
}

/// As `bytes.resize(len, 0)`, which the `dev` build does byte by byte. That holds even in an optimised crate, if an unoptimised
/// one below it has a copy of `resize`.
pub fn resize_zeroed(bytes: &mut Vec<u8>, len: usize) {
    bytes.resize(len, 0);
}

/// Stable sorts for code off the path of a record. They share one compiled sort, and pay an indirect call for each
/// comparison.
pub trait ColdSort<T> {
    /// As `sort_by`.
    fn cold_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// As `sort_by_key`.
    fn cold_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.cold_sort_by(|one, other| key(one).cmp(&key(other)));
    }
}

impl<T> ColdSort<T> for [T] {
    fn cold_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources =
            sorted_indexes(self.len(), &mut |one, other| compare(&self[one], &self[other]));
        permute(sources, &mut |one, other| self.swap(one, other));
    }
}

fn sorted_indexes(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indexes = Vec::from_iter(0..len);
    indexes.sort_by(|one, other| compare(*one, *other));
    indexes
}

/// Moves the item at `sources[index]` to `index`, one cycle after the other.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut index = start;
        loop {
            let source = std::mem::replace(&mut sources[index], index);
            if source == start {
                break;
            }
            swap(index, source);
            index = source;
        }
    }
}

/// A channel for one response: the function that sends it, and its receiver. All types share one compiled channel.
pub fn response_channel<T: Any + Send>() -> (impl FnOnce(T) + Send, ResponseReceiver<T>) {
    let (sender, receiver) = mpsc::sync_channel::<Box<dyn Any + Send>>(1);
    (
        move |response: T| drop(sender.send(Box::new(response))),
        ResponseReceiver(receiver, PhantomData),
    )
}

/// See [`response_channel`]. Unlike Tokio's receivers, it may block a thread of a runtime.
pub struct ResponseReceiver<T>(mpsc::Receiver<Box<dyn Any + Send>>, PhantomData<T>);

impl<T: Any> ResponseReceiver<T> {
    /// Blocks until the response is sent.
    ///
    /// # Errors
    /// The sender was dropped.
    pub fn recv(self) -> Result<T, RecvError> {
        self.0.recv().map(Self::unbox)
    }

    /// As [`ResponseReceiver::recv`].
    ///
    /// # Errors
    /// The sender was dropped, or the time has passed.
    pub fn recv_timeout(self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        self.0.recv_timeout(timeout).map(Self::unbox)
    }

    fn unbox(response: Box<dyn Any + Send>) -> T {
        *response.downcast().expect("the sender takes only this type")
    }
}

/// Hides the type of a future. Tokio compiles up to four copies of its task for each type that it spawns.
pub fn boxed<'a, T>(
    future: impl Future<Output = T> + Send + 'a,
) -> Pin<Box<dyn Future<Output = T> + Send + 'a>> {
    Box::pin(future)
}

/// As [`boxed`], for what `spawn_blocking` runs.
pub fn boxed_fn<'a, T>(work: impl FnOnce() -> T + Send + 'a) -> Box<dyn FnOnce() -> T + Send + 'a> {
    Box::new(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cold_sort_equals_the_stable_sort_for_all_short_lists() {
        for len in 0..=6 {
            for digits in 0..4u32.pow(len) {
                let mut cold = Vec::from_iter((0..len).map(|at| (digits / 4u32.pow(at) % 4, at)));
                let mut expected = cold.clone();
                expected.sort_by_key(|(key, _)| *key);
                cold.cold_sort_by_key(|(key, _)| *key);
                assert_eq!(cold, expected);
            }
        }
    }

    #[test]
    fn a_receiver_gets_its_response_or_learns_that_none_comes() {
        let (respond, response) = response_channel();
        respond(7);
        assert_eq!(response.recv(), Ok(7));
        let (respond, response) = response_channel::<u8>();
        drop(respond);
        assert_eq!(response.recv(), Err(RecvError));
    }
}

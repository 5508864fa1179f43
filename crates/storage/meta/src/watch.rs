//! Watches: wake-ups for callers that wait for a change under a prefix. Owns the list of watchers, and which keys
//! have changed since a watcher last asked. It carries no values, and a bounded number of keys.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use event_listener::Event;
use thetis_types::sync::{Condvar, Mutex};

use crate::{Key, MetaError, Refusal, WATCH_KEYS_MAX, WATCHES_MAX};

/// Why a watcher woke.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Wake {
    /// Something under the prefix may have changed; read again.
    Changed,
    /// The store is gone; nothing will change any more.
    Closed,
}

/// An open watch; dropping it ends it. One waiter at a time gets a given wake-up.
pub struct Watch {
    state: Arc<WatchState>,
}

#[derive(Default)]
struct WatchState {
    prefix: Key,
    keeps_up_with_reads: bool,
    pending: Mutex<Option<Wake>>,
    /// Changed since the watcher last asked, without the prefix. None if it has never asked, and after a gap.
    keys: Mutex<Option<BTreeSet<Key>>>,
    blocked: Condvar,
    polled: Event,
}

impl WatchState {
    fn wake(&self, why: Wake) {
        let mut pending = self.pending.lock();
        // The end of the store is final; a change must not cover it up.
        if *pending != Some(Wake::Closed) {
            *pending = Some(why);
        }
        self.blocked.notify_one();
        self.polled.notify(1);
    }

    /// Notes the keys that are under the prefix; returns whether there are any.
    fn note<'a>(&self, changed: impl Iterator<Item = &'a Key>) -> bool {
        let mut its = changed.filter_map(|key| key.strip(&self.prefix)).peekable();
        // Without the lock: each write asks every watch, and most are not concerned.
        if its.peek().is_none() {
            return false;
        }
        let mut keys = self.keys.lock();
        for key in its {
            let Some(known) = &mut *keys else { break };
            known.insert(key);
            keys.take_if(|known| known.len() > WATCH_KEYS_MAX);
        }
        true
    }

    fn take(pending: &mut Option<Wake>) -> Option<Wake> {
        match *pending {
            Some(Wake::Closed) => Some(Wake::Closed),
            _ => pending.take(),
        }
    }
}

impl Watch {
    /// The wake-up that is due, without waiting.
    pub fn try_wake(&self) -> Option<Wake> {
        WatchState::take(&mut self.state.pending.lock())
    }

    /// The keys that may have changed since the last call, without the watch's prefix. `None` if any key may have: at
    /// the first call, after the store has lost track, and beyond [`WATCH_KEYS_MAX`]. Read them after the call.
    #[must_use]
    pub fn take_keys(&self) -> Option<BTreeSet<Key>> {
        self.state.keys.lock().replace(BTreeSet::new())
    }

    /// See [`Watches::keeping_up_with_reads`].
    pub(crate) fn keeps_up_with_reads(&self) -> bool {
        self.state.keeps_up_with_reads
    }

    /// Blocks until there is a wake-up, or `at_most` has passed without one.
    pub fn wait(&self, at_most: Duration) -> Option<Wake> {
        let mut pending = self.state.pending.lock();
        if pending.is_none() {
            self.state.blocked.wait_for(&mut pending, at_most);
        }
        WatchState::take(&mut pending)
    }

    /// Waits for a wake-up.
    ///
    /// *Cancel safety*: dropping the future loses no wake-up.
    pub async fn woken(&self) -> Wake {
        loop {
            // Listening begins before the look, so that no wake-up falls between them.
            let woken = self.state.polled.listen();
            if let Some(why) = self.try_wake() {
                return why;
            }
            woken.await;
        }
    }
}

/// The watches of one store, for engines. Their end wakes everybody with [`Wake::Closed`].
#[derive(Default)]
pub struct Watches {
    open: Mutex<Vec<Weak<WatchState>>>,
    keeps_up_with_reads: bool,
}

impl Watches {
    /// Those of an engine that tells them of every change that was answered or read before a read began, by the time
    /// that read returns.
    pub(crate) fn keeping_up_with_reads() -> Watches {
        Watches { open: Mutex::default(), keeps_up_with_reads: true }
    }

    /// Opens a watch.
    ///
    /// # Errors
    /// [`Refusal::TooManyWatches`] beyond [`WATCHES_MAX`].
    pub fn add(&self, prefix: &Key) -> Result<Watch, MetaError> {
        let mut open = self.open.lock();
        open.retain(|watch| watch.strong_count() > 0);
        if open.len() >= WATCHES_MAX {
            return Err(Refusal::TooManyWatches.into());
        }
        let state = Arc::new(WatchState {
            prefix: prefix.clone(),
            keeps_up_with_reads: self.keeps_up_with_reads,
            ..WatchState::default()
        });
        open.push(Arc::downgrade(&state));
        Ok(Watch { state })
    }

    /// Wakes who watches any of the keys. Called once the change is durable.
    pub fn changed<'a>(&self, keys: impl Iterator<Item = &'a Key> + Clone) {
        self.open.lock().retain(|watch| {
            let Some(state) = watch.upgrade() else { return false };
            if state.note(keys.clone()) {
                state.wake(Wake::Changed);
            }
            true
        });
    }

    /// The same for changes that are older than the last wake-up: it is news only to watchers that ask for keys.
    pub fn changed_earlier(&self, keys: &[Key]) {
        for state in self.open.lock().iter().filter_map(Weak::upgrade) {
            let asks_for_keys = state.keys.lock().is_some();
            if asks_for_keys && state.note(keys.iter()) {
                state.wake(Wake::Changed);
            }
        }
    }

    /// Wakes everybody for changes whose keys [`Watches::changed`] is told later.
    pub fn wake_early(&self) {
        for state in self.open.lock().iter().filter_map(Weak::upgrade) {
            state.wake(Wake::Changed);
        }
    }

    /// Whether anybody watches.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.open.lock().iter().all(|watch| watch.strong_count() == 0)
    }

    /// Wakes everybody: any key may have changed.
    pub fn wake_all(&self, why: Wake) {
        for state in self.open.lock().iter().filter_map(Weak::upgrade) {
            *state.keys.lock() = None;
            state.wake(why);
        }
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.wake_all(Wake::Closed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_and_too_many_keys_mean_that_any_key_may_have_changed() {
        let watches = Watches::default();
        let watch = watches.add(&Key::of("test")).unwrap();
        let change = |count: usize| {
            let keys: Vec<Key> = (0..count as u64).map(|it| Key::of("test").number(it)).collect();
            watches.changed(keys.iter());
        };
        assert_eq!(watch.take_keys(), None);
        change(WATCH_KEYS_MAX);
        assert_eq!(watch.take_keys().unwrap().len(), WATCH_KEYS_MAX);
        change(WATCH_KEYS_MAX + 1);
        assert_eq!(watch.take_keys(), None);
        watches.wake_all(Wake::Changed);
        change(1);
        assert_eq!(watch.take_keys(), None);
        assert_eq!(watch.take_keys(), Some(BTreeSet::new()));
    }
}

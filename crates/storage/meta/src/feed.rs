//! Keeping a copy of all keys under a prefix up to date, with work in proportion to what changes. Owns the watch and
//! which keys are still to be read; the caller owns the copy.
//!
//! All keys are read only when the watch cannot name the changed ones: at first, and after missed notifications.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::sync::Mutex;
use thetis_types::{set_of, thread};

use crate::{Key, MetaError, MetaStore, PAGE_ITEMS_MAX, Versioned, Wake, Watch, items};

/// Keys of a page that cost about as much as one key that is read by name.
const PAGED_PER_NAMED: usize = 8;

/// Keys that are read by name however few there are in all.
const FEW_KEYS: usize = 32;

/// The changes under one prefix. Calls take turns, so a key's values arrive in order.
pub struct Feed {
    meta: Arc<dyn MetaStore>,
    prefix: Key,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    watch: Option<Arc<Watch>>,
    /// Keys that the caller's copy may have wrong. `None` if that may be any key.
    due: Option<BTreeSet<Key>>,
    /// Keys under the prefix, at most.
    count: usize,
}

impl Feed {
    /// The feed of `prefix`, which is not the root. Reads nothing yet.
    #[must_use]
    pub fn new(meta: Arc<dyn MetaStore>, prefix: Key) -> Feed {
        Feed { meta, prefix, state: Mutex::default() }
    }

    /// Calls `apply` with each key that has changed as far as the watch has heard, and with its value, or `None` if it
    /// is deleted. A key may also come unchanged. Does no I/O if nothing has changed.
    ///
    /// `known` returns the keys of the caller's copy. It is called only before all keys are read, to find the deleted ones.
    ///
    /// # Errors
    /// Those of a read, and of `apply`. The next call goes on with what is left.
    pub fn read<E: From<MetaError>>(
        &self,
        known: impl FnOnce() -> Vec<Key>,
        apply: impl FnMut(&Key, Option<Versioned>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut state = self.state.lock();
        self.open(&mut state);
        self.read_due(&mut state, known, apply)
    }

    /// [`Feed::read`], which includes every change that was answered before the call. Costs one more read; with an
    /// engine whose watches lag behind its reads, it reads all keys.
    ///
    /// # Errors
    /// As [`Feed::read`].
    pub fn catch_up<E: From<MetaError>>(
        &self,
        known: impl FnOnce() -> Vec<Key>,
        apply: impl FnMut(&Key, Option<Versioned>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut state = self.state.lock();
        self.open(&mut state);
        if state.due.is_some() && state.watch.as_ref().is_some_and(|it| it.keeps_up_with_reads()) {
            self.meta.get(&self.prefix)?;
        } else {
            state.due = None;
        }
        self.read_due(&mut state, known, apply)
    }

    /// Blocks until a key may have changed, or `at_most` has passed.
    pub fn wait(&self, at_most: Duration) {
        let watch = self.state.lock().watch.clone();
        if watch.is_none_or(|watch| watch.wait(at_most) == Some(Wake::Closed)) {
            thread::sleep(at_most);
        }
    }

    /// Without a watch, each call reads all keys.
    fn open(&self, state: &mut State) {
        if state.watch.is_none() {
            state.watch = self.meta.watch(&self.prefix).ok().map(Arc::new);
        }
    }

    fn read_due<E: From<MetaError>>(
        &self,
        state: &mut State,
        known: impl FnOnce() -> Vec<Key>,
        mut apply: impl FnMut(&Key, Option<Versioned>) -> Result<(), E>,
    ) -> Result<(), E> {
        match (&mut state.due, state.watch.as_ref().and_then(|watch| watch.take_keys())) {
            (Some(due), Some(changed)) => {
                due.extend(changed.iter().map(|key| self.prefix.clone().join(key)));
            }
            _ => state.due = None,
        }
        let named_max = FEW_KEYS.max(state.count / PAGED_PER_NAMED);
        state.due.take_if(|due| due.len() > named_max);
        let Some(due) = &mut state.due else {
            state.count = self.read_all(known(), apply)?;
            state.due = Some(BTreeSet::new());
            return Ok(());
        };
        while !due.is_empty() {
            let keys: Vec<Key> = due.iter().take(PAGE_ITEMS_MAX).cloned().collect();
            for (key, stored) in keys.iter().zip(self.meta.get_all(&keys)?) {
                state.count += usize::from(stored.is_some());
                apply(key, stored)?;
                due.remove(key);
            }
        }
        Ok(())
    }

    /// Returns how many keys there are.
    fn read_all<E: From<MetaError>>(
        &self,
        known: Vec<Key>,
        mut apply: impl FnMut(&Key, Option<Versioned>) -> Result<(), E>,
    ) -> Result<usize, E> {
        let mut unseen = set_of(known);
        let mut count = 0;
        for item in items(&*self.meta, self.prefix.clone()) {
            let item = item?;
            count += 1;
            unseen.remove(&item.key);
            apply(&item.key, Some(item.stored))?;
        }
        unseen.iter().try_for_each(|key| apply(key, None))?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests;

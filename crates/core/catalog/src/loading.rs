//! Whether all topics are loaded, and waiting for that. Clients are served meanwhile.

use thetis_types::sync::{Condvar, Mutex};

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum LoadPhase {
    #[default]
    Loading,
    Failed,
    Loaded,
}

/// Whether all topics are loaded.
#[derive(Default)]
pub(crate) struct LoadProgress {
    state: Mutex<LoadPhase>,
    /// There are more, or all.
    pub(crate) changed: Condvar,
}

impl LoadProgress {
    pub(crate) fn is_done(&self) -> bool {
        *self.state.lock() == LoadPhase::Loaded
    }

    /// No more topics are loaded: all are, or some cannot be.
    pub(crate) fn end(&self, is_done: bool) {
        *self.state.lock() = if is_done { LoadPhase::Loaded } else { LoadPhase::Failed };
        self.changed.notify_all();
    }

    /// What `look` finds, if need be once all topics are loaded.
    pub(crate) fn wait_for<T>(&self, look: impl Fn() -> Option<T>) -> Option<T> {
        let mut state = self.state.lock();
        loop {
            match look() {
                None if *state == LoadPhase::Loading => self.changed.wait(&mut state),
                found => return found,
            }
        }
    }
}

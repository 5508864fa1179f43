//! The part of a stream's state that every read and append asks for, in atomics. It is written under the lane's lock.

use std::sync::atomic::Ordering::Release;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64};

use crate::state::StreamState;

#[derive(Default)]
pub(super) struct Status {
    pub(super) trim: AtomicU64,
    pub(super) hidden_end: AtomicU64,
    pub(super) revocations: AtomicU32,
    pub(super) epoch: AtomicU32,
    pub(super) lifecycle: AtomicU8,
    pub(super) presence: AtomicU8,
}

impl Status {
    pub(super) fn of(state: &StreamState) -> Status {
        let status = Status::default();
        status.publish(state);
        status
    }

    pub(super) fn publish(&self, state: &StreamState) {
        self.trim.store(state.trim_for_clients().0, Release);
        self.hidden_end.store(state.hidden_end().0, Release);
        self.epoch.store(state.epoch.0, Release);
        self.lifecycle.store(state.lifecycle as u8, Release);
        self.presence.store(state.presence as u8, Release);
    }
}

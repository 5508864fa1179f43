//! Reads the newest entries of a stream from the write buffer, without a plan.

use std::sync::atomic::Ordering;

use thetis_types::{Offset, StoredEntry};

use super::{Open, Read, Stream};

impl Stream {
    /// [`Stream::read`], if the entries are in the write buffer or there are none. Never blocks, so a task may call it.
    #[must_use]
    pub fn read_recent(&self, from: Offset, bytes_max: usize) -> Option<Read> {
        // An append that waits for a file holds the lock.
        let open = self.lane.open.try_lock()?;
        let Open { state, log, forms } = &*open;
        let is_in_open_log = forms.as_ref().is_none_or(|it| it.held_from <= from);
        let is_plain = !self.has_left() && !self.lane.awaits_objects() && self.is_end_known();
        if from < state.trim || !is_in_open_log || !is_plain {
            return None;
        }
        if from >= state.head.end {
            return Some(Read::End(state.head.end));
        }
        let entries = log.read_recent(from, state.head.end, bytes_max)?;
        drop(open);
        self.count_read(&entries);
        self.lane.traffic.read(from, &entries);
        Some(Read::Entries(entries))
    }

    pub(super) fn count_read(&self, entries: &[StoredEntry]) {
        let bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        self.lane.bytes_read.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

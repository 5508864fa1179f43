//! Adapts uploads to the load: objects get larger while many are outstanding, and more are uploaded
//! at once. This module also writes the note in the bucket that tells a recovery the concurrency
//! limit (docs/formats/object.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_object::metered::Purpose;
use thetis_object::{ObjectError, ObjectKey, ObjectStore, pages};
use thetis_types::thread;

use super::gather::Due;
use super::{Options, Queue, Shared};

/// The maximum concurrent uploads of a run, unless its upload note in the bucket gives a higher
/// limit.
pub(crate) const CREATES_WITHOUT_NOTE: usize = 4;

/// The object size doubles each time this many more objects are outstanding.
const OUTSTANDING_PER_DOUBLING: usize = 4;

/// The size at which an object is full, given the number of `outstanding` objects that are due or
/// in flight.
fn object_bytes(options: &Options, outstanding: usize) -> u64 {
    let doublings = (outstanding / OUTSTANDING_PER_DOUBLING).min(32);
    let grown = options.object_bytes.saturating_mul(1 << doublings);
    grown.min(options.object_bytes_max).max(options.object_bytes)
}

pub(crate) fn prefix() -> ObjectKey {
    ObjectKey::new("uploads").expect("one short segment")
}

/// The key of the empty object which records that `run` uploads up to `at_once` objects at once.
pub(crate) fn note_key(run: u64, at_once: u64) -> ObjectKey {
    ObjectKey::new(format!("uploads/{run:016x}-{at_once:x}.tht")).expect("two short segments")
}

/// The maximum concurrent uploads of each run that left an upload note in the bucket.
pub(crate) fn notes(objects: &dyn ObjectStore) -> Result<BTreeMap<u64, u64>, ObjectError> {
    let parse = |key: &ObjectKey| {
        let name = key.as_str().strip_prefix("uploads/")?.strip_suffix(".tht")?;
        let (run, at_once) = name.split_once('-')?;
        Some((u64::from_str_radix(run, 16).ok()?, u64::from_str_radix(at_once, 16).ok()?))
    };
    let mut notes = BTreeMap::new();
    for page in pages(objects, &prefix()) {
        notes.extend(page?.iter().filter_map(|info| parse(&info.key)));
    }
    Ok(notes)
}

impl Queue {
    /// Objects that were begun and are not committed.
    pub(crate) fn in_flight(&self) -> usize {
        usize::try_from(self.taken - self.done).unwrap_or(usize::MAX)
    }
}

impl Shared {
    /// When the next object is due.
    pub(crate) fn due(&self, queue: &Queue) -> Due {
        let outstanding = queue.in_flight() + queue.waiting.full();
        let bytes = object_bytes(&self.options, outstanding);
        let Options { linger, linger_max, .. } = self.options;
        Due { linger, linger_max, bytes, is_uploading: queue.in_flight() > 0 }
    }

    /// Starts another worker if all are busy, unless the cause is an unavailable store.
    pub(crate) fn add_worker_if_busy(self: &Arc<Self>) {
        let number = {
            let mut queue = self.queue.lock();
            let is_busy = queue.in_flight() >= queue.workers && queue.away.is_none();
            if !is_busy || queue.workers >= self.options.creates_in_flight_max {
                return;
            }
            queue.workers += 1;
            queue.workers - 1
        };
        if let Err(error) = self.start_worker(number) {
            tracing::warn!(%error, "no further thread uploads objects");
        }
    }

    /// Starts the worker with this number, counted from zero.
    pub(crate) fn start_worker(self: &Arc<Self>, number: usize) -> std::io::Result<()> {
        let shared = Arc::clone(self);
        let work = move || {
            if number < CREATES_WITHOUT_NOTE || shared.leave_note().is_some() {
                shared.work();
            }
        };
        // Locked first, so that the worker finds itself in the list.
        let mut workers = self.workers.lock();
        workers.push(thread::Builder::new().name(format!("objects-{number}")).spawn(work)?);
        Ok(())
    }

    /// Creates this run's upload note in the bucket, however long that takes; `None` when the
    /// engine stops.
    fn leave_note(&self) -> Option<()> {
        let mut has_note = self.has_note.lock();
        if !*has_note {
            let key = note_key(self.run, self.options.creates_in_flight_max as u64);
            self.create(&*self.metered.for_purpose(Purpose::Wal), &key, &[], &mut false)?;
            *has_note = true;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_grow_with_the_backlog_up_to_their_limit() {
        let mib = |options: &Options, outstanding| object_bytes(options, outstanding) >> 20;
        let sizes = [0, 3, 4, 7, 8, 1_000].map(|backlog| mib(&Options::default(), backlog));
        assert_eq!(sizes, [4, 4, 8, 8, 16, 16]);
        let large = Options { object_bytes: 64 << 20, ..Options::default() };
        assert_eq!([0, 1_000].map(|backlog| mib(&large, backlog)), [64, 64]);
    }
}

//! A stream's logs other than that of its open segment: sealed segments, and copies in objects.

use std::sync::Arc;
use std::time::Duration;

use thetis_types::{Head, Home, Offset, OffsetRange, Profile, StreamId};
use thetis_wal::{Log, LogId};

use crate::context::StoreContext;
use crate::context::waits::Medium;
use crate::earlier::EarlierLog;
use crate::materialize::{Copying, is_copied};
use crate::plan::Held;
use crate::record::{Earlier, StreamRecord};

/// A stored copy: a range of a stream in one engine.
#[derive(Clone)]
pub(crate) struct StoredCopy {
    pub(crate) held: Held,
    pub(crate) log: Arc<dyn Log>,
    /// The earlier part that stores the range; `None` if the current part stores it.
    pub(crate) part: Option<StreamId>,
}

impl StoredCopy {
    pub(super) fn medium(&self) -> Medium {
        self.part.map_or(self.held.home.into(), |_| Medium::OtherShard)
    }

    /// The range `[start, end)` in the engine `home`. The range is empty if `start` is past `end`.
    pub(crate) fn new(home: Home, start: Offset, end: Offset, log: Arc<dyn Log>) -> StoredCopy {
        StoredCopy {
            held: Held { home, range: OffsetRange::new(start.min(end), end) },
            log,
            part: None,
        }
    }

    /// The published range of `copy`.
    fn of(copy: &Copying) -> StoredCopy {
        let end = copy.log_end.min(copy.published.offset);
        StoredCopy::new(Home::Object, copy.held_from, end, copy.log.clone())
    }
}

/// A sealed segment whose copy in objects is not complete yet.
pub(crate) struct Unfinished {
    /// Its log in the journal.
    pub(crate) source: Arc<dyn Log>,
    /// The stream's head when the segment was sealed.
    pub(crate) head: Head,
    pub(crate) copy: Copying,
}

/// The stored copies of a stream that has more than one log.
pub(crate) struct StoredCopies {
    /// Where the open segment begins.
    pub(crate) start: Offset,
    /// First offset that the open segment's own log still holds.
    pub(crate) held_from: Offset,
    /// The stored copies of sealed segments. Replaced as a whole, so that readers can share the
    /// list.
    pub(crate) sealed: Arc<[StoredCopy]>,
    /// The open segment's copy in objects, even if copying has stopped.
    pub(crate) copy: Option<Copying>,
    /// The sealed segments that are still being copied, oldest first. The copy of each is listed in
    /// `sealed`, even while the copy is empty.
    pub(crate) unfinished: Vec<Unfinished>,
    /// When the materializer is scheduled to visit the stream next.
    pub(super) due: Option<Duration>,
}

impl StoredCopies {
    /// The copies of a stream whose open segment begins at `start` and that has no other known log.
    pub(crate) fn from(start: Offset) -> StoredCopies {
        StoredCopies {
            start,
            held_from: start,
            sealed: Arc::new([]),
            copy: None,
            unfinished: Vec::new(),
            due: None,
        }
    }

    /// Event: the open segment was sealed at `head`, and the next segment begins there. The sealed
    /// segment was written to `log` under `profile`.
    pub(super) fn roll_over(&mut self, profile: Profile, log: Arc<dyn Log>, head: Head) {
        let copy = self.copy.take();
        // A segment without committed entries is dropped.
        if self.start < head.end {
            let mut sealed = self.sealed.to_vec();
            sealed.push(StoredCopy::new(profile.home(), self.held_from, head.end, log.clone()));
            sealed.extend(copy.as_ref().map(StoredCopy::of));
            self.sealed = sealed.into();
            if let Some(mut copy) = copy.filter(|_| is_copied(profile)) {
                // No acknowledgement waits for a sealed segment, so it is not read back.
                if let Some((point, _)) = copy.unread {
                    copy.publish(point, head.end);
                }
                self.unfinished.push(Unfinished { source: log, head, copy });
                self.follow_unfinished();
            }
        }
        (self.start, self.held_from) = (head.end, head.end);
    }

    /// The published range of the open segment's copy.
    pub(super) fn copied(&self) -> Option<StoredCopy> {
        self.copy.as_ref().map(StoredCopy::of)
    }

    /// The logs in objects that were copied from a journal which still has some of their entries, each with that journal's
    /// log. `open` is the log of the open segment.
    pub(super) fn with_sources(&self, open: StoredCopy) -> Vec<(Arc<dyn Log>, StoredCopy)> {
        let own = || self.sealed.iter().filter(|it| it.part.is_none());
        let with_source = |copy: &StoredCopy| {
            // Segments do not overlap, so these two logs are of one segment.
            let (of_copy, mut journals) =
                (copy.held.range, own().filter(|it| it.held.home.is_journal()));
            let source = journals.find(|it| {
                it.held.range.start < of_copy.end && of_copy.start < it.held.range.end
            })?;
            Some((copy.log.clone(), source.clone()))
        };
        let sealed = own().filter(|it| it.held.home == Home::Object).filter_map(with_source);
        sealed.chain(self.copy.as_ref().map(|copy| (copy.log.clone(), open))).collect()
    }

    /// The copies in objects, oldest first, each with the head of its segment. `head` is the head
    /// of the open segment.
    pub(super) fn uploads(&mut self, head: Head) -> impl Iterator<Item = (&mut Copying, Head)> {
        let sealed = self.unfinished.iter_mut().map(|it| (&mut it.copy, it.head));
        sealed.chain(self.copy.as_mut().map(|copy| (copy, head)))
    }

    /// The one of [`StoredCopies::uploads`] that has the number `id`.
    pub(super) fn copy_of(&mut self, id: LogId, head: Head) -> Option<(&mut Copying, Head)> {
        self.uploads(head).find(|(copy, _)| copy.id == id)
    }

    /// Updates `sealed` with the progress of the copies in `unfinished`, and drops the completed
    /// copies from `unfinished`.
    pub(crate) fn follow_unfinished(&mut self) {
        for Unfinished { copy, .. } in &self.unfinished {
            let others = self.sealed.iter().filter(|stored| !Arc::ptr_eq(&stored.log, &copy.log));
            self.sealed = others.cloned().chain([StoredCopy::of(copy)]).collect();
        }
        self.unfinished.retain(|it| it.copy.published.offset < it.head.end);
    }

    /// Removes and returns the chosen sealed copies that lie wholly below `before` and will not grow
    /// past it.
    pub(super) fn take_below(
        &mut self,
        before: Offset,
        is_chosen: impl Fn(&StoredCopy) -> bool,
    ) -> Vec<StoredCopy> {
        let grows = |stored: &StoredCopy| {
            self.unfinished.iter().any(|it| Arc::ptr_eq(&it.copy.log, &stored.log))
        };
        let is_taken = |stored: &StoredCopy| {
            is_chosen(stored) && stored.held.range.end <= before && !grows(stored)
        };
        let (taken, left): (Vec<_>, Vec<_>) = self.sealed.iter().cloned().partition(is_taken);
        if !taken.is_empty() {
            self.sealed = left.into();
        }
        taken
    }

    /// Removes the sealed copies that lie wholly below `before`. Returns them and the remaining
    /// copies.
    pub(super) fn bury(&mut self, before: Offset) -> (Vec<StoredCopy>, Vec<StoredCopy>) {
        self.unfinished.retain(|it| it.head.end > before);
        (self.take_below(before, |_| true), self.all().collect())
    }

    /// All copies except the open segment's own log.
    pub(super) fn all(&self) -> impl Iterator<Item = StoredCopy> {
        self.sealed.iter().cloned().chain(self.copied())
    }
}

/// The stored copies through which `stream` reads the earlier parts that `record` lists.
pub(crate) fn earlier_copies(
    shared: &StoreContext,
    stream: StreamId,
    record: &StreamRecord,
) -> Vec<StoredCopy> {
    let stored = |Earlier { part, range }| {
        let log = Arc::new(EarlierLog::new(shared.calls.clone(), stream, part, range));
        // For read planning, an earlier part ranks like objects.
        StoredCopy {
            part: Some(part),
            ..StoredCopy::new(Home::Object, range.start, range.end, log)
        }
    };
    record.earlier().map(stored).collect()
}

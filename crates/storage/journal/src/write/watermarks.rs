//! State that an append can read without the journal's lock: the durability watermarks, and the levels requested since
//! the last file was prepared. The watermarks are written under the lock; requests are recorded without it.

use thetis_types::Durability;

use crate::primitive::{AtomicBool, AtomicU64, Ordering};

/// The durability levels that recent appends requested. They determine how the next file is prepared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Use {
    /// Only `disk` was requested. The file is written directly, and is filled with zeros first. A durable write then
    /// changes no file system metadata, which halves its time.
    Disk,
    /// `disk` alone, in large flushes: written directly into blocks that are allocated but not zeroed. Writing zeros
    /// first would cost the device more than the metadata updates do.
    Bulk,
    /// Only `os` or `memory` was requested. The file is mapped, so an append is just a memory copy.
    Weaker,
    /// Both `disk` and weaker levels: mapped, and prewritten with zeros that are synced.
    Both,
}

impl Use {
    /// Whether the file is written around the page cache, and so never mapped.
    pub(crate) fn is_direct(self) -> bool {
        matches!(self, Use::Disk | Use::Bulk)
    }
}

/// Watermarks, which only grow, and flags for the requested durability levels.
#[derive(Default)]
pub(crate) struct Marks {
    /// All bytes before this position survive a process crash.
    handed: AtomicU64,
    /// All bytes before this position survive loss of power.
    durable: AtomicU64,
    /// The device is far behind what is appended.
    nearly_behind: AtomicBool,
    /// A caller waits for `disk`, and the backlog is large enough to throttle weaker appends.
    in_the_way: AtomicBool,
    /// A caller requested `disk`.
    disk: AtomicBool,
    /// A caller requested a weaker level, or appended without requesting any.
    weaker: AtomicBool,
    /// The journal is about to be closed.
    closing: AtomicBool,
}

impl Marks {
    pub(crate) fn publish(&self, handed: u64, durable: u64) {
        self.handed.store(handed, Ordering::Release);
        self.durable.store(durable, Ordering::Release);
    }

    pub(crate) fn set_held_back(&self, nearly_behind: bool, in_the_way: bool) {
        // Load before storing, so that the cache line stays shared between the appending threads.
        for (mark, now) in [(&self.nearly_behind, nearly_behind), (&self.in_the_way, in_the_way)] {
            if mark.load(Ordering::Relaxed) != now {
                mark.store(now, Ordering::Relaxed);
            }
        }
    }

    /// Whether appends that will wait for `level` are held back for the device.
    pub(crate) fn is_held_back(&self, level: Durability) -> bool {
        self.nearly_behind.load(Ordering::Relaxed)
            || level != Durability::Disk && self.in_the_way.load(Ordering::Relaxed)
    }

    /// The position before which all bytes survive loss of power.
    pub(crate) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Whether everything before `at` is safe at `level`. Always true for `memory`, because `at` has been appended.
    pub(crate) fn reached(&self, at: u64, level: Durability) -> bool {
        match level {
            Durability::Memory => true,
            Durability::Os => at <= self.handed.load(Ordering::Acquire),
            Durability::Disk => at <= self.durable(),
        }
    }

    /// Records a requested level. Returns true for the first request since [`Marks::forget_use`].
    pub(crate) fn ask(&self, level: Durability) -> bool {
        let wish = if level == Durability::Disk { &self.disk } else { &self.weaker };
        // Load before storing, so that the cache line stays shared.
        !wish.load(Ordering::Relaxed) && {
            let first = self.used().is_none();
            wish.store(true, Ordering::Relaxed);
            first
        }
    }

    /// The durability levels that were requested; `None` if there was no request.
    pub(crate) fn used(&self) -> Option<Use> {
        match (self.disk.load(Ordering::Relaxed), self.weaker.load(Ordering::Relaxed)) {
            (true, false) => Some(Use::Disk),
            (false, true) => Some(Use::Weaker),
            (true, true) => Some(Use::Both),
            (false, false) => None,
        }
    }

    /// Says that the journal is about to be closed.
    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    /// Clears the record of requested levels.
    pub(crate) fn forget_use(&self) {
        self.disk.store(false, Ordering::Relaxed);
        self.weaker.store(false, Ordering::Relaxed);
    }
}

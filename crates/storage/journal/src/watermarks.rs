//! What an append may know without the journal's lock: how far things are safe, and what was asked
//! for since the next file was last prepared. Written under the lock, but for the asking.

use thetis_types::Durability;

use crate::primitive::{AtomicBool, AtomicU64, Ordering};

/// What the appends before a new file asked for, and so what the file is made for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Use {
    /// `disk` alone: written directly, and prewritten with zeros, so that a durable write changes
    /// no metadata, which halves its time.
    Disk,
    /// The same in large flushes: written directly into blocks that are only allocated. Zeros ahead would cost
    /// the device more than the metadata does.
    Bulk,
    /// Nothing stronger than `os`: mapped, so that a copy is all an append does.
    Weaker,
    /// Both: mapped, and its zeros durable.
    Both,
}

impl Use {
    /// Whether the file is written around the page cache, and so never mapped.
    pub(crate) fn is_direct(self) -> bool {
        matches!(self, Use::Disk | Use::Bulk)
    }
}

/// Marks that only grow, and wishes.
#[derive(Default)]
pub(crate) struct Marks {
    /// Everything before survives the process.
    handed: AtomicU64,
    /// Everything before survives loss of power.
    durable: AtomicU64,
    /// The device is far behind what is appended.
    nearly_behind: AtomicBool,
    /// Somebody waits for `disk` behind more than a little.
    in_the_way: AtomicBool,
    /// Somebody asked for `disk`.
    disk: AtomicBool,
    /// Somebody asked for less, or nobody asked.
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
        // Looked at first: the line stays shared between those who append.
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

    /// Everything before survives loss of power.
    pub(crate) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Whether everything before `at` is safe at `level`. `at` was appended: `memory` is reached.
    pub(crate) fn reached(&self, at: u64, level: Durability) -> bool {
        match level {
            Durability::Memory => true,
            Durability::Os => at <= self.handed.load(Ordering::Acquire),
            Durability::Disk => at <= self.durable(),
        }
    }

    /// Notes what was asked for; true when it is the first since [`Marks::forget_use`].
    pub(crate) fn ask(&self, level: Durability) -> bool {
        let wish = if level == Durability::Disk { &self.disk } else { &self.weaker };
        // Looked at first, as above.
        !wish.load(Ordering::Relaxed) && {
            let first = self.used().is_none();
            wish.store(true, Ordering::Relaxed);
            first
        }
    }

    /// What was asked for; `None` when nothing was.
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

    /// Begins to gather wishes anew.
    pub(crate) fn forget_use(&self) {
        self.disk.store(false, Ordering::Relaxed);
        self.weaker.store(false, Ordering::Relaxed);
    }
}

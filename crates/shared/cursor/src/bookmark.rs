//! Named offsets in metadata, for readers that finish records in order: the library's readers
//! and the text protocol's cursors and queue (docs/formats/positions.md). Owns the record and the order of its writes.
//! The caller decides when to save.
//!
//! Only the process that serves a stream moves its bookmarks, so writes need no condition. If another node has taken the
//! stream over meanwhile, a late write moves a bookmark back, and some records are given out again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use thetis_meta::{
    Item, Key, MetaError, MetaStore, Resolved, Table, Write, read_under, resolve, write_all,
};
use thetis_types::Offset;
use thetis_types::clock::Entropy;

/// Where bookmarks of one kind are kept. Functions that return a [`MetaError`] block.
#[derive(Clone)]
pub struct Bookmarks {
    meta: Arc<dyn MetaStore>,
    entropy: Arc<dyn Entropy>,
    table: &'static Table<Offset>,
}

impl Bookmarks {
    /// Those in `table`.
    #[must_use]
    pub fn new(
        meta: Arc<dyn MetaStore>,
        entropy: Arc<dyn Entropy>,
        table: &'static Table<Offset>,
    ) -> Bookmarks {
        Bookmarks { meta, entropy, table }
    }

    /// A new bookmark, which is not saved yet.
    #[must_use]
    pub fn create(&self, key: Key, at: Offset) -> Bookmark {
        Bookmark {
            home: self.clone(),
            key,
            position: AtomicU64::new(at.0),
            saved: AtomicU64::new(at.0),
            record: Mutex::new(Record::Unknown),
            is_scheduled: AtomicBool::new(false),
        }
    }

    /// The bookmark in a stored record, or what is wrong with that.
    pub fn load(&self, item: &Item) -> Result<Bookmark, String> {
        let bookmark = self.create(item.key.clone(), self.table.open(&item.stored.value)?);
        Ok(Bookmark { record: Mutex::new(Record::Saved), ..bookmark })
    }

    /// All records below a key.
    pub fn records(&self, under: Key) -> Result<Vec<Item>, MetaError> {
        read_under(&*self.meta, under)
    }

    /// Deletes records that nobody saves any more.
    pub fn delete_all(&self, keys: impl IntoIterator<Item = Key>) -> Result<(), MetaError> {
        write_all(&*self.meta, keys.into_iter().map(Write::delete).collect())
    }

    /// Makes one unconditional write. A lost response is resolved by reading back (invariant CERTAIN).
    pub fn write(&self, write: Write) -> Result<(), MetaError> {
        let write = write.with_token(self.entropy.next_u64() | 1);
        match self.meta.write(write.clone()) {
            Ok(_) => Ok(()),
            Err(MetaError::Unknown { cause }) => match resolve(&*self.meta, &write) {
                Ok(Resolved::Done { .. } | Resolved::Gone) => Ok(()),
                // That a read was refused says nothing of the write.
                Ok(Resolved::NotDone { .. } | Resolved::Overtaken { .. }) | Err(_) => {
                    Err(MetaError::Unknown { cause })
                }
            },
            Err(refused) => Err(refused),
        }
    }
}

/// What metadata has of a bookmark.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Record {
    /// It was never written, or the last write failed.
    Unknown,
    /// It says [`Bookmark::saved`].
    Saved,
    Deleted,
}

/// A position, and how much of it is durable. Functions that return a [`MetaError`] block; the others never wait for them.
pub struct Bookmark {
    home: Bookmarks,
    key: Key,
    position: AtomicU64,
    saved: AtomicU64,
    /// Held while writing, so that an older position never lands after a newer one, and many who wait share one write.
    record: Mutex<Record>,
    /// Whether a task of [`Bookmark::save_later`] has yet to begin.
    is_scheduled: AtomicBool,
}

impl Bookmark {
    /// The key of its record.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Where it is.
    #[inline]
    pub fn position(&self) -> Offset {
        Offset(self.position.load(Ordering::Acquire))
    }

    /// Where it was saved last.
    #[inline]
    pub fn saved(&self) -> Offset {
        Offset(self.saved.load(Ordering::Acquire))
    }

    /// Moves it, not durably yet.
    #[inline]
    pub fn set(&self, to: Offset) {
        self.position.store(to.0, Ordering::Release);
    }

    /// Moves it forward or not at all, not durably yet. Returns where it is.
    pub fn advance(&self, to: Offset) -> Offset {
        Offset(self.position.fetch_max(to.0, Ordering::AcqRel)).max(to)
    }

    /// Makes its position durable, unless it is.
    pub fn save(&self) -> Result<(), MetaError> {
        let mut record = self.record.lock();
        self.put(&mut record, self.position())
    }

    /// Moves it once the new position is durable. After an error it has not moved.
    pub fn save_at(&self, to: Offset) -> Result<(), MetaError> {
        let mut record = self.record.lock();
        self.put(&mut record, to)?;
        self.set(to);
        Ok(())
    }

    /// A task that saves it, for another thread; none if such a task is waiting already.
    pub fn save_later(self: &Arc<Self>) -> Option<impl FnOnce() + use<>> {
        let this = (!self.is_scheduled.swap(true, Ordering::AcqRel)).then(|| self.clone())?;
        Some(move || {
            // Cleared before the position is read: a later change schedules again. The swap makes earlier ones visible.
            this.is_scheduled.swap(false, Ordering::AcqRel);
            if let Err(error) = this.save() {
                tracing::warn!(%error, "a cursor was not saved; the next change tries again");
            }
        })
    }

    /// Deletes its record. No later save brings it back.
    pub fn delete(&self) -> Result<(), MetaError> {
        self.change(&mut self.record.lock(), Write::delete(self.key.clone()), Record::Deleted)
    }

    fn put(&self, record: &mut Record, at: Offset) -> Result<(), MetaError> {
        if *record != Record::Saved || self.saved() != at {
            let put = self.home.table.put(self.key.clone(), &at);
            self.change(record, put, Record::Saved)?;
            self.saved.store(at.0, Ordering::Release);
        }
        Ok(())
    }

    fn change(&self, record: &mut Record, write: Write, after: Record) -> Result<(), MetaError> {
        if *record != Record::Deleted {
            *record = Record::Unknown;
            self.home.write(write)?;
            *record = after;
        }
        Ok(())
    }
}

//! One topic: its stream, and the one reader that is the engine's cursor. Owns when that reader is
//! made: with the first read, so that a topic which is only written costs no more than its stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use thetis_stream::Lifecycle;
use thetis_types::Offset;

use super::settings::ReadConsistency;
use crate::error::Error;
use crate::readers::Reader;
use crate::stream::Stream;

/// The name of the reader that is the topic's cursor.
const CURSOR: &str = "walrus";

/// A topic.
pub(crate) struct Topic {
    pub(crate) stream: Stream,
    reader: Mutex<Option<Arc<Reader>>>,
    is_consumed: AtomicBool,
}

impl Topic {
    pub(crate) fn new(stream: Stream) -> Topic {
        Topic { stream, reader: Mutex::new(None), is_consumed: AtomicBool::new(false) }
    }

    /// The cursor.
    pub(crate) fn reader(&self, consistency: ReadConsistency) -> Result<Arc<Reader>, Error> {
        let mut slot = self.reader.lock();
        if let Some(reader) = &*slot {
            return Ok(reader.clone());
        }
        let reader = self.stream.reader_with(CURSOR, consistency.saves())?;
        Ok(slot.insert(Arc::new(reader)).clone())
    }

    /// Has consumed entries deleted, unless the program has said that they stay, or the topic is protected.
    pub(crate) fn prepare_consuming(&self) -> Result<(), Error> {
        if !self.is_consumed.load(Ordering::Relaxed) {
            let readers = self.stream.store.readers.of(self.stream.inner());
            if readers.has_policy() || self.stream.check_unprotected().is_ok() {
                self.stream.trim_when_read(readers.trims() || !readers.has_policy())?;
            }
            self.is_consumed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Moves the cursor to `start`, unless another thread has done so, and may have read on.
    pub(crate) fn pass_trimmed(&self, reader: &Reader, start: Offset) -> Result<(), Error> {
        let _alone = self.reader.lock();
        if reader.position() < start { reader.seek(start) } else { Ok(()) }
    }

    /// Whether it was deleted through the underlying store.
    pub(crate) fn is_deleted(&self) -> bool {
        self.stream.inner().lifecycle() == Lifecycle::Deleting
    }

    /// Entries not consumed; all of them while there is no cursor.
    pub(crate) fn unread(&self) -> u64 {
        let reader = self.stream.readers().into_iter().find(|reader| reader.name == CURSOR);
        match reader {
            Some(reader) => reader.unread,
            None => self.stream.end().since(self.stream.start()),
        }
    }
}

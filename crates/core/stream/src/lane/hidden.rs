//! Trims that can be undone (docs/design/undo.md). Their records are *hidden*: to readers they are trimmed, while the engines
//! keep, upload and move them like any others.

use thetis_types::Offset;

use super::{RecordLock, Stream};
use crate::error::StreamError;
use crate::record::Hidden;

/// The trims of a stream that can still be undone.
#[derive(Clone, Copy)]
pub struct HiddenTrims<'a> {
    stream: &'a Stream,
}

impl Stream {
    /// Its trims that can be undone.
    #[must_use]
    pub fn hidden_trims(&self) -> HiddenTrims<'_> {
        HiddenTrims { stream: self }
    }

    /// A handle that also reads the hidden records. It is for work that must stay right
    /// if they are restored, and never for clients.
    #[must_use]
    pub fn with_hidden(&self) -> Stream {
        Stream { sees_hidden: true, ..self.clone() }
    }

    /// The handle for clients.
    #[must_use]
    pub fn without_hidden(&self) -> Stream {
        Stream { sees_hidden: false, ..self.clone() }
    }
}

impl HiddenTrims<'_> {
    /// The trims that can still be undone, oldest first.
    #[must_use]
    pub fn list(self) -> Vec<Hidden> {
        if self.stream.past_hidden(Offset(0)) == Offset(0) || self.stream.has_left() {
            return Vec::new();
        }
        self.stream.lane.open.lock().state.hidden.to_vec()
    }

    /// Lets readers see the hidden records from `from` on again. Durable when it returns, and idempotent.
    ///
    /// # Errors
    /// The stream has moved, or metadata failed.
    pub fn restore(self, from: Offset) -> Result<(), StreamError> {
        let lock = RecordLock::of(self.stream);
        lock.settle()?;
        if from.max(self.stream.kept_from()) < self.stream.trim_offset() {
            lock.update_trims(|record| {
                record.hidden.iter_mut().for_each(|it| it.before = it.before.min(from));
                record.hidden.dedup_by_key(|it| it.before);
                record.hidden.retain(|it| it.before > record.trim);
            })?;
        }
        Ok(())
    }

    /// Keeps the records of the last trim at least until a time.
    ///
    /// # Errors
    /// As [`HiddenTrims::restore`].
    pub fn keep_until(self, until_ms: i64) -> Result<(), StreamError> {
        let lock = RecordLock::of(self.stream);
        lock.update_trims(|record| {
            if let Some(last) = record.hidden.last_mut() {
                last.until_ms = last.until_ms.max(until_ms);
            }
        })
    }

    /// Trims the records before an offset for good, as far as they are still hidden.
    ///
    /// # Errors
    /// As [`HiddenTrims::restore`].
    pub fn purge(self, before: Offset) -> Result<(), StreamError> {
        let lock = RecordLock::of(self.stream);
        lock.update_trims(|record| {
            let end = record.hidden.last().map_or(record.trim, |it| it.before);
            lock.note_trim(record, before.min(end), None);
        })
    }
}

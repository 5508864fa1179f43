//! Trims that can be undone (docs/design/undo.md). Their records are *hidden*: to readers they are trimmed, while the engines
//! keep, upload and move them like any others.

use thetis_types::Offset;

use super::Stream;
use crate::error::StreamError;
use crate::record::{HIDDEN_MAX, Hidden};

/// Adds a step. Records go in order, so a step that would expire no later than the last one becomes part of that.
pub(crate) fn add_hidden(all: &mut Vec<Hidden>, mut step: Hidden) {
    let is_full = all.len() >= HIDDEN_MAX;
    if let Some(last) =
        all.pop_if(|it| is_full || it.until_ms >= step.until_ms || it.before >= step.before)
    {
        step = Hidden {
            before: step.before.max(last.before),
            until_ms: step.until_ms.max(last.until_ms),
        };
    }
    all.push(step);
}

impl Stream {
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

    /// The trims that can still be undone, oldest first.
    #[must_use]
    pub fn hidden(&self) -> Vec<Hidden> {
        if self.past_hidden(Offset(0)) == Offset(0) || self.has_left() {
            return Vec::new();
        }
        self.lane.open.lock().state.hidden.to_vec()
    }

    /// Lets readers see the hidden records from `from` on again. Durable when it returns, and idempotent.
    ///
    /// # Errors
    /// The stream has moved, or metadata failed.
    pub fn restore(&self, from: Offset) -> Result<(), StreamError> {
        let _act = self.lane.acts.lock();
        self.settle_record()?;
        if from.max(self.kept_from()) < self.trim_offset() {
            let record = self.update(|record| {
                record.hidden.iter_mut().for_each(|it| it.before = it.before.min(from));
                record.hidden.dedup_by_key(|it| it.before);
                record.hidden.retain(|it| it.before > record.trim);
            })?;
            self.follow_trim(&record);
        }
        Ok(())
    }

    /// Keeps the records of the last trim at least until a time.
    ///
    /// # Errors
    /// As [`Stream::restore`].
    pub fn keep_hidden_until(&self, until_ms: i64) -> Result<(), StreamError> {
        let _act = self.lane.acts.lock();
        let record = self.update(|record| {
            if let Some(last) = record.hidden.last_mut() {
                last.until_ms = last.until_ms.max(until_ms);
            }
        })?;
        self.follow_trim(&record);
        Ok(())
    }

    /// Trims the records before an offset for good, as far as they are still hidden.
    ///
    /// # Errors
    /// As [`Stream::restore`].
    pub fn purge(&self, before: Offset) -> Result<(), StreamError> {
        let _act = self.lane.acts.lock();
        let record = self.update(|record| {
            let end = record.hidden.last().map_or(record.trim, |it| it.before);
            self.note_trim(record, before.min(end), None);
        })?;
        self.follow_trim(&record);
        Ok(())
    }
}

//! A named reader for async code. It follows the stream from the saved position, and saves on another thread.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use thetis_types::Offset;

use super::cursor::Cursor;
use super::{Reader, ReaderSet};
use crate::blocking::{BlockingQueue, PendingCall};
use crate::error::Error;
use crate::reading::FollowAsync;
use crate::records::Record;
use crate::stream::Stream;

/// A named reader for async code; see [`Stream::reader_async`]. With the feature `futures`, it is a `futures::Stream`.
///
/// Only [`ReaderAsync::commit`] and [`ReaderAsync::seek`] save its position. Unlike a [`Reader`], it does not share its records
/// with other handles of its name: each would return all of them. So open one, and pass its records to the workers.
pub struct ReaderAsync {
    set: Arc<ReaderSet>,
    cursor: Arc<Cursor>,
    position: Offset,
    /// The last save, whose future may have been dropped. The next one waits for it.
    saving: Option<PendingCall<Result<(), Error>>>,
    follow: FollowAsync,
    stream: Stream,
}

impl fmt::Debug for ReaderAsync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReaderAsync")
            .field("stream", &self.stream)
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}

impl Stream {
    /// [`Stream::manual_reader`] for async code. It begins at the last commit of this name, or at [`Stream::start`] if the
    /// name is new.
    ///
    /// # Errors
    /// As [`Stream::reader`].
    pub async fn reader_async(&self, name: &str) -> Result<ReaderAsync, Error> {
        self.store.check_process()?;
        let (stream, name) = (self.clone(), name.to_owned());
        let open = move || {
            Reader::open(&stream, &name, Some(super::Saves::Each)).map(|it| (it.set, it.cursor))
        };
        let (set, cursor) = BlockingQueue::default().push(0, open)?.await?;
        let position = cursor.saved();
        let follow = FollowAsync::new(self, position);
        Ok(ReaderAsync { set, cursor, position, saving: None, follow, stream: self.clone() })
    }
}

impl ReaderAsync {
    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.cursor.name()
    }

    /// The offset after the last record that it has returned.
    #[must_use]
    pub fn position(&self) -> Offset {
        self.position
    }

    /// Where it continues after a restart.
    #[must_use]
    pub fn saved(&self) -> Offset {
        self.cursor.saved()
    }

    /// Waits for the next record. Returns `None` when everything was read and the stream is sealed or deleted or the directory
    /// closed. After an error, such as [`Error::Trimmed`], it returns `None` until [`ReaderAsync::seek`] is called.
    ///
    /// Cancel safety: no record is skipped if the future is dropped.
    pub async fn next(&mut self) -> Option<Result<Record, Error>> {
        poll_fn(|context| self.poll_record(context)).await
    }

    fn poll_record(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Record, Error>>> {
        let next = ready!(self.follow.poll_record(context));
        if let Some(Ok(record)) = &next {
            self.position = record.offset.plus(1);
        }
        Poll::Ready(next)
    }

    /// Saves that all records before `next` are finished. An offset below [`ReaderAsync::saved`] changes nothing.
    ///
    /// # Errors
    /// [`Error::PastEnd`] if `next` is past [`ReaderAsync::position`], or the metadata store failed: call again.
    ///
    /// Cancel safety: if the future is dropped, the position may still be saved.
    pub async fn commit(&mut self, next: Offset) -> Result<(), Error> {
        if next > self.position {
            return Err(Error::PastEnd { at: next, end: self.position });
        }
        let cursor = self.cursor.clone();
        self.save(move || cursor.commit_ahead(next)).await
    }

    /// Moves the reader to `to`, forward or back, and saves the position.
    ///
    /// # Errors
    /// As [`Reader::seek`].
    ///
    /// Cancel safety: if the future is dropped, the reader has not moved, but `to` may still be saved.
    pub async fn seek(&mut self, to: Offset) -> Result<(), Error> {
        let (set, cursor) = (self.set.clone(), self.cursor.clone());
        self.save(move || set.seek(&cursor, to)).await?;
        self.follow = FollowAsync::new(&self.stream, to);
        self.position = to;
        Ok(())
    }

    async fn save(
        &mut self,
        call: impl FnOnce() -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        self.stream.store.check_process()?;
        if let Some(earlier) = &mut self.saving {
            // Its caller has given up on the outcome.
            let _ = earlier.await;
            self.saving = None;
        }
        let saved = self.saving.insert(BlockingQueue::default().push(0, call)?).await;
        self.saving = None;
        saved
    }
}

#[cfg(feature = "futures")]
impl futures_core::Stream for ReaderAsync {
    type Item = Result<Record, Error>;

    fn poll_next(
        self: std::pin::Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_record(context)
    }
}

//! Flushing and closing for async code. The blocking calls run on another thread.

use thetis_types::Offset;

use crate::blocking::BlockingQueue;
use crate::{Error, Stream, Thetis};

impl Stream {
    /// [`Stream::flush`] for async code.
    ///
    /// # Errors
    /// As there.
    pub async fn flush_async(&self) -> Result<Offset, Error> {
        self.store.check_writable()?;
        let (stream, end) = (self.inner.clone(), self.end());
        BlockingQueue::default().push(0, move || stream.flush())?.await?;
        Ok(end)
    }
}

impl Thetis {
    /// [`Thetis::flush`] for async code.
    ///
    /// # Errors
    /// As there.
    pub async fn flush_async(&self) -> Result<(), Error> {
        self.store.check_process()?;
        let thetis = self.clone();
        BlockingQueue::default().push(0, move || thetis.flush())?.await
    }

    /// [`Thetis::close`] for async code, where the drop of the last handle would block the executor. Drop the streams and
    /// readers first: the last handle also closes the directory's files.
    ///
    /// # Errors
    /// As there.
    pub async fn close_async(self) -> Result<(), Error> {
        self.store.check_process()?;
        BlockingQueue::default().push(0, move || self.close())?.await
    }
}

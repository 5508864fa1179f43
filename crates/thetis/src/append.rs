//! Gives an append its offsets, in the order of the calls. A blocking call waits for room itself; an async one leaves that to a queue.

use std::fmt;
use std::sync::atomic::Ordering;

use thetis_catalog::{AppendSource, Catalog, Topic};
use thetis_os::ProcessLocal;
use thetis_stream::error::Refusal;
use thetis_stream::{Append, AppendBackoff, AppendError};
use thetis_types::{Entry, OffsetRange, Receipt};

use crate::blocking::PendingCall;
use crate::error::Error;
use crate::stream::Stream;

impl Stream {
    pub(crate) fn submit(&self, append: Append) -> Result<Appending, Error> {
        self.begin_append()?;
        match self.store.appends.bytes() {
            0 => {
                let is_async = self.store.is_async.load(Ordering::Relaxed);
                place(&self.store.catalog, &self.topic, &self.inner, append, is_async)
            }
            _ => self.enqueue(append)?.wait(),
        }
    }

    pub(crate) async fn submit_async(&self, entry: Entry) -> Result<Receipt, Error> {
        self.begin_append()?;
        self.store.is_async.store(true, Ordering::Relaxed);
        let partition = self.store.catalog.partition(&self.inner);
        let checked = partition.check(&self.topic, AppendSource::Library, Append::of(entry))?;
        let placed = match self.store.appends.bytes() {
            0 => partition.admit(&checked)?.try_place(&mut AppendBackoff::default())?,
            bytes if bytes >= self.store.queued_bytes_max => {
                let why = Refusal::InFlightBytes { bytes, max: self.store.queued_bytes_max };
                return Err(AppendError::Refused { stream: self.inner.id(), why }.into());
            }
            _ => None,
        };
        let appending = match placed {
            Some(placed) => Appending { inner: ProcessLocal::new(placed) },
            None => self.enqueue(checked.append)?.await?,
        };
        appending.await
    }

    #[inline]
    fn begin_append(&self) -> Result<(), Error> {
        self.store.check_process()?;
        if let Some(first_append) = &self.starts_retention {
            first_append.call_once(|| {
                self.store.reclaimer.apply_retention_of(self.topic.id, &self.store.jobs)
            });
        }
        Ok(())
    }

    fn enqueue(&self, append: Append) -> Result<PendingCall<Result<Appending, Error>>, Error> {
        // Not a handle: the last one waits for the queue when it is dropped.
        let (catalog, topic, stream) =
            (self.store.catalog.clone(), self.topic.clone(), self.inner.clone());
        self.store.appends.push(append.entry.payload.len() as u64, move || {
            place(&catalog, &topic, &stream, append, true).map(Appending::started)
        })
    }
}

/// The stream's own wait for room holds its lock, which async calls take too. So beside them, this waits between attempts.
#[inline]
fn place(
    catalog: &Catalog,
    topic: &Topic,
    stream: &thetis_stream::Stream,
    append: Append,
    is_beside_async: bool,
) -> Result<Appending, Error> {
    let partition = catalog.partition(stream);
    let checked = partition.check(topic, AppendSource::Library, append)?;
    let admitted = partition.admit(&checked)?;
    if !is_beside_async {
        return Ok(Appending { inner: ProcessLocal::new(admitted.place()?) });
    }
    let mut backoff = AppendBackoff::default();
    loop {
        match admitted.try_place(&mut backoff)? {
            Some(placed) => return Ok(Appending { inner: ProcessLocal::new(placed) }),
            None => std::thread::sleep(backoff.pause()),
        }
    }
}

/// An append in progress. Await it, or call [`Appending::wait`]. Dropping it does not undo the append.
#[must_use = "the append is not acknowledged before this is waited for"]
pub struct Appending {
    inner: ProcessLocal<thetis_stream::Appending>,
}

impl fmt::Debug for Appending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Appending").field("range", &self.range()).finish_non_exhaustive()
    }
}

impl Appending {
    /// Has it committed whether it is waited for or not.
    pub(crate) fn started(mut self) -> Appending {
        self.inner.start();
        self
    }

    /// The offsets that the records have if the append succeeds.
    #[must_use]
    pub fn range(&self) -> OffsetRange {
        self.inner.range()
    }

    /// Blocks until the append is committed and durable.
    ///
    /// # Errors
    /// [`Error::outcome`] says whether it may have been appended.
    pub fn wait(self) -> Result<Receipt, Error> {
        Ok(self.inner.into_owned()?.wait()?)
    }
}

impl IntoFuture for Appending {
    type Output = Result<Receipt, Error>;
    type IntoFuture = std::pin::Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(self.inner.into_owned()?.committed().await?) })
    }
}

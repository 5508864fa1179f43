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
            0 => place(&self.store.catalog, &self.topic, &self.inner, append),
            _ => self.enqueue(append)?.wait(),
        }
    }

    pub(crate) async fn submit_async(&self, entry: Entry) -> Result<Receipt, Error> {
        self.begin_append()?;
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
            self.store.check_writable()?;
            first_append.call_once(|| {
                self.store.reclaimer.apply_retention_of(self.topic.id, &self.store.jobs)
            });
        }
        if self.store.has_leftovers.load(Ordering::Relaxed) {
            self.store.free_leftovers();
        }
        Ok(())
    }

    fn enqueue(&self, append: Append) -> Result<PendingCall<Result<Appending, Error>>, Error> {
        // Not a handle: the last one waits for the queue when it is dropped.
        let (catalog, topic, stream) =
            (self.store.catalog.clone(), self.topic.clone(), self.inner.clone());
        self.store.appends.push(append.entry.payload.len() as u64, move || {
            place(&catalog, &topic, &stream, append).map(Appending::started)
        })
    }
}

#[inline]
fn place(
    catalog: &Catalog,
    topic: &Topic,
    stream: &thetis_stream::Stream,
    append: Append,
) -> Result<Appending, Error> {
    let partition = catalog.partition(stream);
    let checked = partition.check(topic, AppendSource::Library, append)?;
    Ok(Appending { inner: ProcessLocal::new(partition.admit(&checked)?.place_beside_tasks()?) })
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_catalog::{Defaults, Format, TopicSpec};
    use thetis_journal::sim::SimDisk;
    use thetis_meta::MemoryStore;
    use thetis_stream::{Limits, Store};
    use thetis_types::testing::eventually;
    use thetis_types::{Durability, Offset};
    use thetis_wal::journal::JournalWal;

    use super::*;
    use crate::{JournalOptions, SystemClock, SystemEntropy};

    /// A topic at `memory` on a disk that can stall.
    fn topic_on(disk: &SimDisk) -> (Catalog, Arc<Topic>) {
        let options = JournalOptions { file_bytes: 1 << 20, ..JournalOptions::default() };
        let wal = Arc::new(JournalWal::open(Arc::new(disk.clone()), options).unwrap().0);
        let clock = Arc::new(SystemClock::default());
        let meta = Arc::new(MemoryStore::new(clock.clone()));
        let limits = Limits { durability: Durability::Memory, ..Limits::default() };
        let store = Store::open(wal, meta, clock, Arc::new(SystemEntropy), limits).unwrap().0;
        let defaults = Defaults::new([].into()).unwrap();
        let catalog = Catalog::open_unloaded(Arc::new(store), defaults, None).unwrap();
        catalog.load().unwrap();
        let spec = TopicSpec {
            name: "t".into(),
            partitions: 1,
            format: Format::Plain,
            configs: [].into(),
        };
        let topic = catalog.create(spec).unwrap();
        (catalog, topic)
    }

    fn append(catalog: &Catalog, topic: &Topic, bytes: usize) {
        let append = Append::of(Entry::of_record([0].repeat(bytes).into(), 0));
        place(catalog, topic, topic.partition(0).unwrap(), append).unwrap().wait().unwrap();
    }

    #[test]
    fn a_blocking_append_waits_for_a_file_without_the_lock_that_async_calls_take() {
        let disk = SimDisk::new(1);
        let (catalog, topic) = topic_on(&disk);
        let stream = topic.partition(0).unwrap().clone();
        append(&catalog, &topic, 1);
        disk.stall(true);
        let (began, has_begun) = std::sync::mpsc::channel();
        let writer = std::thread::spawn(move || {
            began.send(()).unwrap();
            append(&catalog, &topic, 2 << 20);
        });
        has_begun.recv().unwrap();
        // No event says that the writer has begun to wait, so this looks several times.
        let mut times_free = 0;
        eventually("the stream's lock stays free", || {
            times_free += u32::from(stream.read_recent(Offset(1), 0).is_some());
            times_free == 12
        });
        assert_eq!(stream.committed_end(), Offset(1));
        disk.stall(false);
        writer.join().unwrap();
        assert_eq!(stream.committed_end(), Offset(2));
    }

    #[test]
    fn the_durable_end_follows_the_flushes_and_causes_none() {
        let disk = SimDisk::new(1);
        let (catalog, topic) = topic_on(&disk);
        let stream = topic.partition(0).unwrap();
        (0..3).for_each(|_| append(&catalog, &topic, 10));
        for flushed in [3, 5] {
            stream.flush().unwrap();
            disk.stall(true);
            (0..2).for_each(|_| append(&catalog, &topic, 10));
            let ends = (stream.durable_end(), stream.committed_end());
            disk.stall(false);
            assert_eq!(ends, (Offset(flushed), Offset(flushed + 2)));
        }
    }
}

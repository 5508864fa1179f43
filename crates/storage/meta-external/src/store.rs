//! The port [`MetaStore`] over an engine. Owns the port's checks, pages, the cutting of batches into requests, watches,
//! and the runtime on which requests run while their callers block.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use thetis_meta::{
    Key, KeyRange, LeaseId, Leases, MetaError, MetaStore, PAGE_BYTES_MAX, PAGE_ITEMS_MAX, Page,
    Refusal, Renewal, Version, Versioned, WATCHES_MAX, Wake, Watch, Watches, Write, WriteOutcome,
    check_batch, check_key,
};
use thetis_types::boxed;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::etcd::Etcd;
use crate::grpc::RECONNECT_PAUSE;
use crate::keys::Keys;
use crate::oxia::Oxia;
use crate::url::Scheme;
use crate::worker::Worker;
use crate::{Changed, Changes, Engine, ExternalError, StoreId, StoreUrl, Trouble, Written, http2};

/// How often a store that refuses writes is tried again.
const PROBE_EVERY: Duration = Duration::from_secs(1);

/// Reads of one [`MetaStore::get_all`] that are under way together.
const READS_AT_ONCE_MAX: usize = 64;

/// The metadata of one cluster in an external store.
///
/// Leases run by the server's clock, which rounds their time up and ends them a moment late; Oxia grants at most five
/// minutes. A batch takes several requests if it does not fit into one. On Oxia, the key of a guard must have no lease,
/// and a batch may take effect out of order while another caller writes its keys without the same guard.
pub struct ExternalStore {
    id: StoreId,
    keys: Keys,
    engine: Arc<dyn Engine>,
    timeout: Duration,
    followers: Mutex<Vec<(Arc<Follower>, JoinHandle<()>)>>,
    /// Why the last read failed, and the last write: a full store may still answer reads.
    read_fault: LastFault,
    write_fault: Arc<LastFault>,
    /// Finds out when writes are taken again.
    probe: Mutex<Option<JoinHandle<()>>>,
    worker: Worker,
}

type LastFault = Mutex<Option<ExternalError>>;

/// One watch, woken by this node's writes at once and by those of others through a stream.
struct Follower {
    prefix: Key,
    keys: Keys,
    watch: Watches,
    /// The watch was woken after all changes up to here.
    woken_at: Mutex<Version>,
}

impl ExternalStore {
    /// Opens the metadata that is known as `id`. Writes nothing.
    ///
    /// # Errors
    /// [`Trouble::Foreign`] if the store has none or other metadata; or it does not answer.
    pub fn open(url: &StoreUrl, id: StoreId) -> Result<ExternalStore, ExternalError> {
        let store = ExternalStore::new(url, id)?;
        store.run_at_any(url, |engine, id| async move {
            engine.get(id, &unused_key()).await?;
            engine.check_setup().await
        })?;
        Ok(store)
    }

    /// Opens whichever metadata the store has. If it has none, that begins with the id `new`.
    ///
    /// # Errors
    /// The store does not answer, or has a marker of a later release.
    pub fn open_or_create(url: &StoreUrl, new: StoreId) -> Result<ExternalStore, ExternalError> {
        let mut store = ExternalStore::new(url, new)?;
        store.id = store.run_at_any(url, |engine, id| {
            let unreadable = Trouble::Unreadable(store.keys.marker());
            async move {
                let found = StoreId::of_marker(&engine.mark(id).await?).ok_or(unreadable)?;
                engine.check_setup().await.map(|()| found)
            }
        })?;
        Ok(store)
    }

    fn new(url: &StoreUrl, id: StoreId) -> Result<ExternalStore, ExternalError> {
        let worker = Worker::start(url)?;
        let dialer = http2::dialer(url).map_err(|it| worker.error(it))?;
        let keys = Keys { prefix: url.prefix.clone() };
        let engine: Arc<dyn Engine> = match url.scheme {
            Scheme::Etcd => Arc::new(Etcd::new(url, keys.clone(), dialer)),
            Scheme::Oxia => Arc::new(Oxia::new(url, keys.clone(), dialer)),
        };
        let (followers, read_fault, write_fault, probe) = Default::default();
        Ok(ExternalStore {
            id,
            keys,
            engine,
            timeout: url.timeout,
            followers,
            read_fault,
            write_fault,
            probe,
            worker,
        })
    }

    /// Which metadata this is.
    #[must_use]
    pub fn id(&self) -> StoreId {
        self.id
    }

    /// Why the last read failed, or why the store refused the last write. Asks nobody.
    #[must_use]
    pub fn fault(&self) -> Option<ExternalError> {
        self.read_fault.lock().clone().or_else(|| self.write_fault.lock().clone())
    }

    /// Makes all present and later calls fail at once, for a node that stops while the store is silent.
    pub fn stop_calls(&self) {
        self.worker.stop();
    }

    fn run<T: Send + 'static, F: Future<Output = Result<T, Trouble>> + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<dyn Engine>, StoreId) -> F,
    ) -> Result<T, ExternalError> {
        self.worker.run(work(Arc::clone(&self.engine), self.id))
    }

    /// Runs the first work at one endpoint after the other, until one serves it. The next open would begin with the first
    /// again, which may be a learner, or cut off from the others.
    fn run_at_any<T: Send + 'static, F: Future<Output = Result<T, Trouble>> + Send + 'static>(
        &self,
        url: &StoreUrl,
        work: impl Fn(Arc<dyn Engine>, StoreId) -> F,
    ) -> Result<T, ExternalError> {
        for _ in 1..url.endpoints.len() {
            match self.run(&work) {
                // All were tried.
                Err(error) if matches!(error.trouble, Trouble::Unreachable(_)) => {
                    return Err(error);
                }
                Err(error) if error.trouble.is_retryable() => {}
                outcome => return outcome,
            }
        }
        self.run(work)
    }

    /// Reads once more if the connection broke: the next one may go to another server. Not so after a timeout, which
    /// would be doubled.
    fn read<T: Send + 'static, F: Future<Output = Result<T, Trouble>> + Send + 'static>(
        &self,
        work: impl Fn(Arc<dyn Engine>, StoreId) -> F,
    ) -> Result<T, MetaError> {
        let [first, second] = [(); 2].map(|()| work(Arc::clone(&self.engine), self.id));
        let timeout = self.timeout;
        let read = self.worker.run(async move {
            let began = Instant::now();
            match first.await {
                Err(trouble) if trouble.is_retryable() && began.elapsed() < timeout => second.await,
                read => read,
            }
        });
        *self.read_fault.lock() = read.as_ref().err().cloned();
        read.map_err(ExternalError::of_read)
    }

    fn note_write(&self, writes: &[Write], written: &Result<Written, ExternalError>) {
        // Writes are rare, so only a refusal that lasts is kept. Reads notice all else.
        let refusal = written.as_ref().err().filter(|it| it.trouble.is_read_only());
        let mut probe = self.probe.lock();
        if let Some(earlier) = probe.take() {
            earlier.abort();
        }
        *self.write_fault.lock() = refusal.cloned();
        if refusal.is_some() {
            let work =
                await_writable(Arc::clone(&self.engine), self.id, Arc::clone(&self.write_fault));
            *probe = Some(self.worker.runtime().spawn(boxed(work)));
        }
        drop(probe);
        match written {
            Err(error) => tracing::warn!(%error, "a write of metadata failed"),
            Ok(Written { outcomes, at }) => {
                for (follower, _) in self.followers.lock().iter() {
                    let done = writes.iter().zip(outcomes).filter(|(_, it)| it.done().is_some());
                    let keys = done.map(|(write, _)| &write.key);
                    let keys: Vec<Key> =
                        keys.filter(|key| key.is_under(&follower.prefix)).cloned().collect();
                    if !keys.is_empty() {
                        follower.changed(Some(*at), &keys);
                    }
                }
            }
        }
    }
}

/// A key that nobody writes.
fn unused_key() -> Key {
    Key::of("any")
}

/// Clears `fault` once the store takes a write. The node itself may have nothing to write for days.
async fn await_writable(engine: Arc<dyn Engine>, id: StoreId, fault: Arc<LastFault>) {
    loop {
        tokio::time::sleep(PROBE_EVERY).await;
        if engine.write(id, &[Write::delete(unused_key())]).await.is_ok() {
            *fault.lock() = None;
            return;
        }
    }
}

impl Drop for ExternalStore {
    fn drop(&mut self) {
        for (follower, _) in self.followers.lock().iter() {
            follower.watch.wake_all(Wake::Closed);
        }
    }
}

impl MetaStore for ExternalStore {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        check_key(key)?;
        self.read(|engine, id| {
            let key = key.clone();
            async move { engine.get(id, &key).await }
        })
    }

    fn get_all(&self, keys: &[Key]) -> Result<Vec<Option<Versioned>>, MetaError> {
        keys.iter().try_for_each(check_key)?;
        let mut found = Vec::with_capacity(keys.len());
        for part in keys.chunks(READS_AT_ONCE_MAX) {
            found.extend(self.read(|engine, id| {
                let keys = part.to_vec();
                async move { try_join_all(keys.iter().map(|key| engine.get(id, key))).await }
            })?);
        }
        Ok(found)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        if limit == 0 {
            return Err(Refusal::EmptyPage.into());
        }
        let (span, limit) = (self.keys.span(range), limit.min(PAGE_ITEMS_MAX));
        if span.is_empty() {
            return Ok(Page::default());
        }
        let (found, mut has_more) = self.read(|engine, id| {
            let span = span.clone();
            async move { engine.scan(id, span, limit).await }
        })?;
        let (mut items, mut bytes) = (Vec::new(), 0);
        for item in found {
            if items.len() == limit || bytes >= PAGE_BYTES_MAX {
                has_more = true;
                break;
            }
            bytes += item.key.as_bytes().len() + item.stored.value.len();
            items.push(item);
        }
        let next =
            items.last().filter(|_| has_more).map(|last| range.clone().after(last.key.clone()));
        Ok(Page { items, next })
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        check_batch(&writes)?;
        let writes = Arc::new(writes);
        let mut outcomes = Vec::with_capacity(writes.len());
        while outcomes.len() < writes.len() {
            let (all, from) = (Arc::clone(&writes), outcomes.len());
            let written =
                self.run(|engine, id| async move { engine.write(id, &all[from..]).await });
            self.note_write(&writes[from..], &written);
            match written {
                Ok(written) => outcomes.extend(written.outcomes),
                Err(error) if from == 0 => return Err(error.of_change()),
                Err(error) => return Err(MetaError::Unknown { cause: Arc::new(error) }),
            }
        }
        Ok(outcomes)
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        let span = self.keys.span(&KeyRange::under(prefix.clone()));
        let first = span.clone();
        let changes = self.run(|engine, id| async move { engine.follow(id, first).await });
        let mut followers = self.followers.lock();
        followers.extract_if(.., |(it, _)| it.watch.is_empty()).for_each(|(_, task)| task.abort());
        if followers.len() >= WATCHES_MAX {
            return Err(Refusal::TooManyWatches.into());
        }
        let (watch, woken_at) = Default::default();
        let follower =
            Arc::new(Follower { prefix: prefix.clone(), keys: self.keys.clone(), watch, woken_at });
        let watch = follower.watch.add(prefix)?;
        let work = Arc::clone(&follower).run(Arc::clone(&self.engine), self.id, span, changes.ok());
        followers.push((follower, self.worker.runtime().spawn(boxed(work))));
        Ok(watch)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        Leases::default().check_grant(ttl, 0)?;
        self.run(|engine, _| async move { engine.grant(ttl).await })
            .map_err(ExternalError::of_change)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.run(|engine, _| async move { engine.renew(lease).await })
            .map_err(ExternalError::of_read)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.run(|engine, _| async move { engine.revoke(lease).await })
            .map_err(ExternalError::of_change)?;
        // The answer does not say which keys went with it; the streams will.
        self.followers.lock().iter().for_each(|(it, _)| it.watch.wake_early());
        Ok(())
    }

    /// The server ends leases by itself.
    fn sweep(&self) -> Result<u64, MetaError> {
        Ok(0)
    }
}

impl Follower {
    fn changed(&self, at: Option<Version>, keys: &[Key]) {
        let mut woken_at = self.woken_at.lock();
        if at.is_none_or(|at| at > *woken_at) {
            *woken_at = at.unwrap_or(*woken_at);
            self.watch.changed(keys.iter());
        } else {
            self.watch.changed_earlier(keys);
        }
    }

    async fn run(
        self: Arc<Follower>,
        engine: Arc<dyn Engine>,
        id: StoreId,
        span: Range<String>,
        mut changes: Option<Box<dyn Changes>>,
    ) {
        while !self.watch.is_empty() {
            if let Some(stream) = &mut changes
                && let Ok(Changed { at, keys }) = stream.next().await
            {
                match keys.iter().map(|key| self.keys.key(key)).collect::<Result<Vec<_>, _>>() {
                    Ok(keys) if !keys.is_empty() => self.changed(at, &keys),
                    _ => self.watch.wake_all(Wake::Changed),
                }
                continue;
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
            changes = Arc::clone(&engine).follow(id, span.clone()).await.ok();
            if changes.is_some() {
                // Anything may have happened between the two streams.
                *self.woken_at.lock() = Version(0);
                self.watch.wake_all(Wake::Changed);
            }
        }
    }
}

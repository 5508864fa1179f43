//! The way from a machine to the cluster's metadata. Owns the faults that last; those of single calls are `records`'.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_meta::{
    Key, KeyRange, LeaseId, MemoryStore, MetaError, MetaStore, Page, Refusal, Renewal, Versioned,
    Watch, Write, WriteOutcome,
};
use thetis_types::thread;

const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// What happens to the calls of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) enum Access {
    #[default]
    Open,
    /// All are refused.
    Cut,
    /// Writes under this key wait.
    Held(Key),
    /// Writes under this key get no answer, and are done at [`Uplink::deliver`].
    Late(Key),
    /// The same for the next write only.
    LateOnce(Key),
    /// Calls under this key get no response, though writes are done.
    Deaf(Key),
    /// The response to the next read of a key under this one takes so long.
    SlowOnce(Key, Duration),
}

/// The way of one machine.
pub(super) struct Uplink {
    store: Arc<MemoryStore>,
    access: Mutex<Access>,
    late: Mutex<Vec<Vec<Write>>>,
    requests: AtomicU64,
    keys_read: AtomicU64,
}

impl Uplink {
    pub(super) fn new(store: Arc<MemoryStore>) -> Uplink {
        Uplink {
            store,
            access: Mutex::default(),
            late: Mutex::default(),
            requests: 0.into(),
            keys_read: 0.into(),
        }
    }

    /// The requests so far, and the keys that they have read.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.requests.load(Ordering::Relaxed), self.keys_read.load(Ordering::Relaxed))
    }

    pub(super) fn set(&self, access: Access) {
        *self.access.lock() = access;
    }

    pub(super) fn access(&self) -> Access {
        self.access.lock().clone()
    }

    pub(super) fn has_late_writes(&self) -> bool {
        !self.late.lock().is_empty()
    }

    /// The writes that are late arrive now.
    pub(super) fn deliver(&self) {
        let late = std::mem::take(&mut *self.late.lock());
        for batch in late {
            self.store.batch(batch).expect("memory does not fail");
        }
    }

    fn store(&self) -> Result<&MemoryStore, MetaError> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        if *self.access.lock() == Access::Cut {
            return Err(unavailable());
        }
        Ok(&self.store)
    }

    /// The response to a read of what is under `key`.
    fn respond<T>(&self, key: &Key, read: T) -> Result<T, MetaError> {
        let access = self.access.lock().clone();
        match access {
            Access::Deaf(prefix) if key.is_under(&prefix) => return Err(unavailable()),
            Access::SlowOnce(prefix, time) if key.is_under(&prefix) => {
                self.set(Access::Open);
                thread::sleep(time);
            }
            _ => {}
        }
        Ok(read)
    }
}

fn unavailable() -> MetaError {
    Refusal::Unavailable { cause: Arc::new(io::Error::other("cut off")) }.into()
}

fn no_response() -> MetaError {
    MetaError::Unknown { cause: Arc::new(io::Error::other("no response")) }
}

impl MetaStore for Uplink {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.keys_read.fetch_add(1, Ordering::Relaxed);
        self.respond(key, self.store()?.get(key)?)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        let page = self.store()?.range(range, limit)?;
        self.keys_read.fetch_add(page.items.len() as u64, Ordering::Relaxed);
        self.respond(range.prefix(), page)
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        let is_under = |prefix: &Key| writes.iter().any(|write| write.key.is_under(prefix));
        loop {
            let access = self.access.lock().clone();
            match &access {
                Access::Held(prefix) if is_under(prefix) => thread::sleep(LOOK_AGAIN),
                Access::Late(prefix) | Access::LateOnce(prefix) if is_under(prefix) => {
                    if let Access::LateOnce(_) = access {
                        self.set(Access::Open);
                    }
                    self.late.lock().push(writes);
                    return Err(no_response());
                }
                Access::Deaf(prefix) if is_under(prefix) => {
                    return self.store.batch(writes).and(Err(no_response()));
                }
                _ => return self.store()?.batch(writes),
            }
        }
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.store()?.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.store()?.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.store()?.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.store()?.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.store()?.sweep()
    }
}

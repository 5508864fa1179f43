//! A store that fails on purpose: wraps any engine and gives back what a network or a store in
//! trouble would. Owns the faults of answers, drawn from a seed or decided by a test call by call.
//!
//! The case that ordinary fakes leave out is the important one: the object is created and the
//! answer is lost. A late one is worse still: it is answered `Unknown` and done between later calls.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use thetis_types::clock::Entropy;
use thetis_types::sync::Mutex;

use crate::{Cause, ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, Request};

/// Late requests held back at most; what comes on top of them is lost.
const LATE_REQUESTS_MAX: usize = 64;

/// What becomes of one call. Reads, heads and listings can only pass or fail: all but `Pass` refuse
/// them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ObjectFault {
    /// Done and answered.
    Pass,
    /// Refused before anything is done.
    Refuse,
    /// Done, and the answer lost.
    LoseAnswer,
    /// Not done, and answered as if that were unknown.
    LoseRequest,
    /// Answered as unknown at once, done before some later call.
    Late,
}

/// How often each fault strikes, in calls per thousand; at most 1000 together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FaultRates {
    /// [`ObjectFault::Refuse`].
    pub refuse: u64,
    /// [`ObjectFault::LoseAnswer`].
    pub lose_answer: u64,
    /// [`ObjectFault::LoseRequest`].
    pub lose_request: u64,
    /// [`ObjectFault::Late`].
    pub late: u64,
}

/// Sees each call before it is done, on the thread of the caller: it may count it, hold it up, or
/// decide its fate. Without a decision the rates have their way.
pub type Watcher = dyn Fn(Request, &ObjectKey) -> Option<ObjectFault> + Send + Sync;

/// A store with faults.
pub struct FaultyObjects {
    inner: Arc<dyn ObjectStore>,
    entropy: Arc<dyn Entropy>,
    rates: Mutex<FaultRates>,
    is_away: AtomicBool,
    /// Of refusals.
    cause: Mutex<Cause>,
    watcher: Mutex<Option<Arc<Watcher>>>,
    late: Mutex<Vec<Late>>,
}

enum Late {
    Create(ObjectKey, Vec<Bytes>),
    Delete(ObjectKey),
}

impl FaultyObjects {
    /// Wraps a store.
    #[must_use]
    pub fn new(
        inner: Arc<dyn ObjectStore>,
        entropy: Arc<dyn Entropy>,
        rates: FaultRates,
    ) -> FaultyObjects {
        FaultyObjects {
            inner,
            entropy,
            rates: Mutex::new(rates),
            is_away: AtomicBool::new(false),
            cause: Mutex::new(Cause::Unreachable),
            watcher: Mutex::default(),
            late: Mutex::default(),
        }
    }

    /// Changes how often faults strike from here on.
    pub fn set_rates(&self, rates: FaultRates) {
        *self.rates.lock() = rates;
    }

    /// Whether the store is away: then it refuses everything, and nothing late is done.
    pub fn set_away(&self, is_away: bool) {
        self.is_away.store(is_away, Ordering::SeqCst);
    }

    /// Why the store refuses from here on; [`Cause::Unreachable`] at first.
    pub fn set_cause(&self, cause: Cause) {
        *self.cause.lock() = cause;
    }

    /// Lets `watcher` see every call from here on. It must not call this store.
    pub fn watch(
        &self,
        watcher: impl Fn(Request, &ObjectKey) -> Option<ObjectFault> + Send + Sync + 'static,
    ) {
        *self.watcher.lock() = Some(Arc::new(watcher));
    }

    /// Does all that is late, in the order in which it was asked.
    ///
    /// # Errors
    /// What the store below says, save that an object exists; the rest stays late.
    pub fn settle(&self) -> Result<(), ObjectError> {
        let mut late = self.late.lock();
        while !late.is_empty() {
            self.land(late.remove(0))?;
        }
        Ok(())
    }

    fn fate(&self, request: Request, key: &ObjectKey) -> Result<ObjectFault, ObjectError> {
        let watcher = self.watcher.lock().clone();
        let decided = watcher.and_then(|watcher| watcher(request, key));
        if self.is_away.load(Ordering::SeqCst) {
            return Ok(ObjectFault::Refuse);
        }
        self.land_some()?;
        Ok(decided.unwrap_or_else(|| self.draw()))
    }

    fn draw(&self) -> ObjectFault {
        let rates = *self.rates.lock();
        let drawn = self.entropy.next_u64() % 1000;
        let fates = [
            (rates.refuse, ObjectFault::Refuse),
            (rates.lose_answer, ObjectFault::LoseAnswer),
            (rates.lose_request, ObjectFault::LoseRequest),
            (rates.late, ObjectFault::Late),
        ];
        let mut up_to = 0;
        for (rate, fate) in fates {
            up_to += rate;
            if drawn < up_to {
                return fate;
            }
        }
        ObjectFault::Pass
    }

    /// Lets each late request be done with even odds.
    fn land_some(&self) -> Result<(), ObjectError> {
        let mut late = self.late.lock();
        let mut index = 0;
        while index < late.len() {
            if self.entropy.next_u64().is_multiple_of(2) {
                self.land(late.remove(index))?;
            } else {
                index += 1;
            }
        }
        Ok(())
    }

    fn land(&self, late: Late) -> Result<(), ObjectError> {
        match late {
            Late::Create(key, parts) => match self.inner.create(&key, &parts) {
                Err(ObjectError::Exists { .. }) => Ok(()),
                done => done,
            },
            Late::Delete(key) => self.inner.delete(&key),
        }
    }

    fn refused(&self, request: Request, key: &ObjectKey) -> ObjectError {
        ObjectError::refused(request, key, *self.cause.lock(), "injected fault")
    }

    fn look<T>(
        &self,
        request: Request,
        key: &ObjectKey,
        call: impl FnOnce() -> Result<T, ObjectError>,
    ) -> Result<T, ObjectError> {
        match self.fate(request, key)? {
            ObjectFault::Pass => call(),
            _ => Err(self.refused(request, key)),
        }
    }

    fn mutate(
        &self,
        request: Request,
        key: &ObjectKey,
        call: impl FnOnce() -> Result<(), ObjectError>,
        late: impl FnOnce() -> Late,
    ) -> Result<(), ObjectError> {
        let lost = || Err(ObjectError::unknown(request, key, Cause::Unreachable, "injected fault"));
        match self.fate(request, key)? {
            ObjectFault::Pass => call(),
            ObjectFault::Refuse => Err(self.refused(request, key)),
            // What the store said is lost with the answer, be it a refusal.
            ObjectFault::LoseAnswer => {
                let _lost = call();
                lost()
            }
            ObjectFault::LoseRequest => lost(),
            ObjectFault::Late => {
                let mut held = self.late.lock();
                if held.len() < LATE_REQUESTS_MAX {
                    held.push(late());
                }
                lost()
            }
        }
    }
}

impl ObjectStore for FaultyObjects {
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        let late = || Late::Create(key.clone(), parts.to_vec());
        self.mutate(Request::Create, key, || self.inner.create(key, parts), late)
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.look(Request::Read, key, || self.inner.read(key, range))
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.look(Request::Head, key, || self.inner.head(key))
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        self.look(Request::List, prefix, || self.inner.list(prefix, after, keys_max))
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        let late = || Late::Delete(key.clone());
        self.mutate(Request::Delete, key, || self.inner.delete(key), late)
    }
}

#[cfg(test)]
mod tests;

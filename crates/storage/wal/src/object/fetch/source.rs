//! Range reads from the object store, with a concurrency limit, request counting and error mapping.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use thetis_object::metered::Purpose;
use thetis_object::{ObjectError, ObjectStore, billing};
use thetis_types::sync::{Condvar, Mutex};
use thetis_types::turn;

use super::FetchError;
use crate::LogId;
use crate::object::piece::ObjectId;
use crate::object::spending::Ledger;

/// Maximum concurrent reads. Further readers wait, so that connections to the store stay free for
/// writers.
const REQUESTS_MAX: usize = 32;

pub(super) struct Source {
    objects: Arc<dyn ObjectStore>,
    /// Counts the reads of each log.
    ledger: Arc<Ledger>,
    under_way: Mutex<usize>,
    ended: Condvar,
    pub(super) requests: AtomicU64,
    pub(super) bytes: AtomicU64,
}

impl Source {
    pub(super) fn new(objects: Arc<dyn ObjectStore>, ledger: Arc<Ledger>) -> Source {
        Source {
            objects,
            ledger,
            under_way: Mutex::new(0),
            ended: Condvar::new(),
            requests: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        }
    }

    /// The bytes `range` of `object`, for a reader of `log`.
    pub(super) fn read(
        &self,
        log: LogId,
        object: ObjectId,
        range: Range<u64>,
    ) -> Result<Bytes, FetchError> {
        self.request(log, (object, range.start), || self.objects.read(&object.key(), range))
    }

    /// Like `read`, but the object may end within `range`.
    pub(super) fn read_up_to(
        &self,
        log: LogId,
        object: ObjectId,
        range: Range<u64>,
    ) -> Result<Bytes, FetchError> {
        self.request(log, (object, range.start), || self.objects.read_up_to(&object.key(), range))
    }

    fn request(
        &self,
        log: LogId,
        place: (ObjectId, u64),
        read: impl FnOnce() -> Result<Bytes, ObjectError>,
    ) -> Result<Bytes, FetchError> {
        turn::end_if(|| true);
        let _turn = self.turn();
        self.requests.fetch_add(1, Ordering::Relaxed);
        let (read, asked) = billing::counted(read);
        self.ledger.share(Purpose::Read, &asked, &[(log, 1)]);
        let bytes = read.map_err(|error| FetchError::of_store(&error, place))?;
        self.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(bytes)
    }

    fn turn(&self) -> Turn<'_> {
        let mut under_way = self.under_way.lock();
        self.ended.wait_while(&mut under_way, |under_way| *under_way >= REQUESTS_MAX);
        *under_way += 1;
        Turn(self)
    }
}

/// One of the requests under way.
struct Turn<'a>(&'a Source);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        *self.0.under_way.lock() -= 1;
        self.0.ended.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::AtomicBool;
    use std::thread;

    use thetis_object::memory::MemoryObjects;
    use thetis_types::clock::ManualClock;

    use super::*;

    #[test]
    fn one_request_too_many_waits_for_another_to_end() {
        let object = ObjectId { run: 1, sequence: 1 };
        let objects = MemoryObjects::new(Arc::new(ManualClock::default()));
        objects.create(&object.key(), &[Bytes::from_static(b"abc")]).unwrap();
        let source = Source::new(Arc::new(objects), Arc::default());
        let mut turns: Vec<Turn<'_>> = (0..REQUESTS_MAX).map(|_| source.turn()).collect();
        let (is_free, ready) = (AtomicBool::new(false), Barrier::new(2));
        thread::scope(|scope| {
            let reader = scope.spawn(|| {
                ready.wait();
                let bytes = source.read(LogId(1), object, 1..3);
                assert!(is_free.load(Ordering::SeqCst), "it did not wait");
                bytes
            });
            ready.wait();
            // Time for one who does not wait to be found out.
            (0..1000).for_each(|_| thread::yield_now());
            is_free.store(true, Ordering::SeqCst);
            turns.pop();
            assert_eq!(reader.join().unwrap(), Ok(Bytes::from_static(b"bc")));
        });
    }
}

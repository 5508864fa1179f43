//! A store that is measured: requests, failures, bytes and times, by what they were made for. Owns
//! the counting; the caller applies the prices. A call of a bucket counts with all requests that it
//! took; any other call is one request.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use thetis_types::clock::Clock;
use thetis_types::measure::{Figure, Latency, Samples};

use crate::billing::{self, Payer};
use crate::{ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, Place, Request};

thetis_types::named_enum! {
    /// What a request is made for.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Purpose {
        /// To make records durable, and to find them again after a crash.
        Wal = "wal",
        /// To write records in the form that is read.
        Materialise = "materialise",
        /// To make few large objects of many small ones.
        Merge = "merge",
        /// To answer a reader.
        Read = "read",
        /// To delete what nothing names.
        Collect = "collect",
        /// To pass records to a leader in another zone.
        Staging = "staging",
        /// To write and maintain a table.
        Table = "table",
        /// Anything else, such as backups of metadata.
        Other = "other",
    }
    /// The word for it.
    pub fn word;
}

impl Purpose {
    /// The first of all, in their order.
    pub const FIRST: Purpose = Purpose::ALL[0];
}

/// Counts by request.
type ByRequest = [Counts; Request::ALL.len()];

/// A store whose requests are counted.
#[derive(Clone)]
pub struct MeteredObjects {
    inner: Arc<dyn ObjectStore>,
    clock: Arc<dyn Clock>,
    /// By purpose.
    counts: Arc<[ByRequest; Purpose::ALL.len()]>,
    /// By request.
    times: Arc<[Latency; Request::ALL.len()]>,
}

#[derive(Default)]
struct Counts {
    requests: AtomicU64,
    failures: AtomicU64,
    bytes: AtomicU64,
}

/// The store for one act, whose requests are counted on their own as well: so that whoever caused the
/// act can be told what it came to.
pub struct Act {
    /// The store.
    pub store: Arc<dyn ObjectStore>,
    counts: Arc<ByRequest>,
}

/// What one act has asked of the store, by kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestCount {
    /// The kind.
    pub request: Request,
    /// How often; failures are paid for, too.
    pub requests: u64,
    /// Bytes sent or read.
    pub bytes: u64,
}

impl Act {
    /// Whether more than one request to create was sent. If the act has one object, a request for it may still arrive.
    #[must_use]
    pub fn has_repeated_create(&self) -> bool {
        self.counts[Request::Create as usize].requests.load(Ordering::Relaxed) > 1
    }

    /// What was asked so far; kinds that never were are left out.
    #[must_use]
    pub fn asked(&self) -> Vec<RequestCount> {
        let counted = Request::ALL.into_iter().zip(self.counts.iter());
        let asked = counted.map(|(request, counts)| RequestCount {
            request,
            requests: counts.requests.load(Ordering::Relaxed),
            bytes: counts.bytes.load(Ordering::Relaxed),
        });
        asked.filter(|asked| asked.requests > 0).collect()
    }
}

impl MeteredObjects {
    /// Measures `inner`, whose answers take as long as `clock` says.
    #[must_use]
    pub fn new(inner: Arc<dyn ObjectStore>, clock: Arc<dyn Clock>) -> MeteredObjects {
        MeteredObjects { inner, clock, counts: Arc::default(), times: Arc::default() }
    }

    /// The same store, for requests of one purpose.
    #[must_use]
    pub fn for_purpose(&self, purpose: Purpose) -> Arc<dyn ObjectStore> {
        Arc::new(View { meter: self.clone(), purpose, act: None })
    }

    /// The same store, for one act of that purpose.
    #[must_use]
    pub fn for_act(&self, purpose: Purpose) -> Act {
        let counts: Arc<ByRequest> = Arc::default();
        let view = View { meter: self.clone(), purpose, act: Some(Arc::clone(&counts)) };
        Act { store: Arc::new(view), counts }
    }

    /// Adds what was counted so far. Of what never happened nothing is said.
    pub fn measure(&self, into: &mut Samples) {
        for (purpose, counts) in Purpose::ALL.iter().zip(self.counts.iter()) {
            for (request, counts) in Request::ALL.iter().zip(counts) {
                let labels = [("purpose", purpose.word()), ("request", request.word())];
                for (family, help, count) in [
                    ("object_requests", "Requests to the object store", &counts.requests),
                    (
                        "object_failures",
                        "Requests that the object store refused or did not respond to",
                        &counts.failures,
                    ),
                    (
                        "object_bytes",
                        "Bytes sent to the object store and read from it",
                        &counts.bytes,
                    ),
                ] {
                    let count = count.load(Ordering::Relaxed);
                    if count > 0 {
                        into.add(family, help, &labels, Figure::Counter(count));
                    }
                }
            }
        }
        for (request, times) in Request::ALL.iter().zip(self.times.iter()) {
            let times = times.snapshot();
            if times.buckets.iter().any(|count| *count > 0) {
                let help = "How long the object store took to respond";
                let labels = [("request", request.word())];
                into.add("object_request_seconds", help, &labels, Figure::Latency(times));
            }
        }
    }
}

struct View {
    meter: MeteredObjects,
    purpose: Purpose,
    /// Of the act it is for, if that is counted on its own.
    act: Option<Arc<ByRequest>>,
}

impl View {
    /// Makes the call and counts it, with the bytes that its answer tells of.
    fn count<T>(
        &self,
        request: Request,
        call: impl FnOnce() -> Result<T, ObjectError>,
        bytes: impl FnOnce(&T) -> u64,
    ) -> Result<T, ObjectError> {
        let MeteredObjects { inner, clock, counts, times } = &self.meter;
        let started = clock.monotonic();
        let payer = Payer::new(self.purpose, []);
        let (answer, mut sent) = billing::counted(|| payer.pays(call));
        times[request as usize].record(clock.monotonic().saturating_sub(started));
        let (failures, bytes) = match &answer {
            Ok(answer) => (0, bytes(answer)),
            Err(ObjectError::Refused { .. } | ObjectError::Unknown { .. }) => (1, 0),
            // The store works: it said what there is.
            Err(_) => (0, 0),
        };
        if sent.is_empty() && !matches!(inner.place(), Some(Place::Bucket(_))) {
            payer.pays(|| billing::add(request, 1, bytes));
            sent.push(RequestCount { request, requests: 1, bytes });
        }
        for counts in self.act.as_deref().into_iter().chain([&counts[self.purpose as usize]]) {
            counts[request as usize].failures.fetch_add(failures, Ordering::Relaxed);
            for RequestCount { request, requests, bytes } in &sent {
                counts[*request as usize].requests.fetch_add(*requests, Ordering::Relaxed);
                counts[*request as usize].bytes.fetch_add(*bytes, Ordering::Relaxed);
            }
        }
        answer
    }
}

impl ObjectStore for View {
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        self.count(Request::Create, || self.meter.inner.create(key, parts), |()| bytes)
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let read = || self.meter.inner.read(key, range);
        self.count(Request::Read, read, |bytes| bytes.len() as u64)
    }

    fn read_up_to(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let read = || self.meter.inner.read_up_to(key, range);
        self.count(Request::Read, read, |bytes| bytes.len() as u64)
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.count(Request::Head, || self.meter.inner.head(key), |_| 0)
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        self.count(Request::List, || self.meter.inner.list(prefix, after, keys_max), |_| 0)
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.count(Request::Delete, || self.meter.inner.delete(key), |()| 0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use thetis_types::clock::{ManualClock, SeededEntropy};

    use super::*;
    use crate::conformance::{self, key};
    use crate::faults::{FaultRates, FaultyObjects};
    use crate::memory::MemoryObjects;

    #[test]
    fn a_measured_store_is_the_store_below() {
        let clock = Arc::new(ManualClock::default());
        conformance::suite(&|| {
            let inner = Arc::new(MemoryObjects::new(clock.clone()));
            MeteredObjects::new(inner, clock.clone()).for_purpose(Purpose::Wal)
        });
    }

    #[test]
    fn an_act_is_counted_on_its_own_and_with_all_others() {
        let clock = Arc::new(ManualClock::default());
        let store = MeteredObjects::new(Arc::new(MemoryObjects::new(clock.clone())), clock);
        let acts = [store.for_act(Purpose::Wal), store.for_act(Purpose::Wal)];
        for (act, name) in acts.iter().zip(["a", "b"]) {
            act.store.create(&key(name), &[Bytes::from_static(b"123")]).unwrap();
        }
        acts[1].store.create(&key("b"), &[]).unwrap_err();
        let asked = |requests| [RequestCount { request: Request::Create, requests, bytes: 3 }];
        assert_eq!((acts[0].asked(), acts[1].asked()), (asked(1).to_vec(), asked(2).to_vec()));
        let mut samples = Samples::default();
        store.measure(&mut samples);
        assert_eq!(samples.0[0].figure, Figure::Counter(3));
    }

    #[test]
    fn requests_are_told_apart_by_kind_and_purpose() {
        let clock = Arc::new(ManualClock::default());
        let inner = Arc::new(MemoryObjects::new(clock.clone()));
        let entropy = Arc::new(SeededEntropy::new(0));
        let slow = Arc::new(FaultyObjects::new(inner, entropy, FaultRates::default()));
        let passing = clock.clone();
        slow.watch(move |_, _| {
            passing.advance(Duration::from_millis(3));
            None
        });
        let store = MeteredObjects::new(slow.clone(), clock);
        let mut samples = Samples::default();
        store.measure(&mut samples);
        assert_eq!(samples, Samples::default(), "an idle store costs nothing");

        let (wal, reader) = (store.for_purpose(Purpose::Wal), store.for_purpose(Purpose::Read));
        wal.create(&key("a"), &[Bytes::from_static(b"12345")]).unwrap();
        wal.create(&key("a"), &[Bytes::from_static(b"12345")]).unwrap_err();
        reader.read(&key("a"), 1..3).unwrap();
        slow.set_away(true);
        reader.read(&key("a"), 1..3).unwrap_err();
        store.measure(&mut samples);
        let told: Vec<String> = samples
            .0
            .iter()
            .map(|sample| {
                let labels: Vec<&str> = sample.labels.iter().map(|(_, value)| *value).collect();
                let figure = match &sample.figure {
                    Figure::Latency(times) => format!("{} us", times.sum_us),
                    Figure::Counter(count) => count.to_string(),
                    Figure::Gauge(value) => value.to_string(),
                };
                format!("{} {}: {figure}", sample.family, labels.join(" "))
            })
            .collect();
        assert_eq!(
            told,
            [
                "object_requests wal create: 2",
                "object_bytes wal create: 5",
                "object_requests read read: 2",
                "object_failures read read: 1",
                "object_bytes read read: 2",
                "object_request_seconds create: 6000 us",
                "object_request_seconds read: 6000 us",
            ]
        );
    }
}

//! The producers of a load test. Owns the schedule of records, and how their latency is measured.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;
use thetis::{SystemClock, SystemEntropy};
use thetis_types::clock::{Clock as _, Entropy as _};

use super::latencies::Latencies;
use super::{LoadArgs, Rate};
use crate::stop::Stop;
use thetis_link::client::{ClientError, NewRecord, Producer};

/// About the bytes that a record takes in a batch besides its value.
const FRAMING_BYTES: usize = 12;

/// What the producers share.
struct Run<'a> {
    args: &'a LoadArgs,
    stop: &'a Stop,
    bar: &'a ProgressBar,
    clock: SystemClock,
    /// The values of a full batch.
    values: Vec<Bytes>,
    /// The number of the first record that no producer has taken.
    next: AtomicU64,
    acknowledged: AtomicU64,
    latencies: Mutex<Latencies>,
}

/// Writes until the test is over, stopped or has failed. The figures count what was acknowledged until then.
pub(super) fn run(
    producers: Vec<Producer>,
    args: &LoadArgs,
    stop: &Stop,
    bar: &ProgressBar,
) -> (Rate, Latencies, Result<(), ClientError>) {
    let batch_records = (args.batch_bytes / (args.size + FRAMING_BYTES)).max(1);
    let values = (0..batch_records).map(|_| letters(args.size)).collect();
    let (clock, next, acknowledged, latencies) = Default::default();
    let run = Run { args, stop, bar, clock, values, next, acknowledged, latencies };
    let outcome = thread::scope(|scope| {
        let run = &run;
        let spawn = |producer| scope.spawn(move || run.write(producer).inspect_err(|_| stop.set()));
        let threads = Vec::from_iter(producers.into_iter().map(spawn));
        threads.into_iter().try_for_each(|it| it.join().expect("a producer does not panic"))
    });
    let rate = run.rate();
    (rate, run.latencies.into_inner().unwrap_or_else(PoisonError::into_inner), outcome)
}

impl Run<'_> {
    fn write(&self, mut producer: Producer) -> Result<(), ClientError> {
        while let Some(numbers) = self.take() {
            let wait = self.due(numbers.start).unwrap_or_default();
            if !self.stop.sleep(wait.saturating_sub(self.clock.monotonic())) {
                break;
            }
            let (begun, timestamp) = (self.clock.monotonic(), self.clock.wall_ms());
            for (_, value) in numbers.clone().zip(&self.values) {
                producer.add(NewRecord {
                    value: Some(value.clone()),
                    timestamp,
                    ..NewRecord::default()
                })?;
            }
            producer.flush()?;
            self.count(numbers, begun);
        }
        Ok(())
    }

    /// When a record is to be sent, if there is a rate.
    fn due(&self, number: u64) -> Option<Duration> {
        self.args.rate.map(|rate| Duration::from_secs_f64((number + 1) as f64 / rate as f64))
    }

    /// The numbers of the records of the next batch: those that are due, and at least one.
    fn take(&self) -> Option<Range<u64>> {
        let (now, time_max) = (self.clock.monotonic(), self.args.time_max());
        let due_by = |time: Duration| {
            let count = time.as_micros().checked_mul(self.args.rate?.into())? / 1_000_000;
            u64::try_from(count).ok()
        };
        let [due, total] = [now, time_max].map(|time| due_by(time).unwrap_or(u64::MAX));
        let total = total.min(self.args.records_max());
        let end_of = |first: u64| due.clamp(first + 1, first + self.values.len() as u64).min(total);
        let advance = |first| (first < total && now < time_max).then(|| end_of(first));
        let first = self.next.try_update(Ordering::Relaxed, Ordering::Relaxed, advance).ok()?;
        Some(first..end_of(first))
    }

    fn count(&self, numbers: Range<u64>, begun: Duration) {
        let (now, records) = (self.clock.monotonic(), numbers.end - numbers.start);
        self.acknowledged.fetch_add(records, Ordering::Relaxed);
        let mut latencies = self.latencies.lock().unwrap_or_else(PoisonError::into_inner);
        if self.args.rate.is_some() {
            // From when each was due: a stall also delays the records that could not be sent meanwhile.
            let times = numbers.filter_map(|number| self.due(number));
            times.for_each(|due| latencies.add(now.saturating_sub(due), 1));
        } else {
            latencies.add(now - begun, records);
        }
        drop(latencies);
        let rate = self.rate();
        let by_time = now.as_millis() * 100 / self.args.time_max().as_millis().max(1);
        let by_count = rate.records * 100 / self.args.records_max();
        super::show(self.bar, by_count.max(by_time.try_into().unwrap_or(100)), &rate);
    }

    fn rate(&self) -> Rate {
        let records = self.acknowledged.load(Ordering::Relaxed);
        Rate::of(records, records * self.args.size as u64, self.clock.monotonic())
    }
}

/// Random letters out of 16, which compress to a half at best.
fn letters(count: usize) -> Bytes {
    // Eight at a time, since this crate is not optimised.
    const LOW_BITS: u64 = u64::from_le_bytes([0x0f; 8]);
    const FIRST_LETTERS: u64 = u64::from_le_bytes([b'a'; 8]);
    let mut letters = Vec::with_capacity(count.next_multiple_of(8));
    while letters.len() < count {
        let eight = FIRST_LETTERS + (SystemEntropy.next_u64() & LOW_BITS);
        letters.extend_from_slice(&eight.to_le_bytes());
    }
    letters.truncate(count);
    letters.into()
}

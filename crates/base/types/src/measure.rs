//! Figures about a running node, on their way to whoever looks: what a part counts and how it is
//! handed over. Knows no exposition format; `thetis-admin` has one.
//!
//! Counting is cheap enough for every flush and request, and is not done for every record: a part
//! adds up what it knows anyway when it is asked.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the buckets of a [`Latency`], in microseconds; what is above the last is counted
/// beside them. From below one flush of a fast device to a store that is away.
pub const LATENCY_BOUNDS_US: [u64; 18] = [
    50, 100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200, 102_400, 204_800, 409_600,
    819_200, 1_638_400, 6_553_600, 26_214_400,
];

/// How long things took, by bucket. Shared and changed without a lock; a reader may see one that is
/// counted and not yet summed.
#[derive(Debug, Default)]
pub struct Latency {
    buckets: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Latency {
    /// One more, that took `time`.
    pub fn record(&self, time: Duration) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let bucket = LATENCY_BOUNDS_US.partition_point(|bound| *bound < us);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// What was recorded so far.
    #[must_use]
    pub fn snapshot(&self) -> LatencySnapshot {
        LatencySnapshot {
            buckets: self.buckets.each_ref().map(|count| count.load(Ordering::Relaxed)),
            sum_us: self.sum_us.load(Ordering::Relaxed),
        }
    }
}

/// A [`Latency`] at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatencySnapshot {
    /// How many fell into each bucket, not counting smaller ones.
    pub buckets: [u64; LATENCY_BOUNDS_US.len() + 1],
    /// All of them together, in microseconds.
    pub sum_us: u64,
}

/// One figure.
#[derive(Clone, Debug, PartialEq)]
pub enum Figure {
    /// Only grows while the process lives.
    Counter(u64),
    /// Is what it is at this moment.
    Gauge(f64),
    /// How long things took.
    Latency(LatencySnapshot),
}

/// A figure with its name.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// What is measured, without the prefix of the product and the suffix of a kind; the unit is the
    /// last word.
    pub family: &'static str,
    /// What that means to an operator.
    pub help: &'static str,
    /// Which of the family it is. Few values each: never a topic's name.
    pub labels: Vec<(&'static str, &'static str)>,
    /// The figure.
    pub figure: Figure,
}

/// Figures of all parts, in the order in which they were asked.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Samples(pub Vec<Sample>);

impl Samples {
    /// Adds a counter.
    pub fn counter(&mut self, family: &'static str, help: &'static str, count: u64) {
        self.add(family, help, &[], Figure::Counter(count));
    }

    /// Adds a gauge.
    // A figure for people: the last digits of more than 2^53 do not matter.
    #[expect(clippy::cast_precision_loss, reason = "a figure for people")]
    pub fn gauge(&mut self, family: &'static str, help: &'static str, value: u64) {
        self.add(family, help, &[], Figure::Gauge(value as f64));
    }

    /// Adds a figure that has labels.
    pub fn add(
        &mut self,
        family: &'static str,
        help: &'static str,
        labels: &[(&'static str, &'static str)],
        figure: Figure,
    ) {
        self.0.push(Sample { family, help, labels: labels.to_vec(), figure });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_falls_into_the_first_bucket_that_holds_it() {
        let latency = Latency::default();
        for us in [0, 50, 51, 26_214_400, 26_214_401] {
            latency.record(Duration::from_micros(us));
        }
        latency.record(Duration::MAX);
        let LatencySnapshot { buckets, .. } = latency.snapshot();
        assert_eq!((buckets[0], buckets[1], buckets[17], buckets[18]), (2, 1, 1, 2));
        assert_eq!(buckets.iter().sum::<u64>(), 6);
    }
}

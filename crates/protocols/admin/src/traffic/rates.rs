//! The totals and the recent rates of the partitions that this node leads, by topic. Owns how much history is kept.

use std::collections::{HashMap, VecDeque};
use std::ops::AddAssign;
use std::time::Duration;

use thetis_catalog::{Catalog, TopicId};
use thetis_stream::Traffic;

use super::per_second;
use crate::api::topics::RecordRates;

/// The time between two samples.
pub(crate) const INTERVAL_MS: u32 = 5_000;
/// Samples in a history: 15 minutes.
const HISTORY_SAMPLES_MAX: usize = 180;
/// The current rate is the mean of this many samples. They are always kept.
const CURRENT_SAMPLES: usize = 2;
/// Rates that are kept for all topics together: 12 MB. With more busy topics their history gets shorter.
const TOPIC_RATES_MAX: usize = 250_000;

/// One sample of the topics that had traffic, sorted by id.
type Sample = Box<[(TopicId, RecordRates)]>;

#[derive(Default)]
pub(crate) struct Rates {
    /// The monotonic time of the last sample.
    pub(crate) sampled: Duration,
    /// The newest first.
    of_node: VecDeque<RecordRates>,
    of_topics: VecDeque<Sample>,
    totals: HashMap<TopicId, Traffic>,
    /// [`thetis_catalog::Registry::changes`] when deleted topics were last forgotten.
    changes: u64,
}

pub(super) fn sum(one: Traffic, other: Traffic) -> Traffic {
    Traffic {
        records_in: one.records_in.saturating_add(other.records_in),
        bytes_in: one.bytes_in.saturating_add(other.bytes_in),
        records_out: one.records_out.saturating_add(other.records_out),
        bytes_out: one.bytes_out.saturating_add(other.bytes_out),
    }
}

impl RecordRates {
    fn of(traffic: Traffic, time: Duration) -> RecordRates {
        RecordRates {
            records_in: per_second(traffic.records_in, time),
            bytes_in: per_second(traffic.bytes_in, time),
            records_out: per_second(traffic.records_out, time),
            bytes_out: per_second(traffic.bytes_out, time),
        }
    }

    fn add_weighted(&mut self, other: RecordRates, weight: f64) {
        self.records_in += other.records_in * weight;
        self.bytes_in += other.bytes_in * weight;
        self.records_out += other.records_out * weight;
        self.bytes_out += other.bytes_out * weight;
    }
}

impl AddAssign for RecordRates {
    fn add_assign(&mut self, other: RecordRates) {
        self.add_weighted(other, 1.0);
    }
}

impl Rates {
    pub(super) fn new(now: Duration) -> Rates {
        Rates { sampled: now, ..Rates::default() }
    }

    /// Takes the traffic since the last sample.
    pub(super) fn add_sample(&mut self, now: Duration, mut active: Vec<(TopicId, Traffic)>) {
        let time = now.saturating_sub(std::mem::replace(&mut self.sampled, now));
        let mut all = Traffic::default();
        for (topic, traffic) in &active {
            let total = self.totals.entry(*topic).or_default();
            *total = sum(*total, *traffic);
            all = sum(all, *traffic);
        }
        self.of_node.push_front(RecordRates::of(all, time));
        self.of_node.truncate(HISTORY_SAMPLES_MAX);

        active.sort_unstable_by_key(|(topic, _)| *topic);
        let sample = active.into_iter().map(|(topic, it)| (topic, RecordRates::of(it, time)));
        self.of_topics.push_front(sample.collect());
        let mut kept = 0;
        let fitting = self.of_topics.iter().take_while(|sample| {
            kept += sample.len();
            kept <= TOPIC_RATES_MAX
        });
        let samples = fitting.count().clamp(CURRENT_SAMPLES, HISTORY_SAMPLES_MAX);
        self.of_topics.truncate(samples);
    }

    pub(super) fn forget_deleted(&mut self, catalog: &Catalog) {
        let changes = catalog.changes();
        if std::mem::replace(&mut self.changes, changes) != changes {
            self.totals.retain(|topic, _| catalog.get_by_id(*topic).is_some());
        }
    }

    /// Since the node started.
    pub(crate) fn total(&self, topic: TopicId) -> Traffic {
        self.totals.get(&topic).copied().unwrap_or_default()
    }

    /// Whether the history of topics is shorter than the node's.
    pub(crate) fn is_cut(&self) -> bool {
        self.of_topics.len() < self.of_node.len()
    }

    /// The samples of a topic, or of all together. The newest first.
    pub(crate) fn history(&self, topic: Option<TopicId>) -> impl Iterator<Item = RecordRates> {
        (0..).map_while(move |age| {
            let Some(topic) = topic else { return self.of_node.get(age).copied() };
            let sample = self.of_topics.get(age)?;
            let found = sample.binary_search_by_key(&topic, |(id, _)| *id);
            Some(found.map(|at| sample[at].1).unwrap_or_default())
        })
    }

    /// The rate of a topic, or of all together.
    pub(crate) fn current(&self, topic: Option<TopicId>) -> RecordRates {
        let samples = self.of_node.len().min(CURRENT_SAMPLES);
        let mut mean = RecordRates::default();
        for rates in self.history(topic).take(samples) {
            mean.add_weighted(rates, 1.0 / samples as f64);
        }
        mean
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(number: u128) -> TopicId {
        TopicId::from_bytes(number.to_be_bytes())
    }

    fn sample(rates: &mut Rates, topics: u128, bytes_in: u64) {
        let active = (0..topics).map(|it| (topic(it), Traffic { bytes_in, ..Traffic::default() }));
        rates.add_sample(rates.sampled + Duration::from_secs(5), active.collect());
    }

    #[test]
    fn rates_follow_the_last_samples_and_the_history_is_bounded() {
        let mut rates = Rates::new(Duration::ZERO);
        for (topics, bytes, expected) in [(2, 50, 10.0), (2, 150, 20.0), (1, 5, 15.0), (0, 0, 0.0)]
        {
            sample(&mut rates, topics, bytes);
            assert_eq!(rates.current(Some(topic(1))).bytes_in, expected);
        }
        assert_eq!(rates.total(topic(1)).bytes_in, 200);
        assert_eq!(
            Vec::from_iter(rates.history(None).map(|it| it.bytes_in)),
            [0.0, 1.0, 60.0, 20.0]
        );

        (0..200).for_each(|_| sample(&mut rates, 2_000, 1));
        assert_eq!(rates.history(None).count(), HISTORY_SAMPLES_MAX);
        assert_eq!(rates.history(Some(topic(1))).count(), TOPIC_RATES_MAX / 2_000);
        assert!(rates.is_cut());
    }
}

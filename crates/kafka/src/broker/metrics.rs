//! The metrics of a broker: how long requests take, and how far consumer groups are behind.

use std::array::from_fn;
use std::time::Duration;

use thetis_types::measure::{Figure, Latency, Samples};

use super::Broker;
use crate::wire::ApiKey;

/// How long requests took, by API.
#[derive(Debug)]
pub(crate) struct RequestTimes([Latency; ApiKey::ALL.len()]);

impl Default for RequestTimes {
    fn default() -> RequestTimes {
        RequestTimes(from_fn(|_| Latency::default()))
    }
}

impl RequestTimes {
    /// One more request was answered.
    pub(crate) fn record(&self, api: ApiKey, time: Duration) {
        // The list is in the order of the numbers.
        if let Ok(at) = ApiKey::ALL.binary_search_by_key(&api.key(), |api| api.key()) {
            self.0[at].record(time);
        }
    }
}

/// How far a consumer group is behind in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLag {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Records between its committed offset and the end.
    pub records: u64,
}

impl Broker {
    /// Adds how long requests took.
    pub fn measure(&self, samples: &mut Samples) {
        for (api, times) in ApiKey::ALL.iter().zip(&self.request_times.0) {
            let times = times.snapshot();
            // Nobody uses all APIs, and each has many series.
            if times.buckets.iter().any(|count| *count > 0) {
                let help = "Time from the arrival of a Kafka request until its response is ready, \
                            including time spent waiting for new records or for other members";
                let labels = [("api", api.name())];
                samples.add("kafka_request_seconds", help, &labels, Figure::Latency(times));
            }
        }
    }

    /// How far groups are behind wherever they have committed an offset: at most `max` partitions, and how many
    /// more there are.
    #[must_use]
    pub fn group_lags(&self, max: usize) -> (Vec<GroupLag>, usize) {
        let (mut lags, mut more) = (Vec::new(), 0);
        self.groups.each_committed(|group, topic, partition, offset| {
            if lags.len() == max {
                more += 1;
                return;
            }
            let found = self.catalog.get(topic);
            let Some(stream) = found.as_ref().and_then(|topic| topic.partition(partition)) else {
                // Deleted a moment ago, and its offsets are about to go; or only another node knows its end.
                return;
            };
            lags.push(GroupLag {
                group: group.to_owned(),
                topic: topic.to_owned(),
                partition: u32::try_from(partition).unwrap_or_default(),
                records: stream
                    .committed_end()
                    .0
                    .saturating_sub(u64::try_from(offset).unwrap_or(0)),
            });
        });
        (lags, more)
    }
}

//! The metrics of a broker: how long requests take, open transactions, and bytes by rack.

use std::array::from_fn;
use std::time::Duration;

use thetis_report::{OpenTransactions, WriterProtocol};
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

impl Broker {
    /// Adds how long requests took, the open transactions, and the bytes of clients by rack.
    pub fn measure(&self, samples: &mut Samples) {
        self.zones.measure(samples);
        let help = "Fetch sessions of Kafka consumers, also those whose clients have left";
        samples.gauge("kafka_fetch_sessions", help, self.fetcher.session_count() as u64);
        let now_ms = self.catalog.environment().clock.wall_ms();
        let mut open = OpenTransactions::default();
        self.transactions.each_open(|_, it| open.add(now_ms - it.started_ms));
        open.measure(WriterProtocol::Kafka, samples);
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
}

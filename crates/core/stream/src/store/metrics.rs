//! The metrics of a store. This module names them; other modules count.

use std::sync::atomic::Ordering;

use thetis_types::measure::Samples;

use super::Store;
use crate::materialize::Lag;

impl Store {
    /// Adds the metrics of the stream core and its engines. Visits all streams.
    pub fn measure(&self, into: &mut Samples) {
        into.gauge("streams", "Streams that are not deleted", self.len() as u64);
        let in_flight = self.shared.in_flight_bytes.load(Ordering::Relaxed);
        into.gauge("append_in_flight_bytes", "Bytes that wait for a WAL", in_flight);
        {
            let streams = self.streams.read();
            let committed = streams.values().map(|stream| stream.head().version.0).sum();
            self.shared.outcomes.measure(committed, into);
        }
        self.measure_lag(into);
        self.shared.engines.all().for_each(|(_, engine)| engine.measure(into));
    }

    fn measure_lag(&self, into: &mut Samples) {
        if self.shared.engines.objects.is_none() {
            return;
        }
        let (mut highest, mut records, mut bytes) = (Lag::default(), 0, 0);
        for lag in self.streams.read().values().filter_map(|it| it.uploads().lag()) {
            highest.records = highest.records.max(lag.records);
            highest.bytes = highest.bytes.max(lag.bytes);
            highest.age = highest.age.max(lag.age);
            records += lag.records;
            bytes += lag.bytes;
        }
        measure_lag_records(records, into);
        into.gauge("materialize_lag_bytes", "Committed bytes that are not in objects yet", bytes);
        let help = "Largest number of records of one stream that are not in objects yet";
        into.gauge("materialize_lag_highest_records", help, highest.records);
        let help = "Largest number of bytes of one stream that are not in objects yet";
        into.gauge("materialize_lag_highest_bytes", help, highest.bytes);
        let help = "Time since the oldest record that is not in objects was committed";
        into.gauge("materialize_lag_highest_seconds", help, highest.age.as_secs());
    }
}

/// Adds the metric that operators watch before they copy a bucket.
pub fn measure_lag_records(records: u64, into: &mut Samples) {
    let help = "Committed records that are not in objects yet, plus 1 for each shard that no node has open";
    into.gauge("materialize_lag_records", help, records);
}

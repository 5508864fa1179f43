//! A histogram of latencies with three significant digits, so that its size does not grow with the length of a test.

use std::collections::BTreeMap;
use std::time::Duration;

/// Numbers of records by their latency in microseconds, rounded up.
#[derive(Default)]
pub(super) struct Latencies(BTreeMap<u64, u64>);

impl Latencies {
    pub(super) fn add(&mut self, latency: Duration, records: u64) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(1);
        let step = 10_u64.pow(micros.ilog10().saturating_sub(2));
        *self.0.entry(micros.div_ceil(step).saturating_mul(step)).or_default() += records;
    }

    /// The milliseconds that so many thousandths of the records did not exceed; 0 without records.
    pub(super) fn ms_at(&self, thousandths: u64) -> f64 {
        let rank = (self.0.values().sum::<u64>() * thousandths).div_ceil(1_000);
        let mut seen = 0;
        let found = self.0.iter().find(|(_, records)| {
            seen += **records;
            seen >= rank
        });
        found.map_or(0.0, |(micros, _)| *micros as f64 / 1_000.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_count_records_and_round_up() {
        let mut latencies = Latencies::default();
        for (micros, records) in [(500, 990), (12_345, 9), (2_000_000, 1)] {
            latencies.add(Duration::from_micros(micros), records);
        }
        assert_eq!(
            [990, 991, 999, 1_000].map(|it| latencies.ms_at(it)),
            [0.5, 12.4, 12.4, 2_000.0]
        );
    }
}

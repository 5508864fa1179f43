//! How far consumer groups are behind: the one metric with labels that users chose, which is why its series are
//! limited.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

/// Partitions of groups whose lag the metrics show.
pub const LAG_SERIES_MAX: usize = 10_000;

/// How far a group is behind in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lag {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Records between its committed offset and the end.
    pub records: u64,
}

/// The lag of all groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lags {
    /// At most [`LAG_SERIES_MAX`].
    pub shown: Vec<Lag>,
    /// Partitions of groups that were left out because there are more.
    pub omitted: usize,
    /// The same for subscriptions.
    pub backlogs: super::backlog::Backlogs,
}

impl Collector for Lags {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        if !self.shown.is_empty() {
            let help = "Records between the committed offset of a consumer group and the end";
            let kind = MetricType::Gauge;
            let mut family = encoder.encode_descriptor("consumer_lag_records", help, None, kind)?;
            for Lag { group, topic, partition, records } in &self.shown {
                let partition = partition.to_string();
                let labels = [("group", group), ("topic", topic), ("partition", &partition)];
                family.encode_family(&labels)?.encode_gauge(records)?;
            }
        }
        let help = "Partitions of consumer groups whose lag is unknown now, or not shown because there are too many";
        let mut omitted =
            encoder.encode_descriptor("consumer_lag_omitted", help, None, MetricType::Gauge)?;
        omitted.encode_gauge(&(self.omitted as u64))?;
        self.backlogs.encode(encoder)
    }
}

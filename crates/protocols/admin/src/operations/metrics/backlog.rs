//! The backlog of Pulsar's subscriptions. Users choose the labels, so the series are limited.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use thetis_types::ColdSort;

use super::lag::LAG_SERIES_MAX;

/// The unacknowledged messages in the partitions of one node, by topic and subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlogs(pub BTreeMap<(String, String), u64>);

impl Collector for Backlogs {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let mut largest = Vec::from_iter(&self.0);
        largest.cold_sort_by_key(|(_, records)| Reverse(**records));
        largest.truncate(LAG_SERIES_MAX);
        if !largest.is_empty() {
            let help =
                "Unacknowledged messages of a subscription in the partitions that the node leads";
            let mut family = encoder.encode_descriptor(
                "subscription_backlog_records",
                help,
                None,
                MetricType::Gauge,
            )?;
            for &((topic, subscription), records) in &largest {
                let labels = [("topic", topic), ("subscription", subscription)];
                family.encode_family(&labels)?.encode_gauge(records)?;
            }
        }
        let help = "Subscriptions whose backlog is not shown because too many have a larger one";
        let mut omitted = encoder.encode_descriptor(
            "subscription_backlog_omitted",
            help,
            None,
            MetricType::Gauge,
        )?;
        omitted.encode_gauge(&((self.0.len() - largest.len()) as u64))
    }
}

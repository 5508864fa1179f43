//! How far consumer groups and Pulsar's subscriptions are behind. Users choose the labels, so the series are limited.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use thetis_types::ColdSort;

use super::usage::Usage;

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
    /// The unacknowledged messages in the partitions of one node, by topic and subscription.
    pub backlogs: BTreeMap<(String, String), u64>,
}

impl Lags {
    pub(super) fn add_to(&self, usage: &mut Usage) {
        for Lag { group, topic, partition, records } in &self.shown {
            let help = "Records between the committed offset of a consumer group and the end";
            let partition = partition.to_string();
            let labels = [("group", &group[..]), ("topic", topic), ("partition", &partition)];
            usage.gauge("consumer_lag_records", help, &labels, *records);
        }
        let help = "Partitions of consumer groups whose lag is unknown now, or not shown because there are too many";
        usage.gauge("consumer_lag_omitted", help, &[], self.omitted as u64);

        let mut largest = Vec::from_iter(&self.backlogs);
        largest.cold_sort_by_key(|(_, records)| Reverse(**records));
        largest.truncate(LAG_SERIES_MAX);
        for &((topic, subscription), records) in &largest {
            let help =
                "Unacknowledged messages of a subscription in the partitions that the node leads";
            let labels = [("topic", &topic[..]), ("subscription", subscription)];
            usage.gauge("subscription_backlog_records", help, &labels, *records);
        }
        let help = "Subscriptions whose backlog is not shown because too many have a larger one";
        let omitted = self.backlogs.len() - largest.len();
        usage.gauge("subscription_backlog_omitted", help, &[], omitted as u64);
    }
}

//! Maintenance at intervals: forgets partitions and transactions that are gone, keeps the logs of cursors short, limits
//! backlogs, and deletes what has expired. The catalog trims.

use std::sync::Arc;

use thetis_catalog::{Partition as Place, Topic};
use thetis_cursor::RANGES_MAX;
use thetis_types::measure::Samples;

use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::policies::{Kind, Policies, merged};
use crate::transactions::Part;
use crate::{backlog, expiry};

impl Front {
    /// Does all of it. Blocks: it is for tokio's blocking threads.
    pub fn keep_up(self: &Arc<Self>) {
        self.let_go();
        self.forget_former_parts();
        self.trim_non_persistent();
        if let Err(refused) = self.apply_policies() {
            tracing::warn!(why = refused.message, "backlogs are not limited for now");
        }
        if let Err(refused) = self.transactions.sweep(|part| self.place_of_part(part)) {
            tracing::warn!(why = refused.message, "aborted transactions are kept for now");
        }
        let cursors: Vec<_> = self.cursors.lock().values().cloned().collect();
        for cursors in cursors {
            if let Err(error) = cursors.shorten() {
                tracing::warn!(%error, "the log of cursors was not shortened");
            }
        }
    }

    /// Where the partition is that a part of a transaction names.
    fn place_of_part(&self, part: &Part) -> Result<Option<Place>, Refused> {
        let Some(name) = TopicName::parse(&part.topic) else { return Ok(None) };
        match self.place_of(&name)? {
            // The topic that is known here may be a predecessor of the transaction's.
            Some(place) if place.id().0 != part.stream => {
                self.refresh(&name)?;
                self.place_of(&name)
            }
            place => Ok(place),
        }
    }

    /// Adds how near subscriptions are to their limit of ranges.
    pub fn measure_cursors(&self, samples: &mut Samples) {
        let mut all: Vec<_> = self.cursors.lock().values().cloned().collect();
        all.retain(|it| {
            self.catalog.stream(it.log().id()).is_some_and(|log| log.is_same(it.log()))
        });
        let most = all.iter().map(|cursors| cursors.most_ranges()).max().unwrap_or(0);
        let help = "Separate ranges of acknowledged messages in the subscription that has most";
        samples.gauge("subscription_ranges", help, most as u64);
        let help = "Ranges at which a subscription gets no new messages";
        samples.gauge("subscription_ranges_max", help, RANGES_MAX as u64);
    }

    fn apply_policies(self: &Arc<Self>) -> Result<(), Refused> {
        let mut of_topics = self.all_policies(Kind::Topic)?;
        let of_namespaces = self.all_policies(Kind::Namespace)?;
        let configuration = self.configuration()?;
        for topic in self.catalog.list().iter().filter(|topic| Front::serves(topic)) {
            let Some(name) = TopicName::of_stored(&topic.name) else { continue };
            let policies = merged(
                of_topics.remove(&name.to_string()),
                of_namespaces.get(&name.namespace).cloned(),
            );
            let applied = self.apply(topic, &name, &policies);
            let expired = self.expire_topic(topic, &name, &policies, &configuration);
            if let Err(refused) = applied.and(expired) {
                tracing::warn!(
                    topic = topic.name,
                    why = refused.message,
                    "policies were not applied"
                );
            }
        }
        Ok(())
    }

    fn apply(
        self: &Arc<Self>,
        topic: &Topic,
        name: &TopicName,
        policies: &Policies,
    ) -> Result<(), Refused> {
        let expires = expiry::subscription_ms(policies).is_some();
        if !backlog::is_limited(policies) && !expires {
            return Ok(());
        }
        for (index, place) in (0..).zip(&topic.partitions) {
            let stream = place.here().filter(|it| expires || it.trim_offset() < it.committed_end());
            let Some(stream) = stream else { continue };
            if self.cursors_of(stream)?.needed_from(stream.part()).is_none() {
                continue;
            }
            let name = match Front::partition_count(topic) {
                0 => name.clone(),
                _ => name.with_partition(index),
            };
            let partition = self.partition(&name, false)?;
            // Otherwise a topic hides the partition, and has policies of its own.
            if partition.topic == topic.name {
                self.expire_subscriptions(&partition, policies)?;
                backlog::enforce(self, &partition, policies)?;
            }
        }
        Ok(())
    }
}

//! The state of a partition as the writers of other protocols meet it: an exclusive producer, a backlog over its quota, and
//! termination. The catalog asks it for them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_catalog::{Closed, Gate};
use thetis_stream::Lifecycle;
use tokio::task::block_in_place;

use super::Partition;
use crate::backlog;
use crate::error::Refused;
use crate::policies::Policies;

/// How long [`Partition::without_writers`] keeps writers out: longer than any act waits for metadata.
const WITHOUT_WRITERS_MAX: Duration = Duration::from_secs(600);

impl Gate for Partition {
    fn closed(&self) -> Option<Closed> {
        if let Some(producer) = self.producers.lock().exclusive() {
            return Some(Closed::Exclusive { producer: producer.name.clone() });
        }
        if !self.was_over_quota.load(Ordering::Relaxed) {
            return None;
        }
        // Consumers may have caught up, or the quota may be gone.
        let policies = self.context.policies.applied(&self.name);
        if let Ok(None) = policies.and_then(|policies| self.over_quota(&policies)) {
            self.was_over_quota.store(false, Ordering::Relaxed);
            return None;
        }
        Some(Closed::OverQuota)
    }
}

impl Partition {
    /// Has the writers of other protocols ask this partition from now on.
    pub(super) fn set_gate(self: &Arc<Self>) {
        let admission = &self.context.topics.catalog.admission;
        admission.set_gate(self.stream.id(), Arc::<Partition>::downgrade(self));
    }

    /// Refuses `act` if a link writes its topic.
    pub(crate) fn check_not_copy(&self, act: &str) -> Result<(), Refused> {
        let topic = self.context.topics.catalog.get(&self.topic);
        Ok(topic.map_or(Ok(()), |topic| topic.check_not_copy(act))?)
    }

    /// Why it takes no producers now, if a backlog quota says so.
    pub(crate) fn over_quota(&self, policies: &Policies) -> Result<Option<Refused>, Refused> {
        let Some(needed) = self.backlog_from() else { return Ok(None) };
        let error = backlog::refusal(&self.stream, needed, policies)?;
        Ok(error.map(|error| {
            Refused::new(error, format!("{} has its backlog quota exceeded", self.name))
        }))
    }

    /// Stops all writers until the backlog is within its quota.
    pub(crate) fn close_for_quota(self: &Arc<Self>) {
        self.was_over_quota.store(true, Ordering::Relaxed);
        self.set_gate();
        self.disconnect_producers();
    }

    /// Ends the partition for good. Blocks.
    pub(crate) fn terminate(&self) -> Result<(), Refused> {
        self.check_not_copy("terminated")?;
        // First without taking the partition from its writers.
        self.check_no_kafka_transaction()?;
        self.without_writers(|| {
            self.check_no_kafka_transaction()?;
            Ok(self.stream.seal()?)
        })?;
        self.disconnect_producers();
        Ok(())
    }

    /// Runs `act` when the appends in flight are committed. Later ones are told to try again meanwhile. Blocks.
    pub(crate) fn without_writers<T>(
        &self,
        act: impl FnOnce() -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        block_in_place(|| {
            let session = match self.stream.lifecycle() {
                Lifecycle::Active => Some(self.stream.sessions().acquire(WITHOUT_WRITERS_MAX)?),
                _ => None,
            };
            let done = act();
            if let Some(session) = session {
                // It fails only if the stream has ended or has another writer.
                let _ = self.stream.sessions().release(session);
            }
            done
        })
    }

    /// Its marker could never be written to a terminated partition, and readers would wait for it.
    fn check_no_kafka_transaction(&self) -> Result<(), Refused> {
        let end = self.stream.committed_end();
        let kafka = self.context.transactions.committed.kafka();
        let stable = block_in_place(|| kafka.stable_end(&self.stream))?;
        if stable >= end {
            return Ok(());
        }
        let message = format!(
            "{} was not terminated: a Kafka transaction is open from offset {}; try again when it has ended",
            self.name, stable.0
        );
        Err(Refused::not_allowed(message))
    }
}

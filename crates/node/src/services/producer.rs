//! Lets the HTTP API append through the Kafka broker, so that one piece of code applies a topic's rules to record batches.

use std::sync::Arc;
use std::time::Duration;

use thetis_admin::api::Error;
use thetis_admin::api::records::{PartitionBatch, Producer};
use thetis_kafka::{Broker, Unacknowledged};
use tokio::runtime::Handle;

pub(super) struct BrokerProducer(pub(super) Arc<Broker>);

impl Producer for BrokerProducer {
    fn produce(
        &self,
        topic: &str,
        batches: Vec<PartitionBatch>,
        wait_max: Duration,
    ) -> Option<Vec<Result<u64, Error>>> {
        let produced = tokio::time::timeout(wait_max, self.0.produce(topic, batches));
        let results = Handle::current().block_on(produced).ok()?;
        let error = |it: Unacknowledged| Error::new(it.kind, it.message).with_outcome(it.outcome);
        Some(results.into_iter().map(|it| it.map(|first| first.0).map_err(error)).collect())
    }
}

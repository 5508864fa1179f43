//! What a connection does for statistics and for limits on rates: it counts messages and subscribe requests, and makes producers wait.

use std::sync::Arc;
use std::time::Duration;

use thetis_net::told_to_stop;
use thetis_types::Entry;
use tokio::sync::watch;

use super::Session;
use crate::error::Refused;
use crate::limits::Subscriber;
use crate::partition::Partition;
use crate::rates::Amount;
use crate::reload;
use crate::wire::{Command, Nothing, Subscribe};

/// How often a client hears of the server while it has to wait. Its own pings are not read then.
const PING_EVERY: Duration = Duration::from_secs(5);

impl Session {
    pub(super) fn now(&self) -> Duration {
        self.front.catalog.environment().clock.monotonic()
    }

    fn publish_wait(&self, producer_id: u64) -> Option<Duration> {
        let throttle = &self.producers.get(&producer_id)?.partition.throttle;
        throttle.is_limited().then(|| throttle.publish_wait(self.now()))?
    }

    /// Waits until the limits allow a producer's next message; false if the server stops first. As in Pulsar, nothing else
    /// is read from the connection meanwhile.
    pub(super) async fn await_turn(
        &mut self,
        producer_id: u64,
        stop: &mut watch::Receiver<bool>,
    ) -> bool {
        let mut silent = Duration::ZERO;
        while let Some(wait) = self.publish_wait(producer_id) {
            self.submit_sends();
            tokio::select! {
                () = told_to_stop(stop) => return false,
                () = tokio::time::sleep(wait) => silent += wait,
            }
            if silent >= PING_EVERY {
                silent = Duration::ZERO;
                self.outbox.send(&Command::Ping(Nothing {}));
            }
        }
        true
    }

    pub(super) fn count_published(&self, producer_id: u64, entry: &Entry) {
        let Some(writer) = self.producers.get(&producer_id) else { return };
        let (amount, now) =
            (Amount::new(entry.record_count.into(), entry.payload.len()), self.now());
        writer.traffic.lock().add(amount, now);
        writer.partition.throttle.count_published(amount, now);
    }

    /// Reads the limits of a partition, and refuses a consumer that subscribes too often. Blocks.
    pub(super) fn count_subscribe(
        &self,
        partition: &Arc<Partition>,
        subscribe: &Subscribe,
    ) -> Result<(), Refused> {
        reload::load_limits(&self.front, std::slice::from_ref(partition))?;
        let name = subscribe.consumer_name().to_owned();
        let who = Subscriber { host: self.host.clone(), name, id: subscribe.consumer_id };
        partition.throttle.count_subscribe(who, self.now())
    }
}

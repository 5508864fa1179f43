//! The facts about producers and their transactions, in the same form for Kafka and Pulsar.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_types::measure::{Figure, Samples};
use thetis_types::named_enum;

named_enum! {
    /// A protocol that has producers and transactions.
    #[derive(
        Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
    )]
    #[serde(rename_all = "snake_case")]
    pub enum WriterProtocol {
        /// Kafka.
        Kafka = "kafka",
        /// Pulsar.
        Pulsar = "pulsar",
    }
    /// Its name in the API.
    pub fn name;
}

/// An idempotent Kafka producer that a partition remembers, or a Pulsar producer that is connected to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Producer {
    /// Its protocol.
    pub protocol: WriterProtocol,
    /// Kafka's producer id, or Pulsar's producer name.
    pub id: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Kafka only: the producer epoch.
    pub epoch: Option<i16>,
    /// Kafka only: the sequence number of its last record.
    pub last_sequence: Option<i32>,
    /// Kafka only: when it last wrote, or when the leader replayed that write.
    pub last_write_ms: Option<i64>,
    /// Kafka only: the first offset of its open transaction.
    pub transaction_offset: Option<u64>,
    /// Pulsar only: where it connects from.
    pub host: Option<String>,
    /// Pulsar only: when it connected.
    pub connected_ms: Option<i64>,
}

named_enum! {
    /// The state of a transaction.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "snake_case")]
    pub enum TransactionState {
        /// Its producer has not ended it.
        Open = "open",
        /// It is committed, and some partitions lack the marker.
        Committing = "committing",
        /// It is aborted, and some partitions lack the marker.
        Aborting = "aborting",
        /// It is open in a partition, and no coordinator knows it. It never times out.
        Orphaned = "orphaned",
    }
    /// Its name in the API.
    pub fn name;
}

/// A transaction that has not ended.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Transaction {
    /// Its protocol.
    pub protocol: WriterProtocol,
    /// Kafka's `transactional.id`, the lower half of Pulsar's transaction id, or `producer-ID` if it is orphaned.
    pub id: String,
    /// Its state.
    pub state: TransactionState,
    /// Kafka's producer id, or the principal that began a Pulsar transaction.
    pub owner: Option<String>,
    /// When it began; if it is orphaned, when its producer last wrote.
    pub started_ms: i64,
    /// The age at which the server aborts it.
    pub timeout_ms: Option<u64>,
    /// Where it writes or acknowledges.
    pub partitions: Vec<TransactionPartition>,
}

/// A partition in a transaction.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TransactionPartition {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The subscription in which it acknowledges; null if it writes.
    pub subscription: Option<String>,
    /// It has no record below this offset. Null if none is known.
    pub first_offset: Option<u64>,
}

/// The open transactions of one protocol on one node, for the metrics.
#[derive(Default)]
pub struct OpenTransactions {
    count: u32,
    oldest_ms: u64,
}

impl OpenTransactions {
    /// Counts one of this age.
    pub fn add(&mut self, age_ms: i64) {
        self.count = self.count.saturating_add(1);
        self.oldest_ms = self.oldest_ms.max(u64::try_from(age_ms).unwrap_or(0));
    }

    /// Adds their number and the age of the oldest.
    pub fn measure(&self, protocol: WriterProtocol, samples: &mut Samples) {
        let labels = [("protocol", protocol.name())];
        let help = "Transactions that have not ended; Pulsar's as of the last round of maintenance";
        samples.add("transactions_open", help, &labels, Figure::Gauge(self.count.into()));
        let help = "Age of the oldest transaction that has not ended; 0 if there is none";
        let age = Figure::Gauge(Duration::from_millis(self.oldest_ms).as_secs_f64());
        samples.add("transaction_oldest_age_seconds", help, &labels, age);
    }
}

//! What goes into the transaction coordinator and what comes out of it: plain values.

use std::collections::{BTreeMap, BTreeSet};

use super::Transaction;
use crate::partition::Producer;
use crate::wire::ErrorCode;

/// Topics with some of their partitions.
pub type Partitions = BTreeMap<String, BTreeSet<i32>>;

/// What can be asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Become the one producer of a transactional id.
    Begin {
        /// The transactional id.
        id: String,
        /// Milliseconds that each of its transactions may take.
        timeout_ms: i32,
        /// Who it was until now, as far as it knows.
        known: Option<Producer>,
        /// A producer id that nobody had, should one be needed.
        unused: i64,
    },
    /// Take partitions into the transaction, which begins with the first.
    Add {
        /// The transactional id.
        id: String,
        /// Who asks.
        producer: Producer,
        /// The partitions.
        partitions: Partitions,
    },
    /// Say whether a partition is in the transaction.
    Verify {
        /// The transactional id.
        id: String,
        /// Who writes.
        producer: Producer,
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
    },
    /// Commit or abort.
    End {
        /// The transactional id.
        id: String,
        /// Who asks.
        producer: Producer,
        /// Whether to commit.
        commits: bool,
        /// Give the producer its next epoch with the response (KIP-890), or this id, which nobody had, if there is none.
        unused: Option<i64>,
    },
    /// Abort a transaction for an operator, as its timeout would.
    Abort {
        /// The transactional id.
        id: String,
        /// When the transaction began. A later one is left alone.
        started_ms: i64,
    },
    /// All markers that [`Markers`] asked for are written.
    Marked {
        /// The transactional id.
        id: String,
    },
    /// Show one transactional id.
    Describe {
        /// The transactional id.
        id: String,
    },
    /// Show all.
    List,
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// To [`Request::Begin`], and to [`Request::End`] if it gives the next epoch.
    Producer(Result<Producer, ErrorCode>),
    /// To most others.
    Done(ErrorCode),
    /// To [`Request::Describe`] and [`Request::List`]: ids and what the log says of them.
    Transactions(Vec<(String, Transaction)>),
}

/// The end of a transaction, to be written into its partitions until each has it. [`Request::Marked`] tells that it is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Markers {
    /// The transactional id.
    pub id: String,
    /// Whose transaction it is.
    pub producer: Producer,
    /// Whether it was committed.
    pub commits: bool,
    /// Where.
    pub partitions: Partitions,
}

//! What the protocol servers tell operators about readers, producers and transactions, and what operators may change in them.
//! Each server is a [`Source`] of plain facts. The admin API joins those of all nodes, and decides what is stuck.
//!
//! The values travel between nodes as JSON, so fields are only added.

pub mod links;
mod readers;
mod spaces;
mod tables;
mod writers;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thetis_access::Attempt;
use thetis_stream::Stream;
use thetis_types::{Offset, OffsetRange};

pub use readers::{Obstacle, Position, Reader, ReaderKind, ReaderMember, StuckReason, some_of};
pub use spaces::{SpacePolicies, Spaces};
pub use tables::{
    Dropped, Dropping, TableContents, TableFault, TablePartition, TableStatus, Tables,
};
pub use writers::{
    OpenTransactions, Producer, Transaction, TransactionPartition, TransactionState, WriterProtocol,
};

/// What a report is to contain.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Query {
    /// Readers of these kinds.
    pub kinds: Vec<ReaderKind>,
    /// Only the readers of this name.
    pub name: Option<String>,
    /// Only the readers and producers of this topic.
    pub topic: Option<String>,
    /// All open transactions, and the Kafka producers that have one.
    pub transactions: bool,
    /// All producers.
    pub producers: bool,
    /// Only the readers of these names, by their topic. Groups are under the empty name. Earlier releases report all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<BTreeMap<String, BTreeSet<String>>>,
}

/// Is shown the kind and the name of a reader, and its topic unless it is a group.
pub type Namer<'a> = &'a mut dyn FnMut(ReaderKind, &str, Option<&str>);

impl Query {
    /// Whether it asks for the reader of this kind and name.
    #[must_use]
    pub fn wants(&self, kind: ReaderKind, name: &str) -> bool {
        self.kinds.contains(&kind) && self.name.as_deref().is_none_or(|it| it == name)
    }
}

/// The response to a [`Query`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// A subscription is listed once for each partition.
    pub readers: Vec<Reader>,
    /// Those that have not ended.
    pub transactions: Vec<Transaction>,
    /// A producer is listed once for each partition.
    pub producers: Vec<Producer>,
}

/// A partition: the name of its topic, and its index.
pub type PartitionName = (String, u32);

/// What an operator changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Moves a reader.
    Reset {
        /// Its kind.
        kind: ReaderKind,
        /// Its name.
        name: String,
        /// The offset that it is to read next in each partition.
        offsets: Vec<(PartitionName, u64)>,
    },
    /// Deletes a reader.
    Delete {
        /// Its kind.
        kind: ReaderKind,
        /// Its name.
        name: String,
        /// Its positions; `None` for a group as a whole.
        partitions: Option<Vec<PartitionName>>,
    },
    /// Aborts a transaction.
    Abort {
        /// Whose it is.
        protocol: WriterProtocol,
        /// Its id.
        id: String,
        /// Tells it from a later transaction of the same id.
        started_ms: i64,
    },
    /// Aborts, in one partition, a Kafka transaction that no coordinator knows.
    AbortOrphan(Producer),
}

/// Why a source has not done what it was asked. The text is for the operator.
#[derive(Clone, Debug)]
pub enum Failure {
    /// There is no such thing.
    NotFound(String),
    /// A value is not allowed.
    Invalid(String),
    /// Its state does not allow it.
    Conflict(String),
    /// The user lacks a right.
    Denied(String),
    /// Nothing was changed, and a retry may succeed.
    Unavailable(String),
    /// The change may or may not have happened.
    Unknown(String),
}

impl Failure {
    /// [`Failure::Unavailable`] for this reason.
    pub fn unavailable(why: impl std::fmt::Display) -> Failure {
        Failure::Unavailable(why.to_string())
    }

    /// [`Failure::Unknown`] for this reason.
    pub fn unknown(why: impl std::fmt::Display) -> Failure {
        Failure::Unknown(why.to_string())
    }
}

/// A protocol server, as operators see it. Every method may block.
pub trait Source: Send + Sync {
    /// Adds what this node leads or coordinates. The caller confirms afterwards that it still does.
    ///
    /// # Errors
    /// Some of it cannot be loaded.
    fn report_local(&self, _query: &Query, _into: &mut Report) -> Result<(), Failure> {
        Ok(())
    }

    /// Names each reader that [`Source::report_local`] would add for all kinds, at least once. Far quicker than that.
    ///
    /// # Errors
    /// As there.
    fn name_local(&self, _show: Namer<'_>) -> Result<(), Failure> {
        Ok(())
    }

    /// Adds what metadata has, which is the same on all nodes.
    ///
    /// # Errors
    /// Metadata failed.
    fn report_stored(&self, _query: &Query, _into: &mut Report) -> Result<(), Failure> {
        Ok(())
    }

    /// Checks what the protocol demands, besides ACLs, of a user who changes a reader.
    ///
    /// # Errors
    /// The user may not.
    fn authorize(&self, _attempt: Attempt<'_>, _topic: &str, _name: &str) -> Result<(), Failure> {
        Ok(())
    }

    /// Where a reader of this protocol goes on if it seeks to a time; `None` for the end.
    ///
    /// # Errors
    /// The stream cannot be read.
    fn offset_at(&self, stream: &Stream, time_ms: i64) -> Result<Option<Offset>, Failure> {
        stream.times().first_at_time(time_ms).map_err(Failure::unavailable)
    }

    /// How many of `offsets` the reader of this name has not finished, in a stream that this node leads. All of them, unless the
    /// protocol knows of gaps.
    fn unfinished(&self, _stream: &Stream, _name: &str, offsets: OffsetRange) -> u64 {
        offsets.count()
    }

    /// Makes a change, durably, to something that this node leads or coordinates.
    ///
    /// # Errors
    /// It was refused, or has failed.
    fn change(&self, change: Change) -> Result<(), Failure>;
}

//! Tells the filter of transactions (`thetis_committed`) what this node's partitions know of theirs.

use std::sync::{Arc, Weak};

use thetis_committed::kafka::Transactions;
use thetis_committed::{Committed, CommittedError};
use thetis_stream::Stream;
use thetis_types::{Offset, OffsetRange};

use crate::broker::Broker;
use crate::isolation::Aborted;
use crate::partition::{Partition, Refused};

/// Weak, because the broker owns the filter.
pub(crate) struct Live(pub(crate) Weak<Broker>);

impl Live {
    fn ask<T>(
        &self,
        stream: &Stream,
        ask: impl FnOnce(&Partition) -> Result<T, Refused>,
    ) -> Result<T, CommittedError> {
        let broker =
            self.0.upgrade().ok_or_else(|| CommittedError::Unknown("the node stops".into()))?;
        ask(&broker.partition(stream)).map_err(|error| CommittedError::Unknown(error.to_string()))
    }
}

impl Transactions for Live {
    fn stable_end(&self, stream: &Stream) -> Result<Offset, CommittedError> {
        self.ask(stream, Partition::stable_end)
    }

    fn aborted_in(
        &self,
        stream: &Stream,
        range: OffsetRange,
    ) -> Result<Vec<Aborted>, CommittedError> {
        self.ask(stream, |partition| partition.aborted_in(range.start, range.end))
    }
}

impl Broker {
    /// The node's filter of transactions, for its other protocols.
    #[must_use]
    pub fn committed(&self) -> &Arc<Committed> {
        &self.committed
    }
}

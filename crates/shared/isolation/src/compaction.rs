//! What compaction asks about transactions. Unlike a reader it gets the entries as they are stored.

use thetis_stream::Stream;
use thetis_types::StoredEntry;

use crate::{Committed, CommittedError, State, kafka, pulsar};

impl Committed {
    /// For each of `entries`, which lie below the stable end, whether it has records of an aborted transaction.
    ///
    /// # Errors
    /// The state of a transaction is not known, or one is open.
    pub fn aborted_among(
        &self,
        stream: &Stream,
        entries: &[StoredEntry],
    ) -> Result<Vec<bool>, CommittedError> {
        let kafka = kafka::Outcomes::of(self.kafka(), stream, entries)?;
        let is_aborted = |entry: &StoredEntry| {
            let state = match pulsar::transaction_of(entry) {
                Some(id) => Some(self.pulsar.state(id)?),
                None => kafka.as_ref().and_then(|outcomes| outcomes.state(entry)),
            };
            match state {
                None => Ok(false),
                Some(State::Aborted) => Ok(true),
                // If it was trimmed since it was read, its abort may be forgotten.
                Some(State::Committed) => Ok(entry.range().end <= stream.trim_offset()),
                Some(State::Open) => {
                    let why = format!("the transaction at {} is open", entry.base_offset);
                    Err(CommittedError::Unknown(why))
                }
            }
        };
        entries.iter().map(is_aborted).collect()
    }
}

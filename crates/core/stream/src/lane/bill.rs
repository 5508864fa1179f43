//! The cost of one stream, summed over its logs. This module adds what the engines cannot know:
//! whether a log was written to objects directly or copied there. It has no prices.

use thetis_wal::{Bill, Purpose};

use super::Stream;
use crate::error::StreamError;

impl Stream {
    /// The stream's usage of the object store. Writes for journal segments are counted as copying.
    ///
    /// # Errors
    /// The metadata store did not respond.
    pub fn bill(&self) -> Result<Bill, StreamError> {
        let (stream, shared) = (self.lane.id, &self.lane.shared);
        let mut total = Bill::default();
        for segment in shared.record(stream)?.0.chain(stream) {
            for (_, engine) in shared.engines.all() {
                let mut bill = engine.bill(segment.log)?;
                for spending in bill.spending.iter_mut().filter(|_| segment.home.is_journal()) {
                    if spending.purpose == Purpose::Wal {
                        spending.purpose = Purpose::Materialise;
                    }
                }
                total.add(bill);
            }
        }
        Ok(total)
    }
}

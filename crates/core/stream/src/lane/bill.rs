//! What one stream costs, put together from its logs. Owns what the engines cannot know: whether a log in
//! objects was written there first or copied. Prices are nobody's here.

use thetis_wal::{Bill, Purpose};

use super::Stream;
use crate::error::StreamError;

impl Stream {
    /// What the stream costs in the object store. What its journal segments wrote there are copies.
    ///
    /// # Errors
    /// Metadata did not answer.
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

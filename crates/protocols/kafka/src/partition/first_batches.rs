//! Keeps the batches of a producer in order while a partition has stored none of them. Pure.
//!
//! A producer that a partition does not know may begin with any sequence number, because it may have been forgotten. So
//! this could happen:
//!
//! 1. A producer has two batches in flight. The first is refused for the moment, or was sent to a leader that is lost.
//! 2. The second is stored.
//! 3. The first comes again, and is out of order for ever.
//!
//! So the partition remembers the lowest sequence number that it has seen, and stores no higher one first. In a cluster it
//! may not have seen the first batch at all. There it refuses a number above 0 once: producers retry in order, so a batch
//! that comes again has no predecessor in flight.

use std::collections::BTreeMap;

use thetis_types::planted;

use super::Refused;
use super::producers::{BatchFacts, Refusal};

/// Producers that are remembered. The one with the lowest id makes room for a new one.
const PRODUCERS_MAX: usize = 1_000;

/// The lowest batch of each producer of which none is stored, by producer id and epoch.
#[derive(Debug, Default)]
pub(super) struct FirstBatches(BTreeMap<(i64, i16), Lowest>);

#[derive(Debug)]
struct Lowest {
    sequence: i32,
    was_refused: bool,
}

impl FirstBatches {
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Takes note of a batch that may be refused elsewhere.
    pub(super) fn see(&mut self, batch: &BatchFacts) {
        self.lowest(batch);
    }

    /// Whether a batch may be the first that is stored of its producer.
    pub(super) fn check(
        &mut self,
        batch: &BatchFacts,
        leader_can_change: bool,
    ) -> Result<(), Refused> {
        let lowest = self.lowest(batch);
        if batch.base_sequence > lowest.sequence
            && !planted("producers: any batch may be the first")
        {
            return Err(Refusal::OutOfOrderSequenceNumber.into());
        }
        if leader_can_change && batch.base_sequence > 0 && !lowest.was_refused {
            lowest.was_refused = true;
            return Err(Refused::MayHavePredecessor);
        }
        Ok(())
    }

    /// The partition knows the batch's producer from now on.
    pub(super) fn forget(&mut self, batch: &BatchFacts) {
        self.0.remove(&(batch.producer_id, batch.producer_epoch));
    }

    fn lowest(&mut self, batch: &BatchFacts) -> &mut Lowest {
        let producer = (batch.producer_id, batch.producer_epoch);
        if self.0.len() >= PRODUCERS_MAX && !self.0.contains_key(&producer) {
            self.0.pop_first();
        }
        let this = || Lowest { sequence: batch.base_sequence, was_refused: false };
        let lowest = self.0.entry(producer).or_insert_with(this);
        if batch.base_sequence < lowest.sequence {
            *lowest = this();
        }
        lowest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_with_the_lowest_id_gets_in_when_the_table_is_full() {
        let batch = |producer_id| BatchFacts {
            producer_id,
            producer_epoch: 0,
            base_sequence: 5,
            record_count: 1,
            timestamp_ms: 0,
        };
        let mut first = FirstBatches::default();
        (1..).take(PRODUCERS_MAX).for_each(|id| first.see(&batch(id)));
        assert!(matches!(first.check(&batch(0), true), Err(Refused::MayHavePredecessor)));
        assert!(first.check(&batch(0), true).is_ok());
        assert_eq!(first.0.len(), PRODUCERS_MAX);
    }
}

//! How many producers a partition keeps, and what they count as in the node's account of memory.

use thetis_catalog::producers::{IDLE_AFTER_MS, PRODUCERS_MAX};
use thetis_stream::Stream;
use thetis_types::account::Full;

use super::producers::BatchFacts;
use super::{Refused, State};

/// Bytes for the first producer of a partition besides its own, for each producer, and for one that has stored nothing yet.
const TABLES_BYTES: usize = 2 << 10;
pub(super) const PRODUCER_BYTES: usize = 640;
const FIRST_BATCH_BYTES: usize = 64;

/// Producers that a partition keeps until they expire; so many fit one metadata value. More are kept only until they are idle.
pub(super) const IDLE_PRODUCERS_MAX: usize = 4_000;

impl State {
    /// Counts the producers as they are now.
    pub(super) fn count_producers(&mut self) {
        let bytes = self.producers.count() * PRODUCER_BYTES
            + self.first_batches.count() * FIRST_BATCH_BYTES;
        self.charge.set(if bytes == 0 { 0 } else { TABLES_BYTES + bytes });
    }

    /// Refuses a producer that is not known here if the node has no room for it.
    pub(super) fn check_room_for_producer(&self) -> Result<(), Full> {
        let tables = if self.charge.bytes() == 0 { TABLES_BYTES } else { 0 };
        self.charge.check_more(tables + PRODUCER_BYTES)
    }

    /// Makes room for a producer that is not known here, or refuses it.
    pub(super) fn admit_producer(
        &mut self,
        stream: &Stream,
        batch: &BatchFacts,
    ) -> Result<(), Refused> {
        let count = self.producers.count();
        if count < IDLE_PRODUCERS_MAX {
            return Ok(self.check_room_for_producer()?);
        }
        let is_open = |id| self.isolation.has_open(id);
        let forget =
            |since_ms| self.producers.forget_silent(since_ms, IDLE_PRODUCERS_MAX - 1, is_open) > 0;
        let admitted = self.admission.admit(stream, count, PRODUCERS_MAX, &self.charge, forget);
        // The producer retries, and its second batch must not get in first.
        Ok(admitted.inspect_err(|_| self.first_batches.see(batch))?)
    }

    /// Forgets the producers that were silent for `expiration_ms`, and idle ones in excess. One with an open transaction
    /// stays, which may take longer.
    pub(super) fn expire_producers(&mut self, now_ms: i64, expiration_ms: i64) {
        let is_open = |id| self.isolation.open_from(id).is_some();
        self.producers.forget_silent(now_ms.saturating_sub(expiration_ms), 0, is_open);
        self.producers.forget_silent(
            now_ms.saturating_sub(IDLE_AFTER_MS),
            IDLE_PRODUCERS_MAX,
            is_open,
        );
        self.count_producers();
    }
}

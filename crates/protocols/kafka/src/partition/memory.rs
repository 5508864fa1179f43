//! What the state of a partition counts as in the node's account of memory.

use thetis_types::account::Full;

use super::State;

/// Bytes for the first producer of a partition besides its own, for each producer, and for one that has stored nothing yet.
const TABLES_BYTES: usize = 2 << 10;
pub(super) const PRODUCER_BYTES: usize = 640;
const FIRST_BATCH_BYTES: usize = 64;

/// How long a silent producer is remembered while the node has no room for new ones: far longer than clients retry a batch.
pub(super) const SHORT_EXPIRATION_MS: i64 = 15 * 60 * 1000;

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
}

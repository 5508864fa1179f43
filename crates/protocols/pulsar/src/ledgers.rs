//! The ledger in the ids of a partition's messages. It is the number of the stream, but for the far messages of a new topic.
//!
//! Pulsar Functions and connectors take `ledger << 28 | entry` as a sequence number, which has to rise. Entry ids are offsets
//! and outgrow 28 bits. From there on, the ledger is a larger one whose lower 28 bits are zero, so that the offset fits again.

use thetis_catalog::Topic;
use thetis_types::StreamId;

/// The first entry id that does not fit beside the ledger.
const FAR: u64 = 1 << 28;

/// The bit that marks a ledger of far messages. It becomes the highest bit of a sequence number that is not the sign, and
/// the streams of a shard are never counted up to it.
const FAR_BIT: u64 = 1 << 34;

/// The ledgers of one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ledgers {
    near: u64,
    far: u64,
}

impl Ledgers {
    /// Topics of earlier releases keep the ids that clients have stored.
    pub(crate) fn of(topic: &Topic, stream: StreamId) -> Ledgers {
        let near = stream.0;
        // The bits between the two tell it from most other streams of its shard.
        let far = near - near % FAR_BIT + FAR_BIT + near % (FAR_BIT / FAR) * FAR;
        Ledgers { near, far: if topic.id.is_of_level_one() { far } else { near } }
    }

    /// The ledger of an entry id, which is all ones before the first message.
    pub(crate) fn at(self, entry: u64) -> u64 {
        if (FAR..u64::MAX).contains(&entry) { self.far } else { self.near }
    }

    /// Whether an id with this ledger is one of the partition. Clients count entry ids up and down, so either will do.
    pub(crate) fn contains(self, ledger: u64) -> bool {
        ledger == self.near || ledger == self.far
    }

    /// Whether a ledger that is not the partition's stands for a place behind all its messages, and not for an earlier topic.
    pub(crate) fn end_before(self, ledger: u64) -> bool {
        let is_far = ledger & FAR_BIT != 0 && ledger.is_multiple_of(FAR);
        ledger > self.near && !is_far
    }
}

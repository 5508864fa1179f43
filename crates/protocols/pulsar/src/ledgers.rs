//! The ledger in the ids of a partition's messages. It is the number of the stream, but for the far messages of a new topic.
//!
//! Pulsar Functions and connectors take `ledger << 28 | entry` as a sequence number, which has to rise. Entry ids are offsets
//! and outgrow 28 bits. From there on, the ledger is a larger one whose lower 28 bits are zero, so that the offset fits again.
//!
//! A topic that a link has copied from another site keeps the ledgers that it had there, so that stored ids stay valid.

use serde::{Deserialize, Serialize};
use thetis_catalog::Topic;

use crate::error::Refused;
use crate::names::TopicName;
use crate::policies::{Kind, PolicyStore};

/// The field among a topic's policies that has its [`Numbering`].
pub(crate) const COPIED_LEDGERS: &str = "copiedLedgers";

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

/// The ledgers of all partitions of a topic.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Numbering {
    /// By partition.
    near: Vec<u64>,
    /// Topics of earlier releases keep the ids that clients have stored, and have no far ledgers.
    has_far: bool,
}

impl Numbering {
    /// Blocks.
    pub(crate) fn of(policies: &PolicyStore, topic: &Topic) -> Result<Numbering, Refused> {
        let name = TopicName::of_stored(&topic.name).map(|name| name.to_string());
        let own = name.map(|name| policies.get(Kind::Topic, &name)).transpose()?.flatten();
        let copied = own.and_then(|mut own| own.remove(COPIED_LEDGERS));
        let mut numbering = copied
            .and_then(|it| serde_json::from_value(it).ok())
            .unwrap_or(Numbering { near: Vec::new(), has_far: topic.id.is_of_level_one() });
        let added = topic.partitions.iter().skip(numbering.near.len());
        numbering.near.extend(added.map(|partition| partition.id().0));
        Ok(numbering)
    }

    /// Those of a partition that the topic has.
    pub(crate) fn of_partition(&self, index: u32) -> Ledgers {
        let near = self.near[index as usize];
        // The bits between the two tell it from most other streams of its shard.
        let far = (near - near % FAR_BIT).wrapping_add(FAR_BIT + near % (FAR_BIT / FAR) * FAR);
        Ledgers { near, far: if self.has_far { far } else { near } }
    }
}

impl Ledgers {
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

//! Fences transaction coordinators at a partition, so that a marker ends only the transaction that it was made for.
//!
//! In the older transaction protocol all transactions of a producer have the same producer epoch, so their markers look
//! alike. Without a fence:
//!
//! 1. A coordinator decides to commit, and stalls before its markers arrive.
//! 2. Its successor writes them, and the producer begins its next transaction.
//! 3. The first markers arrive and commit that one.
//!
//! So a marker carries a *coordinator epoch*, and a partition refuses one that is lower than that of the producer's last
//! marker. The epoch rises with each new coordinator, and whenever a coordinator gives up waiting for a response. When a
//! transaction completes, all of its markers that are still under way therefore have a lower epoch than the one written.
//!
//! Pure. Partitions save their fences in metadata (docs/formats/kafka.md), group coordinators in their log.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use thetis_types::planted;

/// Producers whose last marker a partition remembers. The oldest makes room for a new one.
const PRODUCERS_MAX: usize = 10_000;

/// Bytes of a saved fence.
const FENCE_BYTES: usize = 8 + 4 + 8;

/// What is known of a producer's last marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// Markers with a lower coordinator epoch are refused.
    pub coordinator_epoch: i32,
    /// When it was written, milliseconds since 1970.
    pub written_ms: i64,
}

/// The fences of one partition, by producer id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fences(BTreeMap<i64, Fence>);

/// Whether a marker has an epoch. Coordinators of earlier releases send 0, and take turns with newer ones during an upgrade.
pub(crate) fn has_epoch(coordinator_epoch: i32) -> bool {
    coordinator_epoch > 0
}

impl Fences {
    pub(crate) fn get(&self, producer_id: i64) -> Option<Fence> {
        self.0.get(&producer_id).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (i64, Fence)> + '_ {
        self.0.iter().map(|(producer_id, fence)| (*producer_id, *fence))
    }

    /// Whether a marker with this epoch has been superseded.
    pub(crate) fn refuses(&self, producer_id: i64, coordinator_epoch: i32) -> bool {
        has_epoch(coordinator_epoch)
            && !planted("markers: the coordinator epoch is ignored")
            && self.get(producer_id).is_some_and(|it| coordinator_epoch < it.coordinator_epoch)
    }

    /// Takes note of a marker. A fence is never lowered.
    pub(crate) fn raise(&mut self, producer_id: i64, fence: Fence) {
        if has_epoch(fence.coordinator_epoch) && !self.refuses(producer_id, fence.coordinator_epoch)
        {
            self.0.insert(producer_id, fence);
        }
    }

    pub(crate) fn remove(&mut self, producer_id: i64) {
        self.0.remove(&producer_id);
    }

    /// Forgets markers written before `before_ms`, and the oldest of the rest while there are too many.
    pub(crate) fn expire(&mut self, before_ms: i64) {
        self.0.retain(|_, fence| fence.written_ms >= before_ms);
        let excess = self.0.len().saturating_sub(PRODUCERS_MAX);
        if excess > 0 {
            let mut by_age: Vec<_> = self.iter().map(|(id, it)| (it.written_ms, id)).collect();
            by_age.sort_unstable();
            by_age.into_iter().take(excess).for_each(|(_, id)| self.remove(id));
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.0.len() * FENCE_BYTES);
        for (producer_id, fence) in self.iter() {
            bytes.put_i64_le(producer_id);
            bytes.put_i32_le(fence.coordinator_epoch);
            bytes.put_i64_le(fence.written_ms);
        }
        bytes
    }

    /// `None` if the bytes end inside a fence.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Fences> {
        let read = |mut bytes: &[u8]| {
            let producer_id = bytes.get_i64_le();
            let coordinator_epoch = bytes.get_i32_le();
            (producer_id, Fence { coordinator_epoch, written_ms: bytes.get_i64_le() })
        };
        let (fences, rest) = bytes.as_chunks::<FENCE_BYTES>();
        rest.is_empty().then(|| Fences(fences.iter().map(|it| read(it)).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_saved_bytes_are_those_of_the_format_page() {
        let mut fences = Fences::default();
        fences.raise(7, Fence { coordinator_epoch: 1024, written_ms: 1000 });
        let bytes = *b"\x07\0\0\0\0\0\0\0\0\x04\0\0\xe8\x03\0\0\0\0\0\0";
        assert_eq!(fences.encode(), bytes);
        assert_eq!(Fences::decode(&bytes), Some(fences));
        assert_eq!(Fences::decode(&bytes[1..]), None);
    }

    #[test]
    fn the_oldest_fences_go_first() {
        let mut fences = Fences::default();
        let count = i64::try_from(PRODUCERS_MAX).unwrap() + 2;
        (0..count).for_each(|id| fences.raise(id, Fence { coordinator_epoch: 2, written_ms: id }));
        fences.expire(0);
        assert_eq!([1, 2].map(|id| fences.refuses(id, 1)), [false, true]);
        fences.expire(3);
        assert_eq!([2, 3].map(|id| fences.refuses(id, 1)), [false, true]);
    }
}

//! Relieves full disks: copies large partitions to shards that have no replica on that node, and room on all of theirs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use thetis_types::{ColdSort, ShardId, map_of, set_of};

use super::{DiskUse, Draft, Picture, PlannedMove, Reason, percent, share};

/// A disk above this share is relieved.
const FULL_PERCENT: u64 = 80;
/// It is relieved down to this share.
const RELIEVED_PERCENT: u64 = 75;
/// No disk is filled beyond this share, so records never go back and forth.
const FILLED_PERCENT_MAX: u64 = 70;

impl DiskUse {
    /// How full it is.
    #[must_use]
    pub fn percent(self) -> u64 {
        percent(self.used_bytes, self.total_bytes)
    }

    pub(crate) fn is_full(self) -> bool {
        self.used_bytes > share(self.total_bytes, FULL_PERCENT)
    }
}

impl Picture {
    /// The nodes whose disks should be relieved.
    pub(crate) fn full_disks(&self) -> BTreeSet<u32> {
        let full = self.nodes.iter().filter(|(_, node)| node.disk.is_some_and(DiskUse::is_full));
        set_of(full.map(|(node, _)| *node))
    }

    fn replicas(&self, shard: ShardId) -> &[u32] {
        self.shards.get(&shard).map_or(&[], |shard| &shard.replicas)
    }
}

impl Draft<'_> {
    pub(super) fn relieve_disks(&mut self) {
        let picture = self.picture;
        let disks = picture.nodes.iter().filter_map(|(id, node)| Some((*id, node.disk?)));
        let mut disks: BTreeMap<u32, DiskUse> = map_of(disks);
        let mut largest: Vec<usize> = (0..picture.partitions.len()).collect();
        largest.retain(|index| picture.partitions[*index].bytes > 0);
        largest.cold_sort_by_key(|index| {
            let partition = &picture.partitions[*index];
            (partition.is_coordinator, Reverse(partition.bytes))
        });
        for node in picture.full_disks() {
            let total_bytes = disks[&node].total_bytes;
            let reason = Reason::Disk { node, percent: disks[&node].percent() };
            for &index in &largest {
                if disks[&node].used_bytes <= share(total_bytes, RELIEVED_PERCENT) {
                    break;
                }
                if self.is_movable(index) {
                    self.drain_from(node, index, reason, &mut disks);
                }
            }
        }
    }

    /// Takes the records of a partition off the node `full`, if it has any and they fit elsewhere.
    fn drain_from(
        &mut self,
        full: u32,
        index: usize,
        reason: Reason,
        disks: &mut BTreeMap<u32, DiskUse>,
    ) {
        let picture = self.picture;
        let partition = &picture.partitions[index];
        let is_on_full = |shard: &ShardId| picture.replicas(*shard).contains(&full);
        if !is_on_full(&partition.shard) && !partition.earlier.iter().any(is_on_full) {
            return;
        }
        let has_room = |disk: &DiskUse| {
            disk.used_bytes.saturating_add(partition.bytes)
                <= share(disk.total_bytes, FILLED_PERCENT_MAX)
        };
        let fits = |shard: ShardId| {
            picture.replicas(shard).iter().all(|node| disks.get(node).is_some_and(has_room))
        };
        let shard = if fits(partition.shard) {
            let (stream, from, shard) = (partition.stream, partition.node, partition.shard);
            let in_place = PlannedMove { stream, from, to: from, shard, drains: true, reason };
            self.moves.insert(index, in_place);
            shard
        } else {
            let targets = self.loads.keys().filter_map(|it| Some((*it, picture.nodes[it].target?)));
            let best = targets.filter(|(_, shard)| fits(*shard)).min_by_key(|it| self.loads[&it.0]);
            let Some((to, shard)) = best else { return };
            self.send(index, to, reason);
            shard
        };
        for node in picture.replicas(shard) {
            disks.entry(*node).and_modify(|disk| disk.used_bytes += partition.bytes);
        }
        disks.entry(full).and_modify(|it| it.used_bytes -= partition.bytes.min(it.used_bytes));
    }
}

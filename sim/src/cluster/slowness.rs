//! The steps of the incidents in which a disk hangs or is slow, or all nodes are starved of CPU.

use std::time::Duration;

use thetis_types::{schedule, thread};

use super::scenarios::{A, B, C, RECORD, SECOND, SHARD};
use super::site::{HEALING_MAX, Site};

const SLOW: Duration = Duration::from_millis(400);

impl Site {
    /// For the next `time`, each flush of a node takes `delay` longer.
    pub(super) fn delay_flushes(&self, node: u32, delay: Duration, time: Duration) {
        if let Some(process) = &self.machines[&node].process {
            process.line.delay_flushes(delay, time);
        }
    }

    fn keeps_its_leader(&self, time: Duration) -> bool {
        let epoch = self.view().shards[&SHARD].epoch;
        !self.wait(time, |view| view.shards[&SHARD].epoch != epoch)
    }

    fn await_return(&self) {
        let is_back = self.wait(HEALING_MAX, |view| view.shards[&SHARD].owner == Some(A));
        assert!(is_back, "the shard does not return to a disk that has recovered");
    }
}

pub(super) fn a_flush_hangs(site: &mut Site) {
    site.found(3);
    let began = schedule::elapsed();
    site.delay_flushes(A, Duration::MAX, 20 * SECOND);
    thread::scope(|scope| {
        scope.spawn(|| site.write(A, RECORD));
        assert!(site.write(site.successor().0, RECORD), "the shard stays on a disk that hangs");
        assert!(schedule::elapsed() - began < 10 * SECOND, "writes resume late");
    });
    site.await_return();
}

pub(super) fn a_disk_is_slow(site: &mut Site) {
    site.found(3);
    site.delay_flushes(A, SLOW, 50 * SECOND);
    site.write(A, RECORD);
    let has_left = site.wait(20 * SECOND, |view| view.shards[&SHARD].owner > Some(A));
    assert!(has_left, "the shard stays on a slow disk");
    assert!(site.keeps_its_leader(30 * SECOND), "the shard returns to a disk that is still slow");
    site.await_return();
}

pub(super) fn all_disks_are_slow(site: &mut Site) {
    site.found(3);
    let epoch = site.view().shards[&SHARD].epoch;
    for delay in [SLOW, Duration::MAX] {
        [A, B, C].into_iter().for_each(|node| site.delay_flushes(node, delay, 13 * SECOND));
        site.write(A, RECORD);
        thread::sleep(15 * SECOND);
    }
    assert_eq!(site.view().shards[&SHARD].epoch, epoch, "the shard moves between equal disks");
}

pub(super) fn all_nodes_are_starved(site: &mut Site) {
    site.found(3);
    let nodes_after_pause = |_| {
        let processes = site.machines.values().filter_map(|it| it.process.as_ref());
        processes.for_each(|process| process.line.hold(4 * SECOND));
        thread::sleep(4 * SECOND - SECOND / 10);
        let nodes = site.view().nodes.len();
        thread::sleep(SECOND / 3);
        nodes
    };
    let nodes = Vec::from_iter((0..9).map(nodes_after_pause));
    assert_eq!(nodes[6..], [3; 3], "slow nodes lose their leases again and again");
}

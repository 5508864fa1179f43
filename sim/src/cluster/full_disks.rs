//! Full disks on several nodes: the steps for each safeguard of `docs/design/full-disks.md`, and a fault for random
//! histories. Only the disks of the first shard are limited, and node A leads it at the beginning.

use thetis_journal::Disk as _;
use thetis_stream::{Append, Stream};
use thetis_types::{Entry, thread};

use super::clients::served;
use super::machine::End;
use super::scenarios::{A, B, C, RECORD, SECOND, SHARD, Scenario};
use super::site::{HEALING_MAX, Site};
use crate::chance::{below, once_in};

/// The size of a disk, and more records than it holds.
const DISK_BYTES: u64 = 2 << 20;
const RECORDS_MAX: usize = 300;
/// A second topic in the first shard. Its records lie between those of the clients' topic.
const FILLER: &str = "filler";

/// One for each safeguard.
pub const FULL_DISKS: [Scenario; 9] = [
    Scenario {
        rule: "all disks are full, and a topic is trimmed",
        fault: "journal: there is no reserve",
        steps: all_disks_fill,
    },
    Scenario {
        rule: "the followers' disks are full before the leader's",
        fault: "mirror: only the leader's free space counts",
        steps: all_disks_fill,
    },
    Scenario {
        rule: "a consumer commits while all disks are full",
        fault: "journal: bookkeeping may not use the reserve",
        steps: all_disks_fill,
    },
    Scenario {
        rule: "half of each file of a full disk is live",
        fault: "journal: a full disk copies no more",
        steps: all_disks_fill,
    },
    Scenario {
        rule: "another program fills the disk of one follower",
        fault: "mirror: a shared disk stops producers",
        steps: one_disk_is_filled,
    },
    Scenario {
        rule: "all nodes restart on disks without a free byte",
        fault: "replica: unwritten space is never released",
        steps: no_byte_is_free,
    },
    Scenario {
        rule: "a new leader's open file fits on no follower's disk",
        fault: "replica: an open file is always staged whole",
        steps: an_open_file_does_not_fit,
    },
    Scenario {
        rule: "a follower returns with a disk full of reclaimed files",
        fault: "replica: reclaimed files stay until the switch",
        steps: |site| a_full_follower_returns(site, None),
    },
    Scenario {
        rule: "a new leader needs a follower whose disk is full of reclaimed files",
        fault: "replica: reclaimed files stay until the switch",
        steps: |site| a_full_follower_returns(site, Some(A)),
    },
];

/// Leaves little room on all disks of all nodes, because they are small or because another program fills them.
pub(super) fn fill_all(site: &mut Site, _: u32, _: u32) {
    let shards = site.view().shards;
    for machine in site.machines.values() {
        let is_small = once_in(2);
        for disk in shards.keys().map(|shard| machine.disk(*shard)) {
            let bytes = disk.used() + below(300_000);
            if is_small { disk.set_size(bytes) } else { disk.set_capacity(bytes) }
        }
    }
}

impl Site {
    /// Three nodes, of which the followers have the smaller disks.
    fn found_on_small_disks(&mut self) {
        self.found(3);
        self.create_on(A, FILLER, 1);
        for (node, bytes) in [(A, DISK_BYTES + DISK_BYTES / 4), (B, DISK_BYTES), (C, DISK_BYTES)] {
            self.machines[&node].disk(SHARD).set_size(bytes);
        }
    }

    /// Waits until a node serves the first shard, and returns that node.
    fn await_leader(&self) -> u32 {
        let leader =
            || self.running().find(|it| !served(it.catalog()).is_empty()).map(|it| it.node());
        self.wait(HEALING_MAX, |_| leader().is_some());
        leader().expect("no node serves a shard whose disks are full")
    }

    fn filler(&self, node: u32) -> Stream {
        let topic = self.node(node).and_then(|it| it.catalog().get(FILLER));
        topic.and_then(|it| it.here().next().cloned()).expect("the node leads the first shard")
    }

    /// Reclaims the space of `stream`, and waits until `node` takes records again.
    fn empty(&self, node: u32, stream: &Stream) {
        self.shared.clients.trim(stream, stream.committed_end());
        for journal in self.node(node).expect("it runs").server.journals() {
            // Only sealed files are reclaimed. A real node would reclaim again when the others are.
            self.wait(10 * SECOND, |_| journal.stats().unsealed_files == 0);
            journal.reclaim().expect("a full disk has no room to reclaim");
        }
        thread::sleep(2 * SECOND);
    }

    /// Writes through `node` until it refuses. Returns how many records it took.
    fn fill(&self, node: u32) -> usize {
        (0..RECORDS_MAX).take_while(|_| self.write(node, RECORD)).count()
    }

    /// Ends all nodes, leaves so many bytes free on their disks, and starts them again.
    fn restart_with(&mut self, free_bytes: u64, prepare: impl Fn(&dyn thetis_journal::Disk)) {
        [A, B, C].into_iter().for_each(|node| self.end(node, End::Kill));
        for disk in self.machines.values().map(|it| it.disk(SHARD)) {
            prepare(&disk);
            disk.set_size(disk.used() + free_bytes);
        }
        [A, B, C].into_iter().for_each(|node| self.start(node));
    }
}

fn append(stream: &Stream, kind: fn(Entry) -> Append, bytes: usize) -> bool {
    let append = kind(Entry::of_record(vec![1; bytes].into(), 1));
    stream.append(&append).and_then(|it| it.wait()).is_ok()
}

fn all_disks_fill(site: &mut Site) {
    site.found_on_small_disks();
    let filler = site.filler(A);
    while site.write(A, 2 * RECORD) && append(&filler, Append::of, 2 * RECORD) {
        let free_bytes = site.machines[&B].disk(SHARD).free_bytes().expect("it does not fail");
        assert!(free_bytes > DISK_BYTES / 16, "producers use the reserve of a follower");
    }
    thread::sleep(3 * SECOND);
    assert_eq!(site.await_leader(), A, "the shard moves between full disks");
    site.lose(A);
    let leader = site.await_leader();
    site.fill(leader);
    let filler = site.filler(leader);
    assert!(append(&filler, Append::bookkeeping, 100), "a full disk takes no commit");
    site.empty(leader, &filler);
    assert!(site.fill(leader) > 30, "the space of trimmed records does not return");
}

fn one_disk_is_filled(site: &mut Site) {
    site.found(3);
    let disk = site.machines[&C].disk(SHARD);
    disk.set_capacity(disk.used() + 50_000);
    thread::sleep(2 * SECOND);
    assert!((0..80).all(|_| site.write(A, RECORD)), "one full disk stops the shard");
}

fn no_byte_is_free(site: &mut Site) {
    site.found(3);
    site.restart_with(0, |_| {});
    site.await_leader();
}

fn an_open_file_does_not_fit(site: &mut Site) {
    site.found(3);
    site.write(A, 4 * RECORD);
    site.restart_with(30_000, |disk| {
        thetis_journal::release_unused(disk).expect("it does not fail");
    });
    site.await_leader();
}

/// The node `lost` fails just before.
fn a_full_follower_returns(site: &mut Site, lost: Option<u32>) {
    site.found_on_small_disks();
    let filler = site.filler(A);
    while append(&filler, Append::of, 2 * RECORD) {}
    site.lose(C);
    site.empty(A, &filler);
    for count in 0..30 {
        assert!(site.write(A, 2 * RECORD), "record {count}: {:?}", filler.check_space());
    }
    thread::sleep(3 * SECOND);
    lost.inspect(|node| site.lose(*node));
    site.start(C);
    thread::sleep(3 * SECOND);
    site.await_leader();
    site.start(A);
    site.await_whole();
}

//! Regrouping on three replicas: each makes the same files from its own.

use std::time::Duration;

use thetis_journal::sim::append_next;
use thetis_journal::{Options, Regrouping};
use thetis_types::testing::eventually;
use thetis_types::{Durability, Offset, StreamId};

use crate::catch_up::sealed_files;
use crate::damage::await_followers;
use crate::nodes::{Cluster, Leader};

const STREAMS: u64 = 8;
const ENTRIES: u64 = 500;
const AT_ONCE: Regrouping = Regrouping { after: Duration::ZERO, bytes_per_second: u64::MAX };

fn options() -> Options {
    Options { file_bytes: 1 << 20, ..Options::default() }
}

fn payload(stream: u64, offset: u64) -> Vec<u8> {
    [stream, offset].map(u64::to_le_bytes).concat().repeat(64)
}

fn filled(cluster: &mut Cluster) -> Leader {
    cluster.fence(&[0, 1, 2]);
    let leader = cluster.own(0, options());
    await_followers(&leader);
    let append = |id| append_next(&leader.journal.log(StreamId(id)), |at| payload(id, at).into());
    let last = (0..ENTRIES).flat_map(|_| 1..=STREAMS).map(|id| append(id).unwrap()).max();
    leader.journal.wait(last.unwrap(), Durability::Disk).unwrap();
    eventually("full files are sealed", || leader.journal.stats().unsealed_files == 0);
    await_followers(&leader);
    leader
}

/// Returns the bytes written.
fn regroup(leader: &Leader) -> u64 {
    let report = eventually("it regroups", || leader.journal.regroup(AT_ONCE).unwrap());
    leader.journal.reclaim().unwrap();
    await_followers(leader);
    report.written_bytes
}

fn check(leader: &Leader) {
    for stream in 1..=STREAMS {
        let (log, mut read) = (leader.journal.log(StreamId(stream)), Vec::new());
        while (read.len() as u64) < ENTRIES {
            let entries = log.read(Offset(read.len() as u64), Offset(ENTRIES), 1 << 20).unwrap();
            read.extend(entries.iter().map(|it| it.payload.to_vec()));
        }
        assert!(read == Vec::from_iter((0..ENTRIES).map(|at| payload(stream, at))), "{stream}");
    }
}

fn await_equal_files(cluster: &Cluster, leader: &Leader) {
    leader.journal.close().unwrap();
    await_followers(leader);
    let files = sealed_files(cluster, leader.node);
    assert!((0..3).all(|node| sealed_files(cluster, node) == files));
}

#[test]
fn no_record_crosses_the_network_again_and_a_follower_serves_them_all() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    let leader = filled(&mut cluster);
    let passed = |cluster: &Cluster| cluster.nodes.iter().map(|it| it.gate.passed_bytes()).sum();
    let before: u64 = passed(&cluster);
    let written = regroup(&leader);
    let sent = passed(&cluster) - before;
    assert!(written > 2 << 20 && sent < written / 10, "{sent} bytes sent for {written} written");
    check(&leader);
    await_equal_files(&cluster, &leader);
    leader.crash();
    cluster.nodes[0].kill();
    check(&cluster.take_over(&[1, 2], options()));
}

#[test]
fn regrouping_waits_for_a_follower_and_its_files_are_copied_to_a_new_disk() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    let leader = filled(&mut cluster);
    cluster.nodes[2].kill();
    assert!(!matches!(leader.journal.regroup(AT_ONCE), Ok(Some(_))));
    cluster.nodes[2].start();
    await_followers(&leader);
    regroup(&leader);
    leader.crash();

    cluster.nodes[2].kill();
    cluster.nodes[2].empty();
    cluster.nodes[2].start();
    cluster.members[2] = cluster.member(2);
    let leader = cluster.take_over(&[0, 1], options());
    await_followers(&leader);
    check(&leader);
    await_equal_files(&cluster, &leader);
}

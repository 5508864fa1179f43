//! A follower that is behind: what is copied to it, how fast, and that it returns beside a leader that writes.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use thetis_journal::sim::append_next;
use thetis_journal::{Disk as _, Options, SealedFile};
use thetis_replication::{FollowerState, FollowerStatus, Limits};
use thetis_types::testing::{WAIT_MAX, eventually};
use thetis_types::{Durability, Offset};

use crate::damage::{STREAM, await_followers, overwrite};
use crate::nodes::{Cluster, Leader, SHARD};

const MIB: u64 = 1 << 20;
const RECORD_BYTES: usize = 200_000;

/// Node 0 leads.
fn lead(cluster: &mut Cluster, limits: Limits) -> Leader {
    cluster.nodes[0].replicas().set_limits(limits);
    cluster.fence(&[0, 1]);
    cluster.own(0, Options { file_bytes: MIB, ..Options::default() })
}

fn write(leader: &Leader, records: usize) {
    for _ in 0..records {
        let payload = |_| vec![7; RECORD_BYTES].into();
        let at = append_next(&leader.journal.log(STREAM), payload).unwrap();
        leader.journal.wait(at, Durability::Disk).unwrap();
    }
}

/// Node 0 leads a journal of 60 records in sealed files, which all running nodes have.
fn lead_sealed(cluster: &mut Cluster, limits: Limits) -> Leader {
    let leader = lead(cluster, Limits::default());
    write(&leader, 60);
    leader.journal.close().unwrap();
    let is_there = |it: &FollowerStatus| it.node == 1 || it.state == FollowerState::Follows;
    for follower in leader.disk.status().into_iter().filter(is_there) {
        leader.disk.wait_for(follower.node, WAIT_MAX);
    }
    leader.crash();
    lead(cluster, limits)
}

/// The sealed journal files of a node, by name.
pub(crate) fn sealed_files(cluster: &Cluster, node: usize) -> BTreeMap<PathBuf, Vec<u8>> {
    let directory = cluster.nodes[node].path.join(SHARD.0.to_string());
    let names = fs::read_dir(&directory).unwrap().map(|it| PathBuf::from(it.unwrap().file_name()));
    let spares =
        names.filter(|name| name.to_str().and_then(SealedFile::sequence_of_spare).is_some());
    let read = |name: PathBuf| (name.clone(), fs::read(directory.join(name)).unwrap());
    spares.map(|spare| read(spare.with_extension("journal"))).collect()
}

#[test]
fn a_new_replica_is_copied_from_both_others_and_takes_no_damaged_file() {
    for is_damaged in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::new(directory.path());
        cluster.nodes[2].kill();
        let leader = lead_sealed(&mut cluster, Limits::default());
        let files = sealed_files(&cluster, 0);
        let helper = cluster.nodes[1].path.join(SHARD.0.to_string());
        for (index, name) in files.keys().enumerate().filter(|_| is_damaged) {
            match index % 2 {
                0 => overwrite(&helper.join(name), 500_000, &[0xee; 16]).unwrap(),
                _ => fs::remove_file(helper.join(name)).unwrap(),
            }
        }
        let passed = |cluster: &Cluster| [1, 2].map(|node| cluster.nodes[node].gate.passed_bytes());
        let before = passed(&cluster);
        cluster.nodes[2].start();
        await_followers(&leader);
        let after = passed(&cluster);
        let (fetched, staged) = (after[0] - before[0], after[1] - before[1]);
        let replica_files = sealed_files(&cluster, 2);
        assert!(
            files.len() >= 12 && files.iter().all(|(name, bytes)| replica_files[name] == *bytes)
        );
        let total = 60 * RECORD_BYTES as u64;
        match is_damaged {
            true => assert!(staged >= total, "{staged} bytes staged"),
            false => {
                assert!(fetched >= 2_000_000 && staged <= total - 1_000_000, "{fetched}, {staged}")
            }
        }
    }
}

/// A follower that had followed the leader's session named no sealed files, so it was sent all of them again.
#[test]
fn a_follower_beyond_its_queue_is_sent_only_what_it_lacks() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    let leader = lead_sealed(&mut cluster, Limits { queue_bytes_max: MIB, ..Limits::default() });
    await_followers(&leader);
    let gate = &cluster.nodes[2].gate;
    gate.lead(None);
    write(&leader, 10);
    let passed = || gate.passed_bytes() + cluster.nodes[1].gate.passed_bytes();
    let before = passed();
    cluster.nodes[2].cut();
    await_followers(&leader);
    let sent = passed() - before;
    assert!((2_000_000..8 * MIB).contains(&sent), "{sent} bytes for 2 MB of 14");

    leader.crash();
    cluster.fence(&[1, 2]);
    let leader = cluster.own(2, Options::default());
    assert_eq!(leader.journal.log(STREAM).read(Offset(0), Offset(70), 64 << 20).unwrap().len(), 70);
}

/// The leader hung up when the queue overflowed while the last files were staged, and all staged files were lost.
#[test]
fn a_rebuild_is_not_lost_when_the_queue_overflows_at_its_end() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    cluster.nodes[2].kill();
    // Every record overflows it.
    let leader = lead(&mut cluster, Limits { queue_bytes_max: 1_000, ..Limits::default() });
    write(&leader, 20);
    cluster.nodes[2].gate.slow(Duration::from_millis(1));
    cluster.nodes[2].start();
    let replica = cluster.members[2].id;
    let has_switched = (0..2_000).any(|_| {
        write(&leader, 1);
        std::thread::sleep(Duration::from_millis(20));
        leader.disk.applied_changes().1.iter().any(|it| it.0 == replica && it.1 > 0)
    });
    assert!(has_switched, "{:?}", leader.disk.status());
    await_followers(&leader);
}

#[test]
fn a_rebuild_is_no_faster_than_its_rate() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    cluster.nodes[2].kill();
    let limits = Limits { copied_bytes_per_second: 4 * MIB, ..Limits::default() };
    let leader = lead(&mut cluster, limits);
    write(&leader, 40);
    // All comes from the leader.
    cluster.nodes[1].kill();
    let mut began = leader.disk.elapsed();
    let before = cluster.nodes[2].gate.passed_bytes();
    cluster.nodes[2].start();
    let gate = &cluster.nodes[2].gate;
    eventually("6 MiB are copied", || {
        let now = leader.disk.elapsed();
        let sent = gate.passed_bytes() - before;
        if sent == 0 {
            began = now;
        }
        sent >= 6 * MIB
    });
    let took = leader.disk.elapsed() - began;
    assert!(took >= Duration::from_millis(500), "{took:?}");
}

#[test]
fn a_follower_returns_beside_a_leader_that_writes_faster_than_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    cluster.nodes[2].kill();
    let leader = lead(&mut cluster, Limits { copied_bytes_per_second: MIB, ..Limits::default() });
    write(&leader, 30);
    cluster.nodes[2].start();
    let has_returned = (0..3000).any(|_| {
        write(&leader, 1);
        std::thread::sleep(Duration::from_millis(20));
        leader.disk.in_sync() == 3
            && leader.disk.wait_for_replicas(3, Duration::from_millis(20)) == 3
    });
    assert!(has_returned, "{:?}", leader.disk.status());
}

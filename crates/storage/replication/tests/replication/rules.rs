//! What a leader promises besides keeping records: whom it waits for, who wins, and that replicas are equal.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use thetis_journal::sim::append_next;
use thetis_journal::{Journal, Options, OsDisk, extent};
use thetis_replication::{FollowerState, Tcp, fence};
use thetis_types::testing::{WAIT_MAX, eventually};
use thetis_types::{Durability, Offset, StreamId};

use crate::nodes::{Cluster, Leader, SHARD};

/// How long something is watched that must not happen.
const A_WHILE: Duration = Duration::from_millis(200);

fn write(journal: &Journal, bytes: usize) {
    let log = journal.log(StreamId(1));
    let at = append_next(&log, |at| vec![u8::try_from(at % 250).unwrap() + 1; bytes].into());
    journal.wait(at.unwrap(), Durability::Disk).unwrap();
}

fn all_follow(leader: &Leader) -> bool {
    all_follow_but(leader, leader.node)
}

/// Whether all replicas follow, that of one node aside.
fn all_follow_but(leader: &Leader, node: usize) -> bool {
    let others = leader.disk.status().into_iter().filter(|replica| replica.node != node as u64);
    others.into_iter().all(|replica| replica.state == FollowerState::Follows)
}

/// 1. A leader that is cut off writes a record that reaches nobody. 2. Its successor says that there is none, and is
///    lost. 3. The first one's replica is longer. Were it chosen, the record would appear.
#[test]
fn a_longer_replica_of_a_former_leader_does_not_win() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    let old = cluster.take_over(&[0, 1, 2], Options::default());
    write(&old.journal, 10);
    eventually("all follow", || all_follow(&old));
    let others: Vec<usize> = (0..3).filter(|node| *node != old.node).collect();
    let addresses = others.iter().map(|node| cluster.nodes[*node].running_at()).collect::<Vec<_>>();
    others.iter().for_each(|node| cluster.nodes[*node].gate.lead(None));
    let log = old.journal.log(StreamId(1));
    let far = append_next(&log, |_| Bytes::from(vec![9; 1 << 20])).unwrap();
    let journal = old.journal.clone();
    let waits = std::thread::spawn(move || journal.wait(far, Durability::Disk));
    let here = OsDisk::new(cluster.nodes[old.node].path.join(SHARD.0.to_string())).unwrap();
    eventually("the old leader's own disk has it", || extent(&here).is_ok_and(|it| it.end >= far));

    for (node, address) in others.iter().zip(addresses) {
        // Before the old leader can connect again.
        cluster.nodes[*node].replicas().fence(SHARD, cluster.epoch + 1).unwrap();
        cluster.nodes[*node].gate.lead(Some(address));
    }
    let new = cluster.take_over(&others, Options::default());
    assert!(waits.join().unwrap().is_err(), "nobody else ever had it");
    // It holds the journal, and that the directory.
    drop(log);
    eventually("the third follows", || all_follow_but(&new, old.node));
    let (lost, left) = (new.node, others.into_iter().find(|node| *node != new.node).unwrap());
    new.crash();
    cluster.nodes[lost].kill();
    let former = old.node;
    old.crash();
    let reach = |node: usize| {
        fence(&cluster.members[node].peer(), &[], &Tcp::default(), SHARD, cluster.epoch).unwrap().1
    };
    assert!(reach(former).position > reach(left).position && reach(former) < reach(left));
    let last = cluster.take_over(&[former, left], Options::default());
    assert_eq!(last.node, left);
    write(&last.journal, 20);
    let entries = last.journal.log(StreamId(1)).read(Offset(0), Offset(9), 1 << 20).unwrap();
    assert_eq!(entries.iter().map(|entry| entry.payload.len()).collect::<Vec<_>>(), [10, 20]);
    last.crash();
}

/// A record that one disk has may have been acknowledged; were it served and that disk lost, it would disappear.
#[test]
fn nothing_is_served_that_only_one_disk_has() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    let leader = cluster.fence(&[0, 1, 2]);
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    let address = cluster.nodes[others[0]].running_at();
    others.iter().for_each(|node| cluster.nodes[*node].gate.lead(None));
    let (opened, opens) = mpsc::channel();
    std::thread::scope(|scope| {
        let cluster = &cluster;
        scope.spawn(move || opened.send(cluster.own(leader, Options::default())).unwrap());
        assert!(opens.recv_timeout(A_WHILE).is_err());
        cluster.nodes[others[0]].gate.lead(Some(address));
        opens.recv_timeout(WAIT_MAX).unwrap().crash();
    });
}

#[test]
fn a_change_waits_for_a_quorum_and_is_not_lost() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    let leader = cluster.take_over(&[0, 1, 2], Options::default());
    write(&leader.journal, 10);
    let others: Vec<usize> = (0..3).filter(|node| *node != leader.node).collect();
    let address = cluster.nodes[others[0]].running_at();
    others.iter().for_each(|node| cluster.nodes[*node].gate.lead(None));
    eventually("both are away", || {
        let status = leader.disk.status();
        status.iter().all(|replica| matches!(replica.state, FollowerState::Away { .. }))
    });
    let (done, is_done) = mpsc::channel();
    std::thread::scope(|scope| {
        let journal = &leader.journal;
        scope.spawn(move || {
            write(journal, 20);
            done.send(()).unwrap();
        });
        assert!(is_done.recv_timeout(A_WHILE).is_err());
        cluster.nodes[others[0]].gate.lead(Some(address));
        is_done.recv_timeout(WAIT_MAX).unwrap();
    });
    leader.crash();
}

/// The contents of a node's directory, without what is its own.
fn contents(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let files = std::fs::read_dir(directory).unwrap().filter_map(|file| {
        let file = file.ok()?;
        let name = file.file_name().into_string().ok()?;
        let is_own =
            name.starts_with("copy") || name == "lock" || name.ends_with(".staged.prepare");
        // A file may be removed meanwhile.
        (!is_own).then(|| std::fs::read(file.path()).ok().map(|bytes| (name, bytes)))?
    });
    files.collect()
}

/// Files fill, are sealed and removed while one node is away and another is restarted. Then one of them is the next
/// leader, and goes on with what it has.
#[test]
fn replicas_become_equal_byte_for_byte() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    let options = Options { file_bytes: 64 << 10, ..Options::default() };
    let leader = cluster.take_over(&[0, 1, 2], options.clone());
    let (away, restarted) = ((leader.node + 1) % 3, (leader.node + 2) % 3);
    let log = leader.journal.log(StreamId(1));
    for round in 0..6 {
        (0..40).for_each(|_| write(&leader.journal, 5000));
        log.trim(log.head().unwrap().end);
        leader.journal.reclaim().unwrap();
        match round {
            1 => cluster.nodes[away].kill(),
            3 => {
                cluster.nodes[away].start();
                eventually("it is back", || all_follow(&leader));
                cluster.nodes[restarted].kill();
                cluster.nodes[restarted].start();
            }
            _ => {}
        }
    }
    leader.journal.close().unwrap();
    let directories: Vec<_> =
        cluster.nodes.iter().map(|node| node.path.join(SHARD.0.to_string())).collect();
    let become_equal = |leader: &Leader| {
        let here = contents(&directories[leader.node]);
        assert!(!here.is_empty());
        eventually("the replicas are equal", || directories.iter().all(|it| contents(it) == here));
    };
    become_equal(&leader);

    let equal = leader.disk.end_with(away as u64, WAIT_MAX).unwrap();
    // Of the third it may not be known yet.
    assert!(equal.len() >= 2, "{equal:?}");
    drop(log);
    leader.crash();
    cluster.epoch += 1;
    let next = cluster.own_equal(away, equal, options);
    write(&next.journal, 5000);
    next.journal.close().unwrap();
    become_equal(&next);
    next.crash();
}

//! Histories of a shard whose nodes are cut off, slowed, killed and emptied while threads append. After each takeover,
//! every acknowledged record is there, once and in order.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use thetis_journal::sim::append_next;
use thetis_journal::{Journal, Options};
use thetis_replication::FollowerState;
use thetis_types::clock::{Entropy, SeededEntropy};
use thetis_types::testing::eventually;
use thetis_types::{Durability, Offset, StreamId};

use crate::nodes::{Cluster, Leader};

const STREAMS: u64 = 4;
/// The one whose older records are given up while it grows.
const TRIMMED: StreamId = StreamId(4);

fn options() -> Options {
    // Files fill often.
    Options { file_bytes: 256 << 10, ..Options::default() }
}

fn payload(stream: u64, offset: u64) -> Bytes {
    let numbers = SeededEntropy::new(stream << 32 | offset);
    let bytes = usize::try_from(numbers.next_u64() % 3000).unwrap();
    std::iter::repeat_with(|| numbers.next_u64().to_le_bytes()).flatten().take(bytes).collect()
}

/// Appends to one stream until told to stop or refused; notes how many records were acknowledged.
fn append(journal: &Journal, stream: u64, acked: &AtomicU64, is_over: &AtomicBool) {
    let log = journal.log(StreamId(stream));
    let level = if stream.is_multiple_of(2) { Durability::Disk } else { Durability::Os };
    while !is_over.load(Ordering::Relaxed) {
        let mut offset = 0;
        let appended = append_next(&log, |at| {
            offset = at;
            payload(stream, at)
        });
        let Ok(at) = appended else { return };
        if journal.wait(at, level).is_err() {
            return;
        }
        acked.store(offset + 1, Ordering::Relaxed);
    }
}

/// Gives up the older half of what was acknowledged of one stream, and the files that hold nothing else.
fn trim(journal: &Journal, acked: u64, trimmed: &AtomicU64) {
    trimmed.fetch_max(acked / 2, Ordering::Relaxed);
    journal.log(TRIMMED).trim(Offset(acked / 2));
    // Fails without a quorum, when the leader ends.
    let _ = journal.reclaim();
}

fn check(journal: &Journal, acked: &[AtomicU64], trimmed: &AtomicU64, context: &str) {
    journal.log(TRIMMED).trim(Offset(trimmed.load(Ordering::Relaxed)));
    for (stream, acked) in (1..).zip(acked) {
        let log = journal.log(StreamId(stream));
        let end = log.head().map_or(0, |head| head.end.0);
        let known = acked.load(Ordering::Relaxed);
        assert!(
            end >= known,
            "{context}: stream {stream} ends at {end}, {known} were acknowledged"
        );
        let is_trimmed = StreamId(stream) == TRIMMED;
        let mut next = if is_trimmed { trimmed.load(Ordering::Relaxed) } else { 0 };
        while next < end {
            for entry in log.read(Offset(next), Offset(end), 1 << 20).unwrap() {
                assert_eq!(entry.base_offset.0, next, "{context}: stream {stream}");
                assert!(entry.payload == payload(stream, next), "{context}: other bytes at {next}");
                next += 1;
            }
        }
        acked.store(end, Ordering::Relaxed);
    }
}

/// Something happens to a node that is not the leader's.
fn disturb(cluster: &mut Cluster, leader: &Leader, dice: &SeededEntropy) {
    let other = (leader.node + 1 + usize::try_from(dice.next_u64() % 2).unwrap()) % 3;
    let node = &mut cluster.nodes[other];
    match dice.next_u64() % 5 {
        0 => node.gate.slow(Duration::from_micros(dice.next_u64() % 3000)),
        1 | 2 => node.cut(),
        3 => {
            node.kill();
            node.start();
        }
        _ => {
            node.kill();
            node.empty();
            node.start();
            // Another replica: it counts once it has everything and metadata names it.
            let mut members = cluster.members.clone();
            members[other] = cluster.member(other);
            leader.disk.replace(&members).unwrap();
            eventually("the new replica has everything", || leader.disk.may_settle());
            cluster.members = members;
            leader.disk.settle();
        }
    }
}

/// Ends the threads of one life, also when the test fails.
struct Ends<'a>(&'a AtomicBool, &'a Leader);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        // Some wait for a quorum.
        self.1.disk.stop();
    }
}

fn history(seed: u64) {
    let dice = SeededEntropy::new(seed);
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    let acked: Vec<AtomicU64> = (0..STREAMS).map(|_| AtomicU64::new(0)).collect();
    let trimmed = AtomicU64::new(0);
    let mut leader = cluster.take_over(&[0, 1, 2], options());
    for life in 0..4 {
        let context = format!("seed {seed} life {life}");
        check(&leader.journal, &acked, &trimmed, &context);
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _ends = Ends(&is_over, &leader);
            let (journal, is_over) = (&leader.journal, &is_over);
            for (stream, acked) in (1..).zip(&acked) {
                scope.spawn(move || append(journal, stream, acked, is_over));
            }
            let (trimmed, acked) = (&trimmed, &acked[3]);
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    trim(journal, acked.load(Ordering::Relaxed), trimmed);
                    std::thread::sleep(Duration::from_millis(20));
                }
            });
            for _ in 0..4 {
                std::thread::sleep(Duration::from_millis(dice.next_u64() % 60));
                disturb(&mut cluster, &leader, &dice);
            }
            std::thread::sleep(Duration::from_millis(dice.next_u64() % 60));
        });
        // One node is lost, mostly the leader's; sometimes for a while only.
        let lost =
            if dice.next_u64().is_multiple_of(4) { (leader.node + 1) % 3 } else { leader.node };
        leader.crash();
        cluster.nodes[lost].kill();
        let left: Vec<usize> = (0..3).filter(|node| *node != lost).collect();
        for node in &left {
            cluster.nodes[*node].gate.slow(Duration::ZERO);
        }
        leader = cluster.take_over(&left, options());
        cluster.nodes[lost].start();
    }
    check(&leader.journal, &acked, &trimmed, &format!("seed {seed} at the end"));
    let total: u64 = acked.iter().map(|acked| acked.load(Ordering::Relaxed)).sum();
    assert!(total > 0, "seed {seed}: nothing was ever acknowledged");
    leader.crash();
}

#[test]
fn no_acknowledged_record_is_lost_with_a_node() {
    let seeds = std::env::var("THETIS_REPLICATION_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    for seed in 0..seeds.unwrap_or(4) {
        history(seed);
    }
}

#[test]
fn a_leader_that_was_replaced_acknowledges_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    let old = cluster.take_over(&[0, 1, 2], options());
    let write = |leader: &Leader| {
        let at = append_next(&leader.journal.log(StreamId(1)), |at| payload(1, at)).ok()?;
        leader.journal.wait(at, Durability::Disk).ok()
    };
    assert_eq!(write(&old), Some(()));
    // It is not told: the others choose among themselves.
    let others: Vec<usize> = (0..3).filter(|node| *node != old.node).collect();
    let new = cluster.take_over(&others, options());
    assert_eq!(write(&old), None);
    assert_eq!(write(&new), Some(()));
    assert_eq!(new.journal.log(StreamId(1)).head().unwrap().end, Offset(2));
    old.crash();
    // Its node follows the new leader, as soon as the old one is gone.
    eventually("all follow", || {
        new.disk.status().iter().all(|replica| replica.state == FollowerState::Follows)
    });
    new.crash();
}

//! For each failure in the table of `sim/README.md`: its steps, and the fault in the code that would make it harmful.
//!
//! Node A serves the first shard at the beginning. Where there are brokers, A has the partitions of producers and the
//! subscription, B the transaction coordinator, and C the group coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::MinInSync;
use thetis_kafka::partition::End as Marker;
use thetis_kafka::records::{Attributes, BatchBuilder, Codec};
use thetis_kafka::wire::ErrorCode;
use thetis_stream::Append;
use thetis_types::sync::mpsc;
use thetis_types::{Entry, Offset, thread};

use super::applications::{Applications, GROUP, retry};
use super::clients;
use super::machine::End;
use super::metadata::Access;
use super::moves::handovers;
use super::network::Way;
use super::scenarios::{A, B, C, RECORD, SECOND, SHARD, Scenario};
use super::site::Site;
use super::slowness;
use crate::kafka::ledger::Update;
use crate::kafka::writer::{Connection as _, OFFSETS, Step, TOPIC, Writer};

/// Time after which metadata knows how far a quorum has got.
pub(super) const FLOOR_REPORTED: Duration = Duration::from_secs(4);
const COMMIT: Step = Step::End { commits: true };
const ABORT: Step = Step::End { commits: false };

/// One for each failure.
pub const INCIDENTS: [Scenario; 31] = [
    Scenario {
        rule: "the marker of a replaced coordinator arrives late",
        fault: "markers: the coordinator epoch is ignored",
        steps: a_coordinator_is_paused,
    },
    Scenario {
        rule: "a marker arrives after its retry",
        fault: "markers: the coordinator epoch is ignored",
        steps: |site| overtake_marker(site, |_| {}),
    },
    Scenario {
        rule: "the partition moves before the late marker arrives",
        fault: "markers: coordinator epochs are not replayed",
        steps: |site| overtake_marker(site, move_away_and_back),
    },
    Scenario {
        rule: "a marker is repeated under the newer transaction protocol",
        fault: "markers: a bumped epoch is ignored",
        steps: a_marker_is_repeated,
    },
    Scenario {
        rule: "the group coordinator moves during a transaction that aborts",
        fault: "groups: the offsets of an aborted transaction count",
        steps: offsets_are_aborted,
    },
    Scenario {
        rule: "the second batch of a producer arrives after its first was refused",
        fault: "producers: any batch may be the first",
        steps: the_first_batch_is_refused,
    },
    Scenario {
        rule: "a replaced group coordinator is asked",
        fault: "catalog: leadership is not confirmed",
        steps: a_group_coordinator_is_cut_off,
    },
    Scenario {
        rule: "a replaced leader is asked for a subscription",
        fault: "catalog: leadership is not confirmed",
        steps: a_subscription_is_cut_off,
    },
    Scenario {
        rule: "an acknowledgement is repeated after a full disk refused it",
        fault: "cursors: a repeat is not written",
        steps: an_acknowledgement_is_refused,
    },
    Scenario {
        rule: "a firewall leaves a shard with one replica",
        fault: "catalog: min.insync.replicas is ignored",
        steps: a_firewall_blocks_replication,
    },
    Scenario {
        rule: "a replica that still counts as in sync gets nothing",
        fault: "catalog: only a quorum is awaited",
        steps: a_follower_falls_silent,
    },
    Scenario {
        rule: "a leader does not hear that its topic is deleted",
        fault: "catalog: a deletion waits only for a time",
        steps: a_topic_is_deleted_unnoticed,
    },
    Scenario {
        rule: "an operator removes two of three nodes",
        fault: "cluster: any lost node is removed",
        steps: two_nodes_are_removed,
    },
    Scenario {
        rule: "a disk goes back in time and forgets a record",
        fault: "cluster: the floor is ignored",
        steps: a_record_is_rolled_back,
    },
    Scenario {
        rule: "a merged write is torn, and another replica has lost its tail",
        fault: "mirror: a repaired tail needs no floor",
        steps: super::damage::a_merged_write_is_torn,
    },
    Scenario {
        rule: "a replica loses records on both sides of the floor",
        fault: "cluster: a replica that went back still counts",
        steps: super::damage::a_tail_is_lost_above_the_floor,
    },
    Scenario {
        rule: "a disk goes back in time and forgets a fence",
        fault: "cluster: a start fences nothing",
        steps: a_fence_is_rolled_back,
    },
    Scenario {
        rule: "the disk of a leader is full",
        fault: "cluster: a full disk is no hindrance",
        steps: a_disk_is_full,
    },
    Scenario {
        rule: "the links of a leader work in one direction",
        fault: "cluster: the network is no hindrance",
        steps: a_leader_cannot_send,
    },
    Scenario {
        rule: "the flushes of a leader hang",
        fault: "cluster: no disk counts as hung",
        steps: slowness::a_flush_hangs,
    },
    Scenario {
        rule: "the only disk hangs",
        fault: "health: waiting clients are not reported",
        steps: super::health::the_only_disk_hangs,
    },
    Scenario {
        rule: "a leader cannot reopen its shard",
        fault: "health: a shard with a leader counts as served",
        steps: super::health::a_leader_cannot_reopen,
    },
    Scenario {
        rule: "no journal file can be created",
        fault: "health: failed appends are not reported",
        steps: super::health::no_file_can_be_created,
    },
    Scenario {
        rule: "a change of a topic hangs",
        fault: "health: a hanging change of a topic is not reported",
        steps: super::health::a_change_of_a_topic_hangs,
    },
    Scenario {
        rule: "the disk of a leader is slow",
        fault: "cluster: a slow disk is no hindrance",
        steps: slowness::a_disk_is_slow,
    },
    Scenario {
        rule: "all disks are slow, and then hang",
        fault: "cluster: a disk is not compared with others",
        steps: slowness::all_disks_are_slow,
    },
    Scenario {
        rule: "all nodes are starved of CPU",
        fault: "cluster: a lease does not grow",
        steps: slowness::all_nodes_are_starved,
    },
    Scenario {
        rule: "a partition moves twice",
        fault: "move: the next part names only the last one",
        steps: a_partition_moves_twice,
    },
    Scenario {
        rule: "a request to move arrives after its shard has retired",
        fault: "move: a request stays with a retired shard",
        steps: super::moves::retirement::a_request_follows_the_retirement,
    },
    Scenario {
        rule: "the commit of a move arrives again after its topic was deleted",
        fault: "move: the place of a deleted topic is not read again",
        steps: super::moves::rules::the_first_commit_follows_the_deletion,
    },
    Scenario {
        rule: "a subscription is asked for where it has left, while the commit has no response",
        fault: "move: a closed partition is confirmed",
        steps: handovers::the_source_is_asked_in_doubt,
    },
];

impl Site {
    fn found_with_brokers(&mut self) -> Arc<Applications> {
        self.found(3);
        self.add_brokers([A, B, C])
    }

    /// Appends until the first shard has no room on the disk of A, not even for bookkeeping.
    pub(super) fn fill_disk(&self) {
        let disk = self.machines[&A].disk(SHARD);
        disk.set_capacity(disk.used());
        let stream = clients::served(self.node(A).expect("it runs").catalog()).remove(0);
        for bytes in [RECORD, 20] {
            while self.shared.clients.write_as(Append::bookkeeping, &stream, bytes) {}
        }
    }

    fn set_min_in_sync(&self, min: usize) {
        let configs = BTreeMap::from([("min.insync.replicas".to_owned(), min.to_string())]);
        let catalog = self.node(A).expect("it runs").catalog();
        catalog.set_configs(clients::TOPIC, configs).expect("nothing fails yet");
    }

    /// Appends through A as a producer with `acks=all` does. Whether it was acknowledged.
    fn write_to_all(&self) -> bool {
        let catalog = self.node(A).expect("it runs").catalog();
        let topic = catalog.get(clients::TOPIC).expect("nobody deletes it");
        MinInSync::check(catalog, &topic, topic.partitions[0].id()).is_ok_and(|replicas| {
            self.write(A, RECORD) && replicas.is_none_or(|replicas| replicas.wait().is_ok())
        })
    }

    /// Whether another node than A takes records of the first shard, soon enough.
    fn is_handed_over(&self) -> bool {
        self.wait(30 * SECOND, |view| view.shards[&SHARD].owner > Some(A))
            && self.write(self.successor().0, RECORD)
    }
}

/// The steps that write one record into the first partition.
fn record(value: u64) -> [Step; 2] {
    [Step::Add(0), Step::Write(0, vec![Update { key: 0, value: Some(value) }])]
}

fn a_coordinator_is_paused(site: &mut Site) {
    let applications = site.found_with_brokers();
    let writer = &mut Writer::scripted(0, false);
    applications.run(writer, record(1));
    site.shared.net.set(B, A, Way::Cut);
    applications.run(writer, [COMMIT]);
    thread::sleep(SECOND);
    site.machines[&B].process.as_ref().expect("it runs").line.hold(15 * SECOND);
    applications.run(writer, record(2));
    site.shared.net.open_all();
    thread::sleep(15 * SECOND);
    applications.run(writer, [ABORT]);
}

/// A marker is slow, and its retry is not. It arrives during the next transaction, after `meanwhile`.
fn overtake_marker(site: &mut Site, meanwhile: fn(&Site)) {
    let applications = site.found_with_brokers();
    let writer = &mut Writer::scripted(0, false);
    applications.run(writer, record(1));
    site.shared.net.set(B, A, Way::Slow(20 * SECOND));
    applications.run(writer, [COMMIT]);
    thread::sleep(SECOND);
    site.shared.net.open_all();
    site.shared.net.reset(B);
    applications.run(writer, record(2));
    meanwhile(site);
    thread::sleep(20 * SECOND);
    applications.run(writer, [ABORT]);
}

fn move_away_and_back(site: &Site) {
    let node = site.node(A).expect("it runs");
    node.operator.drain(A, true).expect("metadata responds");
    site.successor();
    node.operator.drain(A, false).expect("metadata responds");
    site.await_whole();
    node.operator.balance().expect("metadata responds");
}

fn a_marker_is_repeated(site: &mut Site) {
    let applications = site.found_with_brokers();
    let writer = &mut Writer::scripted(0, true);
    applications.run(writer, record(1).into_iter().chain([COMMIT]).chain(record(2)));
    let producer = writer.producer.expect("it has written");
    // As a tool sends it, which knows no coordinator epoch.
    let marker = Marker { producer, coordinator_epoch: -1, commits: true, is_epoch_bumped: true };
    applications.brokers.get(A).expect("it runs").mark(TOPIC, 0, marker);
    applications.run(writer, [ABORT]);
}

fn offsets_are_aborted(site: &mut Site) {
    let applications = site.found_with_brokers();
    let writer = &mut Writer::scripted(0, false);
    applications.run(writer, [Step::Add(OFFSETS), Step::Commit(1), COMMIT]);
    applications.run(writer, [Step::Add(OFFSETS), Step::Commit(2)]);
    site.lose(C);
    applications.run(writer, [ABORT]);
}

fn the_first_batch_is_refused(site: &mut Site) {
    let applications = site.found_with_brokers();
    let writer = &mut Writer::scripted(0, false);
    applications.run(writer, [Step::Add(0)]);
    let producer = writer.producer.expect("it has begun");
    let check = writer.about(producer, 0, false);
    let send = |sequence| {
        let batch = BatchBuilder::new(Attributes::new(Codec::None).transactional());
        let mut batch = batch.producer(producer.id, producer.epoch, sequence);
        batch.push(0, Some(&[0; 8]), None, &[]).expect("it is small");
        applications.send_batch(0, batch, check.clone())
    };
    // Without a coordinator the batch cannot be verified.
    site.end(B, End::Kill);
    let first = send(0);
    let second = retry("send its second batch", || send(1));
    let is_refused = second == Err(ErrorCode::OutOfOrderSequenceNumber);
    assert!(first.is_some() || is_refused, "the second batch is stored before the first");
    retry("send its first batch", || send(0)).expect("it is in order");
    applications.run(writer, [ABORT]);
}

fn a_group_coordinator_is_cut_off(site: &mut Site) {
    let applications = site.found_with_brokers();
    retry("commit", || applications.commit(1));
    site.isolate(C);
    site.end_lease(C);
    retry("commit", || applications.commit(2));
    let _ = applications.check_offset(Some(C), GROUP.to_owned());
}

fn a_subscription_is_cut_off(site: &mut Site) {
    let applications = site.found_with_brokers();
    retry("subscribe", || applications.check_cursor(None));
    site.isolate(A);
    site.end_lease(A);
    site.write(site.successor().0, RECORD);
    retry("acknowledge", || applications.acknowledge(Offset(1)));
    let _ = applications.check_cursor(Some(A));
}

fn an_acknowledgement_is_refused(site: &mut Site) {
    let applications = site.found_with_brokers();
    retry("subscribe", || applications.check_cursor(None));
    site.fill_disk();
    let _ = applications.acknowledge(Offset(0));
    site.heal();
    site.write(A, RECORD);
    retry("acknowledge", || applications.acknowledge(Offset(0)));
    site.lose(A);
}

fn a_firewall_blocks_replication(site: &mut Site) {
    site.found(1);
    site.set_min_in_sync(2);
    for node in [B, C] {
        site.link(A, node, Way::Cut);
        site.add();
    }
    thread::sleep(2 * SECOND);
    assert!(!site.write_to_all(), "a record is acknowledged that only one replica has");
    site.heal();
    retry("write to two replicas", || site.write_to_all().then_some(()));
}

fn a_follower_falls_silent(site: &mut Site) {
    site.found(3);
    site.set_min_in_sync(3);
    assert!(site.write_to_all(), "three replicas are not enough");
    site.shared.net.set(A, C, Way::Cut);
    assert!(!site.write_to_all(), "a record is acknowledged that only two replicas have");
}

fn a_topic_is_deleted_unnoticed(site: &mut Site) {
    site.found(3);
    site.create_on(A, "deleted", 1);
    let topic = site.node(A).expect("it runs").catalog().get("deleted").expect("it was created");
    let stream = topic.here().next().expect("it was created here").clone();
    site.access(A, Access::Cut);
    site.node(B).expect("it runs").catalog().delete("deleted").expect("B and C are a quorum");
    let (sender, outcome) = mpsc::sync_channel(1);
    thread::spawn(move || {
        let appending = stream.append(&Append::of(Entry::of_record("late".into(), 0)));
        sender.try_send(appending.and_then(|it| it.wait()).is_ok()).is_ok()
    });
    assert_ne!(outcome.recv_timeout(5 * SECOND), Ok(true), "a deleted topic takes a record");
}

/// The operator discards a machine that the cluster has let go.
fn two_nodes_are_removed(site: &mut Site) {
    site.found(3);
    site.isolate(C);
    site.lose(A);
    site.lose(B);
    site.access(C, Access::Open);
    for node in [A, B] {
        if site.node(C).expect("it runs").operator.forget(node).is_ok() {
            site.machines.remove(&node);
        }
    }
}

fn a_record_is_rolled_back(site: &mut Site) {
    site.found(3);
    let snapshot = site.machines[&B].snapshot();
    site.link(A, C, Way::Cut);
    site.write(A, RECORD);
    thread::sleep(FLOOR_REPORTED);
    site.link(B, C, Way::Cut);
    site.isolate(A);
    site.roll_back(B, snapshot);
    site.lose(A);
    site.shared.net.open_all();
    site.successor();
}

fn a_fence_is_rolled_back(site: &mut Site) {
    site.found(3);
    let mut snapshots = BTreeMap::from([B, C].map(|node| (node, site.machines[&node].snapshot())));
    site.isolate(A);
    site.end_lease(A);
    let (leader, other) = site.successor();
    site.write(leader, RECORD);
    thread::sleep(FLOOR_REPORTED);
    site.link(B, C, Way::Cut);
    site.roll_back(other, snapshots.remove(&other).expect("both have one"));
    site.link(A, other, Way::Open);
    site.write(A, RECORD);
}

fn a_disk_is_full(site: &mut Site) {
    site.found(3);
    site.fill_disk();
    assert!(site.is_handed_over(), "the shard stays on a full disk");
}

fn a_leader_cannot_send(site: &mut Site) {
    site.found(3);
    [B, C].into_iter().for_each(|node| site.shared.net.set(A, node, Way::Cut));
    assert!(site.is_handed_over(), "the shard stays on a node that reaches no follower");
}

fn a_partition_moves_twice(site: &mut Site) {
    site.found(2);
    site.move_to(A, B);
    site.write(B, RECORD);
    site.move_to(B, A);
}

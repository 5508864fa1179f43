//! For each rule of moves in `spec/README.md`: a fault in the code that breaks it, and the steps of its counterexample.
//!
//! The partition begins on node A. To move it to a node is to move it to the shard with which that node has joined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, MoveRequest, Topic, places_key, shard_key};
use thetis_meta::{Key, KeyRange, MetaStore as _};
use thetis_stream::Stream;
use thetis_types::sync::mpsc;
use thetis_types::{Offset, ShardId, thread};

use super::operators::{reclaim, takes_record};
use super::{handovers, retirement};
use crate::cluster::clients::{TOPIC, served};
use crate::cluster::machine::End;
use crate::cluster::metadata::Access;
use crate::cluster::pulsar;
use crate::cluster::scenarios::{A, B, C, RECORD, SECOND, STEP_MAX, Scenario};
use crate::cluster::site::Site;

/// The topic that is deleted.
const DOOMED: &str = "doomed";
/// Far more than a step takes that nothing holds up.
const MOMENT: Duration = Duration::from_millis(300);

/// One for each rule that the code has once.
pub const MOVE_RULES: [Scenario; 30] = [
    Scenario {
        rule: "the stream is flushed before the commit",
        fault: "move: the source does not flush",
        steps: the_power_fails_after_a_move,
    },
    Scenario {
        rule: "a closed stream takes no records",
        fault: "move: a closed stream takes records",
        steps: |site| while_the_commit_waits(site, |site| _ = site.write(A, RECORD)),
    },
    Scenario {
        rule: "the commit is guarded by the term",
        fault: "move: the commit is not guarded by the term",
        steps: the_commit_of_a_former_leader_arrives,
    },
    Scenario {
        rule: "the source stays closed until it knows the outcome",
        fault: "move: the source resumes after a lost response",
        steps: the_commit_is_late,
    },
    Scenario {
        rule: "a place is replaced only as it was read",
        fault: "move: the place is written without a condition",
        steps: the_commit_arrives_again,
    },
    Scenario {
        rule: "a part is created only if it is absent",
        fault: "move: a part is created although it exists",
        steps: the_first_record_arrives_again,
    },
    Scenario {
        rule: "every leader of the target creates the part",
        fault: "move: a new leader does not open what has moved to its shard",
        steps: the_target_restarts,
    },
    Scenario {
        rule: "only the part that the place names is served",
        fault: "move: the first part is served",
        steps: the_source_restarts,
    },
    Scenario {
        rule: "a new leader reads the places before it serves",
        fault: "move: a new leader does not reread places",
        steps: the_source_is_replaced,
    },
    Scenario {
        rule: "an older place is ignored",
        fault: "move: an older place is followed",
        steps: a_read_of_the_place_is_slow,
    },
    Scenario {
        rule: "a closed stream is neither trimmed nor drained",
        fault: "move: the record of a closed stream changes",
        steps: |site| while_the_commit_waits(site, trim_first_record),
    },
    Scenario {
        rule: "writes of the stream record are settled before the commit",
        fault: "move: a write of the record is in doubt at the commit",
        steps: a_trim_is_late,
    },
    Scenario {
        rule: "a drained copy is flushed before it is named",
        fault: "move: a drained copy is named before it is flushed",
        steps: the_power_fails_after_a_drain,
    },
    Scenario {
        rule: "a record counts only while its part is the current one",
        fault: "move: a part is collected by an old place",
        steps: the_source_misses_the_second_move,
    },
    Scenario {
        rule: "a missing record proves nothing",
        fault: "move: a missing record counts as naming nothing",
        steps: the_target_misses_the_move,
    },
    Scenario {
        rule: "a closed stream confirms no acknowledgements",
        fault: "move: cursors change after the handover is made",
        steps: pulsar::acknowledge_during_a_move,
    },
    Scenario {
        rule: "each attempt has a handover of its own",
        fault: "move: all handovers of a stream have one key",
        steps: handovers::that_of_a_failed_move_arrives,
    },
    Scenario {
        rule: "the write of a handover is not repeated",
        fault: "move: the write of a handover is repeated",
        steps: handovers::it_arrives_again,
    },
    Scenario {
        rule: "a handover is durable at the target before it is cleared",
        fault: "move: the handover is cleared before the cursors are durable",
        steps: handovers::the_target_takes_it_and_restarts,
    },
    Scenario {
        rule: "a handover is cleared before anything changes",
        fault: "move: cursors change before the handover is cleared",
        steps: handovers::the_target_acknowledges_and_restarts,
    },
    Scenario {
        rule: "a handover that is not cleared travels on",
        fault: "move: a handover that is not cleared is dropped",
        steps: handovers::the_partition_moves_on_at_once,
    },
    Scenario {
        rule: "a handover travels on as a copy",
        fault: "move: all handovers of a stream have one key",
        steps: handovers::it_is_cleared_late,
    },
    Scenario {
        rule: "a deletion waits for the place to disappear",
        fault: "move: a deletion does not wait for places",
        steps: the_target_misses_the_deletion,
    },
    Scenario {
        rule: "only the shard that a place names deletes it",
        fault: "move: any node removes a place",
        steps: the_target_misses_the_deletion,
    },
    Scenario {
        rule: "a place is deleted only as it was read",
        fault: "move: any place is removed",
        steps: the_source_misses_its_commit,
    },
    Scenario {
        rule: "the topic is reread when a partition arrives",
        fault: "move: the target does not reread the topic",
        steps: the_commit_follows_the_deletion,
    },
    Scenario {
        rule: "a new leader reads the topics after the places",
        fault: "move: a new leader does not reread topics",
        steps: the_successor_misses_the_deletion,
    },
    Scenario {
        rule: "a shard with an earlier part is not empty",
        fault: "retire: earlier parts do not count",
        steps: retirement::the_drain_is_held_up,
    },
    Scenario {
        rule: "a shard stops before it is found empty",
        fault: "retire: a shard is checked before it stops",
        steps: retirement::the_commit_follows_the_check,
    },
    Scenario {
        rule: "a retired shard that a place names is founded again",
        fault: "retire: a shard is never founded again",
        steps: retirement::the_commit_follows_the_retirement,
    },
];

fn topics_key() -> Key {
    Key::of("topic")
}

pub(super) fn streams_key(node: u32) -> Key {
    shard_key(ShardId(node - 1)).word("stream")
}

/// Begins `call`, and returns what waits a limited time for its result.
fn begin<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> impl Fn(Duration) -> Option<T> {
    let (sender, result) = mpsc::sync_channel(1);
    thread::spawn(move || sender.try_send(call()).is_ok());
    move |at_most| result.recv_timeout(at_most).ok()
}

impl Site {
    fn catalog(&self, node: u32) -> Arc<Catalog> {
        self.node(node).expect("it runs").catalog().clone()
    }

    /// The first partition of a topic, if a node serves it soon.
    pub(in crate::cluster) fn partition(
        &self,
        node: u32,
        name: &str,
    ) -> Option<(Arc<Topic>, Stream)> {
        let find = || {
            let topic = self.catalog(node).get(name)?;
            let stream = topic.here().find(|it| !it.has_left())?.clone();
            Some((topic, stream))
        };
        self.wait_under(&Key::root(), STEP_MAX, |_| find().is_some());
        find()
    }

    /// Begins to move a topic's partition, and waits a moment for that to end.
    pub(in crate::cluster) fn move_topic(&self, name: &str, (from, to): (u32, u32), drains: bool) {
        let Some((topic, stream)) = self.partition(from, name) else { return };
        let catalog = self.catalog(from);
        let request = MoveRequest { to: ShardId(to - 1), drains, replicas: Vec::new() };
        begin(move || catalog.moves.move_now(&topic, &stream, &request))(MOMENT);
    }

    pub(in crate::cluster) fn move_to(&self, from: u32, to: u32) {
        self.move_topic(TOPIC, (from, to), false);
    }

    /// Moves the partition to B, and returns as soon as metadata says that it is drained.
    fn drain_to_b(&self) {
        let (catalog, (_, stream)) =
            (self.catalog(A), self.partition(A, TOPIC).expect("it is on A"));
        self.move_topic(TOPIC, (A, B), true);
        let is_drained =
            || catalog.earlier_parts.of(stream.id()).is_ok_and(|it| it == Some(Vec::new()));
        self.wait_under(&streams_key(B), STEP_MAX, |_| is_drained());
    }

    /// Appends through each node that believes it serves the partition.
    fn write_anywhere(&self) {
        let serving = self.running().filter(|node| !served(node.catalog()).is_empty());
        serving.for_each(|node| _ = self.write(node.node(), RECORD));
    }

    fn collect_on(&self, node: u32) {
        self.catalog(node).earlier_parts.collect();
        reclaim(&self.catalog(node));
    }

    pub(in crate::cluster) fn restart(&mut self, node: u32) {
        self.end(node, End::Kill);
        self.start(node);
    }

    pub(in crate::cluster) fn deliver(&self, node: u32) {
        self.machines[&node].uplink.deliver();
    }

    fn cut_power_of_both(&mut self) {
        [A, B].into_iter().for_each(|node| self.end(node, End::PowerCut));
    }

    /// So many nodes, which all know the topic that is to be deleted.
    fn found_with_doomed(&mut self, nodes: u32) {
        self.found(nodes);
        self.create_on(A, DOOMED, 1);
        self.running().for_each(|node| drop(node.catalog().refresh()));
    }

    /// Deletes the topic through a node. Whether that is confirmed within a second.
    fn delete_doomed(&self, node: u32) -> bool {
        let catalog = self.catalog(node);
        begin(move || catalog.delete(DOOMED).is_ok())(SECOND) == Some(true)
    }

    fn assert_deleted(&self) {
        thread::sleep(SECOND);
        for topic in self.running().filter_map(|node| node.catalog().get(DOOMED)) {
            let is_taken = begin(move || topic.here().any(takes_record))(SECOND);
            assert_ne!(is_taken, Some(true), "a deleted topic takes a record");
        }
    }
}

fn the_power_fails_after_a_move(site: &mut Site) {
    site.found(2);
    let weak = BTreeMap::from([("thetis.durability".to_owned(), "memory".to_owned())]);
    site.catalog(A).set_configs(TOPIC, weak).expect("nothing fails yet");
    site.write(A, RECORD);
    site.move_to(A, B);
    site.cut_power_of_both();
}

fn while_the_commit_waits(site: &mut Site, act: fn(&Site)) {
    site.found(2);
    site.access(A, Access::Held(places_key()));
    site.move_to(A, B);
    act(site);
    site.access(A, Access::Open);
    site.partition(B, TOPIC);
}

fn trim_first_record(site: &Site) {
    let (_, stream) = site.partition(A, TOPIC).expect("it is on A");
    site.shared.clients.trim(&stream, Offset(1));
}

/// The source has sent the commit, and got no response.
pub(super) fn commit_late(site: &Site, name: &str, (from, to): (u32, u32)) {
    site.access(from, Access::Late(places_key()));
    site.move_topic(name, (from, to), false);
}

fn the_commit_of_a_former_leader_arrives(site: &mut Site) {
    site.found(2);
    commit_late(site, TOPIC, (A, B));
    site.restart(A);
    site.write(A, RECORD);
    site.deliver(A);
}

fn the_commit_is_late(site: &mut Site) {
    site.found(2);
    commit_late(site, TOPIC, (A, B));
    site.write(A, RECORD);
    site.deliver(A);
}

fn the_commit_arrives_again(site: &mut Site) {
    site.found(2);
    commit_late(site, TOPIC, (A, B));
    site.access(A, Access::Open);
    site.move_to(B, A);
    site.write(A, RECORD);
    site.deliver(A);
    site.cut_power_of_both();
}

fn the_first_record_arrives_again(site: &mut Site) {
    site.found(2);
    site.access(B, Access::LateOnce(streams_key(B)));
    site.drain_to_b();
    site.collect_on(A);
    site.deliver(B);
    site.restart(B);
}

fn the_target_restarts(site: &mut Site) {
    site.found(2);
    site.access(B, Access::Deaf(places_key()));
    site.move_to(A, B);
    site.restart(B);
}

fn the_source_restarts(site: &mut Site) {
    site.found(2);
    site.move_to(A, B);
    site.write(B, RECORD);
    site.restart(A);
    site.await_whole();
    site.write_anywhere();
}

fn the_source_is_replaced(site: &mut Site) {
    site.found(3);
    [B, C].into_iter().for_each(|node| site.access(node, Access::Deaf(places_key())));
    site.move_to(A, B);
    site.lose(A);
    site.write(site.successor().0, RECORD);
}

fn a_read_of_the_place_is_slow(site: &mut Site) {
    site.found(2);
    site.move_to(A, B);
    site.write(B, RECORD);
    let (catalog, (topic, stream)) = (site.catalog(B), site.partition(B, TOPIC).expect("it moved"));
    site.access(B, Access::SlowOnce(places_key(), SECOND));
    let refreshed = begin(move || catalog.moves.refresh_place(&topic, stream.id()));
    thread::sleep(MOMENT);
    site.move_to(B, A);
    refreshed(STEP_MAX);
    let (view, stream) = (site.catalog(B).view(), site.partition(A, TOPIC).expect("it moved").1);
    assert_eq!(view.place(stream.id()).part, stream.part(), "B keeps sending clients to itself");
}

fn a_trim_is_late(site: &mut Site) {
    site.found(2);
    site.access(A, Access::LateOnce(streams_key(A)));
    trim_first_record(site);
    site.move_to(A, B);
    site.deliver(A);
    site.restart(A);
}

fn the_power_fails_after_a_drain(site: &mut Site) {
    site.found(2);
    site.drain_to_b();
    site.cut_power_of_both();
}

fn the_source_misses_the_second_move(site: &mut Site) {
    site.found(3);
    site.move_to(A, B);
    site.write(B, RECORD);
    site.access(A, Access::Deaf(places_key()));
    site.move_to(B, C);
    site.write(C, RECORD);
    [B, A].into_iter().for_each(|node| site.collect_on(node));
}

fn the_target_misses_the_move(site: &mut Site) {
    site.found(2);
    site.access(B, Access::Deaf(places_key()));
    site.move_to(A, B);
    site.collect_on(A);
}

fn the_target_misses_the_deletion(site: &mut Site) {
    site.found_with_doomed(2);
    site.move_topic(DOOMED, (A, B), false);
    site.partition(B, DOOMED);
    site.access(B, Access::Deaf(topics_key()));
    if site.delete_doomed(A) {
        site.assert_deleted();
    }
}

fn the_source_misses_its_commit(site: &mut Site) {
    site.found_with_doomed(3);
    site.move_topic(DOOMED, (A, B), false);
    site.partition(B, DOOMED);
    site.access(B, Access::Deaf(places_key()));
    site.move_topic(DOOMED, (B, A), false);
    site.partition(A, DOOMED);
    site.access(A, Access::Deaf(topics_key()));
    if site.delete_doomed(C) {
        site.assert_deleted();
    }
}

fn the_commit_follows_the_deletion(site: &mut Site) {
    site.found_with_doomed(2);
    site.access(B, Access::Deaf(topics_key()));
    commit_late(site, DOOMED, (A, B));
    if site.delete_doomed(A) {
        site.deliver(A);
        site.assert_deleted();
    }
}

fn the_successor_misses_the_deletion(site: &mut Site) {
    site.found_with_doomed(3);
    [B, C].into_iter().for_each(|node| site.access(node, Access::Deaf(topics_key())));
    if site.delete_doomed(A) {
        site.lose(A);
        site.successor();
        site.assert_deleted();
    }
}

pub(in crate::cluster) fn the_first_commit_follows_the_deletion(site: &mut Site) {
    site.found_with_doomed(3);
    site.access(A, Access::LateOnce(places_key()));
    site.move_topic(DOOMED, (A, B), false);
    site.move_topic(DOOMED, (B, C), false);
    thread::sleep(SECOND);
    site.access(B, Access::Deaf(places_key()));
    assert!(site.delete_doomed(C));
    site.deliver(A);
    site.access(B, Access::Open);
    let places = || site.meta.range(&KeyRange::under(places_key()), 1).expect("memory works").items;
    assert!(site.wait(STEP_MAX, |_| places().is_empty()), "the place of a deleted topic stays");
}

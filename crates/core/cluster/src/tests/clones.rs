//! All nodes and the metadata were copied, and both clusters went on. Then a replica gets the directory of the other one.

use std::cmp::Reverse;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use thetis_catalog::Environment;
use thetis_journal::{OsDisk, extent};
use thetis_meta::{Key, Write, items};
use thetis_types::ShardId;
use thetis_types::clock::SeededEntropy;
use thetis_types::testing::eventually;

use crate::records::alive_key;
use crate::tests::losses::{appends, copy_tree, three};
use crate::tests::nodes::{Place, Started, contents, replicas_are, says, stream};

const NAMES: [u64; 3] = [11, 12, 13];

const ANOTHER_PAST: &str = "has another past";

fn journal(place: &Place, name: u64) -> PathBuf {
    place.directory(name).join("journal-0")
}

fn stop(place: &Place, nodes: [Started; 3]) {
    drop(nodes);
    NAMES.into_iter().for_each(|name| place.await_stopped(name));
}

fn copy_metadata(from: &Place, seed: u64) -> Place {
    let mut copy = Place::new();
    copy.environment.entropy = Arc::new(SeededEntropy::new(seed));
    for item in items(&*from.environment.meta, Key::root()).map(Result::unwrap) {
        if (1..=3).all(|node| item.key != alive_key(node)) {
            let _ = copy.environment.meta.write(Write::put(item.key, item.stored.value)).unwrap();
        }
    }
    copy
}

/// Starts the nodes, and has them open the shard `openings` times, each time for one `record`.
fn go_on(place: &Place, openings: usize, record: &str) {
    let nodes = NAMES.map(|name| place.start(name));
    for _ in 0..openings {
        appends(&nodes.each_ref(), record);
        for node in &nodes {
            node.server.served(ShardId(0)).inspect(|it| it.disk.stop());
        }
    }
    appends(&nodes.each_ref(), record);
    replicas_are(&nodes[0], 3);
    let is_current = |node: &Started| {
        node.server.served(ShardId(0)).is_some()
            || node.local.replica_service.has_followed(ShardId(0))
    };
    eventually("each replica has a new stamp", || nodes.iter().all(is_current));
    stop(place, nodes);
}

fn records(nodes: &[&Started]) -> Vec<String> {
    let mut found = contents(&stream(nodes, 0));
    // An append whose outcome was unknown is made again.
    found.dedup();
    found
}

fn one_says(nodes: &[Started], words: &str) {
    let faults = || nodes.iter().flat_map(|node| node.health.faults());
    eventually(words, || faults().any(|fault| fault.what.contains(words)));
}

fn original_and_copy() -> (Place, Place) {
    let original = Place::new();
    stop(&original, three(&original));
    let copy = copy_metadata(&original, 2);
    (original, copy)
}

/// A cluster and its clone, which have both gone on.
struct Parted {
    own: Place,
    clone: Place,
    /// The metadata from before they parted.
    backup: Environment,
    /// The nodes, with the one first whose replica goes furthest in the clone.
    names: [u64; 3],
}

impl Parted {
    fn new(openings_of_clone: usize) -> Parted {
        let (own, clone) = original_and_copy();
        let backup = copy_metadata(&own, 3).environment;
        for name in NAMES {
            copy_tree(&own.directory(name), &clone.directory(name));
        }
        go_on(&own, 0, "own");
        go_on(&clone, openings_of_clone, "foreign");
        let end =
            |name: &u64| extent(&OsDisk::existing(journal(&clone, *name)).unwrap()).unwrap().end;
        let mut names = NAMES;
        names.sort_by_key(|name| Reverse(end(name)));
        Parted { own, clone, backup, names }
    }

    fn restore_metadata(&mut self) {
        self.own.environment = self.backup.clone();
    }

    fn swap_journals(&self, name: u64) {
        let (own, foreign) = (journal(&self.own, name), journal(&self.clone, name));
        let aside = foreign.with_extension("aside");
        for (from, to) in [(&own, &aside), (&foreign, &own), (&aside, &foreign)] {
            fs::rename(from, to).unwrap();
        }
    }

    /// Starts a quorum in which the first node has the clone's replica, and follows the remedy of the error.
    fn check_one_wrong_replica(&self) {
        let [wrong, second, third] = self.names;
        self.swap_journals(wrong);
        let (misled, second) = (self.own.start(wrong), self.own.start(second));
        says(&misled, ANOTHER_PAST);
        drop(misled);
        self.own.await_stopped(wrong);
        fs::remove_dir_all(journal(&self.own, wrong)).unwrap();
        let (emptied, third) = (self.own.start(wrong), self.own.start(third));
        assert_eq!(records(&[&emptied, &second, &third]), ["first", "own"]);
        appends(&[&emptied, &second, &third], "later");
    }
}

#[test]
fn the_replica_of_a_clone_replaces_no_other() {
    let parted = Parted::new(8);
    let [wrong, second, third] = parted.names;
    parted.swap_journals(wrong);
    // These two are a quorum, and the wrong replica goes further.
    let (misled, second) = (parted.own.start(wrong), parted.own.start(second));
    says(&misled, "if its directory is from a clone");
    let third = parted.own.start(third);
    assert_eq!(records(&[&misled, &second, &third]), ["first", "own"]);
    appends(&[&second, &third], "later");
}

#[test]
fn the_replica_of_a_long_running_clone_replaces_no_other() {
    Parted::new(24).check_one_wrong_replica();
}

#[test]
fn the_replica_of_a_clone_replaces_no_other_after_a_declared_restore() {
    let mut parted = Parted::new(8);
    parted.restore_metadata();
    parted.own.restored = "today";
    parted.check_one_wrong_replica();
}

#[test]
fn two_replicas_of_a_clone_do_not_outvote_the_third_after_a_restore_of_the_metadata() {
    let mut parted = Parted::new(8);
    parted.restore_metadata();
    let [first, second, sound] = parted.names;
    let swap = || [first, second].into_iter().for_each(|name| parted.swap_journals(name));
    swap();
    let nodes = [sound, first, second].map(|name| parted.own.start(name));
    one_says(&nodes, ANOTHER_PAST);
    stop(&parted.own, nodes);
    swap();
    let nodes = NAMES.map(|name| parted.own.start(name));
    eventually("all records are served", || records(&nodes.each_ref()) == ["first", "own"]);
}

#[test]
fn a_quorum_that_is_far_ahead_of_restored_metadata_is_served_after_a_wait_for_the_rest() {
    let (own, restored) = original_and_copy();
    go_on(&own, 24, "own");
    NAMES.into_iter().for_each(|name| copy_tree(&own.directory(name), &restored.directory(name)));
    let nodes = [NAMES[0], NAMES[1]].map(|name| restored.start(name));
    one_says(&nodes, "too few other replicas do");
    eventually("all records are served", || records(&nodes.each_ref()) == ["first", "own"]);
    assert!(nodes.iter().all(|it| it.local.replica_service.stopped().is_empty()));
}

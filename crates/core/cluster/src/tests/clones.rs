//! All nodes and the metadata were copied, and both clusters went on. Then a replica gets the directory of the other one.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use thetis_journal::{OsDisk, extent};
use thetis_meta::{Key, Write, items};
use thetis_types::ShardId;
use thetis_types::clock::SeededEntropy;
use thetis_types::testing::eventually;

use crate::records::alive_key;
use crate::tests::losses::{appends, copy_tree, three};
use crate::tests::nodes::{Place, Started, contents, replicas_are, says, stream};

const NAMES: [u64; 3] = [11, 12, 13];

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
    stop(place, nodes);
}

fn records(nodes: &[&Started]) -> Vec<String> {
    let mut found = contents(&stream(nodes, 0));
    // An append whose outcome was unknown is made again.
    found.dedup();
    found
}

fn original_and_copy() -> (Place, Place) {
    let original = Place::new();
    stop(&original, three(&original));
    let copy = copy_metadata(&original, 2);
    (original, copy)
}

/// With `is_restored`, the cluster also gets back its metadata from before the two parted.
fn gets_directory_of_clone(openings: usize, is_restored: bool, refusal: &str) {
    let (mut own, clone) = original_and_copy();
    let backup = copy_metadata(&own, 3).environment;
    NAMES.into_iter().for_each(|name| copy_tree(&own.directory(name), &clone.directory(name)));
    go_on(&own, 0, "own");
    go_on(&clone, openings, "foreign");
    if is_restored {
        own.environment = backup;
    }
    let end = |name: &u64| extent(&OsDisk::existing(journal(&clone, *name)).unwrap()).unwrap().end;
    let wrong = NAMES.into_iter().max_by_key(end).unwrap();
    fs::remove_dir_all(journal(&own, wrong)).unwrap();
    fs::rename(journal(&clone, wrong), journal(&own, wrong)).unwrap();

    // These two are a quorum, and the wrong replica goes further.
    let sound = Vec::from_iter(NAMES.into_iter().filter(|it| *it != wrong));
    let (misled, second) = (own.start(wrong), own.start(sound[0]));
    says(&misled, refusal);
    let third = own.start(sound[1]);
    assert_eq!(records(&[&misled, &second, &third]), ["first", "own"]);
    appends(&[&second, &third], "later");
}

#[test]
fn the_replica_of_a_clone_replaces_no_other() {
    gets_directory_of_clone(8, false, "if its directory is from a clone");
}

#[test]
fn the_replica_of_a_long_running_clone_replaces_no_other() {
    gets_directory_of_clone(24, false, "too few other replicas confirm it");
}

#[test]
fn the_replica_of_a_clone_replaces_no_other_after_a_restore_of_the_metadata() {
    gets_directory_of_clone(8, true, "too few other replicas confirm it");
}

#[test]
fn replicas_that_are_all_far_ahead_of_restored_metadata_are_served() {
    let (own, restored) = original_and_copy();
    go_on(&own, 24, "own");
    NAMES.into_iter().for_each(|name| copy_tree(&own.directory(name), &restored.directory(name)));
    let nodes = NAMES.map(|name| restored.start(name));
    eventually("all records are served", || records(&nodes.each_ref()) == ["first", "own"]);
    assert!(nodes.iter().all(|it| it.local.replica_service.stopped().is_empty()));
}

//! Files of a member that are changed, cut short, missing or older than they were.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thetis_meta::{EMBEDDED_FILE, MetaStore, Wake};
use thetis_raft::{LOG_FILE, Member, verify};
use thetis_types::testing::eventually;

use crate::rig::{Node, World, cluster, has, key, leader, listener, options, put};

const CARD_FILE: &str = "member.id";
const FILES: [&str; 3] = [CARD_FILE, LOG_FILE, EMBEDDED_FILE];

/// Damages a node's files, given a text that they contain.
type Harm<'a> = &'a dyn Fn(&Node, &str);

fn path(node: &Node, name: &str) -> PathBuf {
    node.directory.path().join(name)
}

/// Changes one byte wherever the file has this text.
fn change(path: &Path, text: &str) {
    let bytes = fs::read(path).unwrap();
    let file = OpenOptions::new().write(true).open(path).unwrap();
    let places = bytes.windows(text.len()).enumerate().filter(|(_, it)| *it == text.as_bytes());
    let changed = places.map(|(at, _)| file.write_all_at(b"#", at as u64).unwrap()).count();
    assert!(changed > 0, "{} lacks {text}", path.display());
}

fn cut_short(path: &Path) {
    OpenOptions::new().write(true).open(path).unwrap().set_len(5000).unwrap();
}

fn set_aside(node: &Node) -> usize {
    fs::read_dir(path(node, "set-aside")).map_or(0, Iterator::count)
}

fn wait_until_repaired(node: &Node) {
    eventually("the repair", || node.member().faults().is_empty().then_some(()));
}

/// Copies the files of a member; it runs again afterwards.
fn back_up(node: &mut Node) -> [Vec<u8>; 3] {
    node.stop();
    let files = FILES.map(|name| fs::read(path(node, name)).unwrap());
    node.restart();
    files
}

fn restore(node: &Node, backup: &[Vec<u8>; 3], names: &[&str]) {
    for (name, bytes) in FILES.iter().zip(backup).filter(|(name, _)| names.contains(name)) {
        fs::write(path(node, name), bytes).unwrap();
    }
}

#[test]
fn a_stopped_member_is_repaired_and_keeps_its_name() {
    let mut nodes = cluster(3, &World::default());
    let follower = (leader(&nodes) + 1) % 3;
    nodes.rotate_left(follower);
    let id = nodes[0].id();
    let backup = back_up(&mut nodes[0]);
    let harms: [Harm<'_>; 11] = [
        &|node, text| change(&path(node, LOG_FILE), text),
        &|node, text| change(&path(node, EMBEDDED_FILE), text),
        &|node, _| cut_short(&path(node, LOG_FILE)),
        &|node, _| cut_short(&path(node, EMBEDDED_FILE)),
        &|node, _| fs::write(path(node, EMBEDDED_FILE), "").unwrap(),
        &|node, _| fs::write(path(node, CARD_FILE), "THM1 nonsense").unwrap(),
        &|node, _| fs::remove_file(path(node, LOG_FILE)).unwrap(),
        &|node, _| FILES[1..].iter().for_each(|name| fs::remove_file(path(node, name)).unwrap()),
        &|node, _| restore(node, &backup, &[LOG_FILE]),
        &|node, _| restore(node, &backup, &[EMBEDDED_FILE]),
        &|node, _| restore(node, &backup, &FILES),
    ];
    for (number, harm) in harms.iter().enumerate() {
        let name = format!("key number {number}");
        put(nodes[0].member(), &name);
        assert!(has(nodes[0].member(), &name));
        nodes[0].stop();
        harm(&nodes[0], &name);
        nodes[0].restart();
        assert_eq!(nodes[0].id(), id);
        assert!(has(nodes[0].member(), &name) && has(nodes[0].member(), "key number 0"), "{name}");
        wait_until_repaired(&nodes[0]);
    }
    assert!(set_aside(&nodes[0]) >= 8);
    // It votes again.
    let other = leader(&nodes).max(1);
    nodes[other].stop();
    put(nodes[0].member(), "together");
}

/// The entry is on two members. One is down, and the other has forgotten it.
#[test]
#[ignore = "ci: slow"]
fn a_member_that_forgot_an_entry_elects_nobody_who_lacks_it() {
    let mut nodes = cluster(3, &World::default());
    let backup = back_up(&mut nodes[1]);
    nodes[2].stop();
    put(nodes[1].member(), "acknowledged");
    nodes[0].stop();
    nodes[1].stop();
    restore(&nodes[1], &backup, &[LOG_FILE, EMBEDDED_FILE]);
    nodes[1].restart();
    // A restart does not end the doubt.
    nodes[1].restart();
    nodes[2].restart();
    nodes[2].member().get(&key("acknowledged")).unwrap_err();
    assert!(nodes[1].member().faults()[0].what.contains("has no vote"));
    nodes[0].restart();
    assert!(nodes.iter().all(|node| has(node.member(), "acknowledged")));
    wait_until_repaired(&nodes[1]);
}

#[test]
fn one_of_two_members_is_repaired_by_the_other() {
    let mut nodes = cluster(2, &World::default());
    put(nodes[0].member(), "kept");
    nodes.iter_mut().for_each(Node::stop);
    for name in [LOG_FILE, EMBEDDED_FILE] {
        fs::remove_file(path(&nodes[0], name)).unwrap();
    }
    nodes.iter_mut().for_each(Node::restart);
    assert!(has(nodes[0].member(), "kept"));
}

/// Nothing can tell the two that they have lost an entry. The third must not mix its history with theirs.
#[test]
fn a_member_whose_entries_a_restored_majority_lacks_keeps_its_files_and_follows() {
    let mut nodes = cluster(3, &World::default());
    let backups = [back_up(&mut nodes[0]), back_up(&mut nodes[1])];
    (0..50).for_each(|_| put(nodes[2].member(), "undone"));
    let term = nodes[2].member().status().term;
    assert!(has(nodes[2].member(), "undone"));
    nodes.iter_mut().for_each(Node::stop);
    for (node, backup) in nodes.iter_mut().zip(&backups) {
        restore(node, backup, &FILES);
        node.restart();
    }
    put(nodes[0].member(), "instead");
    // The same leader in the same term would give its entries the same ids again.
    while nodes[0].member().status().term <= term {
        let first = leader(&nodes);
        nodes[first].restart();
        put(nodes[0].member(), "instead");
    }
    nodes[2].restart();
    assert!(has(nodes[2].member(), "instead") && !has(nodes[2].member(), "undone"));
    assert_eq!(set_aside(&nodes[2]), 2);
}

#[test]
fn running_members_find_damage_and_repair_it_in_place() {
    let mut nodes = cluster(3, &World::default());
    let first = leader(&nodes);
    nodes.rotate_left(first);
    put(nodes[0].member(), "precious");
    let watch = nodes[0].member().watch(&key("later")).unwrap();
    let metadata = path(&nodes[0], EMBEDDED_FILE);
    let is_flushed = || fs::read(&metadata).unwrap().windows(8).any(|it| it == b"precious");
    eventually("the flush", || is_flushed().then_some(()));
    assert!(has(nodes[1].member(), "precious"));
    change(&metadata, "precious");
    fs::remove_file(path(&nodes[1], LOG_FILE)).unwrap();
    fs::remove_file(path(&nodes[2], CARD_FILE)).unwrap();
    eventually("the scrub", || {
        assert!(has(nodes[0].member(), "precious"));
        let are_back = path(&nodes[1], LOG_FILE).exists() && path(&nodes[2], CARD_FILE).exists();
        (set_aside(&nodes[0]) > 0 && are_back).then_some(())
    });
    nodes.iter().for_each(wait_until_repaired);
    while watch.try_wake().is_some() {}
    put(nodes[1].member(), "later");
    assert_eq!(eventually("the watch", || watch.try_wake()), Wake::Changed);
    nodes.iter_mut().for_each(Node::stop);
    nodes.iter_mut().for_each(Node::restart);
    assert!(nodes.iter().all(|node| has(node.member(), "precious")));
}

#[test]
fn a_sole_member_with_damaged_metadata_says_what_to_do_and_moves_nothing() {
    let mut nodes = cluster(1, &World::default());
    put(nodes[0].member(), "precious");
    nodes[0].stop();
    change(&path(&nodes[0], EMBEDDED_FILE), "precious");
    let refused = Member::open(nodes[0].directory.path(), options(listener())).err().unwrap();
    assert!(refused.to_string().contains("from a backup"), "{refused}");
    assert_eq!(set_aside(&nodes[0]), 0);
}

#[test]
fn a_sole_member_whose_log_is_deleted_acknowledges_only_what_a_new_log_has() {
    let nodes = cluster(1, &World::default());
    put(nodes[0].member(), "before");
    // It is applied, which the repair needs.
    assert!(has(nodes[0].member(), "before"));
    fs::remove_file(path(&nodes[0], LOG_FILE)).unwrap();
    put(nodes[0].member(), "after");
    assert!(path(&nodes[0], LOG_FILE).exists() && has(nodes[0].member(), "before"));
}

/// A directory in the place of the file that the card is written to stands in for a full disk.
#[test]
fn a_member_whose_disk_refused_writes_resumes_without_a_restart() {
    let nodes = cluster(3, &World::default());
    let obstacle = path(&nodes[0], "member.id.new");
    eventually("the obstacle", || fs::create_dir(&obstacle).ok());
    put(nodes[1].member(), "before");
    eventually("the fault", || {
        nodes[0].member().faults().into_iter().find(|it| it.what.contains("cannot keep"))
    });
    put(nodes[1].member(), "meanwhile");
    fs::remove_dir(&obstacle).unwrap();
    assert!(has(nodes[0].member(), "meanwhile"));
    wait_until_repaired(&nodes[0]);
    assert_eq!(set_aside(&nodes[0]), 0);
}

#[test]
fn a_scrub_on_request_returns_when_the_damage_is_repaired() {
    let mut nodes = cluster(3, &World::default());
    let follower = (leader(&nodes) + 1) % 3;
    nodes.rotate_left(follower);
    put(nodes[0].member(), "precious");
    let scrub = || nodes[0].member().scrub(Duration::from_secs(180)).unwrap();
    let sound = scrub();
    assert!(sound.damaged.is_empty() && sound.repaired == 0 && sound.bytes > 0, "{sound:?}");
    for name in [LOG_FILE, EMBEDDED_FILE] {
        let before = set_aside(&nodes[0]);
        cut_short(&path(&nodes[0], name));
        assert_eq!(scrub().damaged, [], "{name}");
        assert!(set_aside(&nodes[0]) > before, "{name}");
    }
    fs::remove_file(path(&nodes[0], CARD_FILE)).unwrap();
    assert_eq!(scrub().damaged, []);
    assert!(path(&nodes[0], CARD_FILE).exists() && has(nodes[0].member(), "precious"));
    nodes[0].stop();
    assert_eq!(verify(nodes[0].directory.path()).unwrap(), []);
}

#[test]
fn a_scrub_on_request_names_the_file_that_cannot_be_repaired() {
    let mut nodes = cluster(2, &World::default());
    nodes[1].stop();
    fs::remove_file(path(&nodes[0], LOG_FILE)).unwrap();
    // Without room, no repair begins.
    fs::create_dir(path(&nodes[0], "raft.room")).unwrap();
    let damaged = nodes[0].member().scrub(Duration::ZERO).unwrap().damaged;
    assert_eq!(Vec::from_iter(damaged.iter().map(|it| it.file)), [LOG_FILE], "{damaged:?}");
}

#[test]
fn the_files_of_a_stopped_member_are_verified_and_stay_as_they_are() {
    let mut nodes = cluster(1, &World::default());
    let node = &mut nodes[0];
    let older = back_up(node);
    put(node.member(), "precious");
    verify(node.directory.path()).unwrap_err();
    node.stop();
    let contents = || FILES.map(|name| fs::read(path(node, name)).ok());
    let sound = contents().map(Option::unwrap);
    let expect = |expected: &[&str]| {
        let before = contents();
        let found = verify(node.directory.path()).unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.file)), expected, "{found:?}");
        assert!(contents() == before && set_aside(node) == 0);
        restore(node, &sound, &FILES);
    };
    expect(&[]);
    for name in FILES {
        change(&path(node, name), if name == CARD_FILE { "THM1" } else { "precious" });
        expect(&[name]);
        fs::write(path(node, name), "").unwrap();
        expect(&[name]);
        fs::remove_file(path(node, name)).unwrap();
        expect(&[name]);
    }
    restore(node, &older, &[LOG_FILE]);
    expect(&[LOG_FILE]);
    FILES[..2].iter().for_each(|name| fs::remove_file(path(node, name)).unwrap());
    expect(&[LOG_FILE]);
}

#[test]
fn the_files_of_another_cluster_are_not_taken_for_those_of_a_member() {
    let mut other = cluster(1, &World::default());
    put(other[0].member(), "foreign");
    let foreign = back_up(&mut other[0]);
    let mut nodes = cluster(2, &World::default());
    put(nodes[1].member(), "own");
    nodes[1].stop();
    let kept = fs::read(path(&nodes[1], CARD_FILE)).unwrap();

    restore(&nodes[1], &foreign, &[CARD_FILE]);
    let refused = Member::open(nodes[1].directory.path(), options(listener())).err().unwrap();
    assert!(refused.to_string().contains("member.id belongs to another cluster"), "{refused}");
    assert_eq!(set_aside(&nodes[1]), 0);

    fs::write(path(&nodes[1], CARD_FILE), kept).unwrap();
    restore(&nodes[1], &foreign, &[EMBEDDED_FILE]);
    nodes[1].restart();
    assert!(has(nodes[1].member(), "own") && !has(nodes[1].member(), "foreign"));
    assert!(path(&nodes[1], "set-aside/meta.redb.1").exists());
}

//! A forced new cluster from one survivor.

use std::fs;
use std::time::Duration;

use thetis_meta::{EMBEDDED_FILE, MetaError, MetaStore, Refusal, Write};
use thetis_raft::{LOG_FILE, Member, force_new_cluster, survey};
use thetis_types::testing::eventually;

use crate::rig::{
    Node, Random, World, cluster, directory, has, key, leader, listener, options, put,
};

/// Three stopped members. The first has the key `last` in its log only, and `leased` under a lease.
fn stopped_cluster() -> Vec<Node> {
    let mut nodes = cluster(3, &World::default());
    let metadata = nodes[0].directory.path().join(EMBEDDED_FILE);
    nodes[0].stop();
    let earlier = fs::read(&metadata).unwrap();
    nodes[0].restart();
    let store = nodes[0].member();
    let lease = eventually("a lease", || store.grant_lease(Duration::from_secs(600)).ok());
    let leased = Write::put(key("leased"), "v").with_lease(lease);
    eventually("a write", || store.write(leased.clone()).ok()).done().unwrap();
    put(store, "last");
    assert!(has(store, "last"));
    nodes.iter_mut().for_each(Node::stop);
    fs::write(metadata, earlier).unwrap();
    nodes
}

#[test]
fn one_survivor_goes_on_with_its_whole_log_and_old_members_stay_out() {
    let mut nodes = stopped_cluster();
    let path = nodes[0].directory.path().to_owned();
    let files = || [EMBEDDED_FILE, LOG_FILE].map(|name| fs::read(path.join(name)).unwrap());
    let untouched = files();
    let found = survey(&path).unwrap();
    assert!(found.applied < found.logged && found.log_fault.is_none());
    assert_eq!(found.members.len(), 3);
    assert!(has(&*found.metadata, "last") && !has(&*found.metadata, "leased"));
    let (old_cluster, id) = (found.cluster, found.member);
    drop(found);
    let failing = |store: &dyn MetaStore| {
        put(store, "half");
        Err(Refusal::Fenced.into())
    };
    force_new_cluster(&path, &Random, failing).unwrap_err();
    assert!(files() == untouched);

    let edit = |store: &dyn MetaStore| store.write(Write::put(key("edited"), "edited")).map(drop);
    let new_cluster = force_new_cluster(&path, &Random, edit).unwrap();
    assert_ne!(new_cluster, old_cluster);
    nodes.iter_mut().for_each(Node::restart);
    let status = nodes[0].member().status();
    assert_eq!((status.cluster, status.member, status.members.len()), (new_cluster, id, 1));
    assert!(matches!(survey(&path), Err(MetaError::Refused(Refusal::InUse { .. }))));
    leader(&nodes[1..]);
    put(nodes[1].member(), "old");
    let joined = directory();
    let seeds = vec![nodes[0].address.to_string()];
    let joined = Member::join(joined.path(), options(listener()), seeds).unwrap();
    for store in [nodes[0].member(), &joined] {
        let keys = ["last", "edited", "leased", "half", "old"].map(|name| has(store, name));
        assert_eq!(keys, [true, true, false, false, false]);
    }
}

#[test]
fn a_crash_while_the_files_are_moved_leaves_the_new_cluster() {
    let mut nodes = stopped_cluster();
    let path = nodes[0].directory.path().to_owned();
    let names = ["member.id", LOG_FILE, EMBEDDED_FILE];
    let read = || names.map(|name| fs::read(path.join(name)).unwrap());
    let old = read();
    let new_cluster = force_new_cluster(&path, &Random, |_| Ok(())).unwrap();
    let new = read();
    for moved in 0..=names.len() {
        fs::create_dir(path.join("forced")).unwrap();
        for (at, name) in names.iter().enumerate() {
            fs::write(path.join(name), if at < moved { &new[at] } else { &old[at] }).unwrap();
            if at >= moved {
                fs::write(path.join("forced").join(name), &new[at]).unwrap();
            }
        }
        nodes[0].restart();
        assert_eq!(nodes[0].member().status().cluster, new_cluster);
        assert!(has(nodes[0].member(), "last"));
        nodes[0].stop();
    }
}

#[test]
fn a_sole_member_that_lost_its_log_is_told_the_way_back() {
    let mut nodes = cluster(1, &World::default());
    put(nodes[0].member(), "kept");
    nodes[0].stop();
    let path = nodes[0].directory.path().to_owned();
    fs::remove_file(path.join(LOG_FILE)).unwrap();
    let refused = Member::open(&path, options(listener())).err().unwrap().to_string();
    assert!(refused.contains("raft.redb is lost") && refused.contains("force-new"), "{refused}");
    assert!(survey(&path).unwrap().log_fault.is_some());
    force_new_cluster(&path, &Random, |_| Ok(())).unwrap();
    nodes[0].restart();
    assert!(has(nodes[0].member(), "kept"));
}

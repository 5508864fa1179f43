//! Nodes that return with empty disks, in a cluster with external metadata and a bucket.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use thetis_catalog::{Format, MoveRequest, TopicSpec};
use thetis_stream::Stream;
use thetis_types::{Offset, Profile, ShardId, thread};

use super::clients::{TOPIC, served};
use super::machine::{End, Snapshot};
use super::scenarios::{A, B, C, RECORD, SECOND, Scenario};
use super::site::{HEALING_MAX, Site};
use crate::chance::{one_of, time_below};
use crate::{Outcome, Setting};

/// A second topic in the first shard, whose last record is only in the journal.
const LOCAL: &str = "local";

/// One for each safeguard.
pub const EMPTY_NODES: [Scenario; 2] = [
    Scenario {
        rule: "a journal with records is not given up",
        fault: "empty nodes: any journal begins again",
        steps: |site| remount(site, Profile::WalOnly),
    },
    Scenario {
        rule: "a topic waits for the records that are not uploaded",
        fault: "empty nodes: what was uploaded counts as all",
        steps: |site| remount(site, Profile::WalAsyncObject),
    },
];

/// Empties two or three nodes under load. The remainder of the seed by 8 decides what else happens.
#[must_use]
pub fn play_empty_nodes(setting: Setting) -> Outcome {
    let steps: [fn(&mut Site); 8] = [
        empty_repeatedly,
        replace_machines,
        delete_the_waiting_topic,
        give_the_records_up,
        change_the_profile_first,
        trim_first,
        move_first,
        |site| remount(site, one_of(&[Profile::WalOnly, Profile::WalAsyncObject])),
    ];
    super::play_steps(setting, steps[(setting.seed % 8) as usize])
}

fn with_profile(profile: Profile) -> BTreeMap<String, String> {
    [("thetis.profile".to_owned(), profile.to_string())].into()
}

fn found(site: &mut Site) {
    site.shared.bucket = Some(Default::default());
    site.add();
    site.make_topic();
    set_profile(site, TOPIC, one_of(&[Profile::ObjectWalSyncObject, Profile::WalSyncObject]));
    site.add();
    site.add();
    site.await_whole();
    site.shared.clients.are_writing.store(true, Ordering::Relaxed);
    thread::sleep(SECOND + time_below(SECOND));
}

fn set_profile(site: &Site, topic: &str, profile: Profile) {
    let catalog = site.node(A).expect("it runs").catalog();
    catalog.set_configs(topic, with_profile(profile)).expect("nothing fails yet");
}

fn local(site: &Site) -> Option<Stream> {
    site.running().find_map(|node| node.catalog().get(LOCAL)?.partition(0).cloned())
}

fn found_with_local(site: &mut Site, profile: Profile) {
    found(site);
    let (name, configs) = (LOCAL.to_owned(), with_profile(profile));
    let spec = TopicSpec { name, partitions: 1, format: Format::Kafka, configs };
    site.node(A).expect("it runs").catalog().create_here(spec).expect("nothing fails yet");
    assert!(site.shared.clients.write(&local(site).expect("it was created"), RECORD));
}

/// Empties the leader and one or both followers, and checks the topic in objects. Returns their old disks.
fn unmount(site: &mut Site) -> Vec<(u32, Snapshot)> {
    let nodes = one_of::<&[u32]>(&[&[A, B], &[A, C], &[A, B, C]]);
    // The leader last: a kill takes time, in which two followers could take the shard over.
    nodes.iter().rev().for_each(|node| site.end(*node, End::Kill));
    let disks = nodes.iter().map(|node| (*node, site.machines[node].snapshot())).collect();
    nodes.iter().for_each(|node| site.end(*node, End::DiskLost));
    nodes.iter().for_each(|node| site.start(*node));
    site.check_partitions();
    disks
}

/// The local topic is whole, or it is not served and a fault names it.
fn check_local(site: &Site) {
    let is_named =
        || site.running().flat_map(|it| it.health.faults()).any(|it| it.what.contains(LOCAL));
    assert!(site.wait(HEALING_MAX, |_| local(site).is_some() || is_named()), "it waits in silence");
    if let Some(stream) = local(site) {
        site.shared.clients.check(stream, || None);
    }
}

fn await_local(site: &Site) {
    site.await_whole();
    assert!(site.wait(HEALING_MAX, |_| local(site).is_some()), "the local topic still waits");
}

fn remount(site: &mut Site, profile: Profile) {
    found_with_local(site, profile);
    let disks = unmount(site);
    check_local(site);
    disks.into_iter().for_each(|(node, disks)| site.roll_back(node, disks));
    await_local(site);
    check_local(site);
}

fn empty_repeatedly(site: &mut Site) {
    found(site);
    for _ in 0..2 {
        unmount(site);
        thread::sleep(time_below(3 * SECOND));
    }
}

/// The new nodes have other numbers and addresses.
fn replace_machines(site: &mut Site) {
    found(site);
    let lost = one_of::<&[u32]>(&[&[A, B], &[B, C], &[A, B, C]]);
    for node in lost {
        site.end(*node, End::DiskLost);
        site.machines.remove(node);
    }
    lost.iter().for_each(|_| site.add());
    site.await_whole();
    let any = site.running().next().expect("three run");
    lost.iter().for_each(|node| any.operator.forget(*node).expect("no shard needs it"));
}

fn delete_the_waiting_topic(site: &mut Site) {
    found_with_local(site, Profile::WalOnly);
    let part = local(site).expect("it was created").part();
    let store = site.node(A).and_then(|it| it.catalog().store_of(part)).expect("A serves it");
    store.create_view(part, Profile::WalOnly).expect("nothing fails yet");
    unmount(site);
    site.node(B).expect("it runs").catalog().delete(LOCAL).expect("its shard is served");
}

fn give_the_records_up(site: &mut Site) {
    found_with_local(site, Profile::WalAsyncObject);
    unmount(site);
    let node = site.node(B).expect("it runs");
    assert!(
        !node.operator.elect(None, false).expect("nothing fails").is_empty()
            && local(site).is_none()
    );
    node.operator.elect(None, true).expect("nothing fails");
    await_local(site);
}

/// The profile promises more than the one under which the record was acknowledged.
fn change_the_profile_first(site: &mut Site) {
    found_with_local(site, one_of(&[Profile::WalOnly, Profile::WalAsyncObject]));
    let stream = local(site).expect("it was created");
    assert!(site.shared.clients.write(&stream, RECORD));
    site.shared.clients.trim(&stream, Offset(1));
    set_profile(site, LOCAL, one_of(&[Profile::WalSyncObject, Profile::ObjectWalSyncObject]));
    unmount(site);
    check_local(site);
    site.node(B).expect("it runs").catalog().delete(LOCAL).expect("its shard is served");
}

/// The trim stores a head that is not uploaded yet.
fn trim_first(site: &mut Site) {
    found(site);
    set_profile(site, TOPIC, Profile::WalSyncObject);
    let stream = served(site.node(A).expect("it runs").catalog()).remove(0);
    let clients = site.shared.clients.clone();
    assert!(clients.write(&stream, RECORD));
    while stream.uploads().materialized() == Some(stream.committed_end()) {
        thread::sleep(SECOND / 1000);
    }
    clients.trim(&stream, Offset(1));
    unmount(site);
}

/// The part that stays behind has an end, and is uploaded up to there.
fn move_first(site: &mut Site) {
    found_with_local(site, Profile::WalAsyncObject);
    let left = local(site).expect("it was created");
    assert!(
        site.wait(HEALING_MAX, |_| left.uploads().materialized() == Some(left.committed_end()))
    );
    let request = MoveRequest { to: ShardId(1), ..MoveRequest::default() };
    let catalog = site.node(A).expect("it runs").catalog();
    catalog.moves.request(&[(left.id(), request)]).expect("nothing fails yet");
    assert!(site.wait(HEALING_MAX, |_| local(site).is_some_and(|it| it.part() != left.part())));
    set_profile(site, LOCAL, Profile::ObjectWalSyncObject);
    thread::sleep(SECOND);
    unmount(site);
    await_local(site);
    check_local(site);
}

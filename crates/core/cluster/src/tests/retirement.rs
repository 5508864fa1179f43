//! Shards that end, come back for a late partition, or are founded on request.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Format, MoveRequest, Shard, TopicSpec, View};
use thetis_meta::Write;
use thetis_types::testing::eventually;
use thetis_types::{ShardId, StreamId};

use crate::records::{Retirement, State, level_key};
use crate::shards::FURTHER_SHARDS;
use crate::tests::nodes::{Place, Started, append, contents, make_topic, stream, whole};
use crate::{BalancerSettings, Error, Purpose};

fn start(place: &Place, name: u64, shard_bytes_max: u64) -> Started {
    let node = place.start(name);
    let interval = Duration::from_millis(100);
    let settings = BalancerSettings {
        is_automatic: false,
        interval,
        shard_bytes_max,
        ..BalancerSettings::default()
    };
    node.start_balancing(settings, Arc::new(())).unwrap();
    node
}

/// That keeps their periods in step.
#[test]
fn nodes_are_asked_for_their_load_while_balancing_is_off() {
    let place = Place::new();
    let nodes = [start(&place, 11, u64::MAX), place.start(12)];
    let (asks, asked) = std::sync::mpsc::channel();
    crate::calls::LOAD.serve(&nodes[1].local.replica_service, move |_| {
        let _ = asks.send(());
        None
    });
    eventually("the other node is asked", || asked.try_recv().ok());
}

fn state(place: &Place) -> State {
    State::read(&*place.environment.meta).unwrap()
}

/// Returns the epoch in which it is retired.
fn await_erased(place: &Place, shard: ShardId) -> u64 {
    eventually("the shard is retired and erased", || {
        let (term, _) = state(place).retired.remove(&shard)?;
        (term.retired == Some(Retirement::Erased)).then_some(term.epoch)
    })
}

fn await_contents(nodes: &[&Started], shard: ShardId, wanted: &[String]) {
    let moved = eventually("the partition is served in the shard", || {
        Some(stream(nodes, 0)).filter(|it| it.part().shard() == shard)
    });
    assert_eq!(contents(&moved), wanted);
}

/// Creates a topic as a node does that has not heard of the end of `shard`.
fn create_late(node: &Started, shard: ShardId) -> (String, StreamId) {
    let mut names = (0..).map(|number| format!("late-{number}"));
    eventually("the view is outdated for long enough", || {
        let outdated = Shard { owner: Some(node.node()), ..Shard::default() };
        node.catalog().set_view(View {
            shards: [(shard, outdated)].into(),
            ..View::clone(&node.catalog().view())
        });
        let (name, format, configs) = (names.next()?, Format::Kafka, BTreeMap::new());
        let topic =
            node.catalog().create(TopicSpec { name, partitions: 1, format, configs }).ok()?;
        Some((topic.name.clone(), topic.partitions[0].id())).filter(|(_, id)| id.shard() == shard)
    })
}

#[test]
fn the_shard_of_a_removed_node_is_retired_and_comes_back_for_late_topics() {
    let (place, shard) = (Place::new(), ShardId(0));
    let first = start(&place, 11, u64::MAX);
    make_topic(&first, 1);
    let old = stream(&[&first], 0);
    append(&old, "first").unwrap();
    let [second, third] = [12, 13].map(|name| start(&place, name, u64::MAX));
    whole(&[&first, &second, &third]);
    first.leave();
    eventually("the node is removed", || second.operator.forget(1).ok());
    let epoch = await_erased(&place, shard);
    assert_eq!(contents(&stream(&[&second, &third], 0)), ["first"]);
    for name in [12, 13] {
        let files = || fs::read_dir(place.directory(name).join("journal-0")).unwrap().count();
        eventually("the replica is deleted", || (files() == 0).then_some(()));
    }
    whole(&[&second, &third]);

    let (name, late) = create_late(&third, shard);
    assert!(late > old.id(), "no number is given twice");
    eventually("the partition has moved on", || {
        let here = [&second, &third].into_iter().find_map(|node| node.catalog().stream(late))?;
        (here.part().shard() != shard).then(|| append(&here, "late").ok())?
    });
    eventually("the shard has ended again", || (await_erased(&place, shard) > epoch).then_some(()));
    eventually("it can be deleted", || third.catalog().delete(&name).ok());

    // Its deletion waits for a leader of the shard, and must get one.
    let (name, _) = create_late(&third, shard);
    third.catalog().delete(&name).unwrap();
    assert_eq!(place.start(14).node(), 4);
}

#[test]
fn a_full_shard_gets_a_successor_and_is_retired_when_its_records_are_trimmed() {
    let place = Place::new();
    let node = start(&place, 11, 100_000);
    make_topic(&node, 1);
    let records = ["x".repeat(120_000)];
    append(&stream(&[&node], 0), &records[0]).unwrap();
    await_contents(&[&node], FURTHER_SHARDS, &records);
    let purposes = Vec::from_iter(node.overview.shards().iter().map(|it| (it.purpose, it.home)));
    assert_eq!(purposes, [(Purpose::Full, Some(1)), (Purpose::Open, Some(1))]);
    let moved = stream(&[&node], 0);
    assert_eq!(moved.draining().earlier().len(), 1, "nothing is copied");
    moved.trim(moved.committed_end()).unwrap();
    await_erased(&place, ShardId(0));
}

#[test]
fn a_reassignment_gets_a_shard_on_its_nodes_until_it_is_decommissioned() {
    let place = Place::new();
    let first = start(&place, 11, u64::MAX);
    make_topic(&first, 1);
    let id = stream(&[&first], 0).id();
    append(&stream(&[&first], 0), "first").unwrap();
    let [second, third] = [12, 13].map(|name| start(&place, name, u64::MAX));
    whole(&[&first, &second, &third]);
    let fourth = start(&place, 14, u64::MAX);
    let (nodes, catalog) = ([&first, &second, &third, &fourth], first.catalog());
    whole(&nodes);
    assert_eq!(catalog.assignments.shard_with(&[2, 3, 1]), Ok(ShardId(1)));
    let replicas = vec![2, 4, 3];
    let to = eventually("it is founded", || catalog.assignments.shard_with(&replicas).ok());
    assert_eq!((to, second.catalog().assignments.shard_with(&[2, 3, 4])), (FURTHER_SHARDS, Ok(to)));
    assert!(!catalog.view().open_shards().contains(&to));
    let request = [(id, MoveRequest { to, drains: true, replicas: replicas.clone() })];
    eventually("it has a leader", || catalog.moves.request(&request).ok());
    await_contents(&nodes, to, &["first".to_owned()]);
    assert_eq!(state(&place).replica_nodes(to), replicas);
    let mut lacking = state(&place);
    lacking.replicas.get_mut(&to).unwrap().retain(|replica| replica.node != 4);
    assert_eq!(lacking.view().shards[&to].awaited, [4]);
    lacking.leaving.insert(4);
    assert!(lacking.view().shards[&to].awaited.is_empty());
    let plan = first.moves.rebalance(true).unwrap();
    assert!(plan.moves.is_empty() && plan.replicas.iter().all(|it| it.shard != to), "{plan:?}");

    first.operator.drain(2, true).unwrap();
    eventually("another node leads", || state(&place).leader(to).filter(|leader| *leader != 2));
    assert!(
        catalog
            .assignments
            .elect_preferred(to)
            .unwrap_err()
            .to_string()
            .contains("node 2 is unavailable, draining")
    );
    first.operator.drain(2, false).unwrap();
    eventually("its home leads", || catalog.assignments.elect_preferred(to).ok());
    assert_eq!(catalog.assignments.elect_preferred(to), Ok(false));

    first.operator.decommission(2, false).unwrap();
    assert!(matches!(
        first.operator.decommission(3, true),
        Err(Error::TooFewNodes { left: 2, .. })
    ));
    await_erased(&place, to);
    assert_eq!(contents(&stream(&nodes, 0)), ["first"]);
    // Cancelled: it gets a new shard.
    first.operator.drain(2, false).unwrap();
    assert!(eventually("it takes partitions", || state(&place).target(2)) > to);
}

#[test]
fn nothing_moves_at_level_zero() {
    let place = Place::new();
    let node = start(&place, 11, u64::MAX);
    let _ = place.environment.meta.write(Write::delete(level_key())).unwrap();
    let refusals = [
        node.moves.move_partitions(&[], 1, false),
        node.operator.decommission(1, false),
        node.moves.rebalance(true).map(drop),
    ];
    for refusal in refusals {
        assert!(refusal.unwrap_err().to_string().contains("`thetis cluster upgrade`"));
    }
}

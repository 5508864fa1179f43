//! Partitions that move between the two shards of a cluster in memory.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_catalog::{
    Catalog, CatalogError, Deletion, Drains, Environment, HookError, MoveRequest, Topic,
    TopicHooks, View, places_key,
};
use thetis_meta::{Key, KeyRange, Write};
use thetis_stream::error::Refusal;
use thetis_stream::{Append, AppendError, Fate, Lifecycle, Read, Stream};
use thetis_types::sync::Mutex;
use thetis_types::testing::eventually;
use thetis_types::{Durability, Entry, EntryFormat, ErrorKind, Offset, OffsetRange, ShardId};

use crate::nodes::{Nodes, environment};
use crate::rig::{self, Rig, configs, spec};
use crate::shards::cluster_over;

/// The topic `t`, with one partition in shard 0.
struct House {
    nodes: [Arc<Catalog>; 2],
    shards: Nodes,
    rig: Rig,
}

fn to(shard: u32) -> MoveRequest {
    MoveRequest { to: ShardId(shard), ..MoveRequest::default() }
}

fn entry() -> Append {
    let payload = bytes::Bytes::from_static(b"x");
    Append::of(Entry { record_count: 1, max_timestamp: 1, format: EntryFormat::Record, payload })
}

fn values(stream: &Stream) -> Vec<u8> {
    let (mut at, mut values) = (stream.trim_offset(), Vec::new());
    while let Read::Entries(entries) = stream.read(at, 1 << 20).unwrap() {
        for entry in entries {
            assert_eq!(entry.base_offset, at);
            values.push(entry.payload[0]);
            at = entry.range().end;
        }
    }
    values
}

impl House {
    fn new() -> House {
        let rig = Rig::new();
        let (meta, clock) = (rig.meta.clone(), rig.clock.clone());
        let (nodes, shards) = cluster_over(Environment { meta, clock, ..environment() });
        nodes[0].create_here(spec("t", 1)).unwrap();
        nodes[1].refresh().unwrap();
        House { nodes, shards, rig }
    }

    /// The handle of the only node that serves the partition.
    fn stream(&self) -> Stream {
        let here = |node: &Arc<Catalog>| node.get("t").unwrap().partition(0).cloned();
        let mut all: Vec<Stream> = self.nodes.iter().filter_map(here).collect();
        assert_eq!(all.len(), 1);
        all.remove(0)
    }

    /// Each value is its own timestamp.
    fn write(&self, values: &[u8]) {
        for value in values {
            rig::append(&self.stream(), (*value).into(), *value);
        }
    }

    fn move_to(&self, shard: u32) {
        self.shards.move_partition("t", 0, shard);
    }

    fn restart(&mut self) {
        self.shards.serve(0, 0);
        self.shards.serve(1, 1);
    }

    /// Drains and collects; returns the parts that are left in each shard.
    fn tidy(&self) -> [usize; 2] {
        for node in &self.nodes {
            while node.earlier_parts.drain_some(Drains::Unthrottled, &|| true) {}
        }
        self.nodes.iter().for_each(|node| node.earlier_parts.collect());
        [0, 1].map(|shard| {
            self.nodes.iter().map(|it| it.earlier_parts.count_in(ShardId(shard))).sum()
        })
    }

    fn keys(&self, prefix: Key) -> usize {
        self.nodes[0].environment().meta.range(&KeyRange::under(prefix), 100).unwrap().items.len()
    }
}

#[test]
fn a_partition_keeps_its_id_and_offsets_wherever_it_goes() {
    let mut house = House::new();
    house.nodes[0].set_configs("t", configs(&[("thetis.durability", "memory")])).unwrap();
    house.nodes[1].refresh().unwrap();
    house.write(&[1, 9, 3]);
    let first = house.stream();
    let epoch = |house: &House| house.nodes[0].view().leader_of(first.id()).1;
    let before = epoch(&house);
    house.move_to(1);
    assert!(epoch(&house) > before && house.stream().epoch() > first.epoch());
    assert!(matches!(
        first.append(&entry()),
        Err(AppendError::Refused { why: Refusal::Moved, .. })
    ));
    assert!(
        first.trim(Offset(1)).is_err() && house.nodes[0].leadership.confirm(first.id()).is_err()
    );
    house.write(&[4]);
    house.move_to(0);
    // What was acknowledged in memory is lost in a restart, but for what a move has flushed.
    house.restart();
    house.write(&[5]);
    let last = house.stream();
    assert_eq!((last.id(), last.durability()), (first.id(), Durability::Memory));
    assert_eq!(values(&last), [1, 9, 3, 4, 5]);
    assert_eq!((last.head().bytes, last.readable_bytes().unwrap()), (5, 5));
    assert_eq!(last.times().first_at_time(2).unwrap(), Some(Offset(1)));
    assert_eq!(last.times().max_time().unwrap(), Some((Offset(1), 9)));
    assert_eq!(last.epoch_end(first.epoch()), Some((first.epoch(), Offset(3))));
    assert_eq!(house.tidy(), [1, 1]);
}

#[test]
fn appends_go_on_while_the_old_shard_is_away() {
    let mut house = House::new();
    house.write(&[1]);
    house.move_to(1);
    house.shards.leave(0);
    house.write(&[2]);
    let error = house.stream().read(Offset(0), 100).unwrap_err();
    assert_eq!(error.behind(), None, "nothing is lost: {error}");
    house.shards.serve(0, 1);
    assert_eq!(values(&house.stream()), [1, 2]);
}

#[test]
fn the_next_leader_of_the_target_begins_the_part() {
    let mut house = House::new();
    house.write(&[1]);
    house.stream().seal().unwrap();
    house.shards.try_move("t", 0, &to(1)).unwrap();
    assert_eq!(house.tidy(), [1, 0], "a part that has not begun proves nothing");
    house.shards.serve(1, 0);
    let stream = house.stream();
    assert_eq!((values(&stream), stream.lifecycle()), (vec![1], Lifecycle::Sealed));
}

#[test]
fn no_partition_goes_to_an_unconfirmed_shard() {
    let house = House::new();
    let node = &house.nodes[0];
    let mut view = View::clone(&node.view());
    view.shards.get_mut(&ShardId(1)).unwrap().is_unconfirmed = true;
    node.set_view(view);
    let topic = node.get("t").unwrap();
    let refused = node.moves.move_now(&topic, topic.partition(0).unwrap(), &to(1)).unwrap_err();
    assert!(refused.to_string().contains("has not opened"), "{refused}");

    house.rig.clock.advance(Duration::from_secs(10));
    let grown = node.add_partitions("t", 4).unwrap();
    assert!((0..4).all(|index| grown.partition(index).is_some()), "all are in its own shard");
}

#[test]
fn a_former_leader_moves_nothing() {
    let mut house = House::new();
    let topic = house.nodes[0].get("t").unwrap();
    house.shards.depose(0);
    house.nodes[0].moves.move_now(&topic, topic.partition(0).unwrap(), &to(1)).unwrap_err();
    assert_eq!(house.keys(places_key()), 0);
}

#[test]
fn a_commit_without_a_response_keeps_the_partition_closed_until_it_is_known() {
    let house = House::new();
    house.write(&[1]);
    let first = house.stream();
    house.rig.meta.refuse_puts_under("place");
    house.shards.try_move("t", 0, &to(1)).unwrap_err();
    house.write(&[2]);
    house.rig.meta.lose_answers_under("place");
    house.shards.try_move("t", 0, &to(1)).unwrap_err();
    assert!(first.is_leaving() && first.try_hold().is_err());
    house.rig.meta.heal();
    house.shards.follow();
    assert!(first.has_left());
    house.write(&[3]);
    assert_eq!(values(&house.stream()), [1, 2, 3]);
}

#[test]
fn a_former_part_writes_no_metadata_for_its_partition() {
    let house = House::new();
    let meta = house.nodes[0].leadership.fenced_meta(&house.stream()).unwrap();
    let write = || meta.write(Write::put(Key::of("note"), ""));
    assert!(write().is_ok());
    house.move_to(1);
    assert!(write().is_err());
}

#[test]
fn an_earlier_part_follows_the_trim_and_goes_with_its_last_record() {
    let mut house = House::new();
    house.write(&[1, 2, 3]);
    let first = house.stream();
    house.move_to(1);
    house.write(&[4]);
    house.stream().trim(Offset(2)).unwrap();
    assert_eq!((house.tidy(), first.kept_from()), ([1, 0], Offset(2)));
    house.restart();
    assert_eq!(values(&house.stream()), [3, 4]);
    house.stream().trim(Offset(3)).unwrap();
    assert_eq!(house.tidy(), [0, 0]);
    house.restart();
    assert_eq!((values(&house.stream()), house.nodes[0].stores()[0].len()), (vec![4], 0));
}

#[test]
fn a_reader_of_a_part_that_was_left_is_not_told_that_its_records_are_trimmed() {
    let house = House::new();
    house.write(&[1]);
    house.move_to(1);
    house.write(&[2]);
    let second = house.stream();
    house.move_to(0);
    house.tidy();
    assert_eq!((second.kept_from(), second.trim_offset()), (Offset(1), Offset(0)));
    assert_eq!(second.read(Offset(0), 1).unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(second.trim(Offset(1)).unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(values(&house.stream()), [1, 2]);
}

#[test]
fn a_part_that_was_collected_is_not_loaded_again() {
    let house = House::new();
    let first = house.stream().part();
    house.move_to(1);
    assert_eq!(house.tidy(), [0, 0]);
    assert!(house.nodes[0].stores()[0].find(first).unwrap().is_none());
}

#[test]
fn a_drain_copies_the_newest_records_first_and_keeps_their_attempts() {
    let mut house = House::new();
    let attempt = house.stream().attempt();
    house.stream().append(&Append { attempt, ..entry() }).unwrap().wait().unwrap();
    house.write(&[2, 3, 4]);
    house.move_to(1);
    house.write(&[5]);
    house.stream().draining().step(2, &mut |_| true).unwrap();
    assert_eq!(house.stream().draining().earlier()[0].range, OffsetRange::at(Offset(0), 2));
    assert_eq!(house.tidy(), [1, 0], "nobody has asked for the rest");
    house.shards.close(0);
    assert_eq!(house.tidy(), [0, 0]);
    for _ in 0..2 {
        assert_eq!(values(&house.stream()), [b'x', 2, 3, 4, 5]);
        let fate = house.stream().recover_append(attempt).unwrap();
        assert_eq!(fate, Fate::Committed(OffsetRange::at(Offset(0), 1)));
        house.restart();
    }
    let refused = house.shards.try_move("t", 0, &to(0)).unwrap_err();
    assert!(refused.to_string().contains("shard-0 is closed"), "{refused}");
}

#[test]
fn a_partition_that_moves_again_and_again_has_few_parts() {
    let house = House::new();
    for number in 0..100 {
        house.write(&[number]);
        house.move_to(u32::from(number + 1) % 2);
        assert!(house.tidy().iter().sum::<usize>() <= 8);
    }
    assert_eq!(values(&house.stream()), Vec::from_iter(0..100));
}

#[test]
fn a_rewriting_takes_the_place_of_earlier_parts() {
    let mut house = House::new();
    house.write(&[1, 2]);
    let mut late = house.stream().segments().rewrite().unwrap().unwrap();
    house.move_to(1);
    let both = Entry { record_count: 2, ..entry().entry };
    late.append(house.stream().epoch(), Offset(0), &both).unwrap();
    late.finish().unwrap_err();
    let mut rewriting = house.stream().segments().rewrite().unwrap().unwrap();
    rewriting.append(house.stream().epoch(), Offset(0), &both).unwrap();
    assert!(rewriting.finish().unwrap());
    house.write(&[3]);
    assert_eq!(house.tidy(), [0, 0]);
    house.restart();
    assert_eq!(values(&house.stream()), [b'x', 3]);
}

#[test]
fn the_view_moves_along_and_keeps_its_part() {
    let mut house = House::new();
    let view = |house: &House, node: usize| {
        house.nodes[node].stores()[0].view_of(house.stream().part()).unwrap().unwrap()
    };
    let stream = house.stream();
    let created = house.nodes[0].stores()[0].create_view(stream.part(), stream.profile()).unwrap();
    rig::append(&created, 1, 7);
    house.move_to(1);
    assert!(created.has_left());
    rig::append(&view(&house, 1), 1, 8);
    house.move_to(0);
    assert_eq!(house.tidy(), [1, 1]);
    house.restart();
    assert_eq!(values(&view(&house, 0)), [7, 8]);
    house.shards.try_move("t", 0, &MoveRequest { drains: true, ..to(0) }).unwrap();
    house.shards.follow();
    assert_eq!(house.tidy(), [0, 0]);
    assert_eq!(values(&view(&house, 0)), [7, 8]);
}

/// Hands over what it is given, once.
#[derive(Default)]
struct Protocol(Mutex<Option<Vec<u8>>>);

impl TopicHooks for Protocol {
    fn name(&self) -> &'static str {
        "test"
    }

    fn deleted(&self, _: &Deletion) -> Result<(), HookError> {
        Ok(())
    }

    fn leaving(&self, _: &Topic, stream: &Stream) -> Result<Option<Vec<u8>>, HookError> {
        assert!(stream.try_hold().is_err());
        Ok(self.0.lock().take())
    }
}

/// Throttles the drain of the topic `t`.
struct Throttle;

impl TopicHooks for Throttle {
    fn name(&self) -> &'static str {
        "throttle"
    }

    fn deleted(&self, _: &Deletion) -> Result<(), HookError> {
        Ok(())
    }

    fn drain_rate_max(&self, topic: &Topic, _: &Stream) -> Option<u64> {
        (topic.name == "t").then_some(1_000)
    }
}

#[test]
fn a_throttled_drain_holds_up_no_other() {
    let house = House::new();
    let (node, throttle) = (&house.nodes[1], Arc::new(Throttle));
    house.nodes.iter().for_each(|node| node.hooks.register(Arc::<Throttle>::downgrade(&throttle)));
    house.nodes[0].create_here(spec("u", 1)).unwrap();
    node.refresh().unwrap();
    for name in ["t", "u"] {
        rig::append(house.nodes[0].get(name).unwrap().partition(0).unwrap(), 1, 1);
        house.shards.try_move(name, 0, &MoveRequest { drains: true, ..to(1) }).unwrap();
    }
    house.shards.follow();
    let earlier = || {
        ["t", "u"].map(|it| node.get(it).unwrap().partition(0).unwrap().draining().earlier().len())
    };
    assert!(node.earlier_parts.drain_some(Drains::Unthrottled, &|| true));
    assert_eq!(earlier(), [1, 0]);
    assert!(node.earlier_parts.drain_some(Drains::Throttled, &|| true));
    assert_eq!(earlier(), [0, 0]);
}

#[test]
fn a_handover_travels_on_until_it_is_cleared() {
    let house = House::new();
    let state: Vec<u8> = (0..=250).cycle().take(3 << 20).collect();
    let protocol = Arc::new(Protocol(Mutex::new(Some(state.clone()))));
    let hooks: Weak<Protocol> = Arc::downgrade(&protocol);
    house.nodes[0].hooks.register(hooks.clone());
    house.move_to(1);
    let refused = house.shards.try_move("t", 0, &to(0)).unwrap_err();
    assert!(refused.to_string().contains("test has not started"), "{refused}");
    house.nodes[1].hooks.register(hooks);
    house.move_to(0);
    assert_eq!(house.nodes[0].handovers.get(&house.stream(), "test").unwrap(), Some(state));
    house.nodes[0].handovers.clear(&house.stream(), "test").unwrap();
    assert_eq!(house.nodes[0].handovers.get(&house.stream(), "test").unwrap(), None);
    assert_eq!(house.keys(Key::of("handover")), 0);
}

#[test]
fn a_deletion_waits_for_the_shard_that_a_partition_has_moved_to() {
    let mut house = House::new();
    house.write(&[1]);
    house.move_to(1);
    let moved = house.stream();
    house.shards.is_paused[1].store(true, Ordering::SeqCst);
    std::thread::scope(|scope| {
        let deletion = scope.spawn(|| house.nodes[0].delete("t"));
        eventually("the topic's record is gone", || house.keys(Key::of("topic")) == 0);
        house.shards.is_paused[1].store(false, Ordering::SeqCst);
        deletion.join().unwrap().unwrap();
        assert_eq!((moved.lifecycle(), house.keys(places_key())), (Lifecycle::Deleting, 0));
    });
    house.shards.follow();
    assert_eq!(house.tidy(), [0, 0]);
    house.restart();
    assert!(house.nodes.iter().all(|node| node.stores()[0].is_empty()));
}

#[test]
fn a_request_follows_its_partition_and_is_dropped_with_it() {
    let house = House::new();
    let id = house.stream().id();
    let unknown = house.nodes[1].moves.request(&[(id, to(7))]).unwrap_err();
    assert!(matches!(unknown, CatalogError::NotMoved { .. }), "{unknown}");
    let pinned = MoveRequest { replicas: vec![1, 0], ..to(1) };
    house.shards.try_move("t", 0, &to(1)).unwrap();
    // This node has not heard of that.
    house.nodes[1].moves.request(&[(id, pinned.clone())]).unwrap();
    assert_eq!(house.nodes[0].moves.requested().unwrap(), [(id, pinned)]);
    let run = || house.nodes.each_ref().map(|node| node.moves.run(&|| true).unwrap());
    assert_eq!((run(), run()), ([false; 2], [true; 2]));
    house.shards.follow();
    assert_eq!(house.nodes[0].view().place(id).replicas, [1, 0]);
    house.nodes[0].moves.request(&[(id, to(0))]).unwrap();
    assert!(house.nodes[1].moves.cancel(id).unwrap());
    house.nodes[0].moves.request(&[(id, to(0))]).unwrap();
    house.nodes[1].delete("t").unwrap();
    house.shards.follow();
    run();
    run();
    assert_eq!(run(), [true; 2]);
}

//! Topics with `cleanup.policy=compact`.

use parking_lot::Mutex;
use thetis_catalog::{HookError, Level, View};
use thetis_meta::{Key, KeyRange, MetaStore as _};

use super::*;
use crate::Protocol;
use crate::rules::KEYS_MAX;

#[test]
fn both_protocols_have_one_key_space() {
    let node = Node::new(&EAGER);
    node.pulsar(&["a=1", "b=1", "=1", "c=1"]);
    node.kafka(&["a=2", "d=1", "e=1"]);
    node.message("d=2", Metadata::default());
    node.pulsar(&["e="]);
    node.kafka(&["c=", "f=1"]);
    assert_eq!(node.compact(), 1);
    assert_eq!(node.left(), "1b 2 4a 7d 8e- 9c- 10f");
    assert_eq!(node.compact(), 0, "it is clean");
    assert_eq!(node.restart().left(), "1b 2 4a 7d 8e- 9c- 10f");
}

#[test]
fn a_quiet_internal_topic_is_compacted_once_a_day() {
    let node = Node::with_topic("__consumer_offsets", &EAGER);
    for left in ["1a", "3a"] {
        node.kafka(&["a=1", "a=2"]);
        assert_eq!(node.compact(), 0);
        node.clock.advance(DAY);
        node.compact();
        assert_eq!(node.left(), left);
    }
}

#[test]
fn the_list_of_rewritten_logs_keeps_one_or_two_months_through_restarts() {
    let (mut node, mut bytes) = (Node::new(&EAGER), Vec::new());
    let key = Key::of("rewritten").number(node.stream().id().0);
    for _ in 0..130 {
        node.kafka(&["a=1"]);
        node.compact();
        node.clock.advance(DAY);
        node.catalog.stores()[0].timekeeper().keep();
        node = node.restart();
        bytes.push(node.meta.get(&key).unwrap().unwrap().value.len());
    }
    assert!(bytes[29] > 30 * size_of::<u64>(), "{bytes:?}");
    assert!(bytes[30..].iter().all(|it| (bytes[29]..=bytes[59] + 16).contains(it)), "{bytes:?}");
}

#[test]
fn a_forced_election_keeps_the_records_of_a_replica_that_missed_weeks_of_compaction() {
    let [mut leader, stale] = [(); 2].map(|()| {
        let node = Node::new(&EAGER);
        node.kafka(&["a=1", "b=1", "a=2"]);
        node.compact();
        node
    });
    for _ in 0..28 {
        leader.kafka(&["a=3"]);
        leader.compact();
        leader.clock.advance(DAY);
        leader.catalog.stores()[0].timekeeper().keep();
        leader = leader.restart().restart();
    }
    let Node { meta, clock, .. } = leader;
    let engines = Engines::new(Arc::new(stale.wal.clone()), None);
    let entropy = Arc::new(SeededEntropy::new(1));
    let store =
        Store::open_unloaded(engines, meta.clone(), clock.clone(), entropy, Limits::default());
    store.unwrap().accept_older_journal().unwrap();
    assert_eq!(Node::open(stale.wal, meta, clock).left(), "1b 2a");
}

#[test]
fn space_is_freed_also_within_a_batch_of_pulsar() {
    let node = Node::new(&EAGER);
    node.pulsar(&[&format!("a={}", "x".repeat(100_000)), "b=1"]);
    node.pulsar(&["a=2"]);
    node.compact();
    assert!(node.stream().readable_bytes().unwrap() < 1_000);
}

#[test]
fn tombstones_go_although_nothing_is_written_also_after_a_restart() {
    let node = Node::new(&[("cleanup.policy", "compact")]);
    node.kafka(&["a=1", "a="]);
    node.pulsar(&["b=1", "b=", "c=1"]);
    node.message("d=", Metadata::default());
    node.kafka(&["e=1"]);
    assert_eq!(node.compact(), 1);
    node.clock.advance(DAY / 2);
    let node = node.restart();
    assert_eq!((node.compact(), node.left()), (0, "1a- 3b- 4c 5d- 6e".into()));
    node.clock.advance(DAY / 2);
    assert_eq!((node.compact(), node.left()), (1, "4c 6e".into()));
    node.clock.advance(2 * DAY);
    assert_eq!(node.compact(), 0);
}

#[test]
fn the_last_record_stays_until_another_follows() {
    let node = Node::new(&[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "1")]);
    node.kafka(&["a=1", "b=", "c="]);
    node.compact();
    node.clock.advance(DAY);
    assert_eq!((node.compact(), node.left()), (1, "0a 2c-".into()));
    assert_eq!(node.compact(), 0, "it is no reason for a round");
    node.kafka(&["d=1"]);
    assert_eq!((node.compact(), node.left()), (1, "0a 3d".into()));
}

#[test]
fn a_lookup_by_time_knows_only_the_records_that_are_left() {
    let node = Node::new(&EAGER);
    node.kafka(&["a=1", "a=2"]);
    node.compact();
    assert_eq!(
        node.stream().times().max_time().unwrap(),
        Some((Offset(0), ManualClock::START_MS - 1))
    );
}

#[test]
fn retention_passes_all_gaps_at_once() {
    let node = Node::new(&[("cleanup.policy", "compact,delete")]);
    for key in 0..50 {
        node.kafka(&["hot=1"]);
        node.kafka(&[&format!("{key}=1")]);
    }
    node.compact();
    node.clock.advance(8 * DAY);
    node.kafka(&["young=1"]);
    assert_eq!((node.catalog.retain(), node.left()), (1, "100young".into()));
}

#[test]
fn tombstones_stay_behind_a_batch_that_hides_its_keys() {
    let node = Node::new(&EAGER);
    let encrypted = Metadata { encryption_keys: vec![Bytes::new()], ..Metadata::default() };
    node.kafka(&["a="]);
    node.message("b=secret", encrypted.clone());
    node.message("c=secret", Metadata { num_messages_in_batch: Some(1), ..encrypted });
    node.kafka(&["b=", "c=", "d=1"]);
    node.compact();
    node.clock.advance(DAY);
    assert_eq!((node.compact(), node.left()), (1, "2? 3b- 4c- 5d".into()));
    assert_eq!(node.compact(), 0);
}

#[test]
fn a_large_message_stays_or_goes_with_all_its_chunks() {
    let node = Node::new(&EAGER);
    let chunk = |sequence_id, chunk_id| {
        let metadata = Metadata {
            producer_name: "large".into(),
            sequence_id,
            num_chunks_from_msg: Some(3),
            chunk_id: Some(chunk_id),
            ..Metadata::default()
        };
        node.message("a=part", metadata);
    };
    let compacted = || (node.compact(), node.left()).1;
    chunk(0, 0);
    chunk(0, 1);
    node.kafka(&["a=1"]);
    assert_eq!(compacted(), "0a 1a 2a", "it is still on its way");
    chunk(0, 2);
    assert_eq!(compacted(), "0a 1a 3a");
    chunk(1, 0);
    assert_eq!(compacted(), "0a 1a 3a 4a", "a part replaces nothing");
    (0..3).for_each(|id| chunk(2, id));
    assert_eq!(compacted(), "5a 6a 7a", "its producer has given the second one up");
    node.kafka(&["a=2"]);
    assert_eq!(compacted(), "8a");
}

#[test]
fn plain_records_stay() {
    let node = Node::new(&EAGER);
    node.append(EntryFormat::Record, 1, Bytes::new());
    node.kafka(&["a=1", "a=2"]);
    assert_eq!((node.compact(), node.left()), (1, "0 2a".into()));
}

#[test]
fn at_level_0_messages_of_pulsar_stay_and_so_do_the_tombstones_behind_them() {
    let node = Node::new(&EAGER);
    node.catalog.set_view(View::default());
    node.pulsar(&["a=1", "b=1"]);
    node.kafka(&["c=1", "a=", "c=2"]);
    node.compact();
    node.clock.advance(2 * DAY);
    assert_eq!((node.compact(), node.left()), (0, "0a 1b 3a- 4c".into()));
    node.catalog.set_view(View { level: Level::ONE_PORT, ..View::default() });
    assert_eq!((node.compact(), node.left()), (1, "1b 3a- 4c".into()));
}

/// A subscription.
struct Needs(Mutex<Offset>);

impl Protocol for Needs {
    fn needed_from(&self, _: &Stream) -> Result<Offset, HookError> {
        Ok(*self.0.lock())
    }
}

#[test]
fn what_a_protocol_needs_stays_also_if_it_goes_back_during_a_round() {
    let node = Node::new(&EAGER);
    let needs = Arc::new(Needs(Mutex::new(Offset(3))));
    node.compactor.register(Arc::<Needs>::downgrade(&needs));
    node.kafka(&["a=1", "a=2"]);
    node.pulsar(&["a=3", "a=4"]);
    assert_eq!((node.compact(), node.left()), (1, "1a 2a 3a".into()));
    // A step by itself.
    node.pulsar(&[&format!("b={}", "x".repeat(200_000))]);
    *needs.0.lock() = Offset(5);
    let mut steps = 0;
    let mut goes_back = || {
        steps += 1;
        if steps > 1 {
            *needs.0.lock() = Offset(2);
        }
        true
    };
    assert_eq!(node.compactor.compact_all(&mut goes_back), 0);
    assert_eq!(node.left(), "1a 2a 3a 4b");
}

/// Each round began a segment, until the stream had as many as it may and was never compacted again.
#[test]
fn any_number_of_rounds_may_fail() {
    let node = Node::new(&EAGER);
    // A step by itself. Once it is clean, only the writing of a round meets it.
    node.pulsar(&[&format!("a={}", "x".repeat(200_000))]);
    node.compact();
    for _ in 0..300 {
        node.kafka(&["b=1"]);
        let mut begins = true;
        assert_eq!(node.compactor.compact_all(&mut || std::mem::take(&mut begins)), 0);
    }
    while node.compact() > 0 {}
    assert_eq!(node.left(), "0a 300b");
}

#[test]
fn rounds_go_on_where_the_keys_were_too_many() {
    let node = Node::new(&EAGER);
    let keys = 3 * KEYS_MAX;
    (0..2 * keys).for_each(|at| node.kafka(&[&format!("k{}=1", at % keys)]));
    assert_eq!((0..10).map(|_| node.compact()).sum::<usize>(), 6);
    let left = Vec::from_iter((0..keys).map(|key| format!("{}k{key}", keys + key)));
    assert_eq!(node.left(), left.join(" "));
}

#[test]
fn a_deleted_topic_leaves_neither_its_progress_nor_its_view() {
    let node = Node::new(&EAGER);
    node.kafka(&["a=1"]);
    node.compact();
    node.compactor.extend_view(&node.stream(), Offset(1), &mut || true).unwrap();
    let records = || {
        let under =
            |word| node.meta.range(&KeyRange::under(Key::of(word)), 10).unwrap().items.len();
        (under("compaction"), under("own"), node.catalog.store().len())
    };
    assert_eq!(records(), (2, 1, 2));
    node.catalog.delete("t").unwrap();
    node.compact();
    node.catalog.retain();
    node.compact();
    assert_eq!(records(), (0, 0, 0));
}

#[test]
fn only_tombstones_wait_for_a_table_and_make_no_round_due_meanwhile() {
    let node = Node::new(&[EAGER[0], EAGER[1], ("thetis.table", "raw")]);
    let (topic, stream) = (node.catalog.get("t").unwrap(), node.stream());
    let dropped = || node.compactor.tombstones_dropped_until(&topic, &stream).unwrap().0;
    node.kafka(&["a=", "b=1", "b=", "c=1"]);
    node.catalog.tables.set_offset(stream.id(), Some(Offset(1)));
    assert_eq!((node.compact(), dropped()), (1, 0));
    node.clock.advance(DAY);
    assert_eq!((node.compact(), node.compact(), dropped()), (1, 0, 1));
    assert_eq!(node.left(), "2b- 3c");
    node.catalog.tables.set_offset(stream.id(), Some(Offset(3)));
    assert_eq!((node.compact(), dropped(), &*node.left()), (1, 3, "3c"));
    node.compactor.forget_table("t").unwrap();
    assert_eq!(dropped(), 0);
}

#[test]
fn all_records_wait_for_a_cdc_table_and_for_a_link() {
    let node = Node::new(&[EAGER[0], EAGER[1], ("thetis.table", "cdc")]);
    let (topic, stream) = (node.catalog.get("t").unwrap(), node.stream());
    (0..4).for_each(|_| node.kafka(&["a=1"]));
    for (table, link, left) in [(2, 3, "1a 2a 3a"), (4, 3, "2a 3a"), (4, 4, "3a")] {
        node.catalog.tables.set_offset(stream.id(), Some(Offset(table)));
        node.catalog.link_holds.set("up", vec![(topic.clone(), vec![link])]).unwrap();
        node.compact();
        assert_eq!(node.left(), left);
    }
}

#[test]
fn records_behind_lost_ones_are_compacted_and_keep_their_tombstones() {
    let mut node = Node::new(&EAGER);
    node.kafka(&["a=1"]);
    node.kafka(&["b=1"]);
    node.wal.lose_first_entries();
    assert_eq!(node.compact(), 0);
    node.kafka(&["a=", "b="]);
    for round in 0..12 {
        node.kafka(&["c=1", "c=2"]);
        node.clock.advance(2 * DAY);
        if round == 4 {
            node = node.restart();
            assert_eq!(node.compact(), 0, "this round finds the damage again");
        }
        assert_eq!(thetis_types::jobs::failures_of(|| node.compact()), (1, vec![]), "{round}");
    }
    assert!(node.stream().scan(Offset(0), 1).is_err(), "the loss is not hidden");
    node.stream().trim(Offset(1)).unwrap();
    assert_eq!(node.left(), "1b 2a- 3b- 27c");
    assert_eq!(node.compact(), 1);
    assert_eq!(node.left(), "2a- 3b- 27c");
}

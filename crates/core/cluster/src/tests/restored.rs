//! Metadata is restored from a backup: no new stream gets an id that a journal has used.

use std::sync::Arc;

use bytes::Bytes;
use thetis_journal::sim::append_next;
use thetis_journal::{Journal, Options, OsDisk};
use thetis_meta::{Key, Write};
use thetis_stream::{NewStream, StreamSpec, plan_elsewhere};
use thetis_types::testing::eventually;
use thetis_types::{ShardId, StreamId};

use crate::tests::nodes::{Place, Started, append, contents, make_topic, stream, whole};

const SHARD: ShardId = ShardId(0);

/// As a node does that does not lead the shard.
fn plan(place: &Place) -> NewStream {
    let (meta, entropy) = (&*place.environment.meta, &*place.environment.entropy);
    plan_elsewhere(SHARD, meta, entropy, &[StreamSpec::default()]).unwrap().remove(0)
}

#[test]
fn no_node_reuses_the_id_of_a_forgotten_stream() {
    let place = Place::new();
    let meta = &*place.environment.meta;
    let node = place.start(11);
    make_topic(&node, 1);
    eventually("it is appended", || append(&stream(&[&node], 0), "first").ok());
    let counter = Key::of("store").word("next-stream");
    let backup = meta.get(&counter).unwrap().unwrap().value;
    let forgotten = plan(&place);
    let _ = meta.write(forgotten.write()).unwrap();
    append(&node.catalog().stores()[0].find(forgotten.id()).unwrap().unwrap(), "old").unwrap();
    drop(node);
    place.await_stopped(11);

    let record = Key::of("stream").number(forgotten.id().0);
    let _ = meta.batch(vec![Write::put(counter, backup), Write::delete(record)]).unwrap();
    let node = place.start(11);
    assert_eq!(contents(&stream(&[&node], 0))[0], "first");
    assert!(plan(&place).id() > forgotten.id());
}

#[test]
fn no_node_reuses_an_id_of_which_only_a_trim_mark_is_left() {
    let place = Place::new();
    let open = || {
        let disk = OsDisk::new(place.directory(11).join("journal-0")).unwrap();
        Journal::open(Arc::new(disk), Options { file_bytes: 1 << 20, ..Options::default() })
            .unwrap()
    };
    let (neighbor, forgotten) = (StreamId(1), StreamId(900));
    let (journal, _) = open();
    for (stream, entries) in [(neighbor, 55), (forgotten, 200)] {
        for _ in 0..entries {
            append_next(&journal.log(stream), |_| Bytes::from(vec![0; 16 << 10])).unwrap();
        }
    }
    journal.close().unwrap();
    // The neighbor keeps the first file, so the removal of the later ones needs a mark.
    let (journal, _) = open();
    for stream in [forgotten, neighbor] {
        journal.log(stream).discard();
        journal.reclaim().unwrap();
    }
    journal.close().unwrap();
    let (journal, recovery) = open();
    assert!(recovery.streams.is_empty() && journal.may_have(forgotten));
    journal.close().unwrap();

    let node = place.start(11);
    eventually("the shard is open", || !node.catalog().stores().is_empty());
    assert!(plan(&place).id() > forgotten);
}

#[test]
fn a_started_node_trusts_only_the_shards_that_report_again() {
    let mut place = Place::new();
    place.has_external_metadata = true;
    let unconfirmed = |node: &Started| {
        node.catalog().view().shards.values().filter(|it| it.is_unconfirmed).count()
    };
    let nodes = [11, 12, 13].map(|name| place.start(name));
    whole(&nodes.each_ref());
    drop(nodes);
    [11, 12, 13].into_iter().for_each(|name| place.await_stopped(name));

    let first = place.start(11);
    assert_eq!(unconfirmed(&first), 3);
    let [second, third] = [12, 13].map(|name| place.start(name));
    whole(&[&first, &second, &third]);
    // It has no replica of the other shards, whose leaders have nothing new to report.
    let fourth = place.start(14);
    for node in [&first, &second, &third, &fourth] {
        eventually("all shards are confirmed", || unconfirmed(node) == 0);
    }
}

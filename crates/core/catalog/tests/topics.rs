//! Topics over their whole life: made, changed, deleted and made again, with metadata that fails
//! between two steps.

use std::sync::Arc;

use crate::rig::{Rig, append, spec};
use thetis_catalog::{CatalogError, Format, PARTITIONS_MAX, TopicSpec};
use thetis_meta::MetaStore;
use thetis_stream::{Append, Read, StreamSpec};
use thetis_types::{Durability, Entry, EntryFormat, ErrorKind, Offset};

/// Partitions whose streams are not all made by the write that binds the name.
const MORE_THAN_A_BATCH: u32 = 1_030;

#[test]
fn a_topic_made_again_never_shows_an_old_byte() {
    let rig = Rig::new();
    let catalog = rig.open();
    for round in 0..5 {
        let topic = catalog.create(spec("orders", 2)).unwrap();
        for stream in topic.here() {
            assert_eq!(stream.read(Offset(0), 100).unwrap(), Read::End(Offset(0)), "round {round}");
            append(stream, 10, round);
        }
        let old = catalog.delete("orders").unwrap();
        assert_eq!(old.id, topic.id);
        assert!(catalog.get("orders").is_none() && catalog.get_by_id(topic.id).is_none());
        for stream in topic.here() {
            assert!(catalog.store().get(stream.id()).is_none(), "a stream outlived its topic");
        }
    }
    catalog.create(spec("orders", 2)).unwrap();
    let again = rig.open();
    let topic = again.get("orders").unwrap();
    assert!(topic.here().all(|stream| stream.committed_end() == Offset(0)));
    assert_eq!(again.store().len(), 2);
}

/// 1. Some streams are created. 2. The batch with the put of the name is refused, so they belong to no
///    topic and go before the caller is told.
#[test]
fn streams_whose_name_was_refused_go_at_once() {
    let rig = Rig::new();
    let catalog = rig.open();
    catalog.create(spec("taken", 1)).unwrap();
    rig.meta.refuse_puts_under("topic");
    for answer in catalog.create_all(vec![spec("orders", MORE_THAN_A_BATCH), spec("more", 2)]) {
        assert_eq!(answer.unwrap_err().kind(), ErrorKind::Unavailable);
    }
    let added = catalog.add_partitions("taken", MORE_THAN_A_BATCH);
    assert_eq!(added.unwrap_err().kind(), ErrorKind::Unavailable);
    assert!(catalog.get("orders").is_none());
    assert_eq!(catalog.store().len(), 1, "streams of no topic");
    rig.meta.heal();
    assert_eq!(catalog.create(spec("orders", 3)).unwrap().partition_count(), 3);
    assert_eq!(rig.open().store().len(), 4);
}

/// Records of streams that metadata holds, deleted ones included.
fn stream_records(rig: &Rig) -> usize {
    let streams = thetis_meta::KeyRange::under(thetis_meta::Key::of("stream"));
    rig.meta.range(&streams, 1_000).unwrap().items.len()
}

/// 1. Most streams are created. 2. From then on metadata takes nothing, so that they are deleted cannot be
///    written. The next round writes it, or else the one after the next open.
#[test]
fn streams_that_could_not_be_deleted_go_with_the_next_round() {
    for reopens in [false, true] {
        let rig = Rig::new();
        let mut catalog = rig.open();
        rig.meta.refuse_all_puts_from("topic");
        assert!(catalog.create(spec("orders", MORE_THAN_A_BATCH)).is_err());
        assert_eq!(catalog.store().len(), 0);
        catalog.store().reclaim().unwrap();
        rig.meta.heal();
        assert!(stream_records(&rig) > 900, "the first batch has streams alone");
        if reopens {
            catalog = rig.open();
            assert_eq!(catalog.store().len(), 0);
        }
        assert_eq!(catalog.create(spec("orders", 3)).unwrap().partition_count(), 3);
        catalog.store().reclaim().unwrap();
        assert_eq!(rig.open().store().len(), 3, "an open deleted streams of a topic");
        assert_eq!(stream_records(&rig), 3);
    }
}

/// A topic of very many partitions goes with one write, so nobody waits for it, neither its caller nor who
/// creates another one. What is left to do is done later, after a kill as well.
#[test]
fn a_deletion_takes_one_write_however_many_partitions_there_are() {
    let rig = Rig::new();
    let catalog = rig.open();
    let topic = catalog.create(spec("orders", PARTITIONS_MAX)).unwrap();
    let last = topic.here().last().unwrap();
    append(last, 1, 0);
    let before = rig.meta.batches();
    rig.meta.refuse_puts_under("stream");
    catalog.delete("orders").unwrap();
    assert_eq!(rig.meta.batches() - before, 1);
    let refused = last.append(&Append::of(Entry {
        record_count: 1,
        max_timestamp: 1,
        format: EntryFormat::Record,
        payload: "x".into(),
    }));
    assert_eq!(refused.err().unwrap().kind(), ErrorKind::NotFound);
    assert_eq!(last.block_beyond(Offset(9), None), Offset(1), "those who wait are told");
    rig.meta.heal();
    catalog.create(spec("orders", 1)).unwrap();
    let killed = rig.open();
    assert_eq!(killed.store().len(), 1);
    killed.store().reclaim().unwrap();
    let before = rig.meta.batches();
    assert_eq!(rig.open().get("orders").unwrap().partition(0).unwrap().committed_end(), Offset(0));
    assert!(rig.meta.batches() - before < 20, "nor does an open write for each of them");
    assert_eq!(stream_records(&rig), 1);
}

/// What the server keeps for itself is not deleted, and its state is not cut by a change of its settings.
#[test]
fn internal_topics_are_not_for_others() {
    const NAME: &str = "__consumer_offsets";
    let rig = Rig::new();
    let catalog = rig.open();
    let plain = TopicSpec { format: Format::Plain, ..spec(NAME, 1) };
    assert_eq!(catalog.create(plain).unwrap_err().kind(), ErrorKind::Invalid);
    let compact = crate::rig::configs(&[("cleanup.policy", "compact")]);
    catalog.create(TopicSpec { configs: compact.clone(), ..spec(NAME, 2) }).unwrap();
    let refused = [
        catalog.delete(NAME),
        catalog.add_partitions(NAME, 3),
        catalog.set_configs(NAME, [].into()),
    ];
    for refused in refused {
        let error = refused.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert!(error.to_string().contains(NAME), "{error}");
    }
    let os = compact.into_iter().chain([("thetis.durability".into(), "os".into())]);
    assert_eq!(catalog.set_configs(NAME, os.collect()).unwrap().partition_count(), 2);
}

/// What two callers change at once is both changed: some keys of a topic are set, not all of them
/// replaced by what one of them saw before.
#[test]
fn some_keys_are_set_and_the_others_stay() {
    let rig = Rig::new();
    let catalog = rig.open();
    let id = catalog.create(spec("orders", 1)).unwrap().id;
    catalog.change_configs(id, &[("retention.ms", Some("5"))]).unwrap();
    let topic = catalog.change_configs(id, &[("thetis.durability", Some("os"))]).unwrap();
    assert_eq!(topic.configs().get("retention.ms"), "5");
    assert_eq!(topic.partition(0).unwrap().durability(), Durability::Os);
    let topic = catalog.change_configs(id, &[("retention.ms", None)]).unwrap();
    assert_eq!(topic.configs().set().len(), 1);
    assert_eq!(catalog.change_configs(id, &[("nothing", None)]).unwrap().configs().set().len(), 1);
    let unknown = catalog.change_configs(id, &[("retention.mss", Some("5"))]).unwrap_err();
    assert_eq!(unknown.kind(), ErrorKind::Invalid);
    catalog.delete("orders").unwrap();
    let new = catalog.create(spec("orders", 1)).unwrap();
    let gone = catalog.change_configs(id, &[("retention.ms", Some("5"))]).unwrap_err();
    assert_eq!(gone.kind(), ErrorKind::NotFound, "the name is another topic's");
    assert!(new.configs().set().is_empty());
}

/// One after the other, as clients do it: a flush for each, and a few for their numbers.
#[test]
fn a_topic_costs_one_write_of_metadata() {
    let rig = Rig::new();
    let catalog = rig.open();
    catalog.create(spec("first", 1)).unwrap();
    let before = rig.meta.batches();
    for n in 0..100 {
        catalog.create(spec(&n.to_string(), 3)).unwrap();
    }
    assert_eq!(rig.meta.batches() - before, 100 + 300 / 64);
    assert_eq!(rig.open().store().len(), 301);
}

/// The put happened, its answer was lost, and so is the answer to the question whether it did.
#[test]
fn a_creation_of_unknown_outcome_is_found_by_asking_again() {
    let rig = Rig::new();
    let catalog = rig.open();
    rig.meta.lose_answers_under("topic");
    assert!(matches!(catalog.create(spec("orders", 1)), Err(CatalogError::Meta(_))));
    rig.meta.heal();
    let error = catalog.create(spec("orders", 1)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Exists);
    let topic = catalog.get("orders").expect("a name that is taken can be looked up");
    append(topic.partition(0).unwrap(), 5, 0);
    assert_eq!(rig.open().get("orders").unwrap().id, topic.id);
}

/// Without looking again, every later change would be refused for ever, and a deletion would leave
/// a name bound to streams that are gone, which no open survives.
#[test]
fn a_change_of_unknown_outcome_does_not_stand_in_the_way_of_others() {
    let rig = Rig::new();
    let catalog = rig.open();
    catalog.create(spec("orders", 1)).unwrap();
    for name in ["delete", "configs", "partitions"] {
        rig.meta.lose_answers_under("topic");
        let configs = [("retention.ms".to_owned(), "5".to_owned())].into();
        assert!(catalog.set_configs("orders", configs).is_err());
        rig.meta.heal();
        let act = || match name {
            "configs" => catalog.set_configs("orders", [].into()),
            "partitions" => catalog.add_partitions("orders", 2),
            _ => catalog.delete("orders"),
        };
        act().unwrap();
        let again = rig.open();
        assert_eq!(again.get("orders").is_none(), name == "delete");
        if name == "delete" {
            assert_eq!(again.store().len(), 0);
            catalog.create(spec("orders", 1)).unwrap();
        }
    }
    assert_eq!(rig.open().get("orders").unwrap().partition_count(), 2);
}

#[test]
fn a_deletion_of_unknown_outcome_can_be_repeated() {
    let rig = Rig::new();
    let catalog = rig.open();
    let stream = catalog.create(spec("orders", 1)).unwrap().partition(0).unwrap().id();
    rig.meta.lose_answers_under("topic");
    assert!(catalog.delete("orders").is_err());
    rig.meta.heal();
    catalog.delete("orders").unwrap();
    assert!(catalog.store().get(stream).is_none());
    assert_eq!(catalog.delete("orders").unwrap_err().kind(), ErrorKind::NotFound);
    catalog.create(spec("orders", 1)).unwrap();
    assert_eq!(rig.open().list().len(), 1);
}

#[test]
fn partitions_only_become_more_and_keep_their_records() {
    let rig = Rig::new();
    let catalog = rig.open();
    let topic = catalog.create(spec("orders", 2)).unwrap();
    append(topic.partition(1).unwrap(), 9, 0);
    let more = catalog.add_partitions("orders", 4).unwrap();
    assert_eq!((more.id, more.partition_count()), (topic.id, 4));
    assert_eq!(more.partition(1).unwrap().id(), topic.partition(1).unwrap().id());
    for (total, kind) in [(4, ErrorKind::Invalid), (1, ErrorKind::Invalid)] {
        assert_eq!(catalog.add_partitions("orders", total).unwrap_err().kind(), kind);
    }
    let too_many = catalog.add_partitions("orders", PARTITIONS_MAX + 1).unwrap_err();
    assert!(matches!(too_many, CatalogError::PartitionCount { .. }));
    let found = rig.open().get("orders").unwrap();
    assert_eq!(found.partition_count(), 4);
    assert_eq!(found.partition(1).unwrap().committed_end(), Offset(1));
    assert_eq!(found.partition(3).unwrap().committed_end(), Offset(0));
}

fn durability(level: &str) -> std::collections::BTreeMap<String, String> {
    [("thetis.durability".to_owned(), level.to_owned())].into()
}

#[test]
fn the_durability_of_a_topic_is_that_of_its_streams() {
    let rig = Rig::new();
    let catalog = rig.open();
    let topic = catalog.create(spec("orders", 2)).unwrap();
    let levels = |topic: &thetis_catalog::Topic| {
        topic.here().map(thetis_stream::Stream::durability).collect::<Vec<_>>()
    };
    assert_eq!(levels(&topic), [Durability::Disk; 2]);
    for (name, level) in [("os", Durability::Os), ("memory", Durability::Memory)] {
        let topic = catalog.set_configs("orders", durability(name)).unwrap();
        assert_eq!(levels(&topic), [level; 2]);
        assert_eq!(levels(&rig.open().get("orders").unwrap()), [level; 2]);
    }
    let receipt = append(topic.partition(0).unwrap(), 1, 0);
    assert_eq!(receipt.durability, Durability::Memory);
    let topic = catalog.set_configs("orders", [].into()).unwrap();
    assert_eq!(levels(&topic), [Durability::Disk; 2]);
    let more = catalog.add_partitions("orders", 3).unwrap();
    assert_eq!(levels(&more), [Durability::Disk; 3]);
}

/// The topic's record and those of its streams are several writes. Between any two of them a topic
/// may say less than its streams keep to, never more (invariant ACK-DURABLE).
#[test]
fn no_stream_is_ever_weaker_than_its_topic_says() {
    for (from, to) in [("os", "disk"), ("disk", "os")] {
        for kind in ["topic", "stream"] {
            let rig = Rig::new();
            let catalog = rig.open();
            catalog.create(spec("orders", 2)).unwrap();
            catalog.set_configs("orders", durability(from)).unwrap();
            rig.meta.refuse_puts_under(kind);
            assert!(catalog.set_configs("orders", durability(to)).is_err());
            rig.meta.heal();
            for catalog in [Arc::new(rig.open()), Arc::new(catalog)] {
                let topic = catalog.get("orders").unwrap();
                let said = topic.configs().durability().unwrap_or_default();
                for stream in topic.here() {
                    assert!(stream.durability() >= said, "{from} to {to}, {kind} refused");
                }
            }
            // Asked again, it is done whole.
            let catalog = rig.open();
            catalog.set_configs("orders", durability(to)).unwrap();
            let topic = rig.open().get("orders").unwrap();
            let wanted: Durability = to.parse().unwrap();
            assert!(topic.here().all(|stream| stream.durability() == wanted));
        }
    }
}

#[test]
fn what_is_not_allowed_is_refused_before_anything_is_made() {
    let rig = Rig::new();
    let catalog = rig.open();
    let long = "x".repeat(250);
    let mut odd = spec("orders", 1);
    odd.configs = [("retention.mss".to_owned(), "1".to_owned())].into();
    let refused = [spec("", 1), spec(&long, 1), spec("a\nb", 1), spec("orders", 0), odd];
    for spec in refused {
        assert_eq!(catalog.create(spec).unwrap_err().kind(), ErrorKind::Invalid);
    }
    assert_eq!(catalog.store().len(), 0);
    let answers = catalog.create_all(vec![spec("a", 1), spec("a", 2), spec(&long[1..], 1)]);
    let kinds: Vec<_> =
        answers.iter().map(|answer| answer.as_ref().map_err(|e| e.kind())).collect();
    assert!(matches!(kinds[..], [Ok(_), Err(ErrorKind::Exists), Ok(_)]));
}

/// A request may name many topics of many partitions, each of them allowed: more bytes than a batch of
/// metadata takes.
#[test]
fn many_large_topics_are_made_at_once() {
    let rig = Rig::new();
    let catalog = rig.open();
    let topics = 11;
    let specs = (0..topics).map(|n| spec(&n.to_string(), PARTITIONS_MAX)).collect();
    assert!(catalog.create_all(specs).iter().all(Result::is_ok));
    assert_eq!(catalog.store().len(), topics * PARTITIONS_MAX as usize);
}

/// Clients are served before all topics are loaded: they find each as it is, and what they do stays done.
#[test]
fn topics_are_used_before_all_are_loaded() {
    let rig = Rig::new();
    let before = rig.open();
    for name in ["changed", "deleted", "idle", "kept"] {
        append(before.create(spec(name, 2)).unwrap().partition(1).unwrap(), 10, 1);
    }
    let label = format!("{}/0", before.get("kept").unwrap().id);
    let left = before.store().create(&[StreamSpec { label, ..StreamSpec::default() }]);
    let left = left.unwrap().remove(0).id();
    let idle = before.get("idle").unwrap().id;

    let catalog = rig.open_unloaded(None, &[]).unwrap();
    assert!(catalog.find("none").unwrap().is_none());
    let changed = catalog.find("changed").unwrap().unwrap();
    let stream = changed.partition(1).unwrap();
    assert_eq!(stream.committed_end(), Offset(1));
    append(stream, 20, 2);
    catalog.find("deleted").unwrap().unwrap();
    let deleted = catalog.delete("deleted").unwrap();
    for answer in [catalog.check(&spec("kept", 1)), catalog.create(spec("kept", 1)).map(drop)] {
        assert!(matches!(answer, Err(CatalogError::Exists { .. })), "{answer:?}");
    }
    let made = catalog.create(spec("made", 1)).unwrap();
    append(made.partition(0).unwrap(), 20, 2);

    std::thread::scope(|scope| {
        let found = scope.spawn(|| catalog.find_by_id(idle).unwrap().name.clone());
        let names = scope
            .spawn(|| catalog.list().iter().map(|topic| topic.name.clone()).collect::<Vec<_>>());
        let report = catalog.load().unwrap();
        assert_eq!((report.streams, report.unknown), (8, Vec::new()));
        assert_eq!(found.join().unwrap(), "idle");
        assert_eq!(names.join().unwrap(), ["changed", "idle", "kept", "made"]);
    });
    assert_eq!(catalog.store().len(), 7, "the stream of no topic goes, others stay");
    let is_served = |id| catalog.store().get(id).is_some();
    assert!(!is_served(left) && !deleted.partitions.iter().any(|it| is_served(it.id())));
    let again = catalog.get("changed").unwrap();
    assert!(again.partition(1).unwrap().is_same(stream), "a stream was loaded twice");
    assert_eq!(stream.committed_end(), Offset(2));
    assert_eq!(catalog.get("made").unwrap().partition(0).unwrap().committed_end(), Offset(1));
}

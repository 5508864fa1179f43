//! Protected topics; deleted topics and records that can be restored; the defaults of a running cluster.

use std::convert::Infallible;
use std::time::Duration;

use thetis_catalog::{Catalog, CatalogError, Restoring, TopicId, TopicSpec};
use thetis_meta::{Key, MetaStore as _, Write};
use thetis_stream::{Read, Stream};
use thetis_types::Offset;
use thetis_types::clock::ManualClock;

use crate::rig::{Rig, append, configs, spec};

const UNDO: (&str, &str) = ("thetis.undo.ms", "60000");

/// With three records.
fn create(catalog: &Catalog, settings: &[(&str, &str)]) -> Stream {
    catalog.create(TopicSpec { configs: configs(settings), ..spec("orders", 1) }).unwrap();
    (0..3).for_each(|it| _ = append(&stream(catalog), ManualClock::START_MS, it));
    stream(catalog)
}

fn stream(catalog: &Catalog) -> Stream {
    catalog.get("orders").unwrap().partition(0).unwrap().clone()
}

fn trim(catalog: &Catalog, before: u64) -> Result<Offset, CatalogError> {
    catalog.trimmer.delete_records(
        &catalog.get("orders").unwrap(),
        &stream(catalog),
        Offset(before),
    )
}

#[test]
fn a_deleted_topic_outlasts_a_restart_and_a_successor_but_not_its_time() {
    let rig = Rig::new();
    let catalog = rig.open();
    let old = create(&catalog, &[UNDO]);
    catalog.delete("orders").unwrap();
    assert!(old.is_gone());
    let new = create(&catalog, &[]).id();
    let catalog = rig.open();
    catalog.retain();
    let kept = catalog.kept_topics().remove(0);
    assert!(matches!(
        catalog.undo.restore(&kept, Restoring::default()),
        Err(CatalogError::NotRestored { .. })
    ));
    catalog.undo.restore(&kept, Restoring { replaces: true, accepts_acls: false }).unwrap();
    assert!(matches!(catalog.undo.purge(&kept), Err(CatalogError::Exists { .. })));
    assert!(catalog.stream(new).is_some());
    rig.clock.advance(Duration::from_secs(61));
    catalog.retain();
    assert!(catalog.kept_topics().is_empty() && catalog.stream(new).is_none());
    assert_eq!(
        (stream(&catalog).id(), append(&stream(&catalog), 0, 0).range.start),
        (old.id(), Offset(3))
    );
}

#[test]
fn a_restore_stops_if_only_the_replaced_topic_has_closed_its_name() {
    let catalog = std::sync::Arc::new(Rig::new().open());
    let topics = std::sync::Arc::downgrade(&catalog);
    catalog.grace_periods.watch_acls(move |name| {
        let reader = topics.upgrade().unwrap().get(name).map_or("everybody", |_| "ann");
        [(reader.to_owned(), true)].into()
    });
    create(&catalog, &[UNDO]);
    catalog.delete("orders").unwrap();
    create(&catalog, &[]);
    let kept = catalog.kept_topics().remove(0);
    let restored = catalog.undo.restore(&kept, Restoring { replaces: true, accepts_acls: false });
    assert!(restored.is_err_and(|it| it.to_string().contains("(everybody) was added")));
    assert!(catalog.get("orders").is_none());
}

#[test]
fn a_pulsar_topic_whose_permissions_close_the_name_is_not_replaced() {
    let catalog = Rig::new().open();
    catalog.grace_periods.watch_open_names(|_| true);
    create(&catalog, &[UNDO]);
    catalog.delete("orders").unwrap();
    catalog
        .create(TopicSpec { format: thetis_catalog::Format::Pulsar, ..spec("orders", 1) })
        .unwrap();
    let kept = catalog.kept_topics().remove(0);
    let restored = catalog.undo.restore(&kept, Restoring { replaces: true, accepts_acls: false });
    assert!(restored.is_err_and(|it| it.to_string().contains(thetis_catalog::OPEN_TO_ALL)));
    assert!(catalog.get("orders").is_some());
}

#[test]
fn each_trim_can_be_undone_for_its_own_time() {
    let rig = Rig::new();
    let catalog = rig.open();
    create(&catalog, &[UNDO]);
    for before in [1, 3] {
        trim(&catalog, before).unwrap();
        rig.clock.advance(Duration::from_secs(40));
    }
    catalog.retain();
    let catalog = rig.open();
    assert_eq!(stream(&catalog).read(Offset(1), 9).unwrap(), Read::Trimmed(Offset(3)));
    for (from, start) in [(2, 2), (0, 1)] {
        catalog.undo.restore_records(&stream(&catalog), Offset(from)).unwrap();
        assert_eq!(stream(&catalog).trim_offset(), Offset(start));
    }
    assert!(
        matches!(stream(&rig.open()).read(Offset(1), 9).unwrap(), Read::Entries(all) if all.len() == 2)
    );
}

#[test]
fn a_protected_topic_is_not_compacted_sooner_and_spares_its_backlog() {
    let catalog = Rig::new().open();
    create(
        &catalog,
        &[
            ("thetis.protected", "true"),
            ("cleanup.policy", "compact,delete"),
            ("retention.ms", "60000"),
        ],
    );
    let topic = catalog.get("orders").unwrap();
    for key in ["segment.ms", "max.compaction.lag.ms", "delete.retention.ms"] {
        let refused = catalog.check_changes(&topic, &[(key, Some("1000"))]);
        assert!(matches!(refused, Err(CatalogError::Protected { .. })), "{refused:?}");
    }
    assert_eq!(topic.backlog_retention(&thetis_catalog::RetentionPolicy::default()).age_ms, None);
}

#[test]
fn a_declared_topic_has_its_protected_limits_from_its_first_record() {
    let rig = Rig::new();
    let catalog = rig.open();
    let configs = configs(&[("thetis.protected", "true"), ("retention.ms", "1")]);
    let specs =
        ["orders", "brief"].map(|name| TopicSpec { configs: configs.clone(), ..spec(name, 1) });
    let limits = [("orders".to_owned(), [("retention_ms".to_owned(), -1)].into())];
    let made = catalog.create_declared(specs.into(), &limits.into());
    let streams =
        Vec::from_iter(made.into_iter().map(|it| it.unwrap().partition(0).unwrap().clone()));
    streams.iter().for_each(|it| _ = append(it, ManualClock::START_MS, 0));
    rig.clock.advance(Duration::from_secs(60));
    catalog.retain();
    assert_eq!(Vec::from_iter(streams.iter().map(Stream::trim_offset)), [Offset(0), Offset(1)]);
}

#[test]
fn a_protected_topic_keeps_its_records() {
    let catalog = Rig::new().open();
    create(&catalog, &[("thetis.protected", "true")]);
    let set = |key, value| {
        catalog.change_configs(catalog.get("orders").unwrap().id, &[(key, Some(value))]).err()
    };
    for refused in [
        catalog.delete("orders").err(),
        trim(&catalog, 1).err(),
        set("retention.ms", "1"),
        set("retention.bytes", "1"),
        set("cleanup.policy", "compact"),
        catalog.check_defaults(&[("retention.ms".to_owned(), "1".to_owned())].into()).err(),
    ] {
        assert!(matches!(refused, Some(CatalogError::Protected { .. })), "{refused:?}");
    }
    assert!(set("retention.ms", "-1").or(set("thetis.protected", "false")).is_none());
    catalog.delete("orders").unwrap();
}

#[test]
fn a_new_default_reaches_existing_topics_and_outlasts_a_restart() {
    let rig = Rig::new();
    let catalog = rig.open();
    create(&catalog, &[]);
    let set = |pair| catalog.update_defaults::<Infallible>(&|_| Ok(configs(&[pair])));
    assert!(set(("retention.ms", "5")).is_ok() && set(("thetis.durability", "memory")).is_err());
    for catalog in [&catalog, &rig.open()] {
        assert_eq!(catalog.get("orders").unwrap().config().retention_ms, 5);
    }
}

#[test]
fn the_example_of_a_kept_topic_is_read() {
    let (rig, id) = (Rig::new(), TopicId("01020304-0506-8708-890a-0b0c0d0e0f10".parse().unwrap()));
    let key = Key::of("kept-topic").text("orders").bytes(id.0.as_bytes());
    let _ = rig
        .meta
        .write(Write::put(key, &include_bytes!("../golden/kept-topic-v1.bin")[..]))
        .unwrap();
    assert_eq!(rig.open().kept_topic("orders", id).unwrap().until_ms, 2_000);
}

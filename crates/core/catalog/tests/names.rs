//! A name means one topic or one partition, whichever came first.

use crate::rig::{Rig, spec};
use thetis_catalog::{Catalog, CatalogError, TopicRecord};

fn meaning(catalog: &Catalog, name: &str) -> Option<(String, Option<u32>)> {
    let named = catalog.resolve(name).expect("metadata works")?;
    Some((named.topic.name.clone(), named.partition))
}

fn is_clash<T>(outcome: &Result<T, CatalogError>) -> bool {
    matches!(outcome, Err(CatalogError::NameClash { .. }))
}

#[test]
fn a_topic_cannot_take_the_name_of_a_partition() {
    let rig = Rig::new();
    rig.open().create(spec("pay", 2)).unwrap();
    // Also while `pay` is not loaded.
    let catalog = rig.open_unloaded(None, &[]).unwrap();
    assert!(is_clash(&catalog.check(&spec("pay-partition-1", 1))));
    assert!(is_clash(&catalog.create(spec("pay-partition-1", 1))));
    assert_eq!(meaning(&catalog, "pay-partition-1"), Some(("pay".into(), Some(1))));
    for other in ["pay-partition-2", "pay-partition-01", "pay-partition-+1", "pay-partition-"] {
        assert_eq!(meaning(&catalog, other), None);
        catalog.create(spec(other, 1)).unwrap();
        assert_eq!(meaning(&catalog, other), Some((other.into(), None)));
    }
}

#[test]
fn a_partition_cannot_take_the_name_of_a_topic() {
    let catalog = Rig::new().open();
    for name in ["pay-partition-10", "pay-partition-2"] {
        catalog.create(spec(name, 1)).unwrap();
    }
    assert!(is_clash(&catalog.create(spec("pay", 3))));
    catalog.create(spec("pay", 2)).unwrap();
    assert!(is_clash(&catalog.add_partitions("pay", 3)));
    catalog.delete("pay-partition-2").unwrap();
    catalog.add_partitions("pay", 10).unwrap();
}

#[test]
fn the_first_of_one_call_gets_the_name() {
    let specs = [spec("a", 1), spec("a-partition-0", 1), spec("b-partition-1", 1), spec("b", 2)];
    let made = Rig::new().open().create_all(specs.into());
    assert_eq!(made.iter().map(is_clash).collect::<Vec<_>>(), [false, true, false, true]);
}

#[test]
fn nobody_can_keep_the_server_from_creating_its_own_topics() {
    let catalog = Rig::new().open();
    catalog.create(spec("__consumer_offsets-partition-0", 1)).unwrap();
    catalog.create(spec("__consumer_offsets", 2)).unwrap();
}

#[test]
fn both_topics_of_an_earlier_release_are_found() {
    let rig = Rig::new();
    let catalog = rig.open();
    catalog.create(spec("pay", 2)).unwrap();
    let other = catalog.create(spec("other", 1)).unwrap();
    let renamed = TopicRecord {
        name: "pay-partition-0".into(),
        id: other.id,
        format: other.format,
        partitions: vec![other.partitions[0].id().0],
        segments: Vec::new(),
        configs: [].into(),
    };
    let meta = &catalog.environment().meta;
    let _ = meta.write(thetis_meta::Write::delete(thetis_meta::Key::of("topic").text("other")));
    TopicRecord::rebuild(&[renamed], &**meta).unwrap();
    let catalog = rig.open();
    assert_eq!(meaning(&catalog, "pay-partition-0"), Some(("pay-partition-0".into(), None)));
    assert_eq!(catalog.find_partition("pay-partition-0").unwrap().unwrap().topic.name, "pay");
    catalog.add_partitions("pay", 3).unwrap();
}

//! Deleting and growing with protocols that keep state: nothing is left, also after failures, and a successor is left alone.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use thetis_catalog::{
    Catalog, CatalogError, Change, Defaults, Deletion, HookError, Node, Restoring, Topic,
    TopicHooks, TopicSpec,
};
use thetis_meta::{Key, KeyRange, MetaStore, Write};
use thetis_types::sync::Mutex;

use crate::nodes::{self, Nodes};
use crate::rig::{Rig, configs, spec};

/// A protocol that keeps one key by name, and some by stream.
#[derive(Default)]
struct Protocol {
    /// How many more deletions fail.
    failures: AtomicU32,
    added: Mutex<Vec<Range<u32>>>,
}

impl TopicHooks for Protocol {
    fn name(&self) -> &'static str {
        "test"
    }

    fn deleted(&self, deletion: &Deletion) -> Result<(), HookError> {
        let count = |left: u32| left.checked_sub(1);
        if self.failures.try_update(Ordering::Relaxed, Ordering::Relaxed, count).is_ok() {
            return Err("it is told to fail".into());
        }
        deletion.remove_by_stream(&Key::of("state").word("stream"))?;
        for name in deletion.names()? {
            deletion.remove_by_name(name, vec![Key::of("state").text(name)], &[])?;
        }
        Ok(())
    }

    fn grown(&self, _: &Topic, added: Range<u32>) -> Result<(), HookError> {
        self.added.lock().push(added);
        Ok(())
    }
}

fn serve(catalog: &Catalog, fails: bool) -> Arc<Protocol> {
    let failures = if fails { u32::MAX } else { 0 };
    let protocol = Arc::new(Protocol { failures: failures.into(), ..Protocol::default() });
    catalog.hooks.register(Arc::<Protocol>::downgrade(&protocol));
    protocol
}

/// Keys of one topic; more than the search reads at a time.
const KEYS: usize = 1 + 2 * 100;

fn create_with_state(catalog: &Catalog, name: &str) {
    let topic = catalog.create(spec(name, 2)).unwrap();
    let mut keys = vec![Key::of("state").text(name)];
    for partition in &topic.partitions {
        let of_stream = Key::of("state").word("stream").number(partition.id().0);
        keys.extend((0..100).map(|index| of_stream.clone().number(index)));
    }
    let writes = keys.into_iter().map(|key| Write::put(key, "x")).collect();
    catalog.environment().meta.batch(writes).unwrap();
}

/// The keys of the protocol, and the deletion records.
fn left(catalog: &Catalog) -> [usize; 2] {
    let meta = &catalog.environment().meta;
    ["state", "deleted-topic"]
        .map(|word| meta.range(&KeyRange::under(Key::of(word)), 1_000).unwrap().items.len())
}

#[test]
fn many_topics_go_at_once_with_their_state_and_no_other() {
    let catalog = Rig::new().open();
    let _protocol = serve(&catalog, false);
    let told = Arc::new(Mutex::new(Vec::new()));
    let tell = told.clone();
    catalog.listen(move |change| {
        if let Change::Deleted(topic) = change {
            tell.lock().push(topic.name.clone());
        }
    });
    for name in ["a", "b", "c", "d"] {
        create_with_state(&catalog, name);
    }
    let outcomes = catalog.delete_all(&["a", "none", "c", "a"]);
    assert_eq!(outcomes.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true, false]);
    assert_eq!(left(&catalog), [2 * KEYS, 0]);
    assert_eq!(*told.lock(), ["a", "c"]);
}

#[test]
fn a_deletion_is_finished_after_a_restart() {
    let rig = Rig::new();
    let catalog = rig.open();
    let _protocol = serve(&catalog, true);
    create_with_state(&catalog, "a");
    catalog.delete("a").unwrap();
    assert!(matches!(catalog.create(spec("a", 1)), Err(CatalogError::Deleting { .. })));
    assert_eq!(left(&catalog), [KEYS, 1]);
    let catalog = rig.open();
    let _protocol = serve(&catalog, false);
    catalog.retain();
    assert_eq!(left(&catalog), [0, 0]);
}

#[test]
fn a_process_without_the_protocol_leaves_its_part_for_later() {
    let rig = Rig::new();
    let server = rig.open();
    drop(serve(&server, false));
    create_with_state(&server, "a");
    let library = rig.open();
    library.delete("a").unwrap();
    library.create(spec("a", 1)).unwrap();
    assert_eq!(left(&library), [KEYS, 1]);
    let server = rig.open();
    let _protocol = serve(&server, false);
    server.deletions.finish();
    assert_eq!(left(&server), [0, 0]);
    assert!(server.get("a").is_some());
}

#[test]
fn a_deletion_that_ended_before_the_topic_was_gone_removes_nothing() {
    let rig = Rig::new();
    let catalog = rig.open();
    let _protocol = serve(&catalog, true);
    create_with_state(&catalog, "a");
    let key = Key::of("topic").text("a");
    let record = rig.meta.get(&key).unwrap().unwrap().value;
    catalog.delete("a").unwrap();
    // As if only the first write of the batch had taken effect.
    let _ = rig.meta.write(Write::put(key, record)).unwrap();
    let catalog = rig.open();
    let _protocol = serve(&catalog, false);
    catalog.deletions.finish();
    assert_eq!(left(&catalog), [KEYS, 0]);
}

#[test]
fn another_node_finishes_a_deletion_before_it_uses_the_name() {
    let clock = Arc::new(thetis_types::clock::ManualClock::default());
    let environment = thetis_catalog::Environment { clock: clock.clone(), ..nodes::environment() };
    let open =
        || Arc::new(Catalog::open_clustered(environment.clone(), Defaults::default()).unwrap());
    let peers = [0, 1].map(|id| Node { id, ..Node::default() });
    let nodes = Nodes::new(environment.clone(), [open(), open()], peers, vec![0, 1]);
    let [first, second] = &nodes.catalogs;
    let _protocols = [serve(first, true), serve(second, false)];
    for name in ["a", "b"] {
        create_with_state(first, name);
    }
    assert!(first.delete_all(&["a", "b"]).iter().all(Result::is_ok));
    create_with_state(second, "a");
    second.deletions.finish();
    assert_eq!(
        left(second),
        [2 * KEYS, 1],
        "the new a, and b, which is still left to the first node"
    );
    clock.advance(Duration::from_secs(10));
    second.deletions.finish();
    assert_eq!(left(second), [KEYS, 0]);
}

#[test]
fn a_successor_waits_for_a_protocol_that_fails_during_a_takeover() {
    let environment = nodes::environment();
    let open =
        || Arc::new(Catalog::open_clustered(environment.clone(), Defaults::default()).unwrap());
    let peers = [0, 1].map(|id| Node { id, ..Node::default() });
    let nodes = Nodes::new(environment.clone(), [open(), open()], peers, vec![0, 1]);
    let catalog = &nodes.catalogs[0];
    let protocol = serve(catalog, false);
    create_with_state(catalog, "a");
    protocol.failures.store(3, Ordering::Relaxed);
    catalog.delete("a").unwrap();
    catalog.create(spec("a", 1)).unwrap();
    assert_eq!(left(catalog), [0, 0]);
}

#[test]
fn a_topic_that_has_grown_is_not_the_one_that_was_to_be_deleted() {
    let catalog = Rig::new().open();
    let looked_at = catalog.create(spec("a", 1)).unwrap();
    catalog.add_partitions("a", 2).unwrap();
    assert!(matches!(catalog.delete_unchanged(&looked_at), Err(CatalogError::Contended { .. })));
    catalog.delete_unchanged(&catalog.get("a").unwrap()).unwrap();
}

#[test]
fn protocols_hear_of_new_partitions() {
    let catalog = Rig::new().open();
    let protocol = serve(&catalog, false);
    catalog.create(spec("a", 2)).unwrap();
    catalog.add_partitions("a", 5).unwrap();
    catalog.add_partitions("a", 6).unwrap();
    assert_eq!(*protocol.added.lock(), [2..5, 5..6]);
}

/// Creates a topic that is kept after its deletion, with this state under its name.
fn create_restorable(catalog: &Catalog, state: &'static str) -> Key {
    let configs = configs(&[("thetis.undo.ms", "600000")]);
    catalog.create(TopicSpec { configs, ..spec("orders", 1) }).unwrap();
    let key = Key::of("state").text("orders");
    catalog.environment().meta.batch(vec![Write::put(key.clone(), state)]).unwrap();
    key
}

#[test]
fn what_is_revoked_while_it_is_copied_does_not_come_back() {
    for (written, deleted, is_back) in
        [("nothing", "state", true), ("kept-state", "state", false), ("state", "kept-state", false)]
    {
        let rig = Rig::new();
        let catalog = rig.open();
        let _protocol = serve(&catalog, false);
        let key = create_restorable(&catalog, "eve");
        let revoke = || rig.meta.delete_before(written, Key::of(deleted));
        if deleted == "state" {
            revoke();
        }
        catalog.delete("orders").unwrap();
        revoke();
        catalog.undo.restore(&catalog.kept_topics()[0], Restoring::default()).unwrap();
        assert_eq!(rig.meta.get(&key).unwrap().is_some(), is_back, "before a write of {written}");
    }
}

#[test]
fn a_restored_topic_gets_nothing_from_the_failed_restore_of_another() {
    let rig = Rig::new();
    let catalog = rig.open();
    let _protocol = serve(&catalog, false);
    let key = create_restorable(&catalog, "eve");
    catalog.delete("orders").unwrap();
    let first = catalog.kept_topics().remove(0);
    create_restorable(&catalog, "");
    rig.meta.batch(vec![Write::delete(key.clone())]).unwrap();
    let second = catalog.delete("orders").unwrap().id;
    rig.meta.refuse_puts_under("topic");
    catalog.undo.restore(&first, Restoring::default()).unwrap_err();
    rig.meta.heal();
    assert!(rig.meta.get(&key).unwrap().is_some());
    let second = catalog.kept_topics().into_iter().find(|it| it.topic.id == second).unwrap();
    catalog.undo.restore(&second, Restoring::default()).unwrap();
    assert!(rig.meta.get(&key).unwrap().is_none());
}

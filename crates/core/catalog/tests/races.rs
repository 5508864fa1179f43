//! Two things at once: on two nodes, or a client's request and work in the background.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier, mpsc};
use std::thread;

use thetis_catalog::{
    Catalog, CatalogError, Consumers, Deletion, HookError, Topic, TopicHooks, TopicSpec, shard_key,
};
use thetis_meta::{Key, KeyRange, MetaStore as _, Write};
use thetis_stream::Stream;
use thetis_types::sync::Mutex;
use thetis_types::{Offset, ShardId};

use crate::rig::{Rig, append, configs, spec};
use crate::shards::cluster;

type Act = Box<dyn Fn(&Stream) + Send + Sync>;

/// A protocol that acts in the middle of what the catalog does.
#[derive(Default)]
struct Protocol {
    removing: Option<Act>,
    awaiting_view: Option<Act>,
    consumers: Vec<Arc<Slow>>,
}

impl Protocol {
    fn join(self, catalog: &Catalog) -> Arc<Protocol> {
        let this = Arc::new(self);
        catalog.hooks.register(Arc::<Protocol>::downgrade(&this));
        this
    }
}

impl TopicHooks for Protocol {
    fn name(&self) -> &'static str {
        "test"
    }

    fn deleted(&self, _: &Deletion) -> Result<(), HookError> {
        Ok(())
    }

    fn removing(&self, _: &Topic, stream: &Stream) -> Result<(), HookError> {
        self.removing.iter().for_each(|act| act(stream));
        Ok(())
    }

    fn await_view(&self, stream: &Stream) {
        self.awaiting_view.iter().for_each(|act| act(stream));
    }

    fn consumers(&self, _: &[Stream]) -> Vec<Arc<dyn Consumers>> {
        self.consumers.iter().map(|it| it.clone() as _).collect()
    }
}

/// Consumers that finish a record for each look at them, and get a new one unless they are held back.
struct Slow {
    stream: Stream,
    unfinished: AtomicUsize,
    is_held_back: Mutex<bool>,
}

impl Consumers for Slow {
    fn stream(&self) -> &Stream {
        &self.stream
    }

    fn unfinished_count(&self) -> usize {
        let count = self.unfinished.load(Ordering::SeqCst);
        let left = count.saturating_sub((*self.is_held_back.lock()).into());
        self.unfinished.swap(left, Ordering::SeqCst)
    }

    fn hold_back(&self, is_held_back: bool) {
        *self.is_held_back.lock() = is_held_back;
    }
}

#[test]
fn of_two_nodes_that_create_two_spellings_one_succeeds() {
    let (nodes, _shards) = cluster();
    let barrier = Barrier::new(2);
    for round in 0..50 {
        let create = |node: usize| {
            barrier.wait();
            nodes[node].create(spec(&format!("x{}{round}", ["_", "."][node]), 1))
        };
        let outcomes = thread::scope(|scope| {
            [0, 1].map(|node| scope.spawn(move || create(node))).map(|it| it.join().unwrap())
        });
        let [(Ok(_), Err(error)) | (Err(error), Ok(_))] = [<(_, _)>::from(outcomes)] else {
            panic!("in round {round}, both or none have succeeded");
        };
        assert!(matches!(error, CatalogError::Name { .. }), "{error}");
    }
}

#[test]
fn the_loser_of_a_name_leaves_no_stream_in_the_other_shard() {
    let (nodes, _shards) = cluster();
    nodes[1].create(spec("orders", 2)).unwrap();
    assert!(matches!(nodes[0].create(spec("orders", 2)), Err(CatalogError::Exists { .. })));
    let streams = KeyRange::under(shard_key(ShardId(1)).word("stream"));
    assert_eq!(nodes[0].environment().meta.range(&streams, 9).unwrap().items.len(), 1);
}

#[test]
fn a_topic_that_is_changed_before_its_creator_hears_of_it_keeps_its_streams() {
    let rig = Rig::new();
    let catalog = rig.open();
    rig.meta.overtake_under("topic");
    catalog.create(spec("orders", 1)).unwrap_err();
    rig.meta.heal();
    catalog.retain();
    let catalog = rig.open();
    append(catalog.get("orders").unwrap().partition(0).unwrap(), 0, 0);
}

#[test]
fn state_that_is_saved_after_the_purge_of_its_topic_does_not_stay() {
    let rig = Rig::new();
    let catalog = rig.open();
    let configs = configs(&[("thetis.undo.ms", "60000")]);
    catalog.create(TopicSpec { configs, ..spec("orders", 1) }).unwrap();
    catalog.delete("orders").unwrap();
    let kept = catalog.kept_topics().remove(0);
    let stays = |key: Key| {
        kept.save(&*rig.meta, vec![Write::put(key.clone(), bytes::Bytes::new())]).unwrap();
        rig.meta.get(&key).unwrap().is_some()
    };
    assert!(stays(kept.state_key("early")));
    catalog.undo.purge(&kept).unwrap();
    assert!(!stays(kept.state_key("late")));
}

#[test]
fn a_changed_setting_holds_at_the_other_node_when_its_client_is_told() {
    let (nodes, _shards) = cluster();
    nodes[0].create(spec("orders", 2)).unwrap();
    nodes[1].refresh().unwrap();
    let other = nodes[1].clone();
    nodes[0].announcements.send_with(move |it| other.announcements.receive(it));
    nodes[0].set_configs("orders", configs(&[("max.message.bytes", "77")])).unwrap();
    assert_eq!(nodes[1].get("orders").unwrap().configs().get("max.message.bytes"), "77");
}

#[test]
fn deleted_records_leave_a_view_that_they_were_on_their_way_to() {
    let catalog = Rig::new().open();
    let topic = catalog.create(spec("orders", 1)).unwrap();
    let stream = topic.partition(0).unwrap();
    (0..2).for_each(|what| _ = append(stream, 1, what));
    let view = catalog.stores()[0].create_view(stream.part(), stream.profile()).unwrap();
    let copied = view.clone();
    let copy: Act = Box::new(move |_| _ = append(&copied, 1, 0));
    let _protocol = Protocol { awaiting_view: Some(copy), ..Protocol::default() }.join(&catalog);
    catalog.trimmer.delete_records(&topic, stream, Offset(2)).unwrap();
    assert_eq!((view.trim_offset(), view.committed_end()), (Offset(1), Offset(1)));
}

#[test]
fn a_seek_waits_for_the_trim_that_has_not_seen_it() {
    let catalog = Arc::new(Rig::new().open());
    let spec = TopicSpec { configs: configs(&[("retention.ms", "1")]), ..spec("orders", 1) };
    append(catalog.create(spec).unwrap().partition(0).unwrap(), 1, 0);
    let ((tell, told), seeker) = (mpsc::channel(), catalog.clone());
    let seek: Act = Box::new(move |stream| {
        let (catalog, stream, tell) = (seeker.clone(), stream.clone(), tell.clone());
        let (begin, has_begun) = mpsc::channel();
        thread::spawn(move || {
            begin.send(()).unwrap();
            catalog.trimmer.await_trims();
            tell.send(stream.trim_offset()).unwrap();
        });
        has_begun.recv().unwrap();
    });
    let _protocol = Protocol { removing: Some(seek), ..Protocol::default() }.join(&catalog);
    assert_eq!(catalog.retain(), 1);
    assert_eq!(told.recv().unwrap(), Offset(1));
}

#[test]
fn consumers_finish_their_records_before_a_move_and_get_no_more_there() {
    let (nodes, shards) = cluster();
    let stream = nodes[0].create(spec("orders", 2)).unwrap().partition(0).unwrap().clone();
    shards.follow();
    // More than a consumer that keeps up would have.
    let slow = Arc::new(Slow { stream, unfinished: 70.into(), is_held_back: Mutex::new(false) });
    let _protocol =
        Protocol { consumers: vec![slow.clone()], ..Protocol::default() }.join(&nodes[0]);
    drop(nodes[0].moves.settle_consumers(std::slice::from_ref(&slow.stream)));
    assert_eq!((slow.unfinished.swap(3, Ordering::SeqCst), *slow.is_held_back.lock()), (0, false));
    shards.move_partition("orders", 0, 1);
    assert_eq!((slow.unfinished_count(), *slow.is_held_back.lock()), (0, true));
}

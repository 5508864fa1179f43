//! Compacted views.

use super::*;
use crate::Source;
use crate::rules::KEYS_MAX;

impl Node {
    fn extend_view(&self) {
        let stream = self.stream();
        self.compactor.extend_view(&stream, stream.committed_end(), &mut || true).unwrap();
    }

    /// Trims as retention does.
    fn expire(&self, before: u64) {
        let stream = self.stream();
        stream.trim(self.compactor.release(&stream, Offset(before)).unwrap()).unwrap();
    }

    fn subscribe(&self) -> Source {
        self.compactor.compacted(&self.stream()).unwrap()
    }

    /// What a consumer gets from `at` on.
    fn read(&self, source: &Source, at: Offset) -> String {
        shown(at, |at| {
            source.read_view(at, 1).unwrap_or_else(|| self.stream().read(at, 1)).unwrap()
        })
    }

    /// What a new consumer of the view gets.
    fn viewed(&self) -> String {
        let source = self.subscribe();
        self.read(&source, source.start())
    }
}

#[test]
fn a_view_leaves_the_topic_as_it_is_and_outlives_its_retention() {
    let node = Node::new(&[]);
    node.pulsar(&["a=1", "b=1", "=1", "c=1"]);
    node.kafka(&["a=2", "c="]);
    node.extend_view();
    node.pulsar(&["b=2", "a="]);
    assert_eq!(node.left(), "0a 1b 2 3c 4a 5c- 6b 7a-");
    assert_eq!(node.viewed(), "1b 2 4a 6b 7a-");
    node.expire(8);
    assert_eq!((node.left(), node.viewed()), (String::new(), "1b 2 4a 6b 7a-".into()));
    let node = node.restart();
    assert_eq!((node.compact(), node.viewed()), (1, "6b".into()));
    assert_eq!(node.compact(), 0);
}

#[test]
fn messages_without_a_key_go_with_the_retention() {
    let node = Node::new(&[]);
    node.pulsar(&["=1", "a=1", "=2"]);
    node.extend_view();
    assert_eq!((node.compact(), node.viewed()), (0, "0 1a 2".into()));
    node.expire(3);
    assert_eq!((node.compact(), node.viewed()), (1, "1a".into()));
}

#[test]
fn a_consumer_that_has_got_a_value_gets_its_tombstone() {
    let node = Node::new(&[]);
    node.pulsar(&["a=1"]);
    node.pulsar(&["b=1"]);
    node.extend_view();
    let consumer = node.subscribe();
    node.pulsar(&["a=", "b="]);
    node.extend_view();
    assert_eq!(node.read(&consumer, Offset(1)), "2a- 3b-");
    assert_eq!(node.viewed(), "");
}

#[test]
fn a_view_gets_a_tombstone_before_the_topic_loses_it() {
    let node = Node::new(&EAGER);
    node.pulsar(&["a=1", &format!("b={}", "x".repeat(10_000))]);
    node.extend_view();
    node.kafka(&["a=", "c=1"]);
    node.compact();
    node.clock.advance(DAY);
    node.compact();
    assert_eq!(node.left(), "1b 3c");
    assert_eq!(node.viewed(), "1b 3c");
}

#[test]
fn deleted_records_leave_the_view_too() {
    let node = Node::new(&[]);
    let delete = |before| {
        let topic = node.catalog.get("t").unwrap();
        node.catalog.trimmer.delete_records(&topic, &node.stream(), Offset(before)).unwrap();
    };
    for record in ["a=1", "b=1", "c=1"] {
        node.pulsar(&[record]);
    }
    node.extend_view();
    delete(1);
    assert_eq!(node.viewed(), "1b 2c");
    node.pulsar(&["b="]);
    node.pulsar(&["d=1"]);
    // Without the view, as a node of an earlier release does it.
    node.stream().trim(Offset(4)).unwrap();
    assert_eq!(node.viewed(), "4d");
    node.extend_view();
    assert_eq!(node.viewed(), "4d");
}

#[test]
fn a_view_keeps_no_value_whose_tombstone_is_deleted_during_the_copy() {
    let node = Node::new(&[]);
    node.pulsar(&[&format!("a={}", "x".repeat(200_000))]);
    node.pulsar(&["a="]);
    node.pulsar(&["b=1"]);
    let stream = node.stream();
    let mut delete = || stream.trim(Offset(2)).is_ok();
    node.compactor.extend_view(&stream, stream.committed_end(), &mut delete).unwrap();
    assert_eq!(node.viewed(), "2b");
}

#[test]
fn a_view_takes_more_keys_than_one_round() {
    let node = Node::new(&[]);
    let keys = 3 * KEYS_MAX;
    (0..2 * keys).for_each(|at| node.pulsar(&[&format!("k{}=1", at % keys)]));
    node.extend_view();
    assert_eq!(node.viewed().split(' ').count(), keys);
    let node = node.restart();
    assert_eq!(node.compactor.view_horizon(&node.stream()).unwrap(), Some(Offset(2 * keys as u64)));
}

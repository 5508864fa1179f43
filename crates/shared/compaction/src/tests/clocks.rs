//! Compaction beside a wrong clock, of a client or of the node.

use super::{DAY, EAGER, Node};

#[test]
fn a_future_timestamp_does_not_hold_up_compaction() {
    let node = Node::new(&[EAGER[0], EAGER[1], ("min.compaction.lag.ms", "1000")]);
    node.clock.set_ahead(1 << 35);
    node.kafka(&["a=1"]);
    node.clock.set_ahead(-1 << 35);
    node.kafka(&["a=2"]);
    assert_eq!(node.compact(), 0);
    node.clock.advance(DAY);
    node.compact();
    assert_eq!(node.left(), "1a");
}

/// For a day after such a start, the trusted time is a week behind.
#[test]
fn a_tombstone_gets_its_whole_time_after_a_week_of_downtime() {
    let node = Node::new(&EAGER);
    node.clock.advance(7 * DAY);
    let node = node.restart();
    node.clock.advance(DAY / 2);
    node.kafka(&["a=", "b=1"]);
    for wanted in ["0a- 1b", "0a- 1b", "1b"] {
        node.compact();
        assert_eq!(node.left(), wanted);
        node.clock.advance(DAY * 2 / 3);
    }
}

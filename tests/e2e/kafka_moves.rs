//! Real Kafka clients while their partitions and coordinators move between three nodes.

use serde_json::json;
use thetis_e2e::driver::Driver;
use thetis_e2e::seed::unique;

use crate::cluster::three;

#[test]
#[ignore = "ci: slow"]
fn transactions_are_read_once_while_everything_moves() {
    let nodes = three();
    // After three rounds each partition is back in its first shard.
    let arguments = [&nodes.bootstrap(), &unique("moving"), "3"];
    let seen = Driver::python("kafka_moves.py", &arguments).finish_json().pop().expect("it prints");
    let committed = &seen["committed"];
    assert_eq!(seen["moves"], 12, "{seen}");
    assert!(seen["aborted"].as_u64() > Some(0), "{seen}");
    assert_eq!(seen["read"], json!([committed, committed]));
    assert_eq!(Some(&seen["offset"]), committed.as_array().and_then(|all| all.last()));
}

//! A cluster's metadata under damaged files. Changed addresses and one-way links are tested in `crates/storage/raft`.

use std::fs;

use thetis_e2e::server::Stop;

use crate::cluster::{Writer, three};

#[test]
#[ignore = "ci: slow"]
fn nodes_repair_their_metadata_and_keep_their_numbers() {
    let mut nodes = three();
    let writer = Writer::start(&nodes.bootstrap(), "WAL_ONLY");
    // The founder, stopped: it must not found another cluster.
    nodes[0].stop(Stop::Kill);
    let data = nodes[0].data().expect("it has a directory");
    fs::remove_file(data.join("meta.redb")).expect("it is there");
    fs::write(data.join("raft.redb"), "damaged").expect("it can be written");
    nodes[0].start_again();
    nodes[0].await_log("metadata is repaired");
    assert_eq!(fs::read(data.join("set-aside/raft.redb.1")).expect("it is kept"), b"damaged");
    // Another node, while it runs.
    let data = nodes[1].data().expect("it has a directory");
    fs::write(data.join("meta.redb"), "").expect("it can be written");
    nodes[1].await_log("metadata is repaired");
    nodes.await_replicas();
    assert_eq!([0, 1].map(|node| nodes[node].status()["node"].as_u64()), [Some(1), Some(2)]);
    writer.finish().check(&nodes[0]);
}

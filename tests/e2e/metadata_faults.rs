//! A cluster's metadata under damaged files. Changed addresses and one-way links are tested in `crates/storage/raft`.

use std::fs;

use thetis_e2e::reproduce;
use thetis_e2e::server::Stop;
use thetis_e2e::wire::requests::eventually;

use crate::cluster::{Writer, await_copies, bootstrap, seen, three};

#[test]
#[ignore = "ci: slow"]
fn nodes_repair_their_metadata_and_keep_their_numbers() {
    let test = "metadata_faults::nodes_repair_their_metadata_and_keep_their_numbers";
    reproduce(test);
    let Some((mut nodes, admins)) = three(test) else { return };
    let writer = Writer::start(&bootstrap(&nodes), "WAL_ONLY");
    // The founder, stopped: it must not found another cluster.
    nodes[0].stop(Stop::Kill);
    let data = nodes[0].data().expect("it has a directory");
    fs::remove_file(data.join("meta.redb")).expect("it is there");
    fs::write(data.join("raft.redb"), "damaged").expect("it can be written");
    nodes[0].start_again();
    await_repair(|| nodes[0].log());
    assert_eq!(fs::read(data.join("set-aside/raft.redb.1")).expect("it is kept"), b"damaged");
    // Another node, while it runs.
    let data = nodes[1].data().expect("it has a directory");
    fs::write(data.join("meta.redb"), "").expect("it can be written");
    await_repair(|| nodes[1].log());
    await_copies(&admins);
    assert_eq!([0, 1].map(|node| seen(&admins[node])["node"].as_u64()), [Some(1), Some(2)]);
    writer.finish().check(&nodes[0]);
}

fn await_repair(log: impl Fn() -> String) {
    eventually("the metadata is repaired", || log().contains("metadata is repaired").then_some(()));
}

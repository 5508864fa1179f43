//! Three nodes regroup old records, and then move, lose and repair them like any others.

use serde_json::json;
use thetis_e2e::api::metric;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::cluster::{Cluster, list};
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::FetchLimits;
use thetis_e2e::wire::{Connection, code};

const TOPIC: &str = "aged";
const PARTITIONS: i32 = 9;
const RECORDS: i64 = 60;
const RECORD_BYTES: usize = 20_000;

fn record(began_ms: i64, partition: i32, offset: i64) -> Record {
    let mut value = format!("{partition} {offset}").into_bytes();
    value.resize(RECORD_BYTES, b'.');
    Record::new(began_ms + offset, &value)
}

/// A connection to the leader of each partition.
fn leaders(nodes: &Cluster) -> Vec<Connection> {
    eventually("each partition has a leader that runs", || {
        let partitions = nodes[0].api().get(&format!("/topics/{TOPIC}/partitions"));
        let connect = |partition: &serde_json::Value| {
            let node = &nodes[usize::try_from(partition["leader"].as_u64()?).ok()? - 1];
            node.is_running().then(|| node.connect())
        };
        list(&partitions["items"]).iter().map(connect).collect::<Option<Vec<_>>>()
    })
}

/// Writes records to all partitions in turn. Returns the time of the first.
pub(crate) fn fill(nodes: &Cluster) -> i64 {
    nodes[0].api().ok("POST", "/topics", Some(&json!({ "name": TOPIC, "partitions": PARTITIONS })));
    let (began_ms, mut leaders) = (batch::now_ms(), leaders(nodes));
    for offset in 0..RECORDS {
        for (partition, leader) in (0..).zip(&mut leaders) {
            let records = [record(began_ms, partition, offset)];
            let bytes = batch::encode(&records, Codec::None, Producer::ANONYMOUS);
            assert_eq!(leader.produce(TOPIC, partition, &bytes).expect("it runs").code, code::NONE);
        }
    }
    began_ms
}

pub(crate) fn check(nodes: &Cluster, began_ms: i64) {
    for partition in 0..PARTITIONS {
        let mut next = 0;
        let mut leader = eventually("the leader serves every record", || {
            let mut leader = leaders(nodes).swap_remove(usize::try_from(partition).ok()?);
            let fetched = leader.fetch(TOPIC, &[(partition, next)], FetchLimits::NOW).ok()?;
            for found in fetched[0].batches.iter().flat_map(|batch| batch.records()) {
                assert!(found == (next, record(began_ms, partition, next)), "{partition}: {next}");
                next += 1;
            }
            (next == RECORDS).then_some(leader)
        });
        assert_eq!(leader.list_offset(TOPIC, partition, began_ms + 17).offset, 17);
    }
}

#[test]
#[ignore = "ci: slow"]
fn regrouped_records_outlast_a_move_a_failover_and_lost_files() {
    let mut nodes = Server::builder()
        .listen(&[Admin])
        .flags(["--journal-file-bytes=1MiB", "--journal-regroup-after=1s"])
        .flags(["--maintenance-interval=1s", "--cluster-balance=false"])
        .cluster(3);
    nodes.await_balance();
    let began_ms = fill(&nodes);
    for node in nodes.iter() {
        eventually("it has regrouped", || {
            metric(node.admin(), "thetis_journal_regrouped_bytes_total") > 0.0
        });
    }
    check(&nodes, began_ms);

    for partition in 0..3 {
        let body = json!({ "topic": TOPIC, "partition": partition, "node": 3 });
        nodes[0].api().ok("POST", "/cluster/moves", Some(&body));
    }
    nodes[2].stop(Stop::Kill);
    nodes.await_takeover(3, 0);
    check(&nodes, began_ms);

    let shard = nodes[2].data().expect("it has a directory").join("journal");
    for file in std::fs::read_dir(shard).expect("it has a replica of the first shard").flatten() {
        if file.path().extension().is_some_and(|it| it == "journal") {
            std::fs::remove_file(file.path()).expect("it is there");
        }
    }
    nodes[2].start_again();
    nodes.await_replicas();
    eventually("all replicas are sound", || nodes[0].command("verify").0);
    nodes[1].stop(Stop::Kill);
    nodes.await_takeover(2, 0);
    check(&nodes, began_ms);
}

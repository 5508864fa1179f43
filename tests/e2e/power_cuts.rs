//! Power cuts under load at level `disk`, many times: what was acknowledged is there afterwards.
//!
//! `cargo xtask experiment repeat power_cuts::` runs many more of them than the suite does.

use std::time::Duration;

use thetis_e2e::cluster::Cluster;
use thetis_e2e::disk::Kind;
use thetis_e2e::say;
use thetis_e2e::seed::{Dice, process_seed, unique};
use thetis_e2e::server::Server;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::code;

use crate::writers::Writer;

/// Cuts, of all kinds together; `THETIS_E2E_POWER_CUTS` overrides it.
const CUTS: u64 = 12;
/// Cuts of a whole cluster; `THETIS_E2E_CLUSTER_POWER_CUTS` overrides it.
const CLUSTER_CUTS: u64 = 4;
/// After one of so many cuts a node stays off, so that the records must be on the disks of the others.
const NODE_STAYS_OFF_EVERY: u64 = 4;
/// Cuts that one disk goes through before the next one takes over, so that none fills up.
const CUTS_A_DISK: u64 = 50;
const PRODUCERS: i32 = 3;
/// Milliseconds under load before each cut.
const LOAD_MS: std::ops::Range<u64> = 5..250;
/// Files small enough for many to begin and end between two cuts.
const FLAGS: [&str; 4] = ["--durability", "disk", "--journal-file-bytes", "2MiB"];

#[test]
#[ignore = "ci: root, alone"]
fn nothing_acknowledged_is_lost() {
    let cuts = std::env::var("THETIS_E2E_POWER_CUTS")
        .map_or(CUTS, |text| text.parse().expect("THETIS_E2E_POWER_CUTS is a number"));
    let mut dice = Dice::new(process_seed());
    let (mut done, mut acknowledged) = (0, 0);
    for kind in [Kind::Ext4, Kind::Xfs, Kind::Volatile].into_iter().cycle() {
        let more = (cuts - done).min(CUTS_A_DISK).min(cuts.div_ceil(3));
        if more == 0 {
            break;
        }
        let Some(records) = life_of_a_disk(kind, more, false, &mut dice) else { return };
        done += more;
        acknowledged += records;
        say(&format!("  {done} power cuts, {acknowledged} records acknowledged, 0 of them lost"));
    }
}

/// Files for large flushes have no zeros written ahead, so that here each flush changes metadata of the file system.
#[test]
#[ignore = "ci: root, alone, nightly"]
fn nothing_acknowledged_of_large_batches_is_lost() {
    const CUTS: u64 = 4;
    let mut dice = Dice::new(process_seed());
    if let Some(records) = life_of_a_disk(Kind::Volatile, CUTS, true, &mut dice) {
        say(&format!("  {CUTS} power cuts, {records} records acknowledged, 0 of them lost"));
    }
}

/// So many cuts under load, and after each a look at everything; the records that were acknowledged.
fn life_of_a_disk(kind: Kind, cuts: u64, in_bulk: bool, dice: &mut Dice) -> Option<i64> {
    let mut server = Server::builder().flags(FLAGS).start_on_disk(kind)?;
    let mut writers = Writer::for_each(&server, &unique("power"), PRODUCERS, dice);
    if in_bulk {
        writers = writers.into_iter().map(Writer::in_bulk).collect();
    }
    for _ in 0..cuts {
        let load = Duration::from_millis(dice.between(LOAD_MS.start, LOAD_MS.end));
        Writer::load_all(&mut writers, &mut server, |server| {
            // The moment of the cut is the experiment: there is nothing to wait for.
            std::thread::sleep(load);
            server.lose_power(dice);
        });
        server.start_again();
        for writer in &mut writers {
            writer.resolve_and_check(&server);
        }
    }
    for writer in &writers {
        writer.check_all(&server);
    }
    Some(writers.iter().map(Writer::acknowledged).sum())
}

#[test]
#[ignore = "ci: root, alone"]
fn a_cluster_loses_nothing_acknowledged() {
    let cuts = std::env::var("THETIS_E2E_CLUSTER_POWER_CUTS").map_or(CLUSTER_CUTS, |text| {
        text.parse().expect("THETIS_E2E_CLUSTER_POWER_CUTS is a number")
    });
    let mut dice = Dice::new(process_seed());
    let mut done = 0;
    let mut acknowledged = 0;
    while done < cuts {
        let more = (cuts - done).min(CUTS_A_DISK);
        let Some(records) = life_of_a_cluster(more, &mut dice) else { return };
        done += more;
        acknowledged += records;
        say(&format!(
            "  {done} power cuts of three nodes, {acknowledged} records acknowledged, 0 of them lost"
        ));
    }
}

/// Three nodes, each on another kind of disk.
fn start_cluster() -> Option<Cluster> {
    let mut nodes = Server::builder().flags(FLAGS).members(3, |_, node| node);
    for (node, kind) in nodes.iter_mut().zip([Kind::Volatile, Kind::Ext4, Kind::Xfs]) {
        node.mount(kind)?;
    }
    Some(Cluster::start(nodes))
}

/// As `life_of_a_disk`, for three nodes that lose power at the same moment.
fn life_of_a_cluster(cuts: u64, dice: &mut Dice) -> Option<i64> {
    let mut nodes = start_cluster()?;
    let topic = unique("power");
    let mut connection = nodes[0].connect();
    connection.request_topic(&topic, PRODUCERS, &[]);
    let mut writers = Writer::for_existing(&mut connection, &topic, PRODUCERS, dice);
    for cut in 1..=cuts {
        let load = Duration::from_millis(dice.between(LOAD_MS.start, LOAD_MS.end));
        Writer::load_cluster(&mut writers, &mut nodes, |nodes| {
            std::thread::sleep(load);
            Server::lose_power_together(nodes, dice);
        });
        let first = dice.index(nodes.len());
        nodes.rotate_left(first);
        let (on, off) = nodes.split_at_mut(if cut % NODE_STAYS_OFF_EVERY == 0 { 2 } else { 3 });
        on.iter_mut().for_each(Server::spawn_again);
        for writer in &mut writers {
            writer.resolve_and_check_cluster(on, cut == cuts);
        }
        for node in on {
            assert!(!node.has_ended(), "a node did not start after cut {cut}");
        }
        off.iter_mut().for_each(Server::spawn_again);
    }
    Some(writers.iter().map(Writer::acknowledged).sum())
}

/// Topics lie in one store and their records in another. After a power cut neither is ahead of the other in
/// anything that was acknowledged, although each was flushed for itself.
/// <https://github.com/apache/bookkeeper/pull/3329>
#[test]
#[ignore = "ci: root, alone, nightly"]
fn o21_topics_and_their_records_survive_together() {
    const TOPICS: usize = 10;
    let mut dice = Dice::new(process_seed());
    let Some(mut server) = Server::builder().flags(FLAGS).start_on_disk(Kind::Volatile) else {
        return;
    };
    let mut topics = Vec::new();
    for cut in 0..4 {
        let mut connection = server.connect();
        for _ in 0..TOPICS {
            let topic = unique("together");
            connection.create_topic(&topic, 1, &[]);
            let record = Record::new(batch::now_ms(), topic.as_bytes());
            let bytes = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
            let produced = connection.produce(&topic, 0, &bytes).expect("Produce is answered");
            assert_eq!(produced.code, code::NONE);
            topics.push(topic);
        }
        server.lose_power(&mut dice);
        server.start_again();
        let mut connection = server.connect();
        for topic in &topics {
            let fetched = connection.fetch_now(topic, 0, 0);
            assert_eq!((fetched.code, fetched.batches.len()), (code::NONE, 1), "cut {cut}");
            let (_, record) = fetched.batches[0].records().remove(0);
            assert_eq!(record.value.as_deref(), Some(topic.as_bytes()), "cut {cut}");
        }
    }
}

//! Another process starts as a running node, which it cannot reach.

use std::net::TcpListener;

use thetis_meta::Write;
use thetis_net::peer::{Peers, Port};
use thetis_types::testing::eventually;

use crate::records::{NodeRecord, alive_key, read_node};
use crate::tests::nodes::{Place, append, contents, make_topic, stream};

fn record(place: &Place) -> NodeRecord {
    read_node(&*place.environment.meta, 1).unwrap().unwrap().0
}

fn start_twin(place: &Place, copies: String) {
    crate::register(&*place.environment.meta, NodeRecord { copies, ..record(place) }, false)
        .unwrap();
}

#[test]
fn a_node_stops_for_good_if_the_process_in_its_record_runs() {
    let place = Place::new();
    let node = place.start(11);
    make_topic(&node, 1);
    let (own, served) = (record(&place).copies, stream(&[&node], 0));
    let peers = Peers::default();
    peers.set_node(1);
    let port = Port::open(TcpListener::bind("127.0.0.1:0").unwrap(), &peers).unwrap();
    let other = port.address().to_string();
    start_twin(&place, other.clone());
    let why = eventually("it gives up", || node.twin_watch.tenure().err()).to_string();
    assert!(why.contains(&own) && why.contains(&other), "{why}");
    append(&served, "as a second leader").unwrap_err();
    assert_eq!(record(&place).copies, other);
}

/// The two have the same address, as pods of one name do.
#[test]
fn a_node_takes_its_record_back_when_the_lease_of_the_other_process_ends() {
    let place = Place::new();
    let node = place.start(11);
    make_topic(&node, 1);
    let (tenure, served) = (node.twin_watch.tenure().unwrap(), stream(&[&node], 0));
    append(&served, "before").unwrap();
    let meta = &*place.environment.meta;
    meta.write(Write::put(alive_key(1), "0")).unwrap().done().unwrap();
    start_twin(&place, record(&place).copies);
    let twin = record(&place).generation;
    eventually("it steps back", || node.catalog().stores().is_empty().then_some(()));
    append(&served, "as a second leader").unwrap_err();
    assert_eq!(record(&place).generation, twin);

    meta.write(Write::delete(alive_key(1))).unwrap().done().unwrap();
    eventually("it serves again", || append(&stream(&[&node], 0), "after").ok());
    assert_eq!(contents(&stream(&[&node], 0)), ["before", "after"]);
    assert!(record(&place).generation > twin && node.twin_watch.tenure().unwrap() != tenure);
}

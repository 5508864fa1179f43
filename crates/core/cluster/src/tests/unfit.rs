//! A node that has its lease, but cannot serve: its shards go to the others.

use std::io;
use std::sync::Arc;

use thetis_journal::Disk;
use thetis_journal::sim::{Call, Fault, SimDisk};
use thetis_replication::{Network, Peer, Socket, Tcp};
use thetis_types::ShardId;
use thetis_types::sync::Mutex;
use thetis_types::testing::eventually;

use crate::tests::nodes::{Place, Started, append, contents, make_topic, says, stream, whole};

/// Gives the first node a topic with the record "first", and two more nodes.
fn two_more(place: &Place, first: &Started) -> [Started; 2] {
    make_topic(first, 1);
    append(&stream(&[first], 0), "first").unwrap();
    let others = [place.start(12), place.start(13)];
    whole(&[first, &others[0], &others[1]]);
    others
}

/// A first node that has its own shard on `disk`.
fn first_on(place: &Place, disk: &SimDisk) -> Started {
    let disk = disk.clone();
    place.start_on(11, move |shard| {
        let disk = if shard == ShardId(0) { disk.clone() } else { SimDisk::new(shard.0.into()) };
        Ok(Arc::new(disk) as Arc<dyn Disk>)
    })
}

/// Waits until one of `others` takes records, and has all that were acknowledged.
fn goes_on(others: &[Started; 2], acknowledged: usize) {
    let others = others.each_ref();
    eventually("another node takes records", || append(&stream(&others, 0), "after").ok());
    let found = contents(&stream(&others, 0));
    assert!(found.len() > acknowledged && found[0] == "first", "{} records", found.len());
}

#[test]
fn a_shard_leaves_a_full_disk_until_there_is_room() {
    let (place, disk) = (Place::new(), SimDisk::new(7));
    let first = first_on(&place, &disk);
    let others = two_more(&place, &first);
    disk.set_capacity(disk.used());
    let (orders, large) = (stream(&[&first], 0), "x".repeat(50_000));
    let acknowledged =
        std::iter::repeat_with(|| append(&orders, &large)).take_while(Result::is_ok).count();
    goes_on(&others, 1 + acknowledged);
    says(&others[0], "node 1 leads no shard that another node can: its disk is full");
    disk.set_capacity(u64::MAX);
    whole(&[&first, &others[0], &others[1]]);
}

#[test]
fn a_shard_leaves_a_disk_that_fails() {
    let (place, disk) = (Place::new(), SimDisk::new(7));
    let first = first_on(&place, &disk);
    let others = two_more(&place, &first);
    disk.fail(Some(Fault { call: Call::Write, after: 0, sticky: true }));
    append(&stream(&[&first], 0), "lost").unwrap_err();
    goes_on(&others, 1);
}

/// The way out of some nodes, which can be closed for some addresses.
#[derive(Default)]
struct Gate {
    /// The closed addresses, and the open connections with theirs.
    state: Mutex<(Vec<String>, Vec<Open>)>,
}

type Open = (String, Arc<dyn Socket>);

impl Gate {
    fn close_to(&self, nodes: &[&Started]) {
        let address = |it: &&Started| it.local.seen.lock().0.nodes[&it.node()].copies.clone();
        let (closed, open) = &mut *self.state.lock();
        *closed = nodes.iter().map(address).collect();
        open.iter().filter(|(to, _)| closed.contains(to)).for_each(|(_, socket)| socket.hang_up());
    }
}

impl Network for Gate {
    fn connect(&self, peer: &Peer) -> io::Result<Arc<dyn Socket>> {
        let address = peer.address();
        let (closed, open) = &mut *self.state.lock();
        if closed.iter().any(|closed| closed == address) {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        let socket = Tcp::default().connect(peer)?;
        open.push((address.to_owned(), Arc::clone(&socket)));
        Ok(socket)
    }

    fn is_refused(&self, _: &Peer) -> bool {
        false
    }
}

#[test]
fn a_shard_leaves_a_node_that_reaches_only_the_metadata() {
    let (place, gate) = (Place::new(), Arc::new(Gate::default()));
    let first = place.start_with(11, gate.clone());
    let others = two_more(&place, &first);
    gate.close_to(&others.each_ref());
    goes_on(&others, 1);
    says(&others[0], "it cannot call other nodes");
    gate.close_to(&[]);
    whole(&[&first, &others[0], &others[1]]);
    eventually("it has its shard back", || {
        first.server.served(ShardId(0)).is_some_and(|it| it.store().is_some())
    });
    gate.close_to(&others.each_ref());
    says(&others[0], "it cannot call other nodes");
    gate.close_to(&[]);
    says(&others[0], "its network fails again and again");
}

#[test]
fn a_shard_leaves_a_node_that_others_cannot_call() {
    let (place, gate) = (Place::new(), Arc::new(Gate::default()));
    let first = place.start(11);
    make_topic(&first, 1);
    append(&stream(&[&first], 0), "first").unwrap();
    let others = [12, 13].map(|name| place.start_with(name, gate.clone()));
    whole(&[&first, &others[0], &others[1]]);
    gate.close_to(&[&first]);
    goes_on(&others, 1);
    says(&others[0], "its replicas are unavailable to all other nodes");
}

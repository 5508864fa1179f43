//! The follower that commits do not wait for, and from which changes are held back.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use thetis_journal::Options;
use thetis_journal::sim::append_next;
use thetis_types::testing::eventually;
use thetis_types::{Durability, StreamId};

use crate::nodes::Cluster;

#[test]
fn it_gets_every_change_although_the_clock_stands_still() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path());
    cluster.nodes[0].is_clock_stopped.store(true, Ordering::Relaxed);
    cluster.fence(&[0, 1, 2]);
    let leader = cluster.own(0, Options { file_bytes: 256 << 10, ..Options::default() });
    let append = || {
        let at = append_next(&leader.journal.log(StreamId(1)), |_| Bytes::from_static(b"record"));
        leader.journal.wait(at.unwrap(), Durability::Disk).unwrap();
    };
    eventually("both followers are in sync", || leader.disk.in_sync() == 3);
    cluster.nodes[2].gate.slow(Duration::from_millis(5));
    for _ in 0..5 {
        append();
        leader.disk.wait_for(2, Duration::from_secs(60));
    }
    cluster.nodes[1].kill();
    append();
}

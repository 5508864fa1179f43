//! The oracle of health, in both directions: the shard of a stalled partition is named by some node, and a cluster without
//! faults reports none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_cluster::Cluster;
use thetis_journal::sim::{self, Call};
use thetis_meta::Key;
use thetis_types::sync::mpsc;
use thetis_types::{Fault, FaultCode, schedule, thread};

use super::clients::{TOPIC, served};
use super::metadata::Access;
use super::scenarios::{A, SECOND, SHARD};
use super::site::{HEALING_MAX, Site, records};

/// Clients wait at most this long before some node says why.
const SILENCE_MAX: Duration = Duration::from_secs(30);

impl Site {
    fn faults(&self) -> Vec<Fault> {
        let of =
            |it: &Arc<Cluster>| [it.health.faults(), it.catalog().faults(), it.jobs().faults()];
        self.running().flat_map(of).flatten().collect()
    }

    /// Lets the present faults last until each served partition has taken a record, or its shard is named.
    pub(super) fn check_stalls_are_named(&self) {
        let streams = || self.running().flat_map(|node| served(node.catalog()));
        let mut silent = BTreeMap::from_iter(streams().map(|it| (it.id(), it.part().shard())));
        let until = schedule::elapsed() + SILENCE_MAX;
        let (written, acknowledged) = mpsc::sync_channel(256);
        let written = Arc::new(written);
        while !silent.is_empty() {
            assert!(
                schedule::elapsed() < until,
                "{silent:?} take no records, and no fault says so"
            );
            for stream in streams().filter(|it| silent.contains_key(&it.id())) {
                let (clients, written) = (self.shared.clients.clone(), written.clone());
                thread::spawn(move || {
                    clients.write(&stream, 20) && written.try_send(stream.id()).is_ok()
                });
            }
            thread::sleep(SECOND);
            while let Ok(stream) = acknowledged.recv_timeout(Duration::ZERO) {
                silent.remove(&stream);
            }
            // A partition may have moved.
            for (stream, shard) in &mut silent {
                let places = self.running().map(|node| node.catalog().view().place(*stream));
                *shard = places.max_by_key(|it| it.moves).map_or(*shard, |it| it.part.shard());
            }
            for Fault { code, subject, .. } in self.faults() {
                match code {
                    // These concern all shards of a node.
                    FaultCode::MetadataUnavailable | FaultCode::DiskFull => silent.clear(),
                    _ => silent.retain(|_, shard| shard.to_string() != subject),
                }
            }
        }
    }

    pub(super) fn await_health(&self) {
        let is_well = self.wait(HEALING_MAX, |_| self.faults().is_empty());
        assert!(is_well, "all faults have ended, but nodes report {:?}", self.faults());
    }
}

pub(super) fn the_only_disk_hangs(site: &mut Site) {
    site.found(1);
    site.delay_flushes(A, Duration::MAX, SILENCE_MAX + 5 * SECOND);
    site.check_stalls_are_named();
}

/// Its journal has failed, and it cannot write the next term. So the metadata still names it as the leader.
pub(super) fn a_leader_cannot_reopen(site: &mut Site) {
    site.found(3);
    site.access(A, Access::Held(records("term")));
    let fault = sim::Fault { call: Call::Write, after: 0, sticky: false };
    site.machines[&A].disk(SHARD).fail(Some(fault));
    assert!(!site.write(A, 20), "the journal outlasts the failed write");
    thread::sleep(SILENCE_MAX);
    let faults = site.faults();
    assert!(
        faults.iter().any(|it| it.code == FaultCode::ShardUnserved),
        "nodes report only {faults:?}"
    );
}

/// Each append is refused at once, so none waits.
pub(super) fn no_file_can_be_created(site: &mut Site) {
    site.found(1);
    let fault = sim::Fault { call: Call::Create, after: 0, sticky: true };
    site.machines[&A].disk(SHARD).fail(Some(fault));
    for bytes in [5_000, 20] {
        assert!((0..1_000).any(|_| !site.write(A, bytes)), "the prepared files never fill");
    }
    site.check_stalls_are_named();
}

/// The node's other calls to the metadata succeed, but it opens no partition that is created or moved there.
pub(super) fn a_change_of_a_topic_hangs(site: &mut Site) {
    site.found(1);
    site.access(A, Access::Held(Key::of("topic")));
    let catalog = site.node(A).expect("it runs").catalog().clone();
    let settings = BTreeMap::from([("retention.ms".to_owned(), "-1".to_owned())]);
    thread::spawn(move || catalog.set_configs(TOPIC, settings).is_ok());
    thread::sleep(SILENCE_MAX);
    let faults = site.faults();
    assert!(faults.iter().any(|it| it.subject == "topics"), "the node reports only {faults:?}");
}

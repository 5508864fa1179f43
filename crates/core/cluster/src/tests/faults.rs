//! What a disk or metadata may do to the leader of a shard: fail, and do late what it was asked long ago.

use std::sync::Arc;
use std::time::Duration;

use thetis_journal::Disk;
use thetis_journal::sim::{Call, Fault, SimDisk};
use thetis_meta::{
    Key, KeyRange, LeaseId, MetaError, MetaStore, Page, Renewal, Versioned, Watch, Write,
    WriteOutcome,
};
use thetis_types::ShardId;
use thetis_types::sync::Mutex;
use thetis_types::testing::eventually;

use crate::records::{State, alive_key, replicas_key};
use crate::tests::nodes::{Place, Started, append, contents, make_topic, replicas_are, stream};

fn appends(node: &Started, what: &str) {
    eventually("the shard takes records", || append(&stream(&[node], 0), what).ok());
}

/// A shard that cannot be opened, or whose journal stops after an error of the disk, keeps its leader as long as others
/// see that node. So it is the leader that has to begin a new term.
#[test]
fn a_shard_goes_on_after_errors_of_the_disk() {
    let place = Place::new();
    let start = |disk: &SimDisk| {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        place.start_on(11, move |_| Ok(Arc::clone(&disk)))
    };
    let disk = SimDisk::new(1);
    let node = start(&disk);
    make_topic(&node, 1);
    appends(&node, "first");
    let served = stream(&[&node], 0);
    disk.fail(Some(Fault { call: Call::Write, after: 0, sticky: true }));
    append(&served, "lost").unwrap_err();
    disk.fail(None);
    drop(served);
    appends(&node, "second");
    drop(node);

    // Recovery cuts files.
    let disk = disk.kill();
    disk.fail(Some(Fault { call: Call::Truncate, after: 0, sticky: true }));
    let node = start(&disk);
    eventually("opening fails", || (disk.failures() > 0).then_some(()));
    disk.fail(None);
    appends(&node, "third");
    let found = contents(&stream(&[&node], 0));
    assert_eq!(
        found.iter().filter(|it| *it != "lost").collect::<Vec<_>>(),
        ["first", "second", "third"]
    );
}

#[test]
fn a_node_appears_again_after_a_late_write_has_bound_its_key_to_another_lease() {
    let place = Place::new();
    let (node, meta) = (place.start(11), &place.environment.meta);
    let (key, lease) = (alive_key(node.node()), meta.grant_lease(Duration::from_secs(60)).unwrap());
    meta.write(Write::put(key.clone(), lease.0.to_string()).with_lease(lease))
        .unwrap()
        .done()
        .unwrap();
    meta.revoke_lease(lease).unwrap();
    eventually("the node is back", || meta.get(&key).unwrap());
}

/// Metadata that responds "unknown" to the first write that makes a shard and to the first that changes its replicas. It
/// keeps both for later.
struct Late {
    store: Arc<dyn MetaStore>,
    held: Mutex<Vec<Vec<Write>>>,
}

#[test]
fn a_late_write_does_not_bring_back_former_replicas() {
    let mut place = Place::new();
    let store = Arc::clone(&place.environment.meta);
    let late = Arc::new(Late { store: Arc::clone(&store), held: Mutex::default() });
    place.environment.meta = late.clone();
    let first = place.start(11);
    replicas_are(&first, 1);
    let _second = place.start(12);
    replicas_are(&first, 2);
    let _third = place.start(13);
    replicas_are(&first, 3);
    let before = State::read(&*store).unwrap().replicas;
    let held = std::mem::take(&mut *late.held.lock());
    assert_eq!(held.len(), 2, "those that made the shard, and those that made it two replicas");
    held.into_iter().for_each(|writes| drop(store.batch(writes).unwrap()));
    assert_eq!(State::read(&*store).unwrap().replicas, before);
}

impl MetaStore for Late {
    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        let mut held = self.held.lock();
        let is_new = held.iter().all(|it| it.len() != writes.len());
        if is_new && writes[0].key == replicas_key(ShardId(0)) {
            held.push(writes);
            return Err(MetaError::Unknown {
                cause: Arc::new(std::io::Error::other("no response")),
            });
        }
        drop(held);
        self.store.batch(writes)
    }
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.store.get(key)
    }
    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        self.store.range(range, limit)
    }
    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.store.watch(prefix)
    }
    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.store.grant_lease(ttl)
    }
    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.store.renew_lease(lease)
    }
    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.store.revoke_lease(lease)
    }
    fn sweep(&self) -> Result<u64, MetaError> {
        self.store.sweep()
    }
}

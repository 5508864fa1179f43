//! The disk of a shard's leader: each change is made in the local directory and in the replicas on other nodes.
//!
//! Owns the term and the changes of the directory. `replicator` replicates a single change, and `link` manages the
//! connections to the replicas.

use std::any::Any;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_journal::disk::{File, RegroupReplicas, Source};
use thetis_journal::{Disk, IoChoice, IoPath, SealedFile, Space};
use thetis_types::planted;
use thetis_types::sync::{Condvar, Mutex};

use crate::change_order::{CONTENTS, Ended, Link, Order};
use crate::ids::{Member, ReplicaId};
use crate::link;
use crate::network::Network;
use crate::peer::ReplicaSet;
use crate::regroup;
use crate::replica::{Replica, is_content};
use crate::replicated_file::ReplicatedFile;
use crate::replicator::{Limits, Options, Replicator, plain};
use crate::space::check_fits;
use crate::state_file::found;
use crate::wire::{Change, Refusal};

/// How long a handover waits for the followers that do not take over.
const LEVEL_WAIT_MAX: Duration = Duration::from_millis(20);

/// The state of a follower.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FollowerState {
    /// It gets each change at once.
    Follows,
    /// Older changes are being copied to it.
    CatchesUp {
        /// Approximate bytes left to copy.
        bytes_left: u64,
    },
    /// It does not respond, or refuses.
    Away {
        /// For how long.
        since: Duration,
        /// The most recent error.
        why: String,
    },
}

/// A follower and its state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FollowerStatus {
    /// The node.
    pub node: u64,
    /// The replica.
    pub id: ReplicaId,
    /// Its state.
    pub state: FollowerState,
}

/// A shard's directory on this node, with replicas on other nodes. Each change blocks until a quorum has it, and that
/// quorum includes the local disk. After another leader was chosen, every change fails.
///
/// Reads use the local disk, and other replicas only if that fails. Dropping the disk ends the leadership; drop the
/// journal that uses it first.
pub struct ReplicatedDisk {
    pub(crate) replicator: Arc<Replicator>,
    replica: Arc<Replica>,
    pub(crate) node: u64,
    is_released: AtomicBool,
}

impl ReplicatedDisk {
    pub(crate) fn open(
        replica: &Arc<Replica>,
        node: u64,
        epoch: u64,
        replicas: &[Member],
        options: Options,
        limits: Limits,
        network: Arc<dyn Network>,
    ) -> Result<Arc<ReplicatedDisk>, Refusal> {
        let local = Arc::clone(replica.disk());
        let replicator = Arc::new(Replicator {
            shard: replica.shard(),
            epoch,
            session: local.random().max(1),
            options,
            limits,
            network,
            local,
            inventory: Arc::clone(replica.inventory()),
            stop: Arc::clone(replica.stop()),
            names: Mutex::default(),
            order: Mutex::new(Order::behind(CONTENTS, limits.queue_bytes_max)),
            progressed: Condvar::new(),
            work: Condvar::new(),
        });
        let fenced = Arc::downgrade(&replicator);
        let on_fence = move |why| {
            if let Some(replicator) = fenced.upgrade() {
                replicator.stop_writing(why);
            }
        };
        if replica.lend(epoch, replicator.session, Box::new(on_fence))? {
            replicator.order.lock().has_diverged = true;
        }
        let disk = ReplicatedDisk {
            replicator: Arc::clone(&replicator),
            replica: Arc::clone(replica),
            node,
            is_released: AtomicBool::new(false),
        };
        for name in replicator.local.list()?.iter().filter(|name| is_content(name)) {
            replicator.names.lock().add(name);
        }
        replicator.order.lock().own = Some(replica.id());
        disk.replace(replicas)?;
        Ok(Arc::new(disk))
    }

    /// Gives the shard a new replica set. Once a quorum of the new set has caught up, a change needs a quorum of both
    /// the old and the new set.
    ///
    /// The caller then waits until [`ReplicatedDisk::may_settle`] is true, writes the set to metadata, and calls
    /// [`ReplicatedDisk::settle`] once that write is confirmed.
    ///
    /// # Errors
    /// The set has a node or a replica twice, or no thread can be started.
    pub fn replace(&self, replicas: &[Member]) -> io::Result<()> {
        let now = self.replicator.local.elapsed();
        let new = self.replicator.order.lock().replace(&ReplicaSet::new(replicas)?, now);
        self.replicator.progressed.notify_all();
        // Try all of them: one that fails gets its thread at the next call.
        let started = new.into_iter().map(|replica| link::start(&self.replicator, replica));
        Vec::from_iter(started).into_iter().collect()
    }

    /// The replicas on `node` are at `address` from now on.
    pub fn readdress(&self, node: u64, address: &str) {
        let mut order = self.replicator.order.lock();
        for link in order.links.values_mut().filter(|it| it.node == node && it.address != address) {
            address.clone_into(&mut link.address);
            // The process at the old address is gone, perhaps without closing the connection.
            link.hang_up();
        }
    }

    /// Reconnects to `node`. After a network partition, the old connection looks healthy for a long time and recovers
    /// late.
    pub fn reconnect(&self, node: u64) {
        self.replicator
            .order
            .lock()
            .links
            .values()
            .filter(|it| it.node == node)
            .for_each(Link::hang_up);
    }

    /// Whether every change fails from now on, or this node's replica has [stopped](crate::ReplicaService::stop).
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.replicator.order.lock().ended.is_some() || self.replica.stop().why().is_some()
    }

    /// Whether a quorum of the newest replica set has everything that was ever acknowledged. Until then, metadata must
    /// not name that set: a takeover could ask its replicas, which may have less than the replicas they replace.
    #[must_use]
    pub fn may_settle(&self) -> bool {
        self.replicator.order.lock().may_settle()
    }

    /// Whether the newest replica set is still catching up. During that time, `replace` may substitute another set for it.
    #[must_use]
    pub fn is_joining(&self) -> bool {
        self.replicator.order.lock().is_joining()
    }

    /// Drops the earlier replica sets. Call this once metadata names the newest set.
    pub fn settle(&self) {
        self.replicator.order.lock().settle();
        self.replicator.progressed.notify_all();
        self.replicator.work.notify_all();
    }

    /// Waits until a quorum has the contents that this node's replica had when it became the leader. [`Disk::lock`]
    /// calls this, and so does opening a journal. Thus data that only one disk has is never served.
    ///
    /// # Errors
    /// Another leader was chosen, or the disk was stopped.
    pub fn wait_for_quorum(&self) -> io::Result<()> {
        self.replicator.wait(CONTENTS)
    }

    /// Makes every change fail from now on, including changes that are waiting. Call it before dropping a journal that
    /// may wait for a quorum.
    pub fn stop(&self) {
        self.replicator.stop_writing(Ended::Stopped);
    }

    /// Waits until the replica on `node` has every change, but no longer than `timeout`, and then stops the disk. If
    /// the replica has every change ever made, its node may become the leader without a fence. In that case, returns
    /// the replicas that are equal to it.
    #[must_use]
    pub fn end_with(&self, node: u64, timeout: Duration) -> Option<Vec<ReplicaId>> {
        // A trailing follower gets the last changes a little later. The next leader need not compare files with an equal one.
        let is_level = |link: &Link| !link.keeps_up() || link.queue.is_empty();
        self.replicator.wait_until(LEVEL_WAIT_MAX, |order| order.links.values().all(is_level));
        self.replicator.wait_until(timeout, |order| order.is_whole(node));
        self.stop();
        let order = self.replicator.order.lock();
        (order.is_whole(node) || planted("mirror: any copy may go on without a fence"))
            .then(|| order.equal())
    }

    /// Waits until the replica on `node` has every change made so far, but no longer than `timeout`.
    pub fn wait_for(&self, node: u64, timeout: Duration) {
        let last = self.replicator.order.lock().last;
        self.replicator.wait_until(timeout, |order| order.has(node, last));
    }

    /// Ends the leadership, even if the disk is still held for reading. The journal must have been closed.
    pub fn give_back(&self) {
        self.stop();
        if !self.is_released.swap(true, Ordering::AcqRel) {
            self.replica.take_back();
        }
    }

    /// The state of each follower.
    #[must_use]
    pub fn status(&self) -> Vec<FollowerStatus> {
        let now = self.replicator.local.elapsed();
        let order = self.replicator.order.lock();
        let status = order.links.iter().map(|(replica, link)| {
            let state = match &link.away {
                Some((since, why)) => {
                    FollowerState::Away { since: now.saturating_sub(*since), why: why.clone() }
                }
                None if link.touched.is_some() || !link.follows => {
                    FollowerState::CatchesUp { bytes_left: link.bytes_left }
                }
                None => FollowerState::Follows,
            };
            FollowerStatus { node: link.node, id: *replica, state }
        });
        status.collect()
    }

    /// The number of the leader's last change, and for each replica (this node's too) the number of the last change it applied.
    #[must_use]
    pub fn applied_changes(&self) -> (u64, Vec<(ReplicaId, u64)>) {
        let order = self.replicator.order.lock();
        let followers = order.links.iter().map(|(replica, link)| (*replica, link.acked));
        (order.last, followers.chain([(self.replica.id(), order.last)]).collect())
    }

    /// The number of files that some replica lacks or has in an older state.
    #[must_use]
    pub fn underreplicated_files(&self) -> usize {
        let files = self.replicator.names.lock().all().count();
        let order = self.replicator.order.lock();
        let lacking = order.links.values().map(|link| match (&link.away, &link.touched) {
            (Some(_), _) => files,
            (None, Some(_)) => link.files_left,
            (None, None) => 0,
        });
        lacking.max().unwrap_or(0)
    }

    fn file(&self, number: u64, local: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(ReplicatedFile { replicator: Arc::clone(&self.replicator), number, local })
    }
}

impl Drop for ReplicatedDisk {
    fn drop(&mut self) {
        self.give_back();
    }
}

impl Disk for ReplicatedDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.replicator.local.list()
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        // If the followers refused the file, no later change could be committed, not even a removal.
        check_fits(bytes, self.least_space(0).free_bytes)?;
        let mut names = self.replicator.names.lock();
        let file = names.next();
        let change = Change::Create { file, name: name.to_owned(), bytes };
        let act = || self.replicator.local.create(name, bytes);
        let (local, number) =
            self.replicator.first_here(Some((file, 0..0)), act, |_| plain(change))?;
        names.add(name);
        drop(names);
        if let Err(error) = self.await_created(number, bytes) {
            // Without the file, the followers can catch up again.
            drop(local);
            return self.remove(name).and(Err(error));
        }
        Ok(self.file(file, local))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let names = self.replicator.names.lock();
        let local = self.replicator.local.open(name)?;
        Ok(self.file(names.number(name), local))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut names = self.replicator.names.lock();
        let file = names.number(name);
        self.replicator.inventory.watch.end(file);
        let act = || match self.replicator.inventory.remove(name) {
            // Ignore a missing file: one that was lost here is still on the other replicas, and this node's private
            // files come and go.
            outcome if file != 0 || !is_content(name) => found(outcome),
            outcome => outcome,
        };
        let ((), number) =
            self.replicator.first_here(None, act, |()| plain(Change::Remove { file }))?;
        names.remove(name);
        drop(names);
        self.replicator.wait(number)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut names = self.replicator.names.lock();
        let file = names.number(from);
        let change = Change::Rename { file, name: to.to_owned() };
        let act = || self.replicator.inventory.rename(file, from, to);
        let ((), number) = self.replicator.first_here(None, act, |()| plain(change))?;
        names.put(file, to);
        drop(names);
        self.replicator.wait(number)
    }

    fn sync_dir(&self) -> io::Result<()> {
        let act = || self.replicator.inventory.open_list.sync_dir();
        let ((), number) = self.replicator.first_here(None, act, |()| plain(Change::SyncDir))?;
        self.replicator.wait(number)
    }

    fn lock(&self) -> io::Result<Box<dyn Any + Send + Sync>> {
        self.wait_for_quorum()?;
        self.replicator.local.lock()
    }

    fn lacks_descriptors(&self) -> bool {
        self.replicator.local.lacks_descriptors()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.replicator.local.free_bytes()
    }

    fn space(&self, file_bytes: u64) -> Space {
        self.least_space(file_bytes)
    }

    fn room_to_write(&self) -> u64 {
        self.replicator.local.room_to_write()
    }

    fn choose_io(&self, choice: IoChoice) -> io::Result<IoPath> {
        self.replicator.local.choose_io(choice)
    }

    fn random(&self) -> u64 {
        self.replicator.local.random()
    }

    fn elapsed(&self) -> Duration {
        self.replicator.local.elapsed()
    }

    fn begin_regrouping(
        &self,
        plan: &[u8],
        bytes_per_second: u64,
    ) -> io::Result<Option<Box<dyn RegroupReplicas>>> {
        Ok(Some(Box::new(regroup::Followers::begin(&self.replicator, plan, bytes_per_second)?)))
    }

    fn report_damage(&self, name: &str) -> Vec<Box<dyn Source>> {
        self.replicator.inventory.suspect(name);
        let sequence = SealedFile::sequence_of(name);
        let sequence = sequence.filter(|_| !planted("mirror: a leader reads only its own files"));
        sequence.map(|sequence| self.replicator.remotes().sources(sequence)).unwrap_or_default()
    }
}

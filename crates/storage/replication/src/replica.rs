//! One shard's directory on this node: applies the changes of its leader in their order, and obeys fences.
//!
//! A replica never interprets the journal's files: it truncates, seals or removes one only if the leader did. Its
//! contents are always a state that a crash of the leader could have left. New contents are staged beside the old ones
//! and replace them atomically.

mod committed;
mod damage;
mod invariants;
mod patch;
mod session;
pub(crate) mod staging;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::HashSet;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use thetis_journal::{
    Depth, Disk, Integrity, IoChoice, SealedFile, durable_extent, extent, is_being_regrouped,
    is_damage, seal_of,
};
use thetis_types::ShardId;
use thetis_types::planted;
use thetis_types::sync::Mutex;

use self::session::{Held, Session};
use self::staging::{Staging, remove_staged};
use crate::change_order::Ended;
use crate::identity::{self, Identity};
use crate::ids::{Reach, ReplicaId, Usage};
use crate::inventory::Inventory;
use crate::space::check_fits;
use crate::state_file::found;
use crate::stop::Stop;
use crate::tail::Tail;
use crate::verify::damaged_state_files;
use crate::wire::{Change, Placed, Refusal, Sealed};

/// Suffix of staged files. Opening the journal removes them, like all files that end in `.prepare`.
const STAGED: &str = ".staged.prepare";
/// The file that a directory's lock is taken on.
const LOCK: &str = "lock";
/// Ends the term of a leader on this node. Returns once the leader has stopped writing.
pub(crate) type OnFence = Box<dyn Fn(Ended) + Send + Sync>;

/// One shard's directory.
pub(crate) struct Replica {
    shard: ShardId,
    id: ReplicaId,
    disk: Arc<dyn Disk>,
    inventory: Arc<Inventory>,
    stop: Arc<Stop>,
    state: Mutex<State>,
}

struct State {
    identity: Identity,
    lock: Option<Box<dyn Any + Send + Sync>>,
    /// The number of leader connections so far. Only the newest connection may change anything.
    connections: u64,
    session: Option<Session>,
    /// Whether any session has caught the replica up since it was opened.
    has_followed: bool,
    staging: Staging,
    leader: Option<OnFence>,
    /// The connection whose session was ended because of damage.
    abandoned: Option<u64>,
    /// The furthest position of the other replicas with the same leader's contents, once all replicas were asked.
    bound: Option<u64>,
    /// The file and the place in it up to which the last fence found undamaged, committed bytes.
    committed: Option<(u64, u64)>,
    /// Whether the replica's files are being deleted. If so, it refuses all requests.
    is_closed: bool,
    /// The last change that the replica has acknowledged to the leader that it obeys.
    acknowledged: u64,
    stop: Arc<Stop>,
}

/// A leader's connection.
#[derive(Clone, Copy)]
pub(crate) struct Connection {
    number: u64,
    epoch: u64,
    session: u64,
}

/// Whether the name belongs to the shard's contents, and not to this node's directory.
pub(crate) fn is_content(name: &str) -> bool {
    let is_unfinished = name.contains(STAGED) || is_being_regrouped(name);
    name != LOCK && name != identity::NAME && !name.starts_with("copy.") && !is_unfinished
}

/// Refuses names that a leader must not use: this node's own files, and paths outside the directory.
fn check_name(name: &str) -> io::Result<()> {
    let is_plain = |one: char| one.is_ascii_alphanumeric() || ".-_".contains(one);
    if is_content(name) && !name.is_empty() && !name.starts_with('.') && name.chars().all(is_plain)
    {
        return Ok(());
    }
    let why = format!("{name:?} is no name for a file of a shard");
    Err(io::Error::new(io::ErrorKind::InvalidInput, why))
}

fn staged(file: u64) -> String {
    format!("{file:016x}{STAGED}")
}

impl Replica {
    /// Opens the replica on `disk`. A directory without an identity becomes a new replica.
    pub(crate) fn open(shard: ShardId, disk: Arc<dyn Disk>) -> Result<Replica, Refusal> {
        let lock = disk.lock()?;
        disk.choose_io(IoChoice::Auto)?;
        let damaged = damaged_state_files(&*disk)?;
        for name in disk.list()?.iter().filter(|name| is_being_regrouped(name)) {
            found(disk.remove(name))?;
        }
        let identity = match Identity::read(&*disk)? {
            Some(identity) if identity.shard != shard.0 => {
                let there = ShardId(identity.shard);
                return Err(Refusal::failed(format!("the directory for {shard} has {there}")));
            }
            Some(identity) => {
                if let Err(error) = identity.scrub(&*disk) {
                    tracing::warn!(%shard, %error, "could not write the identity of a replica again");
                }
                identity
            }
            None => {
                let replica = ReplicaId(disk.random().max(1));
                let (moves, removals) = (Vec::new(), Vec::new());
                let new = Identity {
                    shard: shard.0,
                    replica,
                    fence: 0,
                    session: 0,
                    contents: 0,
                    moves,
                    removals,
                };
                new.write(&*disk)?;
                new
            }
        };
        let id = identity.replica;
        let stop = Arc::new(Stop::new(shard));
        let mut state = State {
            identity,
            lock: Some(lock),
            connections: 0,
            has_followed: false,
            session: None,
            staging: Staging::default(),
            leader: None,
            abandoned: None,
            bound: None,
            committed: None,
            is_closed: false,
            acknowledged: 0,
            stop: Arc::clone(&stop),
        };
        let inventory = Arc::new(Inventory::open(shard, Arc::clone(&disk))?);
        state.finish_switch(&*disk, &inventory)?;
        if !damaged.is_empty() {
            // If this fails, the next scrub finds the damaged lists again.
            let _ = inventory.scrub();
            damaged.iter().for_each(|(name, _)| inventory.tally().rewritten(name));
        }
        Ok(Replica { shard, id, disk, inventory, stop, state: Mutex::new(state) })
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    pub(crate) fn id(&self) -> ReplicaId {
        self.id
    }

    /// The epoch whose leader's contents the directory has.
    pub(crate) fn contents(&self) -> u64 {
        self.state.lock().identity.contents
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(crate) fn inventory(&self) -> &Arc<Inventory> {
        &self.inventory
    }

    pub(crate) fn stop(&self) -> &Arc<Stop> {
        &self.stop
    }

    /// Runs `act` while no leader changes the directory, for the node that is to lead in `epoch`.
    pub(crate) fn while_idle<T>(
        &self,
        epoch: u64,
        act: impl FnOnce() -> io::Result<T>,
    ) -> Result<T, Refusal> {
        let mut state = self.state.lock();
        state.check_open()?;
        if epoch < state.identity.fence {
            return Err(Refusal::Fenced { epoch: state.identity.fence });
        }
        if state.leader.is_some() {
            return Err(Refusal::Owner);
        }
        state.hold(&*self.disk)?;
        state.finish_switch(&*self.disk, &self.inventory)?;
        Ok(act()?)
    }

    /// Refuses all epochs before `epoch` from now on, and says how far the replica goes.
    pub(crate) fn fence(&self, epoch: u64) -> Result<(ReplicaId, Reach), Refusal> {
        self.fence_with(&mut self.state.lock(), epoch, Tail::claim)
    }

    /// Like `fence`, but reports the position of the last frame found, even if frames may be lost.
    pub(crate) fn survey(&self, epoch: u64) -> Result<(ReplicaId, Reach), Refusal> {
        self.fence_with(&mut self.state.lock(), epoch, |tail, _| Some(tail.position))
    }

    fn fence_with(
        &self,
        state: &mut State,
        epoch: u64,
        position: fn(&Tail, Option<u64>) -> Option<u64>,
    ) -> Result<(ReplicaId, Reach), Refusal> {
        state.check_open()?;
        state.finish_switch(&*self.disk, &self.inventory)?;
        let known = state.identity.fence;
        if epoch < known {
            return Err(Refusal::Fenced { epoch: known });
        }
        let is_passed_over =
            planted("copy: an empty one is not fenced") && state.identity.contents == 0;
        if epoch > known && !is_passed_over {
            self.make_room(state)?;
            state.obey(&*self.disk, epoch, 0)?;
            state.stop_leader(epoch);
        }
        // CRASH: the reported position must be durable. Otherwise this replica could become the leader, get the new
        // epoch, lose its tail in a power failure, and still win by its epoch over replicas that have more.
        let look =
            if planted("copy: it says more than is durable") { extent } else { durable_extent };
        let extent = look(&*self.disk).map_err(Refusal::failed)?;
        let tail = Tail::of(&self.inventory, &extent)?;
        if !tail.doubtful.is_empty() {
            self.inventory.open_list.set_must_compare(true)?;
        }
        let reach = Reach {
            epoch: if planted("copy: the position alone decides") {
                0
            } else {
                state.identity.contents
            },
            position: position(&tail, state.bound),
            sound: extent.damaged == 0
                && tail.doubtful.is_empty()
                && self.inventory.damaged().is_empty(),
        };
        state.committed = extent.proven_in.filter(|_| reach.sound);
        Ok((state.identity.replica, reach))
    }

    /// Starts to accept the changes of one leader. Returns the connection, and the last change applied if the replica
    /// has followed this leader before.
    pub(crate) fn attach(
        &self,
        replica: ReplicaId,
        epoch: u64,
        session: u64,
    ) -> Result<(Connection, Option<u64>), Refusal> {
        let mut state = self.state.lock();
        if replica != state.identity.replica
            && !planted("copy: an emptied disk counts as the old one")
        {
            return Err(Refusal::OtherReplica { copy: state.identity.replica });
        }
        state.admit(epoch, session)?;
        if state.leader.is_some() {
            // Stop a leader on this node, which was replaced and does not know yet. That frees the directory.
            state.obey(&*self.disk, epoch, session)?;
            state.stop_leader(epoch);
            return Err(Refusal::Owner);
        }
        state.hold(&*self.disk)?;
        if state.identity.session != session || state.identity.fence != epoch {
            self.make_room(&mut state)?;
            state.obey(&*self.disk, epoch, session)?;
        }
        state.finish_switch(&*self.disk, &self.inventory)?;
        state.connections += 1;
        let connection = Connection { number: state.connections, epoch, session };
        let applied = state.session.as_ref().and_then(|session| session.applied);
        if applied.is_none() {
            state.begin_staging(&*self.disk)?;
        }
        Ok((connection, applied))
    }

    /// The files that never change again, each with the seal that identifies it.
    pub(crate) fn sealed(&self) -> Result<Vec<(String, Sealed)>, Refusal> {
        let mut sealed = Vec::new();
        for name in self.disk.list()?.into_iter().filter(|name| is_content(name)) {
            // Keep a corrupt file too: it may have intact blocks that are damaged on the leader.
            match seal_of(&*self.disk, &name) {
                Ok(seal) => sealed.extend(seal.map(|seal| (name, seal.into()))),
                Err(error) if is_damage(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(sealed)
    }

    /// Fails unless every byte of the staged `file` verifies against `sealed`.
    pub(crate) fn check_staged(&self, file: u64, sealed: &SealedFile) -> Result<(), Refusal> {
        match sealed.check(&*self.disk, &staged(file), Depth::Whole)? {
            Integrity::Sound => Ok(()),
            found => Err(Refusal::failed(format!("{} is {found:?}", sealed.name()))),
        }
    }

    /// Replaces the replica's contents with the staged files.
    ///
    /// CRASH: writing the new identity is the commit point. Until it is durable, staged files are ignored. Afterwards,
    /// the next open completes the moves and removals, any of which may already be done.
    pub(crate) fn switch(
        &self,
        connection: Connection,
        number: u64,
        files: Vec<Placed>,
    ) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        state.session(connection)?;
        state.check_not_older(number)?;
        let patches = std::mem::take(&mut state.staging).patches;
        files.iter().try_for_each(|file| check_name(&file.name))?;
        state.session(connection)?.check_staged(&files)?;
        self.keep_committed(&state, &files, &patches)?;
        let session = state.session(connection)?;
        let names: HashSet<&String> = files.iter().map(|file| &file.name).collect();
        let mut removals: Vec<String> = self.disk.list()?;
        // Files that were lost here leave the inventory, too.
        removals.extend(self.inventory.files().iter().map(SealedFile::name));
        removals.extend(self.inventory.open_list.files().into_iter().map(SealedFile::name_of));
        removals.sort_unstable();
        removals.dedup();
        removals.retain(|name| is_content(name) && !names.contains(name));
        let mut moves = Vec::new();
        for file in files.iter().filter(|file| !file.is_kept) {
            if let Some(patch) = patches.get(&file.file) {
                let from = format!("{:016x}{}", file.file, patch::SUFFIX);
                patch.store(&*self.disk, &from, &file.name)?;
                moves.push((from, file.name.clone()));
                continue;
            }
            let io = session.io(&*self.disk, file.file)?;
            io.ok_or_else(|| Refusal::failed("no such file"))?.sync()?;
            moves.push((staged(file.file), file.name.clone()));
        }
        self.disk.sync_dir()?;
        if files.iter().all(|file| file.is_kept) {
            // All files are kept, and now count under the leader's epoch. Make the newest durable, as a fence does.
            durable_extent(&*self.disk).map_err(Refusal::failed)?;
        }
        let written =
            |it: &Placed| Some((it.file, it.name.clone(), *session.staged.get(&it.file)?));
        let written: Vec<_> = files.iter().filter(|it| !it.is_kept).filter_map(written).collect();
        let mut held = std::mem::take(&mut session.files);
        for file in files {
            let io = held.remove(&file.file).and_then(|held| held.io);
            session.hold(file.file, Held { name: file.name, io })?;
        }
        let contents = state.identity.fence;
        let new = Identity { contents, moves, removals, ..state.identity.clone() };
        state.advance(&*self.disk, new)?;
        state.bound = None;
        state.committed = None;
        self.count_replaced(&state.identity);
        state.finish_switch(&*self.disk, &self.inventory)?;
        self.watch_staged(&written)?;
        // The leader may have removed a file after staging it.
        remove_staged(&*self.disk)?;
        state.session(connection)?.applied = Some(number);
        state.acknowledged = number;
        state.has_followed = true;
        Ok(())
    }

    /// Applies `change`, which covers the leader's changes `numbers`. They must be the next ones.
    pub(crate) fn apply(
        &self,
        connection: Connection,
        numbers: RangeInclusive<u64>,
        change: Change,
        data: &[u8],
    ) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        let session = state.session(connection)?;
        let (number, last) = numbers.into_inner();
        let is_next = session.applied.is_some_and(|applied| number == applied + 1);
        if !is_next && !planted("copy: changes may be missing") {
            let applied = session.applied;
            return Err(Refusal::failed(format!("change {number} came after {applied:?}")));
        }
        let room = match change {
            Change::Create { bytes, .. } => {
                self.disk.free_bytes().and_then(|it| check_fits(bytes, it))
            }
            _ => Ok(()),
        };
        match room.and_then(|()| session.apply(&*self.disk, &self.inventory, change, data)) {
            Ok(()) => {
                session.applied = Some(last);
                state.acknowledged = last;
                Ok(())
            }
            Err(error) => {
                // The change may be partly applied, as after a crash. No later change may be applied on top of it.
                state.session = None;
                Err(error.into())
            }
        }
    }

    /// Gives the directory to a leader on this node, whose epoch must not have been used before. Returns whether
    /// that changed its contents.
    pub(crate) fn lend(
        &self,
        epoch: u64,
        session: u64,
        on_fence: OnFence,
    ) -> Result<bool, Refusal> {
        let mut state = self.state.lock();
        state.admit(epoch, session)?;
        if state.leader.is_some() {
            return Err(Refusal::Owner);
        }
        state.hold(&*self.disk)?;
        state.finish_switch(&*self.disk, &self.inventory)?;
        if state.identity.fence < epoch {
            // The previous leader handed over without a fence. Make the end durable, as `fence_with` does.
            durable_extent(&*self.disk).map_err(Refusal::failed)?;
        }
        // Followers would need room to stage the unused space, which opening the journal frees anyway.
        let has_changed = self.release_unused(&mut state)?;
        let contents = epoch;
        let new = Identity { fence: epoch, session, contents, ..state.identity.clone() };
        state.advance(&*self.disk, new)?;
        state.bound = None;
        state.committed = None;
        self.inventory.watch.end_all();
        self.inventory.open_files_repaired();
        self.inventory.open_list.set_must_compare(false)?;
        if self.inventory.take_outdated() {
            tracing::error!(shard = %self.shard, "this node leads with a replica that has lost data, since no other had more");
        }
        state.leader = Some(on_fence);
        state.lock = None;
        Ok(has_changed)
    }

    /// The leader on this node is done with the directory.
    pub(crate) fn take_back(&self) {
        self.state.lock().leader = None;
    }

    pub(crate) fn usage(&self) -> Usage {
        self.state.lock().usage()
    }

    /// Refuses all leaders from now on, unless the replica's usage differs from `usage` or this node leads the shard.
    pub(crate) fn close_if(&self, usage: Usage) -> bool {
        let mut state = self.state.lock();
        if state.usage() != usage || state.leader.is_some() || state.check_open().is_err() {
            return false;
        }
        (state.is_closed, state.session, state.lock) = (true, None, None);
        true
    }
}

impl State {
    fn usage(&self) -> Usage {
        Usage { epoch: self.identity.fence, connections: self.connections }
    }

    fn check_open(&self) -> Result<(), Refusal> {
        let why = self.stop.why().or(self.is_closed.then_some("the replica is being deleted"));
        why.map_or(Ok(()), |why| Err(Refusal::failed(why)))
    }

    /// Whether a leader of this epoch and session may write.
    fn admit(&self, epoch: u64, session: u64) -> Result<(), Refusal> {
        self.check_open()?;
        let Identity { fence, session: known, .. } = self.identity;
        let is_taken = epoch == fence
            && known != 0
            && known != session
            && !planted("cluster: a restart keeps its epoch");
        if (epoch < fence || is_taken) && !planted("copy: an old owner is let in") {
            return Err(Refusal::Fenced { epoch: fence });
        }
        Ok(())
    }

    /// Durably fences the replica at `epoch`.
    fn obey(&mut self, disk: &dyn Disk, epoch: u64, session: u64) -> Result<(), Refusal> {
        let new = Identity { fence: epoch, session, ..self.identity.clone() };
        self.check_identity(&new)?;
        if !planted("copy: a fence is not written") {
            new.write(disk)?;
        }
        self.identity = new;
        self.acknowledged = 0;
        self.session = None;
        Ok(())
    }

    /// Stops the leader on this node, if there is one.
    fn stop_leader(&self, epoch: u64) {
        if let Some(on_fence) = &self.leader {
            on_fence(Ended::Fenced { epoch });
        }
    }

    /// Takes the directory's lock back from a leader on this node.
    fn hold(&mut self, disk: &dyn Disk) -> Result<(), Refusal> {
        if self.lock.is_none() {
            self.lock = Some(disk.lock()?);
        }
        Ok(())
    }

    /// Starts to stage new contents, and removes the staged files of earlier attempts.
    fn begin_staging(&mut self, disk: &dyn Disk) -> io::Result<()> {
        remove_staged(disk)?;
        self.staging = Staging::default();
        if planted("copy: it has the epoch of new contents before them") {
            self.identity.contents = self.identity.fence;
        }
        self.session = Some(Session::default());
        Ok(())
    }

    fn session(&mut self, connection: Connection) -> Result<&mut Session, Refusal> {
        self.admit(connection.epoch, connection.session)?;
        let is_last = connection.number == self.connections;
        let replaced = || Refusal::failed("another connection of the leader took over");
        self.session.as_mut().filter(|_| is_last).ok_or_else(replaced)
    }

    fn finish_switch(&mut self, disk: &dyn Disk, inventory: &Inventory) -> Result<(), Refusal> {
        if self.identity.moves.is_empty() && self.identity.removals.is_empty() {
            return Ok(());
        }
        let replaced = self.identity.moves.iter().map(|(_, to)| to);
        inventory.forget(replaced.chain(&self.identity.removals).map(String::as_str))?;
        for (from, to) in &self.identity.moves {
            let is_patch = from.ends_with(patch::SUFFIX);
            found(if is_patch { patch::apply(disk, from, to) } else { disk.rename(from, to) })?;
        }
        for name in &self.identity.removals {
            found(disk.remove(name))?;
        }
        disk.sync_dir()?;
        inventory.add_sealed()?;
        self.identity.moves.clear();
        self.identity.removals.clear();
        Ok(self.identity.write(disk)?)
    }
}

//! How a running replica handles damage to its open files and its state files, and being rolled back to an older state.

use std::io;

use thetis_journal::SealedFile;

use super::{Connection, Replica};
use crate::change_order::Ended;
use crate::floor::Floor;
use crate::identity::Identity;
use crate::ids::ReplicaId;
use crate::tail::Tail;
use crate::wire::Refusal;

impl Replica {
    /// Stops using unsealed files that a check found damaged, because they cannot be repaired while they are written.
    /// If this replica is a follower, it makes the leader send the files again. If it is the leader, it resigns, and
    /// repairs the files before it leads again.
    pub(crate) fn give_up_damaged_open_files(&self) {
        if self.inventory.watch.damage().is_empty() {
            return;
        }
        let mut state = self.state.lock();
        // The damaged files may have been replaced meanwhile.
        let Some((file, why)) = self.inventory.watch.damage().pop() else { return };
        if let Some(end_term) = &state.leader {
            self.inventory.keep_open_damage();
            end_term(Ended::Local { why: format!("{file} is damaged: {why}") });
        } else if state.session.as_ref().is_some_and(|session| session.applied.is_some()) {
            state.session = None;
            state.abandoned = Some(state.connections);
        }
    }

    /// Stops the replica, and at once a leader on this node, because the directory is not the replica's any more.
    pub(crate) fn disown(&self, why: String) {
        self.stop.set(&why);
        if let Some(end_term) = &self.state.lock().leader {
            end_term(Ended::Local { why });
        }
    }

    /// Handles a ping. Refuses it if the replica has to be staged again, so that an idle leader learns of that too.
    pub(crate) fn ping(&self, connection: Connection) -> Result<(), Refusal> {
        let state = self.state.lock();
        state.check_open()?;
        if state.abandoned == Some(connection.number) {
            return Err(Refusal::failed("an open file of the replica is damaged"));
        }
        Ok(())
    }

    /// Writes the state files again if they differ from what is in memory.
    pub(crate) fn scrub_state_files(&self) -> io::Result<()> {
        let rewritten = self.state.lock().identity.scrub(&*self.disk)?;
        rewritten.inspect(|name| self.inventory.tally().rewritten(name));
        self.inventory.scrub()?.iter().for_each(|name| self.inventory.tally().rewritten(name));
        Ok(())
    }

    /// Fences the replica. Records damage if the replica's id is not `named`, or if its journal ends before `reached`,
    /// which it is known to have reached earlier.
    pub(crate) fn fence_and_compare(
        &self,
        epoch: u64,
        named: ReplicaId,
        reached: Floor,
    ) -> Result<(), Refusal> {
        // Hold the lock throughout: a switch that repairs the damage must not happen between detecting and recording
        // it.
        let mut state = self.state.lock();
        let (id, reach) = self.fence_with(&mut state, epoch, Tail::claim)?;
        if state.session.as_ref().is_some_and(|session| session.applied.is_some()) {
            return Ok(());
        }
        if id != named {
            self.inventory.set_outdated(format!("its directory no longer has {named}"));
        } else if reach.position.is_none() {
            self.inventory.doubt(&Tail::look(&self.inventory)?.doubtful);
        } else if let Some(position) = reach.position
            && !reached.is_reached_by(reach)
        {
            self.inventory.set_outdated(format!(
                "it is older than it was: it ends at position {} of epoch {}, and had reached position {} of epoch {}",
                position, reach.epoch, reached.position, reached.epoch
            ));
        }
        Ok(())
    }

    /// Records that no other replica with the same leader's contents goes beyond `position`. Data beyond it therefore
    /// cannot be recovered from them.
    pub(crate) fn bound_doubt(&self, position: u64) {
        self.state.lock().bound = Some(position);
    }

    /// Counts the damaged files that a committed switch replaces as repaired.
    pub(super) fn count_replaced(&self, identity: &Identity) {
        let replaced = identity.moves.iter().filter(|(_, name)| self.inventory.is_damaged(name));
        replaced.for_each(|(_, name)| self.inventory.tally().repaired(name));
        self.inventory.open_files_repaired();
        if self.inventory.take_outdated() {
            self.inventory.tally().renewed();
        }
        self.inventory.watch.end_all();
    }

    /// After a switch, lists and watches the open files among the staged `files`. Each is given as its number, its name
    /// and how far it was written.
    pub(super) fn watch_staged(&self, files: &[(u64, String, u64)]) -> io::Result<()> {
        let mut has_open_files = false;
        for (number, name, written) in files {
            if let Some(sequence) = SealedFile::sequence_of(name)
                && self.inventory.get(name).is_none()
            {
                has_open_files = true;
                self.inventory.open_list.named(sequence);
                self.inventory.watch.begin(*number, name, *written);
            }
        }
        if has_open_files {
            self.inventory.open_list.sync_dir()?;
        }
        self.inventory.open_list.set_must_compare(false)
    }
}

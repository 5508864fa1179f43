//! Stages the files of new contents, and finds room for them on a full disk (`docs/design/full-disks.md`).

use std::collections::BTreeMap;
use std::io::{self, IoSlice};

use serde::{Deserialize, Serialize};
use thetis_journal::disk::Promise;
use thetis_journal::{Depth, Disk, SealedFile, extent, release_unused};
use thetis_types::{invariant, planted};

use super::patch::Patch;
use super::session::{Held, write};
use super::{Connection, Replica, STAGED, State, is_content, staged};
use crate::floor::Floor;
use crate::identity::Identity;
use crate::space::check_fits;
use crate::state_file::found;
use crate::watch::written_end;
use crate::wire::Refusal;

/// Free bytes that a node needs to take part in the metadata, and to write the state files of its replicas.
const WORKING_BYTES_MIN: u64 = 4 << 20;
/// A file is staged as a patch unless it fits this many times: the node's other replicas may be staging too.
const WHOLE_COPIES_MIN: u64 = 8;

/// What a replica keeps in memory until its next switch.
#[derive(Default)]
pub(super) struct Staging {
    pub(super) patches: BTreeMap<u64, Patch>,
    reclaimed: Reclaimed,
}

/// The data of a leader's ping at the start of a catch-up.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Reclaimed {
    /// How far a quorum has gone.
    pub(crate) committed: Floor,
    /// The sequence numbers of the replica's sealed files that the leader no longer has.
    pub(crate) files: Vec<u64>,
}

/// If the disk is full to its last bytes, frees the space that the replica on it has allocated but does not use. A
/// starting node calls this before it needs room for its metadata.
///
/// # Errors
/// The disk failed, or the directory is in use.
pub fn make_room_to_start(disk: &dyn Disk) -> io::Result<()> {
    let _lock = disk.lock()?;
    if disk.free_bytes()? < WORKING_BYTES_MIN
        // INVARIANT(COLLECT-SAFE): the staged files of a committed switch are the replica's contents.
        && Identity::read(disk)?.is_some_and(|it| it.moves.is_empty())
    {
        release(disk)?;
    }
    Ok(())
}

/// Removes unfinished files, as opening the journal would, and truncates unwritten space. Returns whether the
/// contents changed.
fn release(disk: &dyn Disk) -> io::Result<bool> {
    remove_staged(disk)?;
    let mut unfinished = disk.list()?;
    unfinished.retain(|name| is_content(name) && name.ends_with(".prepare"));
    unfinished.iter().try_for_each(|name| found(disk.remove(name)))?;
    Ok(release_unused(disk)? || !unfinished.is_empty())
}

pub(super) fn remove_staged(disk: &dyn Disk) -> io::Result<()> {
    disk.list()?.iter().filter(|it| it.contains(STAGED)).try_for_each(|it| found(disk.remove(it)))
}

impl Replica {
    /// Stages part of a file of the new contents.
    pub(crate) fn stage(
        &self,
        connection: Connection,
        file: u64,
        len: u64,
        at: u64,
        data: &[u8],
        zeros: u64,
    ) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        if state.session(connection)?.applied.is_some() {
            // Staging is needed because the leader no longer has all the changes that the replica lacks.
            state.begin_staging(&*self.disk)?;
        }
        if !state.session(connection)?.staged.contains_key(&file) {
            self.begin_file(&mut state, connection, file, len, if at == 0 { data } else { &[] })?;
        }
        let staged = state.session(connection)?.staged.entry(file).or_default();
        let staged_before = *staged;
        *staged = written_end(&[IoSlice::new(data)], at).unwrap_or(0).max(*staged);
        if let Some(patch) = state.staging.patches.get_mut(&file) {
            return Ok(patch.stage(len, at, data, zeros)?);
        }
        let io = state.session(connection)?.io(&*self.disk, file)?;
        let io = io.ok_or_else(|| Refusal::failed("no such file"))?;
        if io.len()? != len {
            io.truncate(len)?;
        }
        // PERF: clients wait for this after a takeover, and the newest files are mostly zeros.
        let end = at.saturating_add(data.len() as u64);
        Ok(write(&*io, at, data, zeros.min(staged_before.saturating_sub(end)), Promise::Handed)?)
    }

    /// Creates a staged file of `len` bytes that begins with `start`, or a patch in its place.
    fn begin_file(
        &self,
        state: &mut State,
        connection: Connection,
        file: u64,
        len: u64,
        start: &[u8],
    ) -> Result<(), Refusal> {
        // As late as possible: if the other replicas are lost before the switch, those files have the only old records.
        if self.disk.free_bytes()?.saturating_sub(WORKING_BYTES_MIN) / 2 < len {
            self.remove_reclaimed(state)?;
        }
        if self.disk.free_bytes()? / WHOLE_COPIES_MIN < len {
            if !planted("replica: an open file is always staged whole")
                && let Some(patch) = Patch::find(&self.inventory, start)?
            {
                state.staging.patches.insert(file, patch);
                return Ok(());
            }
            if let Err(full) = check_fits(len, self.disk.free_bytes()?) {
                self.release_unused(state)?;
                return Err(full.into());
            }
        }
        let io = Some(self.disk.create(&staged(file), len)?);
        Ok(state.session(connection)?.hold(file, Held { name: staged(file), io })?)
    }

    /// Notes the data of a ping, if it has any.
    pub(crate) fn note_reclaimed(
        &self,
        connection: Connection,
        data: &[u8],
    ) -> Result<(), Refusal> {
        if let Ok(reclaimed) = postcard::from_bytes(data) {
            let mut state = self.state.lock();
            state.session(connection)?;
            state.staging.reclaimed = reclaimed;
        }
        Ok(())
    }

    /// Removes the files that the leader has reclaimed, without waiting for the switch.
    ///
    /// INVARIANT(COLLECT-SAFE): their live records may now be in files that this replica lacks, so it must not lead
    /// before its switch. No takeover chooses it if a quorum is strictly ahead of it. The newest sealed file stays, so
    /// the replica reports the same position as before.
    fn remove_reclaimed(&self, state: &mut State) -> Result<(), Refusal> {
        let Reclaimed { committed, mut files } = std::mem::take(&mut state.staging.reclaimed);
        let newest = self.inventory.newest().map_or(0, |it| it.sequence);
        files.retain(|sequence| *sequence < newest);
        if files.is_empty() || planted("replica: reclaimed files stay until the switch") {
            return Ok(());
        }
        let (claimed, fence) = (committed.epoch, state.identity.fence);
        self.stop.check(invariant!(
            "COLLECT-SAFE",
            claimed <= fence,
            "the leader of epoch {fence} gives up files for what epoch {claimed} has committed"
        ))?;
        let own = extent(&*self.disk).map_err(Refusal::failed)?;
        // A repair could fill the open files of a doubtful replica.
        let repairable = own.open.iter().filter(|_| !own.doubtful.is_empty());
        let repairable: u64 =
            repairable.map(|it| self.inventory.length(&SealedFile::name_of(*it))).sum();
        let reach = Floor { epoch: state.identity.contents, position: own.farthest.0 + repairable };
        if reach >= committed {
            return Ok(());
        }
        let files = files.into_iter().filter_map(|it| self.inventory.get(&SealedFile::name_of(it)));
        let names = Vec::from_iter(files.flat_map(|it| [it.spare_name(), it.name()]));
        tracing::info!(shard = %self.shard, files = names.len() / 2, "removing reclaimed files to make room for a catch-up");
        self.inventory.forget(names.iter().map(String::as_str))?;
        names.iter().try_for_each(|name| found(self.disk.remove(name)))?;
        Ok(self.disk.sync_dir()?)
    }

    /// Frees unused space if the disk is full to its last bytes. The caller is about to end the replica's session.
    pub(super) fn make_room(&self, state: &mut State) -> io::Result<()> {
        if state.lock.is_some() && self.disk.free_bytes()? < WORKING_BYTES_MIN {
            self.release_unused(state)?;
        }
        Ok(())
    }

    /// Ends the session, and frees the space that the replica does not use. Returns whether its contents changed.
    pub(super) fn release_unused(&self, state: &mut State) -> io::Result<bool> {
        (state.session, state.staging) = (None, Staging::default());
        // INVARIANT(COLLECT-SAFE): zeros are not unused if this process wrote frames there, or a switch is to fill them.
        let watch = &self.inventory.watch;
        if state.leader.is_some()
            || !state.identity.moves.is_empty()
            || !watch.check(Depth::Footer)?.is_empty()
            || !watch.damage().is_empty()
            || planted("replica: unwritten space is never released")
        {
            return Ok(false);
        }
        watch.end_all();
        release(&*self.disk)
    }
}

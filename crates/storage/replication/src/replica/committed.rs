//! The last checks before a leader's files replace those of a replica: the new contents must have the bytes that the
//! replica's own frames prove committed (invariant COLLECT-SAFE).
//!
//! They lack those bytes only after a forced election, or after faults of several disks that no floor revealed. The leader has
//! acknowledged other records at those offsets by then, so the replica must follow it. It first copies its file aside.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};

use thetis_journal::disk::{File, Promise};
use thetis_journal::{Depth, Integrity, SealedFile, extent, is_damage};
use thetis_types::{map_of, planted};

use super::patch::Patch;
use super::{Connection, Replica, State, staged};
use crate::wire::{Placed, Refusal};

/// Bytes that are compared or copied at once. Frames have checksums, so the last committed bytes stand for all.
const STEP_BYTES: u64 = 64 << 10;

impl Replica {
    /// Refuses a switch that would destroy a sound file. A leader that speaks version 1 does not check its own files.
    ///
    /// A matching spare shows that the leader once had the same file, and has lost or damaged it.
    pub(crate) fn check_switch(
        &self,
        connection: Connection,
        files: &[Placed],
    ) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        state.session(connection)?;
        // Later in a term, a spare without its file is a reclaim in progress.
        let is_new_term = state.identity.contents < connection.epoch;
        let disk = &*self.disk;
        let placed: BTreeMap<&str, &Placed> = map_of(files.iter().map(|it| (&*it.name, it)));
        for own in self.inventory.files() {
            let name = own.name();
            let Some(spare) = placed.get(&*own.spare_name()) else { continue };
            let is_lost = match placed.get(&*name) {
                Some(file) if file.is_kept => false,
                Some(file) => {
                    own.check(disk, &staged(file.file), Depth::Footer)? != Integrity::Sound
                }
                None => is_new_term,
            };
            if is_lost
                && (spare.is_kept
                    || SealedFile::from_spare(disk, &staged(spare.file))? == Some(own))
                && self.inventory.check(&own, Depth::Whole)? == Integrity::Sound
            {
                return Err(Refusal::failed(format!(
                    "the leader's {name} is damaged or missing, and this replica's is sound; upgrade the leader's node"
                )));
            }
        }
        Ok(())
    }

    /// Copies the file with the last committed bytes aside, unless its replacement among `files` has them too.
    pub(super) fn keep_committed(
        &self,
        state: &State,
        files: &[Placed],
        patches: &BTreeMap<u64, Patch>,
    ) -> io::Result<()> {
        let epoch = state.identity.fence;
        if state.identity.contents == epoch || files.iter().all(|it| it.is_kept) {
            return Ok(());
        }
        // A replica that was cut off during the takeover has had no fence.
        let look = || {
            let found = extent(&*self.disk).ok()?;
            found.proven_in.filter(|_| found.damaged == 0 && found.doubtful.is_empty())
        };
        let Some((sequence, end)) = state.committed.or_else(look) else { return Ok(()) };
        let name = SealedFile::name_of(sequence);
        // A file that the leader does not have may have been reclaimed.
        let Some(new) = files.iter().find(|it| it.name == name && !it.is_kept) else {
            return Ok(());
        };
        let start = end.saturating_sub(STEP_BYTES);
        let last_bytes =
            |name: &str| match self.disk.open(name).and_then(|io| read(&*io, start, end)) {
                Ok(bytes) => Ok(Some(bytes)),
                Err(error) if is_damage(&error) => Ok(None),
                Err(error) => Err(error),
            };
        let Some(own) = last_bytes(&name)? else { return Ok(()) };
        let replacement = match patches.get(&new.file) {
            Some(patch) => patch.read(start, end)?,
            None => last_bytes(&staged(new.file))?.unwrap_or_default(),
        };
        if own == replacement
            || self.inventory.is_damaged(&name)
            || planted("replica: committed bytes are replaced unchecked")
        {
            return Ok(());
        }
        let kept = format!("copy.cut-{epoch}-{sequence:016x}");
        let from = self.disk.open(&name)?;
        let len = from.len()?;
        let to = self.disk.create(&kept, len).map_err(|error| {
            io::Error::other(format!("records may be lost: the leader lacks committed bytes of {name}, which cannot be copied aside: {error}"))
        })?;
        for at in (0..len.div_ceil(STEP_BYTES)).map(|step| step * STEP_BYTES) {
            let bytes = read(&*from, at, len.min(at + STEP_BYTES))?;
            to.write_at(&[IoSlice::new(&bytes)], at, Promise::Handed)?;
        }
        to.sync()?;
        self.inventory.tally().cut(&name, &kept);
        Ok(())
    }
}

fn read(io: &dyn File, from: u64, until: u64) -> io::Result<Vec<u8>> {
    io.read_vec(from, usize::try_from(until - from).map_err(io::Error::other)?)
}

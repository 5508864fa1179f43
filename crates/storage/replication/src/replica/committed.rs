//! The last check before a leader's files replace those of a replica: the new contents must have the bytes that the
//! replica's own frames prove committed (invariant COLLECT-SAFE).
//!
//! The check fails only after a forced election, or after faults of several disks that no floor revealed. The leader has
//! acknowledged other records at those offsets by then, so the replica must follow it. It first copies its file aside.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};

use thetis_journal::disk::{File, Promise};
use thetis_journal::{SealedFile, extent, is_damage};
use thetis_types::planted;

use super::patch::Patch;
use super::{Replica, State, staged};
use crate::wire::Placed;

/// Bytes that are compared or copied at once. Frames have checksums, so the last committed bytes stand for all.
const STEP_BYTES: u64 = 64 << 10;

impl Replica {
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

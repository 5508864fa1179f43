//! Stages a file as its differences from the replica's own file of that name (`docs/formats/shard-copy.md`). After a
//! change of leader the two differ only at their ends, and a full disk has no room for both.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thetis_journal::disk::{File, Promise};
use thetis_journal::{Disk, SealedFile};

use crate::inventory::Inventory;
use crate::state_file::StateFile;

/// Suffix of a stored patch. It ends like the name of a staged file.
pub(super) const SUFFIX: &str = ".patch.staged.prepare";
/// Files are compared in blocks of this size.
const BLOCK: u64 = 4096;
/// The bytes that identify a journal file: its header block, and enough of the first frame to tell it from its spare.
const START_BYTES: usize = 4096 + 64;
/// Bytes that are written again at once.
const STEP_BYTES: u64 = 1 << 20;

/// A staged file. It is in memory until the switch, and never larger than one journal file.
pub(super) struct Patch {
    /// The replica's own file, whose bytes do not change before the switch.
    name: String,
    own: Arc<dyn File>,
    fields: Fields,
}

#[derive(Serialize, Deserialize)]
struct Fields {
    /// The own file's bytes from here on count as zeros.
    kept: u64,
    len: u64,
    /// The blocks that differ, by their offsets.
    blocks: BTreeMap<u64, Vec<u8>>,
}

fn stored(name: &str) -> StateFile<'_> {
    StateFile { name, magic: *b"THTSDIFF" }
}

fn mem(bytes: u64) -> usize {
    usize::try_from(bytes).expect("at most a step")
}

impl Patch {
    /// An empty patch for the unsealed file that begins like `data`, if the replica has one.
    pub(super) fn find(inventory: &Inventory, data: &[u8]) -> io::Result<Option<Patch>> {
        let Some(start) = data.get(..START_BYTES) else { return Ok(None) };
        // A damaged file may have sectors that cannot be read or written.
        let damage = inventory.damage();
        let is_open = |it: &String| {
            SealedFile::sequence_of(it).is_some()
                && inventory.get(it).is_none()
                && !damage.contains_key(it)
        };
        for name in inventory.disk().list()?.into_iter().filter(is_open) {
            let own = inventory.disk().open(&name)?;
            if own.read_vec(0, START_BYTES).is_ok_and(|it| it == start) {
                let len = own.len()?;
                let fields = Fields { kept: len, len, blocks: BTreeMap::new() };
                return Ok(Some(Patch { name, own, fields }));
            }
        }
        Ok(None)
    }

    /// The block of the staged file that begins at `at`.
    fn block(&self, at: u64) -> io::Result<Vec<u8>> {
        let mut block = match (self.fields.blocks.get(&at), self.fields.kept.saturating_sub(at)) {
            (Some(block), _) => block.clone(),
            (None, 0) => Vec::new(),
            (None, left) => self.own.read_vec(at, mem(left.min(BLOCK)))?,
        };
        block.resize(mem(self.fields.len.saturating_sub(at).min(BLOCK)), 0);
        Ok(block)
    }

    /// Bytes of the staged file; fewer if it ends before `until`.
    pub(super) fn read(&self, from: u64, until: u64) -> io::Result<Vec<u8>> {
        let blocks = (from - from % BLOCK..until).step_by(mem(BLOCK)).map(|at| self.block(at));
        let bytes = blocks.collect::<io::Result<Vec<_>>>()?.into_iter().flatten();
        Ok(bytes.skip(mem(from % BLOCK)).take(mem(until - from)).collect())
    }

    /// Gives the staged file `len` bytes, and writes `data` and then `zeros` zero bytes at `at`.
    pub(super) fn stage(
        &mut self,
        len: u64,
        mut at: u64,
        mut data: &[u8],
        zeros: u64,
    ) -> io::Result<()> {
        let fields = &mut self.fields;
        (fields.kept, fields.len) = (fields.kept.min(len), len);
        fields.blocks.split_off(&len);
        if let Some(last) = fields.blocks.get_mut(&(len - len % BLOCK)) {
            last.truncate(mem(len % BLOCK));
        }
        let end = at.saturating_add(data.len() as u64).saturating_add(zeros).min(len);
        while at < end {
            let (start, bytes) = (at - at % BLOCK, mem((BLOCK - at % BLOCK).min(end - at)));
            let (now, rest) = data.split_at(bytes.min(data.len()));
            let mut new = vec![0; bytes];
            new[..now.len()].copy_from_slice(now);
            let mut block = self.block(start)?;
            let part = &mut block[mem(at - start)..][..bytes];
            if *part != new {
                part.copy_from_slice(&new);
                self.fields.blocks.insert(start, block);
            }
            (at, data) = (at + bytes as u64, rest);
        }
        Ok(())
    }

    /// Stores the patch as `from`, for a switch that gives the file the name `to`.
    pub(super) fn store(&self, disk: &dyn Disk, from: &str, to: &str) -> io::Result<()> {
        if to != self.name {
            return Err(io::Error::other(format!("{to} was staged as a patch of {}", self.name)));
        }
        // CRASH: the bytes that were compared may be only in the page cache, and marked clean by a failed flush.
        let Fields { kept, len, .. } = self.fields;
        for at in (0..kept).step_by(mem(STEP_BYTES)) {
            let bytes = self.own.read_vec(at, mem(STEP_BYTES.min(kept - at)))?;
            self.own.write_at(&[IoSlice::new(&bytes)], at, Promise::Handed)?;
        }
        self.own.sync()?;
        stored(from).write(disk, &self.fields)?;
        crate::space::check_fits(len - kept, disk.free_bytes()?)
    }
}

/// Applies the stored patch `from` to the file `to`, and removes it. Repeating this after a crash has the same result.
pub(super) fn apply(disk: &dyn Disk, from: &str, to: &str) -> io::Result<()> {
    let Some(Fields { kept, len, blocks }) = stored(from).read(disk)? else { return Ok(()) };
    let io = disk.open(to)?;
    io.truncate(kept)?;
    io.truncate(len)?;
    for (at, block) in blocks {
        io.write_at(&[IoSlice::new(&block)], at, Promise::Handed)?;
    }
    io.sync()?;
    disk.remove(from)
}

#[cfg(test)]
mod tests {
    use thetis_journal::sim::SimDisk;
    use thetis_types::ShardId;

    use super::*;
    use crate::replica::Replica;
    use crate::wire::{Placed, Refusal};

    fn put(disk: &SimDisk, name: &str, bytes: &[u8]) {
        let io = disk.create(name, bytes.len() as u64).unwrap();
        io.write_at(&[IoSlice::new(bytes)], 0, Promise::Handed).unwrap();
        io.sync().unwrap();
        disk.sync_dir().unwrap();
    }

    fn get(disk: &SimDisk, name: &str) -> Vec<u8> {
        let io = disk.open(name).unwrap();
        io.read_vec(0, mem(io.len().unwrap())).unwrap()
    }

    #[test]
    fn the_example_is_applied() {
        let disk = SimDisk::new(1);
        put(&disk, "patch", include_bytes!("../../golden/patch-v1"));
        put(&disk, "file", &[9; 5000]);
        apply(&disk, "patch", "file").unwrap();
        assert_eq!(get(&disk, "file"), [&[9; 4000][..], &[0; 96], &[1, 2, 3]].concat());
    }

    #[test]
    fn a_power_loss_in_a_switch_leaves_the_old_file_or_the_new_one() {
        let (name, old) = (SealedFile::name_of(1), vec![1; 60_000]);
        let new = [&old[..50_000], &[0; 9_000], &[2; 3_000]].concat();
        let switch = |replica: &Replica| -> Result<(), Refusal> {
            let (leader, _) = replica.attach(replica.id(), 1, 5)?;
            replica.stage(leader, 1, 60_000, 0, &old, 0)?;
            replica.stage(leader, 1, 55_000, 50_000, &[], 5_000)?;
            replica.stage(leader, 1, 62_000, 59_000, &new[59_000..], 0)?;
            replica.switch(leader, 1, vec![Placed { file: 1, name: name.clone(), is_kept: false }])
        };
        for calls in 0..1_000 {
            let disk = SimDisk::new(calls);
            put(&disk, &name, &old);
            disk.set_capacity(100_000);
            let replica = Replica::open(ShardId(1), Arc::new(disk.clone())).unwrap();
            disk.crash_after(calls);
            let is_done = switch(&replica).is_ok();
            let disk = disk.crash();
            let contents = Replica::open(ShardId(1), Arc::new(disk.clone())).unwrap().contents();
            assert!(
                get(&disk, &name) == *if contents == 1 { &new } else { &old },
                "after {calls} calls"
            );
            if is_done {
                return assert_eq!(contents, 1);
            }
        }
        panic!("the switch never succeeds");
    }
}

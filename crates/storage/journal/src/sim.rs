//! An in-memory disk that simulates disk failures from a seed. For tests of this crate and of the crates that use it.
//!
//! It models writes that are lost, torn at 512-byte sectors or reordered until they are synced; directory entries lost
//! without a directory sync; any call failing, once or permanently; a full disk; a directory removed while in use;
//! flipped bits; delayed threads; and stalled syncs. It does not model a device that lies about syncs, tearing within a
//! sector, misdirected writes, or reads of files that were removed while open.
//!
//! [`SimDisk::crash`] returns the image that survives a power failure, and [`SimDisk::kill`] the image that survives a
//! process crash, each as a new disk.

mod append;
mod damage;
mod fault;
mod kill;
mod reads;
mod turn;

pub use append::append_next;
pub use fault::{Call, Fault};
pub use reads::Reads;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thetis_types::clock::{Entropy, SeededEntropy};
use thetis_types::resize_zeroed;
use thetis_types::sync::Mutex;

use crate::disk::{Disk, File, IoChoice, IoPath, Mapping, Promise};
use crate::format::mem;
use turn::Stall;

const SECTOR: usize = 512;

/// A disk in memory. Clones are the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Sim>);

struct Sim {
    state: Mutex<State>,
    locked: Arc<AtomicBool>,
    stall: Stall,
}

struct State {
    random: SeededEntropy,
    /// Names to inode numbers: as the running system sees them, and as they are on the medium.
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    capacity: u64,
    size: Option<u64>,
    fault: Option<Fault>,
    /// Number of calls that the fault has failed.
    failures: u64,
    reads: Reads,
    /// Mapped files: inode number, mapping, and how many written bytes `absorb` has copied.
    mapped: Vec<(u64, Arc<Mapping>, usize)>,
    may_map: bool,
    /// Number of mutating calls left until the power fails.
    calls_left: Option<u64>,
    calls: u64,
    dead: bool,
    /// The directory was removed.
    gone: bool,
    shaken: bool,
}

#[derive(Clone, Default)]
struct Inode {
    now: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors of `now` that are not durable.
    dirty: BTreeSet<usize>,
}

struct SimFile {
    sim: Arc<Sim>,
    inode: u64,
}

impl State {
    fn new(seed: u64) -> State {
        State {
            random: SeededEntropy::new(seed),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            inodes: BTreeMap::new(),
            next_inode: 1,
            capacity: u64::MAX,
            size: None,
            fault: None,
            failures: 0,
            reads: Reads::default(),
            mapped: Vec::new(),
            may_map: true,
            calls_left: None,
            calls: 0,
            dead: false,
            gone: false,
            shaken: false,
        }
    }

    fn next(&self) -> u64 {
        self.random.next_u64()
    }

    /// The state after a process crash or a power failure, with all faults cleared.
    fn successor(
        &self,
        names: BTreeMap<String, u64>,
        durable_names: BTreeMap<String, u64>,
        inodes: BTreeMap<u64, Inode>,
    ) -> State {
        State {
            names,
            durable_names,
            inodes,
            next_inode: self.next_inode,
            capacity: self.capacity,
            size: self.size,
            may_map: self.may_map,
            shaken: self.shaken,
            ..State::new(self.next())
        }
    }

    fn coin(&self) -> bool {
        self.next() & 1 == 1
    }

    /// Counts a mutating call. Returns `Err` if the power is already off, and `Ok(true)` if the power fails during this
    /// call.
    fn tick(&mut self) -> io::Result<bool> {
        if self.dead {
            return Err(power_failure());
        }
        self.calls += 1;
        match &mut self.calls_left {
            Some(0) => {
                self.dead = true;
                Ok(true)
            }
            Some(left) => {
                *left -= 1;
                Ok(false)
            }
            None => Ok(false),
        }
    }

    /// Counts a mutating call that has no effect if the power fails during it.
    fn tick_before_effect(&mut self) -> io::Result<()> {
        if self.tick()? { Err(power_failure()) } else { Ok(()) }
    }

    fn there(&self) -> io::Result<()> {
        if self.gone { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
    }

    fn strike(&mut self, call: Call) -> io::Result<()> {
        let Some(fault) = self.fault.as_mut().filter(|fault| fault.call == call) else {
            return Ok(());
        };
        if fault.after > 0 {
            fault.after -= 1;
            return Ok(());
        }
        if !fault.sticky {
            self.fault = None;
        }
        self.failures += 1;
        Err(io::Error::other("injected device failure"))
    }

    /// Copies the bytes written through mappings into the files. They become visible, but not durable.
    fn absorb(&mut self) {
        let State { mapped, inodes, .. } = self;
        mapped.retain_mut(|(number, mapping, seen)| {
            let Some(inode) = inodes.get_mut(number) else { return false };
            let alone = Arc::strong_count(mapping) == 1;
            let bytes = mapping.written_from(*seen);
            // This panics if the journal truncated below written bytes, which would be a SIGBUS on a real system.
            inode.now[*seen..*seen + bytes.len()].copy_from_slice(bytes);
            inode.dirty.extend(*seen / SECTOR..(*seen + bytes.len()).div_ceil(SECTOR));
            *seen += bytes.len();
            !alone
        });
    }

    fn used(&self) -> u64 {
        self.inodes.values().map(|inode| inode.now.len() as u64).sum()
    }

    fn resize(&mut self, inode: u64, bytes: u64) -> io::Result<()> {
        let used = self.used();
        let capacity = self.capacity;
        let inode = self.inode(inode)?;
        let grown = bytes.saturating_sub(inode.now.len() as u64);
        if grown > capacity.saturating_sub(used) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let before = inode.now.len();
        resize_zeroed(&mut inode.now, mem(bytes));
        inode.dirty.retain(|sector| sector * SECTOR < mem(bytes));
        if before < mem(bytes) {
            // The medium may still hold the bytes from before an earlier truncation.
            inode.dirty.extend(before / SECTOR..mem(bytes).div_ceil(SECTOR));
        }
        Ok(())
    }

    fn inode(&mut self, number: u64) -> io::Result<&mut Inode> {
        self.inodes.get_mut(&number).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn power_failure() -> io::Error {
    io::Error::other("the power failed")
}

impl Inode {
    fn sync(&mut self) {
        let len = self.now.len();
        resize_zeroed(&mut self.durable, len);
        for sector in std::mem::take(&mut self.dirty) {
            self.keep(sector);
        }
    }

    /// Makes one sector durable.
    fn keep(&mut self, sector: usize) {
        let start = sector * SECTOR;
        let end = (start + SECTOR).min(self.now.len());
        if start >= end {
            return;
        }
        if self.durable.len() < end {
            resize_zeroed(&mut self.durable, end);
        }
        self.durable[start..end].copy_from_slice(&self.now[start..end]);
    }
}

impl SimDisk {
    /// An empty disk.
    #[must_use]
    pub fn new(seed: u64) -> SimDisk {
        SimDisk::from(State::new(seed))
    }

    fn from(state: State) -> SimDisk {
        SimDisk(Arc::new(Sim {
            state: Mutex::new(state),
            locked: Arc::default(),
            stall: Stall::default(),
        }))
    }

    /// Cuts the power during the mutating call that follows `calls` more of them. From then on every such call fails.
    pub fn crash_after(&self, calls: u64) {
        self.0.state.lock().calls_left = Some(calls);
    }

    /// Whether the power was cut.
    #[must_use]
    pub fn crashed(&self) -> bool {
        self.0.state.lock().dead
    }

    /// Calls so far that changed something.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.0.state.lock().calls
    }

    /// Sets the next fault, or none.
    pub fn fail(&self, fault: Option<Fault>) {
        self.0.state.lock().fault = fault;
    }

    /// How many calls have failed because of a fault that was set.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.0.state.lock().failures
    }

    /// Limits the bytes of all files together, as if another program had taken the rest of the disk.
    pub fn set_capacity(&self, bytes: u64) {
        let mut state = self.0.state.lock();
        (state.capacity, state.size) = (bytes, None);
    }

    /// Makes this a disk of `bytes` that holds nothing else.
    pub fn set_size(&self, bytes: u64) {
        let mut state = self.0.state.lock();
        (state.capacity, state.size) = (bytes, Some(bytes));
    }

    /// Sets whether files that are created from now on may be mapped. The default is true.
    pub fn set_may_map(&self, may_map: bool) {
        self.0.state.lock().may_map = may_map;
    }

    /// Whether threads are delayed at random before and after their calls, to produce interleavings that an idle
    /// machine would not. Crash images inherit the setting.
    pub fn shake(&self, shaken: bool) {
        self.0.state.lock().shaken = shaken;
    }

    /// While `stalled`, every call that makes bytes durable blocks, as on an overloaded device.
    pub fn stall(&self, stalled: bool) {
        self.0.stall.set(stalled);
    }

    /// Removes the directory while it is in use. All names disappear and none can be created, but open files keep
    /// working.
    pub fn remove_directory(&self) {
        let mut state = self.0.state.lock();
        state.names.clear();
        state.gone = true;
    }

    /// Bytes of all files together.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.0.state.lock().used()
    }

    /// The disk after a power failure now. Each unsynced sector, length and name survives or not at random.
    #[must_use]
    pub fn crash(&self) -> SimDisk {
        let mut guard = self.0.state.lock();
        let state = &mut *guard;
        state.absorb();
        let mut names = state.durable_names.clone();
        let changed: BTreeSet<String> =
            state.names.keys().chain(state.durable_names.keys()).cloned().collect();
        for name in changed {
            let (now, durable) = (state.names.get(&name), state.durable_names.get(&name));
            if now == durable {
                continue;
            }
            let now = now.copied();
            if state.coin() {
                match now {
                    Some(number) => names.insert(name, number),
                    None => names.remove(&name),
                };
            }
        }
        let mut inodes = BTreeMap::new();
        for number in names.values() {
            let mut inode = state.inodes.get(number).cloned().unwrap_or_default();
            let longer = inode.now.len() != inode.durable.len();
            if longer && state.coin() {
                let len = inode.now.len();
                resize_zeroed(&mut inode.durable, len);
            }
            // A whole write may be lost or kept, or any of its sectors.
            let (none, all) = (state.next().is_multiple_of(4), state.next().is_multiple_of(4));
            for sector in std::mem::take(&mut inode.dirty) {
                let inside = sector * SECTOR < inode.durable.len();
                if inside && !none && (all || state.coin()) {
                    let len = inode.durable.len();
                    inode.keep(sector);
                    inode.durable.truncate(len);
                }
            }
            inode.now = inode.durable.clone();
            inodes.insert(*number, inode);
        }
        SimDisk::from(state.successor(names.clone(), names, inodes))
    }
}

impl Disk for SimDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.0.call();
        state.there()?;
        Ok(state.names.keys().cloned().collect())
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        let mut state = self.0.call();
        state.tick_before_effect()?;
        state.there()?;
        state.strike(Call::Create)?;
        if bytes > state.capacity.saturating_sub(state.used()) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let number = state.next_inode;
        state.next_inode += 1;
        let now = vec![0; mem(bytes)];
        state.inodes.insert(number, Inode { now, ..Inode::default() });
        state.names.insert(name.to_owned(), number);
        Ok(Arc::new(SimFile { sim: Arc::clone(&self.0), inode: number }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let mut state = self.0.call();
        state.strike(Call::Open)?;
        let inode = *state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(SimFile { sim: Arc::clone(&self.0), inode }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.0.call();
        let cut = state.tick()?;
        state.strike(Call::Remove)?;
        let number = state.names.remove(name).ok_or(io::ErrorKind::NotFound)?;
        if !state.durable_names.values().any(|durable| *durable == number) {
            state.inodes.remove(&number);
        }
        if cut { Err(power_failure()) } else { Ok(()) }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.0.call();
        let cut = state.tick()?;
        state.strike(Call::Rename)?;
        let number = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.names.insert(to.to_owned(), number);
        if cut { Err(power_failure()) } else { Ok(()) }
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.0.call();
        state.tick_before_effect()?;
        state.there()?;
        state.strike(Call::SyncDir)?;
        state.durable_names = state.names.clone();
        let live: BTreeSet<u64> = state.names.values().copied().collect();
        state.inodes.retain(|number, _| live.contains(number));
        Ok(())
    }

    fn lock(&self) -> io::Result<Box<dyn Any + Send + Sync>> {
        struct Guard(Arc<AtomicBool>);
        impl Drop for Guard {
            fn drop(&mut self) {
                self.0.store(false, Ordering::Release);
            }
        }
        if self.0.locked.swap(true, Ordering::AcqRel) {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        Ok(Box::new(Guard(Arc::clone(&self.0.locked))))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let state = self.0.call();
        Ok(state.capacity.saturating_sub(state.used()))
    }

    fn total_bytes(&self) -> Option<u64> {
        self.0.state.lock().size
    }

    fn choose_io(&self, choice: IoChoice) -> io::Result<IoPath> {
        Ok(IoPath { direct: choice != IoChoice::Buffered, why: "simulated".to_owned() })
    }

    fn random(&self) -> u64 {
        self.0.state.lock().next()
    }
}

impl File for SimFile {
    fn write_at(&self, parts: &[IoSlice<'_>], at: u64, promise: Promise) -> io::Result<()> {
        if promise == Promise::Durable {
            self.sim.stall.pass();
        }
        let mut state = self.sim.call();
        state.absorb();
        let cut = state.tick()?;
        state.strike(Call::Write)?;
        let total: usize = parts.iter().map(|part| part.len()).sum();
        let end = at + total as u64;
        if (state.inode(self.inode)?.now.len() as u64) < end {
            state.resize(self.inode, end)?;
        }
        let inode = state.inode(self.inode)?;
        let mut place = mem(at);
        for part in parts {
            inode.now[place..place + part.len()].copy_from_slice(part);
            place += part.len();
        }
        let sectors = mem(at) / SECTOR..mem(end).div_ceil(SECTOR);
        inode.dirty.extend(sectors.clone());
        if cut {
            return Err(power_failure());
        }
        if promise == Promise::Durable {
            for sector in sectors {
                inode.keep(sector);
                inode.dirty.remove(&sector);
            }
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.sim.stall.pass();
        let mut state = self.sim.call();
        state.absorb();
        state.tick_before_effect()?;
        if let Err(error) = state.strike(Call::Sync) {
            // As in real kernels, the pages are marked clean although they never reached the medium.
            let inode = state.inode(self.inode)?;
            inode.dirty.clear();
            return Err(error);
        }
        state.inode(self.inode)?.sync();
        Ok(())
    }

    fn map(&self) -> io::Result<Option<Arc<Mapping>>> {
        let mut state = self.sim.call();
        if !state.may_map {
            return Ok(None);
        }
        let mapping = Arc::new(Mapping::playing(&state.inode(self.inode)?.now));
        // The header block is in the file already.
        let seen = mem(crate::format::BLOCK);
        state.mapped.push((self.inode, Arc::clone(&mapping), seen));
        Ok(Some(mapping))
    }

    fn sync_mapped(&self, _mapping: &Mapping, range: Range<u64>) -> io::Result<()> {
        self.sim.stall.pass();
        let mut state = self.sim.call();
        state.absorb();
        state.tick_before_effect()?;
        let failed = state.strike(Call::Sync);
        let inode = state.inode(self.inode)?;
        for sector in mem(range.start) / SECTOR..mem(range.end).div_ceil(SECTOR) {
            if inode.dirty.remove(&sector) && failed.is_ok() {
                inode.keep(sector);
            }
        }
        failed
    }

    /// Simulates a page cache that holds every second block.
    fn read_cached(&self, into: &mut [u8], at: u64) -> bool {
        (at / crate::format::BLOCK).is_multiple_of(2) && self.read(into, at).is_ok()
    }

    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<()> {
        self.read(into, at)?.reads.add(at, into.len());
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.sim.call().inode(self.inode)?.now.len() as u64)
    }

    /// The file keeps its length, so the disk grows instead.
    fn punch(&self, range: std::ops::Range<u64>) -> io::Result<()> {
        let bytes = range.end - range.start;
        self.write_at(&[io::IoSlice::new(&vec![0; mem(bytes)])], range.start, Promise::Handed)?;
        let mut state = self.sim.call();
        state.capacity = state.capacity.saturating_add(bytes);
        Ok(())
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.sim.call();
        state.absorb();
        let cut = state.tick()?;
        state.strike(Call::Truncate)?;
        state.resize(self.inode, bytes)?;
        if cut { Err(power_failure()) } else { Ok(()) }
    }
}

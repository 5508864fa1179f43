//! A block device with a volatile write cache: what is written is on the medium only after a flush, and a
//! loss of power takes any part of the rest. Requests can be made to fail as those of a broken device.
//!
//! It needs no kernel module: it is one file, served over `/dev/fuse` by a thread of this process, that a loop
//! device stands on. Only what the kernel asks of such a file is answered.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::seed::Dice;

/// What a device writes whole or not at all.
const SECTOR: usize = 512;
const SECTOR_BYTES: u64 = SECTOR as u64;
/// Bytes of one write at most, and pages of it: what the kernel allows.
const WRITE_BYTES_MAX: u32 = 1 << 20;
const WRITE_PAGES_MAX: u16 = 256;
/// Room for the largest write and what stands before it.
const REQUEST_BYTES_MAX: usize = (1 << 20) + 4096;
/// The protocol's version that we speak: 7.31 knows all that is used here.
const VERSION: (u32, u32) = (7, 31);
const ERROR_IO: i32 = 5;
/// How soon a flush sees that it may go on.
const STALL_PAUSE: Duration = Duration::from_millis(5);
const ERROR_UNKNOWN_REQUEST: i32 = 38;

/// What may be asked of a device.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Request {
    /// Reading sectors.
    Read,
    /// Writing sectors into the cache.
    Write,
    /// Making everything written before durable.
    Flush,
}

/// The state of the device, shared with the thread that serves it.
#[derive(Clone, Debug)]
pub struct Device(Arc<Mutex<State>>);

/// A device that ends no flush.
#[derive(Debug)]
pub struct Stall(Device);

impl Drop for Stall {
    fn drop(&mut self) {
        self.0.state().stalled = false;
    }
}

#[derive(Debug)]
struct State {
    medium: File,
    bytes: u64,
    /// Sectors written and not flushed.
    cache: BTreeMap<u64, [u8; SECTOR]>,
    has_cache: bool,
    powered: bool,
    /// Flushes are not answered, nor anything that comes behind one.
    stalled: bool,
    flush_delay: Duration,
    /// Flushes that were stalled or delayed.
    late_flushes: u64,
    /// Requests that still go well before one fails, and whether all fail from there on.
    faults: BTreeMap<Request, (u64, bool)>,
    /// Requests that failed because they were to.
    failures: u64,
}

impl Device {
    /// A device of so many bytes on `medium`, as the file `path`, which must be there.
    ///
    /// # Errors
    /// When this process may not mount, or the kernel has no FUSE.
    pub fn serve(medium: File, bytes: u64, has_cache: bool, path: &Path) -> io::Result<Device> {
        medium.set_len(bytes)?;
        let state = State {
            medium,
            bytes,
            cache: BTreeMap::new(),
            has_cache,
            powered: true,
            stalled: false,
            flush_delay: Duration::ZERO,
            late_flushes: 0,
            faults: BTreeMap::new(),
            failures: 0,
        };
        let device = Device(Arc::new(Mutex::new(state)));
        let channel = File::options().read(true).write(true).open("/dev/fuse")?;
        // `mount` finds the channel as its standard input; the root of the file system is a plain file.
        let options = "fd=0,rootmode=100600,user_id=0,group_id=0";
        let mut mount = Command::new("mount");
        mount.args(["-i", "-t", "fuse", "-o", options, "volatile"]).arg(path);
        let done = mount.stdin(channel.try_clone()?).output()?;
        if !done.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&done.stderr).into_owned()));
        }
        let served = device.clone();
        std::thread::spawn(move || served.answer_all(channel));
        Ok(device)
    }

    /// Power is lost: from now on every request fails.
    pub fn cut(&self) {
        self.state().powered = false;
    }

    /// Power is back. Each sector that was not flushed is on the medium or not, as `dice` fall.
    ///
    /// # Panics
    /// When the medium itself fails.
    pub fn power(&self, dice: &mut Dice) {
        let mut state = self.state();
        state.cache.retain(|_, _| dice.between(0, 2) == 0);
        state.drain().expect("the medium takes writes");
        state.faults.clear();
        state.powered = true;
    }

    /// From now on no flush ends, until what is returned is dropped. That MUST come before the server ends: nobody can
    /// unmount a disk that does not answer.
    #[must_use]
    pub fn stall(&self) -> Stall {
        self.state().stalled = true;
        Stall(self.clone())
    }

    /// From now on each flush takes so long.
    pub fn delay_flushes(&self, delay: Duration) {
        self.state().flush_delay = delay;
    }

    /// How many flushes were stalled or delayed since the device was made.
    #[must_use]
    pub fn late_flushes(&self) -> u64 {
        self.state().late_flushes
    }

    /// After `count` more requests of this kind one fails; with `sticky`, all that follow fail, too.
    pub fn fail_after(&self, request: Request, count: u64, sticky: bool) {
        self.state().faults.insert(request, (count, sticky));
    }

    /// How many requests have failed because they were to, since the device was made.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.state().failures
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }

    /// Serves until the file is unmounted.
    fn answer_all(&self, mut channel: File) {
        let mut request = vec![0; REQUEST_BYTES_MAX];
        while let Ok(length) = channel.read(&mut request) {
            let request = &request[..length];
            if opcode::of(request) == opcode::FSYNC {
                self.hold_flush();
            }
            let answer = match opcode::of(request) {
                // Nobody waits for an answer to these.
                opcode::FORGET | opcode::BATCH_FORGET | opcode::INTERRUPT => continue,
                _ => self.answer(request),
            };
            let (error, body) = match answer {
                Ok(body) => (0, body),
                Err(error) => (-error, Vec::new()),
            };
            let length = u32::try_from(16 + body.len()).expect("an answer is small");
            let mut framed = length.to_le_bytes().to_vec();
            framed.extend_from_slice(&error.to_le_bytes());
            framed.extend_from_slice(&request[8..16]);
            framed.extend_from_slice(&body);
            // A request that was given up is not answered; the kernel says so and goes on.
            let _ignored = channel.write_all(&framed);
        }
    }

    fn hold_flush(&self) {
        let mut state = self.state();
        let delay = state.flush_delay;
        state.late_flushes += u64::from(state.stalled || !delay.is_zero());
        drop(state);
        std::thread::sleep(delay);
        while self.state().stalled {
            std::thread::sleep(STALL_PAUSE);
        }
    }

    fn answer(&self, request: &[u8]) -> Result<Vec<u8>, i32> {
        let body = &request[40..];
        let (at, bytes) = (u64_at(body, 8), u64::from(u32_at(body, 16)));
        let mut state = self.state();
        match opcode::of(request) {
            opcode::INIT => Ok(greeting()),
            opcode::GETATTR | opcode::SETATTR => Ok(attributes(state.bytes)),
            // No handle; the loop device has a cache of its own, so nothing is to be kept below it.
            opcode::OPEN => Ok([&[0; 8][..], &1_u32.to_le_bytes(), &[0; 4]].concat()),
            opcode::RELEASE | opcode::FLUSH_HANDLE | opcode::DESTROY => Ok(Vec::new()),
            opcode::READ => state.read(at, bytes),
            opcode::WRITE => {
                state.write(at, &body[40..])?;
                Ok([&body[16..20], &[0; 4]].concat())
            }
            opcode::FSYNC => {
                state.gate(Request::Flush)?;
                state.drain().map_err(|_| ERROR_IO)?;
                Ok(Vec::new())
            }
            _ => Err(ERROR_UNKNOWN_REQUEST),
        }
    }
}

impl State {
    /// Whether a request of this kind goes well now.
    fn gate(&mut self, request: Request) -> Result<(), i32> {
        if !self.powered {
            return Err(ERROR_IO);
        }
        match self.faults.get_mut(&request) {
            None => return Ok(()),
            Some((left @ 1.., _)) => {
                *left -= 1;
                return Ok(());
            }
            Some((0, true)) => {}
            Some((0, false)) => drop(self.faults.remove(&request)),
        }
        self.failures += 1;
        Err(ERROR_IO)
    }

    fn read(&mut self, at: u64, bytes: u64) -> Result<Vec<u8>, i32> {
        self.gate(Request::Read)?;
        let (first, end) = (at / SECTOR_BYTES, self.bytes.min(at + bytes).div_ceil(SECTOR_BYTES));
        let length = end.saturating_sub(first) * SECTOR_BYTES;
        let mut found = vec![0; usize::try_from(length).expect("a read is small")];
        self.medium.read_exact_at(&mut found, first * SECTOR_BYTES).map_err(|_| ERROR_IO)?;
        for (sector, content) in self.cache.range(first..end) {
            let to = usize::try_from((sector - first) * SECTOR_BYTES).expect("a read is small");
            found[to..to + content.len()].copy_from_slice(content);
        }
        // Whoever looks what kind of file system this is reads less than sectors.
        found.drain(..usize::try_from(at % SECTOR_BYTES).expect("a sector is small"));
        found.truncate(usize::try_from(bytes).expect("a read is small"));
        Ok(found)
    }

    fn write(&mut self, at: u64, bytes: &[u8]) -> Result<(), i32> {
        self.gate(Request::Write)?;
        if !self.has_cache {
            return self.medium.write_all_at(bytes, at).map_err(|_| ERROR_IO);
        }
        assert_eq!(at % SECTOR_BYTES, 0, "a loop device writes whole sectors");
        for (sector, content) in (at / SECTOR_BYTES..).zip(bytes.chunks(SECTOR)) {
            let content = content.try_into().expect("a loop device writes whole sectors");
            self.cache.insert(sector, content);
        }
        Ok(())
    }

    /// Puts everything in the cache on the medium, neighbours in one write.
    fn drain(&mut self) -> io::Result<()> {
        let (mut first, mut run) = (0, Vec::new());
        for (sector, content) in std::mem::take(&mut self.cache) {
            if sector * SECTOR_BYTES != first + run.len() as u64 {
                self.medium.write_all_at(&run, first)?;
                (first, run) = (sector * SECTOR_BYTES, Vec::new());
            }
            run.extend_from_slice(&content);
        }
        self.medium.write_all_at(&run, first)
    }
}

/// What the kernel asks, by number.
mod opcode {
    pub(super) const FORGET: u32 = 2;
    pub(super) const GETATTR: u32 = 3;
    pub(super) const SETATTR: u32 = 4;
    pub(super) const OPEN: u32 = 14;
    pub(super) const READ: u32 = 15;
    pub(super) const WRITE: u32 = 16;
    pub(super) const RELEASE: u32 = 18;
    pub(super) const FSYNC: u32 = 20;
    /// A handle is closed; nothing has to become durable.
    pub(super) const FLUSH_HANDLE: u32 = 25;
    pub(super) const INIT: u32 = 26;
    pub(super) const INTERRUPT: u32 = 36;
    pub(super) const DESTROY: u32 = 38;
    pub(super) const BATCH_FORGET: u32 = 42;

    pub(super) fn of(request: &[u8]) -> u32 {
        super::u32_at(request, 4)
    }
}

/// The answer to the first request: version, sizes, and that writes may be large.
fn greeting() -> Vec<u8> {
    const LARGE_WRITES: u32 = 1 << 5;
    const PAGES_MAX: u32 = 1 << 22;
    let mut body = Vec::new();
    for word in [VERSION.0, VERSION.1, WRITE_BYTES_MAX, LARGE_WRITES | PAGES_MAX] {
        body.extend_from_slice(&word.to_le_bytes());
    }
    // Requests in the background: as the kernel likes.
    body.extend_from_slice(&[0; 4]);
    body.extend_from_slice(&WRITE_BYTES_MAX.to_le_bytes());
    body.extend_from_slice(&1_u32.to_le_bytes());
    body.extend_from_slice(&WRITE_PAGES_MAX.to_le_bytes());
    body.resize(64, 0);
    body
}

/// A plain file of root's with so many bytes.
fn attributes(bytes: u64) -> Vec<u8> {
    const PLAIN_FILE: u32 = 0o100_600;
    let mut body = vec![0; 16];
    for number in [1, bytes, bytes / SECTOR_BYTES] {
        body.extend_from_slice(&number.to_le_bytes());
    }
    // Three times, and their parts of a second.
    body.resize(body.len() + 36, 0);
    for word in [PLAIN_FILE, 1, 0, 0, 0, 4096, 0] {
        body.extend_from_slice(&word.to_le_bytes());
    }
    body
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let word = bytes.get(at..at + 4).map_or([0; 4], |word| word.try_into().expect("four bytes"));
    u32::from_le_bytes(word)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

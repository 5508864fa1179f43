//! Finds the undamaged bytes of a file among its replicas. The caller's checksum decides what is undamaged; where no
//! replica passes alone, their blocks are combined.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use thetis_types::resize_zeroed;

use crate::disk::{Disk, File, Source};
use crate::format::{BLOCK, all_zero, mem};

/// Minimum bytes requested from a replica at once.
const READ_AHEAD_BYTES: u64 = 1 << 20;
/// The smallest unit that a device writes or loses.
pub(crate) const SECTOR: u64 = 512;
/// Maximum combinations of blocks that are tried in one attempt. Each has a chance of 2^-32 to pass a checksum wrongly.
const COMBINATIONS_MAX: usize = 256;

/// A local file as a [`Source`]. Blocks that the device cannot read are zeros.
pub struct LocalSource(Option<Arc<dyn File>>);

impl LocalSource {
    /// The file `name`; an empty one if it cannot be opened.
    #[must_use]
    pub fn open(disk: &dyn Disk, name: &str) -> LocalSource {
        LocalSource(disk.open(name).ok())
    }

    /// An open file.
    #[must_use]
    pub fn new(file: Arc<dyn File>) -> LocalSource {
        LocalSource(Some(file))
    }
}

impl Source for LocalSource {
    fn read(&mut self, at: u64, bytes: u64) -> io::Result<Vec<u8>> {
        let Some(file) = &self.0 else { return Ok(Vec::new()) };
        let bytes = bytes.min(file.len()?.saturating_sub(at));
        let mut found = vec![0; mem(bytes)];
        if bytes > 0 && file.read_at(&mut found, at).is_err() {
            for part in parts(at, bytes, BLOCK) {
                let from = at + part.start as u64;
                if file.read_at(&mut found[part.clone()], from).is_err() {
                    found[part].fill(0);
                }
            }
        }
        Ok(found)
    }
}

/// Splits `bytes` bytes from byte `at` of a file at the multiples of `unit`. The ranges count from `at`.
pub(crate) fn parts(at: u64, bytes: u64, unit: u64) -> impl Iterator<Item = Range<usize>> {
    let end = at + bytes;
    (at / unit..end.div_ceil(unit))
        .map(move |n| mem((n * unit).max(at) - at)..mem(((n + 1) * unit).min(end) - at))
}

/// One replica, and what was last read of it.
struct Cached {
    source: Box<dyn Source>,
    asked: Range<u64>,
    bytes: Vec<u8>,
    has_failed: bool,
}

impl Cached {
    /// Fewer than `bytes` where the file ends or cannot be read.
    fn get(&mut self, at: u64, bytes: u64) -> &[u8] {
        if at < self.asked.start || at + bytes > self.asked.end {
            let wanted = bytes.max(READ_AHEAD_BYTES);
            self.asked = at..at + wanted;
            self.bytes.clear();
            if !self.has_failed {
                match self.source.read(at, wanted) {
                    Ok(bytes) => self.bytes = bytes,
                    Err(_) => self.has_failed = true,
                }
            }
        }
        let rest = self.bytes.get(mem(at - self.asked.start)..).unwrap_or_default();
        &rest[..rest.len().min(mem(bytes))]
    }
}

/// The replicas of one file, the local one first. Each is read only if the earlier ones are not enough.
pub(crate) struct Sources {
    all: Vec<Cached>,
    /// How many of the replicas may be used, counted from the first.
    pub(crate) usable: usize,
}

impl Sources {
    pub(crate) fn new(local: LocalSource, others: Vec<Box<dyn Source>>) -> Sources {
        let all = std::iter::once(Box::new(local) as Box<dyn Source>).chain(others);
        let cached = |source| Cached { source, asked: 0..0, bytes: Vec::new(), has_failed: false };
        let all: Vec<Cached> = all.map(cached).collect();
        Sources { usable: all.len(), all }
    }

    /// Whether a replica on another node was needed and could not be read.
    pub(crate) fn has_unasked(&self) -> bool {
        self.all[1..].iter().any(|it| it.has_failed)
    }

    /// The local file's bytes in this range.
    pub(crate) fn local(&mut self, at: u64, bytes: u64) -> &[u8] {
        self.all[0].get(at, bytes)
    }

    /// Each usable replica's bytes in this range.
    pub(crate) fn each(&mut self, at: u64, bytes: u64) -> impl Iterator<Item = &[u8]> {
        self.all.iter_mut().take(self.usable).map(move |it| it.get(at, bytes))
    }

    /// The `bytes` bytes from `at` for which `is_sound` holds.
    pub(crate) fn find(
        &mut self,
        at: u64,
        bytes: u64,
        is_sound: impl Fn(&[u8]) -> bool,
    ) -> Option<Vec<u8>> {
        let mut versions = Vec::new();
        for version in self.each(at, bytes) {
            let mut version = version.to_vec();
            resize_zeroed(&mut version, mem(bytes));
            if is_sound(&version) {
                return Some(version);
            }
            if !all_zero(&version) {
                versions.push(version);
            }
        }
        if let [a, b, c, ..] = &versions[..] {
            let bits = a.iter().zip(b).zip(c);
            let majority: Vec<u8> = bits.map(|((a, b), c)| (a & b) | (a & c) | (b & c)).collect();
            if is_sound(&majority) {
                return Some(majority);
            }
        }
        // Zeros are tried last: they are what a file has where it was cut short or could not be read.
        [(BLOCK, false), (SECTOR, false), (BLOCK, true), (SECTOR, true)].into_iter().find_map(
            |(unit, tries_zeros)| {
                combine(&versions, parts(at, bytes, unit), tries_zeros, &is_sound)
            },
        )
    }
}

/// Tries every way to take each of `parts` from one of `versions`, unless there are too many.
fn combine(
    versions: &[Vec<u8>],
    parts: impl Iterator<Item = Range<usize>>,
    tries_zeros: bool,
    is_sound: impl Fn(&[u8]) -> bool,
) -> Option<Vec<u8>> {
    let mut combined = versions.first()?.clone();
    let mut contested = Vec::new();
    let mut combinations = 1;
    for part in parts {
        let mut choices: Vec<&[u8]> = Vec::new();
        for choice in versions.iter().map(|version| &version[part.clone()]) {
            if !choices.contains(&choice) && (tries_zeros || !all_zero(choice)) {
                choices.push(choice);
            }
        }
        match choices[..] {
            [] => {}
            [only] => combined[part].copy_from_slice(only),
            _ => {
                combinations *= choices.len();
                contested.push((part, choices));
            }
        }
        if combinations > COMBINATIONS_MAX {
            return None;
        }
    }
    for mut number in 0..combinations {
        for (part, choices) in &contested {
            combined[part.clone()].copy_from_slice(choices[number % choices.len()]);
            number /= choices.len();
        }
        if is_sound(&combined) {
            return Some(combined);
        }
    }
    None
}

//! A file of a shard's leader: each write goes to the local file and to the replicas; reads are local.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use thetis_journal::disk::{File, Promise, ReadBuffer};

use crate::replicator::{Replicator, plain};
use crate::split_write::{copied_pieces, shared_pieces};
use crate::wire::{Change, Data};

pub(crate) struct ReplicatedFile {
    pub(crate) replicator: Arc<Replicator>,
    pub(crate) number: u64,
    pub(crate) local: Arc<dyn File>,
}

impl ReplicatedFile {
    /// Writes to the local file and to the replicas. `changes` is the same write in the form that is sent to the replicas.
    fn write(
        &self,
        parts: &[IoSlice<'_>],
        at: u64,
        promise: Promise,
        changes: Vec<(Change, Data)>,
    ) -> io::Result<()> {
        let (replicator, file) = (&self.replicator, self.number);
        let bytes: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let touched = at..at + bytes;
        let act = || {
            self.local.write_at(parts, at, promise)?;
            replicator.inventory.watch.wrote(file, parts, at);
            Ok(())
        };
        if promise == Promise::Durable {
            return replicator.at_once(file, touched, changes, act);
        }
        let ((), number) = replicator.first_here(Some((file, touched)), act, |()| changes)?;
        replicator.wait(number)
    }
}

impl File for ReplicatedFile {
    fn write_at(&self, parts: &[IoSlice<'_>], at: u64, promise: Promise) -> io::Result<()> {
        self.write(parts, at, promise, copied_pieces(self.number, parts, at, promise))
    }

    fn write_shared(&self, parts: &[Bytes], at: u64, promise: Promise) -> io::Result<()> {
        let slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
        self.write(&slices, at, promise, shared_pieces(self.number, parts, at, promise))
    }

    fn sync(&self) -> io::Result<()> {
        let change = plain(Change::Sync { file: self.number });
        self.replicator.at_once(self.number, 0..0, change, || self.local.sync())
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        let file = self.number;
        let name = self.replicator.names.lock().name(file).map(str::to_owned);
        if let Some(name) = name.filter(|name| self.replicator.inventory.get(name).is_some()) {
            // Resign, or recovery would seal the file again on every replica, without the data that was lost here.
            return Err(self
                .replicator
                .resign(&name, "it lost its footer while the journal opened"));
        }
        self.replicator.inventory.watch.end(file);
        // The truncated range may reappear as zeros, so it counts as touched.
        let touched = Some((file, bytes..u64::MAX));
        let change = Change::Truncate { file, bytes };
        let act = || self.local.truncate(bytes);
        let ((), number) = self.replicator.first_here(touched, act, |()| plain(change))?;
        self.replicator.wait(number)
    }

    fn will_read(&self, range: Range<u64>) {
        self.local.will_read(range);
    }

    fn forget(&self, range: Range<u64>) {
        self.local.forget(range);
    }

    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<()> {
        self.local.read_at(into, at)
    }

    fn read_vec(&self, at: u64, bytes: usize) -> io::Result<Vec<u8>> {
        self.local.read_vec(at, bytes)
    }

    fn read_bytes(&self, at: u64, bytes: usize) -> io::Result<Bytes> {
        self.local.read_bytes(at, bytes)
    }

    fn read_cached(&self, into: &mut [u8], at: u64) -> bool {
        self.local.read_cached(into, at)
    }

    fn read_cold(&self, ranges: &[Range<u64>], into: &mut ReadBuffer) -> Option<Vec<usize>> {
        self.local.read_cold(ranges, into)
    }

    fn len(&self) -> io::Result<u64> {
        self.local.len()
    }
}

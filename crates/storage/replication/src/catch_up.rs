//! Catches up a replica that is new, was restarted or lags far behind. The leader *stages* the missing files: it copies
//! them to the replica under temporary names. It does so in rounds, while it continues to write. When little is left,
//! the leader starts to queue changes for the replica, stages the rest, and tells the replica to switch to the staged
//! files. In the first round, the replica fetches some of the sealed files from another follower.
//!
//! SUBTLE: a replica switches to the contents as of one change, `last`:
//!
//! 1. The changes after `last` are queued for the replica.
//! 2. The changes up to `last` complete on the local disk.
//! 3. The ranges that they touched are staged.
//!
//! The staged data may include parts of later changes. Those changes are sent again, which is harmless.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_journal::disk::{File, Promise};
use thetis_journal::{Depth, Integrity, Pace, SealedFile, seal_of};
use thetis_types::{map_of, planted, set_of, thread};

use crate::change_order::{CONTENTS, Link, Ranges, widen};
use crate::fetch::FETCHES_MAX;
use crate::floor::Floor;
use crate::ids::ReplicaId;
use crate::network::Socket;
use crate::repair_file::{repair, repair_spare};
use crate::replica::staging::Reclaimed;
use crate::replicator::{Replicator, live};
use crate::split_write::shared_pieces;
use crate::wire::{self, Change, Data, Fetch, Placed, Request, Sealed};

/// The leader starts to queue changes for the replica when at most this many bytes are left to stage.
const REST_BYTES_MAX: u64 = 4 << 20;
/// If the leader writes fast, the rounds stop getting shorter. The leader then starts to queue changes once the bytes left to
/// stage fit this many times into the replica's queue. While those bytes are staged, about as many new bytes are queued.
const STEADY_RESTS_PER_QUEUE: u64 = 2;
/// Minimum size of a file that is worth fetching from another follower.
const FETCHED_BYTES_MIN: u64 = 512 << 10;
/// Fetches that may fail before the leader stages all other files itself.
const FETCH_FAILURES_MAX: usize = 16;
/// Pause between two pings that ask whether the last fetches have ended.
const FETCH_LOOK_PAUSE: Duration = Duration::from_millis(20);
/// Bytes that may be staged, on top of the configured rate, for each byte that the leader writes in the meantime. With
/// 1, a replica would gain on a fast leader only slowly.
const STAGED_PER_WRITTEN: u64 = 2;
/// Bytes read and sent at once.
const STEP: u64 = 1 << 20;

struct Stager<'a> {
    replicator: &'a Replicator,
    replica: ReplicaId,
    stream: &'a dyn Socket,
    /// Files that the replica has already.
    kept: BTreeSet<u64>,
    /// Bytes that may be staged without a pause, and the leader's `written_bytes` when that allowance was last raised.
    allowance: u64,
    written_bytes: u64,
    pace: Pace,
    /// Files that the replica is fetching from another follower, with their bytes.
    fetching: BTreeMap<u64, u64>,
    /// Files that the replica could not fetch.
    unfetched: Vec<u64>,
}

/// Catches up a replica that has the files `sealed`. Returns the last change that it then has; later changes are
/// queued.
pub(crate) fn bring_up(
    replicator: &Replicator,
    replica: ReplicaId,
    stream: &dyn Socket,
    sealed: Vec<(String, Sealed)>,
    version: u16,
) -> io::Result<u64> {
    let mut stager = Stager {
        replicator,
        replica,
        stream,
        kept: BTreeSet::new(),
        allowance: 0,
        written_bytes: replicator.order.lock().written_bytes,
        pace: Pace::new(&*replicator.local, replicator.limits.copied_bytes_per_second),
        fetching: BTreeMap::new(),
        unfetched: Vec::new(),
    };
    // Fetch only in the first round: later rounds must keep pace with the leader's writes, and a fetch has a fixed
    // rate.
    let mut may_fetch = version >= wire::FETCHES_SINCE;
    let steady_bytes_max = replicator.limits.queue_bytes_max / STEADY_RESTS_PER_QUEUE;
    let sealed = sealed.into_iter().collect();
    let mut lacking = stager.begin(&sealed)?;
    stager.tell_reclaimed(&sealed)?;
    let mut bytes_before = u64::MAX;
    loop {
        let bytes_left = stager.measure(&lacking)?;
        let is_steady = (bytes_before..=steady_bytes_max).contains(&bytes_left);
        if bytes_left <= REST_BYTES_MAX || is_steady {
            break;
        }
        bytes_before = bytes_left;
        for (file, range) in lacking {
            if !(may_fetch && stager.delegate(file)?) {
                stager.copy(file, range)?;
            }
        }
        stager.end_fetches()?;
        may_fetch = false;
        lacking = stager.touched(|_| true)?;
    }
    lacking.iter().try_for_each(|(file, range)| stager.verify(*file, range))?;
    // From now on changes are queued for the replica, so stop throttling.
    stager.allowance = u64::MAX;
    stager.finish(lacking)
}

impl Stager<'_> {
    /// Starts to track changes. Returns the ranges that the replica lacks.
    fn begin(&mut self, sealed: &HashMap<String, Sealed>) -> io::Result<Ranges> {
        // The last leader sealed its newest file. Check for all sealed files: a replica restored from a snapshot lacks that one.
        let is_left_equal = self.replicator.options.equal.contains(&self.replica)
            && self
                .replicator
                .inventory
                .files()
                .iter()
                .all(|file| sealed.contains_key(&file.name()));
        let names = self.replicator.names.lock();
        let mut order = self.replicator.order.lock();
        let is_equal = is_left_equal && order.is_untouched() && !order.has_diverged;
        let link = live(&mut order, self.replica)?;
        link.unfollow();
        link.touched = Some(BTreeMap::new());
        link.away = None;
        link.files_left = names.all().count();
        drop(order);
        let files: Vec<_> = names.all().map(|(file, name)| (file, name.to_owned())).collect();
        drop(names);
        if is_equal {
            self.kept = set_of(files.into_iter().map(|(file, _)| file));
            return Ok(Ranges::new());
        }
        let mut lacking = Ranges::new();
        let mut last_kept = None;
        for (file, name) in files {
            let here = match sealed.get(&name) {
                // A file that was removed meanwhile has no seal.
                Some(_) => {
                    seal_of(&*self.replicator.local, &name).unwrap_or_default().map(Sealed::from)
                }
                None => None,
            };
            // A damaged spare does not replace the sound spare of the same file, whose name sorts just before it.
            let is_better_there = here.is_none()
                && sealed.contains_key(&name)
                && last_kept.is_some()
                && last_kept == SealedFile::sequence_of_spare(&name);
            if is_better_there || (here.is_some() && here.as_ref() == sealed.get(&name)) {
                last_kept = SealedFile::sequence_of(&name);
                self.kept.insert(file);
            } else {
                lacking.insert(file, 0..u64::MAX);
            }
        }
        Ok(lacking)
    }

    /// Tells the replica which of its `sealed` files it may remove early if it lacks room for the staged ones.
    fn tell_reclaimed(&self, sealed: &HashMap<String, Sealed>) -> io::Result<()> {
        let names = self.replicator.names.lock();
        let gone = sealed.keys().filter(|name| names.number(name) == 0);
        let mut files = Vec::from_iter(gone.filter_map(|name| SealedFile::sequence_of(name)));
        drop(names);
        if files.is_empty() {
            return Ok(());
        }
        files.sort_unstable();
        // A file is sealed only after a quorum has its frames.
        let position = self.replicator.inventory.newest().map_or(0, |it| it.end.0);
        // INVARIANT(COLLECT-SAFE): until a quorum has this leader's contents, only the last leader's report is certain.
        let committed = match self.replicator.order.lock().counts(CONTENTS) {
            true => Floor { epoch: self.replicator.epoch, position },
            false => self.replicator.options.floors.quorum,
        };
        let data = postcard::to_vec(&Reclaimed { committed, files }).map_err(io::Error::other)?;
        wire::send(&mut &*self.stream, &Request::Ping, &Data::new(data))
    }

    /// The ranges of the wanted files that changed since the last call.
    fn touched(&mut self, is_wanted: impl Fn(u64) -> bool) -> io::Result<Ranges> {
        let mut order = self.replicator.order.lock();
        let touched = live(&mut order, self.replica)?.touched.as_mut().map(std::mem::take);
        drop(order);
        Ok(self.whole(map_of(touched.into_iter().flatten().filter(|(file, _)| is_wanted(*file)))))
    }

    /// Widens `touched`: if a file that the replica was going to keep has changed after all, it is staged whole.
    fn whole(&mut self, mut touched: Ranges) -> Ranges {
        for (file, range) in &mut touched {
            if self.kept.remove(file) {
                *range = 0..u64::MAX;
            }
        }
        touched
    }

    /// Computes the bytes left to stage, and records them for the status report.
    fn measure(&self, lacking: &Ranges) -> io::Result<u64> {
        let mut bytes_left = 0;
        for (file, range) in lacking {
            let name = self.replicator.names.lock().name(*file).map(str::to_owned);
            let len = name.map_or(0, |name| self.replicator.inventory.length(&name));
            bytes_left += range.end.min(len).saturating_sub(range.start);
        }
        let mut order = self.replicator.order.lock();
        let link = live(&mut order, self.replica)?;
        link.bytes_left = bytes_left;
        link.files_left = lacking.len();
        Ok(bytes_left)
    }

    /// Stages a range of a file from the local disk.
    fn copy(&mut self, file: u64, range: Range<u64>) -> io::Result<()> {
        self.verify(file, &range)?;
        if let Some(io) = self.open(file)? {
            self.stage(file, &*io, range)?;
        }
        live(&mut self.replicator.order.lock(), self.replica)?.count_staged_file();
        Ok(())
    }

    /// Tells the replica to fetch a whole file from another follower, if that is possible now. Returns whether it will
    /// try.
    fn delegate(&mut self, file: u64) -> io::Result<bool> {
        self.note_fetched()?;
        if self.fetching.len() >= FETCHES_MAX || self.unfetched.len() >= FETCH_FAILURES_MAX {
            return Ok(false);
        }
        let name = self.replicator.names.lock().name(file).map(str::to_owned);
        let Some(sealed) = name.and_then(|name| self.replicator.inventory.get(&name)) else {
            return Ok(false);
        };
        let len = self.replicator.inventory.length(&sealed.name());
        let source = |link: &Link| link.keeps_up().then(|| (link.node, link.address.clone()));
        let from = self.replicator.order.lock().links.values().find_map(source);
        let Some((node, from)) = from.filter(|_| len >= FETCHED_BYTES_MIN) else {
            return Ok(false);
        };
        let SealedFile { sequence, id, crc, end } = sealed;
        let bytes_per_second = self.replicator.limits.copied_bytes_per_second / FETCHES_MAX as u64;
        let fetch = Fetch { file, len, sequence, id, crc, end: end.0, from, bytes_per_second };
        wire::send(
            &mut &*self.stream,
            &Request::Fetch(fetch),
            &Data::new(node.to_le_bytes().into()),
        )?;
        self.fetching.insert(file, len);
        Ok(true)
    }

    /// Processes the results of fetches that the replica has reported.
    fn note_fetched(&mut self) -> io::Result<()> {
        let mut order = self.replicator.order.lock();
        let link = live(&mut order, self.replica)?;
        for (file, is_sound) in std::mem::take(&mut link.fetched) {
            match self.fetching.remove(&file) {
                Some(len) if is_sound => {
                    link.bytes_left = link.bytes_left.saturating_sub(len);
                    link.count_staged_file();
                }
                Some(_) => self.unfetched.push(file),
                None => {}
            }
        }
        Ok(())
    }

    /// Waits until all fetches have ended, and stages the files whose fetch failed.
    fn end_fetches(&mut self) -> io::Result<()> {
        while !self.fetching.is_empty() {
            wire::send(&mut &*self.stream, &Request::Ping, &Data::default())?;
            thread::sleep(FETCH_LOOK_PAUSE);
            self.note_fetched()?;
        }
        std::mem::take(&mut self.unfetched)
            .into_iter()
            .try_for_each(|file| self.copy(file, 0..u64::MAX))
    }

    /// The local file; `None` when it was removed.
    fn open(&self, file: u64) -> io::Result<Option<Arc<dyn File>>> {
        let names = self.replicator.names.lock();
        names.name(file).map(|name| self.open_named(name)).transpose()
    }

    /// Opens a file that the leader must have.
    fn open_named(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.replicator.local.open(name).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.replicator.resign(name, "it is missing"),
            _ => error,
        })
    }

    /// Verifies a file that is to be copied whole, and repairs it if it is damaged. The replica's own file is among the
    /// sources of the repair, so the replica loses no intact frame.
    fn verify(&self, file: u64, range: &Range<u64>) -> io::Result<()> {
        let inventory = &self.replicator.inventory;
        let name = self.replicator.names.lock().name(file).map(str::to_owned);
        let Some(name) = name.filter(|_| *range == (0..u64::MAX)) else { return Ok(()) };
        if planted("mirror: a leader does not check its files") {
            return Ok(());
        }
        if let Some(sequence) = SealedFile::sequence_of_spare(&name) {
            let sealed = inventory.get(&SealedFile::name_of(sequence));
            return sealed.map_or(Ok(()), |sealed| repair_spare(inventory, &sealed));
        }
        let Some(sealed) = inventory.get(&name) else {
            inventory.watch.check_one(file)?;
            let damage = inventory.watch.damage().pop();
            return damage.map_or(Ok(()), |(name, why)| Err(self.replicator.resign(&name, &why)));
        };
        if let Integrity::Sound | Integrity::Replaced = inventory.check(&sealed, Depth::Whole)? {
            return Ok(());
        }
        match repair(inventory, &sealed, &self.replicator.remotes())?.integrity {
            Integrity::Broken(why) => Err(self.replicator.resign(&name, &why)),
            // A file with most of its records is better than none. Both nodes keep trying to repair it.
            Integrity::Corrupt(_) | Integrity::Sound | Integrity::Replaced => Ok(()),
        }
    }

    /// Stages a range of a file. An empty range still stages the file itself.
    fn stage(&mut self, file: u64, io: &dyn File, range: Range<u64>) -> io::Result<()> {
        let mut at = range.start;
        loop {
            let len = io.len()?;
            let end = range.end.min(len).min(at.saturating_add(STEP)).max(at);
            let bytes = usize::try_from(end - at).map_err(io::Error::other)?;
            let bytes = match io.read_vec(at, bytes) {
                // The file was truncated in the meantime.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
                other => Bytes::from(other?),
            };
            for (change, data) in shared_pieces(file, slice::from_ref(&bytes), at, Promise::Handed)
            {
                let Change::Write { at, zeros, .. } = change else { continue };
                wire::send(&mut &*self.stream, &Request::Stage { file, len, at, zeros }, &data)?;
            }
            at = end;
            self.throttle(bytes.len() as u64)?;
            if at >= range.end.min(len) {
                return Ok(());
            }
        }
    }

    /// Limits the rate of a catch-up, so that appends keep their share of network and disks.
    fn throttle(&mut self, bytes: u64) -> io::Result<()> {
        wire::send(&mut &*self.stream, &Request::Ping, &Data::default())?;
        let mut order = self.replicator.order.lock();
        let link = live(&mut order, self.replica)?;
        link.bytes_left = link.bytes_left.saturating_sub(bytes);
        // The shard is not served until a quorum has the leader's initial contents, so do not throttle before then.
        let is_urgent = !order.counts(CONTENTS);
        let written = order.written_bytes - self.written_bytes;
        self.written_bytes = order.written_bytes;
        drop(order);
        self.allowance = self.allowance.saturating_add(STAGED_PER_WRITTEN * written);
        let excess = bytes.saturating_sub(self.allowance);
        self.allowance = self.allowance.saturating_sub(bytes);
        if excess > 0 && !is_urgent {
            self.pace.wait(&*self.replicator.local, excess);
        }
        Ok(())
    }

    /// Stages the rest and tells the replica to switch to the staged contents.
    fn finish(&mut self, mut lacking: Ranges) -> io::Result<u64> {
        let merge = |lacking: &mut Ranges, touched: Ranges| {
            touched.into_iter().for_each(|(file, range)| widen(lacking, file, range));
        };
        // Hold the names lock until every file that is left to stage is open. After that, removing a file is harmless.
        let names = self.replicator.names.lock();
        let mut order = self.replicator.order.lock();
        let last = order.last;
        let unfinished: Vec<u64> = order.unfinished(last).collect();
        let link = live(&mut order, self.replica)?;
        link.follows = true;
        link.switch_at = last;
        let touched = link.touched.as_mut().map(std::mem::take).unwrap_or_default();
        drop(order);
        merge(&mut lacking, self.whole(touched));
        let mut open = BTreeMap::new();
        for file in lacking.keys().copied().chain(unfinished) {
            if let Some(name) = names.name(file) {
                open.insert(file, self.open_named(name)?);
            }
        }
        let files: Vec<_> = names.all().map(|(file, name)| (file, name.to_owned())).collect();
        drop(names);

        let mut order = self.replicator.order.lock();
        while order.unfinished(last).next().is_some() {
            live(&mut order, self.replica)?;
            self.replicator.progressed.wait(&mut order);
        }
        drop(order);
        // Only queued changes have touched the other files, so the replica still keeps those that it has.
        merge(&mut lacking, self.touched(|file| open.contains_key(&file))?);
        for (file, range) in lacking {
            if let Some(io) = open.get(&file) {
                self.stage(file, &**io, range)?;
            }
        }
        let place = |(file, name)| Placed { file, name, is_kept: self.kept.contains(&file) };
        let files = files.into_iter().map(place).collect();
        wire::send(&mut &*self.stream, &Request::Switch { number: last, files }, &Data::default())?;
        live(&mut self.replicator.order.lock(), self.replica)?.touched = None;
        Ok(last)
    }
}

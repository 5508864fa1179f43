//! Scrubbing: a node reads all its replicas repeatedly, at a limited rate, and repairs the damage it finds. Between
//! those passes it checks names and lengths, which is cheap.
//!
//! Has no thread and no clock. Its user calls [`ReplicaService::scrub_step`] once every [`SCRUB_STEP`].

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use thetis_journal::{Depth, Integrity, SealedFile};
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, jobs, map_of, planted};

use crate::ids::Member;
use crate::remote::Remotes;
use crate::repair_file::{repair, repair_spare};
use crate::replica::Replica;
use crate::service::ReplicaService;

/// The time between two steps.
pub const SCRUB_STEP: Duration = Duration::from_secs(1);
/// Bytes that a node reads in a second unless [`ReplicaService::set_scrub_rate`] says otherwise: 5 TB in a week.
const SCRUB_BYTES_PER_SECOND: u64 = 8 << 20;
/// A file is read at this multiple of the rate, and at least at [`FILE_BYTES_PER_SECOND_MIN`]. Checks of names and repairs
/// wait for it, so it cannot take all the time that the rate allows.
const FILE_RATE_FACTOR: u64 = 8;
const FILE_BYTES_PER_SECOND_MIN: u64 = 128 << 20;
/// Steps between two checks of names and lengths. It is also the number of steps before the first pass.
const CHECK_EVERY_STEPS: u64 = 3;
/// Steps between the end of a pass and the next one.
const PAUSE_STEPS: u64 = 10;
/// Steps until a repair that failed is tried again.
const RETRY_STEPS: u64 = 10;
/// Maximum number of files of a replica whose length is compared in one check.
const LENGTHS_MAX: usize = 256;
/// Minimum bytes charged against the rate for reading one file.
const FILE_BYTES_MIN: u64 = 64 << 10;

/// The shards that have a replica on this node according to metadata, each with all its replicas. The replicas most
/// likely to respond come first.
pub type Shards = BTreeMap<ShardId, Vec<Member>>;

/// A damaged file that is not repaired yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DamagedFile {
    /// The shard.
    pub shard: ShardId,
    /// The name in the shard's directory, or [`WHOLE_REPLICA`](crate::WHOLE_REPLICA).
    pub file: String,
    /// What is wrong.
    pub why: String,
}

/// What a node has found in its replicas since it started.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DamageReport {
    /// Files that are damaged now.
    pub damaged: Vec<DamagedFile>,
    /// Files found damaged.
    pub found: u64,
    /// Files repaired.
    pub repaired: u64,
    /// Bytes that scrubbing has read.
    pub scrubbed_bytes: u64,
}

/// How much one pass has read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Scrubbed {
    /// Journal files.
    pub files: usize,
    /// Their bytes.
    pub bytes: u64,
}

/// The scrubbing of one node.
pub(crate) struct Scrubber {
    bytes_per_second: AtomicU64,
    scrubbed_bytes: AtomicU64,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    step: u64,
    /// What is left of this pass: sealed files, and `None` for the open files of a shard.
    pass: VecDeque<(ShardId, Option<SealedFile>)>,
    next_pass_step: u64,
    /// The files that could not be checked, and why. They are retried in turn until they can.
    failed: VecDeque<(ShardId, Option<SealedFile>, String)>,
    /// Bytes that were read in excess of the rate so far.
    excess_bytes: u64,
    shards: BTreeMap<ShardId, ShardProgress>,
}

#[derive(Default)]
struct ShardProgress {
    /// The lengths of sealed files that were found sound, by sequence number.
    lengths: BTreeMap<u64, u64>,
    /// The last file whose length was checked.
    checked: u64,
    /// The last check of names failed, so each step repeats it.
    has_failed: bool,
    /// For each file whose repair failed, the step at which it is retried.
    retry_steps: BTreeMap<u64, u64>,
}

/// A replica to scrub, and the remote replicas to repair it from.
struct Target {
    replica: Arc<Replica>,
    remotes: Remotes,
}

impl Default for Scrubber {
    fn default() -> Scrubber {
        Scrubber {
            bytes_per_second: AtomicU64::new(SCRUB_BYTES_PER_SECOND),
            scrubbed_bytes: AtomicU64::new(0),
            progress: Mutex::new(Progress {
                next_pass_step: CHECK_EVERY_STEPS,
                ..Progress::default()
            }),
        }
    }
}

impl ReplicaService {
    /// Sets the bytes that scrubbing reads in a second. With zero it checks only names and lengths.
    pub fn set_scrub_rate(&self, bytes_per_second: u64) {
        self.scrubber.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
    }

    /// Scrubs for one [`SCRUB_STEP`], and repairs the damage that it or a reader has found. A repair may take long.
    pub fn scrub_step(&self, shards: &Shards) {
        if planted("replica: nothing is scrubbed") {
            return;
        }
        let targets = self.targets(shards);
        let mut progress = self.scrubber.progress.lock();
        progress.step += 1;
        progress.shards.retain(|shard, _| targets.contains_key(shard));
        let rate = self.scrubber.bytes_per_second.load(Ordering::Relaxed);
        let bytes = progress.read_on(&targets, rate);
        self.scrubber.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
        let step = progress.step;
        for (shard, target) in &targets {
            let progress = progress.shards.entry(*shard).or_default();
            if step.is_multiple_of(CHECK_EVERY_STEPS) || progress.has_failed {
                if !self.scrub_mark(&target.replica) {
                    continue;
                }
                let checked = target.check_names(progress);
                progress.has_failed = checked.is_err();
                if checked.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::NotFound) {
                    self.make_directory(*shard);
                }
                target.log(checked);
            }
            target.repair(progress, step);
        }
    }

    /// Reads all replicas now, as fast as the disk allows, and repairs the sealed files. Damaged open files are
    /// replaced a moment later. [`ReplicaService::damage`] reports the remaining damage.
    ///
    /// # Errors
    /// A file could not be checked, for another reason than damage.
    pub fn scrub_now(&self, shards: &Shards) -> io::Result<Scrubbed> {
        let mut scrubbed = Scrubbed::default();
        for target in self.targets(shards).values().filter(|it| self.scrub_mark(&it.replica)) {
            let inventory = target.replica.inventory();
            target.replica.scrub_state_files()?;
            inventory.add_without_spare()?;
            scrubbed.files += inventory.watch.files().len();
            scrubbed.bytes += target.read(None, Depth::Whole)?;
            for file in inventory.files() {
                scrubbed.files += 1;
                scrubbed.bytes += target.read(Some(&file), Depth::Whole)?;
            }
            target.repair(&mut ShardProgress::default(), 0);
        }
        self.scrubber.scrubbed_bytes.fetch_add(scrubbed.bytes, Ordering::Relaxed);
        Ok(scrubbed)
    }

    /// What is known of damage in the replicas of `shards`. Does not wait for the disk.
    #[must_use]
    pub fn damage(&self, shards: &Shards) -> DamageReport {
        let scrubbed_bytes = self.scrubber.scrubbed_bytes.load(Ordering::Relaxed);
        let mut report = DamageReport { scrubbed_bytes, ..DamageReport::default() };
        for (shard, replica) in self.replicas() {
            let (found, repaired) = replica.inventory().tally().counts();
            report.found += found;
            report.repaired += repaired;
            if shards.contains_key(&shard) {
                let files = replica.inventory().damage().into_iter();
                report.damaged.extend(files.map(|(file, why)| DamagedFile { shard, file, why }));
            }
        }
        report
    }

    fn targets(&self, shards: &Shards) -> BTreeMap<ShardId, Target> {
        let target = |(shard, replica): (ShardId, Arc<Replica>)| {
            let others = shards.get(&shard)?.iter().filter(|it| it.id != replica.id());
            let peers = others.map(Member::peer).collect();
            let remotes = Remotes { network: Arc::clone(&self.network), shard, peers };
            Some((shard, Target { replica, remotes }))
        };
        let in_use = self.replicas().into_iter().filter(|(_, it)| it.stop().why().is_none());
        map_of(in_use.filter_map(target))
    }
}

impl Progress {
    /// Goes on with the pass, or begins one. Returns the bytes read.
    fn read_on(&mut self, targets: &BTreeMap<ShardId, Target>, allowed_bytes: u64) -> u64 {
        if self.pass.is_empty() && self.step >= self.next_pass_step {
            for (shard, target) in targets {
                let files = target.replica.inventory().files().into_iter().map(Some);
                self.pass.extend(files.chain([None]).map(|file| (*shard, file)));
            }
            // Start at a random file, so that a node that restarts more often than a pass takes still reaches every
            // file.
            if let Some(target) = targets.values().next() {
                let first = target.replica.disk().random() % self.pass.len() as u64;
                self.pass.rotate_left(usize::try_from(first).unwrap_or(0));
            }
        }
        let bytes_per_second =
            allowed_bytes.saturating_mul(FILE_RATE_FACTOR).max(FILE_BYTES_PER_SECOND_MIN);
        let depth = Depth::Paced { bytes_per_second };
        let retry =
            self.step.is_multiple_of(RETRY_STEPS).then(|| self.failed.pop_front()).flatten();
        let mut read = retry.map_or(0, |(shard, file, _)| self.read(targets, shard, file, depth));
        while self.excess_bytes < allowed_bytes
            && let Some((shard, file)) = self.pass.pop_front()
        {
            self.next_pass_step = self.step + PAUSE_STEPS;
            let bytes = self.read(targets, shard, file, depth);
            read += bytes;
            self.excess_bytes += bytes.max(FILE_BYTES_MIN);
        }
        self.excess_bytes = self.excess_bytes.saturating_sub(allowed_bytes);
        self.failed.iter().take(1).for_each(|(shard, _, why)| jobs::failed(shard, why));
        read
    }

    fn read(
        &mut self,
        targets: &BTreeMap<ShardId, Target>,
        shard: ShardId,
        file: Option<SealedFile>,
        depth: Depth,
    ) -> u64 {
        jobs::advance();
        let outcome = targets.get(&shard).map_or(Ok(0), |target| target.read(file.as_ref(), depth));
        self.failed.retain(|it| (it.0, &it.1) != (shard, &file));
        outcome
            .inspect_err(|error| self.failed.push_back((shard, file, error.to_string())))
            .unwrap_or(0)
    }
}

impl Target {
    fn log<T>(&self, outcome: io::Result<T>) -> Option<T> {
        let shard = self.remotes.shard;
        jobs::advance();
        outcome.inspect_err(|error| jobs::failed(shard, error)).ok()
    }

    /// Checks every byte of a sealed file, or of the open files. Returns the number of bytes.
    fn read(&self, file: Option<&SealedFile>, depth: Depth) -> io::Result<u64> {
        let inventory = self.replica.inventory();
        let Some(file) = file else {
            inventory.watch.check(depth)?;
            return Ok(inventory.watch.files().iter().map(|it| it.written).sum());
        };
        if inventory.check(file, depth)? == Integrity::Sound {
            repair_spare(inventory, file)?;
        }
        Ok(inventory.length(&file.name()))
    }

    /// Finds files that are missing or have another length, and damaged state files.
    fn check_names(&self, progress: &mut ShardProgress) -> io::Result<()> {
        let inventory = self.replica.inventory();
        inventory.watch.check(Depth::Footer)?;
        inventory.add_without_spare()?;
        let files = inventory.files();
        let names: HashSet<String> = self.replica.disk().list()?.into_iter().collect();
        progress.lengths.retain(|it, _| files.binary_search_by_key(it, |it| it.sequence).is_ok());
        let next = files.partition_point(|file| file.sequence <= progress.checked);
        let (before, behind) = files.split_at(next);
        for (place, file) in behind.iter().chain(before).enumerate() {
            let name = file.name();
            let mut length = None;
            if place < LENGTHS_MAX {
                progress.checked = file.sequence;
                length = Some(inventory.length(&name));
            }
            let is_as_known =
                length.is_none_or(|it| progress.lengths.get(&file.sequence) == Some(&it));
            if (!is_as_known || !names.contains(&name))
                && inventory.check(file, Depth::Footer)? == Integrity::Sound
            {
                progress.lengths.extend(length.map(|length| (file.sequence, length)));
            }
        }
        self.replica.scrub_state_files()
    }

    /// Checks the files on which a read has failed, and repairs the damaged files.
    fn repair(&self, progress: &mut ShardProgress, step: u64) {
        let inventory = self.replica.inventory();
        for name in inventory.take_suspects().iter().filter(|it| !inventory.is_damaged(it)) {
            self.log(self.read(inventory.get(name).as_ref(), Depth::Whole));
        }
        // Without another replica, keep the damaged open files: nothing could replace them.
        if self.remotes.peers.iter().any(|peer| !peer.address.is_empty()) {
            self.replica.give_up_damaged_open_files();
        }
        progress.retry_steps.retain(|_, retry_step| step < *retry_step);
        for file in inventory.damaged() {
            if progress.retry_steps.contains_key(&file.sequence) {
                continue;
            }
            let outcome = self.log(repair(inventory, &file, &self.remotes));
            if outcome.is_none_or(|it| it.integrity != Integrity::Sound) {
                progress.retry_steps.insert(file.sequence, step + RETRY_STEPS);
            }
        }
    }
}

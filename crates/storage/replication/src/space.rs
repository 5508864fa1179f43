//! The free space of a shard's replicas: what followers report, and which disk limits the leader's journal
//! (`docs/design/full-disks.md`). The journal decides what to refuse.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thetis_journal::{Disk, Space};
use thetis_types::{ColdSort, planted};

use crate::disk::ReplicatedDisk;
use crate::ids::quorum;
use crate::service::ReplicaService;
use crate::wire::{Change, Data, Request};

/// How often a follower reports while its files keep their sizes.
const REPORT_EVERY: Duration = Duration::from_millis(100);
/// A disk is shared if files other than journals take more than `1 / OTHER_SHARE` of it.
const OTHER_SHARE: u64 = 5;
/// That takes the length of every file, so it is checked only this often, and only with less than this free.
const COUNT_EVERY: Duration = Duration::from_secs(5);
const COUNT_BELOW_BYTES: u64 = 4 << 30;
/// The journals never leave less than this free by themselves, unless the disk is tiny.
const EXHAUSTED_BYTES: u64 = 1 << 20;
/// Reserves that must be free on a disk before a shard is moved to it. With one, the shard would soon move again.
const ROOMY_RESERVES: u64 = 2;

/// What a follower tells its leader, as the data of a response.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    free_bytes: u64,
    total_bytes: Option<u64>,
    /// Another program fills the disk, so refusing producers would not save it.
    is_shared: bool,
}

impl Report {
    pub(crate) fn decode(data: &[u8]) -> Option<Report> {
        postcard::from_bytes(data).ok()
    }
}

/// Whether a replica may create a file of `bytes`. It leaves a fifth of the free space to the node's metadata.
pub(crate) fn check_fits(bytes: u64, free_bytes: u64) -> io::Result<()> {
    if bytes.saturating_add(bytes / 4) <= free_bytes {
        return Ok(());
    }
    let why = format!(
        "the disk is full: {free_bytes} bytes are free, too few for a file of {bytes} bytes; free some space"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, why))
}

/// Makes the reports on one connection.
#[derive(Default)]
pub(crate) struct Reporter {
    report_at: Duration,
    count_at: Duration,
    has_other_files: bool,
    /// The disk was full to its last bytes, and has not had much room since.
    was_exhausted: bool,
}

impl Reporter {
    /// Makes the next report due if `request` changes the free space.
    pub(crate) fn note(&mut self, request: &Request) {
        if !matches!(
            request,
            Request::Change { change: Change::Write { .. } | Change::Sync { .. }, .. }
        ) {
            self.report_at = Duration::ZERO;
        }
    }

    /// The data for the next response: a report if one is due.
    pub(crate) fn data(&mut self, service: &ReplicaService, disk: &dyn Disk) -> Data {
        let now = disk.elapsed();
        if now < self.report_at {
            return Data::default();
        }
        self.report_at = now + REPORT_EVERY;
        let report = self.measure(service, disk).and_then(|it| postcard::to_vec(&it).ok());
        report.map(Data::new).unwrap_or_default()
    }

    fn measure(&mut self, service: &ReplicaService, disk: &dyn Disk) -> Option<Report> {
        let (free_bytes, total_bytes) = (disk.free_bytes().ok()?, disk.total_bytes());
        let is_shared = total_bytes.is_none_or(|total| {
            if free_bytes >= COUNT_BELOW_BYTES.min(total / 4) {
                self.was_exhausted = false;
                return false;
            }
            self.was_exhausted |= free_bytes < EXHAUSTED_BYTES.min(total / 64);
            if disk.elapsed() >= self.count_at {
                let other_bytes = (total - free_bytes).saturating_sub(service.replica_bytes());
                self.has_other_files = other_bytes > total / OTHER_SHARE;
                self.count_at = disk.elapsed() + COUNT_EVERY;
            }
            self.was_exhausted || self.has_other_files
        });
        Some(Report { free_bytes, total_bytes, is_shared })
    }
}

impl ReplicaService {
    /// The bytes of all files of this node's replicas.
    fn replica_bytes(&self) -> u64 {
        let replicas = self.replicas().into_values();
        let bytes = replicas.map(|replica| {
            let names = replica.disk().list().unwrap_or_default();
            names.iter().map(|name| replica.inventory().length(name)).sum::<u64>()
        });
        bytes.sum()
    }

    /// Whether a shard whose journal is full here would take records under another leader. `file_bytes` is the size of
    /// the journal's files.
    #[must_use]
    pub fn has_room_elsewhere(&self, disk: &ReplicatedDisk, file_bytes: u64) -> bool {
        let (followers, quorum) = disk.follower_spaces(file_bytes);
        let roomy = followers.iter().filter(|(space, _)| space.has_reserves(ROOMY_RESERVES));
        // Without free space to explain it, the cause is a quota or a lack of inodes.
        let is_cause = || {
            let own = Reporter::default().measure(self, &*disk.replicator.local);
            own.is_none_or(|it| it.is_shared) || disk.space(file_bytes).has_reserves(ROOMY_RESERVES)
        };
        roomy.count() >= quorum && is_cause()
    }
}

impl ReplicatedDisk {
    /// Waits until a quorum has the change `number`, which creates a file of `bytes`.
    ///
    /// # Errors
    /// `StorageFull` if the quorum needs a follower that has no room for the file. Leaders of several shards may have
    /// counted on the same free space.
    pub(crate) fn await_created(&self, number: u64, bytes: u64) -> io::Result<()> {
        let mut order = self.replicator.order.lock();
        while order.ended.is_none() && !order.counts(number) {
            let away = Vec::from_iter(order.links.values().filter(|it| it.away.is_some()));
            let replicas = order.links.len() + 1;
            if replicas - away.len() < quorum(replicas) {
                let mut reports = away.iter().filter_map(|it| it.space);
                reports.try_for_each(|it| check_fits(bytes, it.free_bytes))?;
            }
            self.replicator.progressed.wait_for(&mut order, REPORT_EVERY);
        }
        order.ended.as_ref().map_or(Ok(()), |ended| Err(ended.error()))
    }

    /// Whether this node's disk has room enough to lead again.
    #[must_use]
    pub fn has_room_here(&self, file_bytes: u64) -> bool {
        self.replicator.local.space(file_bytes).has_reserves(ROOMY_RESERVES)
    }

    /// The space of each follower that gets the changes, with whether its disk is shared; and the size of a quorum.
    fn follower_spaces(&self, file_bytes: u64) -> (Vec<(Space, bool)>, usize) {
        let order = self.replicator.order.lock();
        let set = order.sets.last().map_or(&[][..], Vec::as_slice);
        let links = set.iter().filter_map(|replica| order.links.get(replica));
        let following = links.filter(|it| it.follows && it.away.is_none() && !it.is_switching());
        let spaces = following.map(|link| {
            // Nodes before 0.5.0 report nothing.
            let Some(report) = link.space else { return (Space::UNLIMITED, false) };
            let space = Space::new(report.free_bytes, report.total_bytes, file_bytes);
            (Space { node: Some(link.node), ..space }, report.is_shared)
        });
        (spaces.collect(), quorum(set.len()))
    }

    /// The fullest disk among the replicas. A follower's shared disk counts only if the quorum needs it.
    pub(crate) fn least_space(&self, file_bytes: u64) -> Space {
        let own = Space { node: Some(self.node), ..self.replicator.local.space(file_bytes) };
        if planted("mirror: only the leader's free space counts") {
            return own;
        }
        let room = |it: &Space| i128::from(it.free_bytes) - i128::from(it.reserve_bytes);
        let (mut followers, quorum) = self.follower_spaces(file_bytes);
        followers.cold_sort_by_key(|(space, _)| -room(space));
        let counted = followers.into_iter().enumerate().filter(|(rank, (_, is_shared))| {
            rank + 1 < quorum || !is_shared || planted("mirror: a shared disk stops producers")
        });
        counted.map(|(_, (space, _))| space).chain([own]).min_by_key(room).unwrap_or(own)
    }
}

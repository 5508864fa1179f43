//! What a node stores, whether it runs alone or in a cluster: the services need not know which.

pub(crate) mod bookies;
pub(crate) mod cache;
pub(crate) mod clustered;
mod external;
mod forming;
mod host;
mod journals;
pub(crate) mod local;
mod metadata;
mod origin;
pub(crate) mod quorum;
mod racks;
pub(crate) mod restore;
pub(crate) mod stopping;

use std::path::Path;
use std::sync::Arc;

use thetis::Thetis;
use thetis_catalog::Catalog;
use thetis_types::jobs::{self, Jobs, Waker};
use thetis_types::measure::{Figure, LatencySnapshot, Samples};
use thetis_types::{ErrorKind, Fault};
use thetis_wal::Reclaimed;

use self::origin::Origin;
use crate::Error;
use crate::config::settings::Settings;
use clustered::Clustered;
pub use local::topic_defaults;

/// The directory of the journal's files, in the data directory.
pub const JOURNAL: &str = "journal";

/// The directory of a shard's journal in a data directory. That of the first shard may be older than the cluster.
#[must_use]
pub fn journal_of(shard: thetis_types::ShardId) -> String {
    match shard.0 {
        0 => JOURNAL.to_owned(),
        number => format!("{JOURNAL}-{number}"),
    }
}

/// The shards of which a data directory has a journal, in order.
///
/// # Errors
/// The directory cannot be read.
pub fn journals_in(data: &std::path::Path) -> std::io::Result<Vec<thetis_types::ShardId>> {
    let names =
        std::fs::read_dir(data)?.flatten().filter_map(|it| it.file_name().into_string().ok());
    let shard_of = |name: String| {
        let number = name.rsplit_once('-').map_or(Ok(0), |(_, number)| number.parse());
        number.ok().map(thetis_types::ShardId).filter(|shard| journal_of(*shard) == name)
    };
    let mut shards: Vec<_> = names.filter_map(shard_of).collect();
    shards.sort_unstable();
    Ok(shards)
}

/// The topics of a node and what holds them. Clones share it.
#[derive(Clone)]
pub enum Storage {
    /// One directory, and nobody else.
    Alone(Thetis),
    /// The shards that this node serves at the moment.
    Clustered(Arc<Clustered>),
}

impl Storage {
    /// Opens the data directory of a stopped node that runs alone, and loads its topics. Blocks.
    ///
    /// # Errors
    /// The directory is in use, or cannot be read.
    pub fn open_directory(settings: &Settings) -> Result<Storage, Error> {
        let bookies = bookies::Bookies::connect(settings, false)?;
        let thetis = local::open(settings, thetis::Opener::Command, bookies.as_ref())?;
        local::load(settings, &thetis)?;
        Ok(Storage::Alone(thetis))
    }

    /// All topics.
    pub fn catalog(&self) -> &Arc<Catalog> {
        match self {
            Storage::Alone(thetis) => thetis.catalog(),
            Storage::Clustered(node) => node.cluster().catalog(),
        }
    }

    /// How journals are written, and why so.
    pub(crate) fn io_path(&self) -> String {
        match self {
            Storage::Alone(thetis) => thetis.journal().io_path().to_string(),
            Storage::Clustered(_) => {
                "buffered or direct writes, here and on the nodes with replicas".to_owned()
            }
        }
    }

    /// The number by which Kafka clients know the node.
    pub(crate) fn node(&self) -> i32 {
        match self {
            Storage::Alone(_) => 1,
            Storage::Clustered(node) => i32::try_from(node.cluster().node()).unwrap_or(i32::MAX),
        }
    }

    /// Starts the jobs of the stores. A journal that has much to reclaim wakes them, so that a busy topic takes no more of
    /// the disk than it keeps.
    pub(crate) fn maintain(&self, jobs: &Jobs, settings: &Settings) -> std::io::Result<()> {
        let interval = settings.maintenance_interval;
        let wake = |wakers: Vec<Waker>| move || wakers.iter().for_each(Waker::wake);
        match self {
            Storage::Alone(thetis) => {
                thetis
                    .journal()
                    .when_worth_reclaiming(wake(thetis.start_jobs(jobs, interval, true)?));
            }
            Storage::Clustered(node) => {
                let wakers =
                    self.catalog().maintain(jobs, node.cluster().storage.maintenance(interval))?;
                node.cluster().storage.when_worth_reclaiming(wake(wakers));
            }
        }
        Ok(())
    }

    /// Applies retention, and reclaims the space that nothing needs. Blocks.
    ///
    /// # Errors
    /// A disk or a store failed; a later call goes on.
    pub fn reclaim(&self) -> Result<thetis_admin::Reclaimed, String> {
        let ((trimmed, reclaimed), failures) =
            jobs::failures_of(|| (self.catalog().retain(), self.reclaim_stores()));
        let Reclaimed { files, bytes, .. } = reclaimed?;
        let is_held =
            self.catalog().stores().iter().any(|it| it.restore_hold().is_deletion_waiting());
        let held = is_held
            .then(|| "nothing expires until the restore of the metadata is confirmed".to_owned());
        Ok(thetis_admin::Reclaimed {
            trimmed,
            files,
            bytes,
            skipped: failures.into_iter().next().or(held),
        })
    }

    fn reclaim_stores(&self) -> Result<Reclaimed, String> {
        for store in self.catalog().stores() {
            store.engines().objects.iter().for_each(|engine| engine.hasten_erasure());
        }
        if let Storage::Alone(thetis) = self {
            return thetis.reclaim().map_err(|error| error.to_string());
        }
        let mut total = Reclaimed::default();
        for store in self.catalog().stores() {
            let reclaimed = store.reclaim().map_err(|error| error.to_string())?;
            total.files += reclaimed.files;
            total.bytes += reclaimed.bytes;
        }
        Ok(total)
    }

    /// The journals on local disks that this node leads.
    pub(crate) fn journals(&self) -> Vec<thetis_journal::Journal> {
        match self {
            Storage::Alone(thetis) => vec![thetis.journal().clone()],
            Storage::Clustered(node) => node.cluster().server.journals(),
        }
    }

    /// The node's part in its cluster; `None` if it runs alone.
    pub(crate) fn clustered(&self) -> Option<&Arc<Clustered>> {
        match self {
            Storage::Alone(_) => None,
            Storage::Clustered(clustered) => Some(clustered),
        }
    }

    /// Whether a starting node should wait after such an error of the metadata. Only other nodes can end one by themselves.
    pub(crate) fn is_worth_waiting(&self, error: ErrorKind) -> bool {
        matches!(error, ErrorKind::Unavailable | ErrorKind::Throttled)
            && self.clustered().is_some_and(|node| node.metadata.check_running().is_ok())
    }

    /// What keeps it from its work.
    pub(crate) fn faults(&self) -> Vec<Fault> {
        let own = self.catalog().faults();
        let Some(node) = self.clustered() else { return own };
        node.faults().into_iter().chain(own.into_iter().map(clustered::without_restart)).collect()
    }

    /// Adds the metrics of all that is stored, added up over shards.
    pub(crate) fn measure(&self, into: &mut Samples) {
        let stores = self.catalog().stores();
        if let Storage::Clustered(node) = self {
            node.measure(into);
            let shards = Vec::from_iter(stores.iter().map(|it| it.limits().shard));
            node.cluster().health.measure_unknown_lag(&shards, into);
        }
        for store in stores {
            let mut samples = Samples::default();
            store.measure(&mut samples);
            for sample in samples.0 {
                let is_same = |other: &&mut thetis_types::measure::Sample| {
                    other.family == sample.family && other.labels == sample.labels
                };
                match into.0.iter_mut().find(is_same) {
                    Some(other) => {
                        other.figure = combine(sample.family, &other.figure, &sample.figure)
                    }
                    None => into.0.push(sample),
                }
            }
        }
    }

    /// Flushes and closes everything; a node of a cluster hands over what it serves.
    pub fn close(self) -> Result<(), String> {
        match self {
            Storage::Alone(thetis) => thetis.close().map_err(|error| error.to_string()),
            Storage::Clustered(node) => {
                node.cluster().leave();
                Ok(())
            }
        }
    }
}

/// Makes a stopped node forget whether it founded its cluster or joined it, before it is forced to begin a new one.
///
/// # Errors
/// The directory cannot be changed.
pub fn forget_origin(data: &Path) -> Result<(), Error> {
    if Origin::read(data)?.is_some() { Origin::remove(data) } else { Ok(()) }
}

/// The figure of two shards together.
fn combine(family: &str, one: &Figure, other: &Figure) -> Figure {
    match (one, other) {
        (Figure::Gauge(one), Figure::Gauge(other)) if family.contains("_highest_") => {
            Figure::Gauge(one.max(*other))
        }
        (Figure::Counter(one), Figure::Counter(other)) => Figure::Counter(one + other),
        (Figure::Gauge(one), Figure::Gauge(other)) => Figure::Gauge(one + other),
        (Figure::Latency(one), Figure::Latency(other)) => {
            let mut buckets = one.buckets;
            buckets.iter_mut().zip(other.buckets).for_each(|(count, more)| *count += more);
            Figure::Latency(LatencySnapshot { buckets, sum_us: one.sum_us + other.sum_us })
        }
        (one, _) => one.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_lag_of_two_shards_is_not_their_sum() {
        let of = |family| combine(family, &Figure::Gauge(2.0), &Figure::Gauge(3.0));
        assert_eq!(of("materialize_lag_highest_seconds"), Figure::Gauge(3.0));
        assert_eq!(of("materialize_lag_records"), Figure::Gauge(5.0));
    }
}

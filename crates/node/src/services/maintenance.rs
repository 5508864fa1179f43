//! The service that loads the storage and starts its jobs (`docs/design/jobs.md`).

use std::time::Duration;

use thetis_journal::{Journal, Regrouping};
use thetis_types::account::Account;
use thetis_types::jobs::{self, Job, Next};
use thetis_types::measure::Samples;

use crate::config::settings::Settings;
use crate::memory;
use crate::service::{Context, Service};
use crate::storage::{Storage, local};
use crate::supervisor::{Tasks, blocking};

/// A leader that has regrouped its files waits for its followers to do the same.
const REGROUP_STALL_MAX: Duration = Duration::from_secs(15 * 60);

pub(crate) struct Maintenance {
    storage: Storage,
    settings: Settings,
    account: Account,
}

impl Maintenance {
    pub(crate) fn open(context: &Context<'_>) -> Maintenance {
        let (storage, settings) = (context.storage.clone(), context.settings.clone());
        Maintenance { storage, settings, account: context.clients.account.clone() }
    }
}

impl Service for Maintenance {
    fn run(&mut self, tasks: &mut Tasks) {
        let interval = self.settings.maintenance_interval;
        match self.storage.clone() {
            Storage::Alone(thetis) => {
                let settings = self.settings.clone();
                tasks.guard("loading streams", async move {
                    blocking(move || local::load(&settings, &thetis)).await?;
                    std::future::pending().await
                });
            }
            // It loads a shard when it begins to serve it.
            Storage::Clustered(node) => {
                let (racks, members) = (node.clone(), node.clone());
                tasks.job(Job::every("zones", interval), move || {
                    racks.racks.maintain(racks.cluster())
                });
                tasks.job(Job::every("replaced-nodes", interval), move || {
                    members.remove_replaced().unwrap_or_else(|it| jobs::failed("members", it));
                });
                tasks.guard("the cluster's metadata", async move { Err(node.failed().await) });
            }
        }
        tasks.require(self.storage.maintain(&tasks.jobs, &self.settings));
        let meta = self.storage.catalog().environment().meta.clone();
        tasks.job(Job::every("leases", interval), move || {
            if let Err(error) = meta.sweep() {
                jobs::failed("metadata", error);
            }
        });
        let (after, rate) =
            (self.settings.journal_regroup_after, self.settings.journal_regroup_rate);
        let (storage, how) = (self.storage.clone(), Regrouping { after, bytes_per_second: rate.0 });
        // A step ends with its journal, so a stop hardly waits for it.
        let job = Job { stall_max: REGROUP_STALL_MAX, ..Job::every("regrouping", interval) };
        tasks.job(job.unawaited(), move || {
            let regrouped = storage.journals().iter().filter(|it| regroup(it, how)).count();
            if regrouped > 0 { Next::After(Duration::ZERO) } else { Next::Usual }
        });
        memory::count_caches(self.storage.catalog().clone(), self.account.clone(), tasks);
    }

    fn metrics(&self, into: &mut Samples) {
        // First, since it waits until all are loaded: a counter that misses some would seem to leap afterwards.
        let topics = self.storage.catalog().topic_count() as u64;
        self.storage.measure(into);
        into.gauge("topics", "Topics", topics);
    }
}

/// Whether it has regrouped a batch of files.
fn regroup(journal: &Journal, how: Regrouping) -> bool {
    let report = journal.regroup(how).inspect_err(|error| jobs::failed("old records", error));
    let Ok(Some(report)) = report else { return false };
    tracing::info!(files = report.sources, bytes = report.written_bytes, "regrouped old records");
    // If it fails, so does the job that reclaims, which says why.
    let _ = journal.reclaim();
    thetis_types::heap::trim();
    true
}

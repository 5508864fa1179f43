//! The service that looks after the storage: loading, retention, reclaiming space, regrouping, ending lapsed leases, removing
//! replaced nodes. Between two rounds it reclaims journal space whenever that is worth it, so that a busy topic takes no
//! more of the disk than it keeps.

use std::sync::Arc;
use std::time::Duration;

use thetis_journal::{Journal, Regrouping};
use thetis_net::told_to_stop;
use thetis_types::account::Account;
use thetis_types::measure::Samples;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::config::settings::Settings;
use crate::memory;
use crate::service::{Context, Service};
use crate::storage::{Storage, local};
use crate::supervisor::{Stop, Tasks, blocking};

/// A round is followed by a pause of so many times what it took, within the bounds below: most of a processor is to be
/// left to clients.
const PAUSE_SHARE: u32 = 4;
/// The shortest pause: on a full disk each refused append asks for a round.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause. A round takes long on a busy machine, too, and clients go on filling the disk meanwhile.
const PAUSE_MAX: Duration = Duration::from_secs(1);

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
                tasks.guard("the cluster's metadata", async move { Err(node.failed().await) });
            }
        }
        // Not `Service::maintain`: the journal asks for rounds between the regular ones.
        let rounds = rounds(self.storage.clone(), self.settings.maintenance_interval, tasks.stop());
        tasks.spawn("maintenance", rounds);
        // It ends with its journal, so a stop does not wait for it.
        tasks.guard("regrouping", regroup(self.storage.clone(), self.settings.clone()));
        memory::count_caches(self.storage.catalog().clone(), self.account.clone(), tasks);
    }

    fn metrics(&self, into: &mut Samples) {
        // First, since it waits until all are loaded: a counter that misses some would seem to leap afterwards.
        let topics = self.storage.catalog().topic_count() as u64;
        self.storage.measure(into);
        into.gauge("topics", "Topics", topics);
    }
}

/// Does a full round every `interval`, and the journal's part sooner when it asks, until the node stops.
async fn rounds(storage: Storage, interval: Duration, mut stop: Stop) {
    let is_worth_it = Arc::new(Notify::new());
    let notify = Arc::clone(&is_worth_it);
    storage.when_worth_reclaiming(move || notify.notify_one());
    let mut due = Instant::now() + interval;
    let mut earliest = Instant::now();
    loop {
        let asked = async {
            tokio::time::sleep_until(earliest).await;
            is_worth_it.notified().await;
        };
        let is_due = tokio::select! {
            () = told_to_stop(&mut stop) => return,
            () = tokio::time::sleep_until(due) => true,
            () = asked => false,
        };
        let begun = Instant::now();
        let storage = storage.clone();
        blocking(move || if is_due { full_round(&storage) } else { journal_round(&storage) }).await;
        let ended = Instant::now();
        if is_due {
            due = ended + interval;
        }
        earliest = ended + ((ended - begun) * PAUSE_SHARE).clamp(PAUSE_MIN, PAUSE_MAX);
    }
}

/// Regroups what is due, one journal at a time, and looks again after each interval of maintenance.
async fn regroup(storage: Storage, settings: Settings) -> Result<(), crate::Error> {
    let (after, rate) = (settings.journal_regroup_after, settings.journal_regroup_rate);
    let how = Regrouping { after, bytes_per_second: rate.0 };
    loop {
        let mut was_due = false;
        for journal in storage.journals() {
            was_due |= blocking(move || regroup_batch(&journal, how)).await;
        }
        if !was_due {
            tokio::time::sleep(settings.maintenance_interval).await;
        }
    }
}

/// Whether it has regrouped something.
fn regroup_batch(journal: &Journal, how: Regrouping) -> bool {
    let report = journal.regroup(how).unwrap_or_else(|error| {
        tracing::warn!(%error, "old records were not regrouped; that is tried again later");
        None
    });
    let Some(report) = report else { return false };
    tracing::info!(files = report.sources, bytes = report.written_bytes, "regrouped old records");
    // If it fails, so does the next round of maintenance, which says why.
    let _ = journal.reclaim();
    thetis_types::heap::trim();
    true
}

fn full_round(storage: &Storage) {
    if let Err(error) = storage.reclaim() {
        tracing::warn!(%error, "space was not reclaimed; the next round tries again");
    }
    if let Err(error) = storage.catalog().environment().meta.sweep() {
        tracing::warn!(%error, "lapsed leases were not swept; the next round tries again");
    }
    if let Some(node) = storage.clustered() {
        node.racks.maintain(node.cluster());
    }
    if let Err(error) = storage.remove_replaced() {
        tracing::warn!(%error, "the node that this one replaces is not removed; the next round tries again");
    }
}

/// Reclaims space of the journal alone: rounds of the other engines cost requests.
fn journal_round(storage: &Storage) {
    storage.catalog().retain();
    storage.reclaim_journal();
}

//! The node's part in the account of memory (`thetis_types::account`): its metrics, warnings in the log, and the caches of storage.

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::Catalog;
use thetis_types::account::{Account, Purpose};
use thetis_types::jobs::Job;
use thetis_types::measure::{Figure, Samples};

use crate::supervisor::Tasks;

/// The log warns of refusals at most once in this time.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// How often the caches are counted.
const COUNT_EVERY: Duration = Duration::from_secs(1);

/// How often the caches are emptied in any case. One replay of old records would otherwise keep its memory for ever.
const EMPTY_EVERY_MS: u64 = 24 * 60 * 60 * 1000;

/// Counts the caches of all stores until the node stops, and empties them when the account is full.
pub(crate) fn count_caches(catalog: Arc<Catalog>, account: Account, tasks: &mut Tasks) {
    let mut charge = account.count(Purpose::Caches, 0);
    let clock = catalog.environment().clock.clone();
    let mut emptied_ms = clock.wall_ms();
    tasks.job(Job::every("caches", COUNT_EVERY), move || {
        let stores = catalog.stores();
        let bytes = || stores.iter().map(|store| store.cache_bytes()).sum();
        charge.set(bytes());
        let now_ms = clock.wall_ms();
        let is_due = now_ms.abs_diff(emptied_ms) >= EMPTY_EVERY_MS;
        if is_due || account.free_bytes(Purpose::Caches) == 0 {
            stores.iter().for_each(|it| it.drop_caches());
            charge.set(bytes());
        }
        if is_due {
            emptied_ms = now_ms;
            // Free pages between used ones would otherwise add up over months.
            thetis_types::heap::trim();
        }
    });
}

/// Logs refusals until the node stops. Some protocols have no way to tell the client why.
pub(crate) fn warn_of_refusals(account: Account, tasks: &mut Tasks) {
    let mut known = Purpose::ALL.map(|purpose| (purpose, 0));
    tasks.job(Job::every("refusals", WARN_EVERY), move || {
        for (purpose, before) in &mut known {
            let now = account.refusals(*purpose);
            let refusals = now - std::mem::replace(before, now);
            if refusals > 0 {
                tracing::warn!(refusals, "{}", account.refusal(*purpose));
            }
        }
    });
}

pub(crate) fn measure(account: &Account, samples: &mut Samples) {
    let help = "Limit of the memory that clients make the node keep";
    samples.gauge("kept_memory_max_bytes", help, account.bytes_max() as u64);
    for purpose in Purpose::ALL {
        let labels = [("purpose", purpose.name())];
        #[expect(clippy::cast_precision_loss, reason = "a metric")]
        let used = Figure::Gauge(account.used_bytes(purpose) as f64);
        let help = "Estimate of the memory that clients make the node keep";
        samples.add("kept_memory_bytes", help, &labels, used);
        let help = "Times that something new was refused or held back for lack of memory";
        let refusals = Figure::Counter(account.refusals(purpose));
        samples.add("kept_memory_refusals", help, &labels, refusals);
    }
}

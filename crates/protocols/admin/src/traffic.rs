//! What this node measures of its topics, its clients and its disk. The API and the metrics both read it here.
//!
//! ```text
//! streams count records   -> rates: totals and a short history by topic
//! streams list extents    -> sizes
//! listeners count clients -> thetis_net::usage
//! ```

mod filling;
pub(crate) mod rates;
pub(crate) mod sizes;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_catalog::Catalog;
use thetis_net::usage::Usage;

use rates::Rates;
use sizes::Sizes;

/// The measurements of one node. The node calls [`Traffic::sample`] and [`Traffic::measure_sizes`] at intervals.
pub struct Traffic {
    catalog: Arc<Catalog>,
    data_dir: PathBuf,
    started: Duration,
    pub(crate) clients: Arc<Usage>,
    pub(crate) rates: Mutex<Rates>,
    pub(crate) sizes: Sizes,
    pub(crate) filling: Mutex<filling::Filling>,
}

impl Traffic {
    /// The time between two samples.
    pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(rates::INTERVAL_MS as u64);
    /// The time between two rounds that measure sizes.
    pub const SIZES_INTERVAL: Duration = Duration::from_secs(30);

    /// Of a node that starts now.
    #[must_use]
    pub fn new(catalog: Arc<Catalog>, clients: Arc<Usage>, data_dir: PathBuf) -> Traffic {
        let started = catalog.environment().clock.monotonic();
        let rates = Mutex::new(Rates::new(started));
        Traffic {
            catalog,
            data_dir,
            started,
            clients,
            rates,
            sizes: Sizes::default(),
            filling: Mutex::default(),
        }
    }

    /// Samples the counters of all streams and connections, and the free space. Keeps nothing for a topic without traffic.
    pub fn sample(&self) {
        if let Some(disk) = self.disk() {
            self.filling.lock().add(self.now(), disk.free_bytes);
        }
        self.clients.sample();
        let mut active = Vec::new();
        for topic in self.catalog.list() {
            let traffic =
                topic.here().filter_map(|it| it.usage().take_traffic()).reduce(rates::sum);
            active.extend(traffic.map(|traffic| (topic.id, traffic)));
        }
        let mut rates = self.rates.lock();
        rates.add_sample(self.now(), active);
        rates.forget_deleted(&self.catalog);
    }

    /// Corrects the estimated sizes that were shown since the last call. May wait for the object store or other nodes.
    pub fn measure_sizes(&self) {
        self.sizes.measure_wanted(&self.catalog);
    }

    pub(crate) fn now(&self) -> Duration {
        self.catalog.environment().clock.monotonic()
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.now().saturating_sub(self.started)
    }

    /// As `df` counts: blocks that only root may use are left out.
    pub(crate) fn disk(&self) -> Option<DiskSpace> {
        let stat = rustix::fs::statvfs(&self.data_dir).ok()?;
        let used_bytes = stat.f_blocks.saturating_sub(stat.f_bfree).saturating_mul(stat.f_frsize);
        let free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
        Some(DiskSpace { total_bytes: used_bytes.saturating_add(free_bytes), free_bytes })
    }
}

/// A rate. Less than a second counts as one, so that a node that has just started shows no peak.
pub(crate) fn per_second(count: u64, time: Duration) -> f64 {
    count as f64 / time.as_secs_f64().max(1.0)
}

pub(crate) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The size of a file system, without the blocks that only root may use.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DiskSpace {
    /// Used and free bytes.
    pub total_bytes: u64,
    /// Free bytes.
    pub free_bytes: u64,
}

//! Names a disk that hangs in `/health` and the metrics, and connects the cluster's verdict on the disk to the
//! listeners and the metadata. Nothing here waits for the disk.

use std::path::PathBuf;
use std::time::Duration;

use thetis_cluster::DiskState;
use thetis_types::measure::Samples;
use thetis_types::{Fault, FaultCode};

use crate::service::{Context, Service};
use crate::storage::Storage;

/// A write or flush that has not returned after this time is a fault, whatever other nodes' disks do.
const STALL_MAX: Duration = Duration::from_secs(5);

pub(crate) struct DiskHealth {
    storage: Storage,
    data: PathBuf,
}

impl DiskHealth {
    pub(crate) fn of(context: &Context<'_>) -> DiskHealth {
        DiskHealth { storage: context.storage.clone(), data: context.settings.data_dir.clone() }
    }

    pub(crate) fn open(context: &Context<'_>) -> DiskHealth {
        if let Some(node) = context.storage.clustered() {
            node.follow_disk_state(context.clients.suspension.clone());
        }
        DiskHealth::of(context)
    }

    fn stall(&self) -> Duration {
        match &self.storage {
            Storage::Alone(thetis) => thetis.journal().disk_stall(),
            Storage::Clustered(node) => node.cluster().disk_watch.stall(),
        }
    }

    fn state(&self) -> DiskState {
        self.storage.clustered().map(|node| node.cluster().disk_watch.state()).unwrap_or_default()
    }

    /// The fault, if the disk hangs.
    pub(crate) fn hang(&self) -> Option<Fault> {
        let effect = match (self.state(), self.stall()) {
            (DiskState::Hung, _) => "this node serves no clients until it flushes again".to_owned(),
            (_, stall) if stall < STALL_MAX => return None,
            (_, stall) => format!("a write or flush has not returned for {} s", stall.as_secs()),
        };
        let data = self.data.display();
        let what = format!("the disk of {data} hangs: {effect}; check the device");
        Some(Fault::new(FaultCode::DiskHanging, "disk", what).aged(self.stall()))
    }
}

impl Service for DiskHealth {
    fn metrics(&self, into: &mut Samples) {
        let help = "Age of the oldest write or flush of a journal that the disk has not finished";
        into.gauge("journal_stall_seconds", help, self.stall().as_secs());
        if self.storage.clustered().is_some() {
            let help = "1 while this node's disk hangs or is much slower than those of other nodes";
            into.gauge("cluster_disk_slow", help, u64::from(self.state() != DiskState::Sound));
        }
    }
}

//! The jobs that compact topics and extend Pulsar's compacted views, and their pace.

use std::sync::Arc;
use std::time::Duration;

use thetis_pulsar::Front;
use thetis_types::jobs::{self, Job};
use tokio::time::Instant;

use crate::service::Context;
use crate::supervisor::Tasks;

/// Longest pause between two pieces of work: a longer piece has mostly waited.
const PAUSE_MAX: Duration = Duration::from_millis(10);

pub(crate) fn run(context: &Context<'_>, pulsar: Arc<Front>, tasks: &mut Tasks) {
    let interval = context.settings.maintenance_interval;
    let compactor = context.compactor.clone();
    let catalog = context.storage.catalog().clone();
    tasks.job(Job::every("compaction", interval), move || {
        jobs::each(catalog.media().into_iter().map(|medium| {
            let compactor = compactor.clone();
            (medium.to_string(), move || _ = compactor.compact_in(medium, &mut pace()))
        }));
    });
    tasks.job(Job::every("views", interval), move || pulsar.extend_views(&mut pace()));
}

/// Leaves processor and device to producers for half of the time.
fn pace() -> impl FnMut() -> bool {
    let mut began = Instant::now();
    move || {
        std::thread::sleep(began.elapsed().min(PAUSE_MAX));
        began = Instant::now();
        jobs::advance()
    }
}

//! The jobs that sample what the API and the metrics show. A node without an admin listener has them too, because other
//! nodes ask it.

use std::sync::Arc;

use thetis_admin::{Backend, Traffic};
use thetis_types::jobs::Job;

use crate::supervisor::Tasks;

pub(crate) fn run(backend: &Arc<Backend>, tasks: &mut Tasks) {
    let mut start = |name, interval, step: fn(&Backend)| {
        let backend = backend.clone();
        tasks.job(Job::every(name, interval), move || step(&backend));
    };
    start("rates", Traffic::SAMPLE_INTERVAL, |it| it.traffic.sample());
    start("sizes", Traffic::SIZES_INTERVAL, |it| it.traffic.measure_sizes());
    start("health", Backend::WATCH_INTERVAL, Backend::watch_faults);
}

//! Samples the rates and sizes that the API and the metrics show. A node without an admin listener does so too, because
//! other nodes ask it.

use std::sync::Arc;

use thetis_admin::Traffic;

use crate::service::Service;
use crate::supervisor::{Stop, Tasks};

/// One kind of round. Each has its own task, so a slow object store delays no sample.
struct Rounds {
    name: &'static str,
    traffic: Arc<Traffic>,
    round: fn(&Traffic),
}

pub(crate) fn run(traffic: &Arc<Traffic>, tasks: &mut Tasks) {
    let rounds = |name, round| Arc::new(Rounds { name, traffic: traffic.clone(), round });
    tasks.maintain(rounds("the sampling of rates", Traffic::sample), Traffic::SAMPLE_INTERVAL);
    tasks.maintain(
        rounds("the measuring of sizes", Traffic::measure_sizes),
        Traffic::SIZES_INTERVAL,
    );
}

impl Service for Rounds {
    fn run(&mut self, _: &mut Tasks) {}

    fn maintenance_name(&self) -> Option<&'static str> {
        Some(self.name)
    }

    fn maintain(&self, _: &Stop) {
        (self.round)(&self.traffic);
    }
}

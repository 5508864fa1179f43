//! The service that keeps the tables of topics: gives their steps threads, and ends them.

mod calendar;
mod place;

use std::sync::Arc;
use std::time::Duration;

use thetis_admin::{Backend, OpenWarehouse};
use thetis_table::{Settings, Tables, Topics};
use thetis_types::jobs::{self, Job, Next};
use thetis_types::measure::Samples;

pub(crate) use self::place::check;
use crate::Error;
use crate::service::{Context, Service};
use crate::supervisor::Tasks;

/// Time between two looks at what is due.
const TICK: Duration = Duration::from_millis(200);
/// The same while no topic has a table.
const UNUSED_TICK: Duration = Duration::from_secs(1);
/// How long a stop waits for steps. One that waits for a store is left behind, which is as safe as a crash.
const STOP_WAIT_MAX: Duration = Duration::from_secs(2);
/// A step may rewrite many files.
const STALL_MAX: Duration = Duration::from_secs(10 * 60);

#[derive(Clone)]
pub(crate) struct TableService {
    tables: Arc<Tables>,
    has_own_catalog: bool,
}

impl TableService {
    pub(crate) fn open(context: &Context<'_>) -> Result<TableService, Error> {
        let (settings, catalog) = (context.settings, context.storage.catalog());
        let topics = Topics {
            catalog: catalog.clone(),
            committed: context.committed.clone(),
            compactor: context.compactor.clone(),
            resolver: context.resolver.clone(),
        };
        let sizes = Settings {
            upkeep_interval: settings.table_upkeep_interval,
            snapshot_age: settings.table_snapshot_age,
            orphan_age: settings.table_orphan_age,
            ..Settings::with_memory(usize::try_from(settings.table_memory.0).unwrap_or(usize::MAX))
        };
        let node = context.storage.clustered().map_or(1, |it| it.cluster().node());
        let place = place::open(settings, catalog, context.storage.clustered().is_some())?;
        let tables = Tables::new(topics, place, sizes, node);
        Ok(TableService { tables, has_own_catalog: settings.table_catalog.0.is_none() })
    }

    /// Lets the admin listener tell of the tables.
    pub(crate) fn add_to(self, backend: Backend) -> Backend {
        let tables = self.tables.clone();
        let open: OpenWarehouse = Box::new(move || tables.warehouse().map_err(|it| it.to_string()));
        let warehouse = self.has_own_catalog.then_some(open);
        Backend { tables: Some(self.tables), warehouse, ..backend }
    }
}

impl Service for TableService {
    fn run(&mut self, tasks: &mut Tasks) {
        let tables = self.tables.clone();
        let job =
            Job { stall_max: STALL_MAX, stop_wait: STOP_WAIT_MAX, ..Job::every("tables", TICK) };
        tasks.job(job, move || begin_due(&tables));
        let (tables, mut stop) = (self.tables.clone(), tasks.stop());
        tasks.spawn("the stop of tables", async move {
            thetis_net::told_to_stop(&mut stop).await;
            tables.stop();
        });
    }

    fn metrics(&self, into: &mut Samples) {
        self.tables.metrics(into);
    }
}

fn begin_due(tables: &Arc<Tables>) -> Next {
    if tables.is_unused() {
        return Next::After(UNUSED_TICK);
    }
    for step in tables.due() {
        // The table would wait for this step for ever, so the node has to end.
        jobs::spawn(step).expect("the system has a thread for a table");
    }
    Next::Usual
}

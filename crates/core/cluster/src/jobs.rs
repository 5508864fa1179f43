//! The background jobs of a cluster's node (docs/design/jobs.md): following the changes of other nodes, and moving
//! partitions. What is to move is decided elsewhere.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, Drains, move_requests_key};
use thetis_types::jobs::{self, Job, Jobs, Next};
use thetis_types::thread;

use crate::local::LOOK_EVERY;

/// Time between two steps in which parts that were left are trimmed and deleted.
const COLLECT_EVERY: Duration = Duration::from_secs(2);

/// A search that finds nothing to drain is followed by a pause of so many times what it took, up to the limit: there may be
/// very many partitions that have moved.
const DRAIN_PAUSE_SHARE: u32 = 50;
const DRAIN_PAUSE_MAX: Duration = Duration::from_secs(5);

/// A job whose step must have ended before the node hands its shards over.
pub(crate) fn awaited(name: &'static str, interval: Duration) -> Job {
    Job { stop_wait: Duration::MAX, ..Job::every(name, interval) }
}

/// Starts the jobs that keep `catalog` current and move its partitions.
pub(crate) fn start_catalog_jobs(jobs: &Jobs, catalog: &Arc<Catalog>) -> io::Result<()> {
    // These three wait for a change within their steps.
    start(jobs, catalog, "topic-changes", Duration::ZERO, follow_topics)?;
    start(jobs, catalog, "place-changes", Duration::ZERO, follow_places)?;
    start(jobs, catalog, "moves", Duration::ZERO, mover())?;
    start(jobs, catalog, "earlier-parts", COLLECT_EVERY, |it| it.earlier_parts.collect())?;
    start(jobs, catalog, "drains", LOOK_EVERY, |it| drain(it, Drains::Unthrottled))?;
    start(jobs, catalog, "throttled-drains", LOOK_EVERY, |it| drain(it, Drains::Throttled))
}

fn start<N: Into<Next>>(
    jobs: &Jobs,
    catalog: &Arc<Catalog>,
    name: &'static str,
    interval: Duration,
    mut step: impl FnMut(&Catalog) -> N + Send + 'static,
) -> io::Result<()> {
    let catalog = Arc::clone(catalog);
    jobs.start(awaited(name, interval), move || step(&catalog)).map(drop)
}

fn follow_topics(catalog: &Catalog) {
    if let Err(error) = catalog.refresh_heard() {
        jobs::failed("topics", error);
    }
    // Also without a change: this node may have taken over a shard whose leader had not confirmed.
    if let Err(error) = catalog.closings.confirm() {
        jobs::delayed("deleted topics", error);
    }
    catalog.wait_for_topics(LOOK_EVERY);
}

fn follow_places(catalog: &Catalog) {
    if let Err(error) = catalog.moves.follow_places() {
        jobs::failed("moved partitions", error);
    }
    catalog.moves.wait_for_places(LOOK_EVERY);
}

/// The step that carries out requests to move.
fn mover() -> impl FnMut(&Catalog) {
    let (mut watch, mut has_none) = (None, false);
    move |catalog| {
        if watch.is_none() {
            watch = catalog.environment().meta.watch(&move_requests_key()).ok();
            has_none = false;
        }
        // While there are any: this node may get their shard, or what they wait for may come.
        if !has_none {
            let done = catalog.moves.run(&jobs::advance);
            has_none = done.inspect_err(|it| jobs::delayed("requests", it)).unwrap_or(false);
        }
        match &watch {
            Some(watch) => has_none &= watch.wait(LOOK_EVERY).is_none(),
            None => thread::sleep(LOOK_EVERY),
        }
    }
}

fn drain(catalog: &Catalog, queue: Drains) -> Next {
    let clock = &catalog.environment().clock;
    let begun = clock.monotonic();
    if catalog.earlier_parts.drain_some(queue, &jobs::advance) {
        return Next::After(Duration::ZERO);
    }
    let took = clock.monotonic().saturating_sub(begun);
    Next::After((took * DRAIN_PAUSE_SHARE).clamp(LOOK_EVERY, DRAIN_PAUSE_MAX))
}

//! Measures the load of this node's partitions, and asks other nodes for theirs (docs/design/peer-port.md#load). Load is
//! never stored: it changes all the time, and every node reads what metadata has.
//!
//! A node measures when it is asked, so all reports cover the same period. By timers of their own, nodes would see different
//! parts of a burst, and an even load would look uneven.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_catalog::Catalog;
use thetis_stream::Stream;
use thetis_types::sync::Mutex;
use thetis_types::{ColdSort, Home, StreamId, map_of};

use crate::calls::{self, LoadReport, LoadRequest, PartitionReport};
use crate::local::LocalNode;
use crate::planner::{DiskUse, EARLIER_PARTS_MAX};
use crate::records::State;

/// What an append counts for besides its bytes.
const APPEND_BYTES: u64 = 1 << 10;

/// Partitions in a report: the busiest, and the largest if those are asked for.
const BUSIEST_MAX: usize = 1_000;
const LARGEST_MAX: usize = 100;

/// How long a node may take for its report.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(3);

/// Turns the counters of streams into rates.
#[derive(Default)]
struct Meter {
    /// By the monotonic clock.
    measured_at: Duration,
    /// By part: the work counted until then. It begins anew with each leader.
    counted: BTreeMap<StreamId, u64>,
}

fn partitions_here(catalog: &Catalog) -> impl Iterator<Item = Stream> {
    catalog.list().into_iter().flat_map(|topic| Vec::from_iter(topic.here().cloned()))
}

fn earlier_shards(stream: &Stream) -> Vec<u32> {
    stream.draining().earlier().iter().map(|it| it.part.shard().0).collect()
}

impl Meter {
    /// The load since the last call. A partition that was not here then has none yet.
    fn measure(&mut self, catalog: &Catalog) -> LoadReport {
        let now = catalog.environment().clock.monotonic();
        let passed = now.saturating_sub(std::mem::replace(&mut self.measured_at, now));
        let before = std::mem::take(&mut self.counted);
        let mut report = LoadReport::default();
        let mut notable = Vec::new();
        for stream in partitions_here(catalog) {
            let head = stream.head();
            let appends = head.version.0.saturating_mul(APPEND_BYTES);
            let work =
                head.bytes.saturating_add(appends).saturating_add(stream.usage().bytes_read());
            self.counted.insert(stream.part(), work);
            let done = before.get(&stream.part()).map_or(0, |before| work.saturating_sub(*before));
            let load = (u128::from(done) * 1_000).checked_div(passed.as_millis()).unwrap_or(0);
            let load = u64::try_from(load).unwrap_or(u64::MAX);
            report.load = report.load.saturating_add(load);
            let has_moved = stream.part() != stream.id();
            let earlier = if has_moved { earlier_shards(&stream) } else { Vec::new() };
            if load > 0 || earlier.len() >= EARLIER_PARTS_MAX {
                notable.push((stream.id().0, PartitionReport { load, bytes: 0, earlier }));
            }
        }
        notable
            .cold_sort_by_key(|(_, it)| Reverse((it.earlier.len() >= EARLIER_PARTS_MAX, it.load)));
        report.partitions = map_of(notable.into_iter().take(BUSIEST_MAX));
        report
    }
}

/// Exchanges reports with the other nodes.
pub(crate) struct LoadReports {
    local: Arc<LocalNode>,
    catalog: Arc<Catalog>,
    meter: Mutex<Meter>,
    /// The time between two requests of the node that plans.
    interval: OnceLock<Duration>,
    /// The last measurement of this node.
    pub(crate) own: Mutex<LoadReport>,
}

impl LoadReports {
    pub(crate) fn new(local: &Arc<LocalNode>, catalog: &Arc<Catalog>) -> Arc<Self> {
        let (meter, interval, own) = Default::default();
        Arc::new(Self { local: local.clone(), catalog: catalog.clone(), meter, interval, own })
    }

    /// Notes the use of the disk. Measures the load, for the metrics, if no request has come for a while.
    pub(crate) fn keep_current(&self, disk: Option<DiskUse>) {
        self.own.lock().disk = disk;
        self.measure_after(|interval| interval.saturating_mul(3) / 2);
    }

    fn measure_after(&self, age: impl Fn(Duration) -> Duration) {
        let mut meter = self.meter.lock();
        let passed = self.local.now().saturating_sub(meter.measured_at);
        if self.interval.get().is_some_and(|interval| passed >= age(*interval)) {
            let report = meter.measure(&self.catalog);
            let mut own = self.own.lock();
            *own = LoadReport { disk: own.disk, ..report };
        }
    }

    /// From now on other nodes get this one's report.
    pub(crate) fn share_load(self: &Arc<Self>, interval: Duration) {
        self.interval.get_or_init(|| interval);
        self.meter.lock().measure(&self.catalog);
        let node = Arc::downgrade(self);
        calls::LOAD.serve(&self.local.replica_service, move |LoadRequest { with_largest }| {
            Some(node.upgrade()?.report(with_largest))
        });
    }

    fn report(&self, with_largest: bool) -> LoadReport {
        // A request soon after another one, as from a command, would get a period that is too short to tell anything.
        self.measure_after(|interval| interval / 2);
        let mut report = self.own.lock().clone();
        if !with_largest {
            return report;
        }
        let is_on_disks = |stream: &Stream| {
            stream.profile().home() == Home::Journal && !stream.profile().needs_objects()
        };
        let mut largest: Vec<Stream> = partitions_here(&self.catalog).filter(is_on_disks).collect();
        // By what they ever had: what they have takes a read.
        largest.sort_by_cached_key(|stream| Reverse(stream.head().bytes));
        for stream in largest.into_iter().take(LARGEST_MAX) {
            let partition = report.partitions.entry(stream.id().0).or_default();
            partition.bytes = stream.readable_bytes().unwrap_or(0);
            partition.earlier = earlier_shards(&stream);
        }
        report
    }

    /// The reports of the live nodes that respond in time.
    pub(crate) fn reports(&self, with_largest: bool, state: &State) -> BTreeMap<u32, LoadReport> {
        let others = state.live_others(self.local.me);
        let responses = self.local.ask_each("cluster-load", others, move |service, peer| {
            calls::LOAD.send(service, peer, LoadRequest { with_largest })
        });
        let mut reports = map_of([(self.local.me, self.report(with_largest))]);
        while let Ok((node, report)) = responses.recv_timeout(REPORT_WAIT_MAX) {
            reports.insert(node, report);
        }
        reports
    }
}

//! What the service remembers of one table between steps: when the next one is due, and what operators are told. No I/O.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::config::TABLE;
use thetis_catalog::{Catalog, Topic};
use thetis_iceberg::Table;
use thetis_report::{TableContents, TableFault, TablePartition, TableStatus};
use thetis_stream::Stream;
use thetis_types::{ColdSort, Fault, FaultCode, Offset, map_of};

use crate::topic::{Span, led, origin_of};
use crate::{Appender, Error, Keeper, Place, Position, Step};

/// The bounds of the time between two looks at a table without new records. Another program may drop it or roll it back.
const IDLE_MIN: Duration = Duration::from_secs(2);
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The bounds of the backoff after a failed step.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// A failure is reported once it has lasted so long. Shorter ones come with every change of leaders.
const FAULT_AFTER: Duration = Duration::from_secs(2);
/// A wait for the steps of other tables is reported once it has lasted so long.
const QUEUED_SHOWN_AFTER: Duration = Duration::from_secs(30);
/// How long a loss of records is a warning.
pub(crate) const LOSS_SHOWN: Duration = Duration::from_secs(3_600);
/// Warnings that a node reports.
pub(crate) const WARNINGS_MAX: usize = 20;

pub(crate) struct Slot {
    /// Tells it from an earlier slot of the same topic, whose step may still run.
    pub(crate) serial: u64,
    pub(crate) topic: Arc<Topic>,
    lanes: BTreeMap<u32, Lane>,
    pub(crate) append: Work<Appender>,
    pub(crate) upkeep: Work<Keeper>,
    pub(crate) seen: Seen,
    /// The last loss of records, and when it was found.
    pub(crate) loss: Option<(Duration, String)>,
    /// How a copy differs from its source, and since when this node knows of a difference.
    differences: (Duration, Vec<String>),
    /// Whether it is behind because its records are costly.
    pub(crate) is_slowed: bool,
    /// Since when a step is due, and other tables have all the turns.
    pub(crate) queued_since: Option<Duration>,
}

/// What the table is known to contain.
#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) contents: Option<TableContents>,
    /// When the step ended that found that.
    at: Duration,
}

/// A partition that this node leads.
struct Lane {
    stream: Stream,
    /// None until the table was read.
    position: Option<Position>,
    /// Where it began when it was first seen, until the table has passed that.
    first_start: Option<u64>,
    /// Its bytes ever when the last step began.
    bytes: u64,
    /// An offset that the table has not reached, and since when a record before it has waited.
    waiting: Option<(u64, Duration)>,
}

/// The steps of one kind. Times are monotonic.
pub(crate) struct Work<W> {
    /// None while it runs, and before its first step.
    pub(crate) worker: Option<W>,
    pub(crate) is_running: bool,
    /// When the last step began; none if the next one is due at once.
    pub(crate) begun: Option<Duration>,
    ended: Duration,
    has_more: bool,
    failure: Option<Failure>,
}

struct Failure {
    since: Duration,
    message: String,
    is_reported: bool,
}

impl<W> Default for Work<W> {
    fn default() -> Work<W> {
        Work {
            worker: None,
            is_running: false,
            begun: None,
            ended: Duration::ZERO,
            has_more: false,
            failure: None,
        }
    }
}

impl<W> Work<W> {
    /// Whether its next step is likely to take long.
    pub(crate) fn is_slow(&self) -> bool {
        self.has_more || self.failure.is_some()
    }

    /// Whether a step has ended that began after [`Work::begun`] was cleared, and has left nothing to do at once.
    pub(crate) fn has_rested(&self) -> bool {
        self.begun.is_some() && !self.is_running && !self.has_more
    }

    /// When the next step is due; none while one runs.
    pub(crate) fn due(&self, interval: Duration) -> Option<Duration> {
        (!self.is_running).then(|| match (self.begun, &self.failure) {
            (None, _) => Duration::ZERO,
            (_, Some(it)) => {
                self.ended
                    + (self.ended.saturating_sub(it.since) / 2).clamp(BACKOFF_MIN, BACKOFF_MAX)
            }
            _ if self.has_more => self.ended,
            (Some(begun), None) => begun.saturating_add(interval),
        })
    }

    pub(crate) fn begin(&mut self, now: Duration) -> Option<W> {
        (self.is_running, self.begun) = (true, Some(now));
        self.worker.take()
    }

    pub(crate) fn end(
        &mut self,
        topic: &str,
        worker: Option<W>,
        step: Result<Step, Error>,
        now: Duration,
    ) {
        (self.worker, self.is_running, self.ended) = (worker, false, now);
        self.has_more = matches!(step, Ok(Step::More));
        let before = self.failure.take();
        let was_reported = before.as_ref().is_some_and(|it| it.is_reported);
        match step {
            Ok(_) if was_reported => tracing::info!(topic, "the table works again"),
            Ok(_) | Err(Error::Stopped) => {}
            Err(error) => {
                let since = before.map(|it| it.since).or(self.begun).unwrap_or(now);
                let is_reported = now.saturating_sub(since) >= FAULT_AFTER;
                if is_reported && !was_reported {
                    tracing::warn!(topic, %error, "the table has a fault; the node keeps trying");
                }
                self.failure = Some(Failure { since, message: error.to_string(), is_reported });
            }
        }
    }

    fn fault(&self) -> Option<&Failure> {
        self.failure.as_ref().filter(|it| it.is_reported)
    }
}

impl Seen {
    /// Takes `table` from a step that ran during `step`.
    pub(crate) fn update(&mut self, table: &Table, step: &Range<Duration>) {
        let updated_ms = table.committed_ms().unwrap_or_default();
        // Appends and upkeep run side by side. An older snapshot is news only from a later step: it was rolled back to.
        let is_older = self.contents.as_ref().is_some_and(|it| updated_ms < it.updated_ms);
        if is_older && step.start < self.at {
            return;
        }
        self.at = step.end;
        let totals = table.totals();
        // The step itself reports a table that cannot be read.
        let doubts = crate::differences::doubts(table).unwrap_or_default();
        let is_new = |doubt: &&String| self.contents.iter().all(|it| !it.doubts.contains(doubt));
        for doubt in doubts.iter().filter(is_new) {
            tracing::warn!(table = table.location(), "{doubt}");
        }
        self.contents = Some(TableContents {
            location: table.location().to_owned(),
            metadata_location: table.metadata_location().to_owned(),
            updated_ms,
            rows: totals.rows.saturating_sub(totals.deletes),
            data_files: totals.data_files,
            delete_files: totals.delete_files,
            bytes: totals.bytes,
            snapshots: table.snapshots() as u64,
            doubts,
        });
    }
}

impl Lane {
    fn next(&self) -> u64 {
        self.position.as_ref().map_or_else(|| self.stream.trim_offset().0, |it| it.next)
    }

    /// Offsets that are lost, and that no commit has counted yet.
    fn trimmed(&self) -> u64 {
        self.stream.trim_offset().0.saturating_sub(self.next())
    }

    /// Notes since when records wait.
    fn watch(&mut self, now: Duration) {
        let (next, end) = (self.next(), self.stream.committed_end().0);
        self.waiting = self.waiting.filter(|it| next < it.0).or((next < end).then_some((end, now)));
    }
}

impl Slot {
    pub(crate) fn new(serial: u64, topic: Arc<Topic>) -> Slot {
        let (lanes, append, upkeep) = Default::default();
        Slot {
            serial,
            topic,
            lanes,
            append,
            upkeep,
            seen: Seen::default(),
            loss: None,
            differences: Default::default(),
            is_slowed: false,
            queued_since: None,
        }
    }

    /// Takes the topic as it is now, with the partitions that have come and gone.
    pub(crate) fn follow(&mut self, topic: Arc<Topic>, catalog: &Catalog) {
        let mut lanes = BTreeMap::new();
        for (partition, stream) in led(&topic) {
            let known = self.lanes.remove(&partition).filter(|it| it.stream.is_same(stream));
            let lane = known.unwrap_or_else(|| {
                // Its records may have waited on another node.
                self.append.begun = None;
                catalog.tables.set_offset(stream.id(), None);
                let first_start = Some(stream.trim_offset().0);
                Lane {
                    stream: stream.clone(),
                    position: None,
                    first_start,
                    bytes: 0,
                    waiting: None,
                }
            });
            lanes.insert(partition, lane);
        }
        self.release(catalog);
        (self.topic, self.lanes) = (topic, lanes);
    }

    pub(crate) fn release(&self, catalog: &Catalog) {
        self.lanes.values().for_each(|it| catalog.tables.set_offset(it.stream.id(), None));
    }

    /// The offsets of this node's partitions that the table lacks.
    pub(crate) fn lag(&self) -> u64 {
        self.lanes.values().map(|it| it.stream.committed_end().0.saturating_sub(it.next())).sum()
    }

    /// The leader of the first partition does the upkeep.
    pub(crate) fn does_upkeep(&self) -> bool {
        self.lanes.contains_key(&0) && self.seen.contents.is_some()
    }

    /// When the next commit is due: after the interval, or sooner if a batch is full or retention might pass the table.
    pub(crate) fn append_due(&mut self, now: Duration, batch_bytes: usize) -> Option<Duration> {
        self.lanes.values_mut().for_each(|lane| lane.watch(now));
        let config = self.topic.config();
        let interval = Duration::from_millis(config.table_interval_ms.unsigned_abs());
        if self.lanes.values().all(|it| it.waiting.is_none()) {
            return self.append.due(interval.clamp(IDLE_MIN, IDLE_MAX));
        }
        let hold_bytes =
            u64::try_from(config.table_hold_bytes).ok().filter(|it| *it > 0).unwrap_or(u64::MAX);
        let new: u64 =
            self.lanes.values().map(|it| it.stream.head().bytes.saturating_sub(it.bytes)).sum();
        self.append.due(if new > (batch_bytes as u64).min(hold_bytes / 2) {
            Duration::ZERO
        } else if self.seen.contents.as_ref().is_none_or(|it| it.snapshots == 0) {
            // A new table shows its first rows soon, even with a long interval.
            interval.min(IDLE_MIN)
        } else {
            interval
        })
    }

    /// What a step that begins now is to read.
    pub(crate) fn spans(&mut self) -> BTreeMap<u32, Span> {
        let span = |(partition, lane): (&u32, &mut Lane)| {
            lane.bytes = lane.stream.head().bytes;
            let start = lane.first_start.unwrap_or_else(|| lane.stream.trim_offset().0);
            (
                *partition,
                Span { stream: lane.stream.clone(), start, end: lane.stream.visible_end().0 },
            )
        };
        map_of(self.lanes.iter_mut().map(span))
    }

    /// Takes the positions that a step over `spans` has found, and lets retention and compaction go that far.
    pub(crate) fn advance(
        &mut self,
        spans: &BTreeMap<u32, Span>,
        positions: BTreeMap<u32, Position>,
        catalog: &Catalog,
    ) {
        let clock = &catalog.environment().clock;
        for (partition, position) in positions {
            let lane = self.lanes.get_mut(&partition);
            let Some(lane) = lane.filter(|it| it.stream.is_same(&spans[&partition].stream)) else {
                continue;
            };
            catalog
                .tables
                .set_offset(lane.stream.id(), Some(Offset(position.needed(clock.expiry_ms()))));
            lane.first_start.take_if(|start| position.next > *start);
            // Until it has caught up, the oldest record counts as waiting since the table fell behind.
            lane.waiting = lane.waiting.map(|(_, since)| (spans[&partition].end, since));
            lane.position = Some(position);
            lane.watch(clock.monotonic());
        }
    }

    pub(crate) fn set_differences(&mut self, all: Vec<String>, now: Duration) {
        let (since, known) = &mut self.differences;
        if all.len() > known.len() {
            tracing::error!(topic = self.topic.name, "{}", all.join(". "));
        }
        if known.is_empty() {
            *since = now;
        }
        *known = all;
    }

    fn faults(&self) -> impl Iterator<Item = (Duration, String)> {
        let append = self.append.fault().map(|it| (it.since, it.message.clone()));
        let upkeep = self.upkeep.fault().filter(|_| self.does_upkeep());
        let failure = append.or(upkeep.map(|it| (it.since, format!("upkeep: {}", it.message))));
        let (since, differences) = &self.differences;
        let differences = differences.iter().filter(|_| !self.lanes.is_empty());
        failure.into_iter().chain(differences.map(|it| (*since, it.clone())))
    }

    pub(crate) fn status(
        &self,
        place: &Place,
        node: u32,
        now: Duration,
        wall_ms: i64,
    ) -> TableStatus {
        let ms_since =
            |since| u64::try_from(now.saturating_sub(since).as_millis()).unwrap_or(u64::MAX);
        let partition = |(partition, lane): (&u32, &Lane)| {
            let position = lane.position.clone().unwrap_or_default();
            TablePartition {
                partition: *partition,
                next_offset: lane.next(),
                lag_records: lane.stream.committed_end().0.saturating_sub(lane.next()),
                lag_ms: lane.waiting.map_or(0, |it| ms_since(it.1)),
                bad_records: position.bad,
                lost_records: position.lost + lane.trimmed(),
                rewound_records: position.rewound,
            }
        };
        let fault = |(since, message)| TableFault {
            node,
            since_ms: wall_ms.saturating_sub_unsigned(ms_since(since)),
            message,
        };
        let origin = origin_of(&self.topic);
        TableStatus {
            topic: self.topic.name.clone(),
            table: place.table_of(&self.topic.name),
            mode: self.topic.configs().get(TABLE).to_owned(),
            is_keyed: origin.is_keyed,
            contents: self.seen.contents.clone(),
            partitions: self.lanes.iter().map(partition).collect(),
            faults: self.faults().map(fault).collect(),
        }
    }

    /// Each with whether it tells of a fault or a loss, and not only of a delay.
    fn warnings(&self, now: Duration) -> impl Iterator<Item = (bool, Fault)> {
        let trimmed: u64 = self.lanes.values().map(Lane::trimmed).sum();
        let recent = self.loss.as_ref().filter(|it| now < it.0 + LOSS_SHOWN).map(|it| it.1.clone());
        let loss = crate::append::loss(trimmed, 0).or(recent);
        let slowed = self.is_slowed.then(|| {
            "it is behind, because its records take long to decode; write smaller values, or set thetis.table=raw".to_owned()
        });
        let queued = self.queued_since.filter(|since| now >= *since + QUEUED_SHOWN_AFTER).map(|since| {
            format!("it has waited {} s for the commits of other tables; `thetis table list` shows which are behind", (now - since).as_secs())
        });
        let grave = self.faults().map(|it| it.1).chain(loss).map(|it| (true, it));
        let all = grave.chain(slowed.into_iter().chain(queued).map(|it| (false, it)));
        all.map(|(is_grave, what)| {
            let what = format!("the table of topic {:?}: {what}", self.topic.name);
            (is_grave, Fault::new(FaultCode::TableDegraded, &self.topic.name, what))
        })
    }
}

/// The warnings of these tables, faults and losses first, and how many more there are.
pub(crate) fn worst_warnings<'a>(
    slots: impl Iterator<Item = &'a Slot>,
    now: Duration,
) -> Vec<Fault> {
    let mut all = Vec::from_iter(slots.flat_map(|it| it.warnings(now)));
    all.cold_sort_by_key(|(is_grave, _)| !is_grave);
    let more = all.len().saturating_sub(WARNINGS_MAX);
    let more =
        (more > 0).then(|| format!("tables have {more} more warnings; see `thetis table list`"));
    let more = more.map(|what| Fault::new(FaultCode::TableDegraded, "tables", what));
    all.into_iter().take(WARNINGS_MAX).map(|(_, what)| what).chain(more).collect()
}

//! All tables of a node: follows the catalog, and decides which steps run now. The caller gives them threads.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::Topic;
use thetis_iceberg::{Table, Warehouse};
use thetis_report::{Dropped, Dropping, Failure, TableStatus};
use thetis_stream::{Payer, Purpose};
use thetis_types::measure::Samples;
use thetis_types::{ColdSort, Fault, FaultCode, jobs, set_of};

use crate::slot::{LOSS_SHOWN, Slot, WARNINGS_MAX, worst_warnings};
use crate::topic::{TopicSource, origin_of};
use crate::{Appender, Context, Error, Keeper, Place, Settings, Step, Topics};

/// Commits that are prepared at a time.
const APPENDS_MAX: usize = 3;
/// Those of them for tables that are behind or failing. The rest is left to tables that keep up.
const SLOW_APPENDS_MAX: usize = 2;
/// Files and snapshots of all tables whose metadata stays in memory between steps.
const CACHED_ITEMS_MAX: u64 = 20_000;
/// How long the deletion of a topic waits for its table, and how often it looks.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(10);
const FLUSH_POLL: Duration = Duration::from_millis(20);

/// One step. It blocks, and must be run: until then its table waits.
pub type Job = Box<dyn FnOnce() + Send>;

/// All tables of a node.
pub struct Tables {
    topics: Topics,
    place: Place,
    settings: Settings,
    node: u32,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By the name of the topic.
    slots: BTreeMap<String, Slot>,
    /// The catalog's count of changes when it was last followed.
    followed: Option<u64>,
    serial: u64,
    appends: usize,
    slow_appends: usize,
    is_in_upkeep: bool,
    /// The latest warnings about the tables of deleted topics, and when each was made.
    unfinished: VecDeque<(Duration, Fault)>,
}

impl State {
    /// The slot for which a step has ended, unless it is gone. Drops `table` if it has more than its share of the cache.
    fn ended(
        &mut self,
        topic: &Topic,
        serial: u64,
        step: &Range<Duration>,
        table: Option<&mut Option<Table>>,
    ) -> Option<&mut Slot> {
        let share = CACHED_ITEMS_MAX / self.slots.len().max(1) as u64;
        let slot = self.slots.get_mut(&topic.name).filter(|it| it.serial == serial)?;
        if let Some(table) = table {
            table.iter().for_each(|it| slot.seen.update(it, step));
            table.take_if(|it| {
                it.totals().data_files + it.totals().delete_files + it.snapshots() as u64 > share
            });
        }
        Some(slot)
    }
}

impl Tables {
    /// The tables of the node with this number. Does no I/O.
    #[must_use]
    pub fn new(topics: Topics, place: Place, settings: Settings, node: u32) -> Arc<Tables> {
        Arc::new(Tables { topics, place, settings, node, state: Mutex::default() })
    }

    /// The catalog and the storage of the tables. Blocks when it is first called.
    ///
    /// # Errors
    /// The node has no place for tables, or cannot open it.
    pub fn warehouse(&self) -> Result<Warehouse, Error> {
        Ok(self.context()?.warehouse.clone())
    }

    fn context(&self) -> Result<&Arc<Context>, Error> {
        self.place.open(&self.topics.catalog, &self.settings)
    }

    fn now(&self) -> Duration {
        self.topics.catalog.environment().clock.monotonic()
    }

    /// Whether no topic has a table, and none has changed since [`Tables::due`] was called. Does not block.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        let state = self.state.lock();
        state.slots.is_empty() && state.followed == Some(self.topics.catalog.changes())
    }

    /// Has running jobs end after their current request.
    pub fn stop(&self) {
        self.place.context.get().inspect(|it| it.is_stopped.store(true, Ordering::Relaxed));
    }

    /// The jobs to begin now. Call it several times a second, and when a job has ended. Blocks until the topics are loaded.
    pub fn due(self: &Arc<Self>) -> Vec<Job> {
        self.follow();
        let now = self.now();
        let State { slots, appends, slow_appends, is_in_upkeep, .. } = &mut *self.state.lock();
        let mut jobs = Vec::new();
        let due = slots
            .values_mut()
            .filter_map(|it| Some((it.append_due(now, self.settings.batch_bytes)?, it)));
        let mut due: Vec<_> = due.filter(|it| it.0 <= now).collect();
        due.cold_sort_by_key(|it| it.0);
        for (_, slot) in due {
            let slow = usize::from(slot.append.is_slow());
            if *appends < APPENDS_MAX && *slow_appends + slow <= SLOW_APPENDS_MAX {
                *appends += 1;
                *slow_appends += slow;
                slot.queued_since = None;
                jobs.push(self.clone().append(slot, slow));
            } else {
                slot.queued_since.get_or_insert(now);
            }
        }
        let kept = slots.values_mut().filter(|it| !*is_in_upkeep && it.does_upkeep());
        let due = kept.filter_map(|it| Some((it.upkeep.due(self.settings.upkeep_interval)?, it)));
        if let Some((_, slot)) = due.filter(|it| it.0 <= now).min_by_key(|it| it.0) {
            *is_in_upkeep = true;
            jobs.push(self.clone().upkeep(slot));
        }
        jobs
    }

    fn follow(&self) {
        let catalog = &self.topics.catalog;
        let changes = catalog.changes();
        let followed = self.state.lock().followed;
        let names = followed.and_then(|it| catalog.changed_since(it)).unwrap_or_else(|| {
            let with_tables = catalog.list().into_iter().filter(|it| it.has_table());
            set_of(
                with_tables
                    .map(|it| it.name.clone())
                    .chain(self.state.lock().slots.keys().cloned()),
            )
        });
        let State { slots, followed, serial, unfinished, .. } = &mut *self.state.lock();
        *followed = Some(changes);
        for name in names {
            let (topic, mut slot) = (catalog.get(&name), slots.remove(&name));
            let deleted =
                slot.as_ref().filter(|it| topic.as_ref().is_none_or(|now| now.id != it.topic.id));
            if let Some(lag @ 1..) = deleted.map(Slot::lag) {
                let what =
                    format!("the table of the deleted topic {name:?} lacks its last {lag} records");
                tracing::error!("{what}");
                unfinished.truncate(WARNINGS_MAX - 1);
                unfinished
                    .push_front((self.now(), Fault::new(FaultCode::TableDegraded, &name, what)));
            }
            let topic = topic.filter(|it| it.has_table());
            let is_over =
                |it: &mut Slot| topic.as_deref().map(origin_of) != Some(origin_of(&it.topic));
            slot.take_if(is_over).inspect(|it| it.release(catalog));
            let Some(topic) = topic else { continue };
            *serial += 1;
            let mut slot = slot.unwrap_or_else(|| Slot::new(*serial, topic.clone()));
            slot.follow(topic, catalog);
            slots.insert(name, slot);
        }
    }

    fn append(self: Arc<Self>, slot: &mut Slot, slow: usize) -> Job {
        let (topic, serial, spans) = (slot.topic.clone(), slot.serial, slot.spans());
        let begun = self.now();
        let mut appender = slot.append.begin(begun);
        Box::new(move || {
            jobs::work_on(format_args!("the table of topic {:?}", topic.name));
            let step = self.step(&topic, &mut appender, |context, appender| {
                if spans.is_empty() {
                    *appender = None;
                    return Ok(Step::Done);
                }
                if let (None, Some(catalog)) = (&appender, &self.place.external) {
                    let noted = self.topics.catalog.tables.note_external(&topic.name, catalog);
                    noted.map_err(Error::unavailable)?;
                }
                let source = TopicSource { topics: &self.topics, topic: &topic, spans: &spans };
                appender.get_or_insert_with(|| Appender::new(context, &topic.name)).step(&source)
            });
            let mut state = self.state.lock();
            state.appends -= 1;
            state.slow_appends -= slow;
            let table = appender.as_mut().map(|it| &mut it.table);
            let Some(slot) = state.ended(&topic, serial, &(begun..self.now()), table) else {
                return;
            };
            if let Some(Appender { positions, loss, is_slowed, differences, .. }) = &mut appender {
                if let Some(all) = differences.take() {
                    slot.set_differences(all, self.now());
                }
                slot.is_slowed = *is_slowed;
                slot.advance(&spans, std::mem::take(positions), &self.topics.catalog);
                slot.loss = loss.take().map(|it| (self.now(), it)).or(slot.loss.take());
            }
            slot.append.end(&topic.name, appender, step, self.now());
        })
    }

    fn upkeep(self: Arc<Self>, slot: &mut Slot) -> Job {
        let (topic, serial) = (slot.topic.clone(), slot.serial);
        let begun = self.now();
        let mut keeper = slot.upkeep.begin(begun);
        Box::new(move || {
            jobs::work_on(format_args!("the table of topic {:?}", topic.name));
            let step = self.step(&topic, &mut keeper, |context, keeper| {
                let keeper = keeper.get_or_insert_with(|| Keeper::new(context, &topic.name));
                let now_ms = self.topics.catalog.environment().clock.wall_ms();
                let interval_ms = topic.config().table_interval_ms;
                keeper.waits = (topic.partition_count() > 1).then_some((now_ms, interval_ms));
                if topic.config().table_upkeep { keeper.step() } else { keeper.heal() }
            });
            let mut state = self.state.lock();
            state.is_in_upkeep = false;
            let table = keeper.as_mut().map(|it| &mut it.table);
            if let Some(slot) = state.ended(&topic, serial, &(begun..self.now()), table) {
                slot.upkeep.end(&topic.name, keeper, step, self.now());
            }
        })
    }

    /// A panic is a fault of one table: the Parquet library panics on some damaged files.
    fn step<W>(
        &self,
        topic: &Topic,
        worker: &mut Option<W>,
        step: impl FnOnce(Arc<Context>, &mut Option<W>) -> Result<Step, Error>,
    ) -> Result<Step, Error> {
        let checked = || {
            self.place.check_shared(&self.topics.catalog, self.node)?;
            step(self.context()?.clone(), worker)
        };
        // Costs are shown by topic, so any partition can stand for it.
        let payer = Payer::new(Purpose::Table, topic.place(0).map(|it| (it.id(), 1)));
        catch_unwind(AssertUnwindSafe(|| payer.pays(checked))).unwrap_or_else(|_| {
            *worker = None;
            Err(Error::unavailable(
                "a step has panicked; this is a bug, and the log has the details",
            ))
        })
    }

    fn forget_external(&self, topic: &str) {
        let Some(catalog) = &self.place.external else { return };
        if let Err(error) = self.topics.catalog.tables.forget_external(topic, catalog) {
            tracing::warn!(topic, %error, "some metadata of the dropped table stays");
        }
    }

    /// Adds the counters of all tables together.
    pub fn metrics(&self, into: &mut Samples) {
        let (context, none) = (self.place.context.get(), Default::default());
        let counters = context.map_or(&none, |it| &it.counters);
        for (family, help, counter) in [
            ("table_commits", "Commits to tables, with merges", &counters.commits),
            (
                "table_conflicts",
                "Attempts to commit to a table that lost against another commit",
                &counters.conflicts,
            ),
            ("table_written_rows", "Rows added to tables", &counters.rows),
            (
                "table_merged_bytes",
                "Bytes written by merging the data files of tables",
                &counters.merged_bytes,
            ),
        ] {
            into.counter(family, help, counter.load(Ordering::Relaxed));
        }
        let bytes = context.map_or(0, |it| it.index_bytes.load(Ordering::Relaxed));
        into.gauge("table_index_bytes", "Memory of the key indexes of tables", bytes as u64);
    }
}

impl thetis_report::Tables for Tables {
    fn status(&self, topic: Option<&str>) -> Vec<TableStatus> {
        let (now, wall_ms) = (self.now(), self.topics.catalog.environment().clock.wall_ms());
        // A topic that has just changed is told as it is now.
        self.follow();
        let state = self.state.lock();
        let asked =
            state.slots.values().filter(|it| topic.is_none_or(|name| name == it.topic.name));
        asked.map(|it| it.status(&self.place, self.node, now, wall_ms)).collect()
    }

    fn warnings(&self) -> Vec<Fault> {
        let now = self.now();
        let state = self.state.lock();
        let recent = state.unfinished.iter().filter(|it| now < it.0 + LOSS_SHOWN);
        recent.map(|it| it.1.clone()).chain(worst_warnings(state.slots.values(), now)).collect()
    }

    fn flush(&self, topics: &[String]) -> Vec<u64> {
        self.follow();
        let deadline = self.now() + FLUSH_WAIT_MAX;
        for name in topics {
            self.state.lock().slots.entry(name.clone()).and_modify(|it| it.append.begun = None);
        }
        loop {
            let state = self.state.lock();
            let slots = topics.iter().map(|name| state.slots.get(name));
            let is_done = slots.clone().flatten().all(|it| it.lag() == 0 || it.append.has_rested());
            if is_done || self.now() >= deadline {
                return slots.map(|it| it.map_or(0, Slot::lag)).collect();
            }
            drop(state);
            thetis_types::thread::sleep(FLUSH_POLL);
        }
    }

    fn drop_table(&self, name: &str, how: Dropping) -> Result<Dropped, Failure> {
        use thetis_iceberg::Error::{Elsewhere, Invalid, Taken};
        let warehouse = self.warehouse().map_err(Failure::unavailable)?;
        let absent = || Failure::NotFound(format!("topic {name:?} has no table"));
        let table = warehouse.load(name);
        // Another program may have dropped it.
        if matches!(table, Ok(None) | Err(Taken(_))) && !how.is_dry_run {
            self.forget_external(name);
        }
        let location = match &table {
            Ok(None) if how.purges => None,
            Ok(None) => {
                let why = "a purge deletes the files of one that was dropped";
                return Err(Failure::NotFound(format!("topic {name:?} has no table; {why}")));
            }
            Err(Taken(_)) => return Err(absent()),
            Ok(Some(table)) => Some(table.location().to_owned()),
            Err(error) if how.purges => {
                let why =
                    format!("nothing was dropped, because a purge has to read the table: {error}");
                return Err(Failure::unavailable(why));
            }
            Err(Elsewhere { location, .. }) => Some(location.clone()),
            // One that cannot be read can be dropped.
            Err(_) => None,
        };
        let mut purged_files = 0;
        if how.purges {
            let files = warehouse.purge(name, table.ok().flatten().as_ref(), how.is_dry_run);
            let failed = |error| match error {
                Invalid(why) => Failure::Conflict(why),
                other => Failure::unknown(other),
            };
            purged_files = files.map_err(failed)?.ok_or_else(absent)? as u64;
        } else if !how.is_dry_run {
            warehouse.remove(name).map_err(Failure::unknown)?;
        }
        if !how.is_dry_run {
            tracing::info!(topic = name, location, purged_files, "the table is dropped");
            self.forget_external(name);
            if let Err(error) = self.topics.compactor.forget_table(name) {
                tracing::warn!(topic = name, %error, "some metadata of the dropped table stays");
            }
        }
        Ok(Dropped { location, purged_files })
    }
}

//! Steps of several nodes over one table in memory, compared with the log.

mod copies;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_columns::read_keys;
use thetis_iceberg::{Storage, Table, Warehouse};
use thetis_meta::MemoryStore;
use thetis_object::memory::MemoryObjects;
use thetis_object::{ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, pages};
use thetis_types::clock::{Entropy as _, ManualClock, SeededEntropy};

use super::*;
use crate::draft::Draft;
use crate::files::Files;

const TOPIC: &str = "t";
const DAY_MS: i64 = 86_400_000;

#[derive(Clone, Default)]
struct Log {
    origin: Origin,
    partitions: [Vec<Record>; 2],
    tombstones_kept_from: u64,
    /// Compaction has come that far only once this is set, which a read does.
    was_read: Option<Cell<bool>>,
    is_outdated: bool,
    /// A partition that another node leads.
    elsewhere: Option<u32>,
    /// See [`Position::thinned`].
    thinned: u64,
}

impl Log {
    fn keyed() -> Log {
        Log { origin: Origin { is_keyed: true, ..Origin::default() }, ..Log::default() }
    }

    fn push(&mut self, key: u64, has_value: bool, timestamp_ms: i64) {
        let is_odd = key % 2 == 1;
        let records = &mut self.partitions[usize::from(is_odd)];
        records.push(Record {
            partition: is_odd.into(),
            offset: records.len() as u64,
            timestamp_ms,
            // Each key is in both partitions.
            key: Some((key / 2).to_string().into()),
            decoded_key: None,
            has_null_in_key: false,
            value: has_value.then_some(Bytes::from_static(b"value")),
            headers: Vec::new(),
            encoding: Encoding::Raw,
        });
    }

    /// The partition and offset of each row that its table should have.
    fn rows(&self) -> Vec<(i32, u64)> {
        let mut records: Vec<_> = self.partitions.iter().flatten().collect();
        if self.origin.is_keyed {
            let latest =
                BTreeMap::from_iter(records.iter().map(|it| ((it.partition, &it.key), it.offset)));
            records
                .retain(|it| it.value.is_some() && latest[&(it.partition, &it.key)] == it.offset);
        }
        records.iter().map(|it| (it.partition, it.offset)).collect()
    }
}

impl Source for Log {
    fn origin(&self) -> Origin {
        self.origin.clone()
    }

    fn led(&self) -> Vec<(u32, u64)> {
        (0..2).filter(|it| Some(*it) != self.elsewhere).map(|it| (it, 0)).collect()
    }

    fn partitions(&self) -> u32 {
        2
    }

    fn read(&self, partition: u32, at: &mut Position, batch: &mut Batch) -> Result<bool, Error> {
        let record = self.partitions[partition as usize].get(usize::try_from(at.next).unwrap());
        let Some(record) = record else { return Ok(false) };
        self.was_read.iter().for_each(|it| it.set(true));
        batch.push(record.clone());
        at.next += 1;
        at.thinned = self.thinned;
        Ok(true)
    }

    fn is_current(&self) -> Result<bool, Error> {
        Ok(!self.is_outdated)
    }

    fn tombstones_kept_from(&self, _: u32) -> Result<u64, Error> {
        Ok(if self.was_read.as_ref().is_none_or(Cell::get) { self.tombstones_kept_from } else { 0 })
    }
}

struct Objects {
    stored: MemoryObjects,
    rival: Mutex<Option<(Appender, Log)>>,
    /// Runs after each new Parquet file, a quarter of an hour later.
    collector: Mutex<Option<(Keeper, Arc<ManualClock>)>>,
}

impl ObjectStore for Objects {
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        let rival = self.rival.lock().take_if(|_| key.as_str().contains("/data/"));
        if let Some((mut appender, log)) = rival {
            catch_up(&mut appender, &log);
        }
        self.stored.create(key, parts)?;
        let collector = self.collector.lock().take_if(|_| key.as_str().contains("/data/"));
        if let Some((mut keeper, clock)) = collector {
            clock.advance(Duration::from_secs(900));
            keeper.step().unwrap();
            *self.collector.lock() = Some((keeper, clock));
        }
        Ok(())
    }

    fn overwrite(&self, key: &ObjectKey, bytes: Bytes) -> Result<(), ObjectError> {
        self.stored.overwrite(key, bytes)
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.stored.read(key, range)
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.stored.head(key)
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        max: usize,
    ) -> Result<Page, ObjectError> {
        self.stored.list(prefix, after, max)
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.stored.delete(key)
    }
}

struct Lake {
    clock: Arc<ManualClock>,
    objects: Arc<Objects>,
    context: Arc<Context>,
}

impl Lake {
    fn new(index_bytes: usize) -> Lake {
        let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
        let objects = MemoryObjects::new(clock.clone());
        let objects = Arc::new(Objects {
            stored: objects,
            rival: Mutex::default(),
            collector: Mutex::default(),
        });
        let storage = Storage::over(objects.clone(), "file:///lake");
        let warehouse = Warehouse::built_in(
            Arc::new(MemoryStore::new(clock.clone())),
            storage,
            clock.clone(),
            entropy,
        );
        let settings = Settings {
            index_bytes,
            snapshot_age: Duration::from_secs(3_600),
            ..Settings::with_memory(4 << 20)
        };
        Lake { clock, objects, context: Context::new(warehouse, settings, 7) }
    }

    fn appender(&self) -> Appender {
        Appender::new(self.context.clone(), TOPIC)
    }

    fn keeper(&self) -> Keeper {
        Keeper::new(self.context.clone(), TOPIC)
    }

    fn table(&self) -> Table {
        self.context.warehouse.load(TOPIC).unwrap().unwrap()
    }

    /// Has another node catch up with `log` just before the next Parquet file is written.
    fn overtake_with(&self, log: &Log) {
        *self.objects.rival.lock() = Some((self.appender(), log.clone()));
    }

    fn stored_files(&self) -> u64 {
        let prefix = ObjectKey::new("thetis/t/data").unwrap();
        pages(&*self.objects, &prefix).map(|page| page.unwrap().len() as u64).sum()
    }

    #[track_caller]
    fn check(&self, log: &Log) {
        assert_eq!(self.rows(), log.rows());
    }

    /// The partition and offset of each row.
    fn rows(&self) -> Vec<(i32, u64)> {
        let mut table = self.table();
        let files = Files::of(&table).unwrap();
        let totals = table.totals();
        let draft = Draft::new(&self.context, &mut table);
        let mut rows = Vec::new();
        for data in files.data.values() {
            let deleted = files::deleted(&draft, &data.file, files.deletes(data)).unwrap();
            read_keys(files::read(&draft, &data.file), None, |row| {
                if !deleted.contains(&row.position) {
                    rows.push((row.partition, row.offset.cast_unsigned()));
                }
            })
            .unwrap();
        }
        rows.sort_unstable();
        assert_eq!(totals.rows - totals.deletes, rows.len() as u64, "no row is deleted twice");
        rows
    }
}

fn catch_up(appender: &mut Appender, log: &Log) {
    while appender.step(log).unwrap() == Step::More {}
}

#[test]
fn an_overtaken_leader_adds_nothing_and_an_idle_one_commits_nothing() {
    let (lake, mut log) = (Lake::new(0), Log::default());
    for (key, ms) in (0..600).zip([i64::MIN, -1, DAY_MS, i64::MAX].into_iter().cycle()) {
        log.push(key, key % 7 > 0, ms);
    }
    lake.overtake_with(&log);
    let mut appender = lake.appender();
    catch_up(&mut appender, &log);
    lake.check(&log);
    let table = lake.table();
    assert_eq!(lake.stored_files(), table.totals().data_files, "the loser has deleted its files");
    catch_up(&mut appender, &log);
    assert_eq!(lake.table().sequence(), table.sequence());
}

#[test]
fn each_key_has_its_latest_row_whatever_fits_into_the_index() {
    for index_bytes in [0, 3_000, 1 << 20] {
        let (lake, mut log, dice) = (Lake::new(index_bytes), Log::keyed(), SeededEntropy::new(2));
        let (mut nodes, mut keeper) = ([lake.appender(), lake.appender()], lake.keeper());
        (0..200).for_each(|key| log.push(key, true, 0));
        for round in 0..16 {
            for day in [0, 0, 1].repeat(4) {
                log.push(dice.next_u64() % 200, !dice.next_u64().is_multiple_of(4), day * DAY_MS);
            }
            catch_up(&mut nodes[round % 2], &log);
            keeper.step().unwrap();
            lake.check(&log);
            assert!(lake.context.index_bytes.load(Ordering::Relaxed) <= index_bytes);
        }
        let totals = lake.table().totals();
        assert!(totals.data_files <= 10 && totals.deletes * 3 < totals.rows, "{totals:?}");
        drop(nodes);
        assert_eq!(lake.context.index_bytes.load(Ordering::Relaxed), 0);
    }
}

#[test]
fn a_merge_carries_over_the_deletes_that_overtake_it() {
    let (lake, mut log) = (Lake::new(1 << 20), Log::keyed());
    for first in [0, 8, 16, 24] {
        (first..first + 10).rev().for_each(|key| log.push(key, true, 0));
        catch_up(&mut lake.appender(), &log);
    }
    [1, 12, 33].into_iter().for_each(|key| log.push(key, false, 0));
    lake.overtake_with(&log);
    lake.keeper().step().unwrap();
    lake.check(&log);
    let totals = lake.table().totals();
    assert_eq!((totals.data_files, totals.deletes), (1, 3));
}

#[test]
fn a_table_begins_again_for_another_topic_or_after_unseen_compaction_but_not_for_a_stale_node() {
    let (lake, mut old, mut new) = (Lake::new(0), Log::keyed(), Log::keyed());
    (0..10).for_each(|key| old.push(key, true, 0));
    (0..4).for_each(|key| new.push(key, true, 0));
    new.origin.topic_id = "new".to_owned();
    let mut stale = lake.appender();
    lake.overtake_with(&new);
    stale.step(&old).unwrap();
    old.is_outdated = true;
    catch_up(&mut stale, &old);
    lake.check(&new);

    // The first key is gone from the log, and so is its tombstone.
    new.partitions[0][0].value = None;
    new.tombstones_kept_from = 3;
    catch_up(&mut stale, &new);
    lake.check(&new);
    let sequence = lake.table().sequence();
    catch_up(&mut stale, &new);
    assert_eq!(lake.table().sequence(), sequence);

    // The same during a step, which reads beyond the tombstone.
    new.partitions[0][1].value = None;
    (4..10).for_each(|key| new.push(key, true, 0));
    (new.tombstones_kept_from, new.was_read) = (4, Some(Cell::new(false)));
    catch_up(&mut stale, &new);
    lake.check(&new);
}

#[test]
fn a_restored_topic_gets_the_rows_back_that_its_log_no_longer_has() {
    let (lake, mut old, mut new) = (Lake::new(0), Log::default(), Log::default());
    (0..10).for_each(|key| old.push(key, true, 0));
    (0..4).for_each(|key| new.push(key, true, 0));
    new.origin.topic_id = "new".to_owned();
    for log in [&old, &new] {
        catch_up(&mut lake.appender(), log);
        lake.check(log);
    }
    // Neither is read again.
    for log in [&mut old, &mut new] {
        log.was_read = Some(Cell::new(false));
        catch_up(&mut lake.appender(), log);
        assert_eq!(log.was_read, Some(Cell::new(false)));
        log.push(10, true, 0);
        catch_up(&mut lake.appender(), log);
        lake.check(log);
    }
}

#[test]
fn files_snapshots_and_rewritten_bytes_stay_bounded() {
    let (lake, mut log) = (Lake::new(0), Log::default());
    let (mut appender, mut keeper, mut appended) = (lake.appender(), lake.keeper(), 0);
    catch_up(&mut appender, &log);
    for _ in 0..48 {
        (0..20).for_each(|key| log.push(key, true, 0));
        let before = lake.table().totals().bytes;
        catch_up(&mut appender, &log);
        appended += lake.table().totals().bytes - before;
        lake.clock.advance(Duration::from_secs(1_200));
        keeper.step().unwrap();
    }
    lake.check(&log);
    let (table, merged) =
        (lake.table(), lake.context.counters.merged_bytes.load(Ordering::Relaxed));
    let counts = (table.totals().data_files, table.snapshots(), lake.stored_files());
    assert!(counts.0 <= 8 && counts.1 <= 10 && counts.2 <= 24, "{counts:?}");
    assert!(merged <= 3 * appended, "{merged} bytes for {appended}");
}

#[test]
fn a_batch_that_outlasts_the_age_of_orphans_is_tried_again_in_parts() {
    let (lake, mut log) = (Lake::new(0), Log::default());
    (0..10).for_each(|day| log.push(0, true, day * DAY_MS));
    *lake.objects.collector.lock() = Some((lake.keeper(), lake.clock.clone()));
    let mut appender = lake.appender();
    assert!(appender.step(&log).is_err());
    let metadata = serde_json::to_value(lake.table().metadata()).unwrap();
    for snapshot in metadata["snapshots"].as_array().unwrap() {
        assert!(snapshot["summary"][progress::KEY].is_string(), "a rollback needs it: {snapshot}");
    }
    assert!((0..10).any(|_| matches!(appender.step(&log), Ok(Step::Done))));
    lake.check(&log);
}

#[test]
fn scattered_timestamps_take_one_file_for_each_day() {
    let (lake, mut log) = (Lake::new(1 << 20), Log::keyed());
    let mut appender = lake.appender();
    for files in [(100, 0), (200, 100)] {
        (0..1_000).zip((0..100).cycle()).for_each(|(key, day)| log.push(key, true, day * DAY_MS));
        catch_up(&mut appender, &log);
        let totals = lake.table().totals();
        assert_eq!((totals.data_files, totals.delete_files), files);
    }
    lake.check(&log);
}

#[test]
fn a_slow_step_does_not_set_the_shown_rows_back() {
    let (lake, mut log) = (Lake::new(0), Log::default());
    let [older, newer] = [0, 1].map(|key| {
        log.push(key, true, 0);
        catch_up(&mut lake.appender(), &log);
        lake.table()
    });
    let mut seen = slot::Seen::default();
    // The last step finds a rollback.
    for (table, begun, ended, rows) in [(&newer, 1, 2, 2), (&older, 0, 3, 2), (&older, 4, 5, 1)] {
        seen.update(table, &(Duration::from_secs(begun)..Duration::from_secs(ended)));
        assert_eq!(seen.contents.as_ref().map(|it| it.rows), Some(rows));
    }
}

#[test]
fn costly_records_are_committed_a_few_at_a_time() {
    use thetis_schema_formats::{Format, Parsed};
    let (lake, mut log) = (Lake::new(0), Log::default());
    let schema = Parsed::parse(Format::Avro, r#"{"type":"array","items":"long"}"#, &[]).unwrap();
    (0..1_200).for_each(|key| log.push(key, true, 0));
    // It announces 150 000 elements, which count as work, and then ends.
    let costly = Bytes::from([&[0xe0, 0xa7, 0x12][..], &[0xff; 10_000]].concat());
    for record in log.partitions.iter_mut().flatten() {
        record.encoding = Encoding::Typed(schema.codec(&[]).unwrap(), costly.clone());
    }
    let mut appender = lake.appender();
    while !appender.is_slowed {
        assert_eq!(appender.step(&log).unwrap(), Step::More);
    }
    assert!((1..100).contains(&lake.table().totals().rows));
    catch_up(&mut appender, &log);
    lake.check(&log);
    assert!(!appender.is_slowed);
}

#[test]
fn tables_that_wait_are_warned_of_and_a_loss_comes_first() {
    use thetis_catalog::{Catalog, Defaults, Format, TopicSpec};
    use thetis_stream::{Engines, Limits, Store};

    use crate::slot::{Slot, worst_warnings};
    let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
    let engines = Engines::new(Arc::new(thetis_wal::memory::MemoryWal::default()), None);
    let meta = Arc::new(MemoryStore::new(clock.clone()));
    let (store, _) = Store::open(engines, meta, clock, entropy, Limits::default()).unwrap();
    let catalog = Catalog::open(Arc::new(store), Defaults::default()).unwrap();
    let spec =
        TopicSpec { name: TOPIC.into(), partitions: 1, format: Format::Kafka, configs: [].into() };
    let topic = catalog.create(spec).unwrap();
    let mut slots = Vec::from_iter((0..25).map(|serial| Slot::new(serial, topic.clone())));
    slots.iter_mut().for_each(|it| it.queued_since = Some(Duration::ZERO));
    assert!(worst_warnings(slots.iter(), Duration::from_secs(29)).is_empty());

    slots[0].is_slowed = true;
    slots[24].loss = Some((Duration::ZERO, "it has lost records".to_owned()));
    let warnings = worst_warnings(slots.iter(), Duration::from_secs(31));
    for (at, words) in [(0, "lost"), (1, "long to decode"), (2, "waited 31 s"), (20, "7 more")] {
        assert!(warnings[at].what.contains(words), "{warnings:?}");
    }
}

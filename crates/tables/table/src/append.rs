//! One node's commits to one table. Owns the rule that makes them exactly once: a batch is committed only while the table's
//! stored positions are those at which it was read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_columns::Columns;
use thetis_iceberg::{Change, Table};
use thetis_schema_formats::Codec;
use thetis_types::{map_of, planted};

use crate::batch::{BATCH_DIVISOR_MAX, FIRST_BATCH_DIVISOR, Form};
use crate::begin::{begin, columns_of, continued, create, misses_tombstones, with_columns};
use crate::convert::{Converted, convert};
use crate::differences::Auditor;
use crate::draft::Draft;
use crate::files::Files;
use crate::index::{Index, Keying, Search};
use crate::latest::{Removals, keep_latest, keep_rows, key_fields};
use crate::progress::Progress;
use crate::recover::recover;
use crate::replay::{StoredRows, replay};
use crate::truncations::Truncator;
use crate::{Batch, Context, Error, Origin, Position, Source};

/// Offsets before its position among which a table of 0.3.0 looks for the schema that it has last written.
const ADOPTED_OFFSETS_MAX: u64 = 32;
/// Passes over the schemas of a batch after which the columns must have stopped changing.
const EVOLVE_PASSES_MAX: usize = 100;
/// What follows from a loss for a table with keys.
const BEGUN_AGAIN: &str = "; the table now has only the keys that are still in the topic, and its earlier rows are under a tag \
    thetis-until-N, so have the source send all rows again";
/// Steps of a record above which operators are told if the table falls behind. An ordinary one takes some hundred.
const COSTLY_STEPS: usize = 10_000;

/// Steps for which a copy waits for the first half of a change of key. That may never come.
pub(crate) const WAITS_MAX: u32 = 2;

/// What a step has left to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Nothing for now.
    Done,
    /// The next step should follow at once.
    More,
}

/// Appends the records of the partitions that one node leads to the table of one topic.
pub struct Appender {
    context: Arc<Context>,
    topic: String,
    pub(crate) table: Option<Table>,
    /// The stored positions that the last step found to agree with the log.
    pub(crate) positions: BTreeMap<u32, Position>,
    /// The last loss that a commit has recorded.
    pub(crate) loss: Option<String>,
    /// How a copy differs from its source, if the last step could tell.
    pub(crate) differences: Option<Vec<String>>,
    auditor: Auditor,
    /// The steps since the last commit that have waited for another partition.
    waits: u32,
    index: Index,
    /// Which fraction of a whole batch the next one is.
    divisor: usize,
    /// What converting a record of the last batch took.
    steps_per_record: usize,
    /// Whether the last step left records behind because they are costly.
    pub(crate) is_slowed: bool,
    /// The partition that the next batch begins with.
    turn: u32,
}

/// Where the partitions are after reading a batch.
#[derive(Default)]
struct Reading {
    positions: BTreeMap<u32, Position>,
    /// A partition that cannot be read does not hold up the others.
    error: Option<Error>,
}

impl Appender {
    /// For the topic of this name. Does no I/O.
    #[must_use]
    pub fn new(context: Arc<Context>, topic: &str) -> Appender {
        let (table, positions, index) = Default::default();
        Appender {
            context,
            topic: topic.to_owned(),
            table,
            positions,
            loss: None,
            differences: None,
            auditor: Auditor::default(),
            waits: 0,
            index,
            divisor: FIRST_BATCH_DIVISOR,
            steps_per_record: 0,
            is_slowed: false,
            turn: 0,
        }
    }

    /// Commits one batch, if there are new records. Creates the table if need be. Blocks.
    ///
    /// # Errors
    /// Some records may not be in the table. The next step finds out which.
    pub fn step(&mut self, source: &dyn Source) -> Result<Step, Error> {
        self.positions.clear();
        let context = self.context.clone();
        let mut table = match context.load(&self.topic, self.table.take())? {
            Some(table) => table,
            None if source.is_current()? => create(&context, &self.topic)?,
            None => return Ok(Step::Done),
        };
        let mut step = self.append(&mut Draft::new(&context, &mut table), source);
        if source.origin().is_copy {
            let led = source.led().iter().map(|it| it.0).collect();
            match self.auditor.differences(&Draft::new(&context, &mut table), led) {
                Ok(all) => self.differences = Some(all),
                Err(error) => step = step.and(Err(error)),
            }
        }
        self.table = Some(table);
        step
    }

    fn append(&mut self, draft: &mut Draft<'_>, source: &dyn Source) -> Result<Step, Error> {
        recover(draft, source)?;
        let mut progress = continued(draft.table, source)?;
        if progress.is_none() {
            self.index = Index::default();
            begin(draft, source)?;
            progress = continued(draft.table, source)?;
        }
        let Some(progress) = progress else { return Ok(Step::Done) };
        let divisor = self.divisor;
        let batch_bytes = self.context.settings.batch_bytes;
        let mut batch = Batch::new(&progress, batch_bytes, divisor, self.steps_per_record);
        let mut reading = self.resume(source, &progress);
        let starts = reading.positions.clone();
        self.read(source, &mut reading, &mut batch)?;
        let is_behind = batch.is_full();
        self.is_slowed = batch.is_full_of_work() && self.steps_per_record > COSTLY_STEPS;
        let Reading { mut positions, error } = reading;
        positions.retain(|partition, it| self.positions.get(partition) != Some(it));
        // SUBTLE: again after the read. Tombstones may have gone meanwhile, and the commit would hide that.
        for partition in positions.keys().filter(|_| progress.origin.is_keyed) {
            if misses_tombstones(source, *partition, &starts[partition])? {
                return Ok(Step::More);
            }
        }
        self.divisor = (divisor * 8).min(BATCH_DIVISOR_MAX);
        let is_done =
            positions.is_empty() || self.commit(draft, source, &progress, batch, positions)?;
        self.divisor = if is_behind { (divisor / 2).max(1) } else { FIRST_BATCH_DIVISOR };
        match error {
            Some(error) => Err(error),
            None if is_done && !is_behind => Ok(Step::Done),
            None => Ok(Step::More),
        }
    }

    /// Finds where each partition goes on.
    fn resume(&mut self, source: &dyn Source, progress: &Progress) -> Reading {
        let mut reading = Reading::default();
        for (partition, start) in source.led() {
            match self.position(source, progress, partition, start) {
                Ok(position) => _ = reading.positions.insert(partition, position),
                Err(error) => reading.error = Some(error),
            }
        }
        reading
    }

    fn position(
        &mut self,
        source: &dyn Source,
        progress: &Progress,
        partition: u32,
        start: u64,
    ) -> Result<Position, Error> {
        let compacted = || {
            if progress.origin.is_keyed { source.tombstones_kept_from(partition) } else { Ok(0) }
        };
        let position = match progress.partitions.get(&partition) {
            Some(stored) => {
                if let Some(next) = source.diverges_at(partition, stored)? {
                    let rewound = stored.rewound + stored.next.saturating_sub(next);
                    return Ok(Position {
                        next,
                        epoch: None,
                        compacted: compacted()?,
                        rewound,
                        chunked: Vec::new(),
                        ..*stored
                    });
                }
                stored.clone()
            }
            None => Position { next: start, compacted: compacted()?, ..Position::default() },
        };
        self.positions.insert(partition, position.clone());
        Ok(position)
    }

    /// Reads the partitions in turn, so that a long one does not delay the others.
    fn read(
        &mut self,
        source: &dyn Source,
        reading: &mut Reading,
        batch: &mut Batch,
    ) -> Result<(), Error> {
        let mut queue: VecDeque<_> = reading.positions.iter_mut().collect();
        queue.rotate_left(queue.partition_point(|it| *it.0 < self.turn));
        while !batch.is_full()
            && let Some((partition, position)) = queue.pop_front()
        {
            self.context.check_running()?;
            self.turn = partition.wrapping_add(1);
            match source.read(*partition, position, batch) {
                Ok(true) => queue.push_back((partition, position)),
                Ok(false) => position.behind_ms = None,
                Err(error) => reading.error = Some(error),
            }
        }
        if batch.has_shared_keys() && source.partitions() > 1 {
            let times = batch.records().map(|it| (it.record.partition, it.record.timestamp_ms));
            let times = map_of(times);
            for (partition, position) in queue {
                position.behind_ms =
                    times.get(&partition.cast_signed()).copied().or(position.behind_ms);
            }
        }
        Ok(())
    }

    /// Commits a batch that was read at `read_at` and ends at `moved`. False if it is to be read again at once: the
    /// table has moved on, or the batch is too much work.
    fn commit(
        &mut self,
        draft: &mut Draft<'_>,
        source: &dyn Source,
        read_at: &Progress,
        mut batch: Batch,
        mut moved: BTreeMap<u32, Position>,
    ) -> Result<bool, Error> {
        draft.table.check_stored()?;
        let Origin { is_keyed, is_copy, .. } = read_at.origin;
        let keying = Keying { seed: self.context.seed, is_copy };
        let key_fields = key_fields(&batch, read_at.key_fields.clone());
        let may_wait = source.partitions() > 1 && !batch.is_full();
        let truncator = Truncator::new(&self.topic, draft.table, read_at)?;
        let removals = match is_keyed {
            true => keep_latest(&mut batch, keying, truncator, source)?,
            false => Ok(Removals::default()),
        };
        let Ok(removals) = removals.map_err(|steps| self.steps_per_record = steps) else {
            return Ok(false);
        };
        let Some(columns) = commit_columns(draft, source, read_at, &batch, &moved)? else {
            return Ok(false);
        };
        let mut search = Search::new(&self.context, &mut self.index, keying, &columns, removals);
        // It may take long, and files that are written already would become orphans meanwhile.
        let files = search.update(draft)?;
        if is_copy {
            let stored =
                StoredRows { draft, files: &files, replaced: search.replaced_rows(&batch) };
            let is_complete =
                replay(&mut batch, &columns, &stored, &mut moved, &mut source.budget())?;
            if !is_complete && may_wait && self.waits < WAITS_MAX {
                self.waits += 1;
                commit_moved_rows(draft, source, read_at, batch, &columns)?;
                return Ok(true);
            }
        }
        keep_rows(&mut batch, &search.outdated, source);
        drop(files);
        let converted = convert(batch, is_keyed, &columns, draft, &mut source.budget())?;
        self.steps_per_record = converted.steps_per_record;
        if converted.is_abandoned {
            return Ok(false);
        }
        for (partition, count) in &converted.bad {
            // The rows of all segments of a text topic have partition 0. They count for the first one that has moved.
            if let Some((_, position)) = moved.range_mut(partition.cast_unsigned()..).next() {
                position.bad += count;
            }
        }
        let rows = Rows { read_at, moved: &moved, converted: &converted, key_fields };
        let is_done = rows.commit(draft, source, &mut search)?;
        if is_done {
            let markers: usize = converted.markers.iter().map(Vec::len).sum();
            let rows = converted.files.iter().map(|it| it.rows).sum::<u64>() - markers as u64;
            self.context.counters.rows.fetch_add(rows, Ordering::Relaxed);
            self.note_losses(read_at, &moved);
            self.waits = 0;
            self.positions.extend(moved);
        }
        Ok(is_done)
    }

    fn note_losses(&mut self, read_at: &Progress, moved: &BTreeMap<u32, Position>) {
        let (mut all_lost, mut all_rewound) = (0, 0);
        for (partition, now) in moved {
            let before = read_at.partitions.get(partition).cloned().unwrap_or_default();
            let (lost, rewound) = (now.lost - before.lost, now.rewound - before.rewound);
            if let Some(what) = loss(lost, rewound) {
                tracing::error!(topic = self.topic, partition, "{what}");
            }
            all_lost += lost;
            all_rewound += rewound;
        }
        self.loss = loss(all_lost, all_rewound);
        if let Some(loss) = self.loss.as_mut().filter(|_| all_lost > 0 && read_at.origin.is_keyed) {
            loss.push_str(BEGUN_AGAIN);
        }
    }
}

/// Commits the columns that `batch` needs, before its files, because another node could give the same field ids to other
/// columns. None if the table has moved on.
fn commit_columns(
    draft: &mut Draft<'_>,
    source: &dyn Source,
    read_at: &Progress,
    batch: &Batch,
    moved: &BTreeMap<u32, Position>,
) -> Result<Option<Columns>, Error> {
    let load = |table: &Table| columns_of(table).map(|it| it.of_copy(read_at.origin.is_copy));
    draft.commit(|draft| {
        let mut columns = load(draft.table)?;
        let lacks_units = columns.lacks_units();
        if lacks_units {
            let last = last_schema(source, read_at, batch.bytes_max);
            columns.adopt(last.as_ref().map(|it| it.shape()));
        }
        // A column that one schema adds may change what another needs.
        let passes = (0..EVOLVE_PASSES_MAX).take_while(|_| batch.evolve(&mut columns)).count();
        if passes == EVOLVE_PASSES_MAX {
            let why = "no set of columns fits all schemas of the next records; use thetis.table=raw, and report this";
            return Err(Error::unavailable(why));
        }
        let has_changed = passes > 0 || lacks_units;
        let is_due = has_changed && advance(draft.table, read_at, moved)?.is_some();
        Ok(is_due.then(|| with_columns(&columns)))
    })?;
    let mut columns = load(draft.table)?;
    Ok((!columns.lacks_units() && !batch.evolve(&mut columns)).then_some(columns))
}

/// Commits only the deleted rows that changes of keys leave, because the node that `batch` waits for may be waiting for them.
/// Readers see no change, and the batch is read again.
fn commit_moved_rows(
    draft: &mut Draft<'_>,
    source: &dyn Source,
    read_at: &Progress,
    mut batch: Batch,
    columns: &Columns,
) -> Result<(), Error> {
    batch.days.values_mut().for_each(|day| day.retain(|it| it.deletes && it.image.is_some()));
    let Converted { files, markers, .. } =
        convert(batch, true, columns, draft, &mut source.budget())?;
    if files.is_empty() {
        return Ok(());
    }
    draft.reload()?;
    draft.commit(|draft| {
        let Some(progress) = advance(draft.table, read_at, &BTreeMap::new())? else {
            return Ok(None);
        };
        // The offsets do not show whether an attempt without a response has landed.
        if Files::of(draft.table)?.data.contains_key(&files[0].path) {
            return Ok(None);
        }
        let mut added = files.clone();
        added.extend(draft.write_deletes(files.iter().zip(markers.clone()).collect())?);
        let change = Change { added, progress: progress.encode(), ..Change::default() };
        Ok((!draft.table.partition_fields().is_empty()).then_some(change))
    })?;
    Ok(())
}

/// The schema of the last record that the table has from this node's partitions, if that can still be read.
fn last_schema(
    source: &dyn Source,
    progress: &Progress,
    bytes_max: usize,
) -> Option<Arc<dyn Codec>> {
    let last = |(partition, start): (u32, u64)| {
        let end = progress.partitions.get(&partition)?.next;
        let next = end.saturating_sub(ADOPTED_OFFSETS_MAX).max(start);
        let mut position = Position { next, ..Position::default() };
        let mut batch = Batch::new(progress, bytes_max, 1, 0);
        while position.next < end
            && !batch.is_full()
            && source.read(partition, &mut position, &mut batch).ok()?
        {}
        let read = batch.records().map(|it| &it.record).filter(|it| it.offset < end);
        let typed = read.filter_map(|it| Some((it, Form::of(&batch.forms, it)?.0)));
        let (record, form) = typed.max_by_key(|it| it.0.offset)?;
        Some((record.timestamp_ms, batch.forms[form].codec.clone()))
    };
    source.led().into_iter().filter_map(last).max_by_key(|it| it.0).map(|it| it.1)
}

/// The written files of a batch.
struct Rows<'a> {
    read_at: &'a Progress,
    moved: &'a BTreeMap<u32, Position>,
    converted: &'a Converted,
    key_fields: BTreeSet<u32>,
}

impl Rows<'_> {
    fn commit(
        &self,
        draft: &mut Draft<'_>,
        source: &dyn Source,
        search: &mut Search<'_>,
    ) -> Result<bool, Error> {
        let Converted { files, markers, .. } = self.converted;
        let outdated = search.outdated.len();
        draft.reload()?;
        draft.commit(|draft| {
            let Some(mut progress) = advance(draft.table, self.read_at, self.moved)? else {
                return Ok(None);
            };
            if let Some(segments) = source.segments()? {
                // A forgotten segment looks like a new one to a leader that was paused.
                if !self.moved.keys().all(|it| segments.contains(it)) {
                    return Ok(None);
                }
                progress.keep_segments(&segments);
            }
            progress.key_fields.extend(&self.key_fields);
            let mut change = Change { added: files.clone(), ..Change::default() };
            search.delete_rows(draft, &mut change)?;
            let Some(properties) = search.removals.truncator.finish(draft.table, &mut progress)?
            else {
                return Ok(None);
            };
            change.properties = properties;
            change.progress = progress.encode();
            let markers = files.iter().zip(markers.iter().cloned()).filter(|it| !it.1.is_empty());
            change.added.extend(draft.write_deletes(markers.collect())?);
            // Otherwise another node has meanwhile committed a later row for a key that the files have.
            let is_current =
                search.outdated.len() == outdated && !draft.table.partition_fields().is_empty();
            Ok(is_current.then_some(change))
        })
    }
}

/// What operators are told of offsets that the table or the log has lost; none if there are none.
pub(crate) fn loss(lost: u64, rewound: u64) -> Option<String> {
    let lost = (lost > 0).then(|| format!(
        "{lost} offsets were deleted before the table had read them; if retention did that, raise thetis.table.hold.bytes"
    ));
    let rewound = (rewound > 0).then(|| format!(
        "the topic has lost {rewound} offsets that the table had passed; any rows of them stay, and the offsets are used again"
    ));
    lost.into_iter().chain(rewound).reduce(|lost, rewound| format!("{lost}; {rewound}"))
}

/// The progress of `table` with the `moved` positions; none if one of these partitions is no longer as in `read_at`.
fn advance(
    table: &Table,
    read_at: &Progress,
    moved: &BTreeMap<u32, Position>,
) -> Result<Option<Progress>, Error> {
    let Some(mut now) = Progress::of(table)? else { return Ok(None) };
    let is_unchanged =
        |partition| now.partitions.get(partition) == read_at.partitions.get(partition);
    let follows = (now.generation, &now.origin) == (read_at.generation, &read_at.origin)
        && now.truncated == read_at.truncated
        && (moved.keys().all(is_unchanged) || planted("table-skips-offset-check"));
    now.partitions.extend(moved.clone());
    Ok(follows.then_some(now))
}

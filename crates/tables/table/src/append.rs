//! One node's commits to one table. Owns the rule that makes them exactly once: a batch is committed only while the table's
//! stored positions are those at which it was read.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_iceberg::{Change, Table};
use thetis_types::planted;

use crate::batch::{BATCH_DIVISOR_MAX, FIRST_BATCH_DIVISOR};
use crate::begin::{begin, columns_of, continued, create, misses_tombstones, with_columns};
use crate::draft::Draft;
use crate::index::{Index, Search};
use crate::progress::Progress;
use crate::{Batch, Context, Error, Position, Source};

/// Steps of a record above which operators are told if the table falls behind. An ordinary one takes some hundred.
const COSTLY_STEPS: usize = 10_000;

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
        let step = self.append(&mut Draft::new(&context, &mut table), source);
        self.table = Some(table);
        step
    }

    fn append(&mut self, draft: &mut Draft<'_>, source: &dyn Source) -> Result<Step, Error> {
        let mut progress = continued(draft.table, source)?;
        if progress.is_none() {
            self.index = Index::default();
            begin(draft, source)?;
            progress = continued(draft.table, source)?;
        }
        let Some(progress) = progress else { return Ok(Step::Done) };
        let divisor = self.divisor;
        let mut batch =
            Batch::new(self.context.settings.batch_bytes, divisor, self.steps_per_record);
        let mut reading = self.resume(source, &progress);
        let starts = reading.positions.clone();
        self.read(source, &mut reading, &mut batch)?;
        let is_behind = batch.is_full();
        self.is_slowed = batch.is_full_of_work() && self.steps_per_record > COSTLY_STEPS;
        let Reading { mut positions, error } = reading;
        positions.retain(|partition, it| self.positions.get(partition) != Some(it));
        // SUBTLE: again after the read. Compaction may have dropped tombstones meanwhile, and the commit would hide that.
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
                Ok(false) => {}
                Err(error) => reading.error = Some(error),
            }
        }
        Ok(())
    }

    /// Commits a batch that was read at `read_at` and ends at `moved`. False if the table has moved on, or the batch is
    /// too much work.
    fn commit(
        &mut self,
        draft: &mut Draft<'_>,
        source: &dyn Source,
        read_at: &Progress,
        mut batch: Batch,
        mut moved: BTreeMap<u32, Position>,
    ) -> Result<bool, Error> {
        draft.table.check_stored()?;
        let keys =
            if read_at.origin.is_keyed { batch.keep_latest(self.context.seed) } else { Vec::new() };
        // First, because another node could give the same field ids to other columns.
        draft.commit(|draft| {
            let mut columns = columns_of(draft.table)?;
            let is_due =
                batch.evolve(&mut columns) && advance(draft.table, read_at, &moved)?.is_some();
            Ok(is_due.then(|| with_columns(&columns)))
        })?;
        let mut columns = columns_of(draft.table)?;
        if batch.evolve(&mut columns) {
            return Ok(false);
        }
        let mut search = Search::new(&self.context, &mut self.index, keys);
        // It may take long, and files that are written already would become orphans meanwhile.
        search.update(draft)?;
        let converted = batch.convert(&columns, draft, &mut source.budget())?;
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
        draft.reload()?;
        let is_done = draft.commit(|draft| {
            let Some(mut progress) = advance(draft.table, read_at, &moved)? else {
                return Ok(None);
            };
            if let Some(segments) = source.segments()? {
                // A forgotten segment looks like a new one to a leader that was paused.
                if !moved.keys().all(|it| segments.contains(it)) {
                    return Ok(None);
                }
                progress.keep_segments(&segments);
            }
            let mut change = Change {
                progress: progress.encode(),
                added: converted.files.clone(),
                ..Change::default()
            };
            search.delete_rows(draft, &mut change)?;
            Ok(Some(change))
        })?;
        if is_done {
            let rows = converted.files.iter().map(|it| it.rows).sum();
            self.context.counters.rows.fetch_add(rows, Ordering::Relaxed);
            self.note_losses(read_at, &moved);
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
        && (moved.keys().all(is_unchanged) || planted("table-skips-offset-check"));
    now.partitions.extend(moved.clone());
    Ok(follows.then_some(now))
}

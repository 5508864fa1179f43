//! The upkeep of one table: which files are merged, and when snapshots expire. Two nodes that do it at once only waste work.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_columns::Extra;
use thetis_iceberg::{Change, LiveFile, Retention, Table, Upkeep};
use thetis_types::ColdSort;

use crate::append::WAITS_MAX;
use crate::begin::columns_of;
use crate::draft::Draft;
use crate::files::{Files, deleted};
use crate::merge::merge;
use crate::progress::{KEY, Progress};
use crate::{Context, Error, Step};

/// Files that are worth a merge, unless fewer fill a file.
const MERGE_FILES_MIN: usize = 4;
/// Files that one merge reads. A step begins no further merge beyond so many.
const MERGE_FILES_MAX: usize = 512;
/// Rows of a merged file.
const FILE_ROWS_MAX: u64 = 4 << 20;
/// A file is rewritten when one of so many rows is deleted.
const DELETED_SHARE: u64 = 3;
/// Snapshots that stay, whatever their age.
const SNAPSHOTS_MAX: usize = 100;
/// Bytes of the records of progress in all snapshots. A topic with very many partitions keeps fewer snapshots.
const PROGRESS_BYTES_MAX: usize = 2 << 20;

/// Merges the files of one table, expires its snapshots and deletes its orphans.
pub struct Keeper {
    context: Arc<Context>,
    topic: String,
    pub(crate) table: Option<Table>,
    upkeep: Upkeep,
    /// The present time and how long a record may wait for its commit, in milliseconds, if the topic has several partitions.
    pub(crate) waits: Option<(i64, i64)>,
}

impl Keeper {
    /// For the topic of this name. Does no I/O.
    #[must_use]
    pub fn new(context: Arc<Context>, topic: &str) -> Keeper {
        Keeper {
            context,
            topic: topic.to_owned(),
            table: None,
            upkeep: Upkeep::default(),
            waits: None,
        }
    }

    /// Does a bounded part of the upkeep. Blocks.
    ///
    /// # Errors
    /// Some of it is left. The rows of the table are the same in any case.
    pub fn step(&mut self) -> Result<Step, Error> {
        let context = &*self.context;
        let Some(mut table) = context.load(&self.topic, self.table.take())? else {
            return Ok(Step::Done);
        };
        // Without it, the table is another program's, or the next append puts it back.
        let Some(progress) = Progress::of(&table)? else { return Ok(Step::Done) };
        let progress_bytes = table.progress(KEY).map_or(0, str::len);
        // Snapshots expire also while a merge fails.
        let merged = (self.held_from_ms(&table, &progress))
            .and_then(|held| merge_data(&mut Draft::new(context, &mut table), held));
        let folded = merge_deletes(&mut Draft::new(context, &mut table));
        context.check_running()?;
        let retention = Retention {
            age: context.settings.snapshot_age,
            snapshots_min: 1 + table.snapshots_since_progress(KEY),
            snapshots_max: (PROGRESS_BYTES_MAX / progress_bytes.max(1)).clamp(2, SNAPSHOTS_MAX),
            grace: context.settings.orphan_age,
        };
        self.upkeep.step(&table, &retention)?;
        self.table = Some(table.reload()?);
        Ok(if merged? | folded? { Step::More } else { Step::Done })
    }

    /// From when on files are not merged. A deleted row keeps an older record of its key, which another partition has yet to
    /// deliver, from bringing the key back.
    fn held_from_ms(&self, table: &Table, progress: &Progress) -> Result<i64, Error> {
        let has_shared_keys =
            progress.origin.is_copy || columns_of(table)?.extra_id(Extra::DecodedKey).is_some();
        let Some((now_ms, wait_ms)) = self.waits.filter(|_| has_shared_keys) else {
            return Ok(i64::MAX);
        };
        let intervals = 2 + if progress.origin.is_copy { i64::from(WAITS_MAX) } else { 0 };
        let behind = progress.partitions.values().filter_map(|it| it.behind_ms);
        Ok(behind.fold(now_ms.saturating_sub(wait_ms.saturating_mul(intervals)), i64::min))
    }

    /// The step of a table without upkeep: it only repairs the version hint, which a crash can leave behind.
    pub(crate) fn heal(&mut self) -> Result<Step, Error> {
        self.table = self.context.load(&self.topic, self.table.take())?;
        self.table.iter().try_for_each(Table::heal)?;
        Ok(Step::Done)
    }
}

/// The smallest of `files`, if they are worth a merge. The largest is at most half of them together, so a byte is rewritten
/// only when the size of its file doubles.
fn smallest(mut files: Vec<&LiveFile>, bytes_max: u64) -> Vec<&LiveFile> {
    files.retain(|it| it.file.bytes <= bytes_max / 2 && it.file.rows <= FILE_ROWS_MAX / 2);
    files.cold_sort_by_key(|it| it.file.bytes);
    let (mut bytes, mut rows, mut chosen) = (0, 0, 0);
    for (before, LiveFile { file, .. }) in files.iter().enumerate().take(MERGE_FILES_MAX) {
        if bytes + file.bytes > bytes_max || rows + file.rows > FILE_ROWS_MAX {
            // They fill more than half a file, which is never merged again.
            chosen = before;
            break;
        }
        if before + 1 >= MERGE_FILES_MIN && file.bytes <= bytes {
            chosen = before + 1;
        }
        bytes += file.bytes;
        rows += file.rows;
    }
    files.truncate(chosen);
    files
}

/// The groups of data files that are each to become one file, the longest first.
fn groups(
    files: &Files,
    bytes_max: u64,
    is_due: impl Fn(&LiveFile) -> bool,
) -> Vec<Vec<&LiveFile>> {
    let mut days: BTreeMap<_, Vec<&LiveFile>> = BTreeMap::new();
    for data in files.data.values().filter(|it| files.can_rewrite(it) && is_due(it)) {
        days.entry(&data.file.partition).or_default().push(data);
    }
    let is_sparse = |data: &LiveFile| {
        let deleted: u64 = files.own_deletes(data).iter().map(|it| it.file.rows).sum();
        // Another program may have written a file that does not fit into memory.
        deleted * DELETED_SHARE >= data.file.rows && data.file.bytes <= 2 * bytes_max
    };
    let mut groups = Vec::new();
    for day in days.into_values() {
        let mut small = smallest(day.clone(), bytes_max);
        small.cold_sort_by_key(|it| it.sequence);
        groups.extend(
            day.into_iter().filter(|it| is_sparse(it) && !small.contains(it)).map(|it| vec![it]),
        );
        groups.extend((!small.is_empty()).then_some(small));
    }
    groups.cold_sort_by_key(|it| std::cmp::Reverse(it.len()));
    groups
}

/// Returns whether it has merged something.
fn merge_data(draft: &mut Draft<'_>, held_from_ms: i64) -> Result<bool, Error> {
    let files = Files::of(draft.table)?;
    let bytes_max = draft.context.settings.file_bytes;
    let is_due = |it: &LiveFile| draft.table.written_ms(&it.file.path) < Some(held_from_ms);
    let mut groups = groups(&files, bytes_max, is_due);
    let (mut bytes, mut rows, mut count) = (0, 0, 0);
    groups.retain(|group| {
        let has_room = bytes < bytes_max && rows < FILE_ROWS_MAX && count < MERGE_FILES_MAX;
        bytes += group.iter().map(|it| it.file.bytes).sum::<u64>();
        rows += group.iter().map(|it| it.file.rows).sum::<u64>();
        count += group.len();
        has_room
    });
    Ok(!groups.is_empty() && merge(draft, &files, &groups)?)
}

/// Merges the delete files of each data file, and removes those that delete nothing. Returns whether it has changed something.
fn merge_deletes(draft: &mut Draft<'_>) -> Result<bool, Error> {
    let files = Files::of(draft.table)?;
    let mut change =
        Change { is_rewrite: true, read_at: draft.table.sequence(), ..Change::default() };
    change.removed.extend(files.dangling().map(|it| it.file.path.clone()));
    let mut rows = 0;
    for data in files.data.values().filter(|it| !it.is_alien) {
        let small =
            smallest(files.own_deletes(data).iter().collect(), draft.context.settings.file_bytes);
        if small.is_empty() || change.removed.len() >= MERGE_FILES_MAX || rows >= FILE_ROWS_MAX {
            continue;
        }
        change.removed.extend(small.iter().map(|it| it.file.path.clone()));
        let positions = deleted(draft, &data.file, small)?;
        rows += positions.len() as u64;
        change.added.extend(draft.write_deletes(vec![(&data.file, positions)])?);
        change.referenced.push(data.file.path.clone());
    }
    Ok(!change.removed.is_empty() && draft.commit(|_| Ok(Some(change.clone())))?)
}

//! Puts back what other programs have removed from a table's metadata: the record of progress, which goes when our snapshots
//! expire, and our partition spec, which goes when no file has it.

use std::collections::BTreeMap;

use thetis_iceberg::{Ancestry, Change};

use crate::begin::partition_fields;
use crate::draft::Draft;
use crate::files::{self, Files};
use crate::progress::{KEY, Moment, Progress};
use crate::{Error, Origin, Position, Source};

pub(crate) fn recover(draft: &mut Draft<'_>, source: &dyn Source) -> Result<(), Error> {
    draft.commit(|draft| {
        let table = &*draft.table;
        let Some(last) = table.property(KEY).filter(|_| table.progress(KEY).is_none()) else {
            return Ok(None);
        };
        let ancestry = table.trace_expired(KEY)?;
        let progress = match Progress::traced(&ancestry)? {
            Some(progress) => progress,
            None => of_rows(
                draft,
                Progress::decode(last)?,
                ancestry == Ancestry::Unknown(true),
                source,
            )?,
        };
        Ok(Some(Change { progress: progress.encode(), is_rewrite: true, ..Change::default() }))
    })?;
    draft.commit(|draft| {
        let is_missing =
            draft.table.partition_fields().is_empty() && Progress::of(draft.table)?.is_some();
        let partition_fields = Some(partition_fields());
        Ok(is_missing.then(|| Change { partition_fields, is_rewrite: true, ..Change::default() }))
    })?;
    Ok(())
}

/// For a snapshot that may not descend from our last commit, whose record is `progress`: each partition goes on after its last
/// row. The records between that and the true position gave no row, or deleted one, so reading them again changes nothing.
fn of_rows(
    draft: &Draft<'_>,
    mut progress: Progress,
    is_rolled_back: bool,
    source: &dyn Source,
) -> Result<Progress, Error> {
    let files = Files::of(draft.table)?;
    if files.all().map(|it| it.sequence).max().is_some_and(|it| it <= progress.generation) {
        // The rows are from before it began again, and so it does that once more.
        return Ok(Progress::new(Origin::default(), progress.generation));
    }
    if source.segments()?.is_some() || progress.partitions.values().any(|it| it.rewound > 0) {
        let why = "another program has expired the snapshots that record the table's progress";
        return Err(Error::Foreign(why.to_owned()));
    }
    let mut ends = BTreeMap::<u32, u64>::new();
    for data in files.data.values() {
        files::check_readable(data)?;
        files::rows(draft, &data.file, None, |row| {
            let end = ends.entry(row.partition.cast_unsigned()).or_default();
            *end = row.offset.saturating_add(1).try_into().unwrap_or(0).max(*end);
        })?;
    }
    for (partition, position) in &mut progress.partitions {
        let next = ends.get(partition).copied().unwrap_or(0);
        if next < position.next {
            // Without proof of a rollback, tombstones that have gone since are no reason to begin again.
            let compacted = if is_rolled_back { 0 } else { position.next.max(position.compacted) };
            *position = Position { next, compacted, bad: position.bad, ..Position::default() };
        }
    }
    let is_read = |it: &Moment| ends.get(&it.partition.cast_unsigned()) > Some(&it.offset);
    progress.truncated = progress.truncated.filter(is_read);
    tracing::warn!(
        table = draft.table.location(),
        "no snapshot has the table's offsets; it continues after its last rows"
    );
    Ok(progress)
}

//! Rewrites groups of data files without their deleted rows. Rows that are deleted meanwhile are deleted from the new file in
//! the same commit, so a merge ends also while all keys keep changing.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use thetis_columns::{Columns, Writer};
use thetis_iceberg::{Change, Content, DataFile, LiveFile};
use thetis_types::{planted, set_of};

use crate::Error;
use crate::begin::columns_of;
use crate::draft::Draft;
use crate::files::{Files, deleted, read, unusable};

/// A group of files, rewritten.
struct Merged<'a> {
    inputs: Vec<Input<'a>>,
    /// None if no row is left.
    output: Option<DataFile>,
    /// The positions in it of rows that were deleted since.
    deleted: BTreeSet<u64>,
}

struct Input<'a> {
    data: &'a LiveFile,
    /// The position in the output of its first row that is left.
    first: u64,
    /// The positions that were left out, sorted.
    skipped: Vec<u64>,
    /// The paths of the delete files that were read for it.
    applied: BTreeSet<String>,
}

/// Replaces each group with one file, in one commit. False if another commit has removed one of the files.
pub(crate) fn merge(
    draft: &mut Draft<'_>,
    files: &Files,
    groups: &[Vec<&LiveFile>],
) -> Result<bool, Error> {
    let columns = columns_of(draft.table)?;
    let rewritten = groups.iter().map(|group| Merged::write(draft, &columns, files, group));
    let mut all = rewritten.collect::<Result<Vec<_>, _>>()?;
    draft.reload()?;
    draft.commit(|draft| {
        let files = Files::of(draft.table)?;
        let mut change =
            Change { is_rewrite: true, read_at: draft.table.sequence(), ..Change::default() };
        for merged in &mut all {
            if !merged.inputs.iter().all(|it| it.is_valid(&files)) {
                return Ok(None);
            }
            merged.add_to(&mut change, draft, &files)?;
        }
        Ok(Some(change))
    })
}

impl Input<'_> {
    /// A rollback takes delete files away, and their rows count again.
    fn is_valid(&self, files: &Files) -> bool {
        let still_applied =
            files.deletes(self.data).filter(|it| self.applied.contains(&it.file.path));
        files.data.contains_key(&self.data.file.path)
            && files.can_rewrite(self.data)
            && still_applied.count() == self.applied.len()
    }
}

impl<'a> Merged<'a> {
    fn write(
        draft: &mut Draft<'_>,
        columns: &Columns,
        files: &Files,
        group: &[&'a LiveFile],
    ) -> Result<Merged<'a>, Error> {
        let mut writer = Writer::new(columns)?;
        let mut inputs = Vec::new();
        for data in group {
            draft.context.check_running()?;
            let skipped = deleted(draft, &data.file, files.deletes(data))?;
            let first = writer.rows();
            if (skipped.len() as u64) < data.file.rows {
                writer
                    .append(read(draft, &data.file), &skipped)
                    .map_err(|it| unusable(&data.file, it))?;
            }
            let applied = set_of(files.deletes(data).map(|it| it.file.path.clone()));
            inputs.push(Input { data, first, skipped, applied });
        }
        let output = match writer.rows() {
            0 => None,
            _ => {
                let file = (writer.finish()?, group[0].file.partition.clone());
                draft.write(vec![file], Content::Data)?.pop()
            }
        };
        let bytes = output.as_ref().map_or(0, |it| it.bytes);
        draft.context.counters.merged_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(Merged { inputs, output, deleted: BTreeSet::new() })
    }

    fn add_to(
        &mut self,
        change: &mut Change,
        draft: &mut Draft<'_>,
        files: &Files,
    ) -> Result<(), Error> {
        for Input { data, first, skipped, applied } in &mut self.inputs {
            let new = files.deletes(data).filter(|it| applied.insert(it.file.path.clone()));
            for position in deleted(draft, &data.file, new)? {
                if let Err(skipped_before) = skipped.binary_search(&position) {
                    self.deleted.insert(*first + position - skipped_before as u64);
                }
            }
            let replaced = files.own_deletes(data).iter().chain([*data]);
            change.removed.extend(replaced.map(|it| it.file.path.clone()));
        }
        let Some(output) = &self.output else { return Ok(()) };
        change.added.push(output.clone());
        if !self.deleted.is_empty() && !planted("table-merge-forgets-deletes") {
            let positions = self.deleted.iter().copied().collect();
            change.added.extend(draft.write_deletes(vec![(output, positions)])?);
        }
        Ok(())
    }
}

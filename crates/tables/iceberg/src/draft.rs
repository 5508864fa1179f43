//! Writes the manifests and the manifest list of a new snapshot.
//!
//! Small manifests are merged with others of about their size. So an entry is copied a few times in its life, however large
//! the table is.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use thetis_types::{ColdSort, set_of};

use crate::manifest::list::{self, Manifest};
use crate::manifest::{self, Entry, PARQUET, Status};
use crate::metadata::Snapshot;
use crate::names::Stamp;
use crate::{Change, Content, Error, Partition, Table};

/// Manifests that are merged into one, and the factor between classes of sizes.
const MERGED_MANIFESTS: u8 = 8;
/// Statistics of columns in a manifest, estimated, from which on it is not merged. This bounds the memory of a merge.
const FULL_STATISTICS: u64 = 16_384;
/// Files in a manifest from which on it is not merged.
const FULL_FILES: u64 = 512;
/// New files in one manifest, so that it stays far below the size that can be read.
const ADDED_FILES_MAX: usize = 512;

pub(crate) struct Draft<'a> {
    pub(crate) table: &'a Table,
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) schema: &'a Value,
    pub(crate) change: &'a Change,
}

impl Draft<'_> {
    /// `before` are the parent's manifests. Those in `touched` list files that the change removes.
    pub(crate) fn write(
        &self,
        before: &[Manifest],
        touched: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let mut manifests = self.write_added()?;
        let columns = u64::from(self.table.last_column_id().unsigned_abs()).max(1);
        let full = (FULL_STATISTICS / columns).clamp(MERGED_MANIFESTS.into(), FULL_FILES);
        let mut classes = BTreeMap::<_, Vec<&Manifest>>::new();
        for manifest in before.iter().filter(|manifest| manifest.live_files() > 0) {
            let files = manifest.live_files();
            let is_touched = self.change.empties() || touched.contains(&manifest.path);
            if files < full {
                let size = (!is_touched).then(|| files.ilog(MERGED_MANIFESTS.into()));
                classes
                    .entry((manifest.spec_id, manifest.has_deletes, size))
                    .or_default()
                    .push(manifest);
            } else if is_touched {
                manifests.extend(self.rewrite(&[manifest])?);
            } else {
                manifests.push(manifest.clone());
            }
        }
        for ((.., size), class) in classes {
            for group in class.chunks(MERGED_MANIFESTS.into()) {
                if size.is_none() || group.len() == usize::from(MERGED_MANIFESTS) {
                    manifests.extend(self.rewrite(group)?);
                } else {
                    manifests.extend(group.iter().copied().cloned());
                }
            }
        }
        manifests.cold_sort_by_key(|manifest| std::cmp::Reverse(manifest.sequence));
        let path = &self.snapshot.manifest_list;
        self.table.state.folder.create(path, &[list::write(self.snapshot, &manifests)])?;
        self.table.shared.lists.insert(path, manifests.into());
        Ok(())
    }

    fn write_added(&self) -> Result<Vec<Manifest>, Error> {
        let entries = self.change.added.iter().map(|file| Entry {
            status: Status::Added,
            snapshot_id: self.snapshot.snapshot_id,
            sequence: self.snapshot.sequence_number,
            file_sequence: self.snapshot.sequence_number,
            format: PARQUET.to_owned(),
            equality_ids: None,
            file: file.clone(),
        });
        let (mut manifests, mut entries) = (Vec::new(), entries.peekable());
        while entries.peek().is_some() {
            manifests.extend(self.store_all(entries.by_ref().take(ADDED_FILES_MAX))?);
        }
        Ok(manifests)
    }

    /// Manifests for the live files of `sources`, which keep their sequence numbers.
    fn rewrite(&self, sources: &[&Manifest]) -> Result<Vec<Manifest>, Error> {
        let removed = set_of(&self.change.removed);
        let snapshot_id = self.snapshot.snapshot_id;
        let mut entries = Vec::new();
        for source in sources {
            for entry in self.table.entries(source)? {
                let is_removed = self.change.empties() || removed.contains(&entry.file.path);
                entries.push(match is_removed {
                    true => Entry { status: Status::Deleted, snapshot_id, ..entry },
                    false => Entry { status: Status::Existing, ..entry },
                });
            }
        }
        self.store_all(entries)
    }

    /// A manifest has one spec, and either data files or delete files.
    fn store_all(&self, entries: impl IntoIterator<Item = Entry>) -> Result<Vec<Manifest>, Error> {
        let kind = |it: &Entry| it.file.content == Content::Data;
        let order = |a: &Entry, b: &Entry| {
            (kind(b), b.file.partition.other_spec()).cmp(&(kind(a), a.file.partition.other_spec()))
        };
        let mut entries = Vec::from_iter(entries);
        entries.cold_sort_by(order);
        entries.chunk_by(|a, b| order(a, b).is_eq()).map(|it| self.store(it)).collect()
    }

    fn store(&self, entries: &[Entry]) -> Result<Manifest, Error> {
        let spec = &self.table.state.spec;
        let is_odd = |it: &&Entry| matches!(&it.file.partition, Partition::Own(it) if it.len() != spec.fields.len());
        if let Some(odd) = entries.iter().find(is_odd) {
            return Err(Error::malformed(&odd.file.path, "its partition does not fit the table"));
        }
        let bytes = manifest::write(self.schema, spec, entries);
        let path = self.table.new_path(Stamp::Manifest(self.snapshot.sequence_number));
        let manifest = Manifest::new(path, bytes.len() as u64, spec, self.snapshot, entries);
        self.table.state.folder.create(&manifest.path, &[bytes])?;
        Ok(manifest)
    }
}

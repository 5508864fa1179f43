//! Reads the rows of the table from which a replay starts.

use std::collections::{BTreeMap, BTreeSet};

use thetis_columns::{Columns, ERROR_ID, Extra};
use thetis_types::set_of;

use super::{Image, KeyChange, Note, Replay, no_room};
use crate::Error;
use crate::draft::Draft;
use crate::files::{self, Files};
use crate::index::Digest;

/// By the path of a data file, and then by position.
type ByRow<'a, T> = BTreeMap<&'a String, BTreeMap<u64, T>>;

pub(crate) struct StoredRows<'a> {
    pub(crate) draft: &'a Draft<'a>,
    pub(crate) files: &'a Files,
    /// The key and the partition of each row that a record of the same partition replaces.
    pub(crate) replaced: ByRow<'a, (Digest, i32)>,
}

impl StoredRows<'_> {
    pub(super) fn keys(&self) -> impl Iterator<Item = Digest> {
        self.replaced.values().flat_map(BTreeMap::values).map(|it| it.0)
    }

    fn key_at(&self, path: &String, position: u64) -> Option<(Digest, i32)> {
        self.replaced.get(path)?.get(&position).copied()
    }

    /// The notes of the replaced rows, and of the deleted rows that these changes of keys have left.
    pub(super) fn notes<T>(
        &self,
        columns: &Columns,
        moved: &BTreeMap<KeyChange, T>,
    ) -> Result<ByRow<'_, Note>, Error> {
        let mut notes = ByRow::new();
        let may_have = |path| !moved.is_empty() || self.replaced.contains_key(path);
        for (path, data) in self.files.data.iter().filter(|it| may_have(it.0)) {
            files::texts(
                self.draft,
                &data.file,
                columns.extra_id(Extra::Note),
                |position, text| {
                    let is_needed = |note: &Note| match note {
                        Note::Moved { key, lsn, .. } => {
                            moved.contains_key(&(key.clone(), lsn.clone()))
                        }
                        _ => self.key_at(path, position).is_some(),
                    };
                    if let Some(note) = serde_json::from_str(text).ok().filter(is_needed) {
                        notes.entry(path).or_default().insert(position, note);
                    }
                },
            )?;
        }
        Ok(notes)
    }

    pub(super) fn noted_keys(&self, notes: &ByRow<'_, Note>) -> Vec<Digest> {
        let rows =
            notes.iter().flat_map(|(path, rows)| rows.keys().map(|it| self.key_at(path, *it)));
        rows.flatten().map(|it| it.0).collect()
    }

    /// Gives `replay` the rows of `keys`, and those that have `notes`.
    pub(super) fn load(
        &self,
        columns: &Columns,
        keys: &BTreeSet<Digest>,
        notes: &ByRow<'_, Note>,
        replay: &mut Replay<'_>,
    ) -> Result<(), Error> {
        for (path, data) in &self.files.data {
            let replaced = self.replaced.get(path).into_iter().flatten();
            let mut positions =
                set_of(replaced.filter(|it| keys.contains(&it.1.0)).map(|it| *it.0));
            positions.extend(notes.get(path).into_iter().flat_map(BTreeMap::keys));
            if positions.is_empty() {
                continue;
            }
            let texts = |id| {
                let mut found = BTreeMap::new();
                files::texts(self.draft, &data.file, id, |position, text| {
                    found
                        .extend(positions.contains(&position).then(|| (position, text.to_owned())));
                })
                .map(|()| found)
            };
            let mut errors = texts(Some(ERROR_ID))?;
            // Only a row with a note can outlast its next change.
            let mut sources = texts(notes.get(path).and(columns.extra_id(Extra::Source)))?;
            let positions = Vec::from_iter(positions);
            let rows =
                replay.splitter.read(files::read(self.draft, &data.file), &positions, replay.room);
            let rows = rows.map_err(|it| files::unusable(&data.file, it))?.ok_or_else(no_room)?;
            for (position, cells) in positions.into_iter().zip(rows) {
                let image = replay.charge(Image {
                    cells,
                    error: errors.remove(&position),
                    source: sources.remove(&position),
                    note: notes.get(path).and_then(|it| it.get(&position)).cloned(),
                })?;
                replay.remember_move(&image);
                replay.rows.extend(
                    self.key_at(path, position).map(|(key, partition)| (key, (partition, image))),
                );
            }
        }
        Ok(())
    }
}

//! The files of a snapshot, and which delete files apply to which data file.

use std::collections::BTreeMap;

use thetis_columns::{Input, Keyed, Ranged, is_all_null, read_deletes, read_keys, read_texts};
use thetis_iceberg::{Content, DELETE_PATH_ID, DataFile, LiveFile, Table};

use crate::Error;
use crate::draft::Draft;

#[derive(Default)]
pub(crate) struct Files {
    /// By path.
    pub(crate) data: BTreeMap<String, LiveFile>,
    /// The delete files that name one data file, by its path. All of ours do.
    scoped: BTreeMap<String, Vec<LiveFile>>,
    /// The other delete files.
    wide: Vec<LiveFile>,
}

impl Files {
    pub(crate) fn of(table: &Table) -> Result<Files, Error> {
        let mut files = Files::default();
        for live in table.files()? {
            if live.file.content == Content::Data {
                files.data.insert(live.file.path.clone(), live);
            } else if let Some(path) = only_target(&live) {
                files.scoped.entry(path).or_default().push(live);
            } else {
                files.wide.push(live);
            }
        }
        Ok(files)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &LiveFile> {
        self.data.values().chain(self.scoped.values().flatten()).chain(&self.wide)
    }

    /// The delete files that name only `data`.
    pub(crate) fn own_deletes(&self, data: &LiveFile) -> &[LiveFile] {
        self.scoped.get(&data.file.path).map_or(&[], Vec::as_slice)
    }

    /// All delete files that may apply to `data`.
    pub(crate) fn deletes<'a>(&'a self, data: &'a LiveFile) -> impl Iterator<Item = &'a LiveFile> {
        self.own_deletes(data).iter().chain(&self.wide).filter(|it| it.may_delete_from(data))
    }

    /// The deleted positions of `data`, sorted.
    pub(crate) fn deleted(&self, draft: &Draft<'_>, data: &LiveFile) -> Result<Vec<u64>, Error> {
        deleted(draft, &data.file, self.deletes(data).filter(|it| has_positions(it)))
    }

    /// Whether a merge understands `data` and all that deletes from it.
    pub(crate) fn can_rewrite(&self, data: &LiveFile) -> bool {
        !data.is_alien && self.deletes(data).all(has_positions)
    }

    /// The delete files whose data files are gone.
    pub(crate) fn dangling(&self) -> impl Iterator<Item = &LiveFile> {
        let scoped = self.scoped.iter().filter(|it| !self.data.contains_key(it.0));
        let is_used =
            |it: &LiveFile| it.is_alien || self.data.values().any(|data| it.may_delete_from(data));
        scoped.flat_map(|it| it.1).chain(self.wide.iter().filter(move |it| !is_used(it)))
    }
}

/// Whether it is a file of position deletes that can be read here.
pub(crate) fn has_positions(deletes: &LiveFile) -> bool {
    deletes.file.content == Content::PositionDeletes && !deletes.is_alien
}

fn only_target(deletes: &LiveFile) -> Option<String> {
    let paths = deletes.file.columns.iter().find(|it| it.id == DELETE_PATH_ID)?;
    let path =
        paths.lower.clone().filter(|_| has_positions(deletes) && paths.lower == paths.upper)?;
    String::from_utf8(path).ok()
}

/// A file, read in parts until the node stops.
pub(crate) fn read(draft: &Draft<'_>, file: &DataFile) -> impl Input {
    Ranged(file.bytes, |range| {
        draft.context.check_running().map_err(|it| it.to_string())?;
        draft.table.read(&file.path, range).map_err(|it| it.to_string())
    })
}

pub(crate) fn check_readable(data: &LiveFile) -> Result<(), Error> {
    if data.is_alien {
        return Err(Error::Foreign(format!(
            "another program has added {}, which is not Parquet or lies outside the table's location",
            data.file.path
        )));
    }
    Ok(())
}

/// Calls `each` with the record of every row of a data file, also of the deleted ones.
pub(crate) fn rows(
    draft: &Draft<'_>,
    data: &DataFile,
    decoded_key_id: Option<i32>,
    each: impl FnMut(Keyed<'_>),
) -> Result<(), Error> {
    read_keys(read(draft, data), decoded_key_id, each).map_err(|error| unusable(data, error))
}

/// Calls `each` with the position and the text of every row that has a value in the column `id`.
pub(crate) fn texts(
    draft: &Draft<'_>,
    data: &DataFile,
    id: Option<i32>,
    each: impl FnMut(u64, &str),
) -> Result<(), Error> {
    let Some(id) = id.filter(|it| !is_all_null(&data.columns, *it)) else { return Ok(()) };
    read_texts(read(draft, data), id, each).map_err(|error| unusable(data, error))
}

/// Names the file and the remedy, unless only the storage has failed.
pub(crate) fn unusable(data: &DataFile, error: thetis_columns::Error) -> Error {
    match error {
        thetis_columns::Error::File(why) => Error::Unavailable(format!(
            "{} cannot be used: {why}; restore or rewrite it, or begin a new table with `thetis table drop`",
            data.path
        )),
        other => other.into(),
    }
}

/// The positions of `data` that these files delete, sorted.
pub(crate) fn deleted<'a>(
    draft: &Draft<'_>,
    data: &DataFile,
    deletes: impl IntoIterator<Item = &'a LiveFile>,
) -> Result<Vec<u64>, Error> {
    let mut positions = Vec::new();
    for live in deletes {
        read_deletes(read(draft, &live.file), |path, position| {
            if path == data.path && position < data.rows {
                positions.push(position);
            }
        })?;
    }
    positions.sort_unstable();
    positions.dedup();
    Ok(positions)
}

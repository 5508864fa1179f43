//! Deletes the files of dropped tables. Another table may use the same directory, so only those files go whose names have the
//! table's UUID, or that it refers to.

use std::collections::BTreeSet;

use thetis_types::{set_of, thread};
use uuid::Uuid;

use crate::names::{self, HINT, Stamp};
use crate::storage::Folder;
use crate::{Error, Table, Upkeep, Warehouse};

/// Files that are deleted at a time.
const DELETES_MAX: usize = 16;

/// What is left of a dropped table.
pub(crate) struct Remains {
    pub(crate) folder: Folder,
    pub(crate) uuid: Uuid,
    /// Whether the directory's version hint and the copies of metadata are its own.
    pub(crate) has_hint: bool,
    /// The names of its files that do not show whose they are.
    pub(crate) named: BTreeSet<String>,
    /// The file by which it was found, and the folder of that.
    pub(crate) note: Option<(Folder, String)>,
}

impl Remains {
    fn of(table: &Table) -> Result<Remains, Error> {
        let state = &table.state;
        let mut named = Upkeep::foreign_files(table)?;
        let metadata = state.metadata.side_files().chain([state.file.as_str()]);
        named.extend(metadata.filter_map(|it| state.folder.name(it)).map(str::to_owned));
        if state.folder.is_swept_by_store() {
            // There is no listing to count them by.
            let files = table.files()?;
            named.extend(
                files.iter().filter_map(|it| state.folder.name(&it.file.path)).map(str::to_owned),
            );
        }
        let has_hint = state.version.is_some();
        Ok(Remains {
            folder: state.folder.clone(),
            uuid: table.uuid(),
            has_hint,
            named,
            note: None,
        })
    }

    fn names(&self) -> Result<Vec<String>, Error> {
        let mut names = self.folder.list("data")?;
        names.extend(self.folder.list("metadata")?);
        names.retain(|name| {
            Stamp::of(name, self.uuid).is_some() || (self.has_hint && is_shown(name))
        });
        let names: BTreeSet<String> = set_of(names.into_iter().chain(self.named.iter().cloned()));
        Ok(names.into_iter().collect())
    }

    /// The hint goes last: until then no new table takes the directory, and a purge that has failed finds its copies again.
    fn delete(&self) -> Result<usize, Error> {
        let names = self.names()?;
        let (shown, others): (Vec<_>, Vec<_>) = names.iter().partition(|it| is_shown(it));
        let delete = |name: &&String| self.folder.delete(&self.folder.path(name));
        thread::each(&others, DELETES_MAX, delete).into_iter().collect::<Result<(), _>>()?;
        shown.iter().try_for_each(delete)?;
        self.note.iter().try_for_each(|(folder, path)| folder.delete(path))?;
        Ok(names.len())
    }
}

/// Whether it is a file for readers without a catalog. The hint sorts after the copies.
fn is_shown(name: &str) -> bool {
    name == HINT || names::version_of_copy(name).is_some()
}

impl Warehouse {
    /// Removes the table of `topic` and deletes its files, and those of its dropped predecessors in the built-in catalog.
    /// Returns how many they are; none if there is no such table. With `is_dry_run` they are only counted.
    ///
    /// # Errors
    /// The table may be removed, and some files may be left. With the built-in catalog, another call deletes them.
    pub fn purge(
        &self,
        topic: &str,
        table: Option<&Table>,
        is_dry_run: bool,
    ) -> Result<Option<usize>, Error> {
        if table.is_some_and(Table::shares_files) {
            let why = "the table has gc.enabled=false, so nothing was dropped; unset that, or drop it without a purge";
            return Err(Error::invalid(why));
        }
        let is_noted = |it: &&Table| it.state.version.is_some() && !is_dry_run;
        let mut all =
            Vec::from_iter(table.filter(|it| !is_noted(it)).map(Remains::of).transpose()?);
        let name = (self.0.table_name)(topic);
        let is_removed = !is_dry_run && self.0.catalog.remove(&name, topic, true)?;
        // Some catalogs delete the directory with the table.
        all.retain(|it| !(is_removed && it.folder.is_missing_directory()));
        all.extend(self.0.catalog.dropped(&name, topic)?);
        let purge = |it: &Remains| if is_dry_run { Ok(it.names()?.len()) } else { it.delete() };
        let files = all.iter().map(purge).sum::<Result<usize, Error>>()?;
        Ok((is_removed || !all.is_empty()).then_some(files))
    }
}

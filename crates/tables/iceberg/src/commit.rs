//! One attempt to commit a change, and its outcome (invariant CERTAIN).
//!
//! Every change makes a snapshot, which is accepted only on top of the snapshot that the caller has loaded. So whatever the
//! caller has checked there still holds when the commit lands, however late that is. Properties alone would not do: a REST
//! catalog takes no condition on them.

use std::collections::BTreeSet;

use serde_json::json;
use thetis_types::{planted, set_of};

use crate::catalog::Response;
use crate::draft::Draft;
use crate::manifest::list::Manifest;
use crate::metadata::{Snapshot, Update};
use crate::names::Stamp;
use crate::{DataFile, Error, LiveFile, PartitionField, Properties, Schema, Table, Totals};

/// What one commit does.
#[derive(Clone, Debug, Default)]
pub struct Change {
    /// The next schema.
    pub schema: Option<Schema>,
    /// Partition fields to write from now on, for a table that has lost its own.
    pub partition_fields: Option<Vec<PartitionField>>,
    /// Properties to set.
    pub properties: Properties,
    /// Values for [`Table::progress`].
    pub progress: Properties,
    /// New data and delete files, from [`Table::write`].
    pub added: Vec<DataFile>,
    /// Paths of files to take out. They must be live, and have no deletes from after `read_at`.
    pub removed: Vec<String>,
    /// Paths of the data files that the new deletes name. They must be live, or among `added`.
    pub referenced: Vec<String>,
    /// The [`Table::sequence`] at which the removed files were read.
    pub read_at: i64,
    /// Whether the table has the same rows afterwards.
    pub is_rewrite: bool,
    /// Takes out all files so far, and keeps their snapshot under a tag of this name.
    pub archive: Option<String>,
    /// Puts the files of the snapshot with this tag in place of all files so far.
    pub revived: Option<String>,
}

impl Change {
    /// Whether it takes out the files of the manifests that it begins with.
    pub(crate) fn empties(&self) -> bool {
        self.archive.is_some() && self.revived.is_none()
    }
}

/// What became of a commit.
#[must_use]
pub enum Outcome {
    /// It is part of this version.
    Committed(Table),
    /// Another commit came first. It may be tried on the next version, with the same files.
    Conflict,
    /// It cannot be committed any more, for this reason. The work has to be done again.
    Stale(String),
    /// It may have happened, or may happen until another commit does. Its files must not be discarded.
    Unknown(Attempt),
}

/// A commit whose response was lost. It displays why.
#[derive(Clone, Debug, thiserror::Error)]
#[error("a commit may have happened: {why}")]
pub struct Attempt {
    snapshot_id: i64,
    sequence: i64,
    why: String,
}

/// The files that a change removes.
#[derive(Default)]
struct Removal {
    files: Vec<LiveFile>,
    /// The paths of the manifests that list them.
    manifests: BTreeSet<String>,
}

impl Table {
    /// Tries once to commit `change` on top of this version.
    ///
    /// # Errors
    /// It was not committed.
    pub fn commit(&self, change: &Change) -> Result<Outcome, Error> {
        if let Some(file) = change.added.iter().find(|file| self.is_fenced(file)) {
            let why = format!("{} waited too long, and may be deleted as an orphan", file.path);
            return Ok(Outcome::Stale(why));
        }
        let manifests = match change.revived.as_deref().map(|tag| self.tagged(tag)) {
            None => self.current_manifests()?,
            Some(Some(snapshot)) => self.manifests(snapshot)?,
            Some(None) => return Ok(Outcome::Stale("a tag was removed meanwhile".to_owned())),
        };
        let removal = match self.check_inputs(change, &manifests)? {
            Ok(removal) => removal,
            Err(why) => return Ok(Outcome::Stale(why)),
        };
        let metadata = &self.state.metadata;
        let schema = change.schema.as_ref().filter(|schema| *schema != self.schema());
        let schema =
            schema.map(|it| (metadata.numbered(it), it.highest_id().max(self.last_column_id())));
        let schema_json = schema.as_ref().map_or(metadata.schema(), |(json, _)| json);
        let sequence_number = metadata.last_sequence_number.saturating_add(1);
        let snapshot = Snapshot {
            snapshot_id: (self.shared.entropy.next_u64() >> 1).cast_signed().max(1),
            parent_snapshot_id: metadata.current().map(|parent| parent.snapshot_id),
            sequence_number,
            timestamp_ms: self.next_ms(),
            manifest_list: self.new_path(Stamp::Manifest(sequence_number)),
            summary: self.summary(change, &removal)?,
            schema_id: schema_json["schema-id"].as_i64(),
            ..Snapshot::default()
        };
        let draft = Draft { table: self, snapshot: &snapshot, schema: schema_json, change };
        draft.write(&manifests, &removal.manifests)?;
        let snapshot_id = snapshot.snapshot_id;
        let attempt = |why| Attempt { snapshot_id, sequence: sequence_number, why };
        let mut properties = change.properties.clone();
        properties.extend(change.progress.clone());
        let spec = change.partition_fields.as_ref().map(|it| metadata.next_spec(it));
        let tag = snapshot.parent_snapshot_id.map(|id| json!({ "type": "tag", "snapshot-id": id }));
        let tag = change.archive.clone().zip(tag);
        let (now_ms, snapshot) = (snapshot.timestamp_ms, Some(snapshot));
        let update =
            Update { now_ms, schema, spec, properties, snapshot, tag, ..Update::default() };
        Ok(match self.shared.catalog.commit(&self.state, &update)? {
            Response::Done(state) => Outcome::Committed(self.at(state)),
            Response::Refused if self.state.version.is_some() => Outcome::Conflict,
            // A proxy before a foreign catalog may have sent the request twice, and the first was accepted.
            Response::Refused => match self.resolve(&attempt(String::new())) {
                Ok(Outcome::Committed(table)) => Outcome::Committed(table),
                Ok(_) => Outcome::Conflict,
                Err(error) => Outcome::Unknown(attempt(error.to_string())),
            },
            Response::Lost(_) if planted("table-takes-unknown-for-conflict") => Outcome::Conflict,
            Response::Lost(error) => {
                let attempt = attempt(error.to_string());
                self.resolve(&attempt).unwrap_or(Outcome::Unknown(attempt))
            }
        })
    }

    /// Looks what became of a commit. It stays unknown until it or another commit lands, and is so again once that
    /// snapshot has expired.
    ///
    /// # Errors
    /// The table cannot be loaded.
    pub fn resolve(&self, attempt: &Attempt) -> Result<Outcome, Error> {
        let now = self.reload()?;
        let metadata = &now.state.metadata;
        if metadata.snapshot(attempt.snapshot_id).is_some() {
            let _upkeep_tries_again = now.heal();
            return Ok(Outcome::Committed(now));
        }
        let is_taken = metadata.snapshots.iter().any(|it| it.sequence_number == attempt.sequence);
        Ok(if is_taken { Outcome::Conflict } else { Outcome::Unknown(attempt.clone()) })
    }

    fn is_fenced(&self, file: &DataFile) -> bool {
        matches!(self.stamp(&file.path), Some(Stamp::Data(ms)) if ms < self.fence_ms())
            && !planted("table-ignores-orphan-fence")
    }

    /// Finds the files that `change` names, or says why it is stale. Reads no manifest for an append, and the newest first.
    fn check_inputs(
        &self,
        change: &Change,
        manifests: &[Manifest],
    ) -> Result<Result<Removal, String>, Error> {
        let removed = set_of(&change.removed);
        let mut missing = set_of(change.removed.iter().chain(&change.referenced));
        for file in &change.added {
            missing.remove(&file.path);
        }
        let mut removal = Removal::default();
        for manifest in manifests {
            if missing.is_empty() {
                break;
            }
            for live in self.files_in(manifest)?.iter() {
                let path = &live.file.path;
                missing.remove(path);
                if removed.contains(path) {
                    removal.files.push(live.clone());
                    removal.manifests.insert(manifest.path.clone());
                }
            }
        }
        if let Some(path) = missing.first() {
            return Ok(Err(format!("{path} is no longer in the table")));
        }
        if removed.is_empty() {
            return Ok(Ok(removal));
        }
        for manifest in manifests.iter().filter(|it| it.has_deletes && it.sequence > change.read_at)
        {
            for new in self.files_in(manifest)?.iter().filter(|it| it.sequence > change.read_at) {
                if let Some(data) = removal.files.iter().find(|data| new.may_delete_from(data)) {
                    return Ok(Err(format!("rows of {} were deleted meanwhile", data.file.path)));
                }
            }
        }
        Ok(Ok(removal))
    }

    fn summary(&self, change: &Change, removal: &Removal) -> Result<Properties, Error> {
        let before = match self.state.metadata.current().and_then(Totals::of_snapshot) {
            Some(totals) => totals,
            None => Totals::of_files(self.files()?.iter().map(|live| &live.file)),
        };
        let revived = change.revived.as_deref().and_then(|tag| self.tagged(tag));
        let added = revived
            .and_then(Totals::of_snapshot)
            .unwrap_or_else(|| Totals::of_files(&change.added));
        let removed = match change.archive.as_ref().or(change.revived.as_ref()) {
            Some(_) => before,
            None => Totals::of_files(removal.files.iter().map(|live| &live.file)),
        };
        let operation = if change.is_rewrite {
            "replace"
        } else if added.delete_files == 0 && removed == Totals::default() {
            "append"
        } else if added.data_files == 0 {
            "delete"
        } else {
            "overwrite"
        };
        let mut summary = change.progress.clone();
        summary.extend(before.summary(added, removed));
        summary.insert("operation".to_owned(), operation.to_owned());
        Ok(summary)
    }
}

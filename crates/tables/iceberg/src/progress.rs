//! Finds the record of progress that belongs to the current snapshot (docs/formats/tables.md).
//!
//! Each of our snapshots has it, so it follows a rollback. The snapshots of other programs lack it. Once our ancestors of them
//! have expired, the earlier metadata files may still list those. The table's property is the record of our last commit, which
//! a rollback may have undone.

use std::io::Read as _;

use serde::Deserialize as _;
use thetis_types::{map_of, set_of};

use crate::metadata::{Metadata, Snapshot};
use crate::storage::METADATA_BYTES_MAX;
use crate::{Error, Properties, Schema, Table};

/// Earlier metadata files that are searched.
const SEARCHED_VERSIONS_MAX: usize = 100;
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// What the ancestors of the current snapshot tell.
#[derive(Debug, PartialEq, Eq)]
pub enum Ancestry {
    /// The nearest with [`Change::progress`](crate::Change::progress) has this value.
    Progress(String),
    /// This one has copied the files of a snapshot of ours, without its progress.
    CherryPick(i64),
    /// None has it. With whether a snapshot that has it is newer than the oldest of them, which proves a rollback.
    Unknown(bool),
}

/// A snapshot that [`Change::archive`](crate::Change::archive) has kept.
pub struct TaggedSnapshot {
    /// Its tag.
    pub tag: String,
    /// Its columns.
    pub schema: Schema,
    /// What it has committed as [`Change::progress`](crate::Change::progress).
    pub progress: Properties,
}

impl Metadata {
    fn since_progress(&self, key: &str) -> impl Iterator<Item = &Snapshot> {
        self.ancestry(self.current()).take_while(move |it| !it.summary.contains_key(key))
    }

    fn progress(&self, key: &str) -> Option<&str> {
        self.ancestry(self.current()).find_map(|it| it.summary.get(key)).map(String::as_str)
    }

    fn trace(&self, key: &str) -> Ancestry {
        let source =
            |it: &Snapshot| self.snapshot(it.summary.get("source-snapshot-id")?.parse().ok()?);
        let is_ours = |it: &Snapshot| it.summary.contains_key(key);
        if let Some(copy) = self.since_progress(key).find(|it| source(it).is_some_and(is_ours)) {
            return Ancestry::CherryPick(copy.snapshot_id);
        }
        let unknown = || {
            let oldest = self.since_progress(key).last().map_or(0, |it| it.sequence_number);
            Ancestry::Unknown(
                self.snapshots.iter().any(|it| is_ours(it) && it.sequence_number > oldest),
            )
        };
        self.progress(key).map_or_else(unknown, |it| Ancestry::Progress(it.to_owned()))
    }
}

impl Table {
    /// What the nearest ancestor of the current snapshot has committed as [`Change::progress`](crate::Change::progress).
    #[must_use]
    pub fn progress(&self, key: &str) -> Option<&str> {
        self.state.metadata.progress(key)
    }

    /// How many snapshots of other programs have followed that.
    #[must_use]
    pub fn snapshots_since_progress(&self, key: &str) -> usize {
        self.state.metadata.since_progress(key).count()
    }

    /// Looks at the ancestors that have not expired.
    #[must_use]
    pub fn trace(&self, key: &str) -> Ancestry {
        self.state.metadata.trace(key)
    }

    /// Also looks at those that the earlier metadata files have.
    ///
    /// # Errors
    /// The storage failed.
    pub fn trace_expired(&self, key: &str) -> Result<Ancestry, Error> {
        let mut all = self.state.metadata.clone();
        let log = self.state.metadata.metadata_log.iter().rev().take(SEARCHED_VERSIONS_MAX);
        for path in log.filter_map(|it| it["metadata-file"].as_str()) {
            if all.progress(key).is_some() {
                break;
            }
            let known = set_of(all.snapshots.iter().map(|it| it.snapshot_id));
            let earlier = self.earlier(path)?.unwrap_or_default().snapshots.into_iter();
            all.snapshots.splice(..0, earlier.filter(|it| !known.contains(&it.snapshot_id)));
        }
        Ok(all.trace(key))
    }

    /// None if the file is gone, or cannot be understood.
    fn earlier(&self, path: &str) -> Result<Option<Metadata>, Error> {
        let mut bytes = match self.state.folder.read_whole(path) {
            Err(error) if error.is_missing_file() || matches!(error, Error::Invalid(_)) => {
                return Ok(None);
            }
            bytes => bytes?,
        };
        if bytes.starts_with(GZIP_MAGIC) {
            let plain = flate2::read::GzDecoder::new(&bytes[..]).take(METADATA_BYTES_MAX);
            bytes = std::io::read_to_string(plain).unwrap_or_default().into();
        }
        Ok(serde_json::from_slice(&bytes).ok())
    }

    pub(crate) fn tagged(&self, tag: &str) -> Option<&Snapshot> {
        self.state.metadata.snapshot(self.state.metadata.refs.get(tag)?["snapshot-id"].as_i64()?)
    }

    /// The snapshots whose tags begin with `prefix`, and that we have committed; the newest first.
    #[must_use]
    pub fn archives(&self, prefix: &str) -> Vec<TaggedSnapshot> {
        let metadata = &self.state.metadata;
        let archive = |tag: &String| {
            let snapshot = self.tagged(tag).filter(|it| self.stamp(&it.manifest_list).is_some())?;
            let schema = metadata
                .schemas
                .iter()
                .find(|it| it["schema-id"].as_i64() == snapshot.schema_id)?;
            let mut progress = snapshot.summary.clone();
            progress.retain(|key, _| metadata.properties.contains_key(key));
            let schema = Schema::deserialize(schema).ok()?;
            Some((snapshot.sequence_number, TaggedSnapshot { tag: tag.clone(), schema, progress }))
        };
        let all =
            map_of(metadata.refs.keys().filter(|it| it.starts_with(prefix)).filter_map(archive));
        all.into_values().rev().collect()
    }

    /// All values of [`Table::progress`].
    pub(crate) fn all_progress(&self) -> Properties {
        let latest = |key: &String| Some((key.clone(), self.progress(key)?.to_owned()));
        map_of(self.state.metadata.properties.keys().filter_map(latest))
    }
}

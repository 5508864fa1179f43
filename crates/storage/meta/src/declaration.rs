//! What all crates know of a table: its key, envelope, level and backup. [`keyspace`](crate::keyspace) has the declarations.

use crate::record::RecordKind;
use crate::{Key, Level};

/// Whether the bucket keeps a copy of a table (docs/formats/bucket.md), and which changes wait for that copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backup {
    /// No copy: the records can be rebuilt, are not needed after a recovery, or are secret.
    Never,
    /// No change waits.
    Background,
    /// Deletes wait.
    DeletesWait,
    /// All changes wait.
    WritesWait,
    /// It is copied with everything under its parent's key, which includes the records of newer releases.
    WithParent,
}

/// Where a backup finds a table, and whether its copy replaces the records of restored metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupScope {
    /// At its key. Only such a copy replaces restored records: the others refer to nodes or to streams.
    Refreshed,
    /// At its key.
    NotRefreshed,
    /// Under the prefix of each shard.
    EachShard,
    /// Only in a cluster. A node that runs alone has no such records, or keeps them in topic objects.
    ClusterOnly,
}

/// A table, or the common prefix of several. Only this crate can create one, so no table is missing from the list of all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Declaration {
    pub(crate) parent: Option<&'static Declaration>,
    /// What follows the parent's key. Tables without any differ from their siblings in later components.
    pub(crate) words: &'static [&'static str],
    /// The envelope of its values. The kind is 0 if they have none.
    pub envelope: RecordKind,
    /// From this level on, all nodes understand its newest schema. It is 0 also if older nodes may safely ignore the table.
    pub level: Level,
    /// Whether the bucket keeps it.
    pub backup: Backup,
    /// Where a backup finds it.
    pub scope: BackupScope,
    /// Its position among the checksums that a node keeps outside the metadata, which is part of their format, and what
    /// operators are told is lost. A table without such a name only advances the generation: its loss can be made good.
    pub checksum: Option<(usize, &'static str)>,
}

/// Declares records of this kind, in schema 1.
pub(crate) const fn table(
    words: &'static [&'static str],
    kind: u16,
    backup: Backup,
) -> Declaration {
    let envelope = RecordKind { kind, schema: 1 };
    let scope = BackupScope::Refreshed;
    Declaration { parent: None, words, envelope, level: Level(0), backup, scope, checksum: None }
}

/// Declares the parent of several tables, or keys whose values have no envelope of their own.
pub(crate) const fn prefix(words: &'static [&'static str], backup: Backup) -> Declaration {
    table(words, 0, backup)
}

impl Declaration {
    pub(crate) const fn under(self, parent: &'static Declaration) -> Declaration {
        Declaration { parent: Some(parent), ..self }
    }

    pub(crate) const fn schema(self, schema: u16) -> Declaration {
        Declaration { envelope: RecordKind { schema, ..self.envelope }, ..self }
    }

    pub(crate) const fn level(self, level: Level) -> Declaration {
        Declaration { level, ..self }
    }

    pub(crate) const fn scope(self, scope: BackupScope) -> Declaration {
        Declaration { scope, ..self }
    }

    pub(crate) const fn checksum(self, position: usize, name: &'static str) -> Declaration {
        Declaration { checksum: Some((position, name)), ..self }
    }

    /// The prefix of all its keys, or the key of its only record.
    #[must_use]
    pub fn key(&self) -> Key {
        let start = self.parent.map_or(Key::root(), Declaration::key);
        self.words.iter().fold(start, |key, word| key.word(word))
    }

    /// The last word of [`Declaration::key`], by which a reader of the parent's prefix tells its tables apart.
    #[must_use]
    pub fn last_word(&self) -> &'static str {
        self.words.last().copied().unwrap_or_default()
    }
}

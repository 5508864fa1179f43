//! The record of progress that each commit stores in the table (docs/formats/tables.md). There is no other.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thetis_iceberg::{Ancestry, Table};

use crate::Error;

/// Its key in the table.
pub(crate) const KEY: &str = "thetis.progress";

const VERSION: u32 = 1;

/// What the rows of a table are made from. If it changes, the table begins again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The id of the topic.
    pub topic_id: String,
    /// Whether values stay bytes.
    pub is_raw: bool,
    /// Whether a record replaces the row of its key.
    pub is_keyed: bool,
    /// Whether records are the changes of a database table.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_copy: bool,
}

/// How far a table has come in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Position {
    /// The first offset that is not in the table.
    pub next: u64,
    /// The epoch of the entry before it, if that was read.
    #[serde(skip_serializing_if = "is_default")]
    pub epoch: Option<u32>,
    /// How far tombstones were gone when the table began, or when the log last lost records.
    #[serde(skip_serializing_if = "is_default")]
    pub compacted: u64,
    /// In a copy: a record before this offset may follow one of its key that compaction removed before it was read.
    #[serde(skip_serializing_if = "is_default")]
    pub thinned: u64,
    /// In a copy: whether an update without its previous row has replaced an array by null.
    #[serde(skip_serializing_if = "is_default")]
    pub has_nulled_array: bool,
    /// Records with an error.
    #[serde(skip_serializing_if = "is_default")]
    pub bad: u64,
    /// Offsets that were trimmed before they were read.
    #[serde(skip_serializing_if = "is_default")]
    pub lost: u64,
    /// Offsets that the log lost after they were read.
    #[serde(skip_serializing_if = "is_default")]
    pub rewound: u64,
    /// If more records were waiting: the time of the last that was read, in milliseconds. Only where keys span partitions.
    #[serde(skip_serializing_if = "is_default")]
    pub behind_ms: Option<i64>,
    /// Pulsar's messages whose last chunk is still to come, oldest first.
    #[serde(skip_serializing_if = "is_default")]
    pub chunked: Vec<Chunked>,
}

/// A message of which only some chunks were read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunked {
    /// The CRC-32C of its producer's name and its sequence id.
    pub id: u32,
    /// The offset of its first chunk.
    pub offset: u64,
    /// Until when its chunks are held, in milliseconds since 1970.
    pub until_ms: i64,
}

/// Where a record stands among those of all partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moment {
    pub(crate) micros: i64,
    pub(crate) partition: i32,
    pub(crate) offset: u64,
}

impl Moment {
    /// Offsets decide within a partition, and times between two.
    pub(crate) fn is_before(self, other: Moment) -> bool {
        if self.partition == other.partition {
            self.offset < other.offset
        } else {
            self.micros < other.micros
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Position {
    /// The first offset that the table still needs.
    pub(crate) fn needed(&self, now_ms: i64) -> u64 {
        let awaited = self.chunked.iter().filter(|it| it.until_ms > now_ms);
        awaited.map(|it| it.offset).fold(self.next, u64::min)
    }

    /// Goes on at `start`, if the records before it are trimmed.
    pub(crate) fn skip_to(&mut self, start: u64) {
        if start > self.next {
            self.lost += start - self.next;
            (self.next, self.epoch) = (start, None);
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    version: u32,
    pub(crate) origin: Origin,
    /// The table's sequence number when it last began. Files for one generation are never committed to another.
    pub(crate) generation: i64,
    pub(crate) partitions: BTreeMap<u32, Position>,
    /// Whether JSON that carries its schema gets columns. A table that 0.3.0 began goes on keeping it as bytes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) reads_embedded: bool,
    /// The last record that has emptied the whole copy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) truncated: Option<Moment>,
    /// In a copy, a checksum for each set of fields that its keys have had.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) key_fields: BTreeSet<u32>,
}

impl Progress {
    pub(crate) fn new(origin: Origin, generation: i64) -> Progress {
        Progress { version: VERSION, origin, generation, reads_embedded: true, ..Self::default() }
    }

    pub(crate) fn of(table: &Table) -> Result<Option<Progress>, Error> {
        Progress::traced(&table.trace(KEY))
    }

    pub(crate) fn traced(ancestry: &Ancestry) -> Result<Option<Progress>, Error> {
        match ancestry {
            Ancestry::Progress(text) => Progress::decode(text).map(Some),
            Ancestry::CherryPick(snapshot) => Err(Error::Foreign(format!(
                "another program has cherry-picked rows of the topic as snapshot {snapshot}, so they would be added twice"
            ))),
            Ancestry::Unknown(_) => Ok(None),
        }
    }

    /// Forgets the other segments. The first one, which always stays, takes over their counts.
    pub(crate) fn keep_segments(&mut self, segments: &[u32]) {
        let Some(mut first) = self.partitions.remove(&0) else { return };
        for (_, gone) in self.partitions.extract_if(.., |it, _| !segments.contains(it)) {
            first.bad += gone.bad;
            first.lost += gone.lost;
            first.rewound += gone.rewound;
        }
        self.partitions.insert(0, first);
    }

    pub(crate) fn decode(text: &str) -> Result<Progress, Error> {
        let why = match serde_json::from_str::<Progress>(text) {
            Ok(progress) if progress.version == VERSION => return Ok(progress),
            Ok(progress) => format!("it has version {}", progress.version),
            Err(error) => error.to_string(),
        };
        Err(Error::Foreign(format!(
            "another program has changed the table's record of progress ({why})"
        )))
    }

    pub(crate) fn encode(&self) -> BTreeMap<String, String> {
        [(KEY.to_owned(), serde_json::to_string(self).expect("it is plain data"))].into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_is_read_and_written_and_a_later_version_is_refused() {
        let text = include_str!("../tests/golden/progress-v1.json").trim_end();
        let progress = Progress::decode(text).unwrap();
        assert_eq!(progress.encode()[KEY], text);
        assert_eq!([0, i64::MAX].map(|now_ms| progress.partitions[&1].needed(now_ms)), [88, 90]);
        assert!(Progress::decode(&text.replace("\"version\":1", "\"version\":2")).is_err());
    }
}

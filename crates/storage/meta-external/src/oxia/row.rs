//! What a key holds in Oxia, and what a write makes of it. No I/O.

use bytes::Bytes;
use prost::Message;
use thetis_meta::{LeaseId, Version, Versioned};

use super::wire;
use crate::shape::{FLAT, Shape};
use crate::{REQUEST_WRITES_MAX, Trouble};

/// The first byte of a stored value.
const LAYOUT: u8 = 1;

/// The stored value after its first byte.
#[derive(Clone, Message)]
pub(super) struct Row {
    /// Absent in a placeholder, which counts as no key.
    #[prost(bytes = "vec", optional, tag = "1")]
    pub(super) value: Option<Vec<u8>>,
    #[prost(fixed64, tag = "2")]
    pub(super) token: u64,
    /// The version of the value, if the row was rewritten since without a change.
    #[prost(uint64, optional, tag = "3")]
    pub(super) version: Option<u64>,
    /// The last writes that this key guards. They may still be on their way.
    #[prost(message, repeated, tag = "4")]
    pub(super) announced: Vec<Announced>,
}

static ROW: Shape = Shape(&[(4, &FLAT)]);

/// A write that happens only if `key` still has `stamp`.
#[derive(Clone, Message)]
pub(super) struct Announced {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    #[prost(int64, tag = "2")]
    pub(super) stamp: i64,
}

/// A key as it was read.
#[derive(Clone)]
pub(super) struct Slot {
    pub(super) key: String,
    /// Oxia's version, which changes with every put; [`wire::ABSENT`] if there is no such key.
    pub(super) stamp: i64,
    session: Option<i64>,
    pub(super) row: Row,
}

impl Slot {
    pub(super) fn read(key: String, record: wire::Record) -> Result<Slot, Trouble> {
        if record.status == wire::NO_KEY {
            return Ok(Slot { key, stamp: wire::ABSENT, session: None, row: Row::default() });
        }
        let wire::Stamp { id, session, .. } = record.stamp.ok_or_else(Trouble::incomplete)?;
        let is_bounded =
            |row: &&[u8]| ROW.count(row).is_some_and(|it| it <= REQUEST_WRITES_MAX.into());
        match record.value.strip_prefix(&[LAYOUT]).filter(is_bounded).map(Row::decode) {
            Some(Ok(row)) => Ok(Slot { key, stamp: id, session, row }),
            _ => Err(Trouble::Unreadable(key)),
        }
    }

    pub(super) fn version(&self) -> Option<Version> {
        self.row.value.as_ref().map(|_| self.row.version.map_or(version(self.stamp), Version))
    }

    pub(super) fn stored(&self) -> Option<Versioned> {
        Some(Versioned {
            value: self.row.value.clone()?.into(),
            version: self.version()?,
            token: self.row.token,
            lease: self.session.map(|session| LeaseId(session.cast_unsigned())),
        })
    }

    /// Replaces the row, unless it has changed since it was read.
    pub(super) fn put(&self, row: &Row, session: Option<i64>) -> wire::Put {
        let value = Bytes::from([&[LAYOUT][..], &row.encode_to_vec()].concat());
        wire::Put { session, ..wire::Put::new(self.key.clone(), value, Some(self.stamp)) }
    }

    /// Changes the stamp and the announcements, and nothing that readers see. An absent key gets a placeholder.
    pub(super) fn rewrite(&self, announced: Vec<Announced>) -> wire::Put {
        let version = self.version().map(|version| version.0);
        self.put(&Row { version, announced, ..self.row.clone() }, self.session)
    }

    pub(super) fn delete(&self) -> wire::Delete {
        let partition = wire::PARTITION.to_owned();
        wire::Delete { key: self.key.clone(), expected: Some(self.stamp), partition }
    }
}

/// Stamps begin at 0, versions at 1.
pub(super) fn version(stamp: i64) -> Version {
    Version(stamp.cast_unsigned().wrapping_add(1))
}

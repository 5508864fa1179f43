//! The records of readers in metadata: docs/formats/positions.md. Owns their keys and bytes;
//! not when they are written.

use bytes::{Buf, Bytes};
use thetis_meta::{BinaryRecord, Component, Key, Table, UnreadableRecord, keyspace};
use thetis_types::{Epoch, HeadVersion, Offset, StreamId};

use crate::error::Error;

pub(crate) const POSITION: &Table<Offset> = &Table::binary(&keyspace::READER_POSITIONS);
/// Whether what all readers of a stream have passed is trimmed.
pub(crate) const POLICY: Table<bool, Error> = Table::new(
    &keyspace::READER_POLICIES,
    |trims| vec![if *trims { TRIMS } else { KEEPS }],
    |payload| match payload[..] {
        [KEEPS] => Ok(false),
        [TRIMS] => Ok(true),
        _ => Err("an unknown policy".to_owned()),
    },
);
pub(crate) const MARK: Table<Mark, Error> = Table::binary(&keyspace::READER_MARKS);

/// Whether what all readers have passed is trimmed. On disk: explicit, zero reserved.
const KEEPS: u8 = 1;
const TRIMS: u8 = 2;

/// A mark says one of these. On disk: explicit, zero reserved.
const CLEAN: u8 = 1;
const DIRTY: u8 = 2;

/// What a mark says of its stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mark {
    /// Nothing was to be done when the head was this, so nothing is as long as it still is.
    Clean(HeadVersion, Epoch),
    /// Something is to be done.
    Dirty,
}

/// What a key under `reader` names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Named {
    Position(StreamId, String),
    Policy(StreamId),
    Mark(StreamId),
}

/// What holds for all readers of a stream.
pub(crate) fn policy_key(stream: StreamId) -> Key {
    POLICY.key().number(stream.0)
}

/// The position of one reader.
pub(crate) fn position_key(stream: StreamId, name: &str) -> Key {
    policy_key(stream).text(name)
}

/// The mark on a stream.
pub(crate) fn mark_key(stream: StreamId) -> Key {
    policy_key(stream).word("mark")
}

/// What a key names.
pub(crate) fn named(key: &Key) -> Result<Named, Error> {
    let parts = key.components();
    match parts.as_slice() {
        [_, Component::Number(stream)] => Ok(Named::Policy(StreamId(*stream))),
        [_, Component::Number(stream), Component::Text(name)] => {
            Ok(Named::Position(StreamId(*stream), name.clone()))
        }
        [_, Component::Number(stream), Component::Word(word)] if word == "mark" => {
            Ok(Named::Mark(StreamId(*stream)))
        }
        _ => Err(damaged(key, "it names no reader".into())),
    }
}

impl BinaryRecord for Mark {
    fn encode(&self) -> Vec<u8> {
        let (state, version, epoch) = match *self {
            Mark::Clean(version, epoch) => (CLEAN, version, epoch),
            Mark::Dirty => (DIRTY, HeadVersion(0), Epoch(0)),
        };
        let mut payload = vec![state];
        payload.extend_from_slice(&version.0.to_le_bytes());
        payload.extend_from_slice(&epoch.0.to_le_bytes());
        payload
    }

    fn decode(mut payload: Bytes) -> Option<Mark> {
        let state = payload.try_get_u8().ok()?;
        let version = HeadVersion(payload.try_get_u64_le().ok()?);
        let epoch = Epoch(u32::decode(payload)?);
        match state {
            CLEAN => Some(Mark::Clean(version, epoch)),
            DIRTY => Some(Mark::Dirty),
            _ => None,
        }
    }
}

impl From<UnreadableRecord> for Error {
    fn from(error: UnreadableRecord) -> Error {
        damaged(&error.key, error.detail)
    }
}

pub(crate) fn damaged(key: &Key, detail: String) -> Error {
    Error::ReaderRecord { key: key.to_string(), detail }
}

#[cfg(test)]
mod tests {
    use thetis_meta::record::RecordKind;

    use super::*;

    /// The golden file is the three records one after another.
    #[test]
    fn golden_bytes_read_back() {
        let golden = Bytes::from_static(include_bytes!("../../golden/reader-records-v1.bin"));
        let (position, policy, mark) =
            (golden.slice(..12), golden.slice(12..17), golden.slice(17..));
        let key = position_key(StreamId(7), "billing");
        assert_eq!(POSITION.open(&position).unwrap(), Offset(500));
        assert_eq!(POSITION.encode(&Offset(500)), position);
        assert!(POLICY.decode_at(&key, &policy).unwrap());
        assert_eq!(POLICY.encode(&true), policy);
        let clean = Mark::Clean(HeadVersion(258), Epoch(3));
        assert_eq!(MARK.decode_at(&key, &mark).unwrap(), clean);
        assert_eq!(MARK.encode(&clean), mark);
    }

    #[test]
    fn what_is_cut_or_newer_is_refused() {
        let key = policy_key(StreamId(7));
        for full in [POSITION.encode(&Offset(1)), POLICY.encode(&false), MARK.encode(&Mark::Dirty)]
        {
            for cut in 0..full.len() {
                let value = full.slice(..cut);
                assert!(POSITION.open(&value).is_err());
                assert!(POLICY.decode_at(&key, &value).is_err());
                assert!(MARK.decode_at(&key, &value).is_err());
            }
        }
        let newer = RecordKind { schema: 2, ..POSITION.envelope }.seal(&[0; 8]);
        assert!(POSITION.open(&newer).unwrap_err().contains("schema 2"));
    }

    #[test]
    fn keys_say_what_they_name() {
        let stream = StreamId(7);
        assert_eq!(named(&policy_key(stream)).unwrap(), Named::Policy(stream));
        assert_eq!(named(&mark_key(stream)).unwrap(), Named::Mark(stream));
        // A reader called "mark" is a text, never the word.
        let reader = Named::Position(stream, "mark".into());
        assert_eq!(named(&position_key(stream, "mark")).unwrap(), reader);
        assert!(named(&POLICY.key()).is_err());
    }
}

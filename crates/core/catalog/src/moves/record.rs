//! The place of a partition in metadata (docs/formats/topics.md). Owns its key and its bytes.

use bytes::{Buf, BufMut, Bytes};
use thetis_meta::{Component, Key, keyspace};
use thetis_stream::{NextPart, StreamRecord};
use thetis_types::{Offset, StreamId};

use super::Place;
use crate::{CatalogError, TopicId};

const DRAINS: u8 = 1;
const HAS_HANDOVER: u8 = 2;

/// Under which all places are.
#[must_use]
pub fn places_key() -> Key {
    keyspace::PLACES.key()
}

/// Under which those of a topic are.
pub(crate) fn topic_key(topic: TopicId) -> Key {
    places_key().bytes(topic.0.as_bytes())
}

pub(crate) fn place_key(topic: TopicId, stream: StreamId) -> Key {
    topic_key(topic).number(stream.0)
}

/// Whose place a key is.
pub(crate) fn owner_of(key: &Key) -> Option<(TopicId, StreamId)> {
    match &key.components()[..] {
        [_, Component::Bytes(topic), Component::Number(stream)] => {
            Some((TopicId::from_bytes(topic[..].try_into().ok()?), StreamId(*stream)))
        }
        _ => None,
    }
}

/// The record of a place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredPlace {
    /// The partition's stream.
    pub stream: StreamId,
    /// Its topic.
    pub topic: TopicId,
    /// The name of that.
    pub name: String,
    /// Where it is.
    pub place: Place,
    /// Whether protocols have handed anything over to this part.
    pub has_handover: bool,
    /// How the part begins, and then that of the compacted view if there is one. Empty if the partition has not moved.
    pub next: Vec<NextPart>,
}

impl StoredPlace {
    /// Its key.
    #[must_use]
    pub fn key(&self) -> Key {
        place_key(self.topic, self.stream)
    }

    /// Its bytes.
    ///
    /// # Panics
    /// For a name or a list that is far beyond its limit.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let length = |length: usize| u16::try_from(length).expect("far below 65 536");
        let Place { part, moves, epoch_offset, first_epoch, first_offset, drains, .. } = self.place;
        let mut out = Vec::new();
        out.put_u64_le(part.0);
        out.put_u32_le(moves);
        out.put_i64_le(epoch_offset);
        out.put_u32_le(first_epoch);
        out.put_u64_le(first_offset.0);
        out.put_u8((u8::from(drains) * DRAINS) | (u8::from(self.has_handover) * HAS_HANDOVER));
        out.put_u16_le(length(self.place.replicas.len()));
        self.place.replicas.iter().for_each(|node| out.put_u32_le(*node));
        out.put_u16_le(length(self.name.len()));
        out.put_slice(self.name.as_bytes());
        for NextPart { part, record } in &self.next {
            let record = record.encode();
            out.put_u64_le(part.0);
            out.put_u16_le(length(record.len()));
            out.put_slice(&record);
        }
        keyspace::PLACES.envelope.seal(&out)
    }

    /// The record under `key`.
    ///
    /// # Errors
    /// It is damaged, or of a newer release.
    pub fn decode(key: &Key, value: &Bytes) -> Result<StoredPlace, CatalogError> {
        let odd =
            |why: &dyn std::fmt::Display| CatalogError::Record { detail: format!("{key}: {why}") };
        let (_, payload) = keyspace::PLACES.envelope.open(value).map_err(|error| odd(&error))?;
        read(key, payload).ok_or_else(|| odd(&"it is not the place of a partition"))
    }
}

fn read(key: &Key, mut bytes: Bytes) -> Option<StoredPlace> {
    let (topic, stream) = owner_of(key)?;
    let part = StreamId(bytes.try_get_u64_le().ok()?);
    let moves = bytes.try_get_u32_le().ok()?;
    let epoch_offset = bytes.try_get_i64_le().ok()?;
    let first_epoch = bytes.try_get_u32_le().ok()?;
    let first_offset = Offset(bytes.try_get_u64_le().ok()?);
    let flags = bytes.try_get_u8().ok()?;
    let count = bytes.try_get_u16_le().ok()?;
    let replicas = (0..count).map(|_| bytes.try_get_u32_le().ok()).collect::<Option<_>>()?;
    let name = String::from_utf8(take_counted(&mut bytes)?.to_vec()).ok()?;
    let mut next = Vec::new();
    while !bytes.is_empty() {
        let part = StreamId(bytes.try_get_u64_le().ok()?);
        next.push(NextPart {
            part,
            record: StreamRecord::decode(&take_counted(&mut bytes)?).ok()?,
        });
    }
    let drains = flags & DRAINS != 0;
    let place = Place { part, moves, epoch_offset, first_epoch, first_offset, replicas, drains };
    let has_handover = flags & HAS_HANDOVER != 0;
    let begins = next.first().map_or(stream, |first| first.part) == part;
    begins.then_some(StoredPlace { stream, topic, name, place, has_handover, next })
}

fn take_counted(bytes: &mut Bytes) -> Option<Bytes> {
    let length = usize::from(bytes.try_get_u16_le().ok()?);
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_has_the_bytes_of_the_format_page() {
        let record =
            Bytes::from_static(include_bytes!("../../../stream/golden/stream-record-v4.bin"));
        let part = StreamId(2 << 40);
        let stored = StoredPlace {
            stream: StreamId(1),
            topic: TopicId::from_bytes([7; 16]),
            name: "orders".into(),
            place: Place {
                part,
                moves: 2,
                epoch_offset: 2_047,
                first_epoch: 1_537,
                first_offset: Offset(9),
                replicas: vec![3, 1, 2],
                drains: true,
            },
            has_handover: false,
            next: vec![NextPart { part, record: StreamRecord::decode(&record).unwrap() }],
        };
        let golden = Bytes::from_static(include_bytes!("../../golden/place-v1.bin"));
        assert_eq!(stored.encode(), golden);
        assert_eq!(StoredPlace::decode(&stored.key(), &golden).unwrap(), stored);
        let is_refused = |cut| StoredPlace::decode(&stored.key(), &golden.slice(..cut)).is_err();
        assert!((0..golden.len()).all(is_refused));
    }
}

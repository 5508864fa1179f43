//! Cursors: the offsets that are left of each partition, as text that needs no escaping in an address.
//!
//! ```text
//! TOPIC-KIND-TOTAL-PARTITION.FROM.COUNT-PARTITION.FROM.COUNT...     numbers in hexadecimal
//! ```

use std::ops::Range;

use thetis_catalog::Topic;

use super::leaders::{self, ByPartition};
use crate::api::Error;

/// Partitions of one read, so that its cursor fits into the head of a request.
const PARTITIONS_MAX: u32 = 1_024;

/// What a cursor goes on with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Forward,
    Backward,
    FollowOne,
    /// Partitions that are added later, too.
    FollowAll,
}

impl Kind {
    pub(super) fn following(partition: Option<u32>) -> Kind {
        if partition.is_some() { Kind::FollowOne } else { Kind::FollowAll }
    }

    fn letter(self) -> &'static str {
        match self {
            Kind::Forward => "f",
            Kind::Backward => "b",
            Kind::FollowOne => "o",
            Kind::FollowAll => "a",
        }
    }
}

pub(super) struct Cursor {
    stamp: String,
    pub(super) kind: Kind,
    /// Offsets that were left at first.
    pub(super) total: u64,
    /// For a follower only the starts count.
    pub(super) left: ByPartition<Range<u64>>,
}

impl Cursor {
    pub(super) fn new(topic: &Topic, kind: Kind, left: ByPartition<Range<u64>>) -> Cursor {
        let cursor = Cursor { stamp: stamp(topic), kind, total: 0, left };
        Cursor { total: cursor.offsets_left(), ..cursor }
    }

    /// Reads a cursor of one of these kinds.
    pub(super) fn parse(topic: &Topic, text: &str, kinds: [Kind; 2]) -> Result<Cursor, Error> {
        let cursor = decode(text, kinds).ok_or_else(|| {
            Error::invalid(format!(
                "\"{text:.60}\" is no cursor of this route; use one from a response"
            ))
        })?;
        cursor.check(topic)?;
        Ok(cursor)
    }

    /// Whether its positions still mean the same records.
    pub(super) fn check(&self, topic: &Topic) -> Result<(), Error> {
        if self.stamp == stamp(topic) {
            return Ok(());
        }
        Err(Error::conflict(
            "the cursor is of another topic, or the topic has dropped a segment since; begin again without it",
        ))
    }

    pub(super) fn offsets_left(&self) -> u64 {
        self.left.values().map(count).fold(0, u64::saturating_add)
    }

    pub(super) fn text(&self) -> String {
        let mut text = format!("{}-{}-{:x}", self.stamp, self.kind.letter(), self.total);
        for (partition, left) in &self.left {
            text += &format!("-{partition:x}.{:x}.{:x}", left.start, count(left));
        }
        text
    }
}

fn count(offsets: &Range<u64>) -> u64 {
    offsets.end.saturating_sub(offsets.start)
}

/// Segments are read as partitions, whose numbers shift when one is dropped.
fn stamp(topic: &Topic) -> String {
    let last = topic.segments().and_then(|segments| segments.all().last());
    let dropped = last.map_or(0, |last| last.number.saturating_sub(topic.partition_count()));
    format!("{:.8}{dropped:x}", topic.id.to_string())
}

fn decode(text: &str, kinds: [Kind; 2]) -> Option<Cursor> {
    let number = |text: &str| u64::from_str_radix(text, 16).ok();
    let position = |text: &str| {
        let numbers: Vec<u64> = text.split('.').map(number).collect::<Option<_>>()?;
        let [partition, from, count] = numbers[..] else { return None };
        Some((u32::try_from(partition).ok()?, from..from.checked_add(count)?))
    };
    let mut fields = text.split('-');
    let (stamp, letter, total) = (fields.next()?, fields.next()?, fields.next()?);
    Some(Cursor {
        stamp: stamp.to_owned(),
        kind: kinds.into_iter().find(|kind| kind.letter() == letter)?,
        total: number(total)?,
        left: fields.map(position).collect::<Option<_>>()?,
    })
}

/// The partition that a client names, or all.
pub(super) fn partitions(topic: &Topic, named: Option<u32>) -> Result<Range<u32>, Error> {
    match (named, topic.partition_count()) {
        (Some(index), _) => leaders::partition(topic, index).map(|_| index..index + 1),
        (None, count @ ..=PARTITIONS_MAX) => Ok(0..count),
        (None, count) => Err(Error::invalid(format!(
            "the topic has {count} partitions, and at most {PARTITIONS_MAX} are read together; name a partition"
        ))),
    }
}

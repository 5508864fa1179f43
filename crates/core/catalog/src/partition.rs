//! The partitions or segments of a topic, as this node sees them: streams that it serves, and the ids of the others.

use std::ops::Deref;

use thetis_stream::Stream;
use thetis_types::{Offset, StreamId};

use crate::error::CatalogError;
use crate::record::TopicSegment;

/// A partition of a topic.
#[derive(Clone)]
pub enum Partition {
    /// This node serves it.
    Here(Stream),
    /// Another node does, or none at this moment.
    Elsewhere(StreamId),
}

impl Partition {
    /// The number of its stream.
    #[must_use]
    pub fn id(&self) -> StreamId {
        match self {
            Partition::Here(stream) => stream.id(),
            Partition::Elsewhere(id) => *id,
        }
    }

    /// Its stream, if this node serves it.
    #[must_use]
    pub fn here(&self) -> Option<&Stream> {
        match self {
            Partition::Here(stream) => Some(stream),
            Partition::Elsewhere(_) => None,
        }
    }
}

/// The partitions of a topic, by index: a slice. There may be very many topics, most of them with one
/// partition, which needs no room beside the topic.
#[derive(Clone)]
pub enum Partitions {
    /// The only one.
    One(Partition),
    /// Several.
    Many(Box<[Partition]>),
    /// Segments, which follow one another.
    Segments(Box<Segments>),
}

impl FromIterator<Partition> for Partitions {
    fn from_iter<I: IntoIterator<Item = Partition>>(partitions: I) -> Partitions {
        let mut partitions = partitions.into_iter();
        match (partitions.next(), partitions.next()) {
            (Some(only), None) => Partitions::One(only),
            (first, second) => {
                Partitions::Many(first.into_iter().chain(second).chain(partitions).collect())
            }
        }
    }
}

impl Deref for Partitions {
    type Target = [Partition];

    fn deref(&self) -> &[Partition] {
        match self {
            Partitions::One(only) => std::slice::from_ref(only),
            Partitions::Many(partitions) => partitions,
            Partitions::Segments(segments) => segments.streams(),
        }
    }
}

impl<'a> IntoIterator for &'a Partitions {
    type Item = &'a Partition;
    type IntoIter = std::slice::Iter<'a, Partition>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// The segments of a topic, oldest first. Those are missing whose records were all trimmed, except for the first.
#[derive(Clone)]
pub struct Segments {
    streams: Box<[Partition]>,
    all: Box<[TopicSegment]>,
}

impl Segments {
    pub(crate) fn new(
        streams: Box<[Partition]>,
        all: Vec<TopicSegment>,
    ) -> Result<Segments, CatalogError> {
        let is_closed = |segment: &TopicSegment| segment.end.is_some();
        let open = all.iter().position(|segment| !is_closed(segment));
        if streams.len() != all.len() || open != Some(all.len() - 1) {
            let detail = "its segments do not fit its streams".to_owned();
            return Err(CatalogError::Record { detail });
        }
        Ok(Segments { streams, all: all.into() })
    }

    /// Their streams.
    #[must_use]
    pub fn streams(&self) -> &[Partition] {
        &self.streams
    }

    /// What part of the topic each has.
    #[must_use]
    pub fn all(&self) -> &[TopicSegment] {
        &self.all
    }

    /// The index of the segment that takes appends.
    #[must_use]
    pub fn open(&self) -> usize {
        self.all.len() - 1
    }

    /// The index of the segment that has the record at `offset`, or the first one behind it.
    #[must_use]
    pub fn index_of(&self, offset: Offset) -> usize {
        self.all.partition_point(|segment| segment.end.is_some_and(|end| end <= offset.0))
    }
}

//! The names of segments, and the streams that they stand for.

use thetis_catalog::{Topic, is_moving};
use thetis_stream::Stream;

use crate::error::Error;

/// Between a topic's name, which has no control characters, and the number of a segment.
pub(crate) const MARK: char = '\x1f';

/// The topic and the number in a segment's name.
pub(crate) fn split(name: &str) -> Option<(&str, u32)> {
    let (topic, number) = name.split_once(MARK)?;
    Some((topic, number.parse().ok()?))
}

/// The topic that a name is of, or of whose segment.
pub(crate) fn topic_of(name: &str) -> &str {
    split(name).map_or(name, |(topic, _)| topic)
}

/// The stream of a segment, if this node serves it.
pub(crate) fn stream_of(topic: &Topic, number: u32) -> Option<Stream> {
    let segments = topic.segments()?;
    let index = segments.all().iter().position(|segment| segment.number == number)?;
    segments.streams()[index].here().cloned()
}

/// Refuses a command for a stream that has left or is about to.
pub(crate) fn check_staying(stream: &Stream, topic: &str) -> Result<(), Error> {
    match is_moving(stream) {
        true => Err(Error::Elsewhere { name: topic_of(topic).to_owned() }),
        false => Ok(()),
    }
}

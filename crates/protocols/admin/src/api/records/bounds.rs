//! Where reading begins in each partition, and where the committed records end. Owns that only a confirmed leader says so.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_catalog::{Format, Topic};
use thetis_records::convert::visit_records;
use thetis_stream::{Read, Stream};
use thetis_types::{Offset, map_of};

use super::leaders::{self, ByPartition, Reply, TopicRef};
use super::preview::{PREVIEW_BYTES_DEFAULT, PREVIEW_BYTES_MAX};
use super::{TopicEnd, budget, cursor};
use crate::Backend;
use crate::api::{Call, Error, Request};

pub(super) static BOUNDS: Call<Starts, Bounds> = Call::new("records.bounds", bounds);

/// The offsets from each start to the end of the partition, or to its first open transaction.
type Bounds = ByPartition<Range<u64>>;

/// Which records are wanted.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct Selection {
    /// The name of the topic.
    pub topic: String,
    /// Only this partition; by default, all.
    pub partition: Option<u32>,
    /// Begin at this end. From `latest`, a read or a search goes backward, and `follow` sends only new records. By default
    /// `follow` begins at `latest`, the others at `earliest`.
    pub from: Option<TopicEnd>,
    /// Begin at this offset of each partition.
    pub offset: Option<u64>,
    /// Begin at the first record of each partition that has this time or a later one, in milliseconds since 1970.
    #[schemars(range(min = 0))]
    pub time_ms: Option<i64>,
    /// Go on from a `next_cursor`; for `follow`, from a `follow_cursor` or the id of an event. It replaces `partition`,
    /// `from`, `offset` and `time_ms`.
    pub cursor: Option<String>,
    /// How many bytes of each key and value are shown; 1024 by default.
    #[schemars(range(max = PREVIEW_BYTES_MAX))]
    pub preview_bytes: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Start {
    Earliest,
    Latest,
    Offset(u64),
    Time(i64),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Starts {
    topic: TopicRef,
    starts: ByPartition<Start>,
}

impl Selection {
    pub(super) fn preview_bytes(&self) -> usize {
        self.preview_bytes.unwrap_or(PREVIEW_BYTES_DEFAULT)
    }

    pub(super) fn start(&self, default: Start) -> Result<Start, Error> {
        match (self.from, self.offset, self.time_ms) {
            (None, None, None) => Ok(default),
            (Some(TopicEnd::Earliest), None, None) => Ok(Start::Earliest),
            (Some(TopicEnd::Latest), None, None) => Ok(Start::Latest),
            (None, Some(offset), None) => Ok(Start::Offset(offset)),
            (None, None, Some(ms)) => Ok(Start::Time(ms)),
            _ => Err(Error::invalid(
                "from, offset and time_ms each say where to begin; give only one",
            )),
        }
    }

    /// The bounds of all its partitions.
    pub(super) fn bounds(
        &self,
        request: &Request,
        topic: &Topic,
        start: Start,
    ) -> Result<Bounds, Error> {
        leaders::with_retries(request, topic, |topic| {
            let starts = cursor::partitions(topic, self.partition)?.map(|index| (index, start));
            let mut all = Bounds::new();
            for reply in ask(&request.backend, topic, map_of(starts)) {
                all.extend(reply.result?);
            }
            Ok(all)
        })
    }
}

pub(super) fn ask(
    backend: &Backend,
    topic: &Topic,
    starts: ByPartition<Start>,
) -> Vec<Reply<Bounds>> {
    leaders::ask_each(backend, topic, starts, |node, starts| {
        BOUNDS.on(backend, node, &Starts { topic: TopicRef::of(topic), starts })
    })
}

fn bounds(backend: &Backend, Starts { topic, starts }: Starts) -> Result<Bounds, Error> {
    let format = topic.find(backend)?.format;
    let mut confirmed = BTreeSet::new();
    let mut bounds = Bounds::new();
    for (partition, start) in starts {
        let stream = topic.stream(backend, partition)?;
        // A later leader may have more (invariant CONFIRM). One round trip serves all partitions of a shard.
        if confirmed.insert(stream.part().shard()) || stream.try_hold().is_err() {
            backend.catalog.partition(&stream).confirm().map_err(Error::unavailable)?;
        }
        let end = match format {
            Format::Kafka => backend.committed.stable_end(&stream),
            // Kafka may have to read all of it to know its transactions. Each read is filtered anyway.
            _ => backend.committed.known_stable_end(&stream),
        };
        let end = end.map_err(|it| Error::new(it.kind(), it))?.0;
        let start = match start {
            Start::Earliest => stream.trim_offset().0,
            Start::Latest => end,
            Start::Offset(offset) => offset,
            Start::Time(ms) => first_at_time(backend, &stream, ms)?.map_or(end, |it| it.0),
        };
        bounds.insert(partition, start..end);
    }
    Ok(bounds)
}

/// The stream knows only the entry.
fn first_at_time(backend: &Backend, stream: &Stream, ms: i64) -> Result<Option<Offset>, Error> {
    let first = stream.times().first_at_time(ms).map_err(|it| Error::new(it.kind(), it))?;
    let Some(at) = first.map(|it| it.max(stream.trim_offset())) else { return Ok(None) };
    budget::reading(backend, stream, at.0, || {
        // Errors are left to the actual read.
        let Ok(Read::Entries(entries)) = stream.scan(at, 1) else { return Ok(Some(at)) };
        let Some(entry) = entries.first() else { return Ok(Some(at)) };
        let found = visit_records(entry, |it| match it.offset >= at && it.timestamp >= ms {
            true => ControlFlow::Break(it.offset),
            false => ControlFlow::Continue(()),
        });
        Ok(Some(found.map_or(at, |found| found.unwrap_or(entry.range().end))))
    })
}

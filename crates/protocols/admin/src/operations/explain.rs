//! `/explain`: where a record is stored.

use axum::Json;
use axum::body::Bytes;
use axum::http::Request;
use axum::response::{IntoResponse as _, Redirect, Response};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_catalog::Topic;
use thetis_stream::{ExplainError, Explained};
use thetis_types::{Home, Offset, ShardId, StreamId};
use thetis_wal::CopyState;

use crate::api::Error;
use crate::api::topics::check_partition;
use crate::parameters::{Parameters, read};
use crate::routes::{JSON, Routes};
use crate::{Backend, admin_origin};

operations! {
    /// Show where a record is stored, or redirect to its leader
    pub EXPLAIN_RECORD: "GET /explain", [Describe on Cluster],
        explain_or_redirect(ExplainQuery) -> RecordLocation as JSON;
}

/// Which record is asked about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordName {
    /// Its topic.
    pub topic: String,
    /// Its partition; needed where the topic has several.
    pub partition: Option<u32>,
    /// Its offset.
    pub offset: u64,
}

/// The same as the query of `/explain`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "see `RecordName`")]
pub struct ExplainQuery {
    pub offset: u64,
    pub topic: String,
    pub partition: Option<u32>,
}

impl Parameters for ExplainQuery {
    const USAGE: &'static str = "name a record: /explain?topic=NAME&partition=NUMBER&offset=NUMBER";
}

/// Where a record lives at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordLocation {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset.
    pub offset: u64,
    /// The number of the partition's stream.
    pub stream: u64,
    /// Where the stream's bytes are to live.
    pub profile: String,
    /// What an acknowledged record survives.
    pub durability: String,
    /// The segment that has the record.
    pub segment: Segment,
    /// The entry that has it; none where it cannot be read.
    pub entry: Option<Entry>,
    /// Why the entry cannot be read.
    pub flaw: Option<String>,
    /// Its stored copies, the one that is read first in front.
    pub forms: Vec<StoredCopy>,
}

/// A part of a stream with a log of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Segment {
    /// The number of its log.
    pub log: u64,
    /// The engine that its appends go to, or went.
    pub home: String,
    /// Its first offset.
    pub start: u64,
    /// The offset after its last; none while it is open.
    pub end: Option<u64>,
}

/// What was committed as one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Entry {
    /// Its first offset.
    pub start: u64,
    /// The offset after its last.
    pub end: u64,
    /// The epoch it was committed under.
    pub epoch: u32,
    /// The version of the stream's head that it made.
    pub version: u64,
    /// Bytes of its payload.
    pub bytes: u32,
    /// Its largest timestamp, milliseconds since 1970; negative for none.
    pub max_timestamp: i64,
}

/// What one engine has of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredCopy {
    /// The engine.
    pub engine: String,
    /// `waiting` to be durable, `read`, `spare`, or `quarantined`.
    pub state: String,
    /// How often it was written anew from earlier copies.
    pub generation: u32,
    /// The file or object; empty in memory.
    pub place: String,
    /// First byte there.
    pub at: u64,
    /// Bytes there.
    pub bytes: u64,
    /// First offset that it covers.
    pub start: u64,
    /// The offset after the last.
    pub end: u64,
    /// CRC-32C that its bytes are checked by, where one number is kept.
    pub checksum: Option<u32>,
    /// Readers that hold it, about.
    pub readers: usize,
}

fn explain_or_redirect(backend: &Backend, request: &Request<Bytes>) -> Result<Response, Error> {
    let ExplainQuery { offset, topic, partition } =
        read(request.uri(), false).map_err(Error::malformed)?;
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let found = locate(backend, RecordName { topic, partition, offset })?;
    Ok(found.map(Json).map_err(|origin| Redirect::temporary(&(origin + path))).into_response())
}

pub(crate) fn explain(backend: &Backend, record: RecordName) -> Result<RecordLocation, Error> {
    locate(backend, record)?
        .map_err(|_| Error::unavailable("the partition has just moved; ask again"))
}

/// The location, or else the scheme and address of the node that knows it.
fn locate(backend: &Backend, record: RecordName) -> Result<Result<RecordLocation, String>, Error> {
    let (partition, part) = part_with(backend, &record)?;
    let RecordName { topic: name, offset, .. } = record;
    let store = backend.catalog.stores().into_iter().find(|it| it.limits().shard == part.shard());
    let Some(stream) = store.and_then(|it| it.get(part)) else {
        return elsewhere(backend, part.shard()).map(Err);
    };
    let explained = stream.usage().explain(Offset(offset)).map_err(|error| {
        let why = format!("{name}/{partition}@{offset}: {error}");
        match error {
            ExplainError::Trimmed { .. } | ExplainError::End { .. } => Error::not_found(why),
            ExplainError::Record(_) => Error::unavailable(why),
        }
    })?;
    Ok(Ok(location(&name, partition, offset, explained)))
}

/// The record's partition, and the part of it that has the record: its current one, or one that it has left in another shard.
pub(crate) fn part_with(backend: &Backend, record: &RecordName) -> Result<(u32, StreamId), Error> {
    let catalog = &backend.catalog;
    let topic = backend.topic(&record.topic)?;
    let index = partition_of(&topic, record)?;
    let partition = topic.partitions[index as usize].id();
    let earlier = catalog.earlier_parts.of(partition).map_err(Error::unavailable)?;
    let earlier = earlier.into_iter().flatten().find(|it| it.range.contains(Offset(record.offset)));
    Ok((index, earlier.map_or_else(|| catalog.view().place(partition).part, |it| it.part)))
}

/// Where to ask about a shard that this node does not serve.
fn elsewhere(backend: &Backend, shard: ShardId) -> Result<String, Error> {
    let view = backend.catalog.view();
    let me = backend.member.as_ref().map(|member| member.cluster().node());
    let Some(leader) = view.owner(shard).filter(|leader| Some(leader.id) != me) else {
        return Err(Error::unavailable("no node serves the partition now; ask again"));
    };
    let why = format!("node {} serves the partition; start it with --admin HOST:PORT", leader.id);
    admin_origin(&leader.listeners).ok_or_else(|| Error::unavailable(why))
}

/// The partition that was named, or the only one, or the segment that has the offset.
fn partition_of(topic: &Topic, record: &RecordName) -> Result<u32, Error> {
    let (name, count, named) = (&topic.name, topic.partition_count(), record.partition);
    if let Some(segments) = topic.segments().filter(|_| named.is_none()) {
        let begun = (0..).zip(segments.all()).filter(|(_, it)| it.start <= record.offset);
        return Ok(begun.last().map_or(0, |(index, _)| index));
    }
    if named.is_none() && count > 1 {
        let why =
            format!("topic {name:?} has {count} partitions; name one, such as {name}/0@OFFSET");
        return Err(Error::not_found(why));
    }
    check_partition(topic, named).map(|()| named.unwrap_or_default())
}

fn location(topic: &str, partition: u32, offset: u64, explained: Explained) -> RecordLocation {
    let Explained { stream, profile, durability, segment, segment_end, entry, copies } = explained;
    let home = match segment.home {
        Home::Journal => "journal",
        Home::Object => "object",
        Home::BookKeeper => "bookkeeper",
    };
    let (entry, flaw) = match entry {
        Err(error) => (None, Some(error.to_string())),
        Ok(entry) => {
            let entry = Entry {
                start: entry.base_offset.0,
                end: entry.base_offset.0 + u64::from(entry.record_count),
                epoch: entry.epoch.0,
                version: entry.version.0,
                bytes: entry.payload_bytes,
                max_timestamp: entry.max_timestamp,
            };
            (Some(entry), None)
        }
    };
    RecordLocation {
        topic: topic.to_owned(),
        partition,
        offset,
        stream: stream.0,
        profile: profile.to_string(),
        durability: durability.name().to_owned(),
        segment: Segment {
            log: segment.log.0,
            home: home.to_owned(),
            start: segment.start.0,
            end: segment_end.map(|end| end.0),
        },
        entry,
        flaw,
        forms: copies.into_iter().map(stored_copy).collect(),
    }
}

fn stored_copy(form: thetis_wal::CopyInfo) -> StoredCopy {
    let state = match form.state {
        CopyState::Waiting => "waiting",
        CopyState::Read => "read",
        CopyState::Spare => "spare",
        CopyState::Quarantined => "quarantined",
    };
    StoredCopy {
        engine: form.engine.to_owned(),
        state: state.to_owned(),
        generation: form.generation,
        place: form.place,
        at: form.bytes.start,
        bytes: form.bytes.end - form.bytes.start,
        start: form.range.start.0,
        end: form.range.end.0,
        checksum: form.checksum,
        readers: form.readers,
    }
}

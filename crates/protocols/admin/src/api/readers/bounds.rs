//! Asks the leaders where partitions begin and end, and what a reader would get next. A topic with segments is one partition.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thetis_catalog::{Catalog, Outlook, Threat};
use thetis_report::ReaderKind;
use thetis_types::{Offset, StreamId};

use super::survey::Survey;
use crate::Backend;
use crate::api::{Call, Error, Unanswered};

/// How long a node reads records for one request. The remaining readers are judged by their offsets alone.
const READING_MAX: Duration = Duration::from_millis(200);

/// Values with the ids of their streams.
type ByStream<T> = Vec<(u64, T)>;

pub(super) const BOUNDS: Call<ByStream<Wanted>, ByStream<Bounds>> =
    Call::new("readers.bounds", bounds);

/// What is to be found out about a partition, besides its start and end.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Wanted {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) stable_end: bool,
    /// Offsets of readers that may be stuck.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) next_from: BTreeSet<u64>,
    /// The topic, and the offsets of all readers, to find those whose records are deleted soon.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) readers: Option<(String, BTreeSet<u64>)>,
    /// A time to which a reader of this kind is reset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) time_ms: Option<(ReaderKind, i64)>,
}

/// What a leader says of a partition.
#[derive(Serialize, Deserialize)]
pub(super) struct Bounds {
    /// The leader; of a topic with segments, that of the first.
    pub(super) node: u32,
    pub(super) start: u64,
    pub(super) end: u64,
    /// Where the oldest open transaction begins, if there is one.
    pub(super) stable_end: Option<u64>,
    /// For [`Wanted::next_from`], the time of the next committed record; `None` if there is none.
    pub(super) next_ms: BTreeMap<u64, Option<i64>>,
    /// The offset for [`Wanted::time_ms`]; `None` if no record is that late.
    pub(super) at_time: Option<u64>,
    /// For [`Wanted::readers`].
    #[serde(default)]
    pub(super) threat: Threat,
}

fn bounds(backend: &Backend, all: ByStream<Wanted>) -> Result<ByStream<Bounds>, Error> {
    let is_behind = |(id, wanted): &(u64, Wanted)| {
        let first = wanted.readers.as_ref().and_then(|(_, offsets)| offsets.first());
        let stream = backend.catalog.stream(StreamId(*id));
        first.zip(stream).is_some_and(|(first, stream)| *first < stream.committed_end().0)
    };
    match all.iter().any(is_behind) {
        true => backend
            .catalog
            .trimmer
            .with_outlook(|it| bounds_with(backend, all, Some(it)))
            .map_err(Error::unavailable)?,
        false => bounds_with(backend, all, None),
    }
}

fn bounds_with(
    backend: &Backend,
    all: ByStream<Wanted>,
    outlook: Option<&Outlook<'_>>,
) -> Result<ByStream<Bounds>, Error> {
    let clock = &backend.catalog.environment().clock;
    let (mut found, mut reading) = (Vec::new(), Duration::ZERO);
    for (id, mut wanted) in all {
        let Some(stream) = backend.catalog.stream(StreamId(id)) else { continue };
        let (start, end) = (stream.trim_offset().0, stream.committed_end().0);
        let stable_end =
            wanted.stable_end.then(|| backend.committed.known_stable_end(&stream).ok());
        let stable_end = stable_end.flatten().map(|it| it.0).filter(|it| *it < end);
        let mut threat = Threat::default();
        if let Some(((topic, offsets), outlook)) = wanted.readers.as_ref().zip(outlook)
            && let Some((topic, first)) =
                backend.catalog.get(topic).zip(offsets.range(..end).next())
        {
            // Records that cannot be read must not hide the lag.
            threat = outlook.threat(&topic, &stream, Offset(*first)).unwrap_or_default();
            wanted.next_from.extend(offsets.range(..threat.others.max(threat.backlog)));
        }
        let mut next_ms = BTreeMap::new();
        for &from in wanted.next_from.range(..stable_end.unwrap_or(end)) {
            if reading < READING_MAX {
                let began = clock.monotonic();
                let next = backend.committed.peek(&stream, Offset(from));
                next_ms.extend(next.is_complete.then_some((from, next.time_ms)));
                reading += clock.monotonic().saturating_sub(began);
            }
        }
        let at_time = match wanted.time_ms {
            Some((kind, ms)) => backend.sources.of(kind).offset_at(&stream, ms)?.map(|it| it.0),
            None => None,
        };
        found.push((
            id,
            Bounds { node: backend.node_id(), start, end, stable_end, next_ms, at_time, threat },
        ));
    }
    Ok(found)
}

/// The topic and the index of a partition.
pub(super) type Place<'a> = (&'a str, u32);

/// The partitions whose leaders have responded.
pub(super) struct AllBounds<'a> {
    pub(super) of: HashMap<Place<'a>, Bounds>,
    /// Includes those of the survey.
    pub(super) unanswered: Vec<Unanswered>,
}

impl<'a> AllBounds<'a> {
    pub(super) fn ask(
        backend: &Backend,
        survey: &Survey,
        wanted: &BTreeMap<Place<'a>, Wanted>,
    ) -> Self {
        let streams = Vec::from_iter(wanted.keys().map(|it| streams_of(&backend.catalog, *it)));
        let asked = streams.iter().zip(wanted.values());
        let asked =
            Vec::from_iter(asked.flat_map(|(ids, it)| ids.iter().map(|id| (*id, it.clone()))));
        let (mut by_stream, mut unanswered) = (HashMap::new(), survey.unanswered.clone());
        if unanswered.is_empty() {
            let replies = BOUNDS.on_all(backend, &asked);
            by_stream.extend(replies.answered.into_iter().flat_map(|(_, it)| it));
            unanswered = replies.unanswered;
        } else {
            // A node that hangs is not waited for a second time, and a deposed one is not believed.
            for &node in &survey.answered {
                match BOUNDS.on(backend, node, &asked) {
                    Ok(found) => by_stream.extend(found),
                    Err(error) => unanswered.push(Unanswered { node, why: error.error }),
                }
            }
        }
        let of = wanted.keys().zip(streams).filter_map(|(place, ids)| {
            let segments: Option<Vec<Bounds>> = ids.iter().map(|id| by_stream.remove(id)).collect();
            Some((*place, segments?.into_iter().reduce(followed_by)?))
        });
        AllBounds { of: of.collect(), unanswered }
    }
}

fn streams_of(catalog: &Catalog, (topic, index): Place<'_>) -> Vec<u64> {
    match catalog.get(topic) {
        Some(topic) if topic.segments().is_some() => {
            topic.partitions.iter().map(|it| it.id().0).collect()
        }
        topic => Vec::from_iter(topic.and_then(|it| Some(it.place(index.cast_signed())?.id().0))),
    }
}

/// Two segments as one.
fn followed_by(first: Bounds, next: Bounds) -> Bounds {
    let start = if first.start < first.end { first.start } else { next.start };
    let threat = Threat {
        backlog: first.threat.backlog.max(next.threat.backlog),
        others: first.threat.others.max(next.threat.others),
    };
    Bounds { start, end: next.end, at_time: first.at_time.or(next.at_time), threat, ..first }
}

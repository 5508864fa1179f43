//! Resets and deletes readers. Owns which offsets a reset means, and sends each change to the node that has the position.

use std::collections::BTreeMap;
use std::ops::Range;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::Resource;
use thetis_report::{Change, Position, ReaderKind, WriterProtocol, some_of};
use thetis_types::map_of;
use thetis_types::quantity::other_time_unit;

use super::bounds::{AllBounds, Bounds, Wanted};
use super::survey::{Found, Survey};
use super::{NamedReader, PositionChanged, ReaderChanged, ResetReader, ResetTarget};
use crate::Backend;
use crate::api::{Call, Error, Outcome, Request, Routes};

/// How far ahead a time may be that no record has: clocks and time zones differ by less.
pub const AHEAD_MS_MAX: i64 = 86_400_000;

const CHANGE: Call<Change, ()> = Call::new("readers.change", change).changes();

operations! {
    /// Delete a reader that has no members
    pub DELETE_READER: "DELETE /api/v1/readers/{kind}/{name}", [Delete on Group, Read on Topic].changes(),
        delete(ChangeReader) -> ReaderChanged, calls [CHANGE];
    /// Move a reader; a group must have no members
    pub RESET_READER: "POST /api/v1/readers/{kind}/{name}/reset", [Read on Group, Read on Topic].changes(),
        reset(ChangeReader, ResetReader) -> ReaderChanged;
}

/// Which reader to change.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ChangeReader {
    /// Which reader.
    #[serde(flatten)]
    pub named: NamedReader,
    /// Only say what would be changed.
    #[serde(default)]
    pub dry_run: bool,
}

fn change(backend: &Backend, change: Change) -> Result<(), Error> {
    let source = match &change {
        Change::Reset { kind, .. } | Change::Delete { kind, .. } => backend.sources.of(*kind),
        Change::Abort { protocol: WriterProtocol::Pulsar, .. } => &*backend.sources.pulsar,
        Change::Abort { .. } | Change::AbortOrphan(_) => &*backend.sources.kafka,
    };
    Ok(source.change(change)?)
}

/// Makes each change on its node, and stops at the first that fails.
pub(super) fn apply(
    backend: &Backend,
    changes: impl IntoIterator<Item = (u32, Change)>,
) -> Result<(), Error> {
    changes.into_iter().enumerate().try_for_each(|(done, (node, change))| {
        CHANGE.on(backend, node, &change).map_err(|error| match done {
            0 => error,
            _ => Error::new(error.code, format!("{error} (other partitions were changed)"))
                .with_outcome(Outcome::Unknown),
        })
    })
}

fn reset(
    request: &Request,
    ChangeReader { named, dry_run }: ChangeReader,
    body: ResetReader,
) -> Result<ReaderChanged, Error> {
    let ResetReader { to, partition } = body;
    let survey = named.survey(request)?;
    let found = named.one(&survey)?;
    authorize(request, found, &format!("reset to {to:?}"))?;
    let positions = selected(request, found, partition)?;
    if named.kind.is_group() {
        check_unused(found)?;
    }
    let bounds = bounds_of(request, &survey, named.kind, &positions, time_of(to)?)?;
    if let ResetTarget::TimeMs(ms) = to
        && ms.cast_signed() > request.backend.now_ms() + AHEAD_MS_MAX
        && bounds.iter().all(|it| it.at_time.is_none())
    {
        let why = format!("the time {ms} is in the future; correct it, or reset to the end");
        return Err(Error::invalid(why));
    }
    let (mut offsets, mut partitions) = (Vec::new(), Vec::new());
    for (position, bounds) in positions.iter().zip(&bounds) {
        let target = to.offset(position.offset, bounds.start..bounds.end, bounds.at_time);
        let Some(offset) = target else { continue };
        offsets.push((bounds.node, ((position.topic.clone(), position.partition), offset)));
        partitions.push(changed(position, Some(offset)));
    }
    let change = |offsets| Change::Reset { kind: named.kind, name: named.name.clone(), offsets };
    let is_forward = |it: &PositionChanged| it.to > it.from;
    if dry_run && partitions.iter().any(is_forward) {
        foresee_protection(request, found)?;
    }
    if !dry_run && named.kind.is_group() {
        apply(
            &request.backend,
            [(found.node, change(offsets.into_iter().map(|it| it.1).collect()))],
        )?;
    } else if !dry_run {
        apply(&request.backend, offsets.into_iter().map(|(node, it)| (node, change(vec![it]))))?;
    }
    Ok(ReaderChanged { id: found.id.clone(), partitions, dry_run })
}

fn delete(
    request: &Request,
    ChangeReader { named, dry_run }: ChangeReader,
) -> Result<ReaderChanged, Error> {
    let survey = named.survey(request)?;
    let found = named.one(&survey)?;
    let positions = &found.reader.positions;
    authorize(
        request,
        found,
        &named.topic.as_ref().map_or("delete".to_owned(), |it| format!("delete in {it}")),
    )?;
    // A consumer group may go on reading its other topics.
    let is_partial = named.kind == ReaderKind::Group && named.topic.is_some();
    if !is_partial || positions.iter().any(|it| it.member.is_some()) {
        check_unused(found)?;
    }
    let places = positions.iter().map(|it| (it.topic.clone(), it.partition));
    let change =
        |partitions| Change::Delete { kind: named.kind, name: named.name.clone(), partitions };
    let changes = if named.kind.is_group() {
        vec![(found.node, change(named.topic.is_some().then(|| places.collect())))]
    } else {
        let bounds = bounds_of(request, &survey, named.kind, positions, None)?;
        places.zip(bounds).map(|(place, it)| (it.node, change(Some(vec![place])))).collect()
    };
    match dry_run {
        true => foresee_protection(request, found)?,
        false => apply(&request.backend, changes)?,
    }
    let partitions = positions.iter().map(|it| changed(it, None)).collect();
    Ok(ReaderChanged { id: found.id.clone(), partitions, dry_run })
}

/// Names the reader in the audit trail, and checks the rights on one that belongs to a topic.
fn authorize(request: &Request, Found { id, .. }: &Found, what: &str) -> Result<(), Error> {
    let Some(topic) = &id.topic else {
        request.audit(Resource::Group, &id.name, what);
        return Ok(());
    };
    request.audit(Resource::Topic, topic, format_args!("{id}: {what}"));
    request.check(Resource::Topic, topic)?;
    Ok(request.backend.sources.of(id.kind).authorize(request.attempt(), topic, &id.name)?)
}

/// Refuses a dry run if every partition of a protected topic would refuse to give up a subscription's backlog.
fn foresee_protection(request: &Request, Found { id, .. }: &Found) -> Result<(), Error> {
    let Some(topic) = id.topic.as_ref().filter(|_| id.kind == ReaderKind::Subscription) else {
        return Ok(());
    };
    let (backend, topic) = (&request.backend, request.backend.topic(topic)?);
    let why = backend.catalog.trimmer.why_subscription_stays(&topic, None);
    why.map_err(Error::unavailable)?.map_or(Ok(()), |why| Err(Error::conflict(why)))
}

fn check_unused(Found { id, reader, .. }: &Found) -> Result<(), Error> {
    if reader.members.is_empty() {
        return Ok(());
    }
    Err(Error::conflict(format!("{id} is in use; first stop {}", some_of(&reader.members))))
}

/// The positions that a reset changes. A group gets one in every partition of its topics.
fn selected(request: &Request, found: &Found, only: Option<u32>) -> Result<Vec<Position>, Error> {
    let mut all = Vec::new();
    for known in found.reader.positions.chunk_by(|a, b| a.topic == b.topic) {
        let topic = &known[0].topic;
        request.check(Resource::Topic, topic)?;
        let mut positions = BTreeMap::new();
        if found.id.kind.is_group() {
            let empty =
                |partition| Position { topic: topic.clone(), partition, ..Position::default() };
            positions.extend(
                (0..request.backend.topic(topic)?.partition_count()).map(|it| (it, empty(it))),
            );
        }
        positions.extend(known.iter().map(|it| (it.partition, it.clone())));
        all.extend(
            positions.into_values().filter(|it| only.is_none_or(|only| it.partition == only)),
        );
    }
    if all.is_empty() {
        let what = only.map_or("positions".to_owned(), |it| format!("partition {it}"));
        return Err(Error::not_found(format!(
            "{} has no {what}; see `thetis reader describe`",
            found.id
        )));
    }
    Ok(all)
}

/// The bounds of each position. Fails before anything is changed if a leader is missing.
fn bounds_of(
    request: &Request,
    survey: &Survey,
    kind: ReaderKind,
    positions: &[Position],
    time_ms: Option<i64>,
) -> Result<Vec<Bounds>, Error> {
    if !kind.is_group() && positions.iter().any(|it| it.offset.is_none()) {
        survey.check_complete()?;
    }
    let places = positions.iter().map(|it| (it.topic.as_str(), it.partition));
    let wanted = Wanted { time_ms: time_ms.map(|ms| (kind, ms)), ..Wanted::default() };
    let wanted = map_of(places.clone().map(|place| (place, wanted.clone())));
    let AllBounds { mut of, unanswered } = AllBounds::ask(&request.backend, survey, &wanted);
    let why = unanswered.first().map_or("it has no leader", |it| it.why.as_str());
    let missing = |(topic, index)| Error::unavailable(format!("{topic}/{index}: {why}; try again"));
    places.map(|place| of.remove(&place).ok_or_else(|| missing(place))).collect()
}

/// Refuses a time in another unit: in seconds it would repeat all records, in microseconds skip them all.
fn time_of(to: ResetTarget) -> Result<Option<i64>, Error> {
    let ResetTarget::TimeMs(time) = to else { return Ok(None) };
    match other_time_unit(time) {
        Some((unit, ms)) => Err(Error::invalid(format!(
            "{time} looks like {unit} since 1970; write milliseconds: {ms}"
        ))),
        None => Ok(Some(time.cast_signed())),
    }
}

impl ResetTarget {
    /// The new offset in a partition that has the offsets `stored`. `at_time` is the first offset of a target's time, if a record
    /// is that late. `None` if there is no offset to shift.
    pub fn offset(self, now: Option<u64>, stored: Range<u64>, at_time: Option<u64>) -> Option<u64> {
        let offset = match self {
            ResetTarget::Earliest => stored.start,
            ResetTarget::Latest => stored.end,
            ResetTarget::Offset(offset) => offset,
            ResetTarget::TimeMs(_) => at_time.unwrap_or(stored.end),
            ResetTarget::BeforeEnd(count) => stored.end.saturating_sub(count),
            ResetTarget::Shift(count) => now?.saturating_add_signed(count),
        };
        Some(offset.min(stored.end).max(stored.start))
    }
}

fn changed(position: &Position, to: Option<u64>) -> PositionChanged {
    let Position { topic, partition, offset, .. } = position;
    PositionChanged { topic: topic.clone(), partition: *partition, from: *offset, to }
}

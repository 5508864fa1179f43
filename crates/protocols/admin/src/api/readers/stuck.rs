//! Works out the lag of readers, which transaction holds each of them back, and why one is stuck.

use std::collections::{BTreeMap, HashMap};

use thetis_report::{Obstacle, Position, Reader, ReaderKind, StuckReason, Transaction, some_of};

use super::bounds::{AllBounds, Bounds, Place, Wanted};
use super::survey::{Found, Survey};
use super::{ReaderPartition, ReaderSummary, Stuck, writers};
use crate::api::Request;

/// How long a rebalance, a transaction or a full queue may last before it counts as stuck.
const WAIT_MS_DEFAULT: u64 = 10_000;

/// The same for the time between two commits. Kafka Streams commits every 30 s.
const COMMIT_WAIT_MS_DEFAULT: u64 = 60_000;

/// A survey with the bounds of its partitions. Transactions are named by their index in the survey.
pub(super) struct Diagnosis<'a> {
    request: &'a Request,
    survey: &'a Survey,
    pub(super) bounds: AllBounds<'a>,
    /// The transactions that write to each partition, the oldest first, with their first offsets.
    writers: HashMap<Place<'a>, Vec<(usize, Option<u64>)>>,
    by_owner: HashMap<&'a str, usize>,
    now_ms: i64,
    pub(super) wait_ms: u64,
    commit_wait_ms: u64,
}

impl<'a> Diagnosis<'a> {
    pub(super) fn new(
        request: &'a Request,
        survey: &'a Survey,
        stuck_after_ms: Option<u64>,
    ) -> Self {
        let commit_wait_ms = stuck_after_ms.unwrap_or(COMMIT_WAIT_MS_DEFAULT);
        let mut wanted: BTreeMap<Place<'a>, Wanted> = BTreeMap::new();
        let (mut writers, mut by_owner) = (HashMap::<_, Vec<_>>::new(), HashMap::new());
        for (index, (_, transaction)) in survey.transactions.iter().enumerate() {
            by_owner.entry(transaction.owner.as_deref().unwrap_or_default()).or_insert(index);
            for part in transaction.partitions.iter().filter(|it| it.subscription.is_none()) {
                let place = (part.topic.as_str(), part.partition);
                wanted.entry(place).or_default().stable_end = !thetis_catalog::is_internal(place.0);
                writers.entry(place).or_default().push((index, part.first_offset));
            }
        }
        for position in survey.readers.iter().flat_map(|it| &it.reader.positions) {
            let wanted = wanted.entry((&position.topic, position.partition)).or_default();
            let is_idle = position.member.is_some() && position.idle_ms >= commit_wait_ms;
            if wanted.stable_end || is_idle || position.retrying_ms >= Some(commit_wait_ms) {
                wanted.next_from.insert(position.offset.unwrap_or(0));
            }
            let readers = wanted.readers.get_or_insert_with(|| (position.topic.clone(), [].into()));
            readers.1.extend(position.offset);
        }
        Diagnosis {
            request,
            survey,
            bounds: AllBounds::ask(&request.backend, survey, &wanted),
            writers,
            by_owner,
            now_ms: request.backend.now_ms(),
            wait_ms: stuck_after_ms.unwrap_or(WAIT_MS_DEFAULT),
            commit_wait_ms,
        }
    }

    pub(super) fn summary(&self, Found { id, reader, .. }: &'a Found) -> ReaderSummary {
        let lag = self.lag_of(reader);
        let topics = reader.positions.chunk_by(|a, b| a.topic == b.topic);
        ReaderSummary {
            id: id.clone(),
            topics: topics.map(|its| its[0].topic.clone()).collect(),
            state: reader.state.clone(),
            mode: reader.mode.clone(),
            members: reader.members.len(),
            lag,
            stuck: self.stuck(reader, lag),
            losing: None,
        }
    }

    pub(super) fn lag_of(&self, reader: &'a Reader) -> u64 {
        let is_new = has_never_committed(reader);
        reader.positions.iter().filter_map(|it| self.lag(it, is_new)).sum()
    }

    pub(super) fn partitions(&self, reader: &'a Reader) -> Vec<ReaderPartition> {
        let is_new = has_never_committed(reader);
        reader.positions.iter().map(|it| self.partition(it, is_new)).collect()
    }

    fn partition(&self, position: &'a Position, is_new: bool) -> ReaderPartition {
        let bounds = self.bounds_of(position);
        ReaderPartition {
            topic: position.topic.clone(),
            partition: position.partition,
            offset: position.offset,
            start: bounds.map(|it| it.start),
            end: bounds.map(|it| it.end),
            lag: self.lag(position, is_new),
            member: position.member.clone(),
        }
    }

    pub(super) fn ms_since(&self, time_ms: i64) -> u64 {
        u64::try_from(self.now_ms.saturating_sub(time_ms)).unwrap_or(0)
    }

    pub(super) fn bounds_of(&self, position: &'a Position) -> Option<&Bounds> {
        self.bounds.of.get(&(position.topic.as_str(), position.partition))
    }

    /// A consumer that began at the end has no offset in a partition until a record comes. So a missing offset is a lag only
    /// if its group `is_new`, and has none at all.
    fn lag(&self, position: &'a Position, is_new: bool) -> Option<u64> {
        let Bounds { start, end, .. } = self.bounds_of(position)?;
        let offset = position.offset.or(is_new.then_some(0))?;
        Some(end.saturating_sub(offset.saturating_add(position.finished).max(*start)))
    }

    /// The transaction up to which a reader has read, or else the one that holds its next commit.
    pub(super) fn holder(&self, position: &'a Position) -> Option<usize> {
        let bounds = self.bounds_of(position)?;
        let offset = position.offset.unwrap_or(0);
        let has_reached = |stable_end: &u64| {
            offset.max(bounds.start) == *stable_end || bounds.next_ms.get(&offset) == Some(&None)
        };
        let Some(stable_end) = bounds.stable_end.filter(has_reached) else {
            return self.by_owner.get(position.pending_producer.as_deref()?).copied();
        };
        // Pulsar's first offsets are lower bounds, and Kafka's are unknown until a new leader has loaded the partition.
        let writers = self.writers.get(&(position.topic.as_str(), position.partition))?;
        let possible = writers.iter().filter(|(_, first)| *first <= Some(stable_end));
        possible
            .min_by_key(|(_, first)| (*first != Some(stable_end), first.is_none()))
            .map(|it| it.0)
    }

    /// The first cause that applies. An earlier one often brings later ones with it.
    fn stuck(&self, reader: &'a Reader, lag: u64) -> Option<Stuck> {
        let is_unreported = |it: &&'a Position| {
            self.bounds_of(it).is_none() || !reader.kind.is_group() && it.offset.is_none()
        };
        if let Some(it) = reader.positions.iter().find(is_unreported) {
            let message = format!(
                "{}/{} has no leader that responds; see `thetis cluster status`",
                it.topic, it.partition
            );
            return Some(Stuck { reason: StuckReason::NoLeader, message });
        }
        // Before the members count: between two crashes there are none.
        if let crashing @ Some(_) = reader.positions.iter().find_map(|it| self.retrying(reader, it))
        {
            return crashing;
        }
        if let Some(Obstacle { reason: reason @ StuckReason::NotCommitting, message, age_ms }) =
            &reader.obstacle
            && *age_ms >= self.commit_wait_ms
            && (lag > 0 || reader.positions.is_empty())
        {
            return Some(Stuck { reason: *reason, message: message.clone() });
        }
        if lag > 0 && self.is_abandoned(reader) {
            let message = "no consumer is connected; start one, or delete the reader".to_owned();
            return Some(Stuck { reason: StuckReason::NoMembers, message });
        }
        if let Some(obstacle) = &reader.obstacle
            && obstacle.reason != StuckReason::NotCommitting
            && obstacle.age_ms >= self.wait_ms
            && (lag > 0 || obstacle.reason == StuckReason::Rebalancing)
        {
            return Some(Stuck { reason: obstacle.reason, message: obstacle.message.clone() });
        }
        let held = reader.positions.iter().find_map(|it| self.held_back(it));
        let is_new = has_never_committed(reader);
        let mut begun = reader.positions.iter().filter(|it| it.offset.is_some() || is_new);
        held.or_else(|| begun.find_map(|it| self.not_committing(reader, it)))
    }

    fn is_abandoned(&self, reader: &Reader) -> bool {
        match reader.kind {
            ReaderKind::Cursor | ReaderKind::Queue => false,
            // Consumers that assign their partitions themselves commit without being members.
            ReaderKind::Group if reader.mode.is_none() => {
                reader.positions.iter().all(|it| it.idle_ms >= self.commit_wait_ms)
            }
            _ => reader.members.is_empty(),
        }
    }

    fn held_back(&self, position: &'a Position) -> Option<Stuck> {
        let transaction: &Transaction = &self.survey.transactions[self.holder(position)?].1;
        let age_ms =
            Some(self.ms_since(transaction.started_ms)).filter(|it| *it >= self.wait_ms)?;
        let which = match writers::may_see(self.request, transaction) {
            true => format!("{} transaction {}", transaction.protocol.name(), transaction.id),
            false => "another user's transaction".to_owned(),
        };
        let Position { topic, partition, .. } = position;
        let message = format!(
            "{topic}/{partition} is held back by {which}, open for {}; have its producer end it, or use `thetis transaction abort`",
            roughly(age_ms)
        );
        Some(Stuck { reason: StuckReason::OpenTransaction, message })
    }

    /// The next offset of a position and how long it has waited, if that is too long. The reader has not moved for `idle_ms`.
    fn overdue(&self, position: &'a Position, idle_ms: u64) -> Option<(u64, u64)> {
        let (bounds, offset) = (self.bounds_of(position)?, position.offset.unwrap_or(0));
        let waited_ms = match bounds.next_ms.get(&offset) {
            Some(written_ms) => idle_ms.min(self.ms_since((*written_ms)?)),
            None => idle_ms,
        };
        let offset = offset.max(bounds.start);
        let is_overdue = offset < bounds.end && waited_ms >= self.commit_wait_ms;
        (is_overdue && self.holder(position).is_none()).then_some((offset, waited_ms))
    }

    fn retrying(&self, reader: &Reader, position: &'a Position) -> Option<Stuck> {
        let (offset, waited_ms) = self.overdue(position, position.retrying_ms?)?;
        let Position { topic, partition, .. } = position;
        let message = format!(
            "its consumers have begun at offset {offset} of {topic}/{partition} again and again for {}; check their logs for a \
             crash. To skip the record, stop them and run `thetis reader reset {} --topic {topic} --partition {partition} --shift 1`",
            roughly(waited_ms),
            reader.name
        );
        Some(Stuck { reason: StuckReason::NotCommitting, message })
    }

    fn not_committing(&self, reader: &Reader, position: &'a Position) -> Option<Stuck> {
        let member = position.member.as_ref()?;
        let (offset, waited_ms) = self.overdue(position, position.idle_ms)?;
        // Any member of a share group may take any record.
        let is_meant = |id: &String| id == member || reader.kind == ReaderKind::ShareGroup;
        let who = some_of(reader.members.iter().filter(|it| is_meant(&it.id)));
        let verb = if reader.kind == ReaderKind::Group { "commit" } else { "acknowledge" };
        let Position { topic, partition, .. } = position;
        let never =
            if position.offset.is_none() { ", and the group has never committed" } else { "" };
        let message = format!(
            "offset {offset} of {topic}/{partition} has waited {} for {who} to {verb} it{never}; check that consumer's log",
            roughly(waited_ms)
        );
        Some(Stuck { reason: StuckReason::NotCommitting, message })
    }
}

fn has_never_committed(reader: &Reader) -> bool {
    reader.kind.is_group() && reader.positions.iter().all(|it| it.offset.is_none())
}

pub(super) fn roughly(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

//! The thread that fetches, on one connection, all partitions that one broker of the source leads and this node copies. Owns the
//! fetch session and the limit on the rate. It has one response in memory, whatever the lag.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_kafka::AS_STORED;
use thetis_kafka::wire::{
    ApiKey, EARLIEST_TIMESTAMP, ErrorCode, FetchPartition, FetchPartitionResponse, FetchRequest,
    FetchResponse, FetchTopic, LATEST_TIMESTAMP, Uuid,
};
use thetis_net::Address;
use thetis_records::kafka::{Batches, copied};
use thetis_types::{EntryFormat, jobs, map_of, set_of};

use crate::fault::Fault;
use crate::follow::{Follower, Obstacle, Wanted};
use crate::gaps;
use crate::here::{Cluster as _, PartitionName};
use crate::legacy;
use crate::link::{Run, TICK};
use crate::partition::CopiedPartition;
use crate::side::Side;
use crate::source::Source;
use crate::state::site;

/// How long the source holds a fetch while it has no records.
const WAIT: Duration = Duration::from_millis(400);
/// Bytes of one response, and of those of all fetchers of a link together. A batch comes whatever its size.
const FETCH_BYTES_MIN: u64 = 1 << 10;
const FETCH_BYTES_MAX: u64 = 8 << 20;
const ALL_FETCHES_BYTES_MAX: u64 = 64 << 20;
/// Under a limit, each fetcher asks for about so many responses a second.
const LIMITED_FETCHES_PER_SECOND: u64 = 4;
/// Time between two updates of the lag of all partitions.
const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
/// The versions of Fetch that are used: the last that names topics, and one that has their ids.
const VERSION_BY_NAME: i16 = 12;
const VERSION_BY_ID: i16 = 13;
/// Versions of Pulsar's schemas that a partition remembers to have imported.
const SCHEMA_VERSIONS_MAX: usize = 16;
/// The lag up to which records are searched for the ids of unknown schemas.
const NEAR_END_RECORDS: i64 = 10_000;
/// A [`Source::at`] takes any id for its broker.
const BROKER: i32 = -1;

/// A partition with what the source's metadata says of it.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) partition: Arc<CopiedPartition>,
    pub(crate) topic_id: Uuid,
    pub(crate) leader_epoch: i32,
    pub(crate) is_compacted: bool,
}

impl PartialEq for Member {
    fn eq(&self, other: &Member) -> bool {
        Arc::ptr_eq(&self.partition, &other.partition)
            && (self.leader_epoch, self.is_compacted) == (other.leader_epoch, other.is_compacted)
    }
}

/// What the router and a fetcher share.
#[derive(Default)]
pub(crate) struct Assignment {
    /// The router adds and removes partitions. The fetcher removes those that it cannot copy now.
    members: Mutex<Vec<Member>>,
    has_changed: AtomicBool,
    is_ended: AtomicBool,
}

impl Assignment {
    pub(crate) fn set(&self, members: Vec<Member>) {
        let mut known = self.members.lock();
        if *known != members {
            *known = members;
            self.has_changed.store(true, Ordering::Release);
        }
    }

    pub(crate) fn end(&self) {
        self.is_ended.store(true, Ordering::Release);
    }
}

/// This node's share of a link's rate.
#[derive(Default)]
pub(crate) struct Throttle {
    /// 0 for no limit.
    pub(crate) bytes_per_second: AtomicU64,
    pub(crate) fetchers: AtomicU64,
    /// The monotonic time by which the bytes so far were allowed.
    paid_at: Mutex<Duration>,
}

impl Throttle {
    fn fetch_bytes(&self) -> i32 {
        let all = match self.bytes_per_second.load(Ordering::Relaxed) {
            0 => ALL_FETCHES_BYTES_MAX,
            rate => ALL_FETCHES_BYTES_MAX.min(rate / LIMITED_FETCHES_PER_SECOND),
        };
        let each = all / self.fetchers.load(Ordering::Relaxed).max(1);
        i32::try_from(each.clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX)).expect("a few megabytes")
    }

    /// Counts bytes that were asked for at a time. Returns when the next may be.
    fn pay(&self, bytes: u64, asked_at: Duration) -> Duration {
        let rate = self.bytes_per_second.load(Ordering::Relaxed);
        let micros = bytes.saturating_mul(1_000_000).checked_div(rate);
        let Some(micros) = micros.filter(|_| bytes > 0) else { return asked_at };
        let mut paid_at = self.paid_at.lock();
        *paid_at = asked_at.max(*paid_at) + Duration::from_micros(micros);
        *paid_at
    }
}

/// A member in the fetch session.
struct Seat {
    member: Member,
    /// What the source was last told.
    asked: Option<Wanted>,
    /// The source's end, once the source is known to have the copy's records.
    source_end: Option<i64>,
    /// The schemas of the records below this offset are here.
    covered_until: i64,
    /// The monotonic time since which the source was fetched from without a break.
    since: Duration,
    was_empty: bool,
}

impl Seat {
    fn source_name(&self) -> PartitionName {
        (self.member.partition.source_topic.clone(), self.member.partition.index)
    }

    /// Whether the source may have removed a tombstone or a marker from what a response covers.
    fn has_gap(&self, run: &Run, is_site: bool, response: &FetchPartitionResponse) -> bool {
        let Member { partition, topic_id, is_compacted, .. } = &self.member;
        let Some(asked) = self.asked.filter(|_| partition.fixed_start.is_none()) else {
            return false;
        };
        if response.records.len_bytes() == 0 {
            return false;
        }
        // Without an id, only its last record tells a topic from another one of its name.
        let is_unknown = *topic_id == Uuid::ZERO
            && *is_compacted
            && self.source_end.is_none()
            && !self.was_empty;
        if is_unknown && asked.offset >= partition.end() {
            return true;
        }
        let from = if is_unknown { asked.offset } else { asked.offset.max(partition.end()) };
        // Thetis removes the marker of a commit at once.
        if !(is_site && *is_compacted) && self.is_recent(run) {
            return false;
        }
        let mut converted = response.clone();
        // The follower reports a message that cannot be converted.
        let _ = legacy::convert(&mut converted.records);
        gaps::is_among(batches(&converted), from)
    }

    /// Whether the copy lacked no tombstone so recently that the source must still have all later ones.
    fn is_recent(&self, run: &Run) -> bool {
        let (here, partition) = (run.here(), &self.member.partition);
        let kept_ms =
            here.catalog.get(&partition.topic).map_or(0, |it| it.config().delete_retention_ms);
        let complete_at = partition.progress().complete_at.filter(|it| *it >= self.since);
        let at = complete_at.or(self.was_empty.then_some(self.since));
        at.is_some_and(|at| {
            here.now().saturating_sub(at) < Duration::from_millis(kept_ms.unsigned_abs() / 2)
        })
    }
}

/// The topic as a response names it, by id or by name, and the index.
type SeatKey = (Uuid, String, i32);

pub(crate) struct Fetcher {
    run: Arc<Run>,
    assignment: Arc<Assignment>,
    throttle: Arc<Throttle>,
    source: Source,
    is_site: bool,
    seats: Vec<Seat>,
    by_key: HashMap<SeatKey, usize>,
    /// The seats that want something else than the source was told.
    changed: BTreeSet<usize>,
    /// The seats that were returned to the router.
    failed: BTreeSet<usize>,
    has_ids: bool,
    /// The id and the next epoch of the fetch session. With the epoch 0, a request has all partitions.
    session: (i32, i32),
    swept_at: Duration,
    /// When the limit on the rate allows the next fetch.
    due_at: Duration,
}

impl Fetcher {
    pub(crate) fn new(
        run: Arc<Run>,
        (address, is_site): (Address, bool),
        assignment: Arc<Assignment>,
        throttle: Arc<Throttle>,
    ) -> Fetcher {
        Fetcher {
            source: Source::at(&run.remote.target, address),
            run,
            assignment,
            throttle,
            is_site,
            seats: Vec::new(),
            by_key: HashMap::new(),
            changed: BTreeSet::new(),
            failed: BTreeSet::new(),
            has_ids: false,
            session: (0, 0),
            swept_at: Duration::ZERO,
            due_at: Duration::ZERO,
        }
    }

    pub(crate) fn run(mut self) {
        while !self.run.is_stopped() && !self.assignment.is_ended.load(Ordering::Acquire) {
            jobs::work_on(format_args!("a fetch of the link {}", self.run.link.name));
            if self.assignment.has_changed.swap(false, Ordering::AcqRel) {
                self.take_seats();
            }
            if self.seats.is_empty() {
                std::thread::sleep(TICK);
            } else if let Err(fault) = self.step() {
                (0..self.seats.len()).for_each(|seat| self.fail(seat, Obstacle::passing(&fault)));
            }
            self.return_failed();
        }
    }

    /// Begins a new session with the members that there are now.
    fn take_seats(&mut self) {
        let members = self.assignment.members.lock().clone();
        let before = std::mem::take(&mut self.seats).into_iter();
        let mut before =
            HashMap::<_, _>::from_iter(before.map(|it| (Arc::as_ptr(&it.member.partition), it)));
        for member in members {
            let same =
                before.remove(&Arc::as_ptr(&member.partition)).filter(|it| it.member == member);
            self.seats.push(same.unwrap_or_else(|| {
                let mut follower = member.partition.follower.lock();
                follower.is_compacted = member.is_compacted;
                follower.lose_place();
                drop(follower);
                let (since, was_empty) = (self.run.here().now(), member.partition.end() == 0);
                Seat { member, asked: None, source_end: None, covered_until: 0, since, was_empty }
            }));
        }
        self.session.1 = 0;
    }

    fn fail(&mut self, seat: usize, obstacle: Obstacle) {
        let partition = &self.seats[seat].member.partition;
        if self.failed.insert(seat) && !self.run.is_stopped() {
            partition.obstruct(obstacle, self.run.here().now());
        }
    }

    fn return_failed(&mut self) {
        if self.failed.is_empty() {
            return;
        }
        let failed = std::mem::take(&mut self.failed).into_iter().rev();
        let failed = Vec::from_iter(failed.map(|seat| self.seats.remove(seat).member.partition));
        let gone = set_of(failed.iter().map(Arc::as_ptr));
        self.assignment.members.lock().retain(|it| !gone.contains(&Arc::as_ptr(&it.partition)));
        self.assignment.has_changed.store(true, Ordering::Release);
        failed.iter().for_each(|it| self.run.route_by(it.progress().retry_at));
    }

    fn key_of(&self, Member { partition, topic_id, .. }: &Member) -> SeatKey {
        match self.has_ids {
            true => (*topic_id, String::new(), partition.index),
            false => (Uuid::ZERO, partition.source_topic.clone(), partition.index),
        }
    }

    fn request(&mut self) -> Result<FetchRequest, Fault> {
        if self.session.1 == 0 {
            self.has_ids = self.source.speaks(BROKER, ApiKey::Fetch, VERSION_BY_ID)?
                && self.seats.iter().all(|it| it.member.topic_id != Uuid::ZERO);
            self.by_key = self.seats.iter().map(|it| self.key_of(&it.member)).zip(0..).collect();
            self.changed = set_of(0..self.seats.len());
        }
        let (max_bytes, mut topics) = (self.throttle.fetch_bytes(), Vec::<FetchTopic>::new());
        for seat in std::mem::take(&mut self.changed) {
            let Member { partition, topic_id, leader_epoch, .. } = self.seats[seat].member.clone();
            let wanted = partition.follower.lock().wanted();
            let Ok(wanted) = wanted.map_err(|obstacle| self.fail(seat, obstacle)) else { continue };
            self.seats[seat].asked = Some(wanted);
            if topics.last().is_none_or(|it| it.topic != partition.source_topic) {
                topics.push(FetchTopic {
                    topic: partition.source_topic.clone(),
                    topic_id,
                    partitions: Vec::new(),
                });
            }
            topics.last_mut().expect("pushed above").partitions.push(FetchPartition {
                partition: partition.index,
                current_leader_epoch: leader_epoch,
                fetch_offset: wanted.offset,
                last_fetched_epoch: wanted.last_epoch,
                partition_max_bytes: max_bytes,
                ..FetchPartition::default()
            });
        }
        Ok(FetchRequest {
            max_wait_ms: i32::try_from(WAIT.as_millis()).expect("it is short"),
            min_bytes: 1,
            max_bytes,
            isolation_level: if self.is_site { AS_STORED } else { 0 },
            session_id: self.session.0,
            session_epoch: self.session.1,
            topics,
            ..FetchRequest::default()
        })
    }

    /// Fetches, or waits for the rate and meanwhile keeps the lag true.
    fn step(&mut self) -> Result<(), Fault> {
        self.run.sleep_until(self.due_at.min(self.run.here().now() + WAIT));
        let now = self.run.here().now();
        if self.due_at <= now {
            return self.fetch();
        }
        let names = Vec::from_iter(self.seats.iter().map(Seat::source_name));
        let ends = self.source.offsets_on(BROKER, &names, LATEST_TIMESTAMP, false)?;
        for (seat, name) in self.seats.iter_mut().zip(&names) {
            if let Some((known, end)) = seat.source_end.as_mut().zip(ends.get(name)) {
                *known = *end;
                seat.member.partition.saw_source_end(*end, now);
            }
        }
        Ok(())
    }

    fn fetch(&mut self) -> Result<(), Fault> {
        let request = self.request()?;
        let version = if self.has_ids { VERSION_BY_ID } else { VERSION_BY_NAME };
        let sent_at = self.run.here().now();
        let response = self.source.client.ask_node(BROKER, &request, version, WAIT);
        let response = response.inspect_err(|_| self.session.1 = 0)?;
        match response.error_code {
            ErrorCode::None => {}
            // The source has forgotten the session.
            _ if request.session_epoch != 0 => {
                self.session.1 = 0;
                return Ok(());
            }
            code => return Err(format!("the source refuses to be fetched from: {code}").into()),
        }
        let has_session = response.session_id != 0;
        self.session = (
            response.session_id,
            if has_session { request.session_epoch.checked_add(1).unwrap_or(1) } else { 0 },
        );
        if self.run.is_stopped() {
            return Ok(());
        }
        let responses = self.by_seat(response);
        let bytes = responses.iter().map(|(_, it)| it.records.len_bytes() as u64).sum();
        let last_with_records =
            responses.iter().rfind(|(_, it)| it.records.len_bytes() > 0).map(|it| it.0);
        self.cover_schemas(&responses)?;
        self.note_gaps(&responses)?;
        self.find_vanished(&responses)?;
        self.take(responses)?;
        self.run.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
        if sent_at >= self.swept_at + SWEEP_INTERVAL || request.session_epoch == 0 {
            self.swept_at = sent_at;
            for Seat { member, source_end, .. } in &self.seats {
                source_end.iter().for_each(|end| member.partition.saw_source_end(*end, sent_at));
            }
        }
        // A session does this itself: the partitions behind the last that got records are the first next time.
        if let (false, true, Some(last)) = (has_session, self.failed.is_empty(), last_with_records)
        {
            self.seats.rotate_left(last + 1);
        }
        self.due_at = self.throttle.pay(bytes, sent_at);
        Ok(())
    }

    fn by_seat(&self, response: FetchResponse) -> Vec<(usize, FetchPartitionResponse)> {
        let mut all = Vec::new();
        for topic in response.responses {
            let mut key = (topic.topic_id, topic.topic, 0);
            for partition in topic.partitions {
                key.2 = partition.partition_index;
                all.extend(self.by_key.get(&key).map(|seat| (*seat, partition)));
            }
        }
        all
    }

    fn note_gaps(&self, responses: &[(usize, FetchPartitionResponse)]) -> Result<(), Fault> {
        let here = self.run.here();
        let gaps = responses
            .iter()
            .filter(|(seat, it)| self.seats[*seat].has_gap(&self.run, self.is_site, it));
        let new = gaps.filter_map(|(seat, response)| {
            let (partition, last) = (&self.seats[*seat].member.partition, last_offset(response));
            let is_known = partition
                .gap(here)
                .is_some_and(|(it, _)| it.difference.is_some() || last < it.until);
            (!is_known).then(|| (partition.stream.id(), response.high_watermark))
        });
        Ok(here.records.add_gaps(&self.run.link.name, &Vec::from_iter(new))?)
    }

    /// Tells the followers which of their open transactions may have lost their markers in a gap.
    fn find_vanished(
        &mut self,
        responses: &[(usize, FetchPartitionResponse)],
    ) -> Result<(), Fault> {
        for (seat, response) in responses {
            let seat = &self.seats[*seat];
            if !seat.has_gap(&self.run, self.is_site, response) {
                continue;
            }
            let partition = &seat.member.partition;
            let open = partition.follower.lock().open_transactions().map_err(|it| it.message)?;
            let side = Side { leader: BROKER, is_site: self.is_site, is_compacted: true };
            let name = seat.source_name();
            let vanished = side.vanished(&mut self.source, &name, open, partition.end())?;
            partition.follower.lock().vanished = vanished;
        }
        Ok(())
    }

    /// Returns when the schemas are here that the records of these responses may name.
    fn cover_schemas(
        &mut self,
        responses: &[(usize, FetchPartitionResponse)],
    ) -> Result<(), Fault> {
        let (run, now) = (self.run.clone(), self.run.here().now());
        let with_records = || responses.iter().filter(|(_, it)| it.records.len_bytes() > 0);
        if let Some(schemas) = &run.remote.schemas {
            let new = with_records()
                .filter(|(seat, it)| last_offset(it) >= self.seats[*seat].covered_until);
            let new = Vec::from_iter(new.map(|(_, it)| it));
            // Behind a large lag, one listing costs less than looking into all records.
            let is_near_end = new.iter().all(|it| {
                it.high_watermark - last_offset(it) <= NEAR_END_RECORDS
                    && !legacy::is_in(&it.records)
            });
            let unknown = is_near_end
                .then(|| schemas.unknown_ids(new.iter().flat_map(|it| batches(it))))
                .flatten();
            if !new.is_empty()
                && unknown.as_ref().is_none_or(|it| !it.is_empty() || !schemas.confirms_ids(now))
            {
                let named = unknown.and_then(|mut it| it.pop_first());
                let covered = schemas.cover(now, named);
                // Records are rescued although the registry is gone. The command has said so.
                covered.or_else(|fault| {
                    if run.remote.definition.is_finished { Ok(()) } else { Err(fault) }
                })?;
                responses
                    .iter()
                    .for_each(|(seat, it)| self.seats[*seat].covered_until = it.high_watermark);
            }
        }
        for (seat, response) in with_records().filter(|_| self.is_site) {
            let partition = &self.seats[*seat].member.partition;
            let mut versions = pulsar_schema_versions(response);
            versions.retain(|it| !partition.progress().schema_versions.contains(it));
            if !versions.is_empty() {
                let copies = map_of([(&partition.source_topic[..], &partition.topic[..])]);
                site::copy_schemas(run.here(), &mut self.source, Some(BROKER), &copies)?;
                let known = &mut partition.progress().schema_versions;
                known.splice(..0, versions);
                known.truncate(SCHEMA_VERSIONS_MAX);
            }
        }
        Ok(())
    }

    fn take(&mut self, responses: Vec<(usize, FetchPartitionResponse)>) -> Result<(), Fault> {
        let mut out_of_range = Vec::new();
        let now_ms = self.run.here().now_ms();
        for (seat, mut response) in responses {
            match response.error_code {
                ErrorCode::None => self.follow(seat, |follower, partition, asked| {
                    if partition.end() > 0 && partition.progress().began_from.is_none() {
                        let began_from = follower.began_from()?;
                        partition.progress().began_from = Some(began_from);
                    }
                    let converted = legacy::convert(&mut response.records);
                    follower.take(asked, &response, now_ms)?;
                    converted?;
                    Ok(follower.is_in_step().then(|| note_response(partition, &response)))
                }),
                ErrorCode::OffsetOutOfRange => out_of_range.push(seat),
                ErrorCode::TopicAuthorizationFailed => {
                    self.fail(
                        seat,
                        Obstacle::passing("the link's user lacks the right Read at the source"),
                    );
                }
                code => {
                    self.fail(seat, Obstacle::passing(format_args!("the source responds {code}")))
                }
            }
        }
        let names = Vec::from_iter(out_of_range.iter().map(|it| self.seats[*it].source_name()));
        let starts = self.source.offsets_on(BROKER, &names, EARLIEST_TIMESTAMP, false)?;
        for (seat, name) in out_of_range.into_iter().zip(&names) {
            self.follow(seat, |follower, partition, asked| {
                let start = *starts.get(name).ok_or_else(|| Obstacle::passing("the source reports no start"))?;
                if let Some(lost) = follower.out_of_range(asked, start, now_ms)? {
                    let (topic, index) = (&partition.topic, partition.index);
                    tracing::warn!(topic, partition = index, offsets = %lost, "a link skips records that its source has deleted");
                }
                Ok(None)
            });
        }
        Ok(())
    }

    /// Tells a follower of an event, unless its partition is held. `event` returns the source's end, if the two are in step.
    fn follow(
        &mut self,
        seat: usize,
        event: impl FnOnce(&mut Follower, &CopiedPartition, Wanted) -> Result<Option<i64>, Obstacle>,
    ) {
        let Seat { member, asked: Some(asked), .. } = &self.seats[seat] else { return };
        let (partition, asked) = (member.partition.clone(), *asked);
        let mut follower = partition.follower.lock();
        // Under the follower's lock: a switch takes that after it has held the partition.
        if partition.progress().is_held || self.run.is_stopped() {
            self.failed.insert(seat);
            return;
        }
        match event(&mut follower, &partition, asked).and_then(|end| Ok((end, follower.wanted()?)))
        {
            Ok((source_end, wanted)) => {
                self.seats[seat].source_end = source_end;
                self.changed.extend((wanted != asked).then_some(seat));
            }
            Err(obstacle) => {
                self.seats[seat].source_end = None;
                self.fail(seat, obstacle);
            }
        }
    }
}

fn batches(
    response: &FetchPartitionResponse,
) -> impl Iterator<Item = thetis_records::kafka::Batch> {
    response.records.parts.iter().flat_map(|it| Batches::new(it.clone())).flatten()
}

/// For messages of an old format, an upper bound.
fn last_offset(response: &FetchPartitionResponse) -> i64 {
    if legacy::is_in(&response.records) {
        return response.high_watermark.saturating_sub(1);
    }
    batches(response).last().map_or(0, |it| it.header.last_offset())
}

/// Notes what a response that was taken says of the source. Returns its end.
fn note_response(partition: &CopiedPartition, response: &FetchPartitionResponse) -> i64 {
    let last_ms = batches(response).map(|it| it.header.max_timestamp).filter(|it| *it >= 0).last();
    let mut progress = partition.progress();
    progress.obstacle.take_if(|(it, _)| it.stop.is_none());
    progress.source_start = response.log_start_offset;
    progress.knows_start = true;
    if batches(response).next().is_some() || partition.end() > 0 {
        progress.began_from.get_or_insert(response.log_start_offset.max(0));
    }
    progress.source_end = Some(response.high_watermark);
    progress.last_record_ms = last_ms.or(progress.last_record_ms);
    response.high_watermark
}

fn pulsar_schema_versions(response: &FetchPartitionResponse) -> BTreeSet<u64> {
    let entries = batches(response).filter_map(|batch| copied::entry_of(&batch).ok());
    let messages = entries.filter(|entry| entry.format == EntryFormat::PulsarMessage);
    set_of(messages.filter_map(|entry| thetis_records::pulsar::schema_version(&entry.payload)))
}

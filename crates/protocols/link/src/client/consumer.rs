//! Reading records from the partitions of topics. Owns positions: where a place
//! such as a time is in each partition, where to go on, where to end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use thetis_catalog::config::SEGMENT_RECORDS;
use thetis_kafka::records::Record;
use thetis_kafka::wire::{
    EARLIEST_TIMESTAMP, ErrorCode, FetchPartitionResponse, FetchRequest, FetchTopic,
    LATEST_TIMESTAMP,
};
use thetis_types::map_of;
use thetis_types::retry::DoublingBackoff;

use super::topics::{Topic, by_leader, wait_ms};
use super::{ATTEMPTS_MAX, BACKOFF, Client, ClientError, Offsets, PAUSE_MS_MAX, batches, requests};

/// How long all leaders together may hold fetches that find nothing. Short, since heartbeats and signals wait meanwhile.
const FETCH_WAIT: Duration = Duration::from_millis(500);
/// Bytes of one answer, unless its first batch is larger.
const FETCH_BYTES_MAX: i32 = 16 << 20;
/// Bytes of one partition in an answer, unless its first batch is larger.
const PARTITION_BYTES_MAX: i32 = 1 << 20;
/// Bytes fetched for each record that is wanted, so that few records cost little. One batch always comes.
const RECORD_BYTES_GUESS: usize = 256;
/// Highest version of Fetch this client knows: later ones name topics by id.
const FETCH_VERSION_MAX: i16 = 12;

/// Where to start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Start {
    /// At the first record there is.
    #[default]
    Beginning,
    /// After the last record there is.
    End,
    /// This many records before the end of each partition, or at its beginning.
    BeforeEnd(i64),
    /// At this offset of each partition.
    Offset(i64),
    /// At the first record with this timestamp or a later one, in milliseconds since 1970.
    Time(i64),
}

/// What to read.
#[derive(Clone, Copy, Default)]
pub struct ConsumerOptions {
    /// Read this partition alone.
    pub partition: Option<i32>,
    /// Where to start.
    pub start: Start,
    /// The first place that is not read, if that is before the end.
    pub until: Option<Start>,
    /// Go on when the end that was seen at the start is reached.
    pub follow: bool,
    /// Read only what is outside of transactions or committed.
    pub committed: bool,
}

/// A place in one partition, and what there is around it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// Offset of the next record to read.
    pub next: i64,
    /// First offset there.
    pub start: i64,
    /// First offset not there yet, as it was when the place was looked up.
    pub end: i64,
}

/// A record and the partition it was read from.
#[derive(Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The record.
    pub record: Record,
}

/// A reader of some topics.
pub struct Consumer {
    pub(super) client: Client,
    options: ConsumerOptions,
    topics: BTreeMap<String, Reading>,
    /// Counts the rounds of fetches, so that leaders and partitions take turns at being first.
    round: usize,
    /// Whether the last round found nothing.
    is_idle: bool,
    /// Rounds in a row in which a fetch has failed.
    failures: u32,
    backoff: DoublingBackoff,
}

/// A topic, and the partitions of it that are read.
struct Reading {
    topic: Topic,
    positions: BTreeMap<i32, Position>,
}

impl Client {
    /// Where `place` is in each partition of `topic` that `wanted` names. The segments of a text topic count as one partition.
    ///
    /// # Errors
    /// [`ClientError::OffsetOutOfRange`] for an offset that a partition does not have. A topic that seems to have segments
    /// needs the right to read its settings.
    pub fn positions(
        &mut self,
        topic: &Topic,
        wanted: &[i32],
        place: Start,
    ) -> Result<BTreeMap<i32, Position>, ClientError> {
        let starts = self.offsets_at(topic, wanted, EARLIEST_TIMESTAMP)?;
        let ends = self.offsets_at(topic, wanted, LATEST_TIMESTAMP)?;
        let timed = match place {
            Start::Time(time) => self.offsets_at(topic, wanted, time)?,
            _ => BTreeMap::new(),
        };
        let shared = self.offset_across_segments(topic, place, &starts, &ends)?;
        let mut positions = BTreeMap::new();
        for partition in wanted {
            let start = starts.get(partition).copied().unwrap_or(0);
            let end = ends.get(partition).copied().unwrap_or(0);
            let next = match place {
                _ if let Some(offset) = shared => offset.min(end).max(start),
                Start::Beginning => start,
                Start::End => end,
                Start::BeforeEnd(count) => end.saturating_sub(count).max(start),
                // Nothing that late yet: start with what comes.
                Start::Time(_) => timed.get(partition).copied().filter(|o| *o >= 0).unwrap_or(end),
                Start::Offset(offset) if (start..=end).contains(&offset) => offset,
                Start::Offset(offset) => {
                    let (topic, partition) = (topic.name.clone(), *partition);
                    return Err(ClientError::OffsetOutOfRange {
                        topic,
                        partition,
                        offset,
                        start,
                        end,
                    });
                }
            };
            positions.insert(*partition, Position { next, start, end });
        }
        Ok(positions)
    }

    /// The offset that `place` means, if the partitions are the segments of a text topic, whose offsets continue each other.
    fn offset_across_segments(
        &mut self,
        topic: &Topic,
        place: Start,
        starts: &BTreeMap<i32, i64>,
        ends: &BTreeMap<i32, i64>,
    ) -> Result<Option<i64>, ClientError> {
        let (Some(&first), Some(&end)) = (starts.values().next(), ends.values().last()) else {
            return Ok(None);
        };
        let offset = match place {
            Start::BeforeEnd(count) => end.saturating_sub(count),
            Start::Offset(offset) if (first..=end).contains(&offset) => offset,
            _ => return Ok(None),
        };
        // This spares other topics the request for their settings.
        let joints = || ends.values().zip(starts.values().skip(1));
        if starts.len() < 2 || end == 0 || joints().any(|(end, next_start)| end > next_start) {
            return Ok(None);
        }
        let mut closed = starts.values().zip(joints());
        let is_continued = closed.any(|(start, (end, next))| start < end && end == next);
        match self.topic_configs(&topic.name, false) {
            Ok(configs) => Ok(configs.contains_key(SEGMENT_RECORDS).then_some(offset)),
            // A guess could skip records.
            Err(error) if is_continued => Err(error),
            // Reading any other topic needs no right to its settings.
            Err(_) => Ok(None),
        }
    }
}

impl Consumer {
    /// Finds the topics and the offsets to start from.
    pub fn new(
        mut client: Client,
        names: &[String],
        options: ConsumerOptions,
    ) -> Result<Consumer, ClientError> {
        let mut topics = BTreeMap::new();
        for name in names {
            let wanted = options.partition.as_ref().map(std::slice::from_ref);
            topics.insert(name.clone(), Reading::find(&mut client, name, wanted, options)?);
        }
        if options.follow {
            // It outlasts a failover or a restart for as long as the user waits for a response.
            let pauses = client.target.answer_wait.as_millis() / u128::from(PAUSE_MS_MAX);
            client.attempts_max = ATTEMPTS_MAX.max(pauses.try_into().unwrap_or(u32::MAX));
        }
        Ok(Consumer {
            client,
            options,
            topics,
            round: 0,
            is_idle: false,
            failures: 0,
            backoff: BACKOFF,
        })
    }

    /// Where it stands in the partitions of each topic.
    pub fn positions(&self) -> impl Iterator<Item = &BTreeMap<i32, Position>> {
        self.topics.values().map(|reading| &reading.positions)
    }

    pub(super) fn topic_names(&self) -> Vec<String> {
        self.topics.keys().cloned().collect()
    }

    /// The offsets of the next records.
    pub(super) fn offsets(&self) -> Offsets {
        let next = |it: &Reading| map_of(it.positions.iter().map(|(index, at)| (*index, at.next)));
        let read = self.topics.iter().filter(|(_, reading)| !reading.positions.is_empty());
        map_of(read.map(|(name, reading)| (name.clone(), next(reading))))
    }

    /// From now on reads only these partitions, from the committed offsets where there are some.
    pub(super) fn assign(
        &mut self,
        assigned: &[(String, Vec<i32>)],
        committed: &Offsets,
    ) -> Result<(), ClientError> {
        for (name, reading) in &mut self.topics {
            let of_topic = assigned.iter().filter(|(topic, _)| topic == name);
            let wanted = Vec::from_iter(of_topic.flat_map(|(_, partitions)| partitions).copied());
            let found = Reading::find(&mut self.client, name, Some(&wanted), self.options)?;
            let before = std::mem::replace(reading, found);
            for (index, position) in &mut reading.positions {
                let offset = committed.get(name).and_then(|it| it.get(index)).copied();
                // "The end" is where it was before joining, which takes seconds.
                let own = before.positions.get(index).map(|it| it.next);
                let next = offset.filter(|offset| *offset >= 0).or(own).unwrap_or(position.next);
                position.next = next.max(position.start);
            }
        }
        Ok(())
    }

    /// Reads on to where the partitions end now.
    pub fn renew_ends(&mut self) -> Result<(), ClientError> {
        let offsets = self.offsets();
        let same = offsets.into_iter().map(|(name, it)| (name, it.into_keys().collect()));
        self.assign(&Vec::from_iter(same), &Offsets::new())
    }

    /// At most `count_max` records, in offset order within each partition. `None` when the end is reached and
    /// nobody asked to follow; an empty list when nothing has come for a while.
    pub fn next(&mut self, count_max: usize) -> Result<Option<Vec<Fetched>>, ClientError> {
        let mut leaders = Vec::from_iter(self.unfinished()?);
        let count = leaders.len();
        if count == 0 {
            // A member of a group may have no partitions.
            return Ok(self.options.follow.then(|| {
                thread::sleep(FETCH_WAIT);
                Vec::new()
            }));
        }
        leaders.rotate_left(self.round % count);
        let (mut records, mut failure) = (Vec::new(), None);
        for (leader, mut topics) in leaders {
            let room = count_max - records.len();
            if room == 0 {
                break;
            }
            rotate(&mut topics, self.round / count);
            // A leader that has nothing must not hold up the records of the others.
            let wait = match count == 1 || (self.is_idle && records.is_empty()) {
                true => FETCH_WAIT / count.try_into().unwrap_or(u32::MAX),
                false => Duration::ZERO,
            };
            let taken = self.fetch(leader, topics, room, wait).and_then(|found| {
                found.iter().try_for_each(|(name, partition)| match self.topics.get_mut(name) {
                    Some(it) => it.take(partition, self.options, count_max, &mut records),
                    None => Ok(()),
                })
            });
            failure = failure.or(taken.err());
        }
        (self.round, self.is_idle) = (self.round.wrapping_add(1), records.is_empty());
        match failure {
            Some(error) => self.recover(error)?,
            None => (self.failures, self.backoff) = (0, BACKOFF),
        }
        Ok(Some(records))
    }

    /// Pauses and looks the leaders up again, or gives up.
    fn recover(&mut self, error: ClientError) -> Result<(), ClientError> {
        self.failures += 1;
        if !error.retriable() || self.failures >= self.client.attempts_max {
            return Err(error);
        }
        thread::sleep(self.backoff.next_pause());
        for reading in self.topics.values_mut() {
            // If nobody can say, the next round will tell.
            let Ok(topic) = self.client.with_current_leaders(&reading.topic) else { break };
            reading.topic = topic;
        }
        Ok(())
    }

    /// What is left to fetch, by leader.
    fn unfinished(&self) -> Result<BTreeMap<i32, Vec<FetchTopic>>, ClientError> {
        let mut leaders: BTreeMap<i32, Vec<FetchTopic>> = BTreeMap::new();
        for Reading { topic, positions } in self.topics.values() {
            let unfinished =
                positions.iter().filter(|(_, at)| self.options.follow || at.next < at.end);
            let wanted = Vec::from_iter(unfinished.map(|(partition, _)| *partition));
            for (leader, partitions) in by_leader(topic, &wanted)? {
                let offsets = Vec::from_iter(partitions.iter().map(|it| (*it, positions[it].next)));
                let asked = requests::fetch_topic(&topic.name, &offsets, PARTITION_BYTES_MAX);
                leaders.entry(leader).or_default().push(asked);
            }
        }
        Ok(leaders)
    }

    /// Asks one leader, once.
    fn fetch(
        &mut self,
        leader: i32,
        topics: Vec<FetchTopic>,
        count_max: usize,
        wait: Duration,
    ) -> Result<Vec<(String, FetchPartitionResponse)>, ClientError> {
        let ConsumerOptions { follow, committed, .. } = self.options;
        let bytes = i32::try_from(count_max.saturating_mul(RECORD_BYTES_GUESS)).unwrap_or(i32::MAX);
        let request = FetchRequest {
            max_wait_ms: wait_ms(wait),
            // Without `follow` the records are there already, unless an open transaction holds them back.
            min_bytes: i32::from(follow || !committed),
            isolation_level: committed.into(),
            max_bytes: bytes.min(FETCH_BYTES_MAX),
            topics,
            ..FetchRequest::default()
        };
        let answer = self.client.ask_node(leader, &request, FETCH_VERSION_MAX, wait)?;
        ClientError::check(answer.error_code, None, || {
            format!("read {}", self.topic_names().join(", "))
        })?;
        let found = answer.responses.into_iter();
        Ok(found.flat_map(|it| std::iter::repeat(it.topic).zip(it.partitions)).collect())
    }
}

/// Puts another partition first in each turn: a server fills its response in the order of the request. No list is empty.
fn rotate(topics: &mut [FetchTopic], turn: usize) {
    let count = topics.len();
    topics.rotate_left(turn % count);
    for FetchTopic { partitions, .. } in topics {
        let first = (turn / count) % partitions.len();
        partitions.rotate_left(first);
    }
}

impl Reading {
    /// Looks up where to start and to end in the `wanted` partitions, or in all.
    fn find(
        client: &mut Client,
        name: &str,
        wanted: Option<&[i32]>,
        options: ConsumerOptions,
    ) -> Result<Reading, ClientError> {
        let topic = client.topic(name, false)?;
        let wanted = wanted.map_or_else(|| topic.indexes(), <[i32]>::to_vec);
        let mut positions = client.positions(&topic, &wanted, options.start)?;
        match options.until {
            None => {}
            // Not every partition has to reach it.
            Some(Start::Offset(offset)) => {
                positions.values_mut().for_each(|position| position.end = position.end.min(offset));
            }
            Some(place) => {
                let ends = client.positions(&topic, &wanted, place)?.into_values();
                positions
                    .values_mut()
                    .zip(ends)
                    .for_each(|(position, end)| position.end = end.next);
            }
        }
        Ok(Reading { topic, positions })
    }

    /// Takes records of one partition out of an answer, until there are `count_max`, and moves its position over them.
    fn take(
        &mut self,
        found: &FetchPartitionResponse,
        options: ConsumerOptions,
        count_max: usize,
        records: &mut Vec<Fetched>,
    ) -> Result<(), ClientError> {
        if records.len() == count_max {
            return Ok(());
        }
        let partition = found.partition_index;
        let Some(position) = self.positions.get_mut(&partition) else { return Ok(()) };
        if found.error_code == ErrorCode::OffsetOutOfRange {
            return Err(ClientError::OffsetOutOfRange {
                topic: self.topic.name.clone(),
                partition,
                offset: position.next,
                start: found.log_start_offset,
                end: found.high_watermark,
            });
        }
        ClientError::check(found.error_code, None, || {
            format!("read {}/{partition}", self.topic.name)
        })?;
        if options.committed {
            position.end = position.end.min(found.last_stable_offset);
        }
        let aborted = found.aborted_transactions.as_deref().unwrap_or_default();
        let opened = batches::open(&found.records, aborted, |offset, why| {
            let what = format!("partition {partition} of {}", self.topic.name);
            ClientError::Records(format!("could not read {what} at offset {offset}: {why}"))
        })?;
        // A batch is returned whole also when its middle was asked for, and may reach past the end
        // that was seen at the start.
        let (from, until) = (position.next, if options.follow { i64::MAX } else { position.end });
        let mut wanted = opened.records.into_iter().filter(|r| (from..until).contains(&r.offset));
        let topic: Arc<str> = self.topic.name.as_str().into();
        let taken = wanted.by_ref().take(count_max - records.len());
        records.extend(taken.map(|record| Fetched { topic: topic.clone(), partition, record }));
        let next = wanted.next().map(|record| record.offset).or(opened.next_offset);
        position.next = next.unwrap_or(from).min(until).max(from);
        Ok(())
    }
}

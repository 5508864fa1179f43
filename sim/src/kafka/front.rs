//! The Kafka front of one simulated process: performs the coordinator's effects, and brings batches and markers to the
//! partitions. Decides nothing. `None` is an answer that did not come.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_catalog::AdmittedAppend;
use thetis_compaction::Progress;
use thetis_kafka::coordinator::machine::{Effect, Event, Now, Record, ReplyTo, Written};
use thetis_kafka::partition::producers::Refusal;
use thetis_kafka::partition::{End, Partition, Placed, Refused, Tried};
use thetis_kafka::records::{Attributes, Batch, BatchBuilder, BatchHeader, Codec};
use thetis_kafka::transaction::{Coordinator, Loading, Markers, Request, Response, Settings};
use thetis_kafka::wire::ErrorCode;
use thetis_stream::{Append, AppendBackoff, Appending, Read, Stream};
use thetis_types::clock::Clock as _;
use thetis_types::sync::Mutex;
use thetis_types::{Entry, EntryFormat, Offset, Outcome, StreamId, schedule, thread};

use super::writer::Connection;
use crate::chance::{Tally, once_in};
use crate::disk::Line;
use crate::node::Node;
use crate::world::World;

/// Longer than all jumps of the clock together: no producer is forgotten.
pub(crate) const EXPIRATION: Duration = Duration::from_secs(1 << 32);

pub(super) struct Front {
    pub(super) world: Arc<World>,
    pub(super) line: Arc<Line>,
    pub(super) partitions: [Partition; 2],
    /// Held during a round of compaction.
    pub(super) compacted: Mutex<Progress>,
    log: Stream,
    coordinating: Mutex<Coordinating>,
}

#[derive(Default)]
struct Coordinating {
    /// Gone when its log has failed.
    machine: Option<Coordinator>,
    answers: BTreeMap<ReplyTo, Response>,
    markers: VecDeque<Markers>,
}

impl Front {
    /// Replays the coordinator's log, which is the third of the streams.
    pub(super) fn open(world: &Arc<World>, node: &Node, streams: &[StreamId]) -> Option<Front> {
        let stream = |index: usize| node.store.get(streams[index]).expect("nobody deletes it");
        let partition =
            |index| Partition::new(stream(index), node.store.meta().clone(), EXPIRATION);
        let front = Front {
            world: world.clone(),
            line: node.line.clone(),
            partitions: [0, 1].map(partition),
            compacted: Mutex::new(Progress::default()),
            log: stream(2),
            coordinating: Mutex::new(Coordinating::default()),
        };
        let mut loading = Loading::new(Settings { expiration: EXPIRATION, ..Settings::default() });
        for record in read_log(&front.log)? {
            loading.replay(&record).expect("the coordinator wrote it");
        }
        front.coordinating.lock().machine = Some(loading.start(front.now()));
        Some(front)
    }

    fn now(&self) -> Now {
        let time = &self.world.time;
        Now {
            wall_ms: time.wall_ms(),
            believed_ms: self.log.believed_ms(),
            monotonic: time.monotonic(),
        }
    }

    /// Asks the coordinator, which answers within a second.
    fn ask(&self, request: Request) -> Option<Response> {
        let reply_to = ReplyTo(schedule::draw());
        let mut event = Event::Request { reply_to, request };
        loop {
            self.apply(std::mem::replace(&mut event, Event::Tick))?;
            if let Some(answer) = self.coordinating.lock().answers.remove(&reply_to) {
                return Some(answer);
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn apply(&self, event: Event<Request>) -> Option<()> {
        let mut state = self.coordinating.lock();
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for effect in state.machine.as_mut()?.apply(self.now(), event) {
                match effect {
                    Effect::Reply { to, response } => drop(state.answers.insert(to, response)),
                    Effect::Do(markers) => state.markers.push_back(markers),
                    Effect::Persist { token, records } => {
                        let Some(written) = self.persist(&records) else {
                            state.machine = None;
                            return None;
                        };
                        events.push_back(Event::Persisted { token, written });
                    }
                }
            }
        }
        (!self.line.is_cut()).then_some(())
    }

    fn persist(&self, records: &[Record]) -> Option<Written> {
        let appended = self.log.append(&log_entry(records)).and_then(Appending::wait);
        match appended.map_or_else(|error| error.outcome(), |_| Outcome::Committed) {
            Outcome::Committed => Some(Written::Durable),
            Outcome::NotCommitted => Some(Written::Not),
            Outcome::MayHaveCommitted => None,
        }
    }

    /// Fires the coordinator's timers, and writes the markers that it wants.
    pub(super) fn end_transactions(&self) {
        self.apply(Event::Tick);
        let wanted = std::mem::take(&mut self.coordinating.lock().markers);
        for markers in wanted {
            let end = End {
                producer: markers.producer,
                coordinator_epoch: self.log.epoch().0.cast_signed() + 1,
                commits: markers.commits,
                is_epoch_bumped: false,
            };
            if markers.partitions.values().flatten().all(|index| self.mark(*index, end)) {
                self.ask(Request::Marked { id: markers.id });
            } else {
                self.coordinating.lock().markers.push_back(markers);
            }
        }
    }

    fn mark(&self, index: i32, end: End) -> bool {
        let partition = &self.partitions[index.unsigned_abs() as usize];
        match partition.try_end(end, &mut AppendBackoff::default(), self.now().wall_ms) {
            Ok(Some(appending)) => appending.wait().is_ok(),
            Err(Refused::Sequence(Refusal::InvalidProducerEpoch)) => true,
            Ok(None) | Err(_) => false,
        }
    }

    /// Where a batch is, or why the coordinator refused `check`, which it is asked for the first batch of a transaction.
    fn produce(
        &self,
        index: usize,
        batch: BatchBuilder,
        check: &Request,
    ) -> Option<Result<Offset, ErrorCode>> {
        let (header, append) = append_of(batch);
        let append = AdmittedAppend::exempt(self.partitions[index].stream(), &append);
        let mut verified = None;
        loop {
            let (backoff, now_ms) = (&mut AppendBackoff::default(), self.now().wall_ms);
            match self.partitions[index].try_append(&header, append, verified, backoff, now_ms) {
                Ok(Tried::Placed(Placed::New(appending))) => {
                    return Some(Ok(appending.wait().ok()?.range.start));
                }
                Ok(Tried::Placed(Placed::Duplicate { base_offset, .. })) => {
                    self.world.tally.count("kafka: batch repeated");
                    return Some(Ok(base_offset));
                }
                Ok(Tried::Placed(Placed::Unverified { ends })) => match self.ask(check.clone())? {
                    Response::Done(ErrorCode::None) => verified = Some(ends),
                    Response::Done(code) => return Some(Err(code)),
                    other => unreachable!("{other:?} answers {check:?}"),
                },
                Err(Refused::Sequence(Refusal::InvalidProducerEpoch)) => {
                    return Some(Err(ErrorCode::ProducerFenced));
                }
                Err(Refused::Sequence(refusal)) if !self.line.is_cut() => {
                    panic!("a batch that is in order was refused: {refusal}");
                }
                Ok(Tried::Later | Tried::InFlight(_)) | Err(_) => return None,
            }
        }
    }

    /// Whether no transaction is open.
    pub(super) fn is_stable(&self) -> bool {
        self.partitions.iter().all(|it| {
            let end = it.stream().committed_end();
            it.stable_end().ok() == Some(end) && it.stream().visible_end() == end
        })
    }
}

impl Connection for Front {
    const VALUE_BYTES: usize = 8;

    fn request(&self, request: Request) -> Option<Response> {
        heard(self, self.ask(request))
    }

    fn send_batch(
        &self,
        index: usize,
        batch: BatchBuilder,
        check: Request,
    ) -> Option<Result<Offset, ErrorCode>> {
        heard(self, self.produce(index, batch, &check))
    }

    fn send_offset(&self, _: String, _: i64, _: Request) -> Option<ErrorCode> {
        unreachable!("only histories of several nodes have groups")
    }

    fn tally(&self) -> &Tally {
        &self.world.tally
    }
}

/// The network loses some responses, and a dead process sends none.
fn heard<T>(front: &Front, response: Option<T>) -> Option<T> {
    response.filter(|_| !front.line.is_cut() && !once_in(10))
}

/// All records of a coordinator's log; `None` if a read fails.
pub(crate) fn read_log(log: &Stream) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    let mut at = Offset(0);
    while let Read::Entries(entries) = log.scan(at, 1 << 20).ok()? {
        for entry in entries {
            at = entry.range().end;
            for record in records_of(&batch_of(entry.payload)) {
                records.push(Record { key: record.key.unwrap_or_default(), value: record.value });
            }
        }
    }
    Some(records)
}

/// Records of a coordinator as one batch of its log.
pub(crate) fn log_entry(records: &[Record]) -> Append {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    for record in records {
        batch.push(0, Some(&record.key), record.value.as_deref(), &[]).expect("it is small");
    }
    append_of(batch).1
}

pub(crate) fn append_of(batch: BatchBuilder) -> (BatchHeader, Append) {
    let Batch { header, bytes: payload } = batch_of(batch.build().expect("it has records"));
    let (record_count, format) = (header.record_count.cast_unsigned(), EntryFormat::KafkaBatch);
    (header, Append::of(Entry { record_count, max_timestamp: 0, format, payload }))
}

pub(super) fn batch_of(bytes: Bytes) -> Batch {
    Batch { header: BatchHeader::read(&bytes).expect("only batches are written"), bytes }
}

pub(super) fn records_of(batch: &Batch) -> Vec<thetis_kafka::records::Record> {
    batch.records(1 << 20).and_then(Iterator::collect).expect("only whole batches are written")
}

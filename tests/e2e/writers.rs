//! Producers with an oracle outside the server: they know what was acknowledged, and hold the log against it.
//!
//! Each has its own partition and identity, and sends numbered batches with acks=all and up to five in
//! flight. After the server was down it does what an idempotent client does: it sends what was not answered again,
//! with the same sequence numbers. The log of its partition must then be exactly its batches in order, without a
//! gap, a double or a stranger, and each at the offset that its acknowledgement named.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thetis_e2e::seed::Dice;
use thetis_e2e::server::Server;
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Batch, Codec, Producer, Record};
use thetis_e2e::wire::codec::Reader;
use thetis_e2e::wire::requests::{FetchLimits, Fetched, LATEST, produce_body, read_produced};
use thetis_e2e::wire::{Connection, api, code};

/// Bytes of a small value and of a large one, at most. Batches of large ones are flushed in another way.
const SMALL: u64 = 1_000;
const LARGE: u64 = 50_000;

/// What a Kafka client keeps unanswered at most, and what the server must remember.
const IN_FLIGHT_MAX: usize = 5;

/// A batch that was sent: its content follows from these numbers.
#[derive(Clone, Copy, Debug)]
struct Sent {
    sequence: i32,
    count: i32,
    timestamp: i64,
    value_bytes_max: u64,
    seed: u64,
}

impl Sent {
    fn records(self) -> Vec<Record> {
        let mut dice = Dice::new(self.seed);
        let record = |number: i32| {
            let size = usize::try_from(dice.between(0, self.value_bytes_max)).expect("it is small");
            let fill = dice.next_u64().to_le_bytes();
            let value = fill.repeat(size.div_ceil(fill.len()))[..size].to_vec();
            let key = format!("{}", self.sequence + number);
            Record { timestamp: self.timestamp, key: Some(key.into_bytes()), value: Some(value) }
        };
        (0..self.count).map(record).collect()
    }
}

/// One producer: what it knows to be stored, and what it does not know.
pub(crate) struct Writer {
    topic: String,
    partition: i32,
    id: i64,
    epoch: i16,
    dice: Dice,
    value_bytes_max: u64,
    next_sequence: i32,
    /// Answered, with the offset the answer named; in order.
    acked: Vec<(Sent, i64)>,
    /// How many of these were found after the last kill.
    found: usize,
    /// Not answered; in order.
    unanswered: VecDeque<Sent>,
}

impl Writer {
    /// One writer for each partition of a new topic.
    pub(crate) fn for_each(
        server: &Server,
        topic: &str,
        count: i32,
        dice: &mut Dice,
    ) -> Vec<Writer> {
        Writer::for_each_with(server, topic, count, &[], dice)
    }

    /// The same, with configs of the topic.
    pub(crate) fn for_each_with(
        server: &Server,
        topic: &str,
        count: i32,
        configs: &[(&str, &str)],
        dice: &mut Dice,
    ) -> Vec<Writer> {
        let mut connection = server.connect();
        connection.create_topic(topic, count, configs);
        Writer::for_existing(&mut connection, topic, count, dice)
    }

    /// One writer for each partition of an empty topic.
    pub(crate) fn for_existing(
        connection: &mut Connection,
        topic: &str,
        count: i32,
        dice: &mut Dice,
    ) -> Vec<Writer> {
        let writer = |partition| {
            let (id, epoch) = connection.init_producer().expect("InitProducerId is answered");
            Writer {
                topic: topic.to_owned(),
                partition,
                id,
                epoch,
                dice: Dice::new(dice.next_u64()),
                value_bytes_max: SMALL,
                next_sequence: 0,
                acked: Vec::new(),
                found: 0,
                unanswered: VecDeque::new(),
            }
        };
        (0..count).map(writer).collect()
    }

    /// Sends large values from now on.
    pub(crate) fn in_bulk(self) -> Writer {
        Writer { value_bytes_max: LARGE, ..self }
    }

    /// Loads the server with all of them while `meanwhile` runs, which must end it.
    pub(crate) fn load_all(
        writers: &mut [Writer],
        server: &mut Server,
        meanwhile: impl FnOnce(&mut Server),
    ) {
        let address = server.bootstrap().to_owned();
        let is_powered = server.is_powered();
        std::thread::scope(|scope| {
            for writer in writers {
                let (address, is_powered) = (&address, &is_powered);
                scope.spawn(move || {
                    // On a busy machine the server may be gone before the first connection.
                    let Ok(mut connection) = Connection::open(address) else { return };
                    // It ends when the connection breaks, or nothing can be stored any more.
                    let Err(_broken) = writer.load(&mut connection, is_powered);
                });
            }
            meanwhile(server);
        });
    }

    /// As `load_all`, for a cluster: each writer sends to the node that leads its partition.
    pub(crate) fn load_cluster(
        writers: &mut [Writer],
        nodes: &mut [Server],
        meanwhile: impl FnOnce(&mut [Server]),
    ) {
        let leaders: Vec<(Connection, Arc<AtomicBool>)> =
            writers.iter().map(|writer| writer.connect_to_leader(nodes)).collect();
        std::thread::scope(|scope| {
            for (writer, (mut connection, is_powered)) in writers.iter_mut().zip(leaders) {
                scope.spawn(move || {
                    let Err(_broken) = writer.load(&mut connection, &is_powered);
                });
            }
            meanwhile(nodes);
        });
    }

    /// As `resolve_and_check`, for a cluster in which leaders may still change. With `is_full`, the whole log is checked.
    pub(crate) fn resolve_and_check_cluster(&mut self, nodes: &[Server], is_full: bool) {
        let what = format!(
            "partition {} accepts the batches that follow its last acknowledged one",
            self.partition
        );
        eventually(&what, || {
            let (mut connection, _) = self.connect_to_leader(nodes);
            self.resolve(&mut connection).ok()
        });
        let first = if is_full { 0 } else { self.found };
        self.check_with(first, |offset| self.fetch_from_leader(nodes, offset).2);
        self.found = self.acked.len();
    }

    fn connect_to_leader(&self, nodes: &[Server]) -> (Connection, Arc<AtomicBool>) {
        let (node, connection, _) = self.fetch_from_leader(nodes, self.acknowledged());
        (connection, node.is_powered())
    }

    /// Asks every node until one serves the partition.
    fn fetch_from_leader<'a>(
        &self,
        nodes: &'a [Server],
        offset: i64,
    ) -> (&'a Server, Connection, Fetched) {
        let ask = |node: &'a Server| {
            let mut connection = Connection::open(node.bootstrap()).ok()?;
            let wanted = [(self.partition, offset)];
            let fetched = connection.fetch(&self.topic, &wanted, FetchLimits::NOW).ok()?.remove(0);
            assert_ne!(
                fetched.code,
                code::OFFSET_OUT_OF_RANGE,
                "partition {} has lost acknowledged records before offset {offset}",
                self.partition
            );
            (fetched.code == code::NONE).then_some((node, connection, fetched))
        };
        eventually("a node serves the partition", || nodes.iter().find_map(ask))
    }

    /// After a restart: every batch gets an answer, and the log holds what was answered since the last time.
    pub(crate) fn resolve_and_check(&mut self, server: &Server) {
        let mut connection = server.connect();
        // It also waits for the leader, which pipelined requests cannot.
        let found = connection.list_offset(&self.topic, self.partition, LATEST).offset;
        let acknowledged = self.acknowledged();
        let unanswered = self.unanswered.clone();
        if let Err(error) = self.resolve(&mut connection) {
            panic!(
                "partition {}: {error}; the log ended at {found}, acknowledged were {acknowledged}, not answered \
                 {unanswered:?}",
                self.partition
            );
        }
        self.check(&mut connection, self.found);
        self.found = self.acked.len();
    }

    /// The log holds everything that was ever acknowledged.
    pub(crate) fn check_all(&self, server: &Server) {
        self.check(&mut server.connect(), 0);
    }

    /// How many records were acknowledged.
    pub(crate) fn acknowledged(&self) -> i64 {
        self.end_offset(self.acked.len())
    }

    /// Sends until the connection breaks, and gives the reason.
    fn load(
        &mut self,
        connection: &mut Connection,
        is_powered: &AtomicBool,
    ) -> io::Result<Infallible> {
        loop {
            while self.unanswered.len() < IN_FLIGHT_MAX {
                let sent = Sent {
                    sequence: self.next_sequence,
                    count: i32::try_from(self.dice.between(1, 20)).expect("it is small"),
                    timestamp: batch::now_ms(),
                    value_bytes_max: self.value_bytes_max,
                    seed: self.dice.next_u64(),
                };
                self.next_sequence += sent.count;
                self.unanswered.push_back(sent);
                self.send(connection, sent)?;
            }
            let answer = connection.receive()?;
            if !is_powered.load(Ordering::SeqCst) {
                return Err(io::Error::other("without power there is no answer"));
            }
            self.take(answer)?;
        }
    }

    /// After a restart: sends the unanswered again, as the same attempts.
    fn resolve(&mut self, connection: &mut Connection) -> io::Result<()> {
        for sent in self.unanswered.clone() {
            self.send(connection, sent)?;
        }
        while !self.unanswered.is_empty() {
            self.take(connection.receive()?)?;
        }
        Ok(())
    }

    fn send(&self, connection: &mut Connection, sent: Sent) -> io::Result<()> {
        let producer = Producer { id: self.id, epoch: self.epoch, sequence: sent.sequence };
        let bytes = batch::encode(&sent.records(), Codec::None, producer);
        let body = produce_body(&self.topic, self.partition, -1, &bytes);
        connection.send(api::PRODUCE, 7, &body).map(|_| ())
    }

    /// Takes the answer to the oldest batch under way.
    fn take(&mut self, (_, answer): (i32, Reader)) -> io::Result<()> {
        let produced = read_produced(answer);
        if produced.code != code::NONE {
            return Err(io::Error::other(format!("refused with code {}", produced.code)));
        }
        let sent = self.unanswered.pop_front().expect("an answer belongs to a request");
        self.acked.push((sent, produced.base_offset));
        Ok(())
    }

    /// Compares the log with what was sent, from the batch numbered `first` to the end.
    fn check(&self, connection: &mut Connection, first: usize) {
        self.check_with(first, |offset| connection.fetch_now(&self.topic, self.partition, offset));
    }

    fn check_with(&self, first: usize, mut fetch: impl FnMut(i64) -> Fetched) {
        assert!(self.unanswered.is_empty(), "everything was resolved");
        let mut next_offset = self.end_offset(first);
        let mut expected = self.acked[first..].iter();
        loop {
            let fetched = fetch(next_offset);
            assert_eq!(fetched.code, code::NONE);
            if next_offset == fetched.high_watermark {
                break;
            }
            assert!(!fetched.batches.is_empty(), "{next_offset} < {}", fetched.high_watermark);
            for stored in &fetched.batches {
                let (sent, acked_offset) = expected.next().unwrap_or_else(|| {
                    panic!("partition {} ends with a batch that was not sent", self.partition)
                });
                assert_eq!(stored.base_offset, next_offset, "offsets are dense: {sent:?}");
                self.compare(stored, *sent, *acked_offset);
                next_offset = stored.end_offset();
            }
        }
        assert_eq!(expected.len(), 0, "acknowledged batches lost from {}", self.partition);
    }

    /// Where the log ends after so many batches.
    fn end_offset(&self, count: usize) -> i64 {
        let last = count.checked_sub(1).map(|last| self.acked[last]);
        last.map_or(0, |(sent, offset)| offset + i64::from(sent.count))
    }

    fn compare(&self, stored: &Batch, sent: Sent, acked_offset: i64) {
        let context = format!("partition {}, {sent:?}", self.partition);
        assert_eq!(stored.base_offset, acked_offset, "it lies where it was acked: {context}");
        assert_eq!(stored.producer.id, self.id, "{context}");
        assert_eq!(stored.producer.sequence, sent.sequence, "no gap, no double: {context}");
        let records: Vec<Record> = stored.records().into_iter().map(|(_, one)| one).collect();
        assert!(records == sent.records(), "other records than were sent: {context}");
    }
}

//! A transactional producer. It outlives the server's processes and repeats each request until it has an answer, so it
//! learns of every transaction whether it was committed.

use std::collections::{BTreeSet, VecDeque};

use thetis_kafka::records::{Attributes, BatchBuilder, Codec};
use thetis_kafka::transaction::{Partitions, Producer, Request, Response};
use thetis_kafka::wire::ErrorCode;
use thetis_types::{Offset, schedule};

use super::front::Front;
use super::ledger::{Ledger, Update};
use super::{COMPACTED, PLAIN};
use crate::chance::{below, once_in, one_of};

const TOPIC: &str = "simulated";
const KEYS: u64 = 6;

#[derive(Clone, Debug)]
enum Step {
    Add(usize),
    Write(usize, Vec<Update>),
    End {
        commits: bool,
    },
    /// The producer crashes, and another takes its transactional id.
    Crash,
}

pub(super) struct Writer {
    id: i64,
    /// It speaks the newer protocol (KIP-890).
    renews: bool,
    producer: Option<Producer>,
    sequences: [i32; 2],
    steps: VecDeque<Step>,
    /// What the open transaction has written, and into which partition.
    written: Vec<(usize, Offset, Update)>,
}

impl Writer {
    pub(super) fn new(id: i64) -> Writer {
        Writer {
            id,
            renews: once_in(2),
            producer: None,
            sequences: [0; 2],
            steps: VecDeque::new(),
            written: Vec::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.steps.is_empty()
    }

    /// Chooses the next transaction, if the last one is over.
    pub(super) fn plan(&mut self) {
        if !self.is_idle() {
            return;
        }
        for _ in 0..=below(3) {
            let index = one_of(&[PLAIN, COMPACTED]);
            let update = |_| Update { key: below(KEYS), value: (!once_in(5)).then(schedule::draw) };
            self.steps.extend((!self.renews).then_some(Step::Add(index)));
            self.steps.push_back(Step::Write(index, (0..=below(3)).map(update).collect()));
        }
        self.steps.push_back(if once_in(12) {
            Step::Crash
        } else {
            Step::End { commits: !once_in(3) }
        });
    }

    /// Sends one request.
    pub(super) fn step(&mut self, front: &Front, ledger: &Ledger) {
        let Some(step) = self.steps.front().cloned() else { return };
        let Some(producer) = self.producer else { return self.begin(front) };
        let answer = self.send(front, producer, &step);
        schedule::note(format_args!("{producer:?} {step:?}: {answer:?}"));
        match answer {
            None | Some(ErrorCode::ConcurrentTransactions | ErrorCode::CoordinatorNotAvailable) => {
            }
            Some(ErrorCode::None) => {
                self.steps.pop_front();
                if let Step::End { commits } = step {
                    ledger.commit(self.written.drain(..).filter(|_| commits));
                    front.world.tally.count(if commits {
                        "kafka: committed"
                    } else {
                        "kafka: aborted"
                    });
                }
            }
            Some(ErrorCode::ProducerFenced) => {
                front.world.tally.count("kafka: producer replaced");
                *self = Writer::new(self.id);
            }
            Some(code) => panic!("{step:?} of {producer:?} was answered with {code}"),
        }
    }

    fn begin(&mut self, front: &Front) {
        let timeout_ms = one_of(&[100, 3_000, 3_000]);
        let request =
            Request::Begin { id: self.id.to_string(), timeout_ms, known: None, unused: self.id };
        if let Some(Response::Producer(Ok(producer))) = heard(front, front.ask(request)) {
            self.producer = Some(producer);
        }
    }

    fn send(&mut self, front: &Front, producer: Producer, step: &Step) -> Option<ErrorCode> {
        let request = match step {
            Step::Crash => return Some(ErrorCode::ProducerFenced),
            Step::Write(index, updates) => return self.write(front, producer, *index, updates),
            Step::Add(index) => self.about(producer, *index, true),
            Step::End { commits } => {
                let (id, unused) = (self.id.to_string(), self.renews.then_some(self.id));
                Request::End { id, producer, commits: *commits, unused }
            }
        };
        match heard(front, front.ask(request))? {
            Response::Producer(Ok(next)) => {
                (self.producer, self.sequences) = (Some(next), [0; 2]);
                Some(ErrorCode::None)
            }
            Response::Done(code) | Response::Producer(Err(code)) => Some(code),
            Response::Transactions(_) => unreachable!("nobody asked for them"),
        }
    }

    fn write(
        &mut self,
        front: &Front,
        producer: Producer,
        index: usize,
        updates: &[Update],
    ) -> Option<ErrorCode> {
        let batch = BatchBuilder::new(Attributes::new(Codec::None).transactional());
        let mut batch = batch.producer(producer.id, producer.epoch, self.sequences[index]);
        for Update { key, value } in updates {
            let value = value.map(|value| value.to_be_bytes().to_vec());
            batch.push(0, Some(&key.to_be_bytes()), value.as_deref(), &[]).expect("it is small");
        }
        let check = self.about(producer, index, self.renews);
        let base = match heard(front, front.produce(index, batch, &check))? {
            Ok(base) => base,
            Err(code) => return Some(code),
        };
        for (offset, update) in (base.0..).zip(updates) {
            self.written.push((index, Offset(offset), *update));
            self.sequences[index] += 1;
        }
        Some(ErrorCode::None)
    }

    /// The request that adds a partition to the transaction, or asks whether it is in it.
    fn about(&self, producer: Producer, index: usize, adds: bool) -> Request {
        let (id, topic) = (self.id.to_string(), TOPIC.to_owned());
        let partition = i32::try_from(index).expect("there are two");
        if !adds {
            return Request::Verify { id, producer, topic, partition };
        }
        Request::Add {
            id,
            producer,
            partitions: Partitions::from([(topic, BTreeSet::from([partition]))]),
        }
    }
}

/// The network loses some answers, and a dead process sends none.
fn heard<T>(front: &Front, answer: Option<T>) -> Option<T> {
    answer.filter(|_| !front.line.is_cut() && !once_in(10))
}

//! Transactions from begin to end, over a log that takes everything at once unless told otherwise.

use std::collections::BTreeMap;
use std::time::Duration;

use super::*;

const ID: &str = "billing";

struct Scene {
    coordinator: Coordinator,
    now: Now,
    log: Vec<Record>,
    /// What the log says to a batch.
    written: Written,
    /// Ends of transactions that were not brought to their partitions yet.
    markers: Vec<Markers>,
    responses: BTreeMap<ReplyTo, Response>,
    asked: u64,
}

impl Scene {
    fn new() -> Scene {
        let wall_ms = 1_700_000_000_000;
        let now = Now { wall_ms, believed_ms: wall_ms, monotonic: Duration::from_secs(9) };
        Scene {
            coordinator: Loading::new(Settings::default()).start(now),
            now,
            log: Vec::new(),
            written: Written::Durable,
            markers: Vec::new(),
            responses: BTreeMap::new(),
            asked: 0,
        }
    }

    fn apply(&mut self, event: Event<Request>) {
        for effect in self.coordinator.apply(self.now, event) {
            match effect {
                Effect::Reply { to, response } => {
                    assert!(self.responses.insert(to, response).is_none(), "answered twice");
                }
                Effect::Do(markers) => self.markers.push(markers),
                Effect::Persist { token, records } => {
                    if self.written == Written::Durable {
                        self.log.extend(records);
                    }
                    let written = self.written;
                    self.apply(Event::Persisted { token, written });
                }
            }
        }
    }

    fn ask_later(&mut self, request: Request) -> ReplyTo {
        let reply_to = ReplyTo(self.asked);
        self.asked += 1;
        self.apply(Event::Request { reply_to, request });
        reply_to
    }

    fn ask(&mut self, request: Request) -> Response {
        let asked = self.ask_later(request);
        self.responses.remove(&asked).expect("answered at once")
    }

    fn begin(&mut self, known: Option<Producer>) -> Result<Producer, ErrorCode> {
        match self.ask(begin(known)) {
            Response::Producer(producer) => producer,
            other => panic!("{other:?}"),
        }
    }

    fn done(&mut self, request: Request) -> ErrorCode {
        match self.ask(request) {
            Response::Done(code) => code,
            other => panic!("{other:?}"),
        }
    }

    /// All partitions get their markers.
    fn mark(&mut self) -> Markers {
        let markers = self.markers.remove(0);
        assert_eq!(self.done(Request::Marked { id: markers.id.clone() }), ErrorCode::None);
        markers
    }

    fn pass(&mut self, time: Duration) {
        self.now.monotonic += time;
        self.now.wall_ms += i64::try_from(time.as_millis()).unwrap();
        self.now.believed_ms = self.now.wall_ms;
        self.apply(Event::Tick);
    }

    fn restart(&mut self) {
        let mut loading = Loading::new(Settings::default());
        self.log.iter().for_each(|record| loading.replay(record).unwrap());
        self.coordinator = loading.start(self.now);
        self.markers.clear();
        self.apply(Event::Tick);
    }

    /// A producer in its last epoch, with an open transaction.
    fn begin_last(&mut self) -> Producer {
        let last = Producer { epoch: EPOCH_MAX, ..self.begin(None).unwrap() };
        self.coordinator.slots.get_mut(ID).unwrap().durable.as_mut().unwrap().producer = last;
        assert_eq!(self.done(add(last, 1)), ErrorCode::None);
        last
    }

    fn state(&self) -> Option<State> {
        self.coordinator.slots.get(ID).and_then(|slot| Some(slot.durable.as_ref()?.state))
    }
}

fn begin(known: Option<Producer>) -> Request {
    Request::Begin { id: ID.into(), timeout_ms: 60_000, known, unused: 7_000 }
}

fn add(producer: Producer, partition: i32) -> Request {
    let partitions = Partitions::from([("orders".to_owned(), BTreeSet::from([partition]))]);
    Request::Add { id: ID.into(), producer, partitions }
}

fn end(producer: Producer, commits: bool) -> Request {
    Request::End { id: ID.into(), producer, commits, unused: None }
}

fn end_and_renew(producer: Producer, commits: bool) -> Request {
    Request::End { id: ID.into(), producer, commits, unused: Some(8_000) }
}

#[test]
fn each_end_gives_the_next_epoch() {
    let mut scene = Scene::new();
    let first = scene.begin(None).unwrap();
    let next = |producer: Producer| Response::Producer(Ok(producer));
    assert_eq!(scene.done(add(first, 1)), ErrorCode::None);
    let second = Producer { epoch: 1, ..first };
    assert_eq!(scene.ask(end_and_renew(first, true)), next(second));
    assert_eq!(scene.mark().producer, second);
    // The response was lost.
    assert_eq!(scene.ask(end_and_renew(first, true)), next(second));
    assert_eq!(scene.done(add(first, 1)), ErrorCode::ProducerFenced);
    let refused = Response::Producer(Err(ErrorCode::InvalidTxnState));
    assert_eq!(scene.ask(end_and_renew(first, false)), refused);
    assert_eq!(scene.ask(end_and_renew(second, true)), refused);
    // Nothing came into the transaction.
    assert_eq!(scene.ask(end_and_renew(second, false)), next(Producer { epoch: 2, ..first }));
    scene.mark();
}

#[test]
fn a_producer_without_epochs_left_gets_another_id() {
    let mut scene = Scene::new();
    let last = scene.begin_last();
    let asked = scene.ask_later(end_and_renew(last, true));
    assert_eq!(scene.responses.get(&asked), None);
    assert_eq!(scene.mark().producer, Producer { epoch: i16::MAX, ..last });
    let renewed = Producer { id: 8_000, epoch: 0 };
    assert_eq!(scene.responses[&asked], Response::Producer(Ok(renewed)));
    assert_eq!(scene.done(add(renewed, 1)), ErrorCode::None);
}

/// The repeat got INVALID_PRODUCER_ID_MAPPING, although the transaction had ended as asked.
#[test]
fn the_end_that_used_up_the_last_epoch_can_be_repeated() {
    let renewed = Producer { id: 8_000, epoch: 0 };
    for commits in [true, false] {
        for restarts_before_markers in [true, false] {
            let mut scene = Scene::new();
            let last = scene.begin_last();
            scene.ask_later(end_and_renew(last, commits));
            if restarts_before_markers {
                scene.restart();
            }
            assert_eq!(scene.mark().commits, commits);
            for _ in 0..2 {
                assert_eq!(
                    scene.ask(end_and_renew(last, commits)),
                    Response::Producer(Ok(renewed))
                );
                let other_end = scene.ask(end_and_renew(last, !commits));
                assert_eq!(other_end, Response::Producer(Err(ErrorCode::InvalidTxnState)));
                scene.restart();
            }
            // Once the new id is in use, the old one ends nothing.
            scene.done(add(renewed, 1));
            scene.done(end(renewed, commits));
            scene.mark();
            let refused = Response::Producer(Err(ErrorCode::InvalidProducerIdMapping));
            assert_eq!(scene.ask(end_and_renew(last, commits)), refused);
        }
    }
}

/// The repeat got PRODUCER_FENCED after a change of the id, and from every later coordinator.
#[test]
fn the_request_for_the_epoch_after_the_last_can_be_repeated() {
    let renewed = Producer { id: 7_001, epoch: 0 };
    let next = |known, unused| Request::Begin { id: ID.into(), timeout_ms: 1, known, unused };
    let mut scene = Scene::new();
    let last = scene.begin_last();
    let asked = scene.ask_later(next(Some(last), renewed.id));
    assert!(!scene.mark().commits);
    assert_eq!(scene.responses[&asked], Response::Producer(Ok(renewed)));
    for _ in 0..2 {
        assert_eq!(scene.ask(next(Some(last), 7_002)), Response::Producer(Ok(renewed)));
        scene.restart();
    }
    scene.begin(None).unwrap();
    assert_eq!(scene.begin(Some(last)), Err(ErrorCode::ProducerFenced));
}

fn verify(producer: Producer, partition: i32) -> Request {
    Request::Verify { id: ID.into(), producer, topic: "orders".into(), partition }
}

#[test]
fn the_next_transaction_waits_until_all_partitions_know_of_the_last() {
    let mut scene = Scene::new();
    let producer = scene.begin(None).unwrap();
    assert_eq!(producer, Producer { id: 7_000, epoch: 0 });
    assert_eq!(scene.done(verify(producer, 1)), ErrorCode::InvalidTxnState);
    assert_eq!(scene.done(add(producer, 1)), ErrorCode::None);
    assert_eq!(scene.done(verify(producer, 1)), ErrorCode::None);
    assert_eq!(scene.done(verify(producer, 2)), ErrorCode::InvalidTxnState);
    assert_eq!(scene.done(end(producer, true)), ErrorCode::None);
    let next = scene.ask_later(add(producer, 2));
    assert_eq!(scene.responses.get(&next), None);
    let Markers { commits, partitions, .. } = scene.mark();
    assert!(commits);
    assert_eq!(partitions["orders"], BTreeSet::from([1]));
    assert_eq!(scene.responses[&next], Response::Done(ErrorCode::None));
    assert_eq!(scene.done(end(producer, false)), ErrorCode::None);
    let Markers { commits, partitions, .. } = scene.mark();
    assert!(!commits);
    assert_eq!(partitions["orders"], BTreeSet::from([2]));
    // The responses were lost.
    assert_eq!(scene.done(end(producer, false)), ErrorCode::None);
    assert_eq!(scene.done(end(producer, true)), ErrorCode::InvalidTxnState);
}

#[test]
fn a_new_producer_shuts_out_the_one_before_and_aborts_its_transaction() {
    let mut scene = Scene::new();
    let old = scene.begin(None).unwrap();
    scene.done(add(old, 1));
    let asked = scene.ask_later(begin(None));
    let Markers { producer, commits, .. } = scene.mark();
    assert_eq!((producer.epoch, commits), (1, false));
    let new = Producer { epoch: 2, ..old };
    assert_eq!(scene.responses[&asked], Response::Producer(Ok(new)));
    for refused in [add(old, 1), end(old, true), verify(old, 1)] {
        assert_eq!(scene.done(refused), ErrorCode::ProducerFenced);
    }
    assert_eq!(scene.begin(Some(old)), Err(ErrorCode::ProducerFenced));
    assert_eq!(scene.done(add(Producer { id: 1, ..new }, 1)), ErrorCode::InvalidProducerIdMapping);
}

#[test]
fn a_producer_that_lost_the_answer_gets_the_same_epoch_again() {
    let mut scene = Scene::new();
    let first = scene.begin(None).unwrap();
    let second = scene.begin(Some(first)).unwrap();
    assert_eq!(second.epoch, 1);
    assert_eq!(scene.begin(Some(first)), Ok(second));
    scene.restart();
    assert_eq!(scene.begin(Some(first)), Ok(second));
    assert_eq!(scene.begin(Some(second)).unwrap().epoch, 2);
}

/// It was fenced, which is fatal, although no other producer had its id.
#[test]
fn a_producer_that_lost_the_response_to_its_end_can_initialize_itself_again() {
    for commits in [true, false] {
        let mut scene = Scene::new();
        let first = scene.begin(None).unwrap();
        scene.done(add(first, 1));
        scene.ask(end_and_renew(first, commits));
        scene.mark();
        scene.restart();
        assert_eq!(scene.begin(Some(first)), Ok(Producer { epoch: 1, ..first }));
        scene.begin(None).unwrap();
        assert_eq!(scene.begin(Some(first)), Err(ErrorCode::ProducerFenced));
    }
}

#[test]
fn a_late_request_for_the_next_epoch_aborts_no_transaction() {
    let mut scene = Scene::new();
    let first = scene.begin(None).unwrap();
    let second = scene.begin(Some(first)).unwrap();
    scene.done(add(second, 1));
    assert_eq!(scene.begin(Some(first)), Err(ErrorCode::ProducerFenced));
    assert_eq!(scene.done(end(second, true)), ErrorCode::None);
    scene.mark();
    assert_eq!(scene.begin(Some(first)), Ok(second));
}

#[test]
fn epochs_that_run_out_are_followed_by_another_id() {
    let mut scene = Scene::new();
    let mut producer = scene.begin(None).unwrap();
    while producer.epoch < EPOCH_MAX {
        producer = scene.begin(Some(producer)).unwrap();
    }
    let request = Request::Begin { id: ID.into(), timeout_ms: 1, known: None, unused: 7_001 };
    assert_eq!(scene.ask(request), Response::Producer(Ok(Producer { id: 7_001, epoch: 0 })));
}

#[test]
fn a_transaction_that_takes_too_long_is_aborted() {
    let mut scene = Scene::new();
    let producer = scene.begin(None).unwrap();
    scene.done(add(producer, 1));
    scene.pass(Duration::from_secs(59));
    // It does not begin anew with more partitions, nor with another coordinator.
    scene.done(add(producer, 2));
    scene.restart();
    assert_eq!(scene.state(), Some(State::Ongoing));
    scene.pass(Duration::from_secs(1));
    assert_eq!(scene.state(), Some(State::PrepareAbort));
    assert_eq!(scene.mark().partitions["orders"], BTreeSet::from([1, 2]));
    assert_eq!(scene.done(end(producer, true)), ErrorCode::ProducerFenced);
}

/// It was fenced, which is fatal. And after an abort of its own it kept its old timeout.
#[test]
fn a_producer_goes_on_after_its_transaction_was_aborted_for_it() {
    for times_out in [true, false] {
        let mut scene = Scene::new();
        let old = scene.begin(None).unwrap();
        scene.done(add(old, 1));
        if times_out {
            scene.pass(Duration::from_secs(60));
            scene.restart();
        }
        let again =
            Request::Begin { id: ID.into(), timeout_ms: 90_000, known: Some(old), unused: 1 };
        let asked = scene.ask_later(again);
        assert!(!scene.mark().commits);
        let new = Producer { epoch: 1, ..old };
        assert_eq!(scene.responses[&asked], Response::Producer(Ok(new)));
        assert_eq!(scene.state(), Some(State::Empty));
        scene.done(add(new, 1));
        scene.pass(Duration::from_secs(89));
        assert_eq!(scene.done(end(new, true)), ErrorCode::None);
        scene.mark();
        // Not once another producer has the id.
        scene.begin(None).unwrap();
        assert_eq!(scene.begin(Some(old)), Err(ErrorCode::ProducerFenced));
    }
}

#[test]
fn what_was_decided_is_carried_out_after_a_crash() {
    let mut scene = Scene::new();
    let producer = scene.begin(None).unwrap();
    scene.done(add(producer, 1));
    scene.done(end(producer, true));
    scene.restart();
    assert!(scene.mark().commits);
    scene.restart();
    assert_eq!((scene.state(), scene.markers.len()), (Some(State::CompleteCommit), 0));
}

#[test]
fn a_record_that_the_log_refuses_changes_nothing() {
    let mut scene = Scene::new();
    scene.written = Written::Not;
    assert_eq!(scene.begin(None), Err(ErrorCode::CoordinatorNotAvailable));
    assert!(scene.coordinator.slots.is_empty());
    scene.written = Written::Durable;
    let producer = scene.begin(None).unwrap();
    scene.done(add(producer, 1));
    scene.written = Written::Not;
    assert_eq!(scene.done(end(producer, true)), ErrorCode::CoordinatorNotAvailable);
    assert_eq!((scene.state(), scene.markers.len()), (Some(State::Ongoing), 0));
    scene.written = Written::Durable;
    scene.done(end(producer, true));
    scene.written = Written::Not;
    scene.mark();
    assert_eq!(scene.state(), Some(State::PrepareCommit));
    scene.written = Written::Durable;
    scene.pass(RETRY_DELAY);
    assert_eq!(scene.state(), Some(State::CompleteCommit));
}

#[test]
fn an_abort_that_the_log_refuses_is_tried_again_only_after_a_pause() {
    let mut scene = Scene::new();
    let producer = scene.begin(None).unwrap();
    scene.done(add(producer, 1));
    scene.written = Written::Not;
    assert_eq!(scene.begin(None), Err(ErrorCode::CoordinatorNotAvailable));
    scene.pass(Duration::from_secs(61));
    assert_eq!(scene.coordinator.next_deadline(), scene.now.monotonic + RETRY_DELAY);
    scene.written = Written::Durable;
    scene.pass(RETRY_DELAY);
    assert!(!scene.mark().commits);
}

#[test]
fn who_waits_too_long_is_told_to_try_again() {
    let mut scene = Scene::new();
    let producer = scene.begin(None).unwrap();
    scene.done(add(producer, 1));
    scene.done(end(producer, true));
    let next = scene.ask_later(add(producer, 1));
    scene.pass(WAIT_MAX);
    assert_eq!(scene.responses[&next], Response::Done(ErrorCode::ConcurrentTransactions));
}

#[test]
fn a_transaction_whose_partitions_were_refused_can_be_aborted() {
    let mut scene = Scene::new();
    let producer = scene.begin(None).unwrap();
    for is_refused in [false, true, false] {
        assert_eq!(scene.done(add(producer, 1)), ErrorCode::None);
        assert_eq!(scene.done(end(producer, true)), ErrorCode::None);
        if is_refused {
            let asked = scene.ask_later(add(producer, 2));
            scene.pass(WAIT_MAX);
            assert_eq!(scene.responses[&asked], Response::Done(ErrorCode::ConcurrentTransactions));
        }
        assert!(scene.mark().commits);
        // Otherwise the abort means the transaction that is committed.
        let expected = if is_refused { ErrorCode::None } else { ErrorCode::InvalidTxnState };
        assert_eq!(scene.done(end(producer, false)), expected);
    }
}

#[test]
fn unused_ids_are_forgotten_and_a_snapshot_is_all_there_is() {
    let mut scene = Scene::new();
    let producer = scene.begin(None).unwrap();
    scene.done(add(producer, 1));
    let snapshot = scene.coordinator.snapshot();
    scene.log.clone_from(&snapshot);
    scene.restart();
    assert_eq!(scene.coordinator.snapshot(), snapshot);
    scene.done(end(producer, true));
    scene.mark();
    scene.pass(Settings::default().expiration);
    assert_eq!(scene.state(), None);
    assert!(scene.log.last().unwrap().value.is_none());
    assert_eq!(scene.coordinator.next_deadline(), Duration::MAX);
}

/// The bytes that Apache Kafka writes for the same.
#[test]
fn records_are_those_of_apache_kafka() {
    let transaction = Transaction {
        producer: Producer { id: 1, epoch: 2 },
        predecessor: None,
        timeout_ms: 60_000,
        state: State::Ongoing,
        partitions: Partitions::from([("t".to_owned(), BTreeSet::from([3]))]),
        updated_ms: 5,
        started_ms: 4,
    };
    let value = encode_value(&transaction);
    let expected = [
        &[0, 0][..],
        &[0, 0, 0, 0, 0, 0, 0, 1, 0, 2, 0, 0, 0xea, 0x60, 1],
        &[0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 0, 0, 3],
        &[0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 4],
    ];
    assert_eq!(value, expected.concat());
    assert_eq!(decode_value(&value).unwrap(), transaction);
    assert_eq!(encode_key("t"), [0, 0, 0, 1, b't'][..]);
    assert_eq!(decode_key(&encode_key("t")).unwrap(), "t");
    for cut in 0..value.len() {
        assert!(decode_value(&value.slice(..cut)).is_err());
    }
    // What Thetis adds follows them.
    let renewed = Transaction { predecessor: Some(Producer { id: 1, epoch: 1 }), ..transaction };
    let longer = encode_value(&renewed);
    assert_eq!(longer, [&value[..], &[0, 0, 0, 0, 0, 0, 0, 1, 0, 1]].concat());
    assert_eq!(decode_value(&longer).unwrap(), renewed);
}

//! The transaction coordinator: who holds which transactional id, and what is in its transaction. A pure state machine;
//! `coordinators` performs its effects.
//!
//! ```text
//!            AddPartitions             End                    all markers written
//!   Empty ----------------> Ongoing -------> PrepareCommit ----------------------> CompleteCommit
//!                              ^             PrepareAbort                          CompleteAbort
//!                              |                                                        |
//!                              +-------------------- AddPartitions ---------------------+
//! ```
//!
//! A transaction ends in two steps. The decision is durable before its producer is told and before any marker is
//! written, so a coordinator that was lost is followed by one that decides the same. Then every partition gets its marker,
//! and the id is free for the next transaction. A request for the id waits meanwhile, and need not be sent again.
//!
//! A transaction that takes too long, or whose id another producer wants, is aborted under the next epoch, which shuts its
//! producer out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

mod coordinators;
mod loading;
mod markers;
mod message;
mod producer_ids;
mod record;
#[cfg(test)]
mod tests;

pub use crate::partition::Producer;
pub(crate) use coordinators::{TRANSACTIONS_TOPIC, Transactions};
pub use loading::Loading;
pub(crate) use markers::MarkerWriter;
pub use message::{Markers, Partitions, Request, Response};
pub(crate) use producer_ids::ProducerIds;
pub use record::{State, Transaction, decode_key, decode_value, encode_key, encode_value};

use crate::coordinator::machine::{Effect, Event, Now, Record, ReplyTo, Token, Written};
use crate::coordinator::memory::{Growth, Room};
use crate::wire::ErrorCode;

/// Requests about one transactional id that wait for what is under way.
const WAITING_MAX: usize = 100;

/// How long a request waits for what is under way. Those behind it on the same connection wait, too.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Pause before a record that the log refused, and nobody waits for, is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Partitions of one transaction; its record names them all.
const PARTITIONS_MAX: usize = 100_000;

/// Transactional ids of one coordinator.
const IDS_MAX: usize = 1_000_000;

/// About the memory of a transactional id, and of a topic and a partition in its transaction.
const ID_BYTES: usize = 512;
const TOPIC_BYTES: usize = 512;
const PARTITION_BYTES: usize = 8;

/// The last epoch that a producer gets. The one behind it is for aborting its last transaction.
const EPOCH_MAX: i16 = i16::MAX - 1;

/// What an operator may set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Longest time that a producer may ask for (`transaction.max.timeout.ms`).
    pub timeout_max: Duration,
    /// How long an id is remembered that nobody uses (`transactional.id.expiration.ms`).
    pub expiration: Duration,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            timeout_max: Duration::from_secs(900),
            expiration: Duration::from_secs(7 * 24 * 3_600),
        }
    }
}

/// A transactional id.
#[derive(Debug, Default)]
struct Slot {
    /// As the log has it; `None` before the first record is durable.
    durable: Option<Transaction>,
    step: Step,
    /// Requests for which something under way must end first, and when they give up.
    waiting: VecDeque<(Duration, ReplyTo, Request)>,
    /// When its transaction takes too long, on the monotonic clock; present while there is one.
    ends: Option<Duration>,
    /// This producer has asked to begin its next transaction, which is not open yet.
    beginning: Option<Producer>,
    /// The log refused a record; timers do not write another before this time.
    retries: Duration,
    /// When the coordinator looks at the id again.
    wake: Option<Duration>,
    /// What the coordinator has counted of its memory.
    counted_bytes: usize,
}

/// What is under way for an id.
#[derive(Debug, Default)]
enum Step {
    #[default]
    Rests,
    /// A record is on its way to the log; without `next` it removes the id.
    Logs { next: Option<Transaction>, reply: Option<(ReplyTo, Response)> },
    /// Markers are to be asked for.
    MustMark,
    /// Markers are being written.
    Marks,
    /// All markers are written, and the log is to say so.
    MustComplete,
}

/// All transactional ids of one partition of the log. Made by [`Loading`].
#[derive(Debug, Default)]
pub struct Coordinator {
    settings: Settings,
    slots: BTreeMap<String, Slot>,
    /// When to look at which id; one entry for each that has a time.
    timers: BTreeSet<(Duration, String)>,
    next_token: u64,
    in_flight: BTreeMap<Token, String>,
    effects: Vec<Effect<Response, Markers>>,
    /// About the memory of all ids, and what the node has.
    bytes: usize,
    room: Room,
}

impl Coordinator {
    /// Takes an event; the result is to be performed in order.
    pub fn apply(&mut self, now: Now, event: Event<Request>) -> Vec<Effect<Response, Markers>> {
        match event {
            Event::Request { reply_to, request } => self.request(now, reply_to, request),
            Event::Persisted { token, written } => {
                if let Some(id) = self.in_flight.remove(&token) {
                    self.settle(now, &id, written);
                    self.go_on(now, &id);
                }
            }
            Event::Tick => {
                let is_due = |(at, _): &&(Duration, String)| *at <= now.monotonic;
                let due: Vec<String> =
                    self.timers.iter().take_while(is_due).map(|(_, id)| id.clone()).collect();
                for id in due {
                    self.wake(now, &id);
                    self.go_on(now, &id);
                }
            }
        }
        std::mem::take(&mut self.effects)
    }

    /// When the next [`Event::Tick`] is wanted, on the monotonic clock.
    #[must_use]
    pub fn next_deadline(&self) -> Duration {
        self.timers.first().map_or(Duration::MAX, |(at, _)| *at)
    }

    /// The state as records, including those on their way to the log.
    #[cfg(test)]
    fn snapshot(&self) -> Vec<Record> {
        let live = self.slots.iter().filter_map(|(id, slot)| {
            let transaction = match &slot.step {
                Step::Logs { next, .. } => next.as_ref(),
                _ => slot.durable.as_ref(),
            };
            Some(Record { key: encode_key(id), value: Some(encode_value(transaction?)) })
        });
        live.collect()
    }

    fn reply(&mut self, to: ReplyTo, response: Response) {
        self.effects.push(Effect::Reply { to, response });
    }

    fn request(&mut self, now: Now, to: ReplyTo, request: Request) {
        let id = match &request {
            Request::List => {
                let all = self.slots.iter();
                let known = all.filter_map(|(id, slot)| Some((id.clone(), slot.durable.clone()?)));
                let known = known.collect();
                return self.reply(to, Response::Transactions(known));
            }
            Request::Describe { id } => {
                let known = self.slots.get(id).and_then(|slot| slot.durable.clone());
                let known = known.map(|transaction| (id.clone(), transaction));
                return self.reply(to, Response::Transactions(known.into_iter().collect()));
            }
            Request::Marked { id } => {
                let id = id.clone();
                if let Some(slot) =
                    self.slots.get_mut(&id).filter(|it| matches!(it.step, Step::Marks))
                {
                    slot.step = Step::MustComplete;
                    self.wake(now, &id);
                }
                return self.reply(to, Response::Done(ErrorCode::None));
            }
            Request::Begin { id, .. }
            | Request::Add { id, .. }
            | Request::Verify { id, .. }
            | Request::Abort { id, .. }
            | Request::End { id, .. } => id.clone(),
        };
        if !self.slots.contains_key(&id) {
            if !matches!(request, Request::Begin { .. }) {
                return self.reply(to, refused(&request, ErrorCode::InvalidProducerIdMapping));
            }
            if self.slots.len() >= IDS_MAX
                || !self.room.has(Growth::TransactionalId, bytes_of(&id, None))
            {
                let refused = Err(ErrorCode::CoordinatorLoadInProgress);
                return self.reply(to, Response::Producer(refused));
            }
        }
        let slot = self.slots.entry(id.clone()).or_default();
        if let Request::Add { producer, .. } = &request
            && slot.durable.as_ref().is_some_and(|it| it.state != State::Ongoing)
        {
            slot.beginning = Some(*producer);
        }
        if slot.waiting.len() >= WAITING_MAX {
            return self.reply(to, refused(&request, ErrorCode::ConcurrentTransactions));
        }
        slot.waiting.push_back((now.monotonic + WAIT_MAX, to, request));
        self.go_on(now, &id);
    }

    /// Answers those who wait for an id, in order, while nothing is under way for it.
    fn go_on(&mut self, now: Now, id: &str) {
        while let Some(slot) = self.slots.get_mut(id)
            && matches!(slot.step, Step::Rests)
            && let Some((deadline, to, request)) = slot.waiting.pop_front()
        {
            self.act(now, id, deadline, to, request);
        }
        let is_vacant = |slot: &Slot| {
            slot.durable.is_none() && slot.waiting.is_empty() && matches!(slot.step, Step::Rests)
        };
        if self.slots.get(id).is_some_and(is_vacant) {
            self.unschedule(id);
            self.bytes -= self.slots.remove(id).map_or(0, |slot| slot.counted_bytes);
        } else {
            self.schedule(now, id);
        }
    }

    /// Acts on a request for an id for which nothing is under way.
    fn act(&mut self, now: Now, id: &str, deadline: Duration, to: ReplyTo, request: Request) {
        let slot = self.slots.get_mut(id).expect("the caller has looked");
        let Some(current) = &slot.durable else {
            return match request {
                Request::Begin { timeout_ms, unused, .. } => {
                    let producer = Producer { id: unused, epoch: 0 };
                    self.begin(now, id, to, (None, producer), timeout_ms);
                }
                other => self.reply(to, refused(&other, ErrorCode::InvalidProducerIdMapping)),
            };
        };
        match request {
            Request::Begin { timeout_ms, known, unused, .. } => {
                self.begin_again(now, id, deadline, to, (timeout_ms, known, unused));
            }
            Request::Add { producer, partitions, .. } => {
                let next = match current.admit(producer) {
                    Ok(()) => current.clone().with(partitions, now.wall_ms),
                    Err(code) => return self.reply(to, Response::Done(code)),
                };
                if next.partitions.values().map(BTreeSet::len).sum::<usize>() > PARTITIONS_MAX {
                    return self.reply(to, Response::Done(ErrorCode::PolicyViolation));
                }
                if current.state == State::Ongoing && next.partitions == current.partitions {
                    return self.reply(to, Response::Done(ErrorCode::None));
                }
                let added = bytes_of(id, Some(&next)).saturating_sub(slot.counted_bytes);
                if !self.room.has(Growth::Existing, added) {
                    return self.reply(to, Response::Done(ErrorCode::CoordinatorLoadInProgress));
                }
                self.log(id, Some(next), Some((to, Response::Done(ErrorCode::None))));
            }
            Request::Verify { producer, topic, partition, .. } => {
                let has = |partitions: &BTreeSet<i32>| partitions.contains(&partition);
                let is_in = current.state == State::Ongoing
                    && current.partitions.get(&topic).is_some_and(has);
                let refused = if is_in { ErrorCode::None } else { ErrorCode::InvalidTxnState };
                let code = current.admit(producer).map_or_else(|code| code, |()| refused);
                self.reply(to, Response::Done(code));
            }
            Request::End { producer, commits, unused: Some(unused), .. } => {
                self.end_and_renew(now, id, deadline, to, (producer, commits, unused));
            }
            Request::End { producer, commits, .. } => {
                let code = match (current.admit(producer), current.state, commits) {
                    (Err(code), ..) => code,
                    (Ok(()), State::Ongoing, _) => {
                        let next = current.clone().decided(commits, now.wall_ms);
                        let done = Response::Done(ErrorCode::None);
                        return self.log(id, Some(next), Some((to, done)));
                    }
                    // It asks again because the response was lost.
                    (Ok(()), State::CompleteCommit, true)
                    | (Ok(()), State::CompleteAbort, false) => ErrorCode::None,
                    // It gives up a transaction whose partitions were refused. An error would be fatal for librdkafka.
                    (Ok(()), _, false) if slot.beginning == Some(producer) => ErrorCode::None,
                    _ => ErrorCode::InvalidTxnState,
                };
                self.reply(to, Response::Done(code));
            }
            Request::Abort { started_ms, .. } => self.abort(now, id, to, started_ms),
            Request::Marked { .. } | Request::Describe { .. } | Request::List => {
                unreachable!("answered at once")
            }
        }
    }

    /// Aborts the open transaction of an id, if it began at `started_ms`.
    fn abort(&mut self, now: Now, id: &str, to: ReplyTo, started_ms: i64) {
        let current = self.slots.get(id).and_then(|slot| slot.durable.clone());
        match current.filter(|it| it.state == State::Ongoing && it.started_ms == started_ms) {
            Some(open) => {
                let done = Response::Done(ErrorCode::None);
                self.log(id, Some(open.timed_out(now.wall_ms)), Some((to, done)));
            }
            None => self.reply(to, Response::Done(ErrorCode::InvalidTxnState)),
        }
    }

    /// Ends a transaction, and gives its producer the next epoch: what is still on its way under the old one comes too late.
    fn end_and_renew(
        &mut self,
        now: Now,
        id: &str,
        deadline: Duration,
        to: ReplyTo,
        (producer, commits, unused): (Producer, bool, i64),
    ) {
        let slot = self.slots.get(id).expect("the caller has looked");
        let Some(current) = slot.durable.clone() else { return };
        let next = match (current.admit(producer), current.state) {
            // It asks again because the response was lost, or goes on after its last epoch.
            _ if current.has_ended(producer, commits) => {
                if current.producer.epoch <= EPOCH_MAX {
                    return self.reply(to, Response::Producer(Ok(current.producer)));
                }
                let next = Producer { id: unused, epoch: 0 };
                Transaction { producer: next, predecessor: Some(producer), ..current }
            }
            (Err(code), _) if !current.has_ended(producer, !commits) => {
                return self.reply(to, Response::Producer(Err(code)));
            }
            // Nothing may have come into the transaction that is aborted.
            (Ok(()), state) if state == State::Ongoing || !commits => {
                let ended = current.renewed().decided(commits, now.wall_ms);
                // A producer that loses the response may recover with InitProducerId.
                Transaction { predecessor: Some(producer), ..ended }
            }
            _ => return self.reply(to, Response::Producer(Err(ErrorCode::InvalidTxnState))),
        };
        if next.producer.epoch > EPOCH_MAX {
            let request =
                Request::End { id: id.to_owned(), producer, commits, unused: Some(unused) };
            let slot = self.slots.get_mut(id).expect("the caller has looked");
            slot.waiting.push_front((deadline, to, request));
            return self.log(id, Some(next), None);
        }
        let response = Response::Producer(Ok(next.producer));
        self.log(id, Some(next), Some((to, response)));
    }

    /// Gives an id that has a producer to the next one, or to the same in its next life.
    fn begin_again(
        &mut self,
        now: Now,
        id: &str,
        deadline: Duration,
        to: ReplyTo,
        (timeout_ms, known, unused): (i32, Option<Producer>, i64),
    ) {
        let slot = self.slots.get_mut(id).expect("the caller has looked");
        let Some(current) = &slot.durable else { return };
        // An open transaction shows that the producer has got its epoch: the request is late, and must not abort that.
        let asks_again =
            known.is_some() && known == current.predecessor && current.state != State::Ongoing;
        if known.is_some_and(|known| known != current.producer) && !asks_again {
            return self.reply(to, Response::Producer(Err(ErrorCode::ProducerFenced)));
        }
        if current.state == State::Ongoing {
            // The previous producer is fenced, and its transaction aborted. The request goes on after that.
            let aborted =
                Transaction { predecessor: known, ..current.clone().shut_out(now.wall_ms) };
            let request = Request::Begin { id: id.to_owned(), timeout_ms, known, unused };
            slot.waiting.push_front((deadline, to, request));
            return self.log(id, Some(aborted), None);
        }
        let producer = match current.producer {
            same if asks_again && same.epoch <= EPOCH_MAX => same,
            Producer { epoch: EPOCH_MAX.., .. } => Producer { id: unused, epoch: 0 },
            Producer { id, epoch } => Producer { id, epoch: epoch + 1 },
        };
        self.begin(now, id, to, (known, producer), timeout_ms);
    }

    /// Gives an id to a producer.
    fn begin(
        &mut self,
        now: Now,
        id: &str,
        to: ReplyTo,
        (predecessor, producer): (Option<Producer>, Producer),
        timeout_ms: i32,
    ) {
        let next = Transaction {
            producer,
            predecessor,
            timeout_ms,
            state: State::Empty,
            partitions: Partitions::new(),
            updated_ms: now.wall_ms,
            started_ms: -1,
        };
        self.log(id, Some(next), Some((to, Response::Producer(Ok(producer)))));
    }

    /// Hands the next state of an id to the log, and answers when it is durable.
    fn log(&mut self, id: &str, next: Option<Transaction>, reply: Option<(ReplyTo, Response)>) {
        let token = Token(self.next_token);
        self.next_token += 1;
        let record = Record { key: encode_key(id), value: next.as_ref().map(encode_value) };
        self.in_flight.insert(token, id.to_owned());
        if let Some(slot) = self.slots.get_mut(id) {
            slot.step = Step::Logs { next, reply };
        }
        self.effects.push(Effect::Persist { token, records: vec![record] });
    }

    /// The record of an id is durable, or certainly not there.
    fn settle(&mut self, now: Now, id: &str, written: Written) {
        let Some(slot) = self.slots.get_mut(id) else { return };
        let Step::Logs { next, reply } = std::mem::take(&mut slot.step) else { return };
        let is_durable = written == Written::Durable;
        if is_durable {
            slot.ends = next
                .as_ref()
                .filter(|next| next.state == State::Ongoing)
                .map(|next| slot.ends.unwrap_or_else(|| after(now, next.timeout_ms.into())));
            slot.beginning = slot.beginning.filter(|_| slot.ends.is_none());
            slot.durable = next;
        } else {
            slot.retries = now.monotonic + RETRY_DELAY;
            // A request that waits for this very record would write it again at once, without end.
            for (_, to, request) in slot.waiting.drain(..) {
                let response = refused(&request, ErrorCode::CoordinatorNotAvailable);
                self.effects.push(Effect::Reply { to, response });
            }
        }
        let is_decided = slot.durable.as_ref().is_some_and(|it| it.state.is_decided());
        match (is_decided, is_durable) {
            (false, _) => {}
            (true, true) => {
                slot.step = Step::MustMark;
                self.wake(now, id);
            }
            // The markers are written; only the log does not say so yet.
            (true, false) => slot.step = Step::MustComplete,
        }
        if let Some((to, response)) = reply {
            let response = match (is_durable, response) {
                (true, response) => response,
                (false, Response::Producer(_)) => {
                    Response::Producer(Err(ErrorCode::CoordinatorNotAvailable))
                }
                (false, _) => Response::Done(ErrorCode::CoordinatorNotAvailable),
            };
            self.reply(to, response);
        }
    }

    /// Does for an id what is due.
    fn wake(&mut self, now: Now, id: &str) {
        let Some(slot) = self.slots.get_mut(id) else { return };
        while let Some((_, to, request)) =
            slot.waiting.pop_front_if(|(deadline, ..)| *deadline <= now.monotonic)
        {
            let response = refused(&request, ErrorCode::ConcurrentTransactions);
            self.effects.push(Effect::Reply { to, response });
        }
        let Some(current) = &slot.durable else { return };
        match slot.step {
            Step::MustMark => {
                let markers = Markers {
                    id: id.to_owned(),
                    producer: current.producer,
                    commits: current.state == State::PrepareCommit,
                    partitions: current.partitions.clone(),
                };
                slot.step = Step::Marks;
                self.effects.push(Effect::Do(markers));
            }
            Step::MustComplete => {
                let next = current.clone().complete(now.wall_ms);
                self.log(id, Some(next), None);
            }
            Step::Rests if slot.ends.is_some() => {
                if slot.ends <= Some(now.monotonic) {
                    let next = current.clone().timed_out(now.wall_ms);
                    self.log(id, Some(next), None);
                }
            }
            Step::Rests if self.settings.has_expired(current, now) => self.log(id, None, None),
            Step::Rests | Step::Marks | Step::Logs { .. } => {}
        }
    }

    /// Notes when to look at an id again.
    fn schedule(&mut self, now: Now, id: &str) {
        self.unschedule(id);
        let Some(slot) = self.slots.get_mut(id) else { return };
        let bytes = bytes_of(id, slot.durable.as_ref());
        self.bytes = self.bytes + bytes - std::mem::replace(&mut slot.counted_bytes, bytes);
        let due = match (&slot.step, &slot.durable) {
            (Step::MustMark, _) => Some(now.monotonic),
            (Step::MustComplete, _) => Some(now.monotonic + RETRY_DELAY),
            (Step::Rests, Some(_)) if slot.ends.is_some() => slot.ends,
            (Step::Rests, Some(current)) => {
                let expires_ms = self.settings.expires_ms(current);
                Some(after(now, expires_ms.saturating_sub(now.believed_ms)))
            }
            _ => None,
        };
        let gives_up = slot.waiting.front().map(|(deadline, ..)| *deadline);
        slot.wake = [due.map(|due| due.max(slot.retries)), gives_up].into_iter().flatten().min();
        self.timers.extend(slot.wake.map(|at| (at, id.to_owned())));
    }

    fn unschedule(&mut self, id: &str) {
        if let Some(at) = self.slots.get_mut(id).and_then(|slot| slot.wake.take()) {
            self.timers.remove(&(at, id.to_owned()));
        }
    }
}

/// About the memory of an id. It stands in the timers, too.
fn bytes_of(id: &str, transaction: Option<&Transaction>) -> usize {
    let topics = transaction.into_iter().flat_map(|it| it.partitions.values());
    ID_BYTES
        + 2 * id.len()
        + topics.map(|it| TOPIC_BYTES + PARTITION_BYTES * it.len()).sum::<usize>()
}

impl Settings {
    fn expires_ms(&self, transaction: &Transaction) -> i64 {
        let kept = i64::try_from(self.expiration.as_millis()).unwrap_or(i64::MAX);
        transaction.updated_ms.saturating_add(kept)
    }

    fn has_expired(&self, transaction: &Transaction, now: Now) -> bool {
        self.expires_ms(transaction) <= now.believed_ms
    }
}

/// The time `ms` milliseconds from now, on the monotonic clock.
fn after(now: Now, ms: i64) -> Duration {
    now.monotonic + Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}

/// The response that refuses a request.
fn refused(request: &Request, code: ErrorCode) -> Response {
    match request {
        Request::Begin { .. } | Request::End { unused: Some(_), .. } => {
            Response::Producer(Err(code))
        }
        _ => Response::Done(code),
    }
}

//! Runs the state machine of a coordinator over its log, as `thetis_kafka::coordinator` does with tasks. Decides nothing.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use thetis_catalog::Catalog;
use thetis_kafka::coordinator::machine::{Effect, Event, Now, Record, ReplyTo, Token, Written};
use thetis_kafka::{group, transaction};
use thetis_stream::{Appending, Stream};
use thetis_types::sync::{Mutex, mpsc};
use thetis_types::{Outcome, schedule};

use super::{Broker, Deadline, TRANSACTIONS_TOPIC};
use crate::kafka::front::{EXPIRATION, log_entry, read_log};
use crate::kafka::writer::OFFSETS_TOPIC;

/// Coordinator epochs for each epoch of the log's stream.
const EPOCHS_PER_OPENING: i32 = 1 << 10;

pub(super) trait Machine: Send + 'static {
    const TOPIC: &'static str;
    type Request;
    type Response: Send;
    type Task: Send;

    fn load(catalog: &Arc<Catalog>, log: &[Record], now: Now) -> Self;
    fn step(
        &mut self,
        now: Now,
        event: Event<Self::Request>,
    ) -> Vec<Effect<Self::Response, Self::Task>>;
}

impl Machine for transaction::Coordinator {
    const TOPIC: &'static str = TRANSACTIONS_TOPIC;
    type Request = transaction::Request;
    type Response = transaction::Response;
    type Task = transaction::Markers;

    fn load(_: &Arc<Catalog>, log: &[Record], now: Now) -> Self {
        let settings = transaction::Settings { expiration: EXPIRATION, ..Default::default() };
        let mut loading = transaction::Loading::new(settings);
        log.iter().for_each(|record| loading.replay(record).expect("a coordinator wrote it"));
        loading.start(now)
    }

    fn step(
        &mut self,
        now: Now,
        event: Event<Self::Request>,
    ) -> Vec<Effect<Self::Response, Self::Task>> {
        self.apply(now, event)
    }
}

impl Machine for group::Coordinator {
    const TOPIC: &'static str = OFFSETS_TOPIC;
    type Request = group::Request;
    type Response = group::Response;
    type Task = Infallible;

    fn load(catalog: &Arc<Catalog>, log: &[Record], now: Now) -> Self {
        let entropy = catalog.environment().entropy.clone();
        let mut loading = group::Loading::new(group::Settings::default(), entropy, catalog.clone());
        log.iter().for_each(|record| loading.replay(record).expect("a coordinator wrote it"));
        loading.start(now)
    }

    fn step(&mut self, now: Now, event: group::Event) -> Vec<group::Effect> {
        self.apply(now, event)
    }
}

/// Where a node has its coordinator of one kind.
pub(super) struct Slot<M: Machine>(Mutex<Option<Arc<Running<M>>>>);

pub(super) struct Running<M: Machine> {
    log: Stream,
    epoch: AtomicI32,
    state: Mutex<State<M>>,
}

struct State<M: Machine> {
    /// Gone when its log has failed.
    machine: Option<M>,
    waiting: BTreeMap<ReplyTo, mpsc::SyncSender<M::Response>>,
    tasks: Vec<M::Task>,
}

impl<M: Machine> Default for Slot<M> {
    fn default() -> Slot<M> {
        Slot(Mutex::default())
    }
}

impl<M: Machine> Slot<M> {
    /// The coordinator, if the node believes it serves the log. It is loaded anew in each term.
    pub(super) fn current(&self, broker: &Broker) -> Option<Arc<Running<M>>> {
        let mut slot = self.0.lock();
        let log = broker.stream(M::TOPIC, 0)?;
        if !slot.as_ref().is_some_and(|running| running.log.is_same(&log)) {
            let machine = M::load(&broker.catalog, &read_log(&log)?, now(broker, &log));
            broker.brokers.tally.count("coordinator: loaded");
            let state =
                State { machine: Some(machine), waiting: BTreeMap::new(), tasks: Vec::new() };
            let epoch = (log.epoch().0.cast_signed() * EPOCHS_PER_OPENING).max(1);
            *slot = Some(Arc::new(Running { log, epoch: epoch.into(), state: Mutex::new(state) }));
        }
        slot.clone()
    }
}

impl<M: Machine> Running<M> {
    /// The coordinator epoch; `None` once the node knows that it was replaced.
    pub(super) fn epoch(&self, broker: &Broker) -> Option<i32> {
        broker.catalog.serves(&self.log).then(|| self.epoch.load(Ordering::Relaxed))
    }

    /// Moves on from an epoch under which a marker may still be under way.
    pub(super) fn supersede(&self, epoch: i32) {
        self.epoch.fetch_max(epoch + 1, Ordering::Relaxed);
    }

    /// The response of the machine, once the node has confirmed that it still leads.
    pub(super) fn ask(
        self: &Arc<Self>,
        broker: &Arc<Broker>,
        request: M::Request,
        deadline: Deadline,
    ) -> Option<M::Response> {
        let (responder, response) = mpsc::sync_channel(1);
        let mut state = self.state.lock();
        // Kafka's protocol cannot tell a late commit from a new one, so a request does not overtake its client's next one.
        if deadline.left().is_zero() || state.machine.is_none() {
            return None;
        }
        let reply_to = ReplyTo(schedule::draw());
        state.waiting.insert(reply_to, responder);
        self.apply(broker, &mut state, Event::Request { reply_to, request });
        drop(state);
        let response = response.recv_timeout(deadline.left()).ok()?;
        broker.catalog.leadership.confirm_served(&self.log).ok().map(|()| response)
    }

    /// A request that needs no response.
    pub(super) fn tell(self: &Arc<Self>, broker: &Arc<Broker>, request: M::Request) {
        let reply_to = ReplyTo(schedule::draw());
        self.apply(broker, &mut self.state.lock(), Event::Request { reply_to, request });
    }

    /// Fires the machine's timers. Returns what it has asked for since the last call.
    pub(super) fn tick(self: &Arc<Self>, broker: &Arc<Broker>) -> Vec<M::Task> {
        let mut state = self.state.lock();
        self.apply(broker, &mut state, Event::Tick);
        std::mem::take(&mut state.tasks)
    }

    fn apply(
        self: &Arc<Self>,
        broker: &Arc<Broker>,
        state: &mut State<M>,
        event: Event<M::Request>,
    ) {
        let mut events = VecDeque::from([event]);
        while let (Some(machine), Some(event)) = (&mut state.machine, events.pop_front()) {
            for effect in machine.step(now(broker, &self.log), event) {
                match effect {
                    Effect::Reply { to, response } => {
                        // The caller may have given up.
                        let _ = state.waiting.remove(&to).map(|it| it.try_send(response));
                    }
                    Effect::Do(task) => state.tasks.push(task),
                    Effect::Persist { token, records } => {
                        match self.log.append(&log_entry(&records)) {
                            Ok(appending) => self.report(broker, token, appending),
                            Err(error) if error.outcome() == Outcome::NotCommitted => {
                                events.push_back(Event::Persisted { token, written: Written::Not });
                            }
                            Err(_) => return state.machine = None,
                        }
                    }
                }
            }
        }
    }

    /// Tells the machine what becomes of a batch.
    fn report(self: &Arc<Self>, broker: &Arc<Broker>, token: Token, mut appending: Appending) {
        crate::event_loop::enter();
        appending.start();
        let (running, own) = (self.clone(), broker.clone());
        broker.brokers.run(move || {
            let outcome =
                appending.wait().map_or_else(|error| error.outcome(), |_| Outcome::Committed);
            let mut state = running.state.lock();
            let written = match outcome {
                Outcome::Committed => Written::Durable,
                Outcome::NotCommitted => Written::Not,
                Outcome::MayHaveCommitted => return state.machine = None,
            };
            running.apply(&own, &mut state, Event::Persisted { token, written });
        });
    }
}

fn now(broker: &Broker, log: &Stream) -> Now {
    Now { wall_ms: broker.now_ms(), believed_ms: log.believed_ms(), monotonic: schedule::elapsed() }
}

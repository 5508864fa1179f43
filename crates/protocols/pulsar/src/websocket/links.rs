//! Keeps one producer or consumer open on each partition of a topic: finds the leaders, has one connection to each, and opens
//! again after a failover and on new partitions. Its user sends the commands, and handles the messages.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_catalog::Location;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::client::Client;
use super::link::{Arrival, Leader, Link};
use crate::error::Refused;
use crate::lookup;
use crate::names::TopicName;
use crate::outbox::Outbox;
use crate::topics::partition_count;
use crate::wire::{Close, Command, Frame, ServerError};

/// The first and the longest pause before a partition is opened again.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How often a topic is checked for new partitions.
const GROWTH_CHECK_EVERY: Duration = Duration::from_secs(2);

/// The id of a producer or consumer is the index of its partition, plus this for each attempt to open it. So frames of an
/// earlier attempt are recognised. Its requests have the same id.
const ATTEMPT: u64 = 1 << 32;

/// What has happened on the partition of an index.
pub(super) enum Event {
    /// The user has to send the command that opens it.
    Opening(usize),
    /// It is open, with this response.
    Opened(usize, Command),
    /// What was sent to it may not have arrived. It will be opened again.
    Lost(usize),
    /// Any other frame.
    Frame(usize, Command, Bytes),
    /// A connection that was full has room again.
    Drained,
}

struct Slot {
    name: TopicName,
    id: u64,
    /// Where it is open or being opened.
    leader: Option<Leader>,
    is_open: bool,
    was_open: bool,
}

/// The partitions of one producer or consumer. A topic without partitions is one.
pub(super) struct Links {
    client: Client,
    topic: TopicName,
    is_partitioned: bool,
    /// The command that closes a producer or a consumer.
    closing: fn(Close) -> Command,
    slots: Vec<Slot>,
    outboxes: HashMap<Leader, Arc<Outbox>>,
    /// The connections end when it is dropped.
    tasks: JoinSet<()>,
    arrivals: (mpsc::Sender<Arrival>, mpsc::Receiver<Arrival>),
    frames: VecDeque<Frame>,
    events: VecDeque<Event>,
    drained: Arc<Notify>,
    check_at: Instant,
    backoff: Duration,
}

impl Links {
    /// Blocks.
    pub(super) fn new(
        client: &Client,
        topic: TopicName,
        closing: fn(Close) -> Command,
    ) -> Result<Links, Refused> {
        client.front.topics.refresh(&topic)?;
        let count = lookup::partitions_of(&client.front, &client.caller(), &topic, true)?;
        let mut links = Links {
            client: client.clone(),
            topic,
            is_partitioned: count > 0,
            closing,
            slots: Vec::new(),
            outboxes: HashMap::new(),
            tasks: JoinSet::new(),
            arrivals: mpsc::channel(1),
            frames: VecDeque::new(),
            events: VecDeque::new(),
            drained: Arc::default(),
            check_at: Instant::now(),
            backoff: BACKOFF_MIN,
        };
        links.grow(count.max(1));
        Ok(links)
    }

    fn grow(&mut self, count: u32) {
        for index in (0..count).skip(self.slots.len()) {
            let name = self.topic.of_stream(self.is_partitioned, index);
            let id = index.into();
            self.slots.push(Slot { name, id, leader: None, is_open: false, was_open: false });
        }
    }

    pub(super) fn count(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_partitioned(&self) -> bool {
        self.is_partitioned
    }

    pub(super) fn name(&self, index: usize) -> &TopicName {
        &self.slots[index].name
    }

    /// The id for commands to a partition.
    pub(super) fn id(&self, index: usize) -> u64 {
        self.slots[index].id
    }

    pub(super) fn is_open(&self, index: usize) -> bool {
        self.slots[index].is_open
    }

    pub(super) fn are_open(&self) -> bool {
        self.slots.iter().all(|slot| slot.is_open)
    }

    /// Whether a leader does not take what was sent to it.
    pub(super) fn is_full(&self) -> bool {
        self.outboxes.values().any(|outbox| outbox.is_full())
    }

    pub(super) fn send(&self, index: usize, command: &Command) {
        self.send_with(index, command, Bytes::new());
    }

    /// Sends a command and its message, unless the partition has no leader now.
    pub(super) fn send_with(&self, index: usize, command: &Command, message: Bytes) {
        let Some(leader) = self.slots[index].leader else { return };
        if leader != Leader::Here {
            thetis_net::peer::count_message();
        }
        if let Some(outbox) = self.outboxes.get(&leader) {
            outbox.send_with(command, message);
        }
    }

    /// The next event. Unless it `reads`, the leaders are not heard. Fails if a partition refuses for good. Cancel safe.
    pub(super) async fn next(&mut self, reads: bool) -> Result<Event, Refused> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            if reads && let Some(frame) = self.frames.pop_front() {
                self.take(frame)?;
                continue;
            }
            tokio::select! {
                Some(arrival) = self.arrivals.1.recv(), if reads => self.note(arrival),
                () = self.drained.notified() => return Ok(Event::Drained),
                () = tokio::time::sleep_until(self.check_at) => self.check(),
            }
        }
    }

    fn note(&mut self, arrival: Arrival) {
        match arrival {
            Arrival::Frames(frames) => self.frames.extend(frames),
            Arrival::Ended(leader) => {
                self.outboxes.remove(&leader);
                while self.tasks.try_join_next().is_some() {}
                for index in 0..self.slots.len() {
                    if self.slots[index].leader == Some(leader) {
                        self.reopen(index);
                    }
                }
            }
        }
    }

    /// The partition that a command is about, unless it belongs to an earlier attempt.
    fn index_of(&self, command: &Command) -> Option<usize> {
        let id = match command {
            Command::Success(it) => it.request_id,
            Command::ProducerSuccess(it) => it.request_id,
            Command::Error(it) => it.request_id,
            Command::LastMessageIdResponse(it) => it.request_id,
            Command::CloseProducer(it) | Command::CloseConsumer(it) => it.id,
            Command::SendReceipt(it) => it.producer_id,
            Command::SendError(it) => it.producer_id,
            Command::Message(it) => it.consumer_id,
            Command::ReachedEnd(it) => it.consumer_id,
            _ => return None,
        };
        let index = usize::try_from(id % ATTEMPT).ok()?;
        self.slots.get(index).filter(|slot| slot.id == id && slot.leader.is_some()).map(|_| index)
    }

    fn take(&mut self, frame: Frame) -> Result<(), Refused> {
        let Some(command) = frame.command else { return Ok(()) };
        let Some(index) = self.index_of(&command) else { return Ok(()) };
        let slot = &mut self.slots[index];
        match command {
            Command::Success(_) | Command::ProducerSuccess(_) => {
                slot.is_open = true;
                slot.was_open = true;
                self.events.push_back(Event::Opened(index, command));
            }
            Command::CloseProducer(close) | Command::CloseConsumer(close) => {
                // The partition has moved, and is served already.
                if close.assigned_url.or(close.assigned_url_tls).is_some() {
                    self.backoff = BACKOFF_MIN;
                }
                self.reopen(index);
            }
            Command::Error(error) => {
                let refused = Refused::new(error.error(), error.message);
                let is_retryable = is_retryable(refused.error, slot.was_open);
                self.reopen(index);
                if !is_retryable {
                    return Err(refused);
                }
            }
            command => self.events.push_back(Event::Frame(index, command, frame.message)),
        }
        Ok(())
    }

    /// Closes a partition, to open it again after a pause.
    pub(super) fn reopen(&mut self, index: usize) {
        let id = self.id(index);
        self.send(index, &(self.closing)(Close::asked(id, id)));
        let slot = &mut self.slots[index];
        slot.leader = None;
        if std::mem::take(&mut slot.is_open) {
            self.events.push_back(Event::Lost(index));
        }
        self.check_at = self.check_at.min(Instant::now() + self.backoff);
    }

    /// Adds new partitions, and opens those that are closed. Blocks.
    fn check(&mut self) {
        if self.is_partitioned
            && let Some(topic) = self.client.front.catalog.get(&self.topic.stored())
        {
            self.grow(partition_count(&topic));
        }
        let mut pause = GROWTH_CHECK_EVERY;
        self.backoff = match self.are_open() {
            true => BACKOFF_MIN,
            false => BACKOFF_MAX.min(2 * self.backoff),
        };
        for index in 0..self.slots.len() {
            if self.slots[index].leader.is_some() {
                continue;
            }
            match self.leader_of(index) {
                Some(leader) => self.open(index, leader),
                None => pause = self.backoff,
            }
        }
        self.check_at = Instant::now() + pause;
    }

    fn leader_of(&self, index: usize) -> Option<Leader> {
        let front = &self.client.front;
        // A session of this node creates a topic that is missing, or says why not.
        let Some(place) = front.topics.place_of(self.name(index)).ok()? else {
            return Some(Leader::Here);
        };
        match front.catalog.locate(&place) {
            Location::Local(_) => Some(Leader::Here),
            Location::Remote(node) => Some(Leader::Node(node.id)),
            Location::Unavailable => None,
        }
    }

    fn open(&mut self, index: usize, leader: Leader) {
        self.outboxes.entry(leader).or_insert_with(|| {
            let (outbox, packets) = Outbox::new(&self.client.front.allowances.sending);
            outbox.tell_when_drained(&self.drained);
            let (client, arrivals) = (self.client.clone(), self.arrivals.0.clone());
            self.tasks
                .spawn(Link { client, leader, outbox: outbox.clone(), packets, arrivals }.run());
            outbox
        });
        let slot = &mut self.slots[index];
        slot.id = slot.id.wrapping_add(ATTEMPT);
        slot.leader = Some(leader);
        self.events.push_back(Event::Opening(index));
    }

    /// Sends a last request to each partition, made from its id, and waits for the responses. Other frames are dropped.
    /// Fails unless all have succeeded.
    pub(super) async fn finish(&mut self, request: impl Fn(u64) -> Command) -> Result<(), Refused> {
        let mut outcome = if self.are_open() { Ok(()) } else { Err(Refused::elsewhere()) };
        let mut waiting: HashSet<usize> =
            (0..self.count()).filter(|it| self.is_open(*it)).collect();
        for index in &waiting {
            self.send(*index, &request(self.id(*index)));
        }
        while !waiting.is_empty() {
            let Some(frame) = self.frames.pop_front() else {
                let arrival = self.arrivals.1.recv().await.ok_or_else(Refused::elsewhere)?;
                self.note(arrival);
                if waiting.extract_if(|index| !self.is_open(*index)).count() > 0 {
                    outcome = Err(Refused::elsewhere());
                }
                continue;
            };
            let Some(index) = frame.command.as_ref().and_then(|it| self.index_of(it)) else {
                continue;
            };
            match frame.command {
                Some(Command::Success(_)) => {}
                Some(Command::Error(it)) => outcome = Err(Refused::new(it.error(), it.message)),
                _ => continue,
            }
            waiting.remove(&index);
        }
        outcome
    }
}

/// Whether a partition is opened again after this refusal.
fn is_retryable(error: ServerError, was_open: bool) -> bool {
    match error {
        ServerError::ServiceNotReady | ServerError::PersistenceError => true,
        // The leader may not have noticed yet that the last connection is gone. A backlog may shrink.
        ServerError::ProducerBusy
        | ServerError::ConsumerBusy
        | ServerError::ProducerBlockedQuotaExceededError => was_open,
        _ => false,
    }
}

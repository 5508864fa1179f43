//! The consumer and reader endpoints: flow control, acknowledgements, redelivery and dead letters, as a Pulsar client does them.
//! A reader is a consumer of a subscription that is not durable, whose messages are acknowledged when they are sent.

mod acks;
mod inbox;
mod options;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::json;
use thetis_records::pulsar::KeyValue;
use thetis_types::set_of;
use tokio::time::{Instant, timeout};

use super::client::Client;
use super::endpoint::{Endpoint, until};
use super::json::{self, Request};
use super::links::{Event, Links};
use super::publisher::{self, Outgoing, Publisher};
use super::socket::{Ending, ErrorCode, Socket};
use crate::error::Refused;
use crate::names::TopicName;
use crate::wire::{
    Close, Command, Flow, LastMessageIdResponse, MessageId, OfConsumer, Redeliver, ServerError,
    Subscribe,
};
use acks::Id;
use inbox::{Entry, Inbox, Incoming};
pub(super) use options::Options;
use options::{Encrypted, Start};

/// How long acknowledgements are gathered. Those of one batch are much cheaper together.
const ACK_DELAY: Duration = Duration::from_millis(10);

/// The least time between two searches for messages to redeliver.
const REDELIVERY_EVERY: Duration = Duration::from_millis(100);

/// Unacknowledged messages that are remembered, and likewise acknowledgements and negative ones that wait.
const REMEMBERED_MAX: usize = 100_000;

/// Entries that one request for redelivery names.
const REDELIVERED_AT_ONCE: usize = 1_000;

/// What the consumer knows of one partition.
#[derive(Default)]
struct Progress {
    /// Where a subscription that is not durable goes on when it is opened again: at the entry of this message.
    position: Option<MessageId>,
    /// Whether the position is still to be asked for.
    is_locating: bool,
    /// Permits that were used, and are not given again yet.
    used: u32,
    /// Rises when everything is redelivered. What was sent before is dropped.
    epoch: u64,
    has_ended: bool,
}

pub(super) struct Consumer {
    options: Options,
    name: String,
    links: Links,
    partitions: Vec<Progress>,
    /// The partitions at the handshake. Later ones are read from their beginning.
    first_partitions: usize,
    inbox: Inbox,
    /// Messages that a client that pulls has asked for.
    permits: u64,
    /// What the client has not acknowledged, and since when.
    sent: BTreeMap<Id, Instant>,
    /// The other chunks of such messages, which are acknowledged with them.
    chunks: BTreeMap<Id, Vec<Id>>,
    acks: BTreeSet<Id>,
    acks_due: Option<Instant>,
    /// Entries with a negative acknowledgement, and when they are to be redelivered.
    nacks: BTreeMap<Id, Instant>,
    redelivery_due: Option<Instant>,
    dead_letters: Option<Publisher<Id>>,
    /// Whether the handshake is over. Until then no message may come: responses would wait behind a full inbox.
    has_socket: bool,
    unsubscribes: bool,
}

impl Consumer {
    /// Blocks.
    pub(super) fn new(
        client: &Client,
        topic: TopicName,
        options: Options,
    ) -> Result<Self, Refused> {
        let links = Links::new(client, topic, Command::CloseConsumer)?;
        let mut partitions: Vec<_> = (0..links.count()).map(|_| Progress::default()).collect();
        if let Start::After(id) = &options.start {
            if links.is_partitioned() {
                let why = "a messageId belongs to one partition: read TOPIC-partition-N from it";
                return Err(Refused::not_allowed(why));
            }
            partitions[0].position = Some(id.clone());
        }
        let dead_letters = options
            .dead_letters
            .as_ref()
            .map(|(_, topic)| Publisher::new(client, topic.clone(), publisher::Options::default()));
        Ok(Consumer {
            name: options.name.clone().unwrap_or_else(|| format!("{:08x}", client.random() >> 32)),
            dead_letters: dead_letters.transpose()?,
            first_partitions: links.count(),
            options,
            links,
            partitions,
            inbox: Inbox::new(&client.front.allowances.clients),
            permits: 0,
            sent: BTreeMap::new(),
            chunks: BTreeMap::new(),
            acks: BTreeSet::new(),
            acks_due: None,
            nacks: BTreeMap::new(),
            redelivery_due: None,
            has_socket: false,
            unsubscribes: false,
        })
    }

    /// Whether the position in a partition is kept here, because its leader forgets it.
    fn keeps_position(&self, slot: usize) -> bool {
        !self.options.is_durable && self.links.name(slot).is_persistent
    }

    fn starts_at_end(&self, slot: usize) -> bool {
        matches!(self.options.start, Start::Latest) && slot < self.first_partitions
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Opening(slot) => self.subscribe(slot),
            Event::Opened(slot, _) => self.opened(slot),
            Event::Lost(slot) => self.lost(slot),
            Event::Frame(slot, Command::LastMessageIdResponse(it), _) => self.located(slot, *it),
            Event::Frame(slot, Command::Message(message), bytes) => {
                let epoch = self.partitions[slot].epoch;
                let is_stale = message.consumer_epoch.is_some_and(|it| it < epoch);
                let entry = Entry::new(slot, message, bytes);
                match is_stale {
                    true => self.replenish(slot, entry.permits()),
                    false => self.inbox.push(entry),
                }
            }
            Event::Frame(slot, Command::ReachedEnd(_), _) => self.partitions[slot].has_ended = true,
            Event::Frame(..) => {}
            Event::Drained => self.send_acks(),
        }
    }

    fn subscribe(&mut self, slot: usize) {
        self.partitions.resize_with(self.links.count(), Progress::default);
        let (id, progress) = (self.links.id(slot), &self.partitions[slot]);
        let subscribe = Subscribe {
            topic: self.links.name(slot).to_string(),
            subscription: self.options.subscription.clone(),
            sub_type: self.options.kind.into(),
            consumer_id: id,
            request_id: id,
            consumer_name: Some(self.name.clone()),
            priority_level: self.options.priority,
            durable: Some(self.options.is_durable),
            start_message_id: progress.position.clone(),
            initial_position: Some(i32::from(!self.starts_at_end(slot))),
            consumer_epoch: Some(progress.epoch),
            ..Subscribe::default()
        };
        self.links.send(slot, &Command::Subscribe(Box::new(subscribe)));
    }

    fn opened(&mut self, slot: usize) {
        // First, so that what was acknowledged during a failover does not come again.
        self.send_acks();
        // "The end" would be another place when the partition is opened again, and the messages between would be lost.
        let is_locating = self.keeps_position(slot)
            && self.starts_at_end(slot)
            && self.partitions[slot].position.is_none();
        let progress = &mut self.partitions[slot];
        progress.is_locating = is_locating;
        progress.used = 0;
        if is_locating {
            let id = self.links.id(slot);
            let of = OfConsumer { consumer_id: id, request_id: id, force: None };
            self.links.send(slot, &Command::GetLastMessageId(of));
        } else {
            self.replenish(slot, self.options.window);
        }
    }

    fn located(&mut self, slot: usize, response: LastMessageIdResponse) {
        let last = response.last_message_id;
        let before = response.consumer_mark_delete_position.filter(|it| it.entry != last.entry);
        self.partitions[slot].position = Some(before.unwrap_or(last));
        self.partitions[slot].is_locating = false;
        self.replenish(slot, self.options.window);
    }

    fn lost(&mut self, slot: usize) {
        let unacknowledged = self.sent.keys().chain(self.nacks.keys()).filter(|id| id.slot == slot);
        if let Some(first) = unacknowledged.min()
            && self.keeps_position(slot)
            && !self.options.is_reader
        {
            self.partitions[slot].position = Some(first.to_wire());
        }
        self.partitions[slot].has_ended = false;
        self.forget(slot);
    }

    /// Forgets the messages of a partition, which will all come again. Returns the permits of those that had not been opened.
    fn forget(&mut self, slot: usize) -> u32 {
        if !self.options.is_reader {
            self.sent.retain(|id, _| id.slot != slot);
        }
        self.nacks.retain(|id, _| id.slot != slot);
        self.inbox.discard(slot)
    }

    /// Gives a partition permits, half a window at a time.
    fn replenish(&mut self, slot: usize, permits: u32) {
        let used = &mut self.partitions[slot].used;
        *used = used.saturating_add(permits);
        if *used >= self.options.window.div_ceil(2) && self.has_socket && self.links.is_open(slot) {
            let flow = Flow { consumer_id: self.links.id(slot), permits: std::mem::take(used) };
            self.links.send(slot, &Command::Flow(flow));
        }
    }

    fn may_send(&self, socket: &Socket) -> bool {
        let has_credit = match self.options.pulls {
            true => self.permits > 0 && self.sent.len() < REMEMBERED_MAX,
            false => self.sent.len() < self.options.window as usize,
        };
        has_credit
            && !socket.is_full()
            && self.dead_letters.as_ref().is_none_or(Publisher::has_room)
    }

    /// Sends a message to the client, or to where it belongs instead.
    fn deliver(&mut self, mut message: Incoming, socket: &mut Socket) {
        let Incoming { id, shared, .. } = &message;
        let (id, shared) = (*id, shared.clone());
        let wire_id = MessageId { partition: shared.partition, ..id.to_wire() };
        if !message.chunks.is_empty() {
            // Acknowledgements on other sockets leave them here.
            if self.chunks.len() >= REMEMBERED_MAX {
                self.chunks.pop_first();
            }
            self.chunks.insert(id, std::mem::take(&mut message.chunks));
        }
        let position = self.partitions[id.slot].position.as_ref();
        let was_read = self.options.is_reader && position.is_some_and(|it| is_up_to(id, it));
        let encrypted = shared.encryption.as_ref().map(|_| self.options.encrypted);
        if was_read || message.content.0.compacted_out() || encrypted == Some(Encrypted::Discard) {
            return self.acknowledge(id);
        }
        // A batch comes again as a whole, also if the client has some of its messages still.
        let is_repeat = self.sent.contains_key(&id) || self.acks.contains(&id);
        if is_repeat || encrypted == Some(Encrypted::Fail) {
            return;
        }
        let limit = self.options.dead_letters.as_ref().map(|(count, _)| *count);
        if limit.is_some_and(|count| shared.redeliveries > count) && encrypted.is_none() {
            return self.send_dead_letter(message, &wire_id);
        }
        let mut text =
            json::message(&wire_id, &shared.metadata, &message.content, shared.redeliveries);
        if let Some(encryption) = &shared.encryption {
            text["encryptionContext"] = json::encryption_context(&shared.metadata, encryption);
        }
        socket.send(text.to_string());
        self.note_sent(id);
    }

    fn note_sent(&mut self, id: Id) {
        self.permits = self.permits.saturating_sub(1);
        let now = Instant::now();
        // A client that pulls may acknowledge on another socket, which is not noticed here.
        if !self.options.pulls || self.options.ack_timeout.is_some() {
            self.sent.insert(id, now);
        }
        if let Some(timeout) = self.options.ack_timeout {
            self.redeliver_by(now + timeout);
        }
        if self.keeps_position(id.slot) {
            self.partitions[id.slot].position = Some(id.to_wire());
        }
        if self.options.is_reader {
            self.acknowledge(id);
        }
    }

    /// Publishes a message to the dead letter topic. It is acknowledged when it is stored there.
    fn send_dead_letter(&mut self, message: Incoming, id: &MessageId) {
        let Some(publisher) = &mut self.dead_letters else { return };
        let (mut single, value) = message.content;
        let index = id.batch_index.map(|it| format!(":{it}")).unwrap_or_default();
        let origin = format!("{}:{}:{}{index}", id.ledger, id.entry, id.partition.unwrap_or(-1));
        for (key, value) in [
            ("REAL_TOPIC", self.links.name(message.id.slot).to_string()),
            ("REAL_SUBSCRIPTION", self.options.subscription.clone()),
            ("ORIGIN_MESSAGE_ID", origin),
        ] {
            if !single.properties.iter().any(|it| it.key == key) {
                single.properties.push(KeyValue { key: key.to_owned(), value });
            }
        }
        single.sequence_id = None;
        publisher.publish(Outgoing { single, value, deliver_at: None }, message.id, 0);
    }

    fn acknowledge_dead_letters(&mut self) -> Result<(), Refused> {
        let outcomes = self.dead_letters.as_mut().map(|it| std::mem::take(&mut it.outcomes));
        for (id, outcome) in outcomes.unwrap_or_default() {
            outcome.map_err(|why| {
                Refused::new(ServerError::UnknownError, format!("a dead letter was refused: {why}"))
            })?;
            self.acknowledge(id);
        }
        Ok(())
    }

    fn acknowledge(&mut self, id: Id) {
        if self.acks.len() >= REMEMBERED_MAX {
            self.send_acks();
            // No leader takes these. Their messages are redelivered.
            self.acks.clear();
        }
        self.acks.insert(id);
        self.acks.extend(self.chunks.remove(&id).unwrap_or_default());
        self.acks_due.get_or_insert_with(|| Instant::now() + ACK_DELAY);
    }

    fn send_acks(&mut self) {
        self.acks_due = None;
        acks::send(&mut self.acks, &self.links);
    }

    fn redeliver_by(&mut self, due: Instant) {
        self.redelivery_due = Some(self.redelivery_due.map_or(due, |it| it.min(due)));
    }

    /// Asks for the messages again whose delay or timeout has passed.
    fn redeliver(&mut self) {
        let now = Instant::now();
        if self.links.is_full() {
            self.redelivery_due = Some(now + REDELIVERY_EVERY);
            return;
        }
        let nacked = self.nacks.extract_if(.., |_, due| *due <= now);
        let mut entries: BTreeSet<Id> = set_of(nacked.map(|(id, _)| id));
        let mut next = self.nacks.values().min().copied();
        if let Some(timeout) = self.options.ack_timeout {
            let late = self.sent.extract_if(.., |_, since| *since + timeout <= now);
            entries.extend(late.map(|(id, _)| id.whole_entry()));
            next = next.into_iter().chain(self.sent.values().map(|it| *it + timeout)).min();
        }
        self.redelivery_due = next.map(|due| due.max(now + REDELIVERY_EVERY));
        self.send_acks();
        let entries = Vec::from_iter(entries);
        for of_partition in entries.chunk_by(|a, b| a.slot == b.slot) {
            self.redeliver_in(of_partition[0].slot, of_partition);
        }
    }

    fn redeliver_in(&mut self, slot: usize, entries: &[Id]) {
        if !self.links.is_open(slot) {
            return;
        }
        let all = Redeliver { consumer_id: self.links.id(slot), ..Redeliver::default() };
        if self.options.kind.is_shared() {
            for some in entries.chunks(REDELIVERED_AT_ONCE) {
                let message_ids = some.iter().map(|id| id.to_wire()).collect();
                self.links
                    .send(slot, &Command::Redeliver(Redeliver { message_ids, ..all.clone() }));
            }
            return;
        }
        // The order is kept, so everything behind them comes again too.
        self.partitions[slot].epoch += 1;
        let consumer_epoch = Some(self.partitions[slot].epoch);
        self.links.send(slot, &Command::Redeliver(Redeliver { consumer_epoch, ..all }));
        let permits = self.forget(slot);
        self.replenish(slot, permits);
    }

    /// The message that a request is about, which the client then has no longer.
    fn answered(&mut self, request: &Request) -> Result<Id, Ending> {
        let id = request.message_id.as_ref().and_then(|id| Id::named(id, &self.links));
        let id = id.ok_or_else(|| unreadable("give the messageId of a message of this topic"))?;
        self.sent.remove(&id);
        Ok(id)
    }

    /// Sends the last acknowledgements, and waits until they are durable and the partitions are left.
    async fn leave(&mut self) -> Result<(), Refused> {
        self.send_acks();
        if let Some(publisher) = &mut self.dead_letters {
            // A message that is not known to be stored there stays unacknowledged.
            let _ = publisher.close().await;
            let _ = self.acknowledge_dead_letters();
            self.send_acks();
        }
        // What is left waits for a leader.
        while !self.acks.is_empty() || (self.unsubscribes && !self.links.are_open()) {
            let event = self.links.next(true).await?;
            if !matches!(event, Event::Frame(..)) {
                self.handle(event);
            }
        }
        let unsubscribes = self.unsubscribes;
        let request = |id| match unsubscribes {
            true => {
                Command::Unsubscribe(OfConsumer { consumer_id: id, request_id: id, force: None })
            }
            false => Command::CloseConsumer(Close::asked(id, id)),
        };
        self.links.finish(request).await
    }
}

/// Whether a message is the one of `position`, or lies before it. Without an index, a position means its whole entry.
fn is_up_to(id: Id, position: &MessageId) -> bool {
    let offset = |entry: u64, index: i32| entry.saturating_add(index.try_into().unwrap_or(0));
    let is_before = match position.batch_index.filter(|index| *index >= 0) {
        Some(index) => {
            offset(id.entry, id.batch.map_or(0, |it| it.0)) <= offset(position.entry, index)
        }
        None => id.entry <= position.entry,
    };
    // All ones stand for the place before the first message.
    is_before && id.ledger == position.ledger && position.entry != u64::MAX
}

fn unreadable(why: impl std::fmt::Display) -> Ending {
    Ending::failed(ErrorCode::Json, format!("Failed to de-serialize from JSON: {why}"))
}

impl Endpoint for Consumer {
    fn is_open(&self) -> bool {
        self.links.are_open()
            && !self.partitions.iter().any(|it| it.is_locating)
            && self.dead_letters.as_ref().is_none_or(Publisher::is_open)
    }

    fn has_room(&self) -> bool {
        self.nacks.len() < REMEMBERED_MAX
    }

    fn take(&mut self, request: &str, socket: &mut Socket) -> Result<(), Ending> {
        let request: Request = serde_json::from_str(request).map_err(unreadable)?;
        match request.r#type.as_deref() {
            Some("isEndOfTopic") => {
                let has_ended =
                    self.inbox.is_empty() && self.partitions.iter().all(|it| it.has_ended);
                socket.respond(json!({ "endOfTopic": has_ended }).to_string());
            }
            // A reader's acknowledgement only makes room for another message.
            _ if self.options.is_reader => drop(self.sent.pop_first()),
            Some("permit") => {
                let more =
                    request.permit_messages.ok_or_else(|| unreadable("give permitMessages"))?;
                self.permits = self.permits.saturating_add(more.into());
            }
            Some("negativeAcknowledge") => {
                let (id, due) =
                    (self.answered(&request)?, Instant::now() + self.options.nack_delay);
                self.nacks.entry(id.whole_entry()).or_insert(due);
                self.redeliver_by(due);
            }
            Some("unsubscribe") => {
                self.unsubscribes = true;
                return Err(Ending::normal());
            }
            // As in Pulsar, whatever its type.
            _ => {
                let id = self.answered(&request)?;
                self.acknowledge(id);
            }
        }
        Ok(())
    }

    fn give(&mut self, socket: &mut Socket) -> Result<(), Ending> {
        if !std::mem::replace(&mut self.has_socket, true) {
            (0..self.partitions.len()).for_each(|slot| self.replenish(slot, 0));
        }
        self.acknowledge_dead_letters()?;
        while self.may_send(socket) {
            if let Some(message) = self.inbox.next_message() {
                self.deliver(message, socket);
                continue;
            }
            let Some(entry) = self.inbox.pop() else { break };
            self.replenish(entry.id.slot, entry.permits());
            self.inbox.open(entry)?;
        }
        Ok(())
    }

    async fn work(&mut self) -> Result<(), Refused> {
        let dead_letters = async {
            match &mut self.dead_letters {
                Some(publisher) => publisher.work().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            event = self.links.next(self.inbox.has_room()) => self.handle(event?),
            worked = dead_letters => worked?,
            () = until(self.acks_due) => self.send_acks(),
            () = until(self.redelivery_due) => self.redeliver(),
        }
        Ok(())
    }

    async fn close(&mut self, _: &mut Socket, ending: Ending) -> Ending {
        let left = timeout(ending.wait_max, self.leave()).await;
        match left.unwrap_or_else(|_| Err(Refused::elsewhere())) {
            Err(refused) if self.unsubscribes => refused.into(),
            _ => ending,
        }
    }
}

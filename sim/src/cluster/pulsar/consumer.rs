//! A consumer of a durable subscription. It checks each message that it gets, and acknowledges some: one by one,
//! cumulatively, and within batches.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use thetis_pulsar::wire::{
    Ack, Command, Flow, Message, MessageId, OfConsumer, Redeliver, Seek, Subscribe,
    SubscriptionType,
};
use thetis_records::pulsar::client::unpack;
use thetis_records::pulsar::parse;
use thetis_types::clock::Clock as _;
use thetis_types::{Offset, schedule};

use super::ledger::Number;
use super::server::Connection;
use super::transactions::Transaction;
use super::{Clients, TOPIC};
use crate::chance::{below, once_in, one_of};

/// Numbers of the protocol.
const EARLIEST: i32 = 1;
const CUMULATIVE: i32 = 1;

/// More messages than a history has.
const PERMITS: u32 = 1_000_000;

/// A message as a consumer has got it.
#[derive(Clone)]
struct Received {
    number: Number,
    /// That of its batch.
    id: MessageId,
    index: usize,
    batch_size: usize,
}

impl Received {
    /// The id of its batch with an ack set, which has a bit for each message that `is_left`.
    fn id_with(&self, is_left: impl Fn(usize) -> bool) -> MessageId {
        let bits: i64 = (0..self.batch_size).filter(|it| is_left(*it)).map(|it| 1 << it).sum();
        let batch_size = i32::try_from(self.batch_size).ok().filter(|_| bits != 0);
        MessageId {
            ack_set: batch_size.map(|_| bits).into_iter().collect(),
            batch_size,
            ..self.id.clone()
        }
    }
}

/// A consumer while it is connected.
struct Session {
    connection: Connection,
    /// What was acknowledged before it subscribed.
    acknowledged: BTreeSet<Number>,
    /// What it has got and not acknowledged.
    held: BTreeMap<Offset, Received>,
}

pub(super) struct Consumer {
    subscription: &'static str,
    kind: SubscriptionType,
    /// Whether it asks for no receipt for some acknowledgements.
    pub(super) skips_receipts: bool,
    session: Option<Session>,
    /// All that it has got since the subscription was created.
    seen: BTreeMap<Offset, Received>,
}

impl Consumer {
    pub(super) fn new(subscription: &'static str, kind: SubscriptionType) -> Consumer {
        Consumer { subscription, kind, skips_receipts: false, session: None, seen: BTreeMap::new() }
    }

    fn is_shared(&self) -> bool {
        matches!(self.kind, SubscriptionType::Shared | SubscriptionType::KeyShared)
    }

    /// Takes the messages that have come, and does `act` with the connection. The connection ends if either fails.
    fn with_session(
        &mut self,
        clients: &Clients,
        act: impl FnOnce(&Consumer, &mut Session) -> Option<()>,
    ) -> Option<()> {
        let mut session = self.session.take().or_else(|| self.subscribe(clients))?;
        session.connection.poll()?;
        while let Some((message, bytes)) = session.connection.messages.pop_front() {
            self.check(clients, &mut session, &message, &bytes);
        }
        act(self, &mut session)?;
        self.session = Some(session);
        Some(())
    }

    /// Connects if need be. Returns the messages that it has got on this connection, and not acknowledged.
    pub(super) fn receive(&mut self, clients: &Clients) -> Option<BTreeSet<Number>> {
        self.with_session(clients, |_, _| Some(()))?;
        Some(self.session.as_ref()?.held.values().map(|it| it.number).collect())
    }

    pub(super) fn disconnect(&mut self) {
        self.session = None;
    }

    fn subscribe(&self, clients: &Clients) -> Option<Session> {
        let acknowledged = clients.ledger().acknowledged(self.subscription);
        let mut connection = clients.servers.connect_to_leader()?;
        let subscribe = Subscribe {
            topic: TOPIC.to_owned(),
            subscription: self.subscription.to_owned(),
            sub_type: self.kind.into(),
            initial_position: Some(EARLIEST),
            ..Subscribe::default()
        };
        let Command::Success(_) = connection.ask(&Command::Subscribe(Box::new(subscribe)))? else {
            return None;
        };
        schedule::note(format_args!("{}: subscribed", self.subscription));
        connection.send(&Command::Flow(Flow { consumer_id: 0, permits: PERMITS }), &[])?;
        Some(Session { connection, acknowledged, held: BTreeMap::new() })
    }

    fn check(&mut self, clients: &Clients, session: &mut Session, head: &Message, bytes: &Bytes) {
        let name = self.subscription;
        let singles = unpack(&parse(bytes).expect("it is a message")).expect("it is whole");
        for (index, (single, value)) in singles.iter().enumerate() {
            let is_left = head.ack_set.first().is_none_or(|bits| bits >> index & 1 == 1);
            if !is_left || single.compacted_out() {
                continue;
            }
            let number = str::from_utf8(value).ok().and_then(|it| it.parse().ok());
            let number: Number = number.expect("a value is the number of its message");
            let offset = Offset(head.message_id.entry + index as u64);
            schedule::note(format_args!("{name}: gets {number} at {offset}"));
            let due_ms = clients.ledger().deliver(number, offset);
            let is_again = session.acknowledged.contains(&number);
            assert!(!is_again, "{name} gets message {number}, which is acknowledged");
            if self.is_shared() {
                let is_due = due_ms <= Some(clients.time.wall_ms()) || clients.time.was_set();
                assert!(is_due, "{name} gets message {number} before its time");
            } else {
                let last = session.held.keys().next_back();
                assert!(last < Some(&offset), "{name} gets offset {offset} after {last:?}");
            }
            let (id, batch_size) = (head.message_id.clone(), singles.len());
            let received = Received { number, id, index, batch_size };
            self.seen.insert(offset, received.clone());
            session.held.insert(offset, received);
        }
    }

    /// Acknowledges most of what it has, each message by itself, and gives some back.
    pub(super) fn acknowledge_some(&mut self, clients: &Clients) -> Option<()> {
        self.with_session(clients, |this, session| {
            let chosen: Vec<_> = session.held.extract_if(.., |_, _| !once_in(4)).collect();
            for some in chosen.chunks(3) {
                this.acknowledge_each(clients, session, some, None)?;
            }
            match session.held.values().next().filter(|_| this.is_shared() && once_in(5)) {
                Some(received) => {
                    let message_ids = vec![received.id.clone()];
                    let again = Redeliver { message_ids, ..Redeliver::default() };
                    session.connection.send(&Command::Redeliver(again), &[])
                }
                None => Some(()),
            }
        })
    }

    /// Acknowledges all that it has. Whether any acknowledgement of its subscription has a receipt.
    pub(super) fn acknowledge_all(&mut self, clients: &Clients) -> Option<()> {
        self.with_session(clients, |this, session| {
            let all = Vec::from_iter(std::mem::take(&mut session.held));
            all.chunks(3).try_for_each(|it| this.acknowledge_each(clients, session, it, None))
        })?;
        (!clients.ledger().acknowledged(self.subscription).is_empty()).then_some(())
    }

    /// Acknowledges its oldest messages in a transaction.
    pub(super) fn acknowledge_in(
        &mut self,
        clients: &Clients,
        transaction: Transaction,
    ) -> Option<()> {
        self.with_session(clients, |this, session| {
            let chosen: Vec<_> = (0..=below(30)).map_while(|_| session.held.pop_first()).collect();
            let mut parts = chosen.chunks(10);
            parts.try_for_each(|it| this.acknowledge_each(clients, session, it, Some(transaction)))
        })
    }

    fn acknowledge_each(
        &self,
        clients: &Clients,
        session: &mut Session,
        messages: &[(Offset, Received)],
        transaction: Option<Transaction>,
    ) -> Option<()> {
        let ids = messages.iter().map(|(_, it)| it.id_with(|index| index != it.index));
        let ack = Ack { message_id: ids.collect(), ..Ack::default() };
        let numbers: Vec<_> = messages.iter().map(|(_, it)| it.number).collect();
        self.acknowledge(clients, session, ack, &numbers, transaction)
    }

    /// Acknowledges one of its messages and all before it.
    pub(super) fn acknowledge_cumulatively(&mut self, clients: &Clients) -> Option<()> {
        self.with_session(clients, |this, session| {
            let count = session.held.len().saturating_sub(one_of(&[0, 0, 1, 2]));
            let chosen: Vec<_> = (0..count).map_while(|_| session.held.pop_first()).collect();
            let Some((_, last)) = chosen.last() else { return Some(()) };
            let message_id = vec![last.id_with(|index| index > last.index)];
            let ack = Ack { message_id, ack_type: CUMULATIVE, ..Ack::default() };
            // Only what it has got: a message that the server has skipped stays in the backlog.
            let numbers: Vec<_> = chosen.iter().map(|(_, it)| it.number).collect();
            this.acknowledge(clients, session, ack, &numbers, None)
        })
    }

    fn acknowledge(
        &self,
        clients: &Clients,
        session: &mut Session,
        ack: Ack,
        numbers: &[Number],
        transaction: Option<Transaction>,
    ) -> Option<()> {
        let name = self.subscription;
        let request_id = (!self.skips_receipts || !once_in(4)).then_some(1);
        let ack = Ack { request_id, txnid_least_bits: transaction.map(|it| it.id), ..ack };
        clients.ledger().release(name, numbers, transaction.map(|it| it.index));
        schedule::note(format_args!("{name}: acknowledges {numbers:?}"));
        session.connection.send(&Command::Ack(ack), &[])?;
        if request_id.is_none() {
            return Some(());
        }
        let Command::AckResponse(response) = session.connection.response()? else { return None };
        schedule::note(format_args!("{name}: receipt for {numbers:?}: {:?}", response.message));
        response.error.is_none().then_some(())?;
        if transaction.is_none() {
            clients.ledger().acknowledge(name, numbers);
            clients.promised("pulsar: acknowledged", &session.connection.line);
        }
        Some(())
    }

    pub(super) fn seek_anywhere(&mut self, clients: &Clients) -> Option<()> {
        self.seek(clients, one_of(&[0, 1, 2, 5, 10, 20]))
    }

    /// Goes so many messages `back` from the last one that it has seen, perhaps into a batch. Only for the consumer of an
    /// exclusive subscription whose topic keeps everything.
    pub(super) fn seek(&mut self, clients: &Clients, back: usize) -> Option<()> {
        let (offset, to) = self.seen.iter().nth_back(back).or(self.seen.first_key_value())?;
        let connection = self.session.take()?.connection;
        let message_id = Some(to.id_with(|index| index >= to.index));
        let line = connection.line.clone();
        let responses = connection.ask_last(&Command::Seek(Seek { message_id, ..Seek::default() }));
        let is_confirmed = responses.iter().any(|it| matches!(it, Command::Success(_)));
        schedule::note(format_args!("{}: seek to {offset}: {responses:?}", self.subscription));
        clients.ledger().seek(self.subscription, *offset, is_confirmed);
        is_confirmed.then(|| clients.promised("pulsar: sought", &line))
    }

    /// Deletes the subscription. The next connection creates it again, at the start of the topic.
    pub(super) fn unsubscribe(&mut self, clients: &Clients) -> Option<()> {
        let connection = self.session.take()?.connection;
        let line = connection.line.clone();
        let responses = connection.ask_last(&Command::Unsubscribe(OfConsumer::default()));
        let is_confirmed = responses.iter().any(|it| matches!(it, Command::Success(_)));
        schedule::note(format_args!("{}: unsubscribe: {responses:?}", self.subscription));
        clients.ledger().seek(self.subscription, Offset(0), is_confirmed);
        is_confirmed.then(|| clients.promised("pulsar: unsubscribed", &line))
    }
}

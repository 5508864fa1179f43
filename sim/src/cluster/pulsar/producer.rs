//! A producer with a name, whose topic drops repeated messages. It sends again whatever has no receipt, and sometimes
//! messages that have had one for long, as a program does that starts from an old checkpoint.

use thetis_pulsar::wire::{self, Command};
use thetis_records::pulsar::client::{Compression, pack};
use thetis_records::pulsar::{Metadata, SingleMetadata};
use thetis_types::clock::Clock as _;
use thetis_types::{Offset, schedule};

use super::ledger::{Number, Sent};
use super::server::Connection;
use super::transactions::Transaction;
use super::{Clients, TOPIC};
use crate::chance::{below, once_in, one_of};

const DELAY_MS_MAX: u64 = 1_500;
/// Few, so that compaction removes most messages.
const KEYS: usize = 3;

/// A message, or a batch of them. Their numbers are their sequence ids.
struct Entry {
    numbers: Vec<Number>,
    due_ms: Option<i64>,
    transaction: Option<Transaction>,
}

pub(super) struct Producer {
    name: &'static str,
    connection: Option<Connection>,
    entries: Vec<Entry>,
    /// Entries before this one are not sent again.
    next: usize,
    /// The highest sequence id that has a receipt.
    confirmed: Option<u64>,
}

impl Producer {
    pub(super) fn new(name: &'static str) -> Producer {
        Producer { name, connection: None, entries: Vec::new(), next: 0, confirmed: None }
    }

    /// Sends a few entries, new or old.
    pub(super) fn step(&mut self, clients: &Clients) {
        if self.next == self.entries.len() {
            if once_in(4) {
                self.next = self.next.saturating_sub(one_of(&[1, 2, 5]));
            } else {
                (0..=below(2)).for_each(|_| self.add(clients, None));
            }
        }
        self.flush(clients);
        self.connection.take_if(|_| once_in(10));
    }

    /// Adds an entry to those that are to be sent.
    pub(super) fn add(&mut self, clients: &Clients, transaction: Option<Transaction>) {
        let count = one_of(&[1, 1, 2, 4]);
        let delay_ms = (count == 1 && once_in(2)).then(|| below(DELAY_MS_MAX).cast_signed());
        let due_ms = delay_ms.map(|ms| clients.time.wall_ms() + ms);
        let sent =
            || Sent { producer: self.name, transaction: transaction.map(|it| it.index), due_ms };
        let numbers = (0..count).map(|_| clients.ledger().send(sent())).collect();
        self.entries.push(Entry { numbers, due_ms, transaction });
    }

    /// Gives up the entries that have no receipt.
    pub(super) fn give_up(&mut self) {
        self.next = self.entries.len();
    }

    /// Sends all entries that have no receipt, and then waits for the receipts.
    pub(super) fn flush(&mut self, clients: &Clients) -> Option<()> {
        let mut connection = self.connection.take().or_else(|| self.connect(clients))?;
        for entry in &self.entries[self.next..] {
            self.send(clients, &mut connection, entry)?;
        }
        while let Some(entry) = self.entries.get(self.next) {
            let Command::SendReceipt(receipt) = connection.response()? else { return None };
            let (first, last) = entry.sequence_ids();
            assert_eq!(receipt.sequence_id, first, "receipts are out of order");
            let start = receipt.message_id.map(|id| id.entry).filter(|it| *it != u64::MAX);
            schedule::note(format_args!("{}: {:?} are at {start:?}", self.name, entry.numbers));
            for (index, number) in (0..).zip(&entry.numbers) {
                clients.ledger().store(*number, start.map(|start| Offset(start + index)));
            }
            self.confirmed = self.confirmed.max(Some(last));
            self.next += 1;
            let what = if start.is_some() { "pulsar: stored" } else { "pulsar: repeat dropped" };
            clients.promised(what, &connection.line);
        }
        self.connection = Some(connection);
        Some(())
    }

    fn connect(&self, clients: &Clients) -> Option<Connection> {
        let mut connection = clients.servers.connect_to_leader()?;
        let request = wire::Producer {
            topic: TOPIC.to_owned(),
            producer_name: Some(self.name.to_owned()),
            ..wire::Producer::default()
        };
        let Command::ProducerSuccess(success) =
            connection.ask(&Command::Producer(Box::new(request)))?
        else {
            return None;
        };
        let (name, confirmed) = (self.name, self.confirmed);
        let last = u64::try_from(success.last_sequence_id()).ok();
        assert!(last >= confirmed, "{name} is told {last:?}, and has a receipt for {confirmed:?}");
        Some(connection)
    }

    fn send(&self, clients: &Clients, connection: &mut Connection, entry: &Entry) -> Option<()> {
        let (sequence_id, last) = entry.sequence_ids();
        let count = i32::try_from(entry.numbers.len()).expect("there are few");
        let is_batch = count > 1;
        let metadata = Metadata {
            producer_name: self.name.to_owned(),
            sequence_id,
            highest_sequence_id: is_batch.then_some(last),
            num_messages_in_batch: is_batch.then_some(count),
            publish_time: clients.time.wall_ms().cast_unsigned(),
            deliver_at_time: entry.due_ms,
            ..Metadata::default()
        };
        let single = |number: &Number| {
            let value = number.to_string();
            let metadata = SingleMetadata {
                partition_key: Some((number % KEYS).to_string()),
                payload_size: i32::try_from(value.len()).expect("it is short"),
                ..SingleMetadata::default()
            };
            (metadata, value.into())
        };
        let singles: Vec<_> = entry.numbers.iter().map(single).collect();
        let message = pack(metadata, &singles, Compression::None).expect("nothing is compressed");
        let send = wire::Send {
            sequence_id,
            highest_sequence_id: is_batch.then_some(last),
            txnid_least_bits: entry.transaction.map(|it| it.id),
            ..wire::Send::default()
        };
        connection.send(&Command::Send(send), &message)
    }
}

impl Entry {
    /// The first and the last.
    fn sequence_ids(&self) -> (u64, u64) {
        (self.numbers[0] as u64, self.numbers[self.numbers.len() - 1] as u64)
    }
}

//! Sends entries to their bookies, and counts the responses: until each entry has its ack quorum, and after that, to learn
//! whether all bookies got it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use bytes::Bytes;

use super::bookie::{SLOW_ADD, TaggedResponse};
use super::watch::Watch;
use super::wire::{self, Request};
use super::{Client, Error, Ledger};

/// Entries that were sent together.
pub(super) struct SentEntries<'a> {
    client: &'a Client,
    ledger: &'a Ledger,
    /// By tag: the entry's place among them, and the bookie, until that has responded.
    awaited: Vec<Option<(usize, &'a str)>>,
    /// For each entry, the connections on which it was confirmed.
    stored: Vec<Vec<u64>>,
    responses: Receiver<TaggedResponse>,
    has_failures: bool,
}

impl<'a> SentEntries<'a> {
    /// Sends `bodies` as the entries from `first` on.
    pub(super) fn send(
        client: &'a Client,
        ledger: &'a Ledger,
        first: i64,
        bodies: &[Bytes],
    ) -> Self {
        let (reply, responses) = mpsc::channel();
        let mut awaited = Vec::new();
        // What was begun is finished from the reserve of full bookies. Otherwise nothing could be deleted or recovered.
        let is_urgent = ledger.is_in_recovery() || client.bookies.full().is_some();
        for (id, (place, body)) in (first..).zip(bodies.iter().enumerate()) {
            for name in ledger.write_set(id) {
                let request = Request::add(ledger, id, body.clone()).urgent_if(is_urgent);
                client.bookies.get(name).ask(request, awaited.len(), &reply);
                awaited.push(Some((place, name)));
            }
        }
        let stored = vec![Vec::new(); bodies.len()];
        SentEntries { client, ledger, awaited, stored, responses, has_failures: false }
    }

    /// Waits until each entry is on an ack quorum of bookies that would know a fence. Ends early if other bookies can take
    /// the place of slow ones, or if the caller `gives_up`, which it is asked after each second of silence.
    ///
    /// INVARIANT(ACK-DURABLE): a recovery must fence one of these bookies, and finds the entry there. So a FENCED from
    /// another bookie that arrives later takes nothing back.
    pub(super) fn await_quorum(
        &mut self,
        mut watch: Option<&mut Watch>,
        gives_up: &dyn Fn(&Error) -> bool,
    ) -> Result<(), Error> {
        let (client, ledger) = (self.client, self.ledger);
        let mut unconfirmed = None;
        loop {
            let responded = self.fewest(|_| true);
            if responded >= ledger.ack_quorum() {
                let Some(watch) = &mut watch else { return Ok(()) };
                if self.fewest(|it| watch.trusts(it)) >= ledger.ack_quorum() {
                    return watch.finish_read();
                }
                if unconfirmed.is_none() {
                    match watch.confirm(client, ledger) {
                        // The older connections may still make a quorum.
                        Err(error @ Error::Away(_)) => unconfirmed = Some(error),
                        outcome => return outcome,
                    }
                }
            }
            let failure =
                || unconfirmed.clone().unwrap_or_else(|| client.bookies.too_few(responded));
            match self.responses.recv_timeout(SLOW_ADD) {
                Ok(response) => self.take(response)?,
                Err(RecvTimeoutError::Timeout) if !self.drop_slow() && !gives_up(&failure()) => {}
                Err(_) => return Err(failure()),
            }
        }
    }

    fn take(&mut self, response: TaggedResponse) -> Result<(), Error> {
        let (place, _) = self.awaited[response.tag].take().expect("a request has one response");
        match response.outcome.map(|it| it.status) {
            Ok(wire::OK) => self.stored[place].push(response.connection),
            Ok(wire::FENCED) => return Err(Error::Fenced(self.ledger.id)),
            _ => self.has_failures = true,
        }
        Ok(())
    }

    /// The fewest connections that count for any one entry.
    fn fewest(&self, counts: impl Fn(u64) -> bool) -> usize {
        let counted = |connections: &Vec<u64>| connections.iter().filter(|it| counts(**it)).count();
        self.stored.iter().map(counted).min().unwrap_or(usize::MAX)
    }

    /// Marks the bookies that keep an entry from its quorum, if there are enough others. Returns whether it did. Where no
    /// bookie has responded, the delay may as well be this node's.
    fn drop_slow(&self) -> bool {
        let (bookies, ack_quorum) = (&self.client.bookies, self.ledger.ack_quorum());
        let lacking =
            self.awaited.iter().flatten().filter(|it| self.stored[it.0].len() < ack_quorum);
        let slow = BTreeSet::from_iter(lacking.map(|(_, name)| *name));
        let others = bookies.sound().into_iter().filter(|name| !slow.contains(name.as_str()));
        let can_drop = !slow.is_empty()
            && self.stored.iter().any(|connections| !connections.is_empty())
            && others.count() >= ack_quorum;
        if can_drop {
            slow.into_iter().for_each(|name| bookies.get(name).note_slow_add());
        }
        can_drop
    }
}

/// The responses of a ledger's bookies that came after the ack quorum.
#[derive(Default)]
pub(super) struct LateResponses {
    /// Each request ends within the timeout, which bounds this.
    awaited: VecDeque<Receiver<TaggedResponse>>,
    has_failures: bool,
}

impl LateResponses {
    pub(super) fn follow(&mut self, sent: SentEntries<'_>) {
        self.has_failures |= sent.has_failures;
        self.awaited.push_back(sent.responses);
        self.are_all_stored(Duration::ZERO);
    }

    /// Whether every bookie has every entry that it was sent. Waits at most `silence_max` for each response.
    pub(super) fn are_all_stored(&mut self, silence_max: Duration) -> bool {
        while let Some(responses) = self.awaited.front().filter(|_| !self.has_failures) {
            match responses.recv_timeout(silence_max) {
                Ok(it) => self.has_failures = !it.outcome.is_ok_and(|it| it.status == wire::OK),
                Err(RecvTimeoutError::Disconnected) => drop(self.awaited.pop_front()),
                Err(RecvTimeoutError::Timeout) => return false,
            }
        }
        self.awaited.clear();
        !self.has_failures
    }
}

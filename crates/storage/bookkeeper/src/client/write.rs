//! Adding entries to a ledger: the quorum, replacing bookies that fail, closing.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;

use super::bookie::TaggedResponse;
use super::ledger::Entry;
use super::watch::Watch;
use super::wire::{self, Request};
use super::{CONFLICTS_MAX, Client, Error, Ledger, Purpose};

/// Entries that are on their way at once.
const IN_FLIGHT_MAX: usize = 64;
/// How often a replacement is looked for while a bookie is away and the others make a quorum.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Pause between two tries without a quorum.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The one client that adds to a ledger.
pub struct Writer {
    client: Arc<Client>,
    ledger: Ledger,
    /// All entries below are acknowledged.
    next: i64,
    /// Their bytes.
    pub(super) length: u64,
    /// When a replacement may be looked for again.
    look_at: Duration,
    /// An ensemble that metadata may name already. Nothing is added until that is settled: an entry that the old
    /// ensemble acknowledged would be looked for on the new one.
    proposed: Option<Vec<String>>,
    /// Why an add was given up. Its entries may be on bookies, so their ids must not be given to others.
    failure: Option<Error>,
    /// None in a recovery, which acknowledges nothing before it has closed the ledger.
    watch: Option<Watch>,
}

impl Writer {
    pub(super) fn new(client: &Arc<Client>, ledger: Ledger, next: i64) -> Writer {
        let client = Arc::clone(client);
        Writer {
            client,
            ledger,
            next,
            length: 0,
            look_at: Duration::ZERO,
            proposed: None,
            failure: None,
            watch: None,
        }
    }

    pub(super) fn watched(self, watch: Watch) -> Writer {
        Writer { watch: Some(watch), ..self }
    }

    /// The ledger as it is now.
    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// How many entries are acknowledged.
    pub(crate) fn acknowledged(&self) -> i64 {
        self.next
    }

    /// Adds entries, and returns the id of the first when each is on an ack quorum. While bookies or metadata are away it
    /// tries again for as long as `insists`, which is told why, returns true.
    ///
    /// # Errors
    /// The ledger is fenced or deleted, or the caller gave up. Some of the entries may be in the ledger; the writer
    /// takes no more.
    pub fn add(
        &mut self,
        entries: &[Bytes],
        insists: &dyn Fn(&Error) -> bool,
    ) -> Result<i64, Error> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let first = self.next;
        for part in entries.chunks(IN_FLIGHT_MAX) {
            let mut length = self.length;
            let wrap = |(id, data): (i64, &Bytes)| {
                length += data.len() as u64;
                self.ledger.wrap(&Entry {
                    id,
                    confirmed: self.next - 1,
                    length,
                    data: data.clone(),
                })
            };
            let bodies: Vec<Bytes> = (self.next..).zip(part).map(wrap).collect();
            self.store(&bodies, insists).inspect_err(|error| self.failure = Some(error.clone()))?;
            self.length = length;
        }
        Ok(first)
    }

    /// Adds the next entries, as bookies store them.
    pub(super) fn store(
        &mut self,
        bodies: &[Bytes],
        insists: &dyn Fn(&Error) -> bool,
    ) -> Result<(), Error> {
        let mut tries = 0;
        loop {
            match self.replace_failed().and_then(|()| self.send(bodies)) {
                // At once, with other bookies if there are any.
                Err(Error::Away(_)) if tries == 0 => {}
                Err(error @ Error::Away(_)) if insists(&error) => std::thread::sleep(RETRY_AFTER),
                outcome => return outcome,
            }
            // The next try lists the bookies again, and so also finds out whether they are full.
            (tries, self.look_at) = (1, Duration::ZERO);
        }
    }

    pub(super) fn send(&mut self, bodies: &[Bytes]) -> Result<(), Error> {
        let (reply, answers) = mpsc::channel();
        let mut end = self.next;
        // What was begun is finished from the reserve of full bookies. Otherwise nothing could be deleted or recovered.
        let is_urgent = self.ledger.is_in_recovery() || self.client.full().is_some();
        for (tag, body) in bodies.iter().enumerate() {
            for name in self.ledger.write_set(end) {
                self.client.bookie(name).ask(
                    Request::add(&self.ledger, end, body.clone()).urgent_if(is_urgent),
                    tag,
                    &reply,
                );
            }
            end += 1;
        }
        drop(reply);
        if let Some(watch) = &mut self.watch {
            watch.begin_read(&self.client, &self.ledger);
        }
        self.await_quorum(bodies.len(), &answers)?;
        self.next = end;
        Ok(())
    }

    /// Waits until each of `count` entries is on an ack quorum of bookies that would know a fence.
    ///
    /// INVARIANT(ACK-DURABLE): a recovery must fence one of these bookies, and finds the entry there. So a FENCED from
    /// another bookie that arrives later takes nothing back.
    fn await_quorum(
        &mut self,
        count: usize,
        answers: &mpsc::Receiver<TaggedResponse>,
    ) -> Result<(), Error> {
        let Writer { client, ledger, watch, .. } = self;
        // For each entry, the connections on which it was confirmed.
        let mut stored = vec![Vec::new(); count];
        let mut unconfirmed = None;
        loop {
            let responded = fewest(&stored, |_| true);
            if responded >= ledger.ack_quorum() {
                let Some(watch) = watch else { return Ok(()) };
                if fewest(&stored, |it| watch.trusts(it)) >= ledger.ack_quorum() {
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
            let Ok(answer) = answers.recv() else {
                return Err(unconfirmed.unwrap_or_else(|| client.too_few(responded)));
            };
            match answer.outcome.map(|response| response.status) {
                Ok(wire::OK) => stored[answer.tag].push(answer.connection),
                Ok(wire::FENCED) => return Err(Error::Fenced(ledger.id)),
                _ => {}
            }
        }
    }

    /// Changes the ensemble if one of its bookies has failed and another one is free.
    fn replace_failed(&mut self) -> Result<(), Error> {
        let client = &self.client;
        let (_, current) = self.ledger.ensemble();
        if self.proposed.is_none()
            && client.clock.monotonic() >= self.look_at
            && current.iter().any(|name| client.has_failed(name))
        {
            // Without metadata the rest of the ensemble may still make a quorum.
            let mut free = client.bookies_in_order(Purpose::Finish).unwrap_or_default();
            free.retain(|name| !current.contains(name) && !client.has_failed(name));
            let replace = |name: &String| {
                free.pop_if(|_| client.has_failed(name)).unwrap_or_else(|| name.clone())
            };
            self.proposed =
                Some(current.iter().map(replace).collect()).filter(|next| next != current);
            self.look_at = client.clock.monotonic() + LOOK_EVERY;
        }
        let Some(bookies) = self.proposed.clone() else { return Ok(()) };
        let first = self.next;
        match self.ledger.is_in_recovery() {
            // Stored when the ledger is closed. Until then another recovery must look where the writer wrote.
            true => self.ledger.change_ensemble(first, bookies.clone()),
            false => self.change(|ledger| ledger.change_ensemble(first, bookies.clone()))?,
        }
        tracing::info!(ledger = self.ledger.id, first, ?bookies, "a ledger has another ensemble");
        self.proposed = None;
        Ok(())
    }

    /// Changes the metadata, for as long as no other client has begun to close the ledger. BookKeeper's repair changes
    /// earlier ensembles at any time.
    fn change(&mut self, change: impl Fn(&mut Ledger)) -> Result<(), Error> {
        let mut ledger = self.ledger.clone();
        for _ in 0..CONFLICTS_MAX {
            change(&mut ledger);
            if self.client.registry.save(&mut ledger)? {
                self.ledger = ledger;
                return Ok(());
            }
            ledger = self.client.reread(&ledger)?;
            if !ledger.is_open() {
                return Err(Error::Fenced(ledger.id));
            }
        }
        Err(Error::contended(&format!("ledger {}", ledger.id)))
    }

    /// Ends the ledger after what was acknowledged.
    ///
    /// # Errors
    /// Metadata is away, or another client closes or deletes the ledger. [`Client::recover`] tells where it ends.
    pub fn close(&mut self) -> Result<Ledger, Error> {
        let (entries, length) = (self.next, self.length);
        self.change(|ledger| ledger.close(entries, length))?;
        Ok(self.ledger.clone())
    }
}

/// The fewest connections that count for any one entry.
fn fewest(stored: &[Vec<u64>], counts: impl Fn(u64) -> bool) -> usize {
    let counted = |connections: &Vec<u64>| connections.iter().filter(|it| counts(**it)).count();
    stored.iter().map(counted).min().unwrap_or(usize::MAX)
}

//! Adding entries to a ledger: trying again, replacing bookies that fail, closing. `quorum` counts the responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::condition::Standing;
use super::ledger::Entry;
use super::quorum::{LateResponses, SentEntries};
use super::watch::Watch;
use super::{CONFLICTS_MAX, Client, Error, Ledger};

/// Entries that are on their way at once.
const IN_FLIGHT_MAX: usize = 64;
/// How often a replacement is looked for while a bookie is away and the others make a quorum.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Pause between two tries without a quorum.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// How long a close waits for a bookie outside the ack quorum. Without its response, the ledger is checked later.
const LATE_RESPONSE_MAX: Duration = Duration::from_millis(100);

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
    late: LateResponses,
    /// The last acknowledged entry, as bookies store it.
    last: Option<Bytes>,
    /// Whether the caller can go on in a new ledger, and is to get [`Error::Stranded`] instead of waiting.
    pub(crate) may_leave: bool,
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
            late: LateResponses::default(),
            last: None,
            may_leave: false,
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

    pub(crate) fn is_stranded(&self) -> bool {
        matches!(self.failure, Some(Error::Stranded(_)))
    }

    /// Adds entries, and returns the id of the first when each is on an ack quorum. While bookies or metadata are away it
    /// tries again for as long as `insists`, which is told why, returns true.
    ///
    /// # Errors
    /// The ledger is fenced, deleted or stranded, or the caller gave up. Some of the entries may be in the ledger; the writer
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
        let client = Arc::clone(&self.client);
        let gives_up = |error: &Error| !client.is_reachable() && !insists(error);
        let mut is_first_try = true;
        loop {
            match self.replace_failed().and_then(|()| self.send(self.next, bodies, &gives_up)) {
                Ok(()) => break,
                // At once, with other bookies if there are any.
                Err(Error::Away(_)) if is_first_try => {}
                Err(error @ Error::Away(_)) if insists(&error) => std::thread::sleep(RETRY_AFTER),
                Err(error) => return Err(error),
            }
            // The next try lists the bookies again, and so also finds out whether they are full.
            (is_first_try, self.look_at) = (false, Duration::ZERO);
        }
        self.next += i64::try_from(bodies.len()).expect("they are at most IN_FLIGHT_MAX");
        self.last = bodies.last().cloned();
        Ok(())
    }

    /// One try to get `bodies` to an ack quorum, as the entries from `first` on.
    pub(super) fn send(
        &mut self,
        first: i64,
        bodies: &[Bytes],
        gives_up: &dyn Fn(&Error) -> bool,
    ) -> Result<(), Error> {
        let mut sent = SentEntries::send(&self.client, &self.ledger, first, bodies);
        if let Some(watch) = &mut self.watch {
            watch.begin_read(&self.client, &self.ledger);
        }
        sent.await_quorum(self.watch.as_mut(), gives_up)?;
        self.late.follow(sent);
        Ok(())
    }

    /// Whether no other client had recovered the ledger when this was called. Sends the last entry again, which changes nothing.
    pub(crate) fn is_unfenced(&mut self) -> bool {
        let Some(last) = self.last.clone().filter(|_| self.failure.is_none()) else { return false };
        self.send(self.next - 1, &[last], &|_| true).is_ok()
    }

    /// Changes the ensemble if one of its bookies has failed and another one is free. If none is, and the others make no
    /// quorum, the entries need another ledger.
    fn replace_failed(&mut self) -> Result<(), Error> {
        let client = Arc::clone(&self.client);
        let (bookies, now) = (&client.bookies, client.clock.monotonic());
        let is_sound = |name: &str| bookies.standing(name) == Standing::Sound;
        let (_, current) = self.ledger.ensemble();
        if self.proposed.is_some() || now < self.look_at || current.iter().all(|it| is_sound(it)) {
            return self.settle_ensemble();
        }
        self.look_at = now + LOOK_EVERY;
        let replaced =
            || Some(bookies.mended(current, &|it| !is_sound(it), 0)).filter(|it| it != current);
        let is_worth_a_look = !self.ledger.has_quorum(is_sound) || replaced().is_some();
        // Without metadata the rest of the ensemble may still make a quorum.
        if !is_worth_a_look || bookies.refresh().is_err() {
            return Ok(());
        }
        self.proposed = replaced();
        self.settle_ensemble()?;
        if self.ledger.has_quorum(is_sound) {
            return Ok(());
        }
        if self.ledger.is_in_recovery() {
            // A recovery cannot leave. It sends the entries to the whole ensemble, where the quorum may be.
            self.ledger.mend(usize::MAX, <[String]>::to_vec);
        } else if self.may_leave && bookies.sound().len() >= self.ledger.ack_quorum() {
            return Err(Error::Stranded(self.ledger.id));
        }
        Ok(())
    }

    fn settle_ensemble(&mut self) -> Result<(), Error> {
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
        let is_replicated = self.ledger.is_open()
            && !self.client.is_short(&self.ledger)
            && self.late.are_all_stored(LATE_RESPONSE_MAX);
        self.change(|ledger| {
            ledger.close(entries, length);
            if is_replicated {
                ledger.mark_replicated();
            }
        })?;
        Ok(self.ledger.clone())
    }
}

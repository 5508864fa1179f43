//! Closing a ledger whose writer may still run:
//!
//! 1. Metadata says that it is in recovery: the writer cannot change its ensemble any more.
//! 2. Bookies are fenced until no ack quorum is left without one: the writer acknowledges nothing any more.
//! 3. Each entry that may have been acknowledged is written to a quorum again.
//! 4. Metadata says where the ledger ends.
//!
//! A bookie that is silent or fails says nothing: it never counts as one that lacks an entry.

use std::sync::{Arc, mpsc};

use super::ledger::Entry;
use super::wire::{self, Request};
use super::{Client, Error, Ledger, Writer};

/// How often a recovery begins again because other clients change the ledger.
const TRIES_MAX: usize = 8;

impl Client {
    /// Returns `ledger` closed, with every entry that its writer has acknowledged or ever will.
    ///
    /// # Errors
    /// Too few bookies answer, or metadata does not. Another call goes on.
    pub fn recover(self: &Arc<Client>, mut ledger: Ledger) -> Result<Ledger, Error> {
        for _ in 0..TRIES_MAX {
            if ledger.entries().is_some() {
                return Ok(ledger);
            }
            let has_begun = ledger.is_in_recovery();
            ledger.begin_recovery();
            if has_begun || self.registry.save(&mut ledger)? {
                match self.complete(&ledger) {
                    Err(Error::Fenced(_)) => {}
                    outcome => return outcome,
                }
            }
            ledger = self.ledger(ledger.id)?;
        }
        Err(Error::Away(format!("other clients keep changing ledger {}", ledger.id)))
    }

    /// How many entries are known to be acknowledged. Fences nothing.
    pub(crate) fn surely_acknowledged(&self, ledger: &Ledger) -> Result<i64, Error> {
        ledger.entries().map_or_else(|| self.fence(&ledger.without_fencing()), Ok)
    }

    /// `ledger` as a recovery would close it now. Fences and changes nothing.
    pub(crate) fn as_if_recovered(&self, ledger: Ledger) -> Result<Ledger, Error> {
        if ledger.entries().is_some() {
            return Ok(ledger);
        }
        let (mut next, mut ledger) = (self.surely_acknowledged(&ledger)?, ledger.without_fencing());
        while self.find(&ledger, next)?.is_some() {
            next += 1;
        }
        ledger.close(next, 0);
        Ok(ledger)
    }

    fn complete(self: &Arc<Client>, ledger: &Ledger) -> Result<Ledger, Error> {
        let mut next = self.fence(ledger)?;
        let mut writer = Writer::new(self, ledger.clone(), next);
        if next > 0 {
            writer.length = self.read(&mut ledger.clone(), &[next - 1])?[0].length;
        }
        while let Some(entry) = self.find(ledger, next)? {
            writer.store(&[ledger.wrap(&entry)], &|_| false)?;
            (writer.length, next) = (entry.length, next + 1);
        }
        writer.close()
    }

    /// Returns the first entry that is not known to be acknowledged.
    fn fence(&self, ledger: &Ledger) -> Result<i64, Error> {
        let (first, ensemble) = ledger.ensemble();
        let mut unfenced: Vec<&str> = ensemble.iter().map(String::as_str).collect();
        let mut next = first;
        for (name, last) in self.ask_all(ledger, unfenced.clone(), wire::LAST_ENTRY) {
            // A repaired entry may confirm entries that this bookie lacks; those are looked for one by one.
            next = last.map_or(next, |it| next.max(it.confirmed.saturating_add(1).min(it.id)));
            unfenced.retain(|other| *other != name);
            let can_pass = |entry| {
                ledger.write_set(entry).iter().filter(|it| unfenced.contains(it)).count()
                    >= ledger.ack_quorum()
            };
            if !(first..).take(ensemble.len()).any(can_pass) {
                return Ok(next);
            }
        }
        Err(self.bookies.explain(format!("too few bookies respond to fence ledger {}", ledger.id)))
    }

    /// An entry; `None` if so many fenced bookies lack it that it cannot have been acknowledged.
    fn find(&self, ledger: &Ledger, id: i64) -> Result<Option<Entry>, Error> {
        let bookies = ledger.write_set(id);
        let mut may_have = bookies.len();
        for (_, entry) in self.ask_all(ledger, bookies, id) {
            may_have -= 1;
            if entry.is_some() || may_have < ledger.ack_quorum() {
                return Ok(entry);
            }
        }
        Err(self.unreadable(ledger, id))
    }

    /// Fences bookies and asks them for an entry. Returns the clear answers, as they come.
    fn ask_all<'a>(
        &self,
        ledger: &'a Ledger,
        names: Vec<&'a str>,
        id: i64,
    ) -> impl Iterator<Item = (&'a str, Option<Entry>)> {
        let (reply, answers) = mpsc::channel();
        for (tag, name) in names.iter().enumerate() {
            self.bookies.get(name).ask(Request::read(ledger, id), tag, &reply);
        }
        answers.into_iter().filter_map(move |answer| {
            let response = answer.outcome.ok()?;
            let entry = match response.status {
                wire::NO_LEDGER | wire::NO_ENTRY => None,
                _ => Some(
                    ledger
                        .verify(response.found.body)
                        .filter(|it| id == wire::LAST_ENTRY || it.id == id)?,
                ),
            };
            Some((names[answer.tag], entry))
        })
    }
}

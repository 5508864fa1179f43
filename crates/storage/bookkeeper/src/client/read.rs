//! Reading entries that are known to be acknowledged, from whichever of their bookies has them.

use std::sync::mpsc;

use super::ledger::Entry;
use super::wire::Request;
use super::{Client, Error, Ledger};

/// Entries that one caller asks for at once.
const IN_FLIGHT_MAX: usize = 64;

impl Client {
    /// The entries with these ids. Brings `ledger` up to date if they are not where it says: BookKeeper's repair moves
    /// entries to other bookies.
    ///
    /// # Errors
    /// No bookie that answers has one of them whole.
    pub fn read(&self, ledger: &mut Ledger, ids: &[i64]) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::with_capacity(ids.len());
        for part in ids.chunks(IN_FLIGHT_MAX) {
            entries.extend(self.read_at_once(ledger, part).or_else(|_| {
                *ledger = self.reread(ledger)?;
                self.read_at_once(ledger, part)
            })?);
        }
        Ok(entries)
    }

    fn read_at_once(&self, ledger: &Ledger, ids: &[i64]) -> Result<Vec<Entry>, Error> {
        let mut untried: Vec<_> = ids.iter().map(|id| ledger.write_set(*id)).collect();
        let (reply, answers) = mpsc::channel();
        let mut ask = |tag: usize| {
            untried[tag].sort_by_cached_key(|name| !self.has_failed(name));
            let name = untried[tag].pop().ok_or_else(|| self.unreadable(ledger, ids[tag]))?;
            self.bookie(name).ask(Request::read(ledger, ids[tag]), tag, &reply);
            Ok::<(), Error>(())
        };
        (0..ids.len()).try_for_each(&mut ask)?;
        let mut found = Vec::with_capacity(ids.len());
        while found.len() < ids.len() {
            let answer = answers.recv().expect("a sender is kept here");
            let entry = answer.outcome.ok().and_then(|response| ledger.verify(response.found.body));
            match entry.filter(|entry| entry.id == ids[answer.tag]) {
                Some(entry) => found.push((answer.tag, entry)),
                None => ask(answer.tag)?,
            }
        }
        found.sort_by_key(|(tag, _)| *tag);
        Ok(found.into_iter().map(|(_, entry)| entry).collect())
    }

    pub(super) fn unreadable(&self, ledger: &Ledger, entry: i64) -> Error {
        let bookies = ledger.write_set(entry).join(", ");
        let what = format!("entry {entry} of ledger {} cannot be read from {bookies}", ledger.id);
        Error::Away([vec![what], self.troubles()].concat().join("; "))
    }
}

//! Reading entries that are known to be acknowledged. The quickest of their bookies is asked first, and the next one as soon
//! as that is late.

use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use super::bookie::TaggedResponse;
use super::ledger::Entry;
use super::wire::Request;
use super::{Client, Error, Ledger};

/// Entries that one caller asks for at once.
const IN_FLIGHT_MAX: usize = 64;
/// Reads up to this time count as equally quick.
const QUICK: Duration = Duration::from_millis(25);
/// The least silence after which another bookie is asked too. Where all are slow, it is twice the time of the quickest.
const SECOND_READ_AFTER: Duration = Duration::from_millis(100);
/// The silence of all bookies after which metadata is asked whether the entries have moved.
const REREAD_AFTER: Duration = Duration::from_secs(1);

/// One entry that is being read.
struct WantedEntry {
    id: i64,
    asked: Vec<String>,
    /// How many of those have not responded yet.
    awaited: usize,
    found: Option<Entry>,
}

/// The reads of one call.
struct ReadRound<'a> {
    client: &'a Client,
    ledger: &'a mut Ledger,
    wanted: Vec<WantedEntry>,
    reply: Sender<TaggedResponse>,
    /// What became of reading the metadata again. Until that is tried, bookies that have failed or left are not asked.
    reread: Option<Result<(), Error>>,
}

impl Client {
    /// The entries with these ids. Brings `ledger` up to date if they are not where it says: a repair moves entries to
    /// other bookies.
    ///
    /// # Errors
    /// No bookie that responds has one of them whole.
    pub fn read(&self, ledger: &mut Ledger, ids: &[i64]) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::with_capacity(ids.len());
        for part in ids.chunks(IN_FLIGHT_MAX) {
            entries.extend(self.read_at_once(ledger, part)?);
        }
        Ok(entries)
    }

    fn read_at_once(&self, ledger: &mut Ledger, ids: &[i64]) -> Result<Vec<Entry>, Error> {
        let (reply, responses) = mpsc::channel();
        let wanted = |&id| WantedEntry { id, asked: Vec::new(), awaited: 0, found: None };
        let wanted = ids.iter().map(wanted).collect();
        let mut round = ReadRound { client: self, ledger, wanted, reply, reread: None };
        (0..ids.len()).try_for_each(|tag| round.keep_asking(tag))?;
        let mut silence = Duration::ZERO;
        while let Some(first) = round.wanted.iter().find(|it| it.found.is_none()) {
            let wait = round.wait_for(first.id);
            match responses.recv_timeout(wait) {
                Ok(response) => {
                    silence = Duration::ZERO;
                    round.take(response)?;
                }
                Err(_) => {
                    silence += wait;
                    round.ask_others(silence);
                }
            }
        }
        Ok(round.wanted.into_iter().filter_map(|it| it.found).collect())
    }

    pub(super) fn unreadable(&self, ledger: &Ledger, entry: i64) -> Error {
        let bookies = ledger.write_set(entry).join(", ");
        let what = format!("entry {entry} of ledger {} cannot be read from {bookies}", ledger.id);
        self.bookies.explain(what)
    }
}

impl ReadRound<'_> {
    /// How long to wait for the bookies that were asked for this entry.
    fn wait_for(&self, entry: i64) -> Duration {
        let bookies = &self.client.bookies;
        let there = self.ledger.write_set(entry).into_iter().filter(|it| bookies.is_there(it));
        let quickest = there.map(|name| bookies.get(name).read_time()).min();
        (quickest.unwrap_or_default() * 2).clamp(SECOND_READ_AFTER, REREAD_AFTER)
    }

    fn take(&mut self, response: TaggedResponse) -> Result<(), Error> {
        let wanted = &mut self.wanted[response.tag];
        wanted.awaited -= 1;
        if wanted.found.is_some() {
            return Ok(());
        }
        let entry = response.outcome.ok().and_then(|it| self.ledger.verify(it.found.body));
        wanted.found = entry.filter(|entry| entry.id == wanted.id);
        if wanted.found.is_some() { Ok(()) } else { self.keep_asking(response.tag) }
    }

    /// Fails if no bookie is left that could have the entry.
    fn keep_asking(&mut self, tag: usize) -> Result<(), Error> {
        self.ask_next(tag);
        if self.wanted[tag].awaited == 0 {
            self.reread_once();
            self.ask_next(tag);
        }
        if self.wanted[tag].awaited > 0 {
            return Ok(());
        }
        self.reread.clone().unwrap_or(Ok(()))?;
        Err(self.client.unreadable(self.ledger, self.wanted[tag].id))
    }

    /// Asks one more bookie for each entry that has not come.
    fn ask_others(&mut self, silence: Duration) {
        if silence >= REREAD_AFTER {
            self.reread_once();
        }
        for tag in 0..self.wanted.len() {
            if let WantedEntry { found: None, asked, .. } = &self.wanted[tag] {
                asked.last().inspect(|it| self.client.bookies.get(it).note_late_read(silence));
                self.ask_next(tag);
            }
        }
    }

    fn reread_once(&mut self) {
        if self.reread.is_none() {
            self.reread = Some(self.client.reread(self.ledger).map(|now| *self.ledger = now));
        }
    }

    fn ask_next(&mut self, tag: usize) {
        let (bookies, wanted) = (&self.client.bookies, &mut self.wanted[tag]);
        let mut names = self.ledger.write_set(wanted.id);
        names.retain(|name| {
            !wanted.asked.iter().any(|it| it == name)
                && (self.reread.is_some() || bookies.is_there(name))
        });
        // Among equals, a ledger is always read from the same bookie, which can then read ahead.
        let of_ledger = crc32c::crc32c(&self.ledger.id.to_le_bytes());
        let rank = |name: &&str| {
            let time = bookies.get(name).read_time().max(QUICK);
            (!bookies.is_there(name), time, crc32c::crc32c_append(of_ledger, name.as_bytes()))
        };
        if let Some(name) = names.into_iter().min_by_key(rank) {
            bookies.get(name).ask(Request::read(self.ledger, wanted.id), tag, &self.reply);
            wanted.asked.push(name.to_owned());
            wanted.awaited += 1;
        }
    }
}

//! Reads every replica of a ledger's entries, and says which bookies do not have theirs. `repair` copies them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::mpsc;

use super::wire::{self, Request, Response};
use super::{Client, Ledger};

/// Entries that are asked for at once, each from all its bookies.
const IN_FLIGHT_MAX: usize = 32;

/// What is wrong with a bookie's replica of an entry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Flaw {
    Missing,
    Damaged,
    /// The bookie gave no response, or an error.
    Unread(String),
}

/// The entries of one ledger that have the same flaw on one bookie.
#[derive(Debug)]
pub(crate) struct BadReplica {
    ledger: i64,
    pub(super) bookie: String,
    flaw: Flaw,
    /// In order, and at least one.
    pub(super) entries: Vec<i64>,
}

/// One pass over some ledgers.
pub(crate) struct Census<'a> {
    client: &'a Client,
    /// Bookies that have failed, and how. They are not asked again, because each request may take the whole timeout.
    failed: BTreeMap<String, String>,
}

impl BadReplica {
    /// Whether the bookie has responded, so that its replica is known to be lost.
    pub(crate) fn is_lost(&self) -> bool {
        !matches!(self.flaw, Flaw::Unread(_))
    }
}

impl fmt::Display for BadReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BadReplica { ledger, bookie, flaw, entries } = self;
        write!(f, "entry {} of ledger {ledger} ", entries[0])?;
        match flaw {
            Flaw::Missing => write!(f, "is missing on bookie {bookie}")?,
            Flaw::Damaged => write!(f, "is damaged on bookie {bookie}")?,
            Flaw::Unread(why) => write!(f, "cannot be read: {why}")?,
        }
        match entries[1..] {
            [] => Ok(()),
            [.., last] => {
                write!(f, "; the same for {} more, up to entry {last}", entries.len() - 1)
            }
        }
    }
}

impl Census<'_> {
    pub(crate) fn new(client: &Client) -> Census<'_> {
        Census { client, failed: BTreeMap::new() }
    }

    /// The same, but asks none of the ledger's bookies that are known to be away.
    pub(super) fn without_absent<'a>(client: &'a Client, ledger: &Ledger) -> Census<'a> {
        let absent = ledger.bookies().into_iter().filter(|it| !client.bookies.is_there(it));
        Census {
            client,
            failed: absent.map(|name| (name, "it is unavailable".to_owned())).collect(),
        }
    }

    /// Checks these entries of `ledger`, which are acknowledged, on every bookie of their write sets.
    pub(crate) fn check(
        &mut self,
        ledger: &Ledger,
        entries: impl IntoIterator<Item = i64>,
    ) -> Vec<BadReplica> {
        let mut found = BTreeMap::<(&str, Flaw), Vec<i64>>::new();
        let mut entries = entries.into_iter().peekable();
        while entries.peek().is_some() {
            let part = entries.by_ref().take(IN_FLIGHT_MAX);
            for (entry, bookie, flaw) in self.check_at_once(ledger, part) {
                found.entry((bookie, flaw)).or_default().push(entry);
            }
        }
        let bad = |((bookie, flaw), mut entries): ((&str, Flaw), Vec<i64>)| {
            entries.sort_unstable();
            BadReplica { ledger: ledger.id, bookie: bookie.to_owned(), flaw, entries }
        };
        found.into_iter().map(bad).collect()
    }

    fn check_at_once<'l>(
        &mut self,
        ledger: &'l Ledger,
        entries: impl Iterator<Item = i64>,
    ) -> Vec<(i64, &'l str, Flaw)> {
        let replicas_of = |entry| ledger.write_set(entry).into_iter().map(move |it| (entry, it));
        let replicas: Vec<(i64, &str)> = entries.flat_map(replicas_of).collect();
        let mut flaws = Vec::new();
        let (reply, answers) = mpsc::channel();
        for (tag, &(entry, bookie)) in replicas.iter().enumerate() {
            match self.failed.get(bookie) {
                Some(why) => flaws.push((entry, bookie, Flaw::Unread(why.clone()))),
                None => {
                    self.client.bookies.get(bookie).ask(Request::read(ledger, entry), tag, &reply)
                }
            }
        }
        drop(reply);
        for answer in answers {
            let (entry, bookie) = replicas[answer.tag];
            let flaw = match answer.outcome {
                Ok(response) => flaw_of(ledger, entry, response),
                Err(why) => {
                    Some(Flaw::Unread(self.failed.entry(bookie.to_owned()).or_insert(why).clone()))
                }
            };
            flaws.extend(flaw.map(|flaw| (entry, bookie, flaw)));
        }
        flaws
    }
}

fn flaw_of(ledger: &Ledger, entry: i64, response: Response) -> Option<Flaw> {
    if response.status != wire::OK {
        return Some(Flaw::Missing);
    }
    let is_sound = ledger.verify(response.found.body).is_some_and(|found| found.id == entry);
    (!is_sound).then_some(Flaw::Damaged)
}

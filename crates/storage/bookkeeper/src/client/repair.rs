//! Gives a ledger the replicas that it lacks. The entries are copied first, and metadata names a new bookie only when that
//! has them all, so a repair may end at any point.

use std::collections::BTreeSet;
use std::sync::mpsc;

use super::census::Census;
use super::wire::{self, Request};
use super::{Client, Error, Ledger};

/// Entries that one step checks and copies.
const STEP_ENTRIES: i64 = 32;

/// One pass over the entries of a ledger.
pub(crate) struct LedgerRepair {
    found: Ledger,
    /// What `found` is to become.
    wanted: Ledger,
    next: i64,
    count: i64,
    /// The bookies of `wanted` that lack entries still, or were not asked.
    pub(crate) lacking: BTreeSet<String>,
}

impl Client {
    /// A closed `ledger` with the configured write quorum, and without the bookies that `must_go`, as far as there are
    /// bookies for that.
    pub(crate) fn plan_repair(&self, ledger: &Ledger, must_go: &dyn Fn(&String) -> bool) -> Ledger {
        let mut wanted = ledger.clone();
        if ledger.entries().is_some() {
            let write_quorum = if self.is_short(ledger) { self.url.write_quorum } else { 0 };
            wanted.mend(write_quorum, |ensemble| {
                self.bookies.mended(ensemble, must_go, write_quorum)
            });
        }
        wanted
    }

    /// Whether it was begun with too few bookies. One that had all that its writer wanted is not, whatever is set now.
    pub(crate) fn is_short(&self, ledger: &Ledger) -> bool {
        !ledger.is_replicated() && ledger.write_quorum() < self.url.write_quorum
    }

    /// The bookies that respond, and lack their last entries of a closed ledger, as one with a new disk does.
    pub(crate) fn lacking_last_entries(&self, ledger: &Ledger) -> Vec<String> {
        let bad = Census::without_absent(self, ledger).check(ledger, ledger.last_entries());
        bad.into_iter().filter(|replica| replica.is_lost()).map(|replica| replica.bookie).collect()
    }

    /// Returns whether the bookie has them now.
    fn copy(&self, source: &mut Ledger, ids: &[i64], bookie: &str) -> bool {
        let Ok(entries) = self.read(source, ids) else { return false };
        let (reply, responses) = mpsc::channel();
        for entry in entries {
            let request = Request::add_again(source, entry.id, source.wrap(&entry));
            self.bookies.get(bookie).ask(request, 0, &reply);
        }
        drop(reply);
        responses.iter().all(|it| it.outcome.is_ok_and(|it| it.status == wire::OK))
    }
}

impl LedgerRepair {
    /// For the first `count` entries, which are acknowledged.
    pub(crate) fn new(found: Ledger, wanted: Ledger, count: i64) -> LedgerRepair {
        LedgerRepair { found, wanted, next: 0, count, lacking: BTreeSet::new() }
    }

    /// Checks and copies some entries. Returns whether more are left.
    pub(crate) fn step(&mut self, client: &Client) -> bool {
        let part = self.next..self.count.min(self.next + STEP_ENTRIES);
        self.next = part.end;
        let states = client.bookies.states();
        for bad in Census::without_absent(client, &self.wanted).check(&self.wanted, part) {
            let can_copy =
                bad.is_lost() && states.get(&bad.bookie).is_some_and(|it| it.is_writable);
            if !can_copy || !client.copy(&mut self.found.clone(), &bad.entries, &bad.bookie) {
                self.lacking.insert(bad.bookie);
            }
        }
        self.next < self.count
    }

    /// Stores what was reached, and returns the ledger as it is now. `None` if another client has changed it meanwhile.
    pub(crate) fn finish(&self, client: &Client) -> Result<Option<Ledger>, Error> {
        let is_new = |bookie: &String| !self.found.has_same_entries_on(&self.wanted, bookie);
        if self.found.entries().is_none() || self.lacking.iter().any(is_new) {
            return Ok(Some(self.found.clone()));
        }
        let mut ledger = self.wanted.clone();
        if self.lacking.is_empty() && !client.is_short(&ledger) {
            ledger.mark_replicated();
        }
        let is_stored = ledger == self.found || client.registry.save(&mut ledger)?;
        Ok(is_stored.then_some(ledger))
    }
}

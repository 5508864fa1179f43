//! Keeps track of whether each ledger of a store has all its replicas, and decides when one is checked and repaired
//! (docs/design/bookkeeper.md#replicas).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;

use crate::client::{BookieState, Error, Ledger, LedgerRepair};
use crate::loss::named;
use crate::owned::Owned;

/// One step takes about this long at most, and reads the metadata of at most so many ledgers.
const STEP_TIME_MAX: Duration = Duration::from_secs(1);
const STEP_LEDGERS_MAX: usize = 128;
/// The time between two looks at a ledger that is open or lacks replicas.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The pause after a repair that failed although its bookies respond.
const RETRY_AFTER: Duration = Duration::from_secs(30);

type States = BTreeMap<String, BookieState>;

/// What is known of one ledger.
#[derive(Default)]
struct Audited {
    /// Its bookies, each with its [incident](BookieState::incident) at the start of the last check.
    bookies: BTreeMap<String, Option<u64>>,
    /// Those that lacked entries after it, or may have missed some since.
    lacking: BTreeSet<String>,
    is_short: bool,
    is_closed: bool,
    was_complete: bool,
    /// A replica was found missing, so the ledger's label does not count.
    is_suspect: bool,
    /// By the monotonic clock.
    next_look: Duration,
    repair: Option<Box<LedgerRepair>>,
}

impl Audited {
    /// Its bookies that are not registered or do not respond.
    fn absent<'a>(&'a self, states: &'a States) -> impl Iterator<Item = &'a String> {
        self.bookies.keys().filter(|name| incident(states, name).is_none())
    }

    /// Whether a bookie has returned, or may have missed entries, since the last check.
    fn has_news(&self, states: &States) -> bool {
        let is_new = |(name, seen): (&String, &Option<u64>)| {
            incident(states, name).is_some_and(|now| Some(now) != *seen)
        };
        self.is_suspect || self.bookies.iter().any(is_new)
    }

    fn lacks_replicas(&self, states: &States) -> bool {
        self.is_short || !self.lacking.is_empty() || self.absent(states).next().is_some()
    }

    fn needs_look(&self, states: &States, now: Duration) -> bool {
        let has_news = self.has_news(states);
        // A bookie that is back may be empty, and that must show at once.
        let is_urgent = has_news && self.was_complete && !self.is_suspect;
        let is_watched =
            !self.is_closed || self.repair.is_some() || has_news || self.lacks_replicas(states);
        is_urgent || (is_watched && self.next_look <= now)
    }

    /// Takes over what metadata says. What is known of a bookie that stays is kept.
    fn learn(&mut self, ledger: &Ledger, owned: &Owned) {
        let seen = |name: String| (name.clone(), self.bookies.get(&name).copied().flatten());
        self.bookies = ledger.bookies().into_iter().map(seen).collect();
        self.lacking.retain(|name| self.bookies.contains_key(name));
        self.is_short = owned.client.is_short(ledger);
        self.is_closed = ledger.entries().is_some();
        self.was_complete = ledger.was_complete();
    }
}

fn incident(states: &States, bookie: &str) -> Option<u64> {
    states.get(bookie)?.incident
}

#[derive(Default)]
pub(crate) struct ReplicaAudit {
    /// Held for the whole of a step.
    progress: Mutex<Progress>,
    /// Ledgers of which others have found a replica missing.
    suspects: Mutex<BTreeSet<i64>>,
    /// How many ledgers lack replicas, and what operators are told of them.
    report: Mutex<(usize, Option<String>)>,
}

#[derive(Default)]
struct Progress {
    ledgers: BTreeMap<i64, Audited>,
    /// Since when the bookies of these ledgers are not registered.
    gone_since: BTreeMap<String, Duration>,
}

impl ReplicaAudit {
    /// Has all entries of the ledger checked, and copied where they are missing.
    pub(crate) fn suspect(&self, ledger: i64) {
        self.suspects.lock().insert(ledger);
    }

    pub(crate) fn underreplicated(&self) -> usize {
        self.report.lock().0
    }

    pub(crate) fn fault(&self) -> Option<String> {
        self.report.lock().1.clone()
    }

    /// Looks at the ledgers that have waited longest.
    ///
    /// # Errors
    /// BookKeeper's metadata is away.
    pub(crate) fn step(&self, owned: &Owned) -> Result<(), Error> {
        let (mut progress, client) = (self.progress.lock(), &owned.client);
        let (began, states) = (client.clock.monotonic(), client.bookies.states());
        progress.follow(owned, &states, began);
        let Progress { ledgers, gone_since } = &mut *progress;
        for id in std::mem::take(&mut *self.suspects.lock()) {
            ledgers.entry(id).and_modify(|it| (it.is_suspect, it.next_look) = (true, began));
        }
        let is_lost = |name: &String| {
            gone_since.get(name).is_some_and(|at| began >= *at + client.replace_after())
        };
        let due = ledgers.iter_mut().filter(|(_, it)| it.needs_look(&states, began));
        let mut due = Vec::from_iter(due);
        due.sort_by_key(|(_, it)| it.next_look);
        let step =
            AuditStep { owned, states: &states, is_lost: &is_lost, ends: began + STEP_TIME_MAX };
        let mut due = due.into_iter().take(STEP_LEDGERS_MAX).take_while(|_| step.has_time());
        let outcome = due.try_for_each(|(id, audited)| step.visit(*id, audited));
        *self.report.lock() = progress.report(&states);
        outcome
    }
}

impl Progress {
    /// Learns which ledgers the store has now, and which of their bookies have left.
    fn follow(&mut self, owned: &Owned, states: &States, now: Duration) {
        let current = owned.ledgers();
        self.ledgers.retain(|id, _| current.contains_key(id));
        for id in current.into_keys() {
            self.ledgers.entry(id).or_default();
        }
        // Their return must not look like the end of the shortage.
        for audited in self.ledgers.values_mut().filter(|it| !it.was_complete) {
            let absent = Vec::from_iter(audited.absent(states).cloned());
            audited.lacking.extend(absent);
        }
        let named = self.ledgers.values().flat_map(|it| it.bookies.keys());
        let gone = BTreeSet::from_iter(named.filter(|name| !states.contains_key(*name)));
        let since =
            |name: &String| (name.clone(), self.gone_since.get(name).copied().unwrap_or(now));
        self.gone_since = gone.into_iter().map(since).collect();
    }

    fn report(&self, states: &States) -> (usize, Option<String>) {
        let lacking =
            Vec::from_iter(self.ledgers.iter().filter(|(_, it)| it.lacks_replicas(states)));
        let absent = BTreeSet::from_iter(lacking.iter().flat_map(|(_, it)| it.absent(states)));
        let unfilled = BTreeSet::from_iter(lacking.iter().flat_map(|(_, it)| &it.lacking));
        let mut causes = Vec::from_iter(absent.iter().map(|name| {
            format!("bookie {name} is unavailable; start it, or if it is lost, keep a spare bookie running and wait for the repair")
        }));
        causes.extend(unfilled.difference(&absent).map(|name| {
            format!("bookie {name} lacks entries; they are being copied, unless it is read-only and there is no spare bookie")
        }));
        if lacking.iter().any(|(_, it)| it.is_short) {
            causes.push("fewer bookies than write_quorum were writable; the entries are copied once there are enough".to_owned());
        }
        let ids = named(lacking.iter().map(|(id, _)| *id));
        let what = format!("too few replicas of {ids} in BookKeeper: {}", causes.join("; "));
        (lacking.len(), (!lacking.is_empty()).then_some(what))
    }
}

/// What holds for one step.
struct AuditStep<'a> {
    owned: &'a Owned,
    states: &'a States,
    /// Whether a bookie has been gone for so long that its entries are copied to others.
    is_lost: &'a dyn Fn(&String) -> bool,
    ends: Duration,
}

impl AuditStep<'_> {
    fn has_time(&self) -> bool {
        self.owned.client.clock.monotonic() < self.ends
    }

    fn takes_copies(&self, bookie: &str) -> bool {
        self.states.get(bookie).is_some_and(|it| it.is_writable && it.incident.is_some())
    }

    fn visit(&self, id: i64, audited: &mut Audited) -> Result<(), Error> {
        let client = &self.owned.client;
        let repair = match audited.repair.take() {
            None => self.plan(id, audited)?,
            under_way => under_way,
        };
        let mut pause = LOOK_EVERY;
        if let Some(mut repair) = repair {
            while repair.step(client) {
                if !self.has_time() {
                    audited.repair = Some(repair);
                    return Ok(());
                }
            }
            // Unless the outcome is known, the ledger is checked again.
            let was_suspect = std::mem::replace(&mut audited.is_suspect, true);
            if let Some(ledger) = repair.finish(client)? {
                let has_failed = repair.lacking.iter().any(|name| self.takes_copies(name));
                pause = if has_failed { RETRY_AFTER } else { LOOK_EVERY };
                audited.is_suspect = was_suspect || has_failed;
                audited.lacking = std::mem::take(&mut repair.lacking);
                audited.learn(&ledger, self.owned);
            }
        }
        audited.next_look = client.clock.monotonic() + pause;
        Ok(())
    }

    /// Reads the ledger's metadata. Returns the repair that is due, if there is one.
    fn plan(&self, id: i64, audited: &mut Audited) -> Result<Option<Box<LedgerRepair>>, Error> {
        let client = &self.owned.client;
        let acknowledged = self.owned.acknowledged.lock().get(&id).copied().unwrap_or(0);
        let Some(ledger) = self.owned.find(id)? else {
            *audited = Audited { is_closed: true, ..Audited::default() };
            return Ok(None);
        };
        let was_closed = audited.is_closed;
        audited.learn(&ledger, self.owned);
        // A read-only bookie takes no copies.
        let is_stuck = |name: &String| {
            audited.lacking.contains(name)
                && self.states.get(name).is_some_and(|it| !it.is_writable)
        };
        let wanted = client.plan_repair(&ledger, &|name| (self.is_lost)(name) || is_stuck(name));
        let is_due = wanted != ledger || audited.lacking.iter().any(|name| self.takes_copies(name));
        if !is_due && was_closed == audited.is_closed && !audited.has_news(self.states) {
            return Ok(None);
        }
        let is_suspect = std::mem::take(&mut audited.is_suspect);
        audited.bookies.iter_mut().for_each(|(name, seen)| *seen = incident(self.states, name));
        if !is_due && !is_suspect && ledger.was_complete() {
            // The repair comes at the next look, so that all ledgers of an empty bookie are reported first.
            audited.lacking.extend(client.lacking_last_entries(&ledger));
            return Ok(None);
        }
        let count = ledger.entries().unwrap_or(acknowledged);
        Ok(Some(Box::new(LedgerRepair::new(ledger, wanted, count))))
    }
}

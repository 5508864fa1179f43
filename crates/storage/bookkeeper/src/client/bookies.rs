//! The bookies of the cluster: which are registered, which respond, and which of them a ledger should get. Two threads keep
//! that up to date, also while nothing is written.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::bookie::{Bookie, Dialer, SLOW_ADD};
use super::condition::Standing;
use super::placement::Racks;
use super::url::host_and_port;
use super::{Error, Ledger, Purpose, racks, wire};

/// The time between two looks. Each probes the bookies that have been quiet, or none would ever count as steady.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// While no bookie is missing or fails, only every so many looks read the metadata.
const CALM_LOOKS: u32 = 8;
/// The racks are read again after so many looks, which is a multiple of that.
const RACK_LOOKS: u32 = 40;
/// A node that has heard too few bookies for this long, or no list for twice as long, is cut off.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// The connection to a bookie that is not registered is given up when it has been unused for this long.
const UNUSED_MAX: Duration = Duration::from_secs(120);

/// The longest time for which a bookie that has ended is taken to stay registered.
const SESSION_MAX: Duration = Duration::from_secs(60);

/// What metadata said at one time.
#[derive(Default)]
struct BookieList {
    writable: Vec<String>,
    read_only: Vec<String>,
    /// Those of `writable` that metadata has lost, although they respond.
    unlisted: Vec<String>,
    /// Why no ledger is begun.
    full: Option<Error>,
    listed_at: Duration,
}

/// A registered bookie, for those who keep track of its entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BookieState {
    pub(crate) is_writable: bool,
    /// `None` while it does not respond. Otherwise a number that changes whenever it may have missed or lost entries.
    pub(crate) incident: Option<u64>,
}

pub(crate) struct Bookies {
    pub(super) dialer: Arc<Dialer>,
    connected: Mutex<BTreeMap<String, Arc<Bookie>>>,
    list: Mutex<Arc<BookieList>>,
    racks: Mutex<Arc<Racks>>,
    /// Why `racks` may be out of date.
    racks_error: Mutex<Option<String>>,
}

impl Bookies {
    /// # Errors
    /// The file with the racks cannot be used, or too few bookies respond.
    pub(super) fn watch(dialer: Dialer, needs_bookies: bool) -> Result<Arc<Bookies>, Error> {
        let (connected, list, racks, racks_error) = Default::default();
        let bookies = Bookies { dialer: Arc::new(dialer), connected, list, racks, racks_error };
        match bookies.check() {
            Err(error) if !needs_bookies => tracing::warn!(%error, "starting without BookKeeper"),
            checked => checked?,
        }
        bookies.read_racks()?;
        let bookies = Arc::new(bookies);
        // Apart, so that silent metadata does not make the bookies look silent too.
        for step in [Bookies::read_metadata, Bookies::probe] {
            let watched = Arc::downgrade(&bookies);
            let thread = std::thread::Builder::new().name("bookies".into());
            thread
                .spawn(move || repeat(&watched, step))
                .map_err(|error| Error::Away(error.to_string()))?;
        }
        Ok(bookies)
    }

    pub(super) fn get(&self, name: &str) -> Arc<Bookie> {
        let mut connected = self.connected.lock();
        if let Some(bookie) = connected.get(name) {
            return Arc::clone(bookie);
        }
        let bookie = Arc::new(Bookie::new(name, &self.dialer));
        connected.insert(name.to_owned(), Arc::clone(&bookie));
        bookie
    }

    fn list(&self) -> Arc<BookieList> {
        Arc::clone(&self.list.lock())
    }

    fn racks(&self) -> Arc<Racks> {
        Arc::clone(&self.racks.lock())
    }

    /// Reads from metadata which bookies are registered.
    pub(super) fn refresh(&self) -> Result<(), Error> {
        let Dialer { registry, url, clock, .. } = &*self.dialer;
        let (mut writable, mut read_only) = (registry.bookies()?, registry.read_only_bookies()?);
        // One that is just changing over is in both lists.
        read_only.retain(|name| !writable.contains(name));
        read_only.sort();
        // A bookie whose session has ended may go on running, as after a split in Oxia. It is used if it is needed.
        let mut unlisted =
            if writable.len() < url.ensemble { self.list().writable.clone() } else { Vec::new() };
        unlisted.retain(|name| {
            // After a failure, a bookie of another cluster may respond at its address.
            !writable.contains(name)
                && !read_only.contains(name)
                && self.get(name).is_responding(SILENCE_MAX)
                && !self.get(name).has_failed_within(SESSION_MAX)
        });
        writable.extend_from_slice(&unlisted);
        let (count, ack_quorum) = (writable.len(), url.ack_quorum);
        let full = (count < ack_quorum && count + read_only.len() >= ack_quorum).then(|| {
            Error::Full(format!(
                "too few bookies are writable: {count}, with ack_quorum {ack_quorum}; read-only, as full ones are: {}",
                read_only.join(", ")
            ))
        });
        let list = Arc::new(BookieList {
            writable,
            read_only,
            unlisted,
            full,
            listed_at: clock.monotonic(),
        });
        let before = std::mem::replace(&mut *self.list.lock(), Arc::clone(&list));
        for name in before.registered().filter(|name| !list.registered().any(|it| it == *name)) {
            // The next connection is made only once it is registered again.
            if self.standing(name) != Standing::Failed {
                self.connected.lock().remove(name);
            }
        }
        let writable_again = before.read_only.iter().filter(|it| list.writable.contains(it));
        writable_again.for_each(|name| self.get(name).forget_refusal());
        Ok(())
    }

    fn read_racks(&self) -> Result<(), Error> {
        let mut racks = match &self.dialer.url.racks_file {
            Some(file) => racks::read_file(file)?,
            None => match self.dialer.registry.racks_of_pulsar() {
                Ok(json) => racks::of_pulsar(&json),
                // The node is Pulsar's, and this client may have no right to read it.
                Err(_) => return Ok(()),
            },
        };
        if !racks.0.is_empty() {
            let list = self.list();
            for name in list.registered().filter(|name| host_and_port(name).is_none()) {
                if let Ok((host, port)) = self.dialer.registry.address(name) {
                    racks.locate(name, &format!("{host}:{port}"));
                }
            }
        }
        *self.racks.lock() = Arc::new(racks);
        Ok(())
    }

    /// Whether enough bookies are registered and respond now, full ones included.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.refresh()?;
        let (reply, responses) = std::sync::mpsc::channel();
        for name in self.list().registered() {
            self.get(name).ask(wire::Request::info(), 0, &reply);
        }
        drop(reply);
        let ack_quorum = self.dialer.url.ack_quorum;
        let well = responses.iter().filter(|it| it.outcome.is_ok()).take(ack_quorum).count();
        if well < ack_quorum { Err(self.too_few(well)) } else { Ok(()) }
    }

    /// Whether a bookie that responds in time has an entry of a ledger with this id.
    pub(super) fn have_entries_of(&self, id: i64) -> bool {
        let (reply, responses) = std::sync::mpsc::channel();
        for name in self.list().registered().filter(|it| self.standing(it) != Standing::Failed) {
            self.get(name).ask(wire::Request::read_last(id), 0, &reply);
        }
        drop(reply);
        std::iter::from_fn(|| responses.recv_timeout(SLOW_ADD).ok())
            .any(|it| it.outcome.is_ok_and(|it| it.status == wire::OK))
    }

    /// Why no ledger is begun, if the bookies were full when they were last listed.
    pub(crate) fn full(&self) -> Option<Error> {
        self.list.lock().full.clone()
    }

    /// Whether too few bookies, or no metadata, have responded for some seconds.
    pub(super) fn is_cut_off(&self) -> bool {
        let list = self.list();
        let heard = list.registered().filter(|it| self.get(it).has_responded_within(SILENCE_MAX));
        heard.count() < self.dialer.url.ack_quorum
            || self.dialer.clock.monotonic() > list.listed_at + 2 * SILENCE_MAX
    }

    /// Whether enough bookies have been responding for some seconds, and so has `one_of` these, if any are named.
    pub(crate) fn are_back(&self, one_of: &BTreeSet<String>) -> bool {
        let list = self.list();
        let steady = Vec::from_iter(list.registered().filter(|it| self.get(it).is_steady()));
        !self.is_cut_off()
            && steady.len() >= self.dialer.url.ack_quorum
            && (one_of.is_empty() || steady.iter().any(|it| one_of.contains(*it)))
    }

    pub(super) fn too_few(&self, well: usize) -> Error {
        self.explain(format!(
            "too few writable bookies respond in BookKeeper: {well}, with ack_quorum {}",
            self.dialer.url.ack_quorum
        ))
    }

    /// The error that says `what` failed, and how each bookie has failed lately.
    pub(super) fn explain(&self, what: String) -> Error {
        let connected = self.connected.lock();
        let troubles = connected.values().filter_map(|bookie| Some(bookie.trouble()?.1));
        Error::Away(Vec::from_iter([what].into_iter().chain(troubles)).join("; "))
    }

    /// A sentence for each registered bookie that does not do its part. Others matter only if a ledger names them.
    pub(crate) fn troubles(&self) -> Vec<String> {
        let list = self.list();
        let of = |name: &String| {
            let (standing, what) = self.get(name).trouble()?;
            (standing == Standing::Failed || list.writable.contains(name)).then_some(what)
        };
        let unlisted =
            |name| format!("bookie {name} responds, but is no longer registered; restart it");
        list.registered()
            .filter_map(of)
            .chain(list.unlisted.iter().map(unlisted))
            .chain(self.racks_error.lock().clone())
            .collect()
    }

    pub(super) fn standing(&self, name: &str) -> Standing {
        let trouble = self.connected.lock().get(name).and_then(|bookie| bookie.trouble());
        trouble.map_or(Standing::Sound, |(standing, _)| standing)
    }

    /// Whether it is registered, and has not failed since it last responded.
    pub(super) fn is_there(&self, name: &str) -> bool {
        self.list().registered().any(|it| it == name) && self.standing(name) != Standing::Failed
    }

    /// Whether it is registered, and has responded in the last seconds. Does no I/O.
    pub(crate) fn responds(&self, name: &str) -> bool {
        self.list().registered().any(|it| it == name) && self.get(name).is_responding(SILENCE_MAX)
    }

    pub(crate) fn states(&self) -> BTreeMap<String, BookieState> {
        let list = self.list();
        let state = |name: &String| BookieState {
            is_writable: list.writable.contains(name),
            incident: self.get(name).incident(),
        };
        list.registered().map(|name| (name.clone(), state(name))).collect()
    }

    /// The writable bookies that have not failed.
    pub(super) fn sound(&self) -> Vec<String> {
        self.having(Standing::Sound, self.list().writable.iter())
    }

    /// In random order.
    fn having<'a>(
        &self,
        standing: Standing,
        names: impl Iterator<Item = &'a String>,
    ) -> Vec<String> {
        let mut names = Vec::from_iter(names.filter(|it| self.standing(it) == standing).cloned());
        names.sort_by_cached_key(|_| self.dialer.entropy.next_u64());
        names
    }

    /// The bookies for a new ledger: as many sound ones as the ensemble should have, or all that there are. Others are
    /// added only up to the ack quorum.
    pub(super) fn new_ensemble(&self, purpose: Purpose) -> Result<Vec<String>, Error> {
        self.refresh()?;
        let (list, url) = (self.list(), &self.dialer.url);
        list.full.clone().filter(|_| purpose == Purpose::Begin).map_or(Ok(()), Err)?;
        let ranks = [Standing::Sound, Standing::Refusing, Standing::Failed];
        let ranks = ranks.map(|standing| self.having(standing, list.usable()));
        let mut places = vec![None; ranks[0].len().clamp(url.ack_quorum, url.ensemble)];
        ranks.iter().for_each(|free| self.racks().fill(&mut places, free, url.write_quorum));
        let names = Vec::from_iter(places.into_iter().flatten());
        if names.len() < url.ack_quorum { Err(self.too_few(names.len())) } else { Ok(names) }
    }

    /// `ensemble` with sound bookies in place of those that `must_go`, and with more up to `size`, as far as there are any.
    pub(super) fn mended(
        &self,
        ensemble: &[String],
        must_go: &dyn Fn(&String) -> bool,
        size: usize,
    ) -> Vec<String> {
        let mut free = self.having(Standing::Sound, self.list().usable());
        free.retain(|name| !ensemble.contains(name) && !must_go(name));
        let mut places =
            Vec::from_iter(ensemble.iter().map(|it| (!must_go(it)).then(|| it.clone())));
        places.resize(size.max(ensemble.len()), None);
        self.racks().fill(&mut places, &free, self.dialer.url.write_quorum);
        let or_old =
            |(at, name): (usize, Option<String>)| name.or_else(|| ensemble.get(at).cloned());
        places.into_iter().enumerate().filter_map(or_old).collect()
    }

    /// Whether a new ledger would be better than this open one: it would have no bookie that fails or has left, more
    /// replicas, or more racks.
    pub(crate) fn has_better_than(&self, ledger: &Ledger) -> bool {
        let (sound, url, racks) = (self.sound(), &self.dialer.url, self.racks());
        let (_, ensemble) = ledger.ensemble();
        sound.len() >= url.ack_quorum
            && (ledger.bookies().iter().any(|name| !sound.contains(name))
                || ledger.write_quorum() < url.write_quorum.min(sound.len())
                || racks.count(ensemble) < racks.count(&sound).min(ledger.write_quorum()))
    }

    fn is_calm(&self) -> bool {
        let list = self.list();
        list.writable.len() >= self.dialer.url.ensemble + list.unlisted.len()
            && list.registered().all(|name| self.standing(name) != Standing::Failed)
    }

    fn read_metadata(&self, look: u32) {
        if !look.is_multiple_of(CALM_LOOKS) && self.is_calm() {
            return;
        }
        if let Err(error) = self.refresh() {
            tracing::debug!(%error, "the list of bookies may be out of date");
        }
        if look.is_multiple_of(RACK_LOOKS) {
            let error = self.read_racks().err();
            *self.racks_error.lock() = error.map(|it| format!("{it}; the earlier racks apply"));
        }
    }

    fn probe(&self, _look: u32) {
        self.list().registered().for_each(|name| self.get(name).probe());
        self.connected.lock().retain(|_, bookie| bookie.was_asked_within(UNUSED_MAX));
    }
}

impl BookieList {
    fn registered(&self) -> impl Iterator<Item = &String> {
        self.writable.iter().chain(&self.read_only)
    }

    /// Those that get entries. If too few are writable, the reserve of the read-only ones is used.
    fn usable(&self) -> impl Iterator<Item = &String> {
        self.writable.iter().chain(self.read_only.iter().filter(|_| self.full.is_some()))
    }
}

/// Calls `step` with the number of each look, until the client is dropped.
fn repeat(bookies: &Weak<Bookies>, step: fn(&Bookies, u32)) {
    for look in (1..=RACK_LOOKS).cycle() {
        std::thread::sleep(LOOK_EVERY);
        let Some(bookies) = bookies.upgrade() else { return };
        step(&bookies, look);
    }
}

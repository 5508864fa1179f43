//! A client of Apache BookKeeper: creates, writes, recovers, reads and deletes ledgers. Every call blocks.
//!
//! This file owns the steps that concern metadata alone, and the choice of bookies.

mod bookie;
mod census;
mod flat;
pub mod ledger;
mod outage;
mod read;
mod records;
mod recover;
mod registry;
mod replay;
mod sasl;
mod session;
mod url;
mod watch;
mod wire;
mod write;
mod zookeeper;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_types::clock::{Clock, Entropy};

use bookie::{Bookie, Dialer};
pub(crate) use census::{BadReplica, Census};
pub use ledger::Ledger;
use registry::Registry;
pub use replay::{replay_bookie, replay_zookeeper};
pub use url::{Url, UrlError};
pub use write::Writer;

/// How often the list of bookies is read while they are full.
const LOOK_WHILE_FULL: Duration = Duration::from_secs(1);

/// How often a change of metadata is tried while other clients come first.
const CONFLICTS_MAX: usize = 100;

/// Why BookKeeper did not do something.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A part of BookKeeper did not answer, or refused. A change may have happened.
    #[error("{0}")]
    Away(String),
    /// Enough bookies are registered, but too many of them are read-only.
    #[error("{0}")]
    Full(String),
    /// The ledger takes no more entries. Those that were not acknowledged may be in it.
    #[error("ledger {0} takes no more entries: another client has fenced or closed it")]
    Fenced(i64),
    /// There is no such ledger.
    #[error(
        "BookKeeper has no ledger {0}: it was deleted, or bookkeeper.url names another cluster"
    )]
    NoLedger(i64),
    /// Trying again does not help.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    /// The retryable error of a client that has lost [`CONFLICTS_MAX`] times.
    fn contended(what: &str) -> Error {
        Error::Away(format!("other clients keep changing {what}"))
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        match error {
            Error::Full(_) => io::Error::new(io::ErrorKind::StorageFull, error),
            _ => io::Error::other(error),
        }
    }
}

/// What a new ledger is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// New data, which only writable bookies get.
    Begin,
    /// The end of what another ledger has begun, or what frees space. If the bookies are full, read-only ones get it.
    Finish,
}

/// The connections to one BookKeeper cluster.
pub struct Client {
    url: Url,
    pub(crate) registry: Arc<Registry>,
    dialer: Arc<Dialer>,
    bookies: Mutex<BTreeMap<String, Arc<Bookie>>>,
    /// What [`Client::full`] says.
    full: Mutex<Option<Error>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
}

impl Client {
    /// Connects to the metadata of the cluster, and finds out whether its bookies accept this client.
    ///
    /// # Errors
    /// A file that `url` names cannot be used, there is no such cluster, or too few bookies answer.
    pub fn connect(
        url: &Url,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Arc<Client>, Error> {
        let tls = url.tls()?;
        let tree: Box<dyn registry::Tree> = match &url.store {
            Some(store) => Box::new(flat::Flat {
                store: thetis_meta_external::PlainStore::new(store)?,
                outage: outage::Outage::new(url, &clock),
            }),
            None => {
                let dial = session::network(url, tls.clone());
                Box::new(zookeeper::ZooKeeper::new(url, dial, &clock, &entropy)?)
            }
        };
        let registry = Arc::new(Registry::open(tree, &url.root)?);
        let dialer = Arc::new(Dialer {
            registry: Arc::clone(&registry),
            tls: tls.filter(|_| url.bookie_tls),
            login: sasl::Login::read(url.login_file.as_deref(), &entropy)?,
            timeout: url.timeout,
            clock: Arc::clone(&clock),
            connections: AtomicU64::new(0),
        });
        let client = Client {
            url: url.clone(),
            registry,
            dialer,
            bookies: Mutex::default(),
            full: Mutex::default(),
            clock,
            entropy,
        };
        client.check()?;
        let client = Arc::new(client);
        let watched = Arc::downgrade(&client);
        let thread = std::thread::Builder::new().name("bookies".into());
        thread.spawn(move || watch(&watched)).map_err(|error| Error::Away(error.to_string()))?;
        Ok(client)
    }

    /// Why no ledger is begun, if the bookies were full when they were last listed. Asks nobody.
    #[must_use]
    pub fn full(&self) -> Option<Error> {
        self.full.lock().clone()
    }

    /// Whether enough bookies are registered and answer, full ones included. Brings [`Client::troubles`] and
    /// [`Client::full`] up to date.
    ///
    /// # Errors
    /// Which part is away.
    pub fn check(&self) -> Result<(), Error> {
        let registered = self.bookies_in_order(Purpose::Finish)?;
        let (reply, answers) = std::sync::mpsc::channel();
        for name in &registered {
            self.bookie(name).ask(wire::Request::info(), 0, &reply);
        }
        drop(reply);
        let well = answers.iter().filter(|it| it.outcome.is_ok()).take(self.url.ack_quorum).count();
        if well < self.url.ack_quorum { Err(self.too_few(well)) } else { Ok(()) }
    }

    fn new_ensemble(&self, purpose: Purpose) -> Result<Vec<String>, Error> {
        let mut names = self.bookies_in_order(purpose)?;
        names.truncate(self.url.ensemble);
        if names.len() < self.url.ack_quorum { Err(self.too_few(names.len())) } else { Ok(names) }
    }

    fn too_few(&self, well: usize) -> Error {
        let what = format!(
            "too few writable bookies respond in BookKeeper: {well}, with ack_quorum {}",
            self.url.ack_quorum
        );
        Error::Away([vec![what], self.troubles()].concat().join("; "))
    }

    /// A sentence for each bookie that has failed lately.
    #[must_use]
    pub fn troubles(&self) -> Vec<String> {
        self.bookies.lock().values().filter_map(|bookie| bookie.trouble()).collect()
    }

    /// An id that no ledger has had, larger than those before it.
    ///
    /// # Errors
    /// Metadata is away.
    pub fn new_id(&self) -> Result<i64, Error> {
        self.registry.new_id()
    }

    /// Creates a ledger. Where there are fewer bookies than the ensemble should have, it takes those that are there, down
    /// to the ack quorum.
    ///
    /// # Errors
    /// Metadata or bookies are away; the ledger may exist. Or the bookies are full.
    pub fn create(
        self: &Arc<Client>,
        id: i64,
        purpose: Purpose,
        labels: &[(&str, &str)],
    ) -> Result<Writer, Error> {
        let ensemble = self.new_ensemble(purpose)?;
        if ensemble.len() < self.url.write_quorum {
            tracing::warn!(
                ledger = id,
                copies = ensemble.len(),
                "too few bookies for the write quorum"
            );
        }
        let mut ledger = Ledger::new(id, ensemble, &self.url, labels, self.clock.wall_ms());
        let watch = watch::Watch::new(self);
        match self.registry.save(&mut ledger)? {
            true => Ok(Writer::new(self, ledger, 0).watched(watch)),
            false => Err(Error::Away(format!("ledger {id} exists already"))),
        }
    }

    /// Whether full bookies still take entries of high priority. Tries it with a ledger that metadata does not have, and
    /// that their garbage collection therefore deletes.
    pub(crate) fn has_reserve(self: &Arc<Client>) -> bool {
        let probe = || {
            let ensemble = self.new_ensemble(Purpose::Finish)?;
            let ledger = Ledger::new(self.new_id()?, ensemble, &self.url, &[], 0);
            let entry = ledger::Entry { id: 0, confirmed: -1, length: 1, data: "?".into() };
            let body = ledger.wrap(&entry);
            Writer::new(self, ledger, 0).send(&[body])
        };
        probe().is_ok()
    }

    /// What metadata says of a ledger now.
    ///
    /// # Errors
    /// There is no such ledger, or metadata is away.
    pub fn ledger(&self, id: i64) -> Result<Ledger, Error> {
        self.registry.ledger(id)
    }

    /// What metadata says of this very ledger now.
    pub(crate) fn reread(&self, ledger: &Ledger) -> Result<Ledger, Error> {
        let now = self.ledger(ledger.id)?;
        if ledger.is_same(&now) { Ok(now) } else { Err(Error::NoLedger(ledger.id)) }
    }

    /// Adds to the custom metadata of a ledger, unless that has the name already. Returns the value that it has then.
    pub(crate) fn add_label(
        &self,
        mut ledger: Ledger,
        name: &str,
        value: &str,
    ) -> Result<Vec<u8>, Error> {
        for _ in 0..CONFLICTS_MAX {
            if let Some(found) = ledger.label(name) {
                return Ok(found.to_vec());
            }
            let mut labelled = ledger.clone();
            labelled.add_label(name, value);
            if self.registry.save(&mut labelled)? {
                return Ok(value.into());
            }
            ledger = self.reread(&ledger)?;
        }
        Err(Error::contended(&format!("ledger {}", ledger.id)))
    }

    /// The cluster's address, without options.
    pub(crate) fn place(&self) -> &str {
        self.url.place()
    }

    /// Whether the address has the option `accept_loss` with this value.
    pub(crate) fn accepts_loss(&self, mark: u64) -> bool {
        self.url.accepted_losses.contains(&mark)
    }

    /// Deletes a ledger; the bookies free its space later.
    ///
    /// # Errors
    /// Metadata is away; call again.
    pub fn delete(&self, id: i64) -> Result<(), Error> {
        self.registry.delete(id)
    }

    /// The bookies for a new ledger in random order, but those that have failed lately at the end. Brings
    /// [`Client::full`] up to date.
    fn bookies_in_order(&self, purpose: Purpose) -> Result<Vec<String>, Error> {
        let mut names = self.registry.bookies()?;
        names.sort_by_cached_key(|name| (self.has_failed(name), self.entropy.next_u64()));
        let (writable, ack_quorum) = (names.len(), self.url.ack_quorum);
        let mut read_only =
            if writable < ack_quorum { self.registry.read_only_bookies()? } else { Vec::new() };
        // One that is just changing over is in both lists.
        read_only.retain(|name| !names.contains(name));
        read_only.sort();
        let is_full = writable < ack_quorum && writable + read_only.len() >= ack_quorum;
        let full = is_full.then(|| {
            Error::Full(format!(
                "too few bookies are writable: {writable}, with ack_quorum {ack_quorum}; read-only, as full ones are: {}",
                read_only.join(", ")
            ))
        });
        self.full.lock().clone_from(&full);
        match full {
            None => Ok(names),
            Some(_) if purpose == Purpose::Finish => Ok([names, read_only].concat()),
            Some(error) => Err(error),
        }
    }

    fn has_failed(&self, name: &str) -> bool {
        self.bookies.lock().get(name).is_some_and(|bookie| bookie.trouble().is_some())
    }

    fn bookie(&self, name: &str) -> Arc<Bookie> {
        let mut bookies = self.bookies.lock();
        let new = || Arc::new(Bookie::new(name, &self.dialer));
        Arc::clone(bookies.entry(name.to_owned()).or_insert_with(new))
    }
}

/// Notices that full bookies take entries again. No writer would: they are refused before they get here.
fn watch(client: &Weak<Client>) {
    loop {
        std::thread::sleep(LOOK_WHILE_FULL);
        let Some(client) = client.upgrade() else { return };
        if client.full().is_some() && client.bookies_in_order(Purpose::Begin).is_ok() {
            // Their refusals are forgotten when they answer.
            let _ = client.check();
        }
    }
}

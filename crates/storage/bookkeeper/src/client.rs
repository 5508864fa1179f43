//! A client of Apache BookKeeper: creates, writes, recovers, reads and deletes ledgers. Every call blocks.
//!
//! This file owns the steps that concern metadata alone.

mod bookie;
mod bookies;
mod census;
mod condition;
mod flat;
pub mod ledger;
mod outage;
mod placement;
mod quorum;
mod racks;
mod read;
mod records;
mod recover;
mod registry;
mod repair;
mod replay;
mod sasl;
mod session;
mod url;
mod watch;
mod wire;
mod write;
mod zookeeper;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::clock::{Clock, Entropy};

use bookie::Dialer;
pub(crate) use bookies::BookieState;
use bookies::Bookies;
pub(crate) use census::Census;
pub use ledger::Ledger;
use registry::Registry;
pub(crate) use repair::LedgerRepair;
pub use replay::{replay_bookie, replay_zookeeper};
pub use url::{Url, UrlError};
pub use write::Writer;

/// How often a change of metadata is tried while other clients come first.
const CONFLICTS_MAX: usize = 100;

/// Ids that one call skips because bookies have entries under them.
const SKIPPED_IDS_MAX: usize = 1_000;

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
    /// The ledger's bookies make no quorum, but those of a new ledger would. Entries that were not acknowledged may be in it.
    #[error("too few bookies of ledger {0} respond")]
    Stranded(i64),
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
    pub(crate) bookies: Arc<Bookies>,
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
        Client::start(url, clock, entropy, true)
    }

    /// [`Client::connect`] that goes on if too few bookies answer.
    ///
    /// # Errors
    /// A file that `url` names cannot be used, or there is no such cluster.
    pub fn connect_to_metadata(
        url: &Url,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Arc<Client>, Error> {
        Client::start(url, clock, entropy, false)
    }

    fn start(
        url: &Url,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        needs_bookies: bool,
    ) -> Result<Arc<Client>, Error> {
        // Each connection reads these files again. A mistake in them is reported now.
        url.tls()?;
        for file in [&url.login_file, &url.zookeeper_login_file] {
            sasl::Login::read(file.as_deref(), &entropy)?;
        }
        let tree: Box<dyn registry::Tree> = match &url.store {
            Some(store) => Box::new(flat::Flat {
                store: thetis_meta_external::PlainStore::new(store)?,
                outage: outage::Outage::new(url, &clock),
            }),
            None => {
                let dial = session::network(url);
                Box::new(zookeeper::ZooKeeper::new(url, dial, &clock, &entropy)?)
            }
        };
        let registry = Arc::new(Registry::open(tree, &url.root)?);
        let dialer = Dialer::start(
            Arc::clone(&registry),
            url.clone(),
            Arc::clone(&clock),
            Arc::clone(&entropy),
        );
        let bookies =
            Bookies::watch(dialer.map_err(|error| Error::Away(error.to_string()))?, needs_bookies)?;
        Ok(Arc::new(Client { url: url.clone(), registry, bookies, clock, entropy }))
    }

    /// Whether an ack quorum of bookies and their metadata have responded in the last seconds. Does no I/O.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        !self.bookies.is_cut_off()
    }

    /// The same, and the bookies have done so for long enough to end an outage.
    #[must_use]
    pub fn is_back(&self) -> bool {
        self.bookies.are_back(&std::collections::BTreeSet::new())
    }

    /// The id of the cluster.
    #[must_use]
    pub fn instance(&self) -> &str {
        &self.registry.instance
    }

    /// An id that no ledger has, larger than those before it. Metadata from a backup gives out ids of which bookies still
    /// have entries.
    ///
    /// # Errors
    /// Metadata is away.
    pub fn new_id(&self) -> Result<i64, Error> {
        for _ in 0..SKIPPED_IDS_MAX {
            let id = self.registry.new_id()?;
            if !self.bookies.have_entries_of(id) {
                return Ok(id);
            }
            tracing::warn!(ledger = id, "a bookie has entries under a new id, which is skipped");
        }
        Err(Error::Away("the bookies have entries under all new ids of ledgers so far".into()))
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
        let ensemble = self.bookies.new_ensemble(purpose)?;
        if ensemble.len() < self.url.write_quorum {
            tracing::warn!(
                ledger = id,
                copies = ensemble.len(),
                "too few bookies for the write quorum"
            );
        }
        let (now_ms, password) = (self.clock.wall_ms(), self.entropy.next_u64());
        let mut ledger = Ledger::new(id, ensemble, &self.url, labels, now_ms, password);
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
            let ensemble = self.bookies.new_ensemble(Purpose::Finish)?;
            let ledger = Ledger::new(self.new_id()?, ensemble, &self.url, &[], 0, 0);
            let entry = ledger::Entry { id: 0, confirmed: -1, length: 1, data: "?".into() };
            let body = ledger.wrap(&entry);
            Writer::new(self, ledger, 0).send(0, &[body], &|_| false)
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

    /// How long a bookie may be gone before its entries are copied to others.
    pub(crate) fn replace_after(&self) -> Duration {
        self.url.replace_after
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
}

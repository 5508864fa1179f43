//! The node's client of BookKeeper. A node that has run before may have other topics to serve, so it starts without the bookies
//! and their metadata, and connects when they are back.

use std::io;
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use thetis::{SystemClock, SystemEntropy};
use thetis_bookkeeper::client::{self, Client, Url};
use thetis_wal::{EngineOutage, OpenWal};

use super::local::journal_options;
use crate::Error;
use crate::config::settings::Settings;

/// Pause between two looks at BookKeeper while it is unavailable.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long a node that has run before waits for BookKeeper before it starts without it.
const START_WAIT_MAX: Duration = Duration::from_secs(5);

const UNAVAILABLE: &str =
    "too few bookies respond, or BookKeeper's metadata does not; check bookkeeper.url";

/// BookKeeper, as `bookkeeper.url` names it.
pub(crate) struct Bookies {
    /// Empty until BookKeeper's metadata has responded.
    client: OnceLock<Arc<Client>>,
}

impl Bookies {
    /// `None` without `bookkeeper.url`. Unless the node `may_wait`, BookKeeper has to respond now, so that a wrong address is
    /// refused. Blocks.
    pub(crate) fn connect(
        settings: &Settings,
        may_wait: bool,
    ) -> Result<Option<Arc<Bookies>>, Error> {
        let Some(url) = &settings.bookkeeper_url else { return Ok(None) };
        let failed =
            |error: &dyn std::fmt::Display| Error::failed(format!("bookkeeper.url: {error}"));
        let bookies = Arc::new(Bookies { client: OnceLock::new() });
        if !may_wait {
            let client =
                Client::connect(url, Arc::new(SystemClock::default()), Arc::new(SystemEntropy));
            let client = client.map_err(|error| failed(&error))?;
            bookies.client.get_or_init(|| client);
            return Ok(Some(bookies));
        }
        let ((sender, outcomes), weak, url) =
            (mpsc::sync_channel(1), Arc::downgrade(&bookies), url.clone());
        let thread = std::thread::Builder::new().name("bookkeeper-dial".into());
        thread.spawn(move || keep_connecting(&weak, &url, &sender)).map_err(|it| failed(&it))?;
        match outcomes.recv_timeout(START_WAIT_MAX) {
            Ok(Ok(())) => {}
            Ok(Err(error @ client::Error::Away(_))) => {
                tracing::warn!(%error, "starting without BookKeeper")
            }
            Ok(Err(error)) => return Err(failed(&error)),
            Err(_) => tracing::warn!("starting without BookKeeper, which has not responded yet"),
        }
        Ok(Some(bookies))
    }

    pub(crate) fn client(&self) -> io::Result<&Arc<Client>> {
        self.client.get().ok_or_else(|| io::Error::new(io::ErrorKind::NotConnected, UNAVAILABLE))
    }

    /// Whether an ack quorum of bookies and their metadata have responded in the last seconds. Does no I/O.
    pub(crate) fn is_reachable(&self) -> bool {
        self.client.get().is_some_and(|it| it.is_reachable())
    }

    pub(crate) fn for_cluster(self: Arc<Self>, settings: &Settings) -> thetis_cluster::BookKeeper {
        thetis_cluster::BookKeeper {
            open: self.ledgers(settings),
            instance: self.client.get().map(|it| it.instance().to_owned()),
            is_reachable: Box::new(move || self.is_reachable()),
        }
    }

    /// Opens journals there.
    pub(crate) fn ledgers(self: &Arc<Self>, settings: &Settings) -> OpenWal {
        let (bookies, options) = (Arc::clone(self), journal_options(settings));
        Arc::new(move |meta, identity| {
            let client = bookies.client.get().filter(|it| it.is_reachable());
            let client = client.ok_or_else(|| bookies.outage(UNAVAILABLE))?;
            thetis_bookkeeper::open(client, meta, identity, options.clone()).map_err(|error| {
                if client.is_reachable() { error } else { bookies.outage(&error.to_string()) }
            })
        })
    }

    /// The error of an opening while BookKeeper as a whole is unavailable.
    fn outage(self: &Arc<Self>, why: &str) -> io::Error {
        let bookies = Arc::clone(self);
        EngineOutage::error(why.to_owned(), move || {
            bookies.client.get().is_some_and(|it| it.is_back())
        })
    }
}

pub(crate) async fn await_end(outage: &EngineOutage) {
    loop {
        tokio::time::sleep(RETRY_PAUSE).await;
        if outage.has_ended() {
            return;
        }
    }
}

fn keep_connecting(
    bookies: &Weak<Bookies>,
    url: &Url,
    outcomes: &SyncSender<Result<(), client::Error>>,
) {
    loop {
        let client = Client::connect_to_metadata(
            url,
            Arc::new(SystemClock::default()),
            Arc::new(SystemEntropy),
        );
        let Some(bookies) = bookies.upgrade() else { return };
        let outcome = client.map(|client| _ = bookies.client.set(client));
        let is_connected = outcome.is_ok();
        // Only the first is awaited.
        let _ = outcomes.try_send(outcome);
        if is_connected {
            return;
        }
        drop(bookies);
        std::thread::sleep(RETRY_PAUSE);
    }
}

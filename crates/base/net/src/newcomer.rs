//! A connection before its login: it gets little memory and little time, and cannot keep others out. Owns those limits;
//! the session says when the login is complete, and [`crate::Clients`] chooses which connection makes room.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::Connection;
use crate::clients::Place;
use crate::usage::Meter;

/// Bytes of one request before the login: several times the largest tokens of identity providers.
pub const LOGIN_BYTES_MAX: usize = 64 << 10;

/// Time from the start of a connection to the end of its login, including TLS.
pub const LOGIN_TIME_MAX: Duration = Duration::from_secs(30);

/// Connections that are logging in at a time, on all listeners of a node. One more closes the oldest.
pub const LOGINS_MAX: usize = 4096;

/// A session's means to tell its listener that the client is known. Until then the connection is closed when the time
/// for the login is over, or when the listener is full and this is its oldest such connection. Clones share it.
///
/// The default belongs to no listener and is admitted already: for sessions that have no socket of their own.
#[derive(Clone, Debug, Default)]
pub struct Newcomer {
    pub(crate) place: Option<Arc<Place>>,
    /// `None` for another node.
    pub(crate) meter: Option<Arc<Meter>>,
}

impl Newcomer {
    /// The client has logged in or, where no login is needed, has sent a whole request. Cheap when repeated.
    pub fn admit(&self) {
        if let Some(place) = &self.place {
            place.admit();
        }
    }

    /// Counts one request in the client's [usage](crate::usage).
    pub fn count_request(&self) {
        if let Some(meter) = &self.meter {
            meter.requests.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Says who has logged in. The first name stays. Cheap when repeated.
    pub fn name_user(&self, user: &str) {
        if let Some(meter) = &self.meter {
            meter.user.set(user);
        }
    }

    /// Says what the client calls itself. The first name stays. Cheap when repeated.
    pub fn name_client(&self, client_id: &str) {
        if let Some(meter) = &self.meter {
            meter.client_id.set(client_id);
        }
    }

    /// Has the bytes of its connection counted.
    pub(crate) fn counted(&self, connection: Connection) -> Connection {
        match &self.meter {
            Some(meter) => Connection::Counted(Box::new(connection), meter.bytes.clone()),
            None => connection,
        }
    }

    /// The largest request at this moment: [`LOGIN_BYTES_MAX`] while a login is due, otherwise `bytes_max`.
    #[must_use]
    pub fn request_bytes_max(&self, bytes_max: usize) -> usize {
        match self.place.as_ref().is_some_and(|place| place.has_to_log_in()) {
            true => bytes_max.min(LOGIN_BYTES_MAX),
            false => bytes_max,
        }
    }
}

//! The client that a socket belongs to.

use std::sync::Arc;

use thetis_access::Caller;

use crate::front::Front;
use crate::login::Identity;

/// A client of the HTTP listener, and the node that it has connected to.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) front: Arc<Front>,
    pub(crate) identity: Identity,
    /// When its token expires, in seconds since 1970.
    pub(crate) expires: i64,
}

impl Client {
    pub(crate) fn caller(&self) -> Caller {
        self.identity.caller(&self.front.settings.access)
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.front.catalog.environment().clock.wall_ms()
    }

    pub(super) fn random(&self) -> u64 {
        self.front.catalog.environment().entropy.next_u64()
    }
}

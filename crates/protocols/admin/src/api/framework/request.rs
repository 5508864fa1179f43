//! What a handler knows of its request: who asks, with which rights, and its line in the audit trail.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::http::{HeaderMap, Uri};
use parking_lot::Mutex;
use thetis_access::audit::Entry;
use thetis_access::rights::Row;
use thetis_access::{Attempt, Caller, Change, ChangeError, Resource};

use super::error::{Error, Outcome};
use crate::{Backend, Phase};

/// One request. Before a handler runs, the rights of its row on the cluster and on a `{topic}` in the path are checked,
/// unless the row is a list. The handler checks all others.
pub(crate) struct Request {
    /// A response that lasts must drop this when the node stops.
    pub(crate) backend: Arc<Backend>,
    pub(crate) phase: Phase,
    pub(crate) caller: Arc<Caller>,
    /// `None` without a login.
    pub(crate) user: Option<String>,
    pub(crate) row: &'static Row,
    pub(crate) headers: HeaderMap,
    pub(super) uri: Uri,
    /// Whether it has asked for a list that may be long.
    pub(super) is_list: AtomicBool,
    /// Of a change. It is written when the handler returns.
    pub(super) entry: Mutex<Option<Entry>>,
}

impl Request {
    pub(crate) fn attempt(&self) -> Attempt<'_> {
        self.caller.attempt(self.row)
    }

    /// Whether the user has the row's right on this resource.
    pub(crate) fn may(&self, resource: Resource, name: &str) -> bool {
        self.attempt().may(resource, name)
    }

    /// The same, and records a denial.
    pub(crate) fn check(&self, resource: Resource, name: &str) -> Result<(), Error> {
        Ok(self.attempt().check(resource, name)?)
    }

    /// Says in the audit trail what is changed, where the address of the request does not.
    pub(crate) fn audit(&self, resource: Resource, name: &str, detail: impl Display) {
        if let Some(entry) = &mut *self.entry.lock() {
            std::mem::replace(entry, self.attempt().change(resource, name).detail(detail))
                .discard();
        }
    }

    /// Changes users, ACLs or quotas. Each change gets its own line in the audit trail.
    pub(crate) fn change_access(&self, changes: Vec<Change>) -> Result<(), Error> {
        changes.iter().try_for_each(Change::check).map_err(Error::invalid)?;
        self.skip_audit();
        Ok(self.attempt().change_access(changes)?)
    }

    /// Drops the request's own line in the audit trail, for a handler that writes one for each change.
    pub(crate) fn skip_audit(&self) {
        if let Some(entry) = self.entry.lock().take() {
            entry.discard();
        }
    }
}

impl From<ChangeError> for Error {
    fn from(error: ChangeError) -> Error {
        match error {
            ChangeError::Limit(why) => Error::conflict(why),
            ChangeError::Meta(_) => Error::unavailable(error).with_outcome(Outcome::Unknown),
        }
    }
}

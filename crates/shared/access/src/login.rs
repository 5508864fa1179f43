//! One client's try to prove who it is. Owns the check of a password, whichever protocol carries it, and the lines of the
//! audit trail for logins of all kinds.

use std::fmt::Display;

use thetis_types::Currency;

use crate::audit::{Class, Event, cut};
use crate::passwords::{Claim, PASSWORD_BYTES_MAX};
use crate::rights::Protocol;
use crate::{Access, Bearer, Mechanism};

/// Why a password is not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PasswordError {
    /// The client is not told which of the two.
    #[error("wrong user or password")]
    Wrong,
    /// It was not checked.
    #[error("a user and a password have at most {PASSWORD_BYTES_MAX} bytes")]
    TooLong,
    /// It was not checked.
    #[error("too many passwords wait to be checked; try again")]
    Busy,
}

impl Access {
    /// Why a refused login may succeed later or at another node, if it may. Clients give up after a plain refusal.
    #[must_use]
    pub fn doubt_about_logins(&self) -> Option<&'static str> {
        matches!(self.currency(), Currency::CutOff | Currency::Behind).then_some(
            "the login failed, but this node has lost contact with the cluster, and may not know a new user or password; try again, or use another node",
        )
    }
}

/// Where and how a client logs in.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    /// The users of the node.
    pub access: &'a Access,
    /// The listener's protocol.
    pub protocol: Protocol,
    /// The client's address.
    pub host: &'a str,
    /// The mechanism, such as `PLAIN` or `token`.
    pub method: &'static str,
}

impl Login<'_> {
    /// Checks a password on the threads that are there for it. The caller records the outcome. Cancel safe.
    ///
    /// # Errors
    /// It is not accepted.
    pub async fn check_password(self, user: &str, password: &str) -> Result<(), PasswordError> {
        let check = self.access.passwords.start(self.claim(user, password)?);
        check.outcome().await.then_some(()).ok_or(PasswordError::Wrong)
    }

    /// The same for a thread that may block.
    ///
    /// # Errors
    /// It is not accepted.
    pub fn check_password_blocking(self, user: &str, password: &str) -> Result<(), PasswordError> {
        let is_right = self.access.passwords.wait_for(self.claim(user, password)?);
        is_right.ok_or(PasswordError::Busy)?.then_some(()).ok_or(PasswordError::Wrong)
    }

    /// Checks a password, and records the outcome. Blocks.
    #[must_use]
    pub fn by_password(self, user: &str, password: &str) -> bool {
        let checked = self.check_password_blocking(user, password);
        match checked {
            Ok(()) => self.succeeded(user),
            // Without a password, what stands in the place of the name may be a secret.
            Err(why) => self.failed(if password.is_empty() { "" } else { user }, why),
        }
        checked.is_ok()
    }

    /// Checks a token of the identity provider, and records the outcome. Blocks.
    #[must_use]
    pub fn by_token(self, token: &str) -> Option<Bearer> {
        let bearer = self.access.check_token(token).map_err(|why| self.failed("", why)).ok()?;
        self.succeeded(&bearer.user);
        Some(bearer)
    }

    fn claim(self, user: &str, password: &str) -> Result<Claim, PasswordError> {
        if user.len() + password.len() > PASSWORD_BYTES_MAX {
            return Err(PasswordError::TooLong);
        }
        // Kafka's tools change one mechanism at a time, and the other keeps the old password.
        let all = Mechanism::ALL.iter().filter_map(|it| self.access.credential(user, *it));
        let found = all.min_by_key(|it| std::cmp::Reverse(it.serial));
        Ok(Claim {
            user: user.to_owned(),
            host: self.host.to_owned(),
            password: password.to_owned(),
            credential: found.unwrap_or_else(|| self.access.decoy.clone()),
        })
    }

    /// Records that the client has proved to be `user`.
    pub fn succeeded(self, user: &str) {
        self.record(Class::Login, user, "ok", String::new());
    }

    /// Records that it has not. `user` is empty where no name was said.
    pub fn failed(self, user: &str, why: impl Display) {
        self.record(Class::FailedLogin, user, "failed", why.to_string());
    }

    fn record(self, class: Class, user: &str, outcome: &'static str, detail: String) {
        self.access.audit.write(&Event {
            class,
            protocol: self.protocol,
            user: cut(user).to_owned(),
            proxy: None,
            has_token: false,
            address: self.host.to_owned(),
            operation: self.method,
            resource: "cluster".to_owned(),
            outcome,
            detail,
        });
    }
}

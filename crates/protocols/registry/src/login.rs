//! Who sent a request: a user with a password, the bearer of a token of the identity provider, or nobody.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::header::WWW_AUTHENTICATE;
use axum::response::{IntoResponse as _, Response};
use thetis_access::rights::Protocol;
use thetis_access::{ANONYMOUS, Access, Caller, Login};
use thetis_net::http::{Authenticator, Authorization, Credentials};

use crate::response::Refusal;

pub(crate) struct Logins {
    pub(crate) access: Arc<Access>,
    /// Credentials count also where none are required, because ACLs may ask for a user.
    pub(crate) are_required: bool,
}

impl Authenticator for Logins {
    type Caller = Caller;

    fn authenticate(&self, _path: &str, credentials: &Credentials) -> Option<Caller> {
        let (access, host) = (&self.access, &credentials.host);
        let login = |method| Login { access, protocol: Protocol::Registry, host, method };
        match &credentials.authorization {
            None => (!self.are_required).then(|| Caller::new(access, ANONYMOUS, host.clone())),
            Some(Authorization::Basic { user, password }) => {
                let is_right = login("basic").by_password(user, password);
                is_right.then(|| Caller::new(access, user, host.clone()))
            }
            Some(Authorization::Bearer(token)) => {
                let bearer = login("token").by_token(token)?;
                Some(Caller::in_groups(access, &bearer.user, bearer.groups, host.clone()))
            }
        }
    }

    fn user(caller: &Caller) -> Option<&str> {
        Some(caller.user())
    }

    fn doubt(&self) -> Option<&'static str> {
        self.access.doubt_about_logins()
    }

    fn unauthorized(&self, _path: &str) -> Response {
        let why = "log in with a user and the right password, or with a token that is still valid";
        let how = [(WWW_AUTHENTICATE, "Basic realm=\"thetis\", charset=\"UTF-8\"")];
        (how, Refusal::http(StatusCode::UNAUTHORIZED, why).response()).into_response()
    }
}

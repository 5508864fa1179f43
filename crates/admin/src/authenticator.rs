//! Who sent an admin request, and whether they may. `/health` is for everybody: supervisors and load balancers have no
//! users.

use std::sync::Arc;

use axum::http::header::WWW_AUTHENTICATE;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use thetis_access::{ANONYMOUS, Access, Caller, Operation};
use thetis_net::http::{Authenticator, Authorization, Credentials};

use crate::routes::error_response;

/// Checks passwords against the node's users.
pub(crate) struct Passwords {
    pub(crate) access: Arc<Access>,
    /// Whether a client has to be a user.
    pub(crate) are_required: bool,
}

impl Authenticator for Passwords {
    type Caller = Caller;

    fn authenticate(&self, path: &str, credentials: &Credentials) -> Option<Caller> {
        if path == "/health" {
            return Some(Caller::free(&self.access));
        }
        let user = match &credentials.authorization {
            _ if !self.are_required => ANONYMOUS,
            Some(Authorization::Basic { user, password }) if self.access.log_in(user, password) => {
                user
            }
            _ => return None,
        };
        Some(Caller::new(&self.access, user, credentials.host.clone()))
    }

    fn unauthorized(&self) -> Response {
        let why = "say a user and the right password, by basic authentication";
        let how = [(WWW_AUTHENTICATE, "Basic realm=\"thetis\", charset=\"UTF-8\"")];
        (how, error_response(StatusCode::UNAUTHORIZED, why)).into_response()
    }
}

/// The response to a request that the ACLs forbid. Reading needs the right to describe the cluster, anything else the
/// right to alter it.
pub(crate) fn forbidden(caller: &Caller, method: &Method) -> Option<Response> {
    let only_reads = matches!(*method, Method::GET | Method::HEAD);
    let operation = if only_reads { Operation::Describe } else { Operation::Alter };
    (!caller.may_all(operation)).then(|| {
        let why =
            format!("{} lacks the right to {operation:?} for the cluster", caller.principal());
        error_response(StatusCode::FORBIDDEN, &why)
    })
}

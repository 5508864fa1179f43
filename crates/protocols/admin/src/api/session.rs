//! Sessions: a token in place of a password, so that the console and the clients of the Iceberg catalog need not keep that.
//! Owns their routes, and the calls to the node that has made a token. `tokens` makes and checks them.

mod tokens;

use axum::http::header::AUTHORIZATION;
use schemars::JsonSchema;
use serde::Serialize;

pub use self::tokens::Sessions;
pub(crate) use self::tokens::node_of;
use super::{Call, Code, Error, NoParams, Request, Routes};
use crate::Backend;

/// For a token that only its own node can check: one of 0.3.0, or one made while metadata failed.
const FIND: Call<String, Option<String>> =
    Call::new("session.find", |backend, token| backend.sessions.user_of(backend, &token));
/// Ends such a session, and has a node read the ended ones again.
const END: Call<String, bool> = Call::new("session.end", |backend, token: String| {
    Ok(backend.sessions.end_here(backend, &token))
})
.changes();

operations! {
    /// Show who is logged in, and which node responds
    SHOW_SESSION: "GET /api/v1/session", [],
        describe(NoParams) -> Session, calls [FIND];
    /// Get a bearer token for a user and a password
    BEGIN_SESSION: "POST /api/v1/session", [],
        begin(NoParams) -> SessionToken;
    /// End the session of this request's token
    END_SESSION: "DELETE /api/v1/session", [],
        end(NoParams) -> SessionEnd, calls [END];
}

/// Who asks, and who responds.
#[derive(Serialize, JsonSchema)]
struct Session {
    /// The user; null without a login.
    user: Option<String>,
    /// Whether the API needs a login.
    requires_login: bool,
    /// Whether ACLs are enforced.
    enforces_acls: bool,
    /// The node's release.
    version: &'static str,
    /// The node's number.
    node: u32,
}

/// A new session. It also ends when the password changes.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SessionToken {
    /// For the header `Authorization: Bearer`, on any node.
    pub(crate) token: String,
    /// The user.
    user: String,
    /// When it ends, in milliseconds since 1970.
    pub(crate) expires_ms: i64,
}

/// The result of logging out.
#[derive(Serialize, JsonSchema)]
struct SessionEnd {
    /// Whether the request had a session.
    ended: bool,
}

/// The user of a session that has not ended. Blocks.
///
/// An error means that this cannot be told now. Clients take a refusal as final, and some never log in again.
pub(crate) fn user_of(backend: &Backend, token: &str) -> Result<Option<String>, Error> {
    let here = backend.sessions.user_of(backend, token);
    let elsewhere = node_of(token).filter(|node| *node != backend.node_id());
    let Some(node) = elsewhere.filter(|_| !matches!(here, Ok(Some(_)))) else { return here };
    if backend.sessions.has_ended(backend, token) {
        return Ok(None);
    }
    let is_member = || backend.node_ids().contains(&node);
    match FIND.on(backend, node, &token.to_owned()) {
        Err(_) if !is_member() || tokens::is_void(backend, token) => here,
        asked => asked,
    }
}

/// The token of a request that has a session.
fn token_of(request: &Request) -> Option<&str> {
    bearer(request).filter(|token| node_of(token).is_some())
}

/// The bearer token of a response that lasts, and that must end when the token does.
pub(crate) struct HeldToken {
    token: String,
    /// Until when it needs no check, in milliseconds since 1970.
    valid_until_ms: i64,
}

impl HeldToken {
    pub(crate) fn of(request: &Request) -> Option<HeldToken> {
        bearer(request).map(|token| HeldToken { token: token.to_owned(), valid_until_ms: 0 })
    }

    /// Blocks.
    pub(crate) fn check(&mut self, backend: &Backend) -> Result<(), Error> {
        let ended = |why| Error::new(Code::Unauthenticated, format!("{why}; log in again"));
        match backend.access.issuer().filter(|_| node_of(&self.token).is_none()) {
            Some(_) if backend.now_ms() < self.valid_until_ms => {}
            Some(_) => {
                let checked = backend.access.check_token(&self.token);
                let expires = checked.map_err(|it| ended(it.to_string()))?.expires;
                self.valid_until_ms = expires.saturating_mul(1000);
            }
            None if user_of(backend, &self.token)?.is_some() => {}
            None => return Err(ended("the session has ended".to_owned())),
        }
        Ok(())
    }
}

fn bearer(request: &Request) -> Option<&str> {
    let (scheme, token) = request.headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn describe(request: &Request, _: NoParams) -> Result<Session, Error> {
    Ok(Session {
        user: request.user.clone(),
        requires_login: request.backend.requires_login,
        enforces_acls: request.backend.access.obeys_rules(),
        version: env!("CARGO_PKG_VERSION"),
        node: request.backend.node_id(),
    })
}

fn begin(request: &Request, _: NoParams) -> Result<SessionToken, Error> {
    // A token that could buy the next one would never expire.
    let user = request.user.clone().filter(|_| bearer(request).is_none()).ok_or_else(|| {
        Error::new(
            Code::Forbidden,
            "a session needs a user and a password, by basic authentication",
        )
    })?;
    open(&request.backend, user)
}

/// Begins a session of a user whose password was checked.
pub(crate) fn open(backend: &Backend, user: String) -> Result<SessionToken, Error> {
    let (token, expires_ms) = backend.sessions.begin(backend, &user)?;
    Ok(SessionToken { token, user, expires_ms })
}

fn end(request: &Request, _: NoParams) -> Result<SessionEnd, Error> {
    let Some(token) = token_of(request).map(str::to_owned) else {
        return Ok(SessionEnd { ended: false });
    };
    let backend = &request.backend;
    let is_stored = backend.sessions.end_stored(backend, &token)?;
    let replies = END.on_all(backend, &token);
    match replies.unanswered.into_iter().find(|it| Some(it.node) == node_of(&token)) {
        Some(its_node) if !is_stored => Err(Error::unavailable(its_node.why)),
        _ => {
            Ok(SessionEnd { ended: is_stored || replies.answered.iter().any(|(_, ended)| *ended) })
        }
    }
}

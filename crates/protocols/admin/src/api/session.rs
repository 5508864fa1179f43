//! Sessions: a token in place of a password, so that the console need not keep that. A session lives in the memory of the
//! node that began it, and the other nodes ask there.

use std::collections::HashMap;

use axum::http::header::AUTHORIZATION;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;
use thetis_access::{Credential, Mechanism};

use super::{Call, Code, Error, NoParams, Request, Routes};
use crate::Backend;

/// How long a session lasts.
const LIFE_MS: i64 = 12 * 3_600_000;
/// Sessions of a user on a node. One more ends the oldest.
const SESSIONS_PER_USER_MAX: usize = 32;
/// Sessions on a node.
const SESSIONS_MAX: usize = 10_000;
/// How a token begins. The node's number and a secret follow.
const TOKEN_PREFIX: &str = "thetis_";

const FIND: Call<String, Option<String>> = Call::new("session.find", |backend, token| {
    Ok(backend
        .sessions
        .0
        .lock()
        .get(&token)
        .filter(|it| it.is_valid(backend))
        .map(|it| it.user.clone()))
});
const END: Call<String, bool> = Call::new("session.end", |backend, token: String| {
    Ok(backend.sessions.0.lock().remove(&token).is_some())
})
.changes();

pub(super) fn routes(routes: &mut Routes) {
    routes.add("GET /api/v1/session", "Say who is logged in, and which node responds", describe);
    routes.add("POST /api/v1/session", "Get a bearer token for a user and a password", begin);
    routes.add("DELETE /api/v1/session", "End the session of this request's token", end);
    routes.serve(&FIND);
    routes.serve(&END);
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

/// A new session. It also ends when the password changes or this node stops.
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

/// The sessions that this node has begun, by their tokens.
#[derive(Default)]
pub struct Sessions(Mutex<HashMap<String, Open>>);

struct Open {
    user: String,
    credentials: [Option<Credential>; 2],
    expires_ms: i64,
}

impl Open {
    fn is_valid(&self, backend: &Backend) -> bool {
        backend.now_ms() < self.expires_ms
            && self.credentials.iter().any(Option::is_some)
            && self.credentials == credentials(backend, &self.user)
    }
}

fn credentials(backend: &Backend, user: &str) -> [Option<Credential>; 2] {
    Mechanism::ALL.map(|mechanism| backend.access.credential(user, mechanism))
}

/// The node that made a token; `None` for a token that is no session's.
pub(crate) fn node_of(token: &str) -> Option<u32> {
    token.strip_prefix(TOKEN_PREFIX)?.split_once('_')?.0.parse().ok()
}

/// The user of a session that has not ended. Blocks.
pub(crate) fn user_of(backend: &Backend, token: &str) -> Option<String> {
    FIND.on(backend, node_of(token)?, &token.to_owned()).ok()?
}

/// From the system: the node's other random numbers need not be unpredictable.
fn secret() -> Result<String, Error> {
    let random =
        ring::rand::generate(&ring::rand::SystemRandom::new()).map_err(Error::ended_badly)?;
    Ok(format!("{:032x}", u128::from_le_bytes(random.expose())))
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
    let mut sessions = backend.sessions.0.lock();
    sessions.retain(|_, it| it.is_valid(backend));
    let own = || sessions.iter().filter(|(_, it)| it.user == user);
    if own().count() >= SESSIONS_PER_USER_MAX
        && let Some(oldest) =
            own().min_by_key(|(_, it)| it.expires_ms).map(|(token, _)| token.clone())
    {
        sessions.remove(&oldest);
    }
    if sessions.len() >= SESSIONS_MAX {
        let why = format!(
            "the node has {SESSIONS_MAX} sessions; use another node, or basic authentication"
        );
        return Err(Error::new(Code::Throttled, why));
    }
    let token = format!("{TOKEN_PREFIX}{}_{}", backend.node_id(), secret()?);
    let expires_ms = backend.now_ms() + LIFE_MS;
    let credentials = credentials(backend, &user);
    sessions.insert(token.clone(), Open { user: user.clone(), credentials, expires_ms });
    Ok(SessionToken { token, user, expires_ms })
}

fn end(request: &Request, _: NoParams) -> Result<SessionEnd, Error> {
    let Some((node, token)) = bearer(request).and_then(|token| Some((node_of(token)?, token)))
    else {
        return Ok(SessionEnd { ended: false });
    };
    Ok(SessionEnd { ended: END.on(&request.backend, node, &token.to_owned())? })
}

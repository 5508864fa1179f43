//! Who asks over HTTP, and whether they may. `/health` is for everybody: supervisors and load balancers have no users.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use thetis_access::{ANONYMOUS, Access, Caller, Operation};

use crate::routes::error_response as fault;

/// How long a client waits that did not prove who it is: trying out passwords takes that much longer.
const DENIAL_DELAY: Duration = Duration::from_millis(100);

/// Who may ask.
#[derive(Clone)]
pub(crate) struct Doorkeeper {
    /// Users and rules.
    pub(crate) access: Arc<Access>,
    /// Whether one has to be a user.
    pub(crate) authenticates: bool,
}

/// One connection.
pub(crate) struct Visitor {
    door: Doorkeeper,
    host: String,
    /// What it said last, and who it is then.
    known: Mutex<Option<(HeaderValue, Arc<Caller>)>>,
}

impl Visitor {
    pub(crate) fn new(door: Doorkeeper, host: String) -> Visitor {
        Visitor { door, host, known: Mutex::default() }
    }

    /// Who says this; none if it is wrong or nothing.
    async fn caller(&self, said: Option<&HeaderValue>) -> Result<Option<Arc<Caller>>, Response> {
        let Doorkeeper { access, authenticates } = &self.door;
        if !authenticates {
            return Ok(Some(Arc::new(Caller::new(access, ANONYMOUS, self.host.clone()))));
        }
        let Some(said) = said else { return Ok(None) };
        if let Some((known, caller)) = &*self.known.lock()
            && known == said
        {
            return Ok(Some(Arc::clone(caller)));
        }
        let Some((user, password)) = basic(said) else { return Ok(None) };
        let is_right = tokio::task::spawn_blocking({
            let (access, user) = (Arc::clone(access), user.clone());
            move || access.log_in(&user, &password)
        });
        if !is_right.await.unwrap_or(false) {
            tokio::time::sleep(DENIAL_DELAY).await;
            return Ok(None);
        }
        let caller = Arc::new(Caller::new(access, &user, self.host.clone()));
        *self.known.lock() = Some((said.clone(), Arc::clone(&caller)));
        Ok(Some(caller))
    }
}

/// User and password of basic authentication (RFC 7617).
fn basic(said: &HeaderValue) -> Option<(String, String)> {
    let (scheme, text) = said.to_str().ok()?.split_once(' ')?;
    let text =
        scheme.eq_ignore_ascii_case("basic").then(|| STANDARD.decode(text.trim()).ok())??;
    let (user, password) = std::str::from_utf8(&text).ok()?.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

/// Lets a request in, or says why not. Reading needs the right to describe the cluster, anything else the right to alter it.
pub(crate) async fn let_in(
    State(visitor): State<Arc<Visitor>>,
    request: Request,
    next: Next,
) -> Response {
    if request.uri().path() == "/health" {
        return next.run(request).await;
    }
    let caller = match visitor.caller(request.headers().get(AUTHORIZATION)).await {
        Ok(Some(caller)) => caller,
        Ok(None) => {
            let why = "say a user and the right password, by basic authentication";
            let how = [(WWW_AUTHENTICATE, "Basic realm=\"thetis\", charset=\"UTF-8\"")];
            return (how, fault(StatusCode::UNAUTHORIZED, why)).into_response();
        }
        Err(failed) => return failed,
    };
    let looks = matches!(*request.method(), Method::GET | Method::HEAD);
    let operation = if looks { Operation::Describe } else { Operation::Alter };
    if !caller.may_all(operation) {
        let who = caller.principal();
        let why = format!("{who} lacks the right to {operation:?} for the cluster");
        return fault(StatusCode::FORBIDDEN, &why);
    }
    next.run(request).await
}

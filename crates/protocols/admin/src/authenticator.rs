//! Who sent an admin request, and whether they may. The probes are for everybody: supervisors and load
//! balancers have no users. So are the console's files and the OpenAPI file, which are the same on every node.

use std::sync::Arc;

use axum::http::header::{ALLOW, WWW_AUTHENTICATE};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use thetis_access::audit::Entry;
use thetis_access::rights::{Effect, Protocol};
use thetis_access::{ANONYMOUS, Access, CLUSTER, Caller, Groups, Login, Resource};
use thetis_net::http::{Authenticator, Authorization, Credentials};

use crate::api::framework::dispatch::Sender;
use crate::api::framework::openapi;
use crate::api::{Code, Error, PREFIX, ROUTES, session};
#[cfg(feature = "tables")]
use crate::iceberg;
use crate::phase::{Current, Unready};
use crate::routes::{Route, error_response, no_such_page};
use crate::{Backend, ConsoleProvider, Phase, console, operations};

/// Checks passwords against the node's users.
pub(crate) struct Passwords {
    pub(crate) phase: Phase,
    /// Whether a client has to be a user.
    pub(crate) are_required: bool,
    pub(crate) provider: Option<ConsoleProvider>,
}

/// A request that gets a response, with the phase in which that was decided.
pub(crate) enum Admitted {
    /// The node knows no users, and has no operations.
    Unready(Unready),
    Running(Caller, Arc<Backend>),
    /// A request to the API.
    Api(Sender),
    /// A request to the API with a session that cannot be checked now, and why.
    Unchecked(String),
    /// A request to the Iceberg catalog.
    #[cfg(feature = "tables")]
    Iceberg(iceberg::Client),
    /// A file for everybody.
    File(Response),
    /// A request of the console for the identity provider.
    Relayed(console::Relayed),
}

impl Authenticator for Passwords {
    type Caller = Admitted;

    fn authenticate(&self, path: &str, credentials: &Credentials) -> Option<Admitted> {
        let openapi = || (path == openapi::PATH).then(|| openapi::response(&ROUTES));
        if let Some(file) = console::file(path, self.provider.as_ref()).or_else(openapi) {
            return Some(Admitted::File(file));
        }
        if let Some(relayed) = console::Relayed::of(path, self.provider.as_ref()) {
            return Some(Admitted::Relayed(relayed));
        }
        #[cfg(feature = "tables")]
        if path.starts_with(iceberg::PREFIX) {
            return iceberg::admit(self, path, credentials).map(Admitted::Iceberg);
        }
        let backend = match self.phase.current() {
            Current::Running(backend) => backend,
            Current::Unready(unready) => return Some(Admitted::Unready(unready)),
        };
        if path.starts_with(PREFIX) {
            let authorization = credentials.authorization.as_ref();
            let sender = self.sender(backend, &credentials.host, authorization)?;
            return Some(sender.map_or_else(Admitted::Unchecked, Admitted::Api));
        }
        let access = backend.access.clone();
        if matches!(path, "/health" | "/ready" | "/caught-up") {
            return Some(Admitted::Running(Caller::free(&access), backend));
        }
        let host = &credentials.host;
        let (user, groups) = match &credentials.authorization {
            _ if !self.are_required => (ANONYMOUS.to_owned(), Groups::default()),
            Some(Authorization::Basic { user, password }) => {
                log_in(&access, host, user, password).then(|| (user.clone(), Groups::default()))?
            }
            Some(Authorization::Bearer(token)) if session::node_of(token).is_none() => {
                user_of_token(&backend, host, token).ok()??
            }
            _ => return None,
        };
        Some(Admitted::Running(Caller::in_groups(&access, &user, groups, host.clone()), backend))
    }

    fn body_bytes_max(path: &str) -> usize {
        if path == "/api/v1/state" {
            crate::api::state::STATE_BYTES_MAX
        } else {
            thetis_net::http::BODY_BYTES_MAX
        }
    }

    fn user(admitted: &Admitted) -> Option<&str> {
        match admitted {
            Admitted::Running(caller, _) | Admitted::Api(Sender { caller, .. }) => {
                Some(caller.user())
            }
            #[cfg(feature = "tables")]
            Admitted::Iceberg(client) => client.user(),
            Admitted::Unready(_)
            | Admitted::Unchecked(_)
            | Admitted::File(_)
            | Admitted::Relayed(_) => None,
        }
    }

    fn doubt(&self) -> Option<&'static str> {
        let Current::Running(backend) = self.phase.current() else { return None };
        backend.access.doubt_about_logins()
    }

    fn unauthorized(&self, path: &str) -> Response {
        #[cfg(feature = "tables")]
        if path.starts_with(iceberg::PREFIX) {
            return iceberg::unauthorized();
        }
        if path.starts_with(PREFIX) {
            let why =
                "log in with a user and the right password, or with a token that is still valid";
            // `Basic` would make a browser put its own dialog over the console.
            let how = [(WWW_AUTHENTICATE, "Bearer realm=\"thetis\"")];
            return (how, Error::new(Code::Unauthenticated, why)).into_response();
        }
        let why = "log in with a user and the right password, by basic authentication";
        let how = [(WWW_AUTHENTICATE, "Basic realm=\"thetis\", charset=\"UTF-8\"")];
        (how, error_response(StatusCode::UNAUTHORIZED, why)).into_response()
    }
}

impl Passwords {
    /// Who sent a request to the API. Credentials count also where none are required, because ACLs may ask for a user.
    /// An error says why a session cannot be checked now.
    pub(crate) fn sender(
        &self,
        backend: Arc<Backend>,
        host: &str,
        authorization: Option<&Authorization>,
    ) -> Option<Result<Sender, String>> {
        let known = match authorization {
            None if backend.requires_login => return None,
            None => None,
            Some(Authorization::Basic { user, password }) => {
                let is_right = log_in(&backend.access, host, user, password);
                Some(is_right.then(|| (user.clone(), Groups::default()))?)
            }
            Some(Authorization::Bearer(token)) => match user_of_token(&backend, host, token) {
                Ok(user) => Some(user?),
                Err(Error { error, .. }) => {
                    return Some(Err(format!(
                        "the session cannot be checked now ({error}); try again, or log in again"
                    )));
                }
            },
        };
        let user = known.as_ref().map(|(user, _)| user.clone());
        let (name, groups) = known.unwrap_or_else(|| (ANONYMOUS.to_owned(), Groups::default()));
        let caller = Caller::in_groups(&backend.access, &name, groups, host.to_owned());
        Some(Ok(Sender { backend, phase: self.phase.clone(), caller, user }))
    }
}

/// The user of a session, or of a token of the identity provider.
fn user_of_token(
    backend: &Backend,
    host: &str,
    token: &str,
) -> Result<Option<(String, Groups)>, Error> {
    let access = &*backend.access;
    let login = Login { access, protocol: Protocol::Admin, host, method: "token" };
    if access.issuer().is_some() && session::node_of(token).is_none() {
        return Ok(login.by_token(token).map(|it| (it.user, it.groups)));
    }
    // Its login was recorded when it began.
    let user = session::user_of(backend, token)?;
    if user.is_none() {
        login.failed("", "there is no such session");
    }
    Ok(user.map(|user| (user, Groups::default())))
}

pub(crate) fn log_in(access: &Access, host: &str, user: &str, password: &str) -> bool {
    let login = Login { access, protocol: Protocol::Admin, host, method: "basic" };
    login.by_password(user, password)
}

/// Finds the route of a request, and checks the rights of its row. Also returns its entry in the audit trail if it is a
/// change, and the response if it is refused.
pub(crate) fn authorize(
    caller: &Caller,
    method: &Method,
    uri: &Uri,
) -> Result<(&'static Route, Option<Entry>), Box<Response>> {
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let routes = operations::ROUTES.all.iter().filter(|it| it.row.path() == uri.path());
    let Some(route @ Route { row, .. }) = routes.clone().find(|it| it.row.method() == method)
    else {
        let allowed = Vec::from_iter(routes.map(|it| it.row.method())).join(",");
        if allowed.is_empty() {
            return Err(no_such_page().into());
        }
        let refusal = error_response(StatusCode::METHOD_NOT_ALLOWED, &format!("use {allowed}"));
        return Err(([(ALLOW, allowed)], refusal).into_response().into());
    };
    let attempt = caller.attempt(row);
    if !row.needs.is_empty() {
        attempt.check_cluster().map_err(|denied| {
            let status = match denied.is_passing {
                true => StatusCode::SERVICE_UNAVAILABLE,
                false => StatusCode::FORBIDDEN,
            };
            error_response(status, &denied.to_string())
        })?;
    }
    let entry =
        || attempt.change(Resource::Cluster, CLUSTER).detail(uri.query().unwrap_or_default());
    Ok((route, (row.effect == Effect::Changes).then(entry)))
}

#[cfg(test)]
mod tests {
    use thetis_access::{ANY_NAME, Change, Pattern, Permission, Rule, Settings};
    use thetis_meta::MemoryStore;
    use thetis_types::clock::{ManualClock, SeededEntropy};

    use super::*;

    #[test]
    fn every_route_needs_the_right_of_its_row_and_nothing_else_is_reached() {
        let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
        let settings = Settings { obeys_rules: true, ..Settings::default() };
        let access = Access::open(meta, Arc::new(SeededEntropy::new(1)), settings).unwrap();
        let status = |user: &str, method: &str, path: &str| {
            let caller = Caller::new(&access, user, "127.0.0.1".into());
            let outcome = authorize(&caller, &method.parse().unwrap(), &path.parse().unwrap());
            outcome.map_or_else(|refusal| refusal.status(), |_| StatusCode::OK).as_u16()
        };
        for row in operations::ROUTES.all.iter().map(|it| it.row).filter(|it| !it.needs.is_empty())
        {
            let (method, path) = (row.method(), row.path());
            let rule = Rule {
                resource: Resource::Cluster,
                pattern: Pattern::Literal,
                name: CLUSTER.into(),
                principal: format!("User:{}", row.name),
                host: ANY_NAME.into(),
                operation: row.operation(Resource::Cluster),
                permission: Permission::Allow,
            };
            assert_eq!(status(row.name, method, path), 403, "{}", row.name);
            access.change(vec![Change::AddRule(rule)]).unwrap();
            assert_eq!(status(row.name, method, path), 200, "{}", row.name);
            assert_eq!(status(row.name, "PUT", path), 405, "{}", row.name);
            assert_eq!(status("GET /metrics", method, path) == 200, method == "GET");
        }
        assert_eq!(status("POST /reclaim", "POST", "/reclaim/"), 404);
    }
}

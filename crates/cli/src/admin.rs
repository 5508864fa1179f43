//! Sends requests to the admin listener of a running node (docs/protocols/admin.md). Owns finding its address, TLS,
//! redirects, the turn to the next address, and the errors of all that; each command has its own requests.

mod operations;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clap::Args;
use reqwest::header::{CONTENT_TYPE, LOCATION};
use reqwest::{StatusCode, redirect};
use serde::de::DeserializeOwned;
use thetis_admin::api::records::ENCODE_RECORDS;
use thetis_admin::operations::health::PROBE_READY;
use thetis_admin::{ClientRequest, NO_SUCH_PAGE};
use thetis_net::tls::{ClientConfig, TlsFault};
use thetis_net::{Protocol, Socket};
use thetis_node::config::value::{Address, Listen, Value, ValueError, wait};
use thetis_node::config::{ADMIN_VARIABLE, Config, Origin};
use thetis_node::login::Login;

use crate::connect::{ConnectArgs, Resolved, Sources, local_address};
use crate::exit::{Exit, Failure};
use crate::{output, probe, tls};
pub(crate) use operations::warn_unanswered;

/// Bytes of a response; more is certainly something else.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// How often a request follows its partition to another node.
const REDIRECTS_MAX: u32 = 2;
/// How long connecting and agreeing on TLS may take.
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a node may take to show that it is alive, while there are others to ask.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The flags of commands that use the admin listener.
#[derive(Args, Debug)]
pub(crate) struct AdminArgs {
    /// Admin address of a node, with https:// before it for TLS; of several, separated by commas, the next is tried when
    /// one is down [env: THETIS_ADMIN] [default: admin.listen, or 127.0.0.1:9600].
    #[arg(long, alias = "admin-url", value_name = "HOST:PORT", value_parser = Addresses::parse)]
    admin: Option<Addresses>,
    // A record may have to come from an object store, and a round of reclaiming space may merge
    // objects before.
    /// Longest wait for the node's response.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = wait)]
    timeout: Duration,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// One admin address or more.
#[derive(Clone, Debug)]
pub(crate) struct Addresses(Vec<Named>);

impl Addresses {
    /// Reads addresses that are separated by commas.
    pub(crate) fn parse(text: &str) -> Result<Addresses, ValueError> {
        let words = thetis_types::quantity::bare(text).trim_end_matches(',').split(',');
        words.map(|word| Named::parse(word.trim())).collect::<Result<_, _>>().map(Addresses)
    }
}

/// An address as a user or a redirect writes it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Named {
    /// `None` without a scheme.
    is_https: Option<bool>,
    address: Address,
}

impl Named {
    fn parse(text: &str) -> Result<Named, ValueError> {
        let (is_https, rest) = match text.split_once("://") {
            Some(("https", rest)) => (Some(true), rest),
            Some(("http", rest)) => (Some(false), rest),
            _ => (None, text),
        };
        Ok(Named { is_https, address: Address::parse(rest.strip_suffix('/').unwrap_or(rest))? })
    }

    /// The node that a `Location` header names.
    fn of_location(location: &str) -> Option<Named> {
        let (scheme, rest) = location.split_once("://")?;
        Named::parse(&format!("{scheme}://{}", rest.split('/').next()?)).ok()
    }
}

/// The node that a command asks: the first of its addresses that responds.
#[derive(Clone)]
pub(crate) struct Node {
    /// At least one.
    listeners: Vec<Listener>,
    /// The one that is asked first.
    current: Arc<AtomicUsize>,
}

/// The admin listener of one node.
#[derive(Clone)]
struct Listener {
    address: Address,
    is_https: bool,
    /// Whom to trust, here or after a redirect.
    trust: Option<Arc<ClientConfig>>,
    login: Option<Login>,
    response_wait: Duration,
}

fn is_change(request: &ClientRequest) -> bool {
    // That route is a POST only because it needs a body.
    request.row.method() != "GET" && request.row != ENCODE_RECORDS.row
}

fn is_api(request: &ClientRequest) -> bool {
    request.path.starts_with(thetis_admin::api::PREFIX)
}

/// The failure of a change without a response. Commands on the routes outside the API keep their `released` exit code.
fn unanswered(request: &ClientRequest, why: &str, released: Exit) -> Failure {
    uncertain(if is_api(request) { Exit::Uncertain } else { released }, why)
}

struct Response {
    status: StatusCode,
    /// The node to ask instead.
    location: Option<Named>,
    body: Vec<u8>,
}

impl AdminArgs {
    /// Those of a command whose flags are first of all for another listener.
    pub(crate) fn new(
        admin: Option<Addresses>,
        timeout: Duration,
        connect: ConnectArgs,
    ) -> AdminArgs {
        AdminArgs { admin, timeout, connect }
    }

    /// Whether `--admin` or `--profile` was given.
    pub(crate) fn is_named(&self) -> bool {
        self.admin.is_some() || self.connect.has_profile()
    }

    /// The node that is named or configured, or else one on this machine that was started with defaults.
    pub(crate) fn node(&self) -> Result<Node, Failure> {
        Ok(self.find()?.0)
    }

    /// The node that is named or configured, if there is one.
    pub(crate) fn known(&self) -> Result<Option<Node>, Failure> {
        let (node, is_known) = self.find()?;
        Ok(is_known.then_some(node))
    }

    /// The node, and whether its address is more than the default.
    fn find(&self) -> Result<(Node, bool), Failure> {
        let sources = Sources {
            flag: "--admin",
            given: self.admin.clone(),
            variable: ADMIN_VARIABLE,
            saved: |profile| profile.admin,
            parse: Addresses::parse,
        };
        let Resolved { addresses, mut trust, login } = self.connect.resolve(sources)?;
        let addresses = match addresses {
            Some(Addresses(named)) => Some(named),
            None => {
                configured(self.connect.config.as_deref(), &mut trust)?.map(|named| vec![named])
            }
        };
        let is_known = addresses.is_some();
        let address = default_address();
        let addresses = addresses.unwrap_or_else(|| vec![Named { is_https: None, address }]);
        // In `https://a:1,b:1`, the password must not reach b without TLS.
        let has_tls = trust.is_some() || addresses.iter().any(|it| it.is_https == Some(true));
        let listeners = addresses.into_iter().map(|Named { is_https, address }| Listener {
            address,
            is_https: is_https.unwrap_or(has_tls),
            trust: trust.clone(),
            login: login.clone(),
            response_wait: self.timeout,
        });
        Ok((Node::of(listeners.collect()), is_known))
    }
}

/// The admin address of a node that was started with defaults.
pub(crate) fn default_address() -> Address {
    Address::parse(thetis_admin::DEFAULT_ADDRESS).expect("it is a constant")
}

/// The address that `admin.listen` is set to. Without other `trust`, the configured certificate is trusted.
fn configured(
    config: Option<&Path>,
    trust: &mut Option<Arc<ClientConfig>>,
) -> Result<Option<Named>, Failure> {
    let Config { settings, chosen, .. } = Config::load(config, &[])?;
    if let (None, Some(own)) = (&*trust, &settings.admin_tls_certificate_file.0) {
        *trust = Some(
            thetis_net::tls::client(own)
                .map_err(|error| Failure::usage(format!("admin.tls_certificate_file: {error}")))?,
        );
    }
    let mut set = chosen.iter().filter(|it| it.origin != Origin::Default);
    let listen = set.find(|it| it.setting.name.key == "admin.listen");
    let Some(Ok(Listen::At(address))) = listen.map(|it| Listen::parse(&it.text)) else {
        return Ok(None);
    };
    Ok(Some(Named { is_https: None, address: local_address(address) }))
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.listener().fmt(f)
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_https { "https" } else { "http" }, self.address)
    }
}

impl Node {
    fn of(listeners: Vec<Listener>) -> Node {
        Node { listeners, current: Arc::default() }
    }

    fn listener(&self) -> &Listener {
        &self.listeners[self.current.load(Ordering::Relaxed) % self.listeners.len()]
    }

    /// Another node of the same cluster, at the scheme and address that this one has named.
    pub(crate) fn other(&self, origin: &str) -> Result<Node, Failure> {
        let listener = self.listener();
        listener.redirected(Named::parse(origin).map_err(|error| listener.strange(error))?)
    }

    /// For a request whose operation is chosen at run time, or whose response is read as another type.
    pub(crate) fn request<T: DeserializeOwned>(
        &self,
        request: &ClientRequest,
    ) -> Result<T, Failure> {
        let redirects = if is_change(request) || is_api(request) { 0 } else { REDIRECTS_MAX };
        let mut parsed = None;
        self.send(request, redirects, &mut |body| {
            parsed = Some(serde_json::from_slice(body)?);
            Ok(())
        })?;
        Ok(parsed.expect("a request succeeds only with a body"))
    }

    /// Tries each address once. A change goes on to the next only if there was no connection, so it is never sent twice.
    fn send(
        &self,
        request: &ClientRequest,
        redirects: u32,
        parse: Parse<'_>,
    ) -> Result<(), Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| {
            Failure::failed(format!("could not start the HTTP client: {error}"))
        })?;
        let mut untried = self.listeners.len();
        loop {
            let listener = self.listener();
            untried -= 1;
            if untried > 0 && runtime.block_on(listener.hangs(listener.client()?)) {
                self.current.fetch_add(1, Ordering::Relaxed);
                output::note(&format!("thetis: {listener} does not respond; trying {self}"));
                continue;
            }
            let response = runtime.block_on(listener.exchange(&listener.client()?, request));
            let may_go_on = match &response {
                Ok(it) => it.status == StatusCode::SERVICE_UNAVAILABLE && !is_change(request),
                Err(error) => error.is_connect() || !is_change(request),
            };
            let outcome = response
                .map_err(|error| listener.unreachable(request, &error))
                .and_then(|response| listener.read(request, response, redirects, parse));
            match outcome {
                Err(failure) if may_go_on && untried > 0 => {
                    self.current.fetch_add(1, Ordering::Relaxed);
                    output::note(&format!("thetis: {}; trying {self}", failure.into_message()));
                }
                outcome => return outcome,
            }
        }
    }
}

/// Takes the body of a response. With a type parameter instead, the client would be compiled for each type of response.
type Parse<'a> = &'a mut dyn FnMut(&[u8]) -> serde_json::Result<()>;

impl Listener {
    fn read(
        &self,
        request: &ClientRequest,
        Response { status, location, body }: Response,
        redirects: u32,
        parse: Parse<'_>,
    ) -> Result<(), Failure> {
        if let Some(location) = location
            && status == StatusCode::TEMPORARY_REDIRECT
            && redirects > 0
        {
            return self.redirected(location)?.send(request, redirects - 1, parse);
        }
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(self.strange(format!("more than {RESPONSE_BYTES_MAX} bytes")));
        }
        if status != StatusCode::OK {
            return Err(self.refusal(request, status, &body));
        }
        parse(&body).map_err(|error| self.strange(error))
    }

    /// What a response other than 200 means. For a change, it says whether that happened.
    fn refusal(&self, request: &ClientRequest, status: StatusCode, body: &[u8]) -> Failure {
        let error: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        // What a node's other listeners, and one with TLS, respond to HTTP.
        if status == StatusCode::BAD_REQUEST
            && error["code"].is_null()
            && let Some(failure) = self.wrong_listener()
        {
            return failure;
        }
        let Some(why) = error["error"].as_str() else {
            let failure = self.strange(status.as_u16());
            // A proxy may have passed the request on before it gave up.
            let is_open = is_change(request) && status.is_server_error();
            return if is_open {
                unanswered(request, &failure.into_message(), Exit::Failed)
            } else {
                failure
            };
        };
        if status == StatusCode::UNAUTHORIZED {
            return Failure::failed(why).hint("name a file with user and password: --login FILE");
        }
        if why.starts_with(NO_SUCH_PAGE) {
            let why = format!("{self} does not know {}; nothing was done", request.path);
            return Failure::failed(why)
                .hint("the node may run an older release than this command");
        }
        match error["outcome"].as_str().filter(|_| is_change(request)) {
            Some("not_done") => Failure::failed(format!("{why}; nothing was changed")),
            // Not `Failed`, which promises that nothing happened.
            Some("done") => Failure::new(Exit::Uncertain, format!("{why}; the change was made")),
            Some(_) => uncertain(Exit::Uncertain, why),
            None => Failure::failed(why),
        }
    }

    fn client(&self) -> Result<reqwest::Client, Failure> {
        let trust = match &self.trust {
            Some(trust) => ClientConfig::clone(trust),
            None if self.is_https => {
                let why = format!("{self} needs a certificate to trust");
                return Err(Failure::usage(why).hint(probe::TLS_CA_HINT));
            }
            None => trusting_nobody(),
        };
        // Never a proxy from the environment: it would see the password, and seldom reaches a node.
        // Redirects are followed by `request`, since reqwest drops the password on the way to another node.
        let client = reqwest::Client::builder()
            .user_agent("thetis")
            .no_proxy()
            .redirect(redirect::Policy::none())
            .tls_backend_preconfigured(trust)
            .connect_timeout(CONNECT_WAIT_MAX)
            .timeout(self.response_wait);
        client
            .build()
            .map_err(|error| Failure::failed(format!("could not start the HTTP client: {error}")))
    }

    /// The system accepts connections for a process that hangs. A request may take minutes, so it would not tell.
    async fn hangs(&self, client: reqwest::Client) -> bool {
        let probe = client.get(format!("{self}{}", PROBE_READY.row.path())).timeout(PROBE_WAIT_MAX);
        probe.send().await.is_err_and(|error| error.is_timeout())
    }

    async fn exchange(
        &self,
        client: &reqwest::Client,
        ClientRequest { row, path, body }: &ClientRequest,
    ) -> reqwest::Result<Response> {
        let method = row.method().parse().expect("an operation has a valid method");
        let mut request = client.request(method, format!("{self}{path}"));
        if let Some(Login { user, password }) = &self.login {
            request = request.basic_auth(user, Some(password));
        }
        if let Some(body) = body {
            request = request.header(CONTENT_TYPE, "application/json").body(body.clone());
        }
        let mut response = request.send().await?;
        let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
        let location = location.and_then(Named::of_location);
        let mut body = Vec::new();
        while body.len() <= RESPONSE_BYTES_MAX
            && let Some(chunk) = response.chunk().await?
        {
            body.extend_from_slice(&chunk);
        }
        Ok(Response { status: response.status(), location, body })
    }

    /// The node that this one redirects to. A password that went under TLS does not go on without it.
    fn redirected(&self, to: Named) -> Result<Node, Failure> {
        let other =
            Listener { address: to.address, is_https: to.is_https == Some(true), ..self.clone() };
        if self.is_https && !other.is_https && self.login.is_some() {
            let why =
                format!("{self} redirects to {other}, which would get the password without TLS");
            let hint = format!("give that node a certificate, or ask it with --admin {other}");
            return Err(Failure::failed(why).hint(hint));
        }
        Ok(Node::of(vec![other]))
    }

    /// Why there was no response.
    fn unreachable(&self, request: &ClientRequest, error: &reqwest::Error) -> Failure {
        let Listener { address, .. } = self;
        if self.is_https && error.is_connect() && !error.is_timeout() {
            // A handshake of our own fails the same way, and names the cause as the other commands do.
            let again = Socket::connect(&address.host, address.port, self.trust.as_ref());
            if let Some(fault) = again.as_ref().err().and_then(TlsFault::of) {
                return tls::failure(address, fault, None);
            }
        }
        if !error.is_connect()
            && let Some(failure) = self.wrong_listener()
        {
            return failure;
        }
        let why = match error.is_timeout() {
            true if error.is_connect() => format!("no connection within {CONNECT_WAIT_MAX:?}"),
            true => format!("none came within {:?}", self.response_wait),
            false => thetis_types::causes::innermost(error),
        };
        let why = format!("no response from {address}: {why}");
        if is_change(request) && !error.is_connect() {
            return unanswered(request, &why, Exit::Unreachable);
        }
        Failure::new(Exit::Unreachable, why)
            .hint("start the node with --admin HOST:PORT, and name that address with --admin")
    }

    fn wrong_listener(&self) -> Option<Failure> {
        // The probes are not encrypted, so they tell nothing about what is spoken under TLS.
        if self.is_https {
            return None;
        }
        probe::wrong_listener(&self.address, Protocol::Http, "--admin", self.response_wait)
    }

    fn strange(&self, what: impl fmt::Display) -> Failure {
        let address = &self.address;
        let why = format!("{address} does not respond like the admin listener of a node: {what}");
        Failure::failed(why)
    }
}

fn uncertain(exit: Exit, why: &str) -> Failure {
    Failure::new(exit, format!("{why}; the change may or may not have been made"))
        .hint("look at the current state before you repeat the command")
}

/// For plain HTTP. Without a configuration, reqwest loads the system's certificates and fails where there are none.
#[expect(
    deprecated,
    reason = "ring has no post-quantum algorithms, but aws-lc takes minutes to build"
)]
pub(crate) fn trusting_nobody() -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring has the default versions of TLS")
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_have_a_scheme() {
        let named =
            |is_https, address| Named { is_https, address: Address::parse(address).unwrap() };
        assert_eq!(Named::parse("a:1"), Ok(named(None, "a:1")));
        assert_eq!(Named::parse("http://a:1/"), Ok(named(Some(false), "a:1")));
        let location = Named::of_location("https://[::1]:2/explain?topic=a/b");
        assert_eq!(location, Some(named(Some(true), "[::1]:2")));
        for wrong in ["ftp://a:1", "https://a", "https://a:1/health"] {
            assert!(Named::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_password_does_not_follow_a_redirect_out_of_tls() {
        let node = Listener {
            address: Address::parse("a:1").unwrap(),
            is_https: true,
            trust: None,
            login: Some(Login { user: "u".to_owned(), password: "p".to_owned() }),
            response_wait: Duration::ZERO,
        };
        let to = |text| Named::parse(text).unwrap();
        assert!(node.redirected(to("https://b:1")).is_ok());
        assert!(node.redirected(to("http://b:1")).is_err());
        assert!(Listener { login: None, ..node }.redirected(to("http://b:1")).is_ok());
    }
}

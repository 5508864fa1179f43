//! The HTTP interface for operators and monitoring, described in docs/protocols/admin.md.
//!
//! ```text
//!                             +-> api/*: /api/v1 ------------+
//! net::http -> authenticator -+-> routes -> operations/* ----+-> Backend: catalog, cluster, access, other nodes
//!                             +-> iceberg: /iceberg ---------+
//!                             +-> console: its files
//! ```
//!
//! `operations` has the probes, the metrics, and the routes outside `/api/v1`, which answer for one node. A new route is a
//! function in a file of `api/`, and an entry in that file's `operations!`. The public types are the operations with their
//! requests and responses, which `thetis` commands use.

#[macro_use]
mod operation;

pub mod api;
mod authenticator;
mod backend;
mod console;
mod faults;
#[cfg(feature = "tables")]
mod iceberg;
pub mod operations;
mod parameters;
mod phase;
mod routes;
mod traffic;

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::http::Request;
use axum::response::{IntoResponse as _, Response};
use thetis_access::Caller;
use thetis_net::peer::Incoming;
use thetis_net::tls::Tls;
use thetis_net::{Clients, Serving, http};
use tokio::net::TcpListener;
use tokio::sync::watch;

use authenticator::{Admitted, Passwords, authorize};

pub use backend::{Backend, ClusterMember, Node};
pub use console::{ConsoleProvider, Relay};
pub use faults::KnownFaults;
#[cfg(feature = "tables")]
pub use iceberg::OpenWarehouse;
pub use operation::{AdminOperation, ClientRequest};
pub use operations::cost::Prices;
pub use operations::metrics::lag::{LAG_SERIES_MAX, Lag, Lags};
pub use operations::space::{Candidate, Hold, Reclaimed, Space, TableHold, space};
pub use operations::verify::{DamagedFile, Verified};
pub use phase::Phase;
pub use routes::NO_SUCH_PAGE;
pub use thetis_cluster::Purpose;
pub use traffic::Traffic;

/// Where a node listens that has no addresses in its settings, and where commands look for it.
pub const DEFAULT_ADDRESS: &str = "127.0.0.1:9600";

/// Connections at a time; monitoring needs two.
pub const CONNECTIONS_MAX: usize = 64;

/// Connections from other nodes, for the calls of the API.
const NODE_CONNECTIONS_MAX: usize = 1024;

/// The name under which a node publishes the address of its admin listener to its cluster.
pub const PUBLISHED_AS: &str = "admin://";

/// The same for a listener with TLS.
pub const PUBLISHED_WITH_TLS_AS: &str = "admin+tls://";

/// How the listener behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// Whether clients have to prove that they are a user.
    pub authenticates: bool,
    /// The certificate; without one nothing is encrypted.
    pub tls: Option<Tls>,
    /// Its names, and the web pages that may use it.
    pub sites: http::Sites,
    /// Where users of the console can log in without a password.
    pub provider: Option<ConsoleProvider>,
    /// Counts the connections.
    pub clients: Clients,
}

/// An address of the cluster's records, as it stands in a URL.
fn host_and_port((host, port): &(String, u16)) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The scheme and address of the admin listener among those that a node has published.
fn admin_origin(listeners: &BTreeMap<String, (String, u16)>) -> Option<String> {
    let origin = |name, scheme| Some(format!("{scheme}://{}", host_and_port(listeners.get(name)?)));
    origin(PUBLISHED_WITH_TLS_AS, "https").or_else(|| origin(PUBLISHED_AS, "http"))
}

/// Serves probes on `listener` until told to stop, and the admin operations while the node runs.
pub fn serve(
    phase: Phase,
    options: Options,
    listener: TcpListener,
    stop: watch::Receiver<bool>,
) -> Serving {
    let Options { authenticates, tls, sites, provider, clients } = options;
    let authenticator = Passwords { phase: phase.clone(), are_required: authenticates, provider };
    let options = http::Options {
        protocol: "admin",
        connections_max: CONNECTIONS_MAX,
        clients,
        is_reserved: true,
        tls,
        sites,
        requires_login: authenticates,
        timeouts: http::Timeouts::default(),
        error: api::framework::error::refusal,
    };
    let handler = move |admitted, request| respond(phase.clone(), admitted, request);
    http::serve(listener, options, authenticator, handler, stop)
}

/// Replies to the API's calls from other nodes until told to stop.
pub fn serve_nodes(
    phase: Phase,
    clients: Clients,
    incoming: Incoming,
    stop: watch::Receiver<bool>,
) -> Serving {
    let options = thetis_net::Options::for_nodes("api-nodes", NODE_CONNECTIONS_MAX, clients);
    let session = move |connection, _, stop| {
        api::framework::calls::serve(&api::ROUTES, phase.clone(), connection, stop)
    };
    thetis_net::serve(incoming, options, stop, session)
}

async fn respond(phase: Phase, admitted: Admitted, request: Request<Bytes>) -> Response {
    let (caller, backend) = match admitted {
        Admitted::Running(caller, backend) => (caller, backend),
        #[cfg(feature = "tables")]
        Admitted::Iceberg(client) => return iceberg::respond(client, request).await,
        Admitted::File(file) => return file,
        Admitted::Relayed(relayed) => return relayed.respond(&request).await,
        Admitted::Api(sender) => return api::ROUTES.respond(sender, request).await,
        Admitted::Unchecked(why) => return api::Error::unavailable(why).into_response(),
        Admitted::Unready(unready) if request.uri().path().starts_with(api::PREFIX) => {
            return api::Error::unavailable(unready).into_response();
        }
        Admitted::Unready(unready) => {
            let path = request.uri().path();
            // It needs no user.
            let backend = if path == "/health" { phase.backend_soon().await } else { None };
            let Some(backend) = backend else { return unready.response(path) };
            (Caller::free(&backend.access), backend)
        }
    };
    let (route, entry) = match authorize(&caller, request.method(), request.uri()) {
        Ok(allowed) => allowed,
        Err(refusal) => return *refusal,
    };
    let response = route.respond(backend, request).await;
    if let Some(entry) = entry {
        entry.end(Some(response.status()).filter(|status| !status.is_success()));
    }
    response
}

//! The HTTP interface for operators and monitoring, described in docs/protocols/admin.md.
//!
//! ```text
//! net -> authenticator -> routes -> operations/* -> Backend: catalog, cluster, access
//! ```
//!
//! A new operation is a function in a file of `operations/`, and a line in that file's `routes`. The public types are
//! the responses, which `thetis` commands read.

mod authenticator;
mod backend;
mod operations;
mod routes;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::middleware;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use thetis_net::tls::Tls;
use thetis_net::{Clients, Connection};
use tokio::net::TcpListener;
use tokio::sync::watch;

use authenticator::{Doorkeeper, Visitor, let_in};

pub use backend::{Backend, ClusterMember, Node};
pub use operations::cluster::{Cluster, ClusterNode, ClusterReplica, ClusterShard};
pub use operations::cost::{Cost, Prices, Requests};
pub use operations::explain::{Entry, RecordLocation, RecordName, Segment, StoredCopy};
pub use operations::metrics::lag::{LAG_SERIES_MAX, Lag, Lags};
pub use operations::space::{Candidate, Hold, Reclaimed, Space, space};

/// Connections at a time; monitoring needs two.
pub const CONNECTIONS_MAX: usize = 64;

/// The name under which a node publishes the address of its admin listener to its cluster.
pub const PUBLISHED_AS: &str = "admin://";

/// How the listener behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// Whether clients have to prove that they are a user.
    pub authenticates: bool,
    /// The certificate; without one nothing is encrypted.
    pub tls: Option<Tls>,
    /// Counts the connections.
    pub clients: Clients,
}

/// An address of the cluster's records, as it stands in a URL.
fn host_and_port((host, port): &(String, u16)) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Serves the admin operations on `listener` until told to stop.
pub async fn serve(
    backend: Arc<Backend>,
    options: Options,
    listener: TcpListener,
    stop: watch::Receiver<bool>,
) {
    let Options { authenticates, tls, clients } = options;
    let door = Doorkeeper { access: backend.access.clone(), authenticates };
    let options = thetis_net::Options {
        protocol: "admin",
        connections_max: CONNECTIONS_MAX,
        clients,
        is_reserved: true,
        tls,
        plain_refusal:
            b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
    };
    let router = operations::all().over(backend);
    let session = move |connection: Connection, peer: SocketAddr, stop| {
        let host = peer.ip().to_canonical().to_string();
        let visitor = Arc::new(Visitor::new(door.clone(), host));
        let router = router.clone().layer(middleware::from_fn_with_state(visitor, let_in));
        let service = TowerToHyperService::new(router);
        one(connection, service, stop)
    };
    thetis_net::serve(listener, options, stop, session).await;
}

/// One connection. An answer that is under way when the node stops is finished.
async fn one(
    connection: Connection,
    service: TowerToHyperService<axum::Router>,
    mut stop: watch::Receiver<bool>,
) -> Result<(), hyper::Error> {
    let served = http1::Builder::new().serve_connection(TokioIo::new(connection), service);
    let mut served = std::pin::pin!(served);
    tokio::select! {
        ended = served.as_mut() => return ended,
        () = thetis_net::told_to_stop(&mut stop) => served.as_mut().graceful_shutdown(),
    }
    served.await
}

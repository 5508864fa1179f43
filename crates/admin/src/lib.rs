//! The HTTP interface for operators and monitoring, described in docs/protocols/admin.md.
//!
//! ```text
//! net -> routes -> Node        GET /health    whether the node does its work
//!                              GET /metrics   metrics for Prometheus
//!                              GET /explain   where a record is stored
//!                              GET /space     what holds space
//!                              POST /reclaim  reclaims space now
//!                              GET /cost      what a topic costs in the object store
//!                              GET /cluster   the nodes, and what they serve
//!                              POST /cluster/drain, resume, remove   what can be done about a node
//! ```
//!
//! This crate has the routes and the form of the answers. The parts of the node count their own metrics
//! (`thetis_types::measure`).

mod cluster;
mod exposition;
mod lag;
mod process;
mod routes;
mod space;
mod visitor;
mod whereabouts;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::middleware;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use thetis_net::tls::Tls;
use thetis_net::{Clients, Connection, Options};
use thetis_types::Fault;
use thetis_types::measure::Samples;
use tokio::net::TcpListener;
use tokio::sync::watch;

use visitor::{Visitor, let_in};

pub use cluster::{Cluster, ClusterCopy, ClusterNode, ClusterShard, NodeAct, NodeNumber};
pub use lag::{LAG_SERIES_MAX, Lag, Lags};
pub use space::{Candidate, Cost, GivenBack, Hold, Requests, Space, TopicName};
pub use visitor::Doorkeeper;
pub use whereabouts::{Entry, Form, RecordName, Segment, Unexplained, Whereabouts};

/// Connections at a time; monitoring needs two.
pub const CONNECTIONS_MAX: usize = 64;

/// What the front asks of the node.
pub trait Node: Send + Sync {
    /// What keeps the node from doing its work; empty when it is well.
    fn faults(&self) -> Vec<Fault>;

    /// The figures of all its parts. May block for as long as a lock is held.
    fn samples(&self) -> Samples;

    /// How far consumer groups are behind. May block, as `samples`.
    fn lags(&self) -> Lags;

    /// Where a record lives. May read it from wherever that is.
    ///
    /// # Errors
    /// There is no such record, or it cannot be told.
    fn explain(&self, record: &RecordName) -> Result<Whereabouts, Unexplained>;

    /// What could be given back, and what keeps it. May wait for a round that is under way.
    ///
    /// # Errors
    /// It cannot be told.
    fn space(&self) -> Result<Space, Unexplained>;

    /// Gives back what can be given, as it is done now and then.
    ///
    /// # Errors
    /// Some of it could not be; the next round goes on.
    fn reclaim(&self) -> Result<GivenBack, Unexplained>;

    /// What a topic costs.
    ///
    /// # Errors
    /// There is no such topic, or it cannot be told.
    fn cost(&self, topic: &TopicName) -> Result<Cost, Unexplained>;

    /// The cluster, as the node last saw it.
    fn cluster(&self) -> Cluster;

    /// Does something about a node of the cluster.
    ///
    /// # Errors
    /// There is no such node, one that is to be removed is there, or the others did not agree.
    fn act(&self, act: NodeAct, node: NodeNumber) -> Result<Cluster, Unexplained>;

    /// Has shards move now that would move after a while.
    ///
    /// # Errors
    /// The node runs alone, or the others did not agree.
    fn balance(&self) -> Result<Cluster, Unexplained>;
}

/// Serves operators of `node` whom `door` lets in, on `listener`, until told to stop.
pub async fn serve(
    node: Arc<dyn Node>,
    door: Doorkeeper,
    tls: Option<Tls>,
    clients: Clients,
    listener: TcpListener,
    stop: watch::Receiver<bool>,
) {
    let options = Options {
        protocol: "admin",
        connections_max: CONNECTIONS_MAX,
        clients,
        is_reserved: true,
        tls,
        plain_refusal:
            b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
    };
    let router = routes::router(node);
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

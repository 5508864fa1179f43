//! Serves a broker on a socket: accepts connections, and runs a session for each.

use std::sync::Arc;

use thetis_net::tls::NodeTls;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::broker::Broker;
use crate::listener::Listener;
use crate::session;

/// Serves other nodes of the cluster, which must prove themselves by [`Settings::nodes`](crate::Settings) if that is set.
/// Ends as [`serve`].
pub async fn serve_nodes(broker: Arc<Broker>, socket: TcpListener, stop: watch::Receiver<bool>) {
    let listener = Listener { is_for_nodes: true, ..Listener::default() };
    let options = thetis_net::Options {
        protocol: "kafka-nodes",
        is_reserved: true,
        tls: broker.settings.nodes.as_ref().map(NodeTls::listener),
        ..options(&broker, &listener)
    };
    serve_as(broker, listener, socket, options, stop).await;
}

/// Serves `broker` on a bound socket until `stop` becomes true or its sender is gone; then takes no
/// more requests, sends the responses that are on their way, and returns.
pub async fn serve(
    broker: Arc<Broker>,
    listener: Listener,
    socket: TcpListener,
    stop: watch::Receiver<bool>,
) {
    let options = options(&broker, &listener);
    serve_as(broker, listener, socket, options, stop).await;
}

fn options(broker: &Broker, listener: &Listener) -> thetis_net::Options {
    thetis_net::Options {
        protocol: "kafka",
        connections_max: broker.settings.connections_max,
        clients: broker.settings.clients.clone(),
        is_reserved: false,
        tls: listener.tls.clone(),
        // There is no response before a request that was understood.
        plain_refusal: b"",
    }
}

async fn serve_as(
    broker: Arc<Broker>,
    listener: Listener,
    socket: TcpListener,
    options: thetis_net::Options,
    stop: watch::Receiver<bool>,
) {
    let listener = Arc::new(listener);
    let session = move |connection, peer, stop| {
        session::run(broker.clone(), listener.clone(), connection, peer, stop)
    };
    thetis_net::serve(socket, options, stop, session).await;
}

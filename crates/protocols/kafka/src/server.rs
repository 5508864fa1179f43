//! Serves a broker on a socket: accepts connections, and runs a session for each.

use std::sync::Arc;
use std::time::Duration;

use thetis_net::peer::Incoming;
use thetis_net::{LOGIN_TIME_MAX, Options, Serving, Source};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::api;
use crate::broker::Broker;
use crate::listener::Listener;
use crate::session;

/// Connections of other nodes at a time, whatever is set for clients.
const NODE_CONNECTIONS_MAX: usize = 10_000;

/// How long a fetch may still wait while the node stops.
const END_WAITS_INTERVAL: Duration = Duration::from_millis(50);

/// Serves other nodes of the cluster, which may do everything. Ends as [`serve`].
pub fn serve_nodes(
    broker: Arc<Broker>,
    incoming: Incoming,
    stop: watch::Receiver<bool>,
) -> Serving {
    let listener = Listener { is_for_nodes: true, ..Listener::default() };
    let clients = broker.settings.clients.clone();
    let options = Options::for_nodes("kafka-nodes", NODE_CONNECTIONS_MAX, clients);
    serve_as(broker, listener, incoming.into(), options, stop)
}

/// Serves other nodes that relay for clients in their racks. Ends as [`serve`].
pub fn serve_relays(
    broker: Arc<Broker>,
    incoming: Incoming,
    stop: watch::Receiver<bool>,
) -> Serving {
    let clients = broker.settings.clients.clone();
    let options = Options::for_nodes("kafka-relay", NODE_CONNECTIONS_MAX, clients);
    let session = move |connection, _, stop, _| api::serve_relay(broker.clone(), connection, stop);
    thetis_net::serve_clients(incoming, options, None, stop, session)
}

/// Serves `broker` on a bound socket until `stop` becomes true or its sender is gone; then takes no
/// more requests, sends the responses that are on their way, and returns.
pub fn serve(
    broker: Arc<Broker>,
    listener: Listener,
    socket: TcpListener,
    stop: watch::Receiver<bool>,
) -> Serving {
    let options = Options {
        protocol: "kafka",
        connections_max: broker.settings.connections_max,
        clients: broker.settings.clients.clone(),
        is_reserved: false,
        tls: listener.tls.clone(),
        // There is no response before a request that was understood.
        plain_refusal: b"",
        limits_error_log: false,
    };
    let serving = serve_as(broker.clone(), listener, socket.into(), options, stop.clone());
    Box::pin(async move {
        tokio::select! {
            () = serving => {}
            () = end_waits(&broker, stop) => {}
        }
    })
}

/// From the stop on, has fetches answered that wait for records. Again and again: one may be about to wait. Never returns.
async fn end_waits(broker: &Broker, mut stop: watch::Receiver<bool>) {
    thetis_net::told_to_stop(&mut stop).await;
    loop {
        broker.cluster.moved.raise();
        tokio::time::sleep(END_WAITS_INTERVAL).await;
    }
}

fn serve_as(
    broker: Arc<Broker>,
    listener: Listener,
    source: Source,
    options: Options,
    stop: watch::Receiver<bool>,
) -> Serving {
    let login_time_max = listener.authenticates.then_some(LOGIN_TIME_MAX);
    let listener = Arc::new(listener);
    let session = move |connection, peer, stop, newcomer| {
        session::run(broker.clone(), listener.clone(), connection, peer, stop, newcomer)
    };
    thetis_net::serve_clients(source, options, login_time_max, stop, session)
}

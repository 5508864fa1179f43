//! Takes a request about a partition to the node that serves it. The node that the client has asked checks the rights;
//! nodes trust each other.
//!
//! A redirect would not do: a topic's partitions are on several nodes, and their answers have to be put together.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, StatusCode};
use thetis_catalog::{Partition, is_moving};
use thetis_net::peer::{Incoming, Service};
use thetis_net::{Connection, Serving};
use tokio::sync::watch;
use tokio::time::timeout;

use super::message::{AdminRequest, AdminResponse, AdminResult, Failure};
use super::partitions;
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::node_calls::{Request, is_lost, read, write};
use crate::settings::Settings;
use crate::wire::ServerError;

/// How long a request waits for a partition that is new or changes hands, and how often it tries.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// An answer, or status and reason; none if the node does not serve the partition and has done nothing.
type Reply = Option<Result<AdminResponse, (u16, String)>>;

/// Has the partition's leader do a request, whose path begins behind the name of the topic.
pub(super) async fn ask(
    front: &Arc<Front>,
    name: &TopicName,
    asked: &AdminRequest<'_>,
) -> AdminResult {
    let deadline = tokio::time::sleep(LEADER_WAIT_MAX);
    let mut deadline = std::pin::pin!(deadline);
    loop {
        let answered = match front.topics.place_of(name)? {
            Some(Partition::Elsewhere(stream)) => {
                let view = front.catalog.view();
                match view.server_of(stream) {
                    Some(node) => ask_at(front, node.id, name, asked).await,
                    None => None,
                }
            }
            _ => ask_here(front, name, asked).await,
        };
        if let Some(answered) = answered {
            return answered;
        }
        tokio::select! {
            () = &mut deadline => break,
            () = tokio::time::sleep(RETRY_DELAY) => {}
        }
    }
    let reason = format!("no node with a Pulsar listener serves {name} now; ask again");
    Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason))
}

async fn ask_here(
    front: &Arc<Front>,
    name: &TopicName,
    asked: &AdminRequest<'_>,
) -> Option<AdminResult> {
    match front.partitions.confirmed(name) {
        Ok(partition) => {
            let answered = partitions::act(front, &partition, asked).await;
            // A change that was refused for a move was not made. Subscriptions that have left may seem to be gone.
            let is_void = match answered {
                Err(_) => is_moving(&partition.stream),
                Ok(_) => asked.method == Method::GET && partition.stream.has_left(),
            };
            (!is_void).then_some(answered)
        }
        // The routes may soon name another node.
        Err(Refused { error: ServerError::ServiceNotReady, .. })
            if front.catalog.routes().is_some() =>
        {
            None
        }
        Err(refused) => Some(Err(refused.into())),
    }
}

async fn ask_at(
    front: &Front,
    node: u32,
    name: &TopicName,
    asked: &AdminRequest<'_>,
) -> Option<AdminResult> {
    let connecting = front.settings.peers.connect(node, Service::PulsarAdmin);
    let mut connection = tokio::select! {
        link = timeout(LEADER_WAIT_MAX, connecting) => link.ok()?.ok()?.connection,
        () = is_lost(front, node) => return None,
    };
    let request = Request {
        partition: name.to_string(),
        method: asked.method.to_string(),
        path: asked.path.iter().map(ToString::to_string).collect(),
        query: asked.query.clone(),
        body: String::from_utf8_lossy(&asked.body).into_owned(),
    };
    let reply = async {
        write(&mut connection, &request).await?;
        read::<Reply>(&mut connection).await
    };
    let reply = tokio::select! {
        reply = reply => reply,
        () = is_lost(front, node) => match asked.method {
            // It changes nothing, so the next leader is asked.
            Method::GET => return None,
            _ => Err(io::Error::other("that node is lost")),
        },
    };
    Some(match reply {
        Ok(reply) => reply?.map_err(|(status, reason)| {
            Failure::new(StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY), reason)
        }),
        // Not sent again: a skip, for one, must not happen twice.
        Err(error) => Err(Failure::new(
            StatusCode::BAD_GATEWAY,
            format!("the node that serves {name} did not respond, and may have done it: {error}"),
        )),
    })
}

/// Serves the admin requests that other nodes of the cluster forward, until told to stop.
#[inline] // Off the path of a record, so the node's crate compiles it, with less optimisation.
pub fn serve_nodes(front: Arc<Front>, incoming: Incoming, stop: watch::Receiver<bool>) -> Serving {
    let Settings { connections_max, clients, .. } = &front.settings;
    let options = thetis_net::Options::for_nodes("pulsar-nodes", *connections_max, clients.clone());
    let session = move |connection, _, _| answer(front.clone(), connection);
    thetis_net::serve(incoming, options, stop, session)
}

async fn answer(front: Arc<Front>, mut connection: Connection) -> io::Result<()> {
    let Request { partition, method, path, query, body } = read(&mut connection).await?;
    let name = TopicName::parse(&partition).ok_or(io::ErrorKind::InvalidData)?;
    let method = method.parse().map_err(io::Error::other)?;
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let asked = AdminRequest { method, path: &path, query, body: body.into() };
    let answered = match front.topics.refresh(&name) {
        Ok(()) => ask_here(&front, &name, &asked).await,
        Err(_) => None,
    };
    let reply: Reply = answered.map(|it| it.map_err(|it| (it.status.as_u16(), it.reason)));
    write(&mut connection, &reply).await
}

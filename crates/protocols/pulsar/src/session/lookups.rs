//! The lookups of one connection. One for a partition of another node waits until that node confirms that it serves it.
//!
//! A client doubles its backoff after each failed attempt, up to a minute. If lookups at once named a leader that is dead
//! or still recovering, a failover would cost several attempts, and the client would sleep long after its end.
//!
//! A node that gets no confirmation may be the one whose knowledge is stale, so it redirects the client to another node, once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_access::Caller;
use thetis_catalog::Partition;
use thetis_types::{ShardId, StreamId};
use tokio::sync::mpsc;
use tokio::task::block_in_place;

use super::requests::name_of;
use super::{ASSURED_REQUESTS, Session};
use crate::error::{Refused, response_fields};
use crate::front::Front;
use crate::lookup;
use crate::names::TopicName;
use crate::node_calls::is_served_by;
use crate::outbox::Outbox;
use crate::runtime;
use crate::settings::Urls;
use crate::wire::{Command, LookupTopic, LookupTopicResponse, ServerError};

/// How long a lookup waits at most: about one failover. This node may be the one that is cut off.
const WAIT_MAX: Duration = Duration::from_secs(4);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The response that says where to ask again.
const REDIRECT: i32 = 0;
/// The response that says where to connect.
const CONNECT: i32 = 1;
/// The response that says why not.
const FAILED: i32 = 2;

/// The lookups that wait. They have a task of their own, so that receipts and other requests pass them.
pub(super) struct Lookups {
    queue: mpsc::Sender<Waiting>,
    task: runtime::Spawned<()>,
}

#[derive(Clone, Copy)]
struct LookupRequest {
    request_id: u64,
    is_redirected: bool,
}

struct Waiting {
    asked: LookupRequest,
    name: TopicName,
    stream: StreamId,
    /// On the monotonic clock.
    arrived: Duration,
}

impl Lookups {
    fn start(front: &Arc<Front>, outbox: &Arc<Outbox>) -> Lookups {
        let (queue, waiting) = mpsc::channel(ASSURED_REQUESTS);
        Lookups {
            queue,
            task: runtime::spawn(respond_to_all(front.clone(), waiting, outbox.clone())),
        }
    }
}

impl Drop for Lookups {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Session {
    /// Tells the client where to connect for a topic.
    pub(super) async fn look_up(&mut self, request: &LookupTopic, caller: &Caller) {
        let Session { front, outbox, lookups, .. } = self;
        let asked = LookupRequest {
            request_id: request.request_id,
            is_redirected: request.authoritative == Some(true),
        };
        let urls = match block_in_place(|| find(front, request, caller)) {
            Ok((name, Some(Partition::Elsewhere(stream)))) => {
                let lookups = lookups.get_or_insert_with(|| Lookups::start(front, outbox));
                let waiting = Waiting { asked, name, stream, arrived: now(front) };
                // The task ends with the session.
                let _ = lookups.queue.send(waiting).await;
                return;
            }
            Ok((name, place)) => block_in_place(|| lookup::urls_at(front, &name, place.as_ref())),
            Err(refused) => Err(refused),
        };
        outbox.send(&response(front, asked, urls, true));
    }
}

fn find(
    front: &Front,
    request: &LookupTopic,
    caller: &Caller,
) -> Result<(TopicName, Option<Partition>), Refused> {
    let name = name_of(&request.topic)?;
    if let Some(wanted) = request.advertised_listener_name.as_ref().filter(|it| !it.is_empty()) {
        return Err(Refused::not_allowed(format!("there is no listener {wanted:?}: name none")));
    }
    lookup::place_for(front, caller, &name).map(|place| (name, place))
}

async fn respond_to_all(
    front: Arc<Front>,
    mut queue: mpsc::Receiver<Waiting>,
    outbox: Arc<Outbox>,
) {
    // A confirmation also counts for the lookups that have arrived before it, so many partitions share one.
    let mut confirmed: HashMap<ShardId, Duration> = HashMap::new();
    while let Some(Waiting { asked, name, stream, arrived }) = queue.recv().await {
        let shard = front.catalog.view().place(stream).shard();
        if confirmed.get(&shard).is_none_or(|at| *at <= arrived)
            && let Some(left) = (arrived + WAIT_MAX).checked_sub(now(&front))
            // Boxed: an idle connection need not hold the room for this.
            && runtime::timeout(left, Box::pin(until_served(&front, &name))).await.is_ok()
        {
            confirmed.insert(shard, now(&front));
        }
        let urls = block_in_place(|| {
            lookup::urls_at(&front, &name, front.topics.place_of(&name)?.as_ref())
        });
        let is_confirmed = confirmed.get(&shard).is_some_and(|at| *at >= arrived);
        outbox.send(&response(&front, asked, urls, is_confirmed));
    }
}

/// Also returns if the partition has come to this node, or is deleted.
async fn until_served(front: &Front, name: &TopicName) {
    while let Ok(Some(Partition::Elsewhere(stream))) = front.topics.place_of(name) {
        let leader = front.catalog.view().server_of(stream).map(|node| node.id);
        if let Some(leader) = leader
            && is_served_by(front, leader, name).await
        {
            return;
        }
        runtime::sleep(RETRY_DELAY).await;
    }
}

fn now(front: &Front) -> Duration {
    front.catalog.environment().clock.monotonic()
}

/// A node that may know better than this one: not the unconfirmed leader, which may be dead.
fn adviser(front: &Front, asked: LookupRequest, leader: Option<&Urls>) -> Option<Urls> {
    // Through a load balancer, the client could not choose a node.
    if asked.is_redirected || front.settings.keeps_service_url {
        return None;
    }
    lookup::other_node(front, leader, asked.request_id)
}

fn response(
    front: &Front,
    asked: LookupRequest,
    urls: Result<Urls, Refused>,
    is_confirmed: bool,
) -> Command {
    let adviser = match &urls {
        Ok(leader) if !is_confirmed => adviser(front, asked, Some(leader)),
        Err(refused) if refused.error == ServerError::ServiceNotReady => {
            adviser(front, asked, None)
        }
        _ => None,
    };
    let kind = if adviser.is_some() { REDIRECT } else { CONNECT };
    let (urls, error, message) = response_fields(adviser.map_or(urls, Ok));
    let is_found = urls.is_some();
    let (plain, tls) = urls.unwrap_or_default();
    Command::LookupTopicResponse(LookupTopicResponse {
        broker_service_url: plain,
        broker_service_url_tls: tls,
        response: Some(if is_found { kind } else { FAILED }),
        request_id: asked.request_id,
        authoritative: is_found.then_some(true),
        error,
        message,
        proxy_through_service_url: is_found.then_some(front.settings.keeps_service_url),
    })
}

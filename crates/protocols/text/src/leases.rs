//! Ends a session of ACQUIRE when its user loses the right to write. Such a session outlives its connection and keeps all other
//! writers out. The node that the client has asked keeps watch, because only that node knows the user.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use thetis_access::rights::text;
use thetis_access::{Caller, Resource};
use thetis_stream::Session;
use tokio::task::block_in_place;

use crate::command::{self, Command};
use crate::forward;
use crate::front::{CommandTarget, Front};
use crate::map;
use crate::reply::Reply;

/// The pause before a session is released again, after its topic's node was not available.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Watches the session of an ACQUIRE or RENEW that got this reply.
pub(crate) fn watch_lease(
    front: &Arc<Front>,
    caller: &Arc<Caller>,
    command: Command,
    reply: &Reply,
) {
    let Some(rest) = reply.body().strip_prefix(b"OK") else { return };
    let (topic, session, lease) = match command {
        Command::Renew { topic, session, lease } => (topic, session, lease),
        Command::Acquire { topic, lease } => {
            let request = [b"RELEASE ", topic.as_bytes(), rest].concat();
            let Ok(Command::Release { session, .. }) = command::parse(&request.into()) else {
                return;
            };
            (topic, session, lease)
        }
        _ => return,
    };
    let Some(id) = front.catalog.get(&topic).map(|it| it.id) else { return };
    let mut leases = front.leases.lock();
    // The replies of two clients may have overtaken each other.
    if leases.get(&id).is_some_and(|(known, _)| known.epoch > session.epoch) {
        return;
    }
    let (front, caller) = (Arc::downgrade(front), caller.clone());
    let task = tokio::spawn(async move {
        let _ = tokio::time::timeout(lease, watch(&front, &caller, &topic, session)).await;
        let Some(front) = front.upgrade() else { return };
        let mut leases = front.leases.lock();
        if leases.get(&id).is_some_and(|(_, task)| task.id() == tokio::task::id()) {
            leases.remove(&id);
        }
    });
    if let Some((_, replaced)) = leases.insert(id, (session, task.abort_handle())) {
        replaced.abort();
    }
}

/// Releases a session wherever its topic is. False if that has to be tried again.
async fn release(front: &Front, topic: &str, session: Session) -> bool {
    let command = Command::Release { topic: topic.to_owned(), session };
    let answer: Bytes = match front.target_of(&command) {
        CommandTarget::Node(Ok(node)) => {
            let request = format!("RELEASE {topic} {}", command::show_session(session));
            let Ok((answer, peer)) = forward::ask(&front.settings, node, request.as_bytes()).await
            else {
                return false;
            };
            peer.keep(&front.settings.peers);
            answer
        }
        CommandTarget::Node(Err(_)) => return false,
        CommandTarget::Segments | CommandTarget::Segment => return true,
        CommandTarget::Here => {
            let done = block_in_place(|| map::act(front, command));
            done.unwrap_or_else(|error| error.reply()).body().clone()
        }
    };
    !answer.starts_with(b"ERR unavailable")
}

async fn watch(front: &Weak<Front>, caller: &Caller, topic: &str, session: Session) {
    loop {
        let generation = caller.generation();
        if !caller.attempt(text::RENEW).may(Resource::Topic, topic) {
            break;
        }
        caller.changed(generation).await;
    }
    while let Some(front) = front.upgrade()
        && !release(&front, topic, session).await
    {
        drop(front);
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

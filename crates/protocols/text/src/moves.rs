//! Requests that meet the move of their topic to another shard. Owns when a refused one is done again, so that its client
//! notices only a pause.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_catalog::{Partition, Topic, is_moving, until_move_ends};
use thetis_stream::Stream;
use thetis_types::{Offset, StreamId};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use crate::command::{Command, From, Read};
use crate::front::Front;
use crate::names;
use crate::reply::Reply;

/// Moves in a row that one request follows.
const MOVES_MAX: usize = 100;

/// How long a refused request waits for the end of a move.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// How long it waits to learn where its topic is. Metadata may be as unavailable as the topic.
const LOOK_WAIT_MAX: Duration = Duration::from_secs(2);

/// Where the stream of a topic or segment was at some time.
struct Route {
    topic: Arc<Topic>,
    index: usize,
    part: StreamId,
}

impl Route {
    /// None if nothing moves, or the name is not known here. Of a topic with segments, it is that of the first.
    fn of(front: &Front, command: &Command) -> Option<Route> {
        let name = command.topic()?;
        let view = front.catalog.routes()?;
        let topic = front.catalog.get(names::topic_of(name))?;
        let index = match names::split(name) {
            Some((_, number)) => {
                topic.segments()?.all().iter().position(|it| it.number == number)?
            }
            None => 0,
        };
        let part = view.place(topic.partitions[index].id()).part;
        Some(Route { topic, index, part })
    }

    fn partition(&self) -> &Partition {
        &self.topic.partitions[self.index]
    }

    fn is_same(&self, other: &Route) -> bool {
        let part_here = |it: &Route| it.partition().here().map(Stream::part);
        self.part == other.part && part_here(self) == part_here(other)
    }

    /// Waits for a move that is under way here, and learns of one that has happened. True if there was a pause.
    async fn refresh(&self, front: &Front) -> bool {
        let leaving = self.partition().here().filter(|it| it.is_leaving());
        let has_paused = match leaving {
            Some(stream) => timeout(PAUSE_MAX, until_move_ends(stream)).await.is_ok(),
            None => false,
        };
        let (catalog, topic) = (front.catalog.clone(), self.topic.clone());
        let id = self.partition().id();
        let look = spawn_blocking(move || catalog.moves.refresh_place(&topic, id));
        // If this fails, nothing has moved as far as is known, and the client gets the refusal.
        let _ = timeout(LOOK_WAIT_MAX, look).await;
        has_paused
    }
}

/// A command that may have to follow its topic.
pub(crate) struct Request {
    pub(crate) command: Command,
    /// As it is sent to another node.
    pub(crate) body: Bytes,
    /// As of just before the last attempt.
    route: Option<Route>,
    moves: usize,
    /// Until when a READ waits for records.
    deadline: Option<Instant>,
}

impl Request {
    pub(crate) fn new(front: &Front, command: Command, body: Bytes) -> Request {
        let deadline = match &command {
            Command::Read(read) => Some(Instant::now() + read.wait),
            _ => None,
        };
        Request { route: Route::of(front, &command), command, body, moves: 0, deadline }
    }

    /// Its stream, wherever that is now; none on a node that runs alone.
    pub(crate) fn partition(&self) -> Option<&Partition> {
        self.route.as_ref().map(Route::partition)
    }

    /// Whether `reply` is a refusal for a move, after which the next attempt may succeed. Cancel safe.
    pub(crate) async fn is_to_repeat(&mut self, front: &Front, reply: &Reply) -> bool {
        let here = self.partition().and_then(Partition::here);
        let may_be_for_move =
            reply.is_unavailable() || (reply.is_retryable() && here.is_some_and(is_moving));
        if !may_be_for_move || self.moves == MOVES_MAX {
            return false;
        }
        let has_paused = match &self.route {
            Some(before) => before.refresh(front).await,
            // This node may have learnt of the topic only in the attempt.
            None => false,
        };
        let now = Route::of(front, &self.command);
        let is_new = |now: &Route| self.route.as_ref().is_none_or(|before| !now.is_same(before));
        if !has_paused && !now.as_ref().is_some_and(is_new) {
            return false;
        }
        self.route = now;
        self.moves += 1;
        if let (Command::Read(read), Some(deadline)) = (&mut self.command, self.deadline) {
            read.wait = deadline.saturating_duration_since(Instant::now());
            self.body = format!("READ {} wait={}", arguments(read), read.wait.as_millis()).into();
        }
        true
    }

    /// Makes a FOLLOW begin where it has come to.
    pub(crate) fn follow_from(&mut self, at: Offset) {
        if let Command::Follow(read) = &mut self.command {
            read.from = From::At(at);
            self.body = format!("FOLLOW {}", arguments(read)).into();
            self.moves = 0;
        }
    }
}

/// What READ and FOLLOW have in common, as a client writes it.
fn arguments(read: &Read) -> String {
    let from = match &read.from {
        From::Start => "start".to_owned(),
        From::End => "end".to_owned(),
        From::At(at) => at.0.to_string(),
        From::Cursor(name) => format!("@{name}"),
    };
    format!("{} {from} records={} bytes={}", read.topic, read.records_max, read.bytes_max)
}

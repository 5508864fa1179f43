//! The route that follows a topic. It asks the present leaders again and again, so failovers and moves need no care.
//!
//! | event | id | data |
//! |---|---|---|
//! | `records` | the cursor after them | [`FollowedRecords`] |
//! | `error` | none | [`Error`]; the response ends |

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use serde::Serialize;
use thetis_types::map_of;

use super::FollowedRecords;
use super::bounds::{self, Selection, Start};
use super::budget::{self, now};
use super::cursor::{self, Cursor, Kind};
use super::decode::Viewer;
use super::found::{Found, Shape};
use super::leaders::{self, ByPartition, Reply, TopicRef};
use super::scan::{self, Wanted};
use super::streamed::{self, Next, Source};
use crate::Backend;
use crate::api::{Error, PAGE_ITEMS_MAX, Request};

pub(super) const MEDIA_TYPE: &str = "text/event-stream";

/// After this long an event is sent even without records: proxies and the listener close silent connections.
const SILENCE_MAX: Duration = Duration::from_secs(15);

pub(super) fn follow(request: &Request, selection: Selection) -> Result<Response, Error> {
    let topic = request.backend.topic(&selection.topic)?;
    let slot = budget::FOLLOWERS.take()?;
    // A browser that connects again repeats the first address, so the header is newer.
    let last_id = request.headers.get("last-event-id").filter(|it| !it.is_empty());
    let last_id = last_id.map(|it| String::from_utf8_lossy(it.as_bytes()));
    let cursor = match last_id.as_deref().or(selection.cursor.as_deref()) {
        Some(text) => Cursor::parse(&topic, text, [Kind::FollowOne, Kind::FollowAll])?,
        None => {
            let bounds = selection.bounds(request, &topic, selection.start(Start::Latest)?)?;
            Cursor::new(&topic, Kind::following(selection.partition), bounds)
        }
    };
    let shape = Shape { limit: PAGE_ITEMS_MAX, is_backward: false };
    let viewer = Viewer::of(&request.caller);
    let follower = Follower {
        topic: TopicRef::of(&topic),
        cursor,
        wanted: Wanted { shape, preview_bytes: selection.preview_bytes(), filter: None, viewer },
        event_due: Duration::ZERO,
        was_waiting: false,
        has_caught_up: false,
    };
    let events = streamed::pieces(request, selection.topic, slot, follower);
    let events = events
        .map(|it| Ok::<_, Infallible>(it.unwrap_or_else(|error| event("event: error", &error))));
    // Without the second, nginx holds events back.
    let headers = [("content-type", MEDIA_TYPE), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(events)).into_response())
}

fn event(head: &str, data: &impl Serialize) -> Bytes {
    let data = serde_json::to_string(data).expect("events have no maps");
    format!("{head}\ndata: {data}\n\n").into()
}

struct Follower {
    topic: TopicRef,
    cursor: Cursor,
    wanted: Wanted,
    event_due: Duration,
    /// Whether the last event said that partitions cannot be read.
    was_waiting: bool,
    /// Whether the last event had all records there were. A pause then lets the next one have many.
    has_caught_up: bool,
}

impl Source for Follower {
    fn next(&mut self, backend: &Backend) -> Result<Next, Error> {
        if std::mem::take(&mut self.has_caught_up) {
            return Ok(Next::Wait);
        }
        let data = self.read(backend)?;
        let is_waiting = data.waiting.is_some();
        let has_news =
            !data.items.is_empty() || !data.skipped.is_empty() || is_waiting != self.was_waiting;
        if !has_news && now(backend) < self.event_due {
            return Ok(Next::Wait);
        }
        self.event_due = now(backend) + SILENCE_MAX;
        self.was_waiting = is_waiting;
        self.has_caught_up = self.cursor.offsets_left() == 0;
        let event = event(&format!("event: records\nid: {}", self.cursor.text()), &data);
        let held = budget::hold(backend, event.len())?;
        Ok(Next::Send(thetis_net::http::charged(event, held)))
    }
}

impl Follower {
    fn read(&mut self, backend: &Backend) -> Result<FollowedRecords, Error> {
        let topic = self.topic.find(backend)?;
        self.cursor.check(&topic)?;
        let mut starts = ByPartition::new();
        if self.cursor.kind == Kind::FollowAll {
            starts.extend(cursor::partitions(&topic, None)?.map(|index| (index, Start::Earliest)));
        }
        starts.extend(self.cursor.left.iter().map(|(index, it)| (*index, Start::Offset(it.start))));

        let mut waiting = None;
        let bounds = available(bounds::ask(backend, &topic, starts), &mut waiting)?;
        let mut found = Found::new(map_of(bounds.into_iter().flatten()));
        let replies = scan::ask(backend, &topic, found.left.clone(), &self.wanted);
        for part in available(replies, &mut waiting)? {
            found.merge(part, self.wanted.shape);
        }
        self.cursor.left.extend(found.left);
        Ok(FollowedRecords { items: found.records.into(), skipped: found.skipped, waiting })
    }
}

/// The replies of the leaders that are there. Notes why another is not.
fn available<R>(replies: Vec<Reply<R>>, waiting: &mut Option<String>) -> Result<Vec<R>, Error> {
    let mut available = Vec::new();
    for reply in replies {
        match reply.result {
            Ok(reply) => available.push(reply),
            Err(error) if leaders::is_retryable(&error) => *waiting = Some(error.error),
            Err(error) => return Err(error),
        }
    }
    Ok(available)
}

//! Recent events: the last lines of each node's log, kept in memory.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::Operation;
use thetis_types::ColdSort;

use super::{Call, Error, Page, Paging, Request, Routes};

/// Events of each level that a node keeps. So a flood of harmless ones pushes out no error.
const EVENTS_PER_LEVEL_MAX: usize = 256;
/// Bytes of a message; the rest is cut off.
const MESSAGE_BYTES_MAX: usize = 1024;

const RECENT: Call<(), Vec<Event>> = Call::new("events", |backend, ()| {
    let node = backend.node_id();
    Ok(backend
        .events
        .0
        .lock()
        .values()
        .flatten()
        .rev()
        .map(|it| Event { node, ..it.clone() })
        .collect())
});

operations! {
    /// List the recent events of all nodes, the newest first
    pub LIST_EVENTS: "GET /api/v1/events", [Describe on Cluster].note("those of the audit trail need Alter"),
        list(ListEvents) -> Page<Event>, calls [RECENT];
}

/// Something that happened on a node since it started.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// When, in milliseconds since 1970.
    pub time_ms: i64,
    /// On which node.
    pub node: u32,
    /// What kind of event it is.
    pub level: Level,
    /// The line of the log.
    pub message: String,
}

/// A kind of event, from the least to the most urgent.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// A change, a denial or a failed login. Only users who may alter the cluster see these.
    Audit,
    /// Ordinary work, such as a new leader.
    Info,
    /// Something may need attention.
    Warning,
    /// Something has failed.
    Error,
}

/// The events of this node. Clones share them.
#[derive(Clone, Default)]
pub struct Events(Arc<Mutex<BTreeMap<Level, VecDeque<Event>>>>);

impl Events {
    /// Keeps an event, in place of the oldest of its level if there are too many.
    pub fn add(&self, time_ms: i64, level: Level, message: &str) {
        let message = message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned();
        let mut all = self.0.lock();
        let kept = all.entry(level).or_default();
        if kept.len() == EVENTS_PER_LEVEL_MAX {
            kept.pop_front();
        }
        kept.push_back(Event { time_ms, node: 0, level, message });
    }
}

/// Which events to list.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ListEvents {
    /// Only events of this node.
    pub node: Option<u32>,
    /// Only events of this level, and more urgent ones.
    pub level: Option<Level>,
    /// Only events whose message contains this.
    #[serde(default)]
    pub search: String,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

fn list(
    request: &Request,
    ListEvents { node, level, search, paging }: ListEvents,
) -> Result<Page<Event>, Error> {
    request.backend.node_or_this(node)?;
    let visible = if request.caller.may_all(Operation::Alter) { Level::Audit } else { Level::Info };
    let lowest = level.map_or(visible, |level| level.max(visible));
    let replies = RECENT.on_all(&request.backend, &());
    let mut events = Vec::from_iter(replies.answered.into_iter().flat_map(|(_, events)| events));
    events.retain(|it| {
        it.level >= lowest
            && node.is_none_or(|node| node == it.node)
            && it.message.contains(&search)
    });
    events.cold_sort_by_key(|it| Reverse(it.time_ms));
    paging.page(events, replies.unanswered)
}

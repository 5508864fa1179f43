//! Finds the leaders of partitions and asks them, and waits while a partition has none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use axum::body::Bytes;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use thetis_catalog::{Partition, Topic, TopicId};
use thetis_stream::Stream;
use tokio::runtime::Handle;

use super::budget::now;
use crate::Backend;
use crate::api::{Code, Error, Outcome, Request, topics};

/// How long a request waits for a failover or a move, and how often it tries meanwhile.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Something for each of some partitions.
pub(super) type ByPartition<T> = BTreeMap<u32, T>;

/// Bytes in a call, where they are written in base64.
#[derive(Clone, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Binary(pub(super) Bytes);

impl From<Binary> for String {
    fn from(binary: Binary) -> String {
        STANDARD.encode(binary.0)
    }
}

impl TryFrom<String> for Binary {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Binary, Self::Error> {
        Ok(Binary(STANDARD.decode(text)?.into()))
    }
}

/// A topic in a call to another node, which may not have heard of it yet. A later topic of the same name is another one.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TopicRef {
    name: String,
    id: TopicId,
}

impl TopicRef {
    pub(crate) fn of(topic: &Topic) -> TopicRef {
        TopicRef { name: topic.name.clone(), id: topic.id }
    }

    /// The topic with its present leaders.
    pub(super) fn find(&self, backend: &Backend) -> Result<Arc<Topic>, Error> {
        let catalog = &backend.catalog;
        if let Some(topic) = catalog.get_by_id(self.id) {
            return Ok(topic);
        }
        let found = catalog.look(&self.name).map_err(Error::unavailable)?;
        let deleted = || Error::not_found(format!("the topic {:?} was deleted", self.name));
        found.filter(|topic| topic.id == self.id).ok_or_else(deleted)
    }

    /// The topic with the changes that other nodes have made a moment ago.
    pub(crate) fn current(&self, backend: &Backend) -> Result<Arc<Topic>, Error> {
        let topic = Some(topics::current(backend, &self.name)?).filter(|it| it.id == self.id);
        topic.ok_or_else(|| Error::not_found(format!("topic {:?} was just deleted", self.name)))
    }

    /// The stream of a partition that this node was taken to lead.
    pub(super) fn stream(&self, backend: &Backend, partition: u32) -> Result<Stream, Error> {
        let topic = self.find(backend)?;
        topic.partition(partition.cast_signed()).cloned().ok_or_else(|| no_leader(partition))
    }
}

fn no_leader(partition: u32) -> Error {
    Error::unavailable(format!("partition {partition} has no leader at the moment; try again"))
}

/// The partition that a client names.
pub(super) fn partition(topic: &Topic, index: u32) -> Result<&Partition, Error> {
    topic.place(index.cast_signed()).ok_or_else(|| {
        let (name, last) = (&topic.name, topic.partition_count() - 1);
        Error::not_found(format!("the topic {name:?} has no partition {index}; use 0 to {last}"))
    })
}

pub(super) fn leader(backend: &Backend, topic: &Topic, index: u32) -> Result<u32, Error> {
    let location = backend.catalog.locate(partition(topic, index)?);
    location.node_id(backend.node_id()).ok_or_else(|| no_leader(index))
}

/// The reply of one leader, or why there is none.
pub(super) struct Reply<R> {
    pub(super) partitions: Vec<u32>,
    pub(super) result: Result<R, Error>,
}

/// Calls `ask` for all leaders at once, with each one's part of `work`.
pub(super) fn ask_each<T: Send, R: Send>(
    backend: &Backend,
    topic: &Topic,
    work: ByPartition<T>,
    ask: impl Fn(u32, ByPartition<T>) -> Result<R, Error> + Sync,
) -> Vec<Reply<R>> {
    let mut replies = Vec::new();
    let mut parts: BTreeMap<u32, ByPartition<T>> = BTreeMap::new();
    for (index, item) in work {
        match leader(backend, topic, index) {
            Ok(node) => drop(parts.entry(node).or_default().insert(index, item)),
            Err(error) => replies.push(Reply { partitions: vec![index], result: Err(error) }),
        }
    }
    let runtime = Handle::current();
    let ask = &|(node, part): (u32, ByPartition<T>)| {
        let _entered = runtime.enter();
        Reply { partitions: part.keys().copied().collect(), result: ask(node, part) }
    };
    thread::scope(|scope| {
        let first = parts.pop_first();
        let others = Vec::from_iter(parts.into_iter().map(|part| scope.spawn(move || ask(part))));
        replies.extend(first.map(ask));
        for other in others {
            replies.push(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
    });
    replies
}

pub(super) fn is_retryable(error: &Error) -> bool {
    error.code == Code::Unavailable && error.outcome == Outcome::NotDone
}

/// Repeats `attempt` with the topic's present leaders, while it fails without effect and may succeed later.
pub(super) fn with_retries<T>(
    request: &Request,
    topic: &Topic,
    mut attempt: impl FnMut(&Topic) -> Result<T, Error>,
) -> Result<T, Error> {
    let backend = &request.backend;
    let deadline = now(backend) + LEADER_WAIT_MAX;
    let may_wait = || now(backend) < deadline && request.phase.backend().is_some();
    loop {
        match attempt(&*TopicRef::of(topic).find(backend)?) {
            Err(error) if is_retryable(&error) && may_wait() => thread::sleep(RETRY_PAUSE),
            result => return result,
        }
    }
}

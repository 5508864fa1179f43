//! From commands to the core and back: what each command does.

mod reading;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, Value, json};
use thetis_access::{Caller, Operation, Resource};
use thetis_catalog::config::{DURABILITY, SEGMENT_RECORDS};
use thetis_catalog::{AppendSource, CatalogError, Format, MinInSync, TopicSpec};
use thetis_cursor::bookmark::Bookmark;
use thetis_net::peer::CallError;
use thetis_net::told_to_stop;
use thetis_stream::{AppendBackoff, Appending, Fate, StreamError};
use thetis_types::{Durability, Entry, Offset, Receipt, map_of};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

pub(crate) use self::reading::{Reader, get, read};
use self::reading::{check_within, place_of};
use crate::command::{self, Append, Command};
use crate::cursor::{CURSORS_MAX, save_soon};
use crate::error::Error;
use crate::forward::{self, Peer};
use crate::front::Front;
use crate::names::{self, check_staying};
use crate::reply::Reply;
use crate::wire::{REQUEST_BYTES_MAX, REQUEST_BYTES_MAX_FIRST};

/// The number of the one segment that each topic has, in STATE and FETCH.
const ONE: u64 = 1;

/// Names shown in one answer to TOPICS: 249 bytes each, well below what a frame can carry.
const TOPICS_SHOWN_MAX: usize = 1_000_000;

/// How often a node that waits for another one looks whether that is still there.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// An append that has its place, or was refused one, and whose reply is not written yet.
pub(crate) struct Placed {
    appending: Result<(Appending, Option<MinInSync>), Error>,
    pub(crate) is_put: bool,
    /// When the client is told that the outcome is unknown.
    deadline: Instant,
}

impl Placed {
    /// Hands the records of an APPEND or a PUT to their stream, behind the appends `before` them. Waits while there is
    /// no room for them.
    pub(crate) async fn new(
        front: &Front,
        append: &Append,
        is_put: bool,
        before: &mut [Placed],
    ) -> Placed {
        let deadline = Instant::now() + front.settings.commit_wait_max;
        Placed { appending: place(front, append, before).await, is_put, deadline }
    }

    /// The reply, if it was refused a place.
    pub(crate) fn refusal(&self) -> Option<Reply> {
        let error = self.appending.as_ref().err()?;
        Some(if self.is_put { error.reply_to_put() } else { error.reply() })
    }

    /// Whether its reply waits for the object store.
    pub(crate) fn awaits_objects(&self) -> bool {
        self.appending.as_ref().is_ok_and(|(appending, _)| appending.awaits_objects())
    }

    /// Has it committed whether it is waited for or not: others of the connection join its flush.
    pub(crate) fn start(&mut self) {
        if let Ok((appending, _)) = &mut self.appending {
            appending.start();
        }
    }

    /// Returns once the records are committed and safe (invariant ACK-DURABLE).
    ///
    /// Cancel safety: the records are appended whether this is waited for or not.
    pub(crate) async fn receipt(self) -> Result<Receipt, Error> {
        let (appending, replicas) = self.appending?;
        let committed = timeout_at(self.deadline, appending.committed()).await;
        let receipt = committed.map_err(|_elapsed| Error::Overdue)??;
        if let Some(replicas) = replicas {
            let waited = match replicas.may_block() {
                true => tokio::task::block_in_place(|| replicas.wait()),
                false => replicas.wait(),
            };
            waited.map_err(Error::Underreplicated)?;
        }
        Ok(receipt)
    }

    /// The reply, when there is a [`Placed::receipt`].
    pub(crate) async fn reply(self) -> Reply {
        let is_put = self.is_put;
        match self.receipt().await {
            Ok(_) if is_put => Reply::ok(),
            Ok(receipt) => appended(&receipt),
            Err(error) if is_put => error.reply_to_put(),
            Err(error) => error.reply(),
        }
    }
}

/// The reply to an APPEND.
pub(crate) fn appended(receipt: &Receipt) -> Reply {
    let Receipt { range, durability, .. } = receipt;
    Reply::ok_with(format_args!("{} {} {durability}", range.start.0, range.end.0))
}

async fn place(
    front: &Front,
    append: &Append,
    before: &mut [Placed],
) -> Result<(Appending, Option<MinInSync>), Error> {
    let (topic, stream) = front.topic_and_stream(&append.topic)?;
    let now_ms = stream.stamp_ms();
    let entry = match append.values.as_slice() {
        [only] => Entry::of_record(only.clone(), now_ms),
        several => Entry::of_records(several, now_ms)?,
    };
    let (expected, session, attempt) = (append.expected, append.session, append.attempt);
    let append =
        thetis_stream::Append { expected, session, attempt, ..thetis_stream::Append::of(entry) };
    let partition = front.catalog.partition(&stream);
    let checked = partition.check(&topic, AppendSource::Text, append)?;
    if topic.validates() {
        let entry = &checked.append.entry;
        let validate = || front.catalog.hooks.validate(&topic, entry);
        Box::pin(front.settings.clients.decode(entry.payload.len(), validate)).await?;
    }
    let mut backoff = AppendBackoff::default();
    loop {
        if let Some(appending) = partition.admit(&checked)?.try_place(&mut backoff)? {
            return Ok((appending, checked.replicas));
        }
        // The earlier appends may be what takes the room.
        before.iter_mut().for_each(Placed::start);
        tokio::time::sleep(backoff.pause()).await;
    }
}

/// Does any command but those the session does itself: PUT and APPEND, GET, READ and FOLLOW, TOPICS, HELLO,
/// AUTH, PEER and STOP. Blocks where metadata is written.
pub(crate) fn act(front: &Front, command: Command) -> Result<Reply, Error> {
    match command {
        Command::Register { topic, durability, segment_records } => {
            register(front, topic, durability, segment_records)
        }
        Command::State { topic } => state(front, &topic),
        Command::Metrics => Ok(metrics(front)),
        Command::Fetch { topic, offset } => reading::fetch(front, &topic, offset),
        Command::Cursor { topic, name, at } => {
            let stream = front.confirmed(&topic)?;
            let at = place_of(front, &topic, &stream, &at)?;
            let cursor = front.cursors_of(&stream)?.get_or_make(stream.id(), &name, at)?;
            cursor.save()?;
            Ok(Reply::ok_with(cursor.position().0))
        }
        Command::Cursors { topic } => {
            let stream = front.confirmed(&topic)?;
            let cursors = front.cursors_of(&stream)?.list(stream.id());
            check_staying(&stream, &topic)?;
            Ok(Reply::ok_lines(cursors.into_iter().map(|(name, at)| format!("{name} {}", at.0))))
        }
        Command::Ack { topic, name, offset, is_relaxed } => {
            let (stream, cursor) = front.cursor(&topic, &name)?;
            // Any other that is not relaxed is written, which fails if another node has taken over.
            if !is_relaxed && offset <= cursor.saved() {
                front.catalog.partition(&stream).confirm()?;
            }
            check_within(front, &topic, &stream, offset)?;
            let reply = acknowledge(&cursor, offset, is_relaxed)?;
            // Afterwards: a move saves the positions once it has paused the stream.
            if is_relaxed {
                check_staying(&stream, &topic)?;
            }
            Ok(reply)
        }
        Command::Seek { topic, name, to } => {
            front.confirmed(&topic)?;
            let (stream, cursor) = front.cursor(&topic, &name)?;
            let to = place_of(front, &topic, &stream, &to)?;
            cursor.set(to);
            cursor.save()?;
            Ok(Reply::ok_with(to.0))
        }
        Command::Forget { topic, name } => {
            let stream = front.confirmed(&topic)?;
            match front.cursors_of(&stream)?.forget(stream.id(), &name)? {
                true => Ok(Reply::ok()),
                false => {
                    check_staying(&stream, &topic)?;
                    let topic = names::topic_of(&topic).to_owned();
                    Err(Error::UnknownCursor { topic, name })
                }
            }
        }
        Command::Trim { topic, before } => trim(front, &topic, before),
        Command::Drop { topic } => {
            front.plain(&topic)?;
            front.catalog.delete(&topic)?;
            Ok(Reply::ok())
        }
        Command::Limits => Ok(limits(front)),
        command => exclusive(front, command),
    }
}

fn trim(front: &Front, topic: &str, before: Offset) -> Result<Reply, Error> {
    let whole = front.plain(names::topic_of(topic))?;
    let stream = front.confirmed(topic)?;
    match front.catalog.partition(&stream).delete_records(&whole, before) {
        Err(CatalogError::Stream(StreamError::TrimPastEnd { at, end, .. })) => {
            Err(Error::PastEnd { at, end })
        }
        start => Ok(Reply::ok_with(start?.0)),
    }
}

/// The topics of this protocol of which `caller` may know.
pub(crate) fn topics(front: &Front, caller: &Caller) -> Reply {
    let topics = front.catalog.list();
    let may_see = |name: &str| caller.may(Operation::Describe, Resource::Topic, name);
    let plain = topics.iter().map(|topic| &topic.name);
    let plain = plain.filter(|name| front.plain(name).is_ok() && may_see(name));
    Reply::ok_lines(plain.take(TOPICS_SHOWN_MAX).cloned())
}

/// Sessions and attempts.
fn exclusive(front: &Front, command: Command) -> Result<Reply, Error> {
    match command {
        Command::Acquire { topic, lease } => {
            front.plain(names::topic_of(&topic))?;
            let session = front.stream(&topic)?.sessions().acquire(lease)?;
            Ok(Reply::ok_with(command::show_session(session)))
        }
        Command::Renew { topic, session, lease } => {
            front.confirmed(&topic)?.sessions().renew(session, lease)?;
            Ok(Reply::ok())
        }
        Command::Release { topic, session } => {
            front.confirmed(&topic)?.sessions().release(session)?;
            Ok(Reply::ok())
        }
        Command::Attempt { topic } => Ok(Reply::ok_with(front.stream(&topic)?.attempt())),
        Command::Resolve { topic, attempt } => {
            let stream = front.confirmed(&topic)?;
            Ok(Reply::ok_with(match stream.recover_append(attempt)? {
                Fate::Committed(range) => format!("committed {} {}", range.start.0, range.end.0),
                Fate::NotCommitted => "not-committed".to_owned(),
                Fate::Trimmed(start) => format!("trimmed {}", start.0),
            }))
        }
        command => unreachable!("the session does {command:?} itself"),
    }
}

/// Has the `leader` run a command, if one was found. Returns its response, and the connection to keep.
pub(crate) async fn forward(
    front: &Front,
    leader: Result<u32, Error>,
    command: &Command,
    body: &Bytes,
    stop: &mut watch::Receiver<bool>,
) -> Result<(Bytes, Peer), Error> {
    let node = leader?;
    let is_repeatable = command.is_repeatable();
    let asked = forward::ask(&front.settings, node, body);
    let asked = tokio::select! {
        asked = asked => asked,
        // Others are to be certain of what became of them.
        () = told_to_stop(stop), if is_repeatable => {
            Err(CallError::NoResponse(io::Error::other("this node stops")))
        }
        () = is_lost(front, node) => {
            Err(CallError::NoResponse(io::Error::other("that node is lost")))
        }
    };
    asked.map_err(|failure| match failure {
        CallError::NotSent(error) => Error::Unreached { node, error },
        CallError::NoResponse(error) => Error::Unanswered { node, error, is_repeatable },
    })
}

/// Returns when the cluster has lost a node. One that is cut off or stopped responds to nobody.
async fn is_lost(front: &Front, node: u32) {
    while front.catalog.view().nodes.contains_key(&node) {
        sleep(LOOK_EVERY).await;
    }
}

fn register(
    front: &Front,
    topic: String,
    durability: Option<Durability>,
    segment_records: Option<u64>,
) -> Result<Reply, Error> {
    let level = durability.map(|level| (DURABILITY.to_owned(), level.name().to_owned()));
    let records = segment_records.unwrap_or(front.settings.segment_records);
    let records = (records > 0).then(|| (SEGMENT_RECORDS.to_owned(), records.to_string()));
    let spec = TopicSpec {
        name: topic.clone(),
        partitions: 1,
        format: Format::Plain,
        configs: map_of(level.into_iter().chain(records)),
    };
    let made = match front.catalog.create(spec.clone()) {
        // Another node may have deleted it a moment ago.
        Err(CatalogError::Exists { .. }) if front.catalog.look(&topic)?.is_none() => {
            front.catalog.create(spec)
        }
        made => made,
    };
    match made {
        Ok(_) => Ok(Reply::ok()),
        Err(CatalogError::Exists { .. }) if durability.is_none() && segment_records.is_none() => {
            Ok(Reply::ok())
        }
        Err(CatalogError::Exists { name }) => {
            let topic = front.plain(&topic)?;
            let default = front.catalog.environment().durability;
            let level = match topic.partition(0) {
                Some(stream) => stream.durability(),
                None => topic.config().durability.unwrap_or(default),
            };
            let records = topic.config().segment_records.unsigned_abs();
            let have = if durability.is_some_and(|wanted| wanted != level) {
                format!("durability {level}")
            } else if segment_records.is_some_and(|wanted| wanted != records) {
                format!("segment={records}")
            } else {
                return Ok(Reply::ok());
            };
            Err(Error::Differs { name, have })
        }
        Err(error) => Err(error.into()),
    }
}

fn acknowledge(cursor: &Arc<Bookmark>, offset: Offset, is_relaxed: bool) -> Result<Reply, Error> {
    let position = cursor.advance(offset);
    if is_relaxed {
        save_soon(cursor);
    } else {
        cursor.save()?;
    }
    Ok(Reply::ok_with(position.0))
}

fn state(front: &Front, topic: &str) -> Result<Reply, Error> {
    let stream = front.confirmed(topic)?;
    let mut state = json!({
        "current_segment": ONE,
        "leader_node": front.settings.node_id,
        "last_sealed_entry_offset": 0,
        "sealed_segments": {},
        "segment_leaders": { ONE.to_string(): front.settings.node_id },
        "start": stream.trim_offset().0,
        "end": stream.committed_end().0,
        "bytes": stream.head().bytes,
        "epoch": stream.epoch().0,
        "durability": stream.durability().name(),
    });
    // A queue is a topic's, not a segment's.
    if names::split(topic).is_none() {
        let position = front.queue_position(&stream, stream.committed_end())?;
        state["queue"] = position.unwrap_or(stream.trim_offset()).0.into();
    }
    Ok(Reply::bare(state.to_string()))
}

/// The nodes as the members of a Raft group, all in step. The index is one more than the commits of this node's topics: Walrus's
/// scripts wait for an index above 0.
fn metrics(front: &Front) -> Reply {
    let topics = front.catalog.list();
    let streams = || topics.iter().flat_map(|topic| topic.here());
    let index = 1 + streams().map(|stream| stream.head().version.0).sum::<u64>();
    let term = streams().map(|stream| stream.epoch().0).max().unwrap_or(0);
    let me = front.settings.node_id;
    let view = front.catalog.view();
    let addresses = view.nodes.values().map(|node| match &node.text {
        Some((host, port)) => (node.id, format!("{host}:{port}")),
        None => (node.id, String::new()),
    });
    let mut nodes: BTreeMap<u32, String> = map_of(addresses);
    nodes.entry(me).or_insert_with(|| front.settings.address.clone());
    let first = nodes.keys().next().copied().unwrap_or(me);
    let leader = json!({ "term": term, "node_id": first });
    let applied = json!({ "leader_id": leader, "index": index });
    let of_each = |value: &Value| -> Value {
        nodes.keys().map(|id| (id.to_string(), value.clone())).collect::<Map<_, _>>().into()
    };
    let addresses = nodes.iter().map(|(id, address)| (id.to_string(), json!({ "addr": address })));
    let metrics = json!({
        "running_state": { "Ok": null },
        "id": me,
        "current_term": term,
        "vote": { "leader_id": leader, "committed": true },
        "last_log_index": index,
        "last_applied": applied,
        "snapshot": null,
        "purged": null,
        "state": if me == first { "Leader" } else { "Follower" },
        "current_leader": first,
        "millis_since_quorum_ack": 0,
        "last_quorum_acked": null,
        "membership_config": {
            "log_id": null,
            "membership": {
                "configs": [nodes.keys().collect::<Vec<_>>()],
                "nodes": addresses.collect::<Map<_, _>>(),
            },
        },
        "heartbeat": of_each(&Value::Null),
        "replication": of_each(&applied),
        "topics": topics.len(),
    });
    Reply::bare(format!("{metrics:#}"))
}

fn limits(front: &Front) -> Reply {
    let rows = [
        ("request_bytes_max", REQUEST_BYTES_MAX_FIRST as u64, "bytes"),
        ("request_bytes_max_after_hello", REQUEST_BYTES_MAX as u64, "bytes"),
        ("append_records_max", command::APPEND_RECORDS_MAX as u64, "records"),
        ("read_records_max", command::READ_RECORDS_MAX as u64, "records"),
        ("read_bytes_max", command::READ_BYTES_MAX as u64, "bytes"),
        ("read_wait_max", command::READ_WAIT_MAX.as_secs(), "seconds"),
        ("lease_max", command::LEASE_MAX.as_secs(), "seconds"),
        ("cursors_max", CURSORS_MAX as u64, "cursors"),
        ("connections_max", front.settings.connections_max as u64, "connections"),
        ("connection_idle_max", front.settings.connection_idle_max.as_secs(), "seconds"),
    ];
    Reply::ok_lines(rows.into_iter().map(|(name, value, unit)| format!("{name} {value} {unit}")))
}

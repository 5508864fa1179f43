//! Topics whose records are spread over segments, each a stream of its own, mostly on another node than the one before.
//! Owns how they look like one topic: offsets go on from one to the next.
//!
//! Any node takes a request apart and asks the nodes of the segments, itself among them, with the commands of the
//! protocol; what these say of a *segment's name* concerns that segment alone. A request that comes to the end of a
//! sealed segment is answered with `sealed`, which says that the topic has a next one: the asker looks again, and goes
//! on there. So a segment that a crash left without a successor gets one with the next request.
//!
//! Positions (GET's queue and cursors) are kept with the first segment. Its node does the commands for them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, Value, json};
use thetis_catalog::{Partition, Topic, TopicId, TopicSegment};
use thetis_net::memory::{Held, Pace};
use thetis_stream::error::Refusal;
use thetis_stream::{AppendError, Lifecycle, Stream};
use thetis_types::{AttemptId, Durability, ErrorKind, Offset};
use tokio::sync::watch;
use tokio::task::block_in_place;

use crate::command::{self, Append, Command, From, READ_WAIT_MAX, Read};
use crate::error::Error;
use crate::front::Front;
use crate::map::{self, Placed};
use crate::moves::Request;
use crate::names::{MARK, check_staying, topic_of};
use crate::queue::Handed;
use crate::reply::{Reply, records};

/// How often a request follows a topic to its next segment, and an append waits for one to be sealed.
const TRIES_MAX: usize = 100;

/// A reply, and the memory that it holds until it is written.
pub(crate) type HeldReply = (Reply, Option<Held>);

/// Does requests for topics of several segments. An `Err` is the refusal to be sent.
pub(crate) struct Segments<'a> {
    front: &'a Front,
    pace: &'a Pace,
    stop: watch::Receiver<bool>,
    /// The topic that the request began with. Another one may take its name.
    topic: OnceLock<TopicId>,
}

impl<'a> Segments<'a> {
    pub(crate) fn new(front: &'a Front, pace: &'a Pace, stop: &watch::Receiver<bool>) -> Self {
        Segments { front, pace, stop: stop.clone(), topic: OnceLock::new() }
    }

    /// Returns `found` if it has segments, and is the topic that the request began with.
    fn checked(&self, found: Result<Arc<Topic>, Error>) -> Result<Arc<Topic>, Error> {
        let topic = found?;
        match topic.segments().is_some() && *self.topic.get_or_init(|| topic.id) == topic.id {
            true => Ok(topic),
            false => Err(Error::UnknownTopic { name: topic.name.clone() }),
        }
    }

    /// The id of the topic that the request is about.
    pub(crate) fn topic_id(&self, name: &str) -> Result<TopicId, Error> {
        Ok(self.checked(self.front.plain(name))?.id)
    }

    /// Fails until the open segment is served, if a crash can take its last records: its shard resets the positions as it opens.
    async fn check_positions(&self, name: &str) -> Result<(), Reply> {
        let chosen = self.checked(self.front.plain(name))?.configs().durability();
        if chosen.unwrap_or(self.front.catalog.environment().durability) != Durability::Disk {
            self.end(name).await?;
        }
        Ok(())
    }

    /// Does any command for a topic but GET and FOLLOW.
    pub(crate) async fn act(&self, command: &Command) -> HeldReply {
        if let Some(name) = command.topic().filter(|_| command.is_for_first_segment())
            && let Err(refused) = self.check_positions(name).await
        {
            return (refused, None);
        }
        let done = match command {
            Command::Put { topic, value } => {
                let append = Append::put(topic.clone(), value.clone());
                let done = self.append(&append).await;
                done.map(|_| Reply::ok()).map_err(|refused| refused.to_put())
            }
            Command::Append(append) => self.append(append).await,
            Command::Read(read) => match self.place(&read.topic, &read.from).await {
                Ok(at) => return self.read_exactly_at(read, at).await,
                Err(refused) => Err(refused),
            },
            Command::Fetch { topic, offset } => self.fetch(topic, *offset).await,
            Command::State { topic } => self.state(topic).await,
            Command::Trim { topic, before } => self.trim(topic, *before).await,
            command => self.act_on_positions(command).await,
        };
        (done.unwrap_or_else(|refused| refused), None)
    }

    /// Has the node of a segment do a command: `word`, the segment's name, and `rest`.
    async fn ask(&self, topic: &Topic, index: usize, word: &str, rest: &[u8]) -> HeldReply {
        let segments = topic.segments().expect("it has segments");
        let name = format!("{}{MARK}{}", topic.name, segments.all()[index].number);
        let body = Bytes::from([word.as_bytes(), b" ", name.as_bytes(), rest].concat());
        let command = match command::parse(&body) {
            Ok(command) => command,
            Err(fault) => return (Reply::error(fault), None),
        };
        let mut request = Request::new(self.front, command, body);
        loop {
            let segment = request.partition().unwrap_or(&segments.streams()[index]);
            let answer = self.ask_at(topic, segment, &request).await;
            if !request.is_to_repeat(self.front, &answer.0).await {
                return answer;
            }
        }
    }

    async fn ask_at(&self, topic: &Topic, segment: &Partition, request: &Request) -> HeldReply {
        let Request { command, body, .. } = request;
        let stream = match segment {
            Partition::Here(_) => return self.act_here(command.clone()).await,
            Partition::Elsewhere(stream) => *stream,
        };
        let leader = self.front.leader(topic, stream);
        match map::forward(self.front, leader, command, body, &mut self.stop.clone()).await {
            Ok((answer, mut peer)) => {
                let held = peer.take_held();
                peer.keep(&self.front.settings.peers);
                (Reply::of(answer), held)
            }
            Err(error) => (error.reply(), None),
        }
    }

    /// Does a command for a segment that this node serves.
    pub(crate) async fn act_here(&self, command: Command) -> HeldReply {
        let done = match command {
            Command::Append(append) => self.append_here(&append).await.map(|reply| (reply, None)),
            Command::Read(read) => self.read_here(&read).await,
            command => block_in_place(|| map::act(self.front, command)).map(|reply| (reply, None)),
        };
        done.unwrap_or_else(|error| (error.reply(), None))
    }

    async fn append_here(&self, append: &Append) -> Result<Reply, Error> {
        let stream = self.front.stream(&append.topic)?;
        let mut tries = 0;
        let receipt = loop {
            let mut placed = Placed::new(self.front, append, false, &mut []).await;
            placed.start();
            match placed.receipt().await {
                // The segment is being sealed.
                Err(Error::Append(AppendError::Refused { why: Refusal::Paused, .. }))
                    if tries < TRIES_MAX =>
                {
                    tries += 1;
                }
                done => break done,
            }
        };
        let name = topic_of(&append.topic);
        match receipt {
            Ok(receipt) => {
                let topic = self.front.catalog.get(name);
                if topic.is_some_and(|topic| topic.is_segment_full(receipt.range.end))
                    && let Err(error) = self.roll_over(name, &stream)
                {
                    tracing::warn!(%error, "the next append tries again");
                }
                Ok(map::appended(&receipt))
            }
            Err(Error::Append(error)) if error.kind() == ErrorKind::Sealed => {
                self.roll_over(name, &stream)?;
                Err(Error::SegmentEnded { name: name.to_owned() })
            }
            Err(error) => Err(error),
        }
    }

    async fn read_here(&self, read: &Read) -> Result<HeldReply, Error> {
        let stream = self.front.stream(&read.topic)?;
        let done = map::read(self.front, read, self.pace, &mut self.stop.clone()).await;
        let (reply, held) = done?;
        if reply.is_empty_answer() && stream.lifecycle() == Lifecycle::Sealed {
            let name = topic_of(&read.topic);
            self.roll_over(name, &stream)?;
            return Err(Error::SegmentEnded { name: name.to_owned() });
        }
        Ok((reply, Some(held)))
    }

    fn roll_over(&self, name: &str, stream: &Stream) -> Result<(), Error> {
        block_in_place(|| self.front.catalog.roll_over(name, stream))
            .map_err(|error| Error::NoNextSegment { name: name.to_owned(), error })
    }

    async fn append(&self, append: &Append) -> Result<Reply, Reply> {
        let name = &append.topic;
        if append.session.is_some() || append.attempt != AttemptId::NONE {
            return Err(Error::Segmented { name: name.clone() }.reply());
        }
        let mut rest = append.expected.map_or_else(String::new, |at| format!(" expect={}", at.0));
        append.values.iter().for_each(|value| rest.push_str(&format!(" {}", value.len())));
        rest.push('\n');
        let rest = [rest.as_bytes(), &append.values.concat()].concat();
        self.ask_open(name, "APPEND", &rest).await
    }

    /// Has the node of the open segment do a command.
    async fn ask_open(&self, name: &str, word: &str, rest: &[u8]) -> Result<Reply, Reply> {
        let mut topic = self.checked(self.front.plain(name))?;
        for _ in 0..TRIES_MAX {
            let open = topic.partitions.len() - 1;
            let (reply, _) = self.ask(&topic, open, word, rest).await;
            match reply.error_word() {
                Some("sealed") => topic = self.checked(self.front.look(name))?,
                Some(_) => return Err(reply),
                None => return Ok(reply),
            }
        }
        Err(Error::Elsewhere { name: name.to_owned() }.reply())
    }

    /// What a topic has from `at` on, as soon as there is something.
    pub(crate) async fn read_next(&self, topic: TopicId, read: &Read, at: Offset) -> HeldReply {
        self.topic.get_or_init(|| topic);
        self.read_exactly_at(&Read { wait: READ_WAIT_MAX, ..read.clone() }, at).await
    }

    /// What a topic has from `at` on, or the error that this is trimmed.
    async fn read_exactly_at(&self, read: &Read, at: Offset) -> HeldReply {
        let answer = self.read_at(read, at, false).await;
        // A segment knows only its own start, and the next ones may be trimmed too.
        if answer.0.error_word() == Some("trimmed")
            && let Ok(start) = self.first_from(&read.topic, at).await
        {
            return (Error::Trimmed { at, start }.reply(), None);
        }
        answer
    }

    /// What a topic has from `at` on; if `skips`, from the first record on that is not trimmed.
    async fn read_at(&self, read: &Read, mut at: Offset, skips: bool) -> HeldReply {
        let mut topic = match self.checked(self.front.plain(&read.topic)) {
            Ok(topic) => topic,
            Err(error) => return (error.reply(), None),
        };
        let Read { records_max, bytes_max, wait, .. } = read;
        let mut looks = 0;
        loop {
            let segments = topic.segments().expect("it has segments");
            let index = segments.index_of(at);
            let segment = segments.all()[index];
            let start = Offset(segment.start);
            if at < start && !skips {
                return (Error::Trimmed { at, start }.reply(), None);
            }
            at = at.max(start);
            let wait = wait.as_millis();
            let rest = format!(" {} records={records_max} bytes={bytes_max} wait={wait}", at.0);
            let answer = self.ask(&topic, index, "READ", rest.as_bytes()).await;
            match (answer.0.error_word(), segment.end) {
                (Some("sealed"), None) if looks < TRIES_MAX => {
                    match self.checked(self.front.look(&read.topic)) {
                        Ok(now) => (topic, looks) = (now, looks + 1),
                        Err(error) => return (error.reply(), None),
                    }
                }
                // Its last records were damaged.
                (Some("sealed"), Some(end)) => at = Offset(end),
                (Some("trimmed"), _) if skips => match answer.0.first_left() {
                    Some(left) if left > at => at = left,
                    _ => return answer,
                },
                (Some("unavailable" | "not-found"), _) => match self.without(&read.topic, &segment)
                {
                    Some(now) => topic = now,
                    None => return answer,
                },
                _ => return answer,
            }
        }
    }

    /// The first offset from `at` on that can be read, or the end of the topic.
    async fn first_from(&self, name: &str, at: Offset) -> Result<Offset, Reply> {
        let (reply, _held) = self.read_at(&one(name), at, true).await;
        match records(reply.body()) {
            Some(records) => Ok(records.first),
            None => reply.number().ok_or(reply),
        }
    }

    async fn end(&self, name: &str) -> Result<Offset, Reply> {
        let reply = self.ask_open(name, "READ", b" end").await?;
        let first = records(reply.body()).map(|appended_since| appended_since.first);
        first.or(reply.number()).ok_or(reply)
    }

    /// The offset that a request names.
    pub(crate) async fn place(&self, name: &str, from: &From) -> Result<Offset, Reply> {
        match from {
            From::Start => self.first_from(name, Offset(0)).await,
            From::End => self.end(name).await,
            From::At(at) => self.check_within(name, *at).await.map(|()| *at),
            From::Cursor(cursor) => {
                self.check_positions(name).await?;
                let topic = self.checked(self.front.plain(name))?;
                // Moves nothing, since a cursor is not acknowledged backwards.
                let rest = format!(" {cursor} 0 relaxed");
                let (reply, _) = self.ask(&topic, 0, "ACK", rest.as_bytes()).await;
                self.first_from(name, reply.number().ok_or(reply)?).await
            }
        }
    }

    async fn check_within(&self, name: &str, at: Offset) -> Result<(), Reply> {
        let topic = self.checked(self.front.plain(name))?;
        let open = topic.segments().and_then(|segments| segments.all().last());
        if open.is_some_and(|open| at.0 <= open.start) {
            return Ok(());
        }
        let end = self.end(name).await?;
        if at > end { Err(Error::PastEnd { at, end }.reply()) } else { Ok(()) }
    }

    async fn fetch(&self, name: &str, offset: Offset) -> Result<Reply, Reply> {
        let (reply, _held) = self.read_exactly_at(&one(name), offset).await;
        match records(reply.body()) {
            Some(found) => Ok(Reply::ok_record(&format!("{} ", found.end().0), &found.values[0])),
            None if reply.is_empty_answer() => Ok(Reply::empty()),
            None => Err(reply),
        }
    }

    /// What GET answers; with a record, the record to be told of once the reply is written.
    pub(crate) async fn get(&self, name: &str) -> Result<(Reply, Option<Handed>), Reply> {
        self.check_positions(name).await?;
        let first = self.first(name)?;
        let queue = self.front.queue(&first, Offset(u64::MAX))?;
        self.front.check_queue(&queue, &first)?;
        let mut start = Offset(0);
        loop {
            // Where the topic ends is known to another node. A record that is not there yet goes back to the queue.
            let handed = queue.take(start, Offset(u64::MAX)).expect("a queue without an end");
            check_staying(&first, name)?;
            let (reply, _held) = self.read_at(&one(name), handed.offset(), true).await;
            match records(reply.body()) {
                Some(found) if found.first == handed.offset() => {
                    return Ok((Reply::ok_record("", &found.values[0]), Some(handed)));
                }
                // What is before it was trimmed.
                Some(found) => start = found.first,
                None if reply.is_empty_answer() => return Ok((Reply::empty(), None)),
                None => return Err(reply),
            }
        }
    }

    /// The stream of the first segment, with which positions are kept.
    fn first(&self, name: &str) -> Result<Stream, Reply> {
        Ok(self.front.stream(&first_name(name))?)
    }

    async fn trim(&self, name: &str, before: Offset) -> Result<Reply, Reply> {
        let topic = self.checked(self.front.look(name))?;
        self.check_within(name, before).await?;
        let segments = topic.segments().expect("it has segments").all();
        // Oldest first, so that a failure leaves no gap.
        for (index, segment) in segments.iter().enumerate().filter(|(_, it)| it.start < before.0) {
            let before = segment.end.map_or(before.0, |end| end.min(before.0));
            let (reply, _) = self.ask(&topic, index, "TRIM", format!(" {before}").as_bytes()).await;
            if reply.error_word().is_some() && self.without(name, segment).is_none() {
                return Err(if index == 0 { reply } else { reply.to_uncertain() });
            }
        }
        let start = self.first_from(name, Offset(0)).await;
        start.map(|it| Reply::ok_with(it.0)).map_err(|refused| refused.to_uncertain())
    }

    /// The topic as it is now, if maintenance has removed `segment` from it, all of whose records were trimmed.
    fn without(&self, name: &str, segment: &TopicSegment) -> Option<Arc<Topic>> {
        segment.end?;
        let now = self.checked(self.front.look(name)).ok()?;
        now.segments()?.all().iter().all(|it| it.number != segment.number).then_some(now)
    }

    /// Commands for cursors; others are refused.
    async fn act_on_positions(&self, command: &Command) -> Result<Reply, Reply> {
        let command = match command.clone() {
            Command::Cursor { topic, name, at } => {
                let at = From::At(self.place(&topic, &at).await?);
                Command::Cursor { topic: first_name(&topic), name, at }
            }
            Command::Seek { topic, name, to } => {
                let to = From::At(self.place(&topic, &to).await?);
                Command::Seek { topic: first_name(&topic), name, to }
            }
            Command::Ack { topic, name, offset, is_relaxed } => {
                self.check_within(&topic, offset).await?;
                Command::Ack { topic: first_name(&topic), name, offset, is_relaxed }
            }
            Command::Cursors { topic } => Command::Cursors { topic: first_name(&topic) },
            Command::Forget { topic, name } => Command::Forget { topic: first_name(&topic), name },
            other => {
                let name = other.topic().unwrap_or_default().to_owned();
                return Err(Error::Segmented { name }.reply());
            }
        };
        Ok(block_in_place(|| map::act(self.front, command))?)
    }

    async fn state(&self, name: &str) -> Result<Reply, Reply> {
        let topic = self.checked(self.front.look(name))?;
        let all = topic.segments().expect("it has segments");
        let reply = self.ask_open(name, "STATE", b"").await?;
        let mut state: Value = serde_json::from_slice(reply.body()).map_err(|_| reply)?;
        let open = all.all()[all.open()];
        let counts = all.all().iter().filter_map(|it| Some((it.number, it.end? - it.start)));
        let counts = counts.map(|(number, count)| (number.to_string(), json!(count)));
        let numbers = all.all().iter().map(|segment| segment.number.to_string());
        let leaders = numbers
            .zip(all.streams())
            .filter_map(|(number, stream)| Some((number, json!(self.leader(stream)?))));
        state["current_segment"] = open.number.into();
        state["last_sealed_entry_offset"] = open.start.into();
        state["sealed_segments"] = counts.collect::<Map<_, _>>().into();
        state["segment_leaders"] = leaders.collect::<Map<_, _>>().into();
        let start = self.first_from(name, Offset(0)).await?;
        let position = self.front.queue_position(&self.first(name)?, Offset(u64::MAX))?;
        state["start"] = start.0.into();
        state["queue"] = position.unwrap_or(start).0.into();
        Ok(Reply::bare(state.to_string()))
    }

    /// The node that serves a stream; none while it changes hands.
    fn leader(&self, stream: &Partition) -> Option<u32> {
        self.front.catalog.locate(stream).node_id(self.front.settings.node_id)
    }
}

fn first_name(topic: &str) -> String {
    format!("{topic}{MARK}1")
}

/// Asks for a single record.
fn one(topic: &str) -> Read {
    let (topic, from, wait) = (topic.to_owned(), From::Start, Duration::ZERO);
    Read { topic, from, records_max: 1, bytes_max: 1, wait }
}

impl std::convert::From<Error> for Reply {
    fn from(error: Error) -> Reply {
        error.reply()
    }
}

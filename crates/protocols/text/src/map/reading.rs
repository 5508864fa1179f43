//! READ, FOLLOW, FETCH and GET. Where Kafka or Pulsar clients write, some offsets have no record, and an open transaction
//! looks like the end of the topic.

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, Format};
use thetis_isolation::Committed;
use thetis_net::memory::{Held, Pace};
use thetis_net::{Clients, told_to_stop};
use thetis_stream::Stream;
use thetis_types::Offset;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::command::{From, Read};
use crate::error::Error;
use crate::front::Front;
use crate::names::{self, check_staying};
use crate::queue::Handed;
use crate::reply::Reply;

/// How often a reader looks at an open transaction. The end of one of Pulsar appends nothing that would wake it.
const UNDECIDED_PAUSE: Duration = Duration::from_millis(50);

/// How long a reader waits at the end before it confirms that this node still leads. One that is cut off never hears that it
/// was replaced.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// Bytes read at a time from a topic of Kafka or Pulsar. A reply ends at the first gap, and the rest is converted in vain.
const CONVERTED_BYTES_MAX: usize = 64 << 10;

/// Does a READ. Returns the memory that the reply holds until it is written, too.
pub(crate) async fn read(
    front: &Front,
    read: &Read,
    pace: &Pace,
    stop: &mut watch::Receiver<bool>,
) -> Result<(Reply, Held), Error> {
    let mut reader = Reader::new(front, read)?;
    let deadline = Instant::now() + read.wait;
    loop {
        let may_have_more = !read.wait.is_zero()
            && tokio::select! {
                () = told_to_stop(stop) => false,
                ready = timeout_at(deadline, reader.ready()) => ready == Ok(true),
            };
        let (reply, held) = reader.read(&front.settings.clients, pace).await?;
        if !may_have_more || !reply.is_empty_answer() || Instant::now() >= deadline {
            return Ok((reply, held));
        }
    }
}

/// A place to read from, for READ and FOLLOW. It goes on where it stopped.
#[derive(Clone)]
pub(crate) struct Reader {
    catalog: Arc<Catalog>,
    topic: String,
    stream: Stream,
    committed: Arc<Committed>,
    at: Offset,
    /// When to look again, if the last read met an open transaction.
    not_before: Option<Instant>,
    stored_bytes_max: usize,
    records_max: usize,
    bytes_max: usize,
}

impl Reader {
    pub(crate) fn new(front: &Front, read: &Read) -> Result<Reader, Error> {
        let (topic, stream) = front.topic_and_stream(&read.topic)?;
        let at = place_of(front, &read.topic, &stream, &read.from)?;
        Ok(Reader {
            catalog: front.catalog.clone(),
            topic: topic.name.clone(),
            stream,
            committed: front.committed.clone(),
            at,
            not_before: None,
            stored_bytes_max: if topic.format == Format::Plain {
                usize::MAX
            } else {
                CONVERTED_BYTES_MAX
            },
            records_max: read.records_max,
            bytes_max: read.bytes_max,
        })
    }

    /// The offset read next.
    pub(crate) fn at(&self) -> Offset {
        self.at
    }

    /// Waits until there may be something to read, or never will be: then false. Cancel safe.
    pub(crate) async fn ready(&self) -> bool {
        if let Some(time) = self.not_before {
            sleep_until(time).await;
        }
        let end = timeout(IDLE_MAX, self.stream.wait_beyond(self.at)).await.ok();
        end.is_none_or(|end| end > self.at) || self.stream.has_left()
    }

    /// What there is to read, and the memory that it holds until it is written: for the reply and for its frame.
    pub(crate) async fn read(
        &mut self,
        clients: &Clients,
        pace: &Pace,
    ) -> Result<(Reply, Held), Error> {
        let Clients { memory, turns, .. } = clients;
        let mut held = memory.some_answer(2 * self.bytes_max, pace);
        let mut room = held.bytes();
        loop {
            let mut ahead = self.clone();
            let reply = turns.read(|| ahead.read_within(room / 2)).await;
            if self.catalog.partition(&self.stream).readable().is_none() {
                return Err(Error::Elsewhere { name: self.topic.clone() });
            }
            let reply = reply?;
            // A later leader may have more.
            if reply.is_empty_answer() && ahead.not_before.is_none() {
                self.catalog.partition(&self.stream).confirm()?;
            }
            let bytes = 2 * reply.body().len();
            if bytes <= 2 * room {
                held.keep(bytes);
                *self = ahead;
                return Ok((reply, held));
            }
            // One record that is larger than what was free. It is read again when there is room for it.
            drop((reply, held));
            held = memory.whole_answer(bytes).await;
            room = bytes;
        }
    }

    fn read_within(&mut self, bytes_max: usize) -> Result<Reply, Error> {
        let bytes_max = bytes_max.min(self.bytes_max);
        let end = self.stream.visible_end();
        self.not_before = None;
        let stored_bytes = bytes_max.min(self.stored_bytes_max);
        let entries = match self.committed.read_plain(&self.stream, self.at, stored_bytes)? {
            thetis_stream::Read::Entries(entries) => entries,
            thetis_stream::Read::End(next) => {
                self.at = self.at.max(next);
                self.not_before = (next < end).then(|| Instant::now() + UNDECIDED_PAUSE);
                return Ok(Reply::empty_at(next));
            }
            thetis_stream::Read::Trimmed(start) => {
                return Err(Error::Trimmed { at: self.at, start });
            }
        };
        let first = entries.first().map_or(self.at, |entry| entry.base_offset.max(self.at));
        let (mut values, mut bytes) = (Vec::new(), 0);
        'full: for entry in entries {
            for (offset, value) in entry.into_records()? {
                if offset < self.at {
                    continue;
                }
                bytes += value.len();
                let is_full = values.len() == self.records_max || bytes > bytes_max;
                // Clients count offsets from the first record on, so a reply has no gap.
                if !values.is_empty() && (is_full || offset > self.at) {
                    break 'full;
                }
                values.push(value);
                self.at = offset.plus(1);
            }
        }
        Ok(Reply::ok_records(first, &values))
    }
}

pub(super) fn fetch(front: &Front, topic: &str, offset: Offset) -> Result<Reply, Error> {
    let stream = front.stream(topic)?;
    Ok(match front.batches.record_from(&front.committed, &stream, offset)? {
        (at, Some(value)) => Reply::ok_record(&format!("{} ", at.0 + 1), &value),
        (_, None) => empty(front, &stream)?,
    })
}

/// The reply that there is no record, unless a later leader may have one.
fn empty(front: &Front, stream: &Stream) -> Result<Reply, Error> {
    front.catalog.partition(stream).confirm()?;
    Ok(Reply::empty())
}

/// What GET answers; with a record, the record to be told of once the reply is written.
pub(crate) fn get(front: &Front, topic: &str) -> Result<(Reply, Option<Handed>), Error> {
    let stream = front.stream(topic)?;
    let queue = front.queue(&stream, stream.committed_end())?;
    front.check_queue(&queue, &stream)?;
    loop {
        let (start, end) = (stream.trim_offset(), stream.visible_end());
        let Some(handed) = queue.take(start, end) else {
            return Ok((empty(front, &stream)?, None));
        };
        // Afterwards: a move waits for the records that are on their way once it has paused the stream.
        check_staying(&stream, topic)?;
        match front.batches.record_from(&front.committed, &stream, handed.offset()) {
            Ok((at, _)) if at > handed.offset() => handed.skip_to(at),
            Ok((_, Some(value))) => return Ok((Reply::ok_record("", &value), Some(handed))),
            Ok((_, None)) => return Ok((Reply::empty(), None)),
            // Trimmed meanwhile; the next take passes over it.
            Err(Error::Trimmed { .. }) => {}
            Err(error) => return Err(error),
        }
    }
}

/// A position is not to be past the end of its topic.
pub(super) fn check_within(
    front: &Front,
    topic: &str,
    stream: &Stream,
    at: Offset,
) -> Result<(), Error> {
    let end = stream.committed_end();
    // Not for a segment: the node that asks has checked the offset, and the topic may go on in other segments.
    match at > end && names::split(topic).is_none() {
        // A later leader may have more.
        true => {
            front.catalog.partition(stream).confirm()?;
            Err(Error::PastEnd { at, end })
        }
        false => Ok(()),
    }
}

/// The offset that a request names.
pub(super) fn place_of(
    front: &Front,
    topic: &str,
    stream: &Stream,
    from: &From,
) -> Result<Offset, Error> {
    match from {
        From::Start => Ok(stream.trim_offset()),
        From::End => {
            // A later leader may have more.
            front.catalog.partition(stream).confirm()?;
            Ok(stream.visible_end())
        }
        From::At(at) => check_within(front, topic, stream, *at).map(|()| *at),
        From::Cursor(name) => {
            let (_, cursor) = front.cursor(topic, name)?;
            Ok(cursor.position().max(stream.trim_offset()))
        }
    }
}

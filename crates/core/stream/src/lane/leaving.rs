//! The source side of moving a stream to another shard (docs/design/moves.md). This module has the
//! steps up to building the next part's record, and decides which operations are allowed meanwhile.
//! The catalog performs the write that commits the move.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_types::{OffsetRange, StreamId, planted, thread};
use thetis_wal::LogId;

use super::{Lane, MOVE_WAIT_MAX, RecordLock, Stream};
use crate::error::{Refusal, StreamError};
use crate::record::{EARLIER_MAX, Earlier, Lifecycle, Origin, Segment, StreamRecord};
use crate::state::Presence;

/// The interval at which a move polls the number of holds.
const HOLDS_LOOK_PAUSE: Duration = Duration::from_millis(1);

/// Prevents a stream from moving. Keep this guard only briefly, while changing protocol state that
/// moves with the stream.
#[must_use = "it holds the stream only while it lives"]
pub struct Hold(Arc<Lane>);

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.holds.fetch_sub(1, Ordering::Release);
    }
}

/// A stream that is paused for a move. If this is dropped before [`Stream::leave`], the stream
/// resumes in this shard.
pub struct Departure {
    stream: Stream,
    record: StreamRecord,
}

impl Stream {
    /// Keeps the stream from leaving. Does not block.
    ///
    /// # Errors
    /// [`Refusal::Moved`] if it has left. [`Refusal::Paused`] while the outcome of a move is
    /// unknown; listeners are woken when it is known.
    pub fn try_hold(&self) -> Result<Hold, Refusal> {
        let open = self.lane.open.lock();
        match open.state.presence {
            Presence::Gone => Err(Refusal::Moved),
            Presence::Closed => Err(Refusal::Paused),
            Presence::Here | Presence::Paused => {
                self.lane.holds.fetch_add(1, Ordering::Relaxed);
                Ok(Hold(self.lane.clone()))
            }
        }
    }

    /// [`Stream::try_hold`], which waits up to [`MOVE_WAIT_MAX`] to know whether the stream has left.
    ///
    /// # Errors
    /// As [`Stream::try_hold`].
    pub fn hold(&self) -> Result<Hold, Refusal> {
        self.try_hold().or_else(|_| {
            self.lane.await_move();
            self.try_hold()
        })
    }

    /// Pauses appends and other operations, and makes all committed records as durable as the next
    /// leader requires. Blocks.
    ///
    /// # Errors
    /// The stream cannot move now, and stays in this shard.
    pub fn depart(&self) -> Result<Departure, StreamError> {
        let refuse = |why| StreamError::Refused { stream: self.id(), why };
        let lock = RecordLock::of(self);
        self.lane.check_present()?;
        if !planted("move: a write of the record is in doubt at the commit") {
            lock.settle()?;
        }
        let (record, _) = self.lane.shared.record(self.part())?;
        if record.earlier().count() >= EARLIER_MAX {
            return Err(refuse(Refusal::EarlierParts));
        }
        if self.lifecycle() == Lifecycle::Deleting {
            return Err(refuse(Refusal::Deleted));
        }
        if !self.is_end_known() || self.lane.open.lock().state.is_lost() {
            return Err(refuse(Refusal::Paused));
        }
        self.lane.set_presence(Presence::Paused);
        let departure = Departure { stream: self.clone(), record };
        drop(lock);
        self.lane.await_in_flight()?;
        if !planted("move: the source does not flush") {
            self.flush()?;
        }
        // The next leader acknowledges a retried append as a duplicate, so publish it first.
        if !self.uploads().is_published_soon() || !self.uploads().is_backed_up_soon() {
            return Err(refuse(Refusal::Paused));
        }
        Ok(departure)
    }

    /// Event: metadata says that the stream goes on in another part.
    pub fn leave(&self) {
        self.lane.set_presence(Presence::Gone);
        self.lane.shared.engines.note(crate::Note::Ended(self.part()));
    }
}

impl Departure {
    /// The stream.
    #[must_use]
    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    /// Refuses new [`Hold`]s, and waits until the existing ones are dropped.
    ///
    /// # Errors
    /// A hold was kept for longer than [`MOVE_WAIT_MAX`].
    pub fn close(&self) -> Result<(), StreamError> {
        self.stream.lane.set_presence(Presence::Closed);
        for _ in 0..MOVE_WAIT_MAX.as_millis() / HOLDS_LOOK_PAUSE.as_millis() {
            if self.stream.lane.holds.load(Ordering::Acquire) == 0 {
                return Ok(());
            }
            thread::sleep(HOLDS_LOOK_PAUSE);
        }
        Err(StreamError::Refused { stream: self.stream.id(), why: Refusal::Paused })
    }

    /// The first metadata record of `part`, in which the stream will continue. The record's
    /// `takeovers` field carries the current epoch; [`Store::arrive`](crate::Store::arrive) chooses
    /// a higher one.
    #[must_use]
    pub fn next_record(&self, part: StreamId) -> StreamRecord {
        let Departure { stream, record } = self;
        let (head, here) = (stream.head(), stream.part());
        let mut earlier: Vec<Earlier> = record.earlier().collect();
        if planted("move: the next part names only the last one") {
            earlier.clear();
        }
        let start = record.chain(here)[0].start.max(record.trim);
        if start < head.end {
            earlier.push(Earlier { part: here, range: OffsetRange::new(start, head.end) });
        }
        let home = record.profile.home();
        let lifecycle = stream.lane.open.lock().state.lifecycle;
        StreamRecord {
            lifecycle,
            takeovers: stream.epoch().0,
            checkpoint: head,
            in_objects: record.profile.needs_objects(),
            segments: vec![Segment {
                log: LogId(part.0),
                home,
                start: head.end,
                bytes: head.bytes,
            }],
            origin: Some(Origin { stream: stream.id(), earlier }),
            ..record.clone()
        }
    }
}

impl Drop for Departure {
    fn drop(&mut self) {
        self.stream.lane.set_presence(Presence::Here);
    }
}

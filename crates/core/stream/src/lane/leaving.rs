//! How a stream leaves its shard (docs/design/moves.md). Owns the steps up to the record with which it goes on elsewhere,
//! and who may still act for it meanwhile. The write that commits the move is the catalog's.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_types::{OffsetRange, StreamId, planted, thread};
use thetis_wal::LogId;

use super::appending::block_on;
use super::{Lane, Stream};
use crate::error::{Refusal, StreamError};
use crate::record::{EARLIER_MAX, Earlier, Lifecycle, Origin, Segment, StreamRecord};
use crate::state::Presence;

/// How long an append or an act waits for a move before it is asked to come back, and a move for those that hold the stream.
pub const MOVE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Pause between two looks at who holds the stream.
const HOLDS_LOOK_PAUSE: Duration = Duration::from_millis(1);

/// Keeps a stream from leaving. For changes of what a protocol hands over with it; to be held briefly.
#[must_use = "it holds the stream only while it lives"]
pub struct Hold(Arc<Lane>);

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.holds.fetch_sub(1, Ordering::Release);
    }
}

/// A stream that takes no appends because it is about to leave. Dropped before [`Stream::leave`], the stream goes on here.
pub struct Departure {
    stream: Stream,
    record: StreamRecord,
}

impl Stream {
    /// Whether the stream goes on in another part. This handle takes nothing any more, and hears of no new records.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.presence() == Presence::Gone
    }

    /// Whether a move is under way, which may still fail.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        matches!(self.presence(), Presence::Paused | Presence::Closed)
    }

    fn presence(&self) -> Presence {
        self.lane.open.lock().state.presence
    }

    fn set_presence(&self, presence: Presence) {
        self.lane.open.lock().state.present(presence);
        self.tell();
    }

    /// Keeps the stream from leaving. Does not block.
    ///
    /// # Errors
    /// [`Refusal::Moved`]; [`Refusal::Paused`] while it may have left, and listeners are told when that is known.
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
            self.await_move();
            self.try_hold()
        })
    }

    /// Waits a limited time for the end of a move that is under way. False if there is none.
    pub(super) fn await_move(&self) -> bool {
        if !self.is_leaving() {
            return false;
        }
        let clock = &self.lane.shared.clock;
        let deadline = clock.monotonic().saturating_add(MOVE_WAIT_MAX);
        loop {
            let listener = self.listen();
            let left = deadline.saturating_sub(clock.monotonic());
            if !self.is_leaving() || left.is_zero() || !block_on(listener, Some(left)) {
                return true;
            }
        }
    }

    /// Refuses an act on a stream that has left, or still may.
    pub(super) fn check_present(&self) -> Result<(), StreamError> {
        self.await_move();
        let why = match self.presence() {
            Presence::Here => return Ok(()),
            Presence::Paused | Presence::Closed => Refusal::Paused,
            Presence::Gone => Refusal::Moved,
        };
        Err(StreamError::Refused { stream: self.id(), why })
    }

    /// Pauses appends and acts, and makes all that is committed as safe as a later leader needs it. Blocks.
    ///
    /// # Errors
    /// The stream cannot move now, and goes on here.
    pub fn depart(&self) -> Result<Departure, StreamError> {
        let refuse = |why| StreamError::Refused { stream: self.id(), why };
        let act = self.lane.acts.lock();
        self.check_present()?;
        if !planted("move: a write of the record is in doubt at the commit") {
            self.settle_record()?;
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
        self.set_presence(Presence::Paused);
        let departure = Departure { stream: self.clone(), record };
        drop(act);
        self.drain()?;
        if !planted("move: the source does not flush") {
            self.flush()?;
        }
        // The next leader takes a repeated append for one that was acknowledged.
        if !self.is_published_soon() {
            return Err(refuse(Refusal::Paused));
        }
        Ok(departure)
    }

    /// Event: metadata says that the stream goes on in another part.
    pub fn leave(&self) {
        self.set_presence(Presence::Gone);
    }
}

impl Departure {
    /// The stream.
    #[must_use]
    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    /// Gives no more [`Hold`]s, and waits for those that there are.
    ///
    /// # Errors
    /// One was kept for longer than [`MOVE_WAIT_MAX`].
    pub fn close(&self) -> Result<(), StreamError> {
        self.stream.set_presence(Presence::Closed);
        for _ in 0..MOVE_WAIT_MAX.as_millis() / HOLDS_LOOK_PAUSE.as_millis() {
            if self.stream.lane.holds.load(Ordering::Acquire) == 0 {
                return Ok(());
            }
            thread::sleep(HOLDS_LOOK_PAUSE);
        }
        Err(StreamError::Refused { stream: self.stream.id(), why: Refusal::Paused })
    }

    /// The first record of `part`, in which the stream is to go on. In place of the takeovers it has the epoch here, which
    /// [`Store::arrive`](crate::Store::arrive) goes beyond.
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
        StreamRecord {
            lifecycle: stream.lifecycle(),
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
        self.stream.set_presence(Presence::Here);
    }
}

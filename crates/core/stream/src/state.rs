//! The state machine of a stream: pure functions without I/O, locks or a clock. `crate::lane`
//! carries out their decisions; tests and simulation drive them directly.
//!
//! Each method handles one event, and returns the effect that the lane must perform.

use std::collections::VecDeque;
use std::time::Duration;

use thetis_types::limits::{ENTRY_BYTES_MAX, ENTRY_RECORDS_MAX, OFFSET_MAX};
use thetis_types::{Durability, Entry, Epoch, Head, Offset, planted};
use thetis_wal::Position;

use crate::error::Refusal;
use crate::invariants;
use crate::record::{Hidden, Lifecycle};

/// Appends of one stream that may wait for the WAL at once.
pub const IN_FLIGHT_MAX: usize = 65_536;

/// The capacity that the in-flight queue may keep when it is empty.
const IN_FLIGHT_KEPT: usize = 64;

/// Debug builds validate a queue longer than this only when its length is a multiple of this.
const WALK_EVERY: usize = 256;

/// An exclusive right to append to a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Session {
    /// The epoch it was taken at.
    pub epoch: Epoch,
    /// A random secret that identifies the holder.
    pub token: u64,
}

/// A session as the stream knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Held {
    /// The session.
    pub session: Session,
    /// Monotonic time at which it lapses unless renewed.
    pub lapses_at: Duration,
}

/// An append handed to the WAL and not yet known to be safe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InFlight {
    /// The head as it is once this append commits.
    pub head: Head,
    /// Where it ends in the WAL.
    pub at: Position,
    /// The durability that it must reach.
    pub level: Durability,
}

/// Where an entry goes: the effect of [`StreamState::place`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placement {
    /// Offset of the entry's first record.
    pub base_offset: Offset,
    /// The head as it is once the entry commits.
    pub head: Head,
}

/// A refusal, and the in-flight state that it depends on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    /// The reason.
    pub why: Refusal,
    /// The refusal MUST NOT be returned before this position is safe, because it reports state that
    /// is still in flight (invariant REFUSE-DURABLE).
    pub after: Option<(Position, Durability)>,
}

/// The progress of a stream's move to another shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Presence {
    /// It is not moving.
    Here,
    /// It is about to leave, and takes no appends.
    Paused,
    /// The move may have committed, so this part must neither change the stream nor report its
    /// state.
    Closed,
    /// It has left.
    Gone,
}

impl Presence {
    pub(crate) fn is_leaving(self) -> bool {
        matches!(self, Presence::Paused | Presence::Closed)
    }
}

/// The state on which all decisions about one stream are based.
///
/// ```text
/// offset  0          40            120          131          140
///         |  trimmed |  readable   |  in flight              |
///                    ^             ^                         ^
///                    trim          head.end                  accepted.end
/// ```
#[derive(Clone, Debug)]
pub struct StreamState {
    /// Whether it takes appends.
    pub lifecycle: Lifecycle,
    /// Whether it is leaving. Written by [`StreamState::present`] alone.
    pub presence: Presence,
    /// The value of `trim` when the stream left. The shard trims this part further once other parts
    /// have its records.
    pub trim_when_left: Option<Offset>,
    /// The epoch appends are made under.
    pub epoch: Epoch,
    /// First offset that is stored. Written by [`StreamState::trimmed`] alone.
    pub trim: Offset,
    /// The trims that can still be undone.
    pub hidden: Box<[Hidden]>,
    /// The committed head. Written by [`StreamState::safe`] alone.
    pub head: Head,
    /// The head as it is once everything in flight commits.
    pub accepted: Head,
    /// The exclusive holder of the right to append, if any. Few streams ever have one.
    pub held: Option<Box<Held>>,
    in_flight: VecDeque<InFlight>,
    /// The number of appends in flight that wait for each durability level.
    waiting: [u32; 3],
    /// The safe position for each durability level. Like the positions in `in_flight`, these refer
    /// to the open segment's log.
    safe: [Position; 3],
    /// The WAL failed with appends in flight. Their outcome is known only after reopening.
    broken: bool,
    /// A seal, a deletion, a takeover or a change of profile is being written to metadata.
    paused: bool,
    /// It is unknown whether metadata has sealed the open segment.
    is_lost: bool,
}

impl StreamState {
    /// A stream as found when the store was opened.
    #[must_use]
    pub fn recovered(lifecycle: Lifecycle, epoch: Epoch, trim: Offset, head: Head) -> StreamState {
        let state = StreamState {
            lifecycle,
            presence: Presence::Here,
            trim_when_left: None,
            hidden: Box::default(),
            epoch,
            trim,
            head,
            accepted: head,
            held: None,
            in_flight: VecDeque::new(),
            waiting: [0; 3],
            safe: [Position::default(); 3],
            broken: false,
            paused: false,
            is_lost: false,
        };
        state.validate();
        state
    }

    /// The appends that wait for the WAL, oldest first.
    pub fn in_flight(&self) -> impl Iterator<Item = &InFlight> {
        self.in_flight.iter()
    }

    /// The position and level to wait for so that all appends in flight are safe.
    #[must_use]
    pub fn last_in_flight(&self) -> Option<(Position, Durability)> {
        let last = self.in_flight.back()?;
        Some((last.at, self.strongest_in_flight(last.level)))
    }

    /// Whether the WAL failed with appends in flight.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.broken
    }

    /// Event: a caller wants to append `entry`. Validates it and assigns offsets, but changes
    /// nothing until [`StreamState::placed`].
    ///
    /// # Errors
    /// A refusal, which the caller may have to delay.
    pub fn place(
        &self,
        entry: &Entry,
        expected: Option<Offset>,
        session: Option<Session>,
        now: Duration,
    ) -> Result<Placement, Refused> {
        let at_once = |why| Refused { why, after: None };
        self.admit(entry).map_err(at_once)?;
        self.authorise(session, now).map_err(at_once)?;
        let base_offset = self.accepted.end;
        if let Some(expected) = expected.filter(|expected| *expected != base_offset) {
            let why = Refusal::ExpectedOffset { expected, actual: base_offset };
            return Err(Refused { why, after: self.last_in_flight() });
        }
        let count = u64::from(entry.record_count);
        if OFFSET_MAX - base_offset.0 < count {
            return Err(at_once(Refusal::StreamFull { end: base_offset }));
        }
        let head = Head {
            version: self.accepted.version.next(),
            epoch: self.epoch,
            end: base_offset.plus(count),
            bytes: self.accepted.bytes + entry.payload.len() as u64,
        };
        Ok(Placement { base_offset, head })
    }

    fn admit(&self, entry: &Entry) -> Result<(), Refusal> {
        if self.presence == Presence::Gone {
            return Err(Refusal::Moved);
        }
        match self.lifecycle {
            Lifecycle::Active => {}
            Lifecycle::Sealed => return Err(Refusal::Sealed { end: self.accepted.end }),
            Lifecycle::Deleting => return Err(Refusal::Deleted),
        }
        if self.broken {
            return Err(Refusal::Broken);
        }
        let is_leaving = self.presence != Presence::Here;
        if self.paused
            || self.is_lost
            || (is_leaving && !planted("move: a closed stream takes records"))
        {
            return Err(Refusal::Paused);
        }
        if entry.record_count == 0 || entry.record_count > ENTRY_RECORDS_MAX {
            return Err(Refusal::RecordCount { count: entry.record_count });
        }
        if entry.payload.len() > ENTRY_BYTES_MAX {
            return Err(Refusal::EntryTooLarge { bytes: entry.payload.len() });
        }
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            return Err(Refusal::InFlight { max: IN_FLIGHT_MAX });
        }
        Ok(())
    }

    /// While a session is held, only its holder may append. A session that was taken over or has
    /// expired can never append again (invariant FENCE).
    fn authorise(&self, session: Option<Session>, now: Duration) -> Result<(), Refusal> {
        let live = self.held.as_ref().filter(|held| now < held.lapses_at).map(|held| held.session);
        match (session, live) {
            (None, None) => Ok(()),
            (Some(mine), Some(current)) if mine == current => Ok(()),
            (Some(_), _) if planted("a replaced session appends") => Ok(()),
            (None, Some(current)) => Err(Refusal::SessionHeld { epoch: current.epoch }),
            (Some(mine), _) => Err(Refusal::Fenced { epoch: mine.epoch, current: self.epoch }),
        }
    }

    /// Event: the WAL accepted the entry of `placement`, ending at `at`. Returns the durability to
    /// wait for. Appends commit in order, so that is the strongest durability of any append in
    /// flight, including the new one.
    pub fn placed(&mut self, placement: Placement, at: Position, level: Durability) -> Durability {
        debug_assert_eq!(
            placement.head.version,
            self.accepted.version.next(),
            "placed out of order"
        );
        let wait_for = self.strongest_in_flight(level);
        self.waiting[level as usize] += 1;
        if self.in_flight.capacity() == 0 {
            // Many streams never have two appends in flight. The default capacity of four would
            // cost each 150 bytes.
            self.in_flight.reserve_exact(1);
        }
        self.in_flight.push_back(InFlight { head: placement.head, at, level });
        self.accepted = placement.head;
        self.validate();
        wait_for
    }

    fn strongest_in_flight(&self, level: Durability) -> Durability {
        let waited_for = |other: &Durability| self.waiting[*other as usize] > 0;
        Durability::ALL.into_iter().filter(waited_for).fold(level, Durability::max)
    }

    /// Event: everything up to `at` is safe at `level`. Advances the head over the appends that
    /// this covers (invariant ONE-HEAD: the compare-and-set). Returns whether the head moved.
    pub fn safe(&mut self, at: Position, level: Durability) -> bool {
        for weaker in Durability::ALL.into_iter().filter(|other| *other <= level) {
            let mark = &mut self.safe[weaker as usize];
            *mark = at.max(*mark);
        }
        let before = self.head;
        while let Some(next) = self.in_flight.front() {
            if next.at > self.safe[next.level as usize] {
                break;
            }
            debug_assert!(invariants::one_head(&self.head, &next.head), "ONE-HEAD broken");
            self.head = next.head;
            self.waiting[next.level as usize] -= 1;
            self.in_flight.pop_front();
        }
        if self.in_flight.is_empty() && self.in_flight.capacity() > IN_FLIGHT_KEPT {
            self.in_flight = VecDeque::new();
        }
        self.validate();
        self.head != before
    }

    /// Event: the WAL failed. What is in flight may or may not be found after reopening.
    pub fn wal_failed(&mut self) {
        self.broken = !self.in_flight.is_empty() || self.broken;
    }

    /// Event: metadata says that everything below `before` is trimmed. Never moves back.
    pub fn trimmed(&mut self, before: Offset) {
        debug_assert!(before <= self.head.end, "trimmed past the committed end");
        self.trim = self.trim.max(before);
        self.validate();
    }

    /// Event: metadata says that a new session, or none, holds the stream from `epoch` on. Nothing
    /// may be in flight: all appends of the old epoch have finished.
    pub fn taken_over(&mut self, epoch: Epoch, held: Option<Held>) {
        debug_assert!(epoch >= self.epoch, "FENCE broken: epoch went back");
        self.epoch = epoch;
        self.held = held.map(Box::new);
        self.validate();
    }

    /// Event: metadata says that the stream's lifecycle moved on.
    pub fn moved_to(&mut self, lifecycle: Lifecycle) {
        self.lifecycle = lifecycle;
    }

    /// Where the hidden records end; 0 without any.
    #[must_use]
    pub fn hidden_end(&self) -> Offset {
        self.hidden.last().map_or(Offset(0), |it| it.before)
    }

    /// The trim offset of the stream, as far as this part knows.
    pub fn trim_for_clients(&self) -> Offset {
        self.trim_when_left.unwrap_or(self.trim)
    }

    /// Event: a move progresses or fails. A stream that has left never returns to the same part.
    pub fn present(&mut self, presence: Presence) {
        if self.presence != Presence::Gone {
            self.presence = presence;
            self.trim_when_left = (presence == Presence::Gone).then_some(self.trim);
        }
    }

    /// Event: a change of session, profile or lifecycle begins or ends. The change must not be
    /// reported before it is durable, so appends get a retryable refusal meanwhile.
    pub fn pause(&mut self, paused: bool) {
        self.paused = paused;
    }

    /// Event: it is unknown whether metadata has sealed the open segment. An append could land past
    /// the segment's recorded end, so appends are refused until [`StreamState::rolled_over`].
    pub fn lost_track(&mut self) {
        self.is_lost = true;
    }

    /// Whether the stream waits for [`StreamState::rolled_over`].
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Event: metadata has sealed the open segment at the head and opened another. Positions now
    /// refer to the new log, and cannot be compared with earlier ones.
    pub fn rolled_over(&mut self) {
        assert!(self.in_flight.is_empty(), "a segment is sealed when all has settled");
        self.safe = [Position::default(); 3];
        self.is_lost = false;
    }

    /// The WAL position at or before which lies everything that this process has committed to the
    /// open segment.
    #[must_use]
    pub fn last_settled(&self) -> Position {
        // A position that is safe at some level is noted for the weaker ones, too.
        self.safe[Durability::Memory as usize]
    }

    fn validate(&self) {
        // PERF: checking the whole queue at every event is quadratic, 44 s for a full one. Events
        // change only the ends of the queue, so a later check still finds the fault.
        if self.in_flight.len().is_multiple_of(WALK_EVERY) || self.in_flight.len() < WALK_EVERY {
            debug_assert!(invariants::dense(self), "DENSE broken: {self:?}");
        }
        debug_assert!(invariants::ruler(self), "ruler broken: {self:?}");
    }
}

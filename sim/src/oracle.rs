//! What was promised to whom, and whether it is kept: one plain record of each stream, and a panic that
//! names the invariant when an answer contradicts it. Its lock is not the simulation's: nobody else runs while
//! an answer is judged.
//!
//! Every record names itself by its bytes, so that what is lost, doubled, moved or invented shows.

mod known;

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_stream::{AppendError, Fate, Read, Session};
use thetis_types::{
    AttemptId, Durability, Entry, EntryFormat, Epoch, Offset, OffsetRange, Outcome, Receipt,
    StreamId,
};

use known::{Known, Place};

/// How a process ended, and so what survives it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Death {
    /// It was closed.
    Closed,
    /// It was killed; the machine goes on.
    Killed,
    /// The power failed.
    Power,
}

impl Death {
    /// The weakest promise that outlives it.
    fn spares(self) -> Durability {
        match self {
            Death::Closed => Durability::Memory,
            Death::Killed => Durability::Os,
            Death::Power => Durability::Disk,
        }
    }
}

/// An append that has no answer yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    pub(crate) stream: StreamId,
    pub(crate) value: u64,
    /// What is appended now cannot come before this.
    floor: u64,
    /// Its session was replaced, so by invariant FENCE it never succeeds.
    is_replaced: bool,
    /// It has no session, and must not succeed while this one is held.
    held_by: Option<Epoch>,
}

impl fmt::Display for Sent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "append {} to {}", self.value, self.stream)
    }
}

/// What is known of all streams.
#[derive(Default)]
pub(crate) struct Oracle(Mutex<BTreeMap<StreamId, Known>>);

fn payload(stream: StreamId, value: u64, bytes: usize) -> Bytes {
    let name = format!("{}/{value}/{bytes}/", stream.0).into_bytes();
    let mut out = name.repeat(1 + bytes.div_ceil(name.len()));
    out.truncate(name.len() + bytes);
    out.into()
}

impl Oracle {
    fn with<T>(&self, stream: StreamId, act: impl FnOnce(&mut Known) -> T) -> T {
        act(self.0.lock().get_mut(&stream).expect("only streams that were created are asked for"))
    }

    pub(crate) fn created(&self, stream: StreamId, level: Durability) {
        let before = self.0.lock().insert(stream, Known::new(stream, level));
        assert!(before.is_none(), "ONE-HEAD: {stream} was created twice");
    }

    /// Streams that are there, or may be.
    pub(crate) fn streams(&self) -> Vec<StreamId> {
        let all = self.0.lock();
        all.iter().filter(|(_, known)| !known.is_deleted).map(|(id, _)| *id).collect()
    }

    /// A record that nobody appended before. `session` is the one it is appended under.
    pub(crate) fn send(
        &self,
        stream: StreamId,
        (records, bytes): (u32, usize),
        session: Option<Session>,
        attempt: AttemptId,
    ) -> (Sent, Entry) {
        self.with(stream, |known| {
            let value = known.send(records, bytes, attempt);
            let is_replaced = session.is_some_and(|it| it.epoch < known.epoch);
            let held_by = known.held.filter(|_| session.is_none());
            let entry = Entry {
                record_count: records,
                max_timestamp: i64::try_from(value).expect("few are sent"),
                format: EntryFormat::Records,
                payload: payload(stream, value, bytes),
            };
            (Sent { stream, value, floor: known.witnessed, is_replaced, held_by }, entry)
        })
    }

    /// The answer to an append.
    pub(crate) fn answer(&self, sent: Sent, answer: Result<&Receipt, &AppendError>) {
        let range = match answer {
            Ok(receipt) => receipt.range,
            Err(AppendError::Unpublished { range, .. }) => *range,
            Err(error) => {
                if error.outcome() == Outcome::NotCommitted {
                    self.with(sent.stream, |known| known.refuse(sent.value));
                }
                return;
            }
        };
        self.with(sent.stream, |known| {
            let Sent { stream, value, floor, is_replaced, held_by } = sent;
            let is_fenced = is_replaced || held_by.is_some() && known.held == held_by;
            assert!(!is_fenced, "FENCE: {stream} took {value} from an owner that was replaced");
            assert!(
                range.start.0 >= floor,
                "ONE-HEAD: {stream} put {value} at {range}, below {floor}, which was told before"
            );
            if let Ok(receipt) = answer {
                assert!(receipt.durability >= known.level, "ACK-DURABLE: a weaker promise");
                known.visible = known.visible.max(range.end.0);
            }
            known.see(Place { base: range.start.0, records: count(range), value });
            known.witness(range.end.0);
        });
    }

    /// Somebody was told that the stream ends at `end`, by a refusal too.
    pub(crate) fn told_end(&self, stream: StreamId, end: Offset) {
        self.with(stream, |known| known.witness(end.0));
    }

    /// What a reader who asks now must get: the end and the trim offset that were told before.
    pub(crate) fn before_read(&self, stream: StreamId) -> (u64, u64) {
        self.with(stream, |known| (known.witnessed, known.trimmed))
    }

    /// [`Oracle::before_read`] for a consumer, who need not see what only a writer's error has named.
    pub(crate) fn before_consuming(&self, stream: StreamId) -> (u64, u64) {
        self.with(stream, |known| (known.visible, known.trimmed))
    }

    /// A consumer got the records up to `end`.
    pub(crate) fn consumed(&self, stream: StreamId, end: Offset) {
        self.with(stream, |known| known.visible = known.visible.max(end.0));
    }

    /// The answer to a read at `from` that was asked when `before_read` gave `(end, trim)`. Returns
    /// where to go on, unless that is the end.
    pub(crate) fn read(
        &self,
        stream: StreamId,
        from: Offset,
        (end, trim): (u64, u64),
        read: &Read,
    ) -> Option<Offset> {
        self.with(stream, |known| match read {
            Read::Trimmed(at) => {
                assert!(
                    from < *at && at.0 <= known.trim_asked,
                    "ACK-IS-NOT-TRIM: {stream} says at {from} that it is trimmed up to {at}; {} was \
                     asked for",
                    known.trim_asked
                );
                Some(*at)
            }
            Read::End(at) => {
                assert!(at.0 >= end, "SAME-VIEW: {stream} ends at {at}; {end} was told before");
                assert!(*at <= from, "SAME-VIEW: silence at {from} of {stream}, which ends at {at}");
                known.witness(at.0);
                None
            }
            Read::Entries(entries) => {
                assert!(from.0 >= trim, "ACK-IS-NOT-TRIM: {stream} gives {from}, trimmed at {trim}");
                let mut at = None;
                for stored in entries {
                    let base = stored.base_offset;
                    let follows = at.map_or(stored.range().contains(from), |at| base == at);
                    assert!(follows, "DENSE: {stream} gives {base} after {at:?}, asked for {from}");
                    let value = known.value_of(&stored.payload);
                    let is_whole = known.sent(value).is_some_and(|(records, bytes)| {
                        records == stored.record_count
                            && payload(stream, value, bytes) == stored.payload
                    });
                    assert!(is_whole, "SAME-VIEW: {stream} gives other bytes at {base}");
                    known.see(Place { base: base.0, records: stored.record_count, value });
                    at = Some(stored.range().end);
                }
                let at = at.unwrap_or_else(|| panic!("SAME-VIEW: silence at {from} of {stream}"));
                known.witness(at.0);
                Some(at)
            }
        })
    }

    pub(crate) fn ask_trim(&self, stream: StreamId, at: Offset) {
        self.with(stream, |known| known.trim_asked = known.trim_asked.max(at.0));
    }

    pub(crate) fn trimmed(&self, stream: StreamId, at: Offset) {
        self.with(stream, |known| {
            assert!(at.0 <= known.trim_asked, "ACK-IS-NOT-TRIM: {stream} trimmed itself to {at}");
            known.trimmed = known.trimmed.max(at.0);
        });
    }

    /// A session was given.
    pub(crate) fn acquired(&self, stream: StreamId, session: Session) {
        self.with(stream, |known| {
            assert!(known.epoch != session.epoch, "FENCE: {stream} gave one epoch twice");
            if session.epoch > known.epoch {
                (known.held, known.epoch) = (Some(session.epoch), session.epoch);
            }
        });
    }

    /// The holder of `session` lets go: anyone may append from now on.
    pub(crate) fn release(&self, stream: StreamId, session: Session) {
        self.with(stream, |known| known.held = known.held.filter(|held| *held != session.epoch));
    }

    pub(crate) fn ask_delete(&self, stream: StreamId) {
        self.with(stream, |known| known.may_be_deleted = true);
    }

    pub(crate) fn deleted(&self, stream: StreamId) {
        self.with(stream, |known| known.is_deleted = true);
    }

    /// Whether a stream that a store does not have is missing.
    pub(crate) fn must_exist(&self, stream: StreamId) -> bool {
        self.with(stream, |known| !known.may_be_deleted)
    }

    /// A store was opened after `death` and has the stream up to `end`.
    pub(crate) fn reopened(&self, stream: StreamId, death: Death, end: Offset) {
        self.with(stream, |known| {
            let is_spared = known.level >= death.spares();
            assert!(
                !is_spared || end.0 >= known.witnessed,
                "ACK-DURABLE: {stream} at level {:?} ended at {} and ends at {end} after {death:?}",
                known.level,
                known.witnessed
            );
            known.held = None;
            known.visible = known.visible.min(end.0);
            known.forget_beyond(end.0);
        });
    }

    /// Everything of the stream that can be read was read, and nothing is in flight: what was not seen
    /// never will be. Returns what had no answer, with the attempt and where it was seen.
    pub(crate) fn scanned(&self, stream: StreamId) -> Vec<(u64, AttemptId, Option<u64>)> {
        self.with(stream, Known::settle)
    }

    /// The fate that a stream tells of an attempt, after everything was read.
    pub(crate) fn fate(&self, stream: StreamId, value: u64, seen: Option<u64>, fate: Fate) {
        let is_right = match (fate, seen) {
            (Fate::Committed(range), Some(base)) => range.start.0 == base,
            (Fate::Trimmed(trim), Some(base)) => base < trim.0,
            (Fate::NotCommitted | Fate::Trimmed(_), None) => true,
            _ => false,
        };
        assert!(is_right, "CERTAIN: {stream} says {fate:?} of {value}, which was seen at {seen:?}");
    }
}

fn count(range: OffsetRange) -> u32 {
    u32::try_from(range.count()).expect("entries are small")
}

//! What is known of one stream: what was sent, where it was seen, and what somebody was told.

use std::collections::BTreeMap;

use thetis_types::{AttemptId, Durability, Epoch, StreamId};

/// Where a value lies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Place {
    pub(super) base: u64,
    pub(super) records: u32,
    pub(super) value: u64,
}

impl Place {
    fn end(&self) -> u64 {
        self.base + u64::from(self.records)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Seen {
    /// Not yet.
    Open,
    /// There.
    At(u64),
    /// Nowhere, for ever.
    Never,
}

struct Value {
    records: u32,
    bytes: usize,
    attempt: AttemptId,
    seen: Seen,
}

pub(super) struct Known {
    stream: StreamId,
    /// What an acknowledged record survives.
    pub(super) level: Durability,
    values: Vec<Value>,
    places: BTreeMap<u64, Place>,
    /// The largest end that anybody was told of.
    pub(super) witnessed: u64,
    /// The end of what was acknowledged or given to a consumer. Under `WAL_SYNC_OBJECT`, more may be committed.
    pub(super) visible: u64,
    /// The largest trim that was answered, and the largest that was asked for.
    pub(super) trimmed: u64,
    pub(super) trim_asked: u64,
    /// The epoch of the session that holds the stream, and the last one given.
    pub(super) held: Option<Epoch>,
    pub(super) epoch: Epoch,
    pub(super) may_be_deleted: bool,
    pub(super) is_deleted: bool,
}

impl Known {
    pub(super) fn new(stream: StreamId, level: Durability) -> Known {
        Known {
            stream,
            level,
            values: Vec::new(),
            places: BTreeMap::new(),
            witnessed: 0,
            visible: 0,
            trimmed: 0,
            trim_asked: 0,
            held: None,
            epoch: Epoch(0),
            may_be_deleted: false,
            is_deleted: false,
        }
    }

    pub(super) fn send(&mut self, records: u32, bytes: usize, attempt: AttemptId) -> u64 {
        self.values.push(Value { records, bytes, attempt, seen: Seen::Open });
        self.values.len() as u64 - 1
    }

    fn value(&mut self, value: u64) -> &mut Value {
        let place = usize::try_from(value).expect("few are sent");
        self.values.get_mut(place).expect("only what was sent is looked up")
    }

    /// Records and bytes of a value.
    pub(super) fn sent(&self, value: u64) -> Option<(u32, usize)> {
        let value = self.values.get(usize::try_from(value).ok()?)?;
        Some((value.records, value.bytes))
    }

    /// The value that a payload claims to be.
    pub(super) fn value_of(&self, payload: &[u8]) -> u64 {
        let mut parts = payload.split(|byte| *byte == b'/').map(std::str::from_utf8);
        let mut number = || parts.next()?.ok()?.parse::<u64>().ok();
        match (number(), number()) {
            (Some(stream), Some(value)) if stream == self.stream.0 => value,
            other => panic!("SAME-VIEW: {} gives what is not its own: {other:?}", self.stream),
        }
    }

    /// A value certainly was not committed.
    pub(super) fn refuse(&mut self, value: u64) {
        let (stream, seen) = (self.stream, self.value(value).seen);
        let is_seen = matches!(seen, Seen::At(_));
        assert!(!is_seen, "CERTAIN: {stream} refused {value}, which is there: {seen:?}");
        self.value(value).seen = Seen::Never;
    }

    /// Somebody was shown a value.
    pub(super) fn see(&mut self, place: Place) {
        let (stream, Place { base, value, .. }) = (self.stream, place);
        let seen = self.value(value).seen;
        match seen {
            Seen::At(before) => {
                assert!(before == base, "ONE-HEAD: {stream} has {value} at {before} and at {base}");
            }
            Seen::Never => {
                panic!("CERTAIN: {stream} has {value} at {base}, which it had refused or lost")
            }
            Seen::Open => self.value(value).seen = Seen::At(base),
        }
        let next = self.places.range(base + 1..).next().map(|(_, place)| *place);
        let before = self.places.range(..=base).next_back().map(|(_, place)| *place);
        let fits = before.is_none_or(|before| before == place || before.end() <= base)
            && next.is_none_or(|next| place.end() <= next.base);
        assert!(fits, "DENSE: {stream} has {place:?} between {before:?} and {next:?}");
        self.places.insert(base, place);
    }

    pub(super) fn witness(&mut self, end: u64) {
        self.witnessed = self.witnessed.max(end);
    }

    /// The stream ends at `end`: what lay beyond is lost for ever.
    pub(super) fn forget_beyond(&mut self, end: u64) {
        // It may end within an entry that was lost, where the trim offset is.
        let lost: Vec<Place> =
            self.places.values().rev().take_while(|place| place.end() > end).copied().collect();
        for place in lost {
            self.places.remove(&place.base);
            self.value(place.value).seen = Seen::Never;
        }
        self.witnessed = end;
    }

    /// What is open and was not seen never will be.
    pub(super) fn settle(&mut self) -> Vec<(u64, AttemptId, Option<u64>)> {
        let mut settled = Vec::new();
        for (number, value) in (0_u64..).zip(&mut self.values) {
            match value.seen {
                Seen::Open => {
                    value.seen = Seen::Never;
                    settled.push((number, value.attempt, None));
                }
                Seen::At(base) => settled.push((number, value.attempt, Some(base))),
                Seen::Never => {}
            }
        }
        settled
    }
}

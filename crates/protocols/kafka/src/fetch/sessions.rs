//! Fetch sessions (KIP-227): a consumer names its partitions once, and after that only what changed.
//!
//! Owns who may continue which session, which sessions end to make room, and what a client is told about a
//! partition. Pure. What else a session knows of its partitions (`S`) belongs to `partitions`.
//!
//! ```text
//! open -> finish -> resume -> finish -> ... -> close, by the client or to make room
//! ```
//!
//! A session belongs to the node, not to a connection. One request uses it at a time.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use thetis_types::Offset;

use crate::wire::{DivergingEpoch, ErrorCode, FetchPartitionResponse};

#[cfg(test)]
mod tests;

/// Sessions of a node.
pub(crate) const SESSIONS_MAX: usize = 10_000;

/// Partitions of all sessions of a node; each takes about 300 bytes.
pub(crate) const PARTITIONS_MAX: usize = 200_000;

/// A session that was used less than this ago does not end to make room: its client would open another one at
/// once, for which yet another would have to end.
pub(crate) const IDLE_MIN: Duration = Duration::from_secs(120);

/// A session that was not used for this long ends when another one is used.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(600);

/// The id that means no session.
pub(crate) const NO_SESSION: i32 = 0;

/// The epoch of a request that asks for a session, and closes the one it names.
pub(crate) const OPENING_EPOCH: i32 = 0;

/// The epoch of a request that wants no session, and closes the one it names.
pub(crate) const FINAL_EPOCH: i32 = -1;

/// The fetch sessions of a node.
pub(crate) struct Sessions<S> {
    sessions: HashMap<i32, Session<S>>,
    /// Those that no request uses, by when the last one ended.
    idle: BTreeSet<(Duration, i32)>,
    /// Of all sessions.
    partitions: usize,
}

struct Session<S> {
    /// Whether its requests name topics by id, as they do from version 13 on.
    by_topic_id: bool,
    /// Of the next request.
    epoch: i32,
    partitions: usize,
    /// Since when, and its state; `None` while a request uses it.
    idle: Option<(Duration, S)>,
}

impl<S> Default for Sessions<S> {
    fn default() -> Sessions<S> {
        Sessions { sessions: HashMap::new(), idle: BTreeSet::new(), partitions: 0 }
    }
}

impl<S> Sessions<S> {
    pub(crate) fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Opens a session for a request, which must [`Sessions::finish`] it. False when there is no room, or the id is
    /// taken.
    pub(crate) fn open(&mut self, now: Duration, id: i32, by_id: bool, partitions: usize) -> bool {
        if id <= NO_SESSION
            || self.sessions.contains_key(&id)
            || !self.make_room(now, 1, partitions)
        {
            return false;
        }
        let epoch = OPENING_EPOCH + 1;
        self.sessions.insert(id, Session { by_topic_id: by_id, epoch, partitions, idle: None });
        self.partitions += partitions;
        true
    }

    /// The state of a session for the request with this epoch, which must [`Sessions::finish`] it.
    pub(crate) fn resume(&mut self, id: i32, epoch: i32, by_id: bool) -> Result<S, ErrorCode> {
        let session = self.sessions.get_mut(&id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if session.epoch != epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session.by_topic_id != by_id {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        // Another request, which was not answered yet, uses it.
        let (since, state) = session.idle.take().ok_or(ErrorCode::InvalidFetchSessionEpoch)?;
        self.idle.remove(&(since, id));
        session.epoch = epoch.checked_add(1).unwrap_or(OPENING_EPOCH + 1);
        Ok(state)
    }

    /// A request no longer uses the session, which has `partitions` now. Forgets it when it was closed meanwhile, or
    /// has grown beyond the room there is.
    pub(crate) fn finish(&mut self, now: Duration, id: i32, state: S, partitions: usize) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        self.partitions = self.partitions - session.partitions + partitions;
        session.partitions = partitions;
        if self.make_room(now, 0, 0) {
            if let Some(session) = self.sessions.get_mut(&id) {
                session.idle = Some((now, state));
                self.idle.insert((now, id));
            }
        } else {
            self.close(id);
        }
    }

    /// Ends a session, if there is one with this id.
    pub(crate) fn close(&mut self, id: i32) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.partitions -= session.partitions;
        if let Some((since, _)) = session.idle {
            self.idle.remove(&(since, id));
        }
    }

    /// Ends sessions, the longest idle first, until there is room for more. False when there cannot be.
    fn make_room(&mut self, now: Duration, sessions: usize, partitions: usize) -> bool {
        // One at a time, so that no request pays for thousands.
        if let Some((_, id)) = self.idle.first().filter(|(since, _)| now >= *since + IDLE_MAX) {
            self.close(*id);
        }
        while self.sessions.len() + sessions > SESSIONS_MAX
            || self.partitions + partitions > PARTITIONS_MAX
        {
            match self.idle.first() {
                Some((since, id)) if now.saturating_sub(*since) >= IDLE_MIN => self.close(*id),
                _ => return false,
            }
        }
        true
    }
}

/// What the client of a session knows of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReportedOffsets {
    high_watermark: i64,
    log_start_offset: i64,
}

/// Whether a response mentions a partition, and when the partition is looked at again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Turn {
    /// It has records, an error or other offsets than the client knows.
    pub(crate) is_news: bool,
    pub(crate) next: Next,
}

/// When a partition is looked at again after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// For the next response, in its old place: it had something that did not fit, or an error.
    Stays,
    /// For the next response, after all others: it had its turn.
    Last,
    /// When something changes.
    Rests,
}

impl ReportedOffsets {
    /// Of a partition that was not mentioned yet.
    pub(crate) const NOTHING: ReportedOffsets =
        ReportedOffsets { high_watermark: -1, log_start_offset: -1 };

    pub(crate) fn of(start: Offset, end: Offset) -> ReportedOffsets {
        ReportedOffsets {
            high_watermark: end.0.cast_signed(),
            log_start_offset: start.0.cast_signed(),
        }
    }

    /// Decides what becomes of a response to a reader at `offset`; the client knows afterwards what it says.
    pub(crate) fn update(
        &mut self,
        offset: i64,
        response: Result<&FetchPartitionResponse, ErrorCode>,
    ) -> Turn {
        let Ok(response) = response else {
            // Once the error is gone, the client is told so.
            *self = ReportedOffsets::NOTHING;
            return Turn { is_news: true, next: Next::Stays };
        };
        let &FetchPartitionResponse { high_watermark, log_start_offset, .. } = response;
        let known = std::mem::replace(self, ReportedOffsets { high_watermark, log_start_offset });
        let is_diverging = response.diverging_epoch != DivergingEpoch::default();
        let has_records = response.records.len_bytes() > 0;
        let next = match () {
            () if has_records => Next::Last,
            () if is_diverging || high_watermark > offset => Next::Stays,
            () => Next::Rests,
        };
        let is_redirected = response.preferred_read_replica >= 0;
        Turn { is_news: has_records || is_diverging || is_redirected || *self != known, next }
    }
}

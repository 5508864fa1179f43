//! Reading what a stream wrote before it moved to this shard (docs/design/moves.md). This module
//! has a read-only log that sends requests to the leader of the earlier part's shard. The caller provides the transport.

pub(crate) mod wire;

use std::sync::{Arc, OnceLock};

use thetis_types::sync::Mutex;
use thetis_types::{Durability, Epoch, Offset, OffsetRange, ShardId, StoredEntry, StreamId};
use thetis_wal::{
    Append, AppendError, CopyInfo, CopyState, EntryHeader, FlushError, Log, Position, ReadError,
    Then,
};

use wire::{RangeQuery, Request, Response};

/// The transport to the leaders of other shards.
pub trait ShardCalls: Send + Sync {
    /// What [`crate::answer_earlier`] returns for `request` on the node that leads `shard`. Blocks.
    ///
    /// # Errors
    /// The shard has no leader, or the leader did not respond.
    fn call(&self, shard: ShardId, request: &[u8]) -> std::io::Result<Vec<u8>>;
}

/// Set once the store is part of a cluster.
pub(crate) type SharedCalls = Arc<OnceLock<Arc<dyn ShardCalls>>>;

/// Decodes `bytes` as a request and as a response.
///
/// # Panics
/// If a decoded value does not survive encoding and decoding again.
#[doc(hidden)]
pub fn fuzz_earlier(bytes: &[u8]) {
    if let Some(request) = Request::decode(bytes) {
        assert_eq!(Request::decode(&request.encode()), Some(request));
    }
    let decode = |bytes: Vec<u8>| wire::decode(bytes.into(), StreamId(1), Offset(0))?.ok();
    if let Some(answer) = decode(bytes.to_vec()) {
        assert_eq!(decode(wire::encode(&Ok(answer.clone()))), Some(answer));
    }
}

/// An earlier part as a log.
pub(crate) struct EarlierLog {
    calls: SharedCalls,
    stream: StreamId,
    part: StreamId,
    range: OffsetRange,
    /// The last result of [`Log::bytes_between`]. Statistics ask for the same range again and again.
    bytes: Mutex<Option<(Offset, Offset, u64)>>,
}

impl EarlierLog {
    pub(crate) fn new(
        calls: SharedCalls,
        stream: StreamId,
        part: StreamId,
        range: OffsetRange,
    ) -> EarlierLog {
        EarlierLog { calls, stream, part, range, bytes: Mutex::default() }
    }

    fn unavailable(&self, offset: Offset, why: &str) -> ReadError {
        let detail = format!("the records are still in {}: {why}", self.part.shard());
        ReadError::Io { stream: self.stream, offset, detail }
    }

    /// Sends `query` and converts the response with `take`.
    fn ask<T>(
        &self,
        from: Offset,
        until: Offset,
        query: RangeQuery,
        take: impl FnOnce(Response) -> Option<T>,
    ) -> Result<T, ReadError> {
        let calls = self.calls.get();
        let calls = calls.ok_or_else(|| self.unavailable(from, "read them through the cluster"))?;
        let request = Request { part: self.part, from, until, query };
        let response = calls.call(self.part.shard(), &request.encode());
        let response = response.map_err(|error| self.unavailable(from, &error.to_string()))?;
        let odd = || self.unavailable(from, "the response cannot be understood");
        match wire::decode(response.into(), self.stream, from).ok_or_else(odd)? {
            Ok(answer) => take(answer).ok_or_else(odd),
            Err(ReadError::Io { detail, .. }) => Err(self.unavailable(from, &detail)),
            Err(lost) => Err(lost),
        }
    }

    fn find(
        &self,
        from: Offset,
        until: Offset,
        query: RangeQuery,
    ) -> Result<Option<(Offset, i64)>, ReadError> {
        self.ask(from, until, query, |answer| match answer {
            Response::Found(found) => Some(found),
            _ => None,
        })
    }
}

impl Log for EarlierLog {
    fn append(&self, _: &[Append<'_>]) -> Result<Position, AppendError> {
        Err(AppendError::Invalid { detail: "an earlier part accepts no appends".into() })
    }

    fn wait(&self, _: Position, _: Durability) -> Result<(), FlushError> {
        Ok(())
    }

    fn reached(&self, _: Position, _: Durability) -> bool {
        true
    }

    fn when(&self, _: Position, _: Durability, then: Then) {
        then(Ok(()));
    }

    fn read(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        self.ask(from, until, RangeQuery::Entries { bytes_max }, |answer| match answer {
            Response::Entries(entries) => Some(entries),
            _ => None,
        })
    }

    fn headers(
        &self,
        from: Offset,
        until: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntryHeader>, ReadError> {
        self.ask(from, until, RangeQuery::Headers { entries_max }, |answer| match answer {
            Response::Headers(headers) => Some(headers),
            _ => None,
        })
    }

    fn first_at_time(
        &self,
        from: Offset,
        until: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>, ReadError> {
        Ok(self.find(from, until, RangeQuery::FirstAtTime { timestamp })?.map(|(at, _)| at))
    }

    fn max_time(&self, from: Offset, until: Offset) -> Result<Option<(Offset, i64)>, ReadError> {
        self.find(from, until, RangeQuery::MaxTime)
    }

    /// If the request fails, returns the latest possible end. A consumer would take an earlier end
    /// for a truncation.
    fn epoch_end(&self, epoch: Epoch, from: Offset, until: Offset) -> Option<(Epoch, Offset)> {
        match self.find(from, until, RangeQuery::EpochEnd { epoch }) {
            Ok(found) => found.map(|(end, at)| (u32::try_from(at).map_or(epoch, Epoch), end)),
            Err(_) => Some((epoch, until)),
        }
    }

    fn bytes_between(&self, from: Offset, until: Offset) -> Result<u64, ReadError> {
        let known = *self.bytes.lock();
        if let Some((.., bytes)) = known.filter(|it| (it.0, it.1) == (from, until)) {
            return Ok(bytes);
        }
        let bytes = self.ask(from, until, RangeQuery::Bytes, |answer| match answer {
            Response::Bytes(bytes) => Some(bytes),
            _ => None,
        })?;
        *self.bytes.lock() = Some((from, until, bytes));
        Ok(bytes)
    }

    fn copies(&self, _: Offset) -> Vec<CopyInfo> {
        vec![CopyInfo {
            engine: "earlier part",
            state: CopyState::Read,
            generation: 0,
            place: self.part.shard().to_string(),
            bytes: 0..0,
            range: self.range,
            checksum: None,
            readers: 0,
        }]
    }

    /// Does nothing: the part's shard reads the trim offset from the stream's record.
    fn trim(&self, _: Offset) {}

    /// Does nothing: the part's shard notices when the stream's record no longer lists the part.
    fn discard(&self) {}
}

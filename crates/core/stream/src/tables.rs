//! The metadata tables that several modules of a store use (docs/formats/stream-record.md). `record` has the encoding of a
//! stream's own record, whose layout depends on its schema.

use bytes::Bytes;
use thetis_meta::keyspace::{self, STREAMS};
use thetis_meta::{
    Item, Key, MetaError, MetaStore, Resolved, Table, Version, Write, WriteOutcome, items, resolve,
};
use thetis_types::StreamId;

use crate::error::{OpenError, StreamError};
use crate::record::StreamRecord;

/// How often the store was opened.
pub(crate) const OPENINGS: Table<u32, OpenError> = Table::binary(&keyspace::INCARNATION);

/// The next unused id for a stream or a log.
pub(crate) const NEXT_ID: Table<u64> = Table::binary(&keyspace::NEXT_STREAM);

/// The internal streams and views, by name.
pub(crate) const OWN: Table<StreamId> = Table::binary(&keyspace::OWN_STREAMS);

pub(crate) fn stream_key(stream: StreamId) -> Key {
    STREAMS.key().number(stream.0)
}

pub(crate) fn id_in(key: &Key) -> Result<StreamId, OpenError> {
    let id = key.number_under(&STREAMS.key()).map(StreamId);
    id.ok_or_else(|| OpenError::Record {
        what: format!("{key:?}"),
        detail: "a stream's key ends with its number".into(),
    })
}

/// The key of the record that names the view of `source`, under the key prefix `shard`.
pub(crate) fn view_key(shard: Key, source: StreamId) -> Key {
    shard.word(OWN.last_word()).number(source.0).word("view")
}

/// The record of `stream` with its version, if it has one.
pub(crate) fn read_record(
    meta: &dyn MetaStore,
    stream: StreamId,
) -> Result<Option<(StreamRecord, Version)>, StreamError> {
    let stored =
        meta.get(&stream_key(stream)).map_err(|source| StreamError::Meta { stream, source })?;
    stored.map(|it| Ok((decode_record(stream, &it.value)?, it.version))).transpose()
}

pub(crate) fn decode_record(stream: StreamId, value: &Bytes) -> Result<StreamRecord, StreamError> {
    StreamRecord::decode(value)
        .map_err(|error| StreamError::Record { stream, detail: error.to_string() })
}

/// The records of all streams, except those that cannot be read. Loading reports these.
pub(crate) fn readable_records(
    meta: &dyn MetaStore,
) -> impl Iterator<Item = Result<(StreamId, StreamRecord), OpenError>> {
    let decode = |item: Result<Item, MetaError>| {
        let item = item?;
        let id = id_in(&item.key)?;
        Ok(StreamRecord::decode(&item.stored.value).ok().map(|record| (id, record)))
    };
    items(meta, STREAMS.key()).map(decode).filter_map(Result::transpose)
}

/// Performs `write` and returns whether it took effect. `first` precedes `write` in the same batch,
/// and takes effect if `write` does. A lost response is resolved by reading back the write's token
/// (invariant CERTAIN).
pub(crate) fn is_done(
    meta: &dyn MetaStore,
    first: Option<Write>,
    write: Write,
) -> Result<bool, MetaError> {
    let batch = first.into_iter().chain([write.clone()]).collect();
    let outcome = meta.batch(batch).map(|mut outcomes| outcomes.pop());
    match outcome.map(|last| last.expect("a batch answers every write")) {
        Ok(WriteOutcome::Done { .. }) => Ok(true),
        Ok(WriteOutcome::Lost { .. } | WriteOutcome::NoLease { .. } | WriteOutcome::Fenced) => {
            Ok(false)
        }
        Err(MetaError::Unknown { cause }) => match resolve(meta, &write) {
            Ok(Resolved::Done { .. } | Resolved::Gone) => Ok(true),
            Ok(Resolved::Overtaken { .. }) => Ok(false),
            // A failed read-back leaves the outcome of the write unknown.
            Ok(Resolved::NotDone { .. }) | Err(_) => Err(MetaError::Unknown { cause }),
        },
        Err(refused) => Err(refused),
    }
}

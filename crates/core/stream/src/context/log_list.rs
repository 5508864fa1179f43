//! Lists of logs that metadata keeps beside a stream's record (docs/formats/stream-record.md). This
//! module has their keys and encoding.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thetis_meta::{Declaration, Key, MetaError, MetaStore, Write, keyspace, write_all};
use thetis_types::StreamId;
use thetis_wal::LogId;

use crate::error::StreamError;
use crate::record::Segment;

/// One kind of list. Each stream has its own, oldest log first.
pub(crate) struct LogList(&'static Declaration);

/// Logs that took part in a rewrite, and so may no longer belong to a stream. By the time a log
/// drops off the list, the engines have long discarded it.
pub(crate) const REWRITTEN: LogList = LogList(&keyspace::REWRITTEN_LOGS);

/// Logs of segments that were sealed before their copy in objects was complete. The stream's record
/// does not distinguish them from segments that were never meant to be copied.
pub(crate) const UNCOPIED: LogList = LogList(&keyspace::UNCOPIED_LOGS);

/// The first `logs` of a list were in it on `day`, counted from 1970.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct ListDate {
    pub(crate) day: u32,
    pub(crate) logs: usize,
}

impl LogList {
    /// The prefix of the lists of all streams.
    pub(crate) fn all(&self) -> Key {
        self.0.key()
    }

    /// The stream whose list has `key`.
    pub(crate) fn stream_of(&self, key: &Key) -> Option<StreamId> {
        key.number_under(&self.all()).map(StreamId)
    }

    pub(crate) fn read(
        &self,
        meta: &dyn MetaStore,
        stream: StreamId,
    ) -> Result<Vec<LogId>, MetaError> {
        Ok(self.read_dated(meta, stream)?.0)
    }

    pub(crate) fn read_dated(
        &self,
        meta: &dyn MetaStore,
        stream: StreamId,
    ) -> Result<(Vec<LogId>, Option<ListDate>), MetaError> {
        let value = meta.get(&self.all().number(stream.0))?.map(|it| it.value).unwrap_or_default();
        Ok((self.decode(&value), self.date_in(&value)))
    }

    /// Also drops the logs that are no longer among the stream's `segments`.
    pub(crate) fn add(
        &self,
        meta: &dyn MetaStore,
        stream: StreamId,
        log: LogId,
        segments: &[Segment],
    ) -> Result<(), StreamError> {
        let failed = |source| StreamError::Meta { stream, source };
        let mut known = self.read(meta, stream).map_err(failed)?;
        known.retain(|known| *known != log && segments.iter().any(|it| it.log == *known));
        known.push(log);
        self.write(meta, stream, &known, None).map_err(failed)
    }

    pub(crate) fn write(
        &self,
        meta: &dyn MetaStore,
        stream: StreamId,
        logs: &[LogId],
        date: Option<ListDate>,
    ) -> Result<(), MetaError> {
        let put = Write::put(self.all().number(stream.0), self.encode(logs, date));
        write_all(meta, vec![put])
    }

    fn encode(&self, logs: &[LogId], date: Option<ListDate>) -> Bytes {
        let mut bytes = BytesMut::new();
        logs.iter().for_each(|log| bytes.put_u64_le(log.0));
        if let Some(date) = date {
            bytes.put_u32_le(date.day);
            bytes.put_u16_le(u16::try_from(date.logs).unwrap_or(0));
        }
        self.0.envelope.seal(&bytes)
    }

    /// Treats an unreadable list as empty, because it proves nothing about any log.
    pub(crate) fn decode(&self, value: &Bytes) -> Vec<LogId> {
        let payload = self.0.envelope.open(value).map(|(_, payload)| payload).unwrap_or_default();
        payload.as_chunks().0.iter().map(|log| LogId(u64::from_le_bytes(*log))).collect()
    }

    fn date_in(&self, value: &Bytes) -> Option<ListDate> {
        let (_, payload) = self.0.envelope.open(value).ok()?;
        let mut rest = payload.as_chunks::<8>().1;
        Some(ListDate {
            day: rest.try_get_u32_le().ok()?,
            logs: rest.try_get_u16_le().ok()?.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_meta::MemoryStore;
    use thetis_types::clock::ManualClock;
    use thetis_types::{Home, Offset};

    use super::*;

    #[test]
    fn the_list_is_that_of_the_example() {
        let example = Bytes::from_static(&[0x07, 0x01, 0x01, 0x00, 0x09, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(UNCOPIED.decode(&example), [LogId(9)]);
        assert_eq!(UNCOPIED.encode(&[LogId(9)], None), example);
    }

    #[test]
    fn a_list_drops_the_logs_of_former_segments() {
        let meta = MemoryStore::new(Arc::new(ManualClock::default()));
        let stays = Segment { log: LogId(1), home: Home::Journal, start: Offset(0), bytes: 0 };
        (1..=3).for_each(|log| UNCOPIED.add(&meta, StreamId(1), LogId(log), &[stays]).unwrap());
        assert_eq!(UNCOPIED.read(&meta, StreamId(1)).unwrap(), [LogId(1), LogId(3)]);
    }

    #[test]
    fn a_date_follows_the_logs() {
        let bytes = Bytes::from_static(&[5, 1, 1, 0, 9, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1, 0]);
        let date = Some(ListDate { day: 7, logs: 1 });
        assert_eq!((REWRITTEN.decode(&bytes), REWRITTEN.date_in(&bytes)), (vec![LogId(9)], date));
        assert_eq!(REWRITTEN.encode(&[LogId(9)], date), bytes);
    }
}

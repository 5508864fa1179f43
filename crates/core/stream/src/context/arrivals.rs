//! When records arrived, for streams in which a client has stamped a record in the future. Expiry removes a prefix of a
//! stream, so such a record would keep all later ones. It counts from its arrival instead, and keeps its timestamp.
//!
//! Appends do nothing for this. `lane/times.rs` finds such records afterwards, whichever protocol or release wrote them.
//! This module keeps the marks (docs/formats/stream-record.md#arrival-times). A lost mark only delays expiry.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _};
use thetis_meta::{Item, MetaError, MetaStore, Table, Write, items, keyspace};
use thetis_types::sync::Mutex;
use thetis_types::{Epoch, Offset, StreamId};

const ARRIVALS: Table<Vec<ArrivalMark>> = Table::new(
    &keyspace::ARRIVALS,
    |marks| encode(marks),
    |bytes| decode(&bytes).ok_or_else(|| "it is cut off".to_owned()),
);

/// Marks of one stream.
const MARKS_MAX: usize = 64;

/// All records below `until` had arrived at `at_ms`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ArrivalMark {
    pub(crate) until: Offset,
    /// The stream's epoch at that time. A later epoch reuses the offsets of records that were not durable.
    pub(crate) epoch: Epoch,
    pub(crate) at_ms: i64,
}

/// The marks by part, oldest first; `None` until they are loaded.
#[derive(Default)]
pub(crate) struct ArrivalMarks(Mutex<Option<MarksByPart>>);

type MarksByPart = BTreeMap<StreamId, Vec<ArrivalMark>>;

fn encode(marks: &[ArrivalMark]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for mark in marks {
        bytes.put_u64_le(mark.until.0);
        bytes.put_u32_le(mark.epoch.0);
        bytes.put_i64_le(mark.at_ms);
    }
    bytes
}

fn decode(mut bytes: &[u8]) -> Option<Vec<ArrivalMark>> {
    let mut marks = Vec::new();
    while !bytes.is_empty() {
        marks.push(ArrivalMark {
            until: Offset(bytes.try_get_u64_le().ok()?),
            epoch: Epoch(bytes.try_get_u32_le().ok()?),
            at_ms: bytes.try_get_i64_le().ok()?,
        });
    }
    Some(marks)
}

/// Adds a mark. At the limit, drops the one whose neighbours are closest for their age, so that the marks serve a short
/// TTL and a long retention alike.
fn push(marks: &mut Vec<ArrivalMark>, new: ArrivalMark) {
    marks.push(new);
    let closeness = |index: &usize| {
        let older_ms = marks[index - 1].at_ms;
        new.at_ms.abs_diff(older_ms) / marks[index + 1].at_ms.abs_diff(older_ms).max(1)
    };
    if marks.len() > MARKS_MAX
        && let Some(index) = (1..marks.len() - 1).max_by_key(closeness)
    {
        marks.remove(index);
    }
}

impl ArrivalMarks {
    fn load(&self, meta: &dyn MetaStore) -> Result<(), MetaError> {
        if self.0.lock().is_some() {
            return Ok(());
        }
        let mut all = BTreeMap::new();
        for item in items(meta, ARRIVALS.key()) {
            let Item { key, stored } = item?;
            let marks = ARRIVALS.decode(&stored.value).ok();
            all.extend(key.number_under(&ARRIVALS.key()).map(StreamId).zip(marks));
        }
        self.0.lock().get_or_insert(all);
        Ok(())
    }

    pub(crate) fn all(&self, meta: &dyn MetaStore) -> Result<MarksByPart, MetaError> {
        self.load(meta)?;
        Ok(self.0.lock().clone().unwrap_or_default())
    }

    /// The marks of a part. Only the first call in a store reads metadata.
    pub(crate) fn of(
        &self,
        meta: &dyn MetaStore,
        part: StreamId,
    ) -> Result<Vec<ArrivalMark>, MetaError> {
        self.load(meta)?;
        Ok(self.0.lock().as_ref().and_then(|all| all.get(&part)).cloned().unwrap_or_default())
    }

    /// Replaces the marks of a part with `marks` and `new`. If the write fails, they still count in this process.
    pub(crate) fn add(
        &self,
        meta: &dyn MetaStore,
        part: StreamId,
        mut marks: Vec<ArrivalMark>,
        new: ArrivalMark,
    ) {
        push(&mut marks, new);
        let write = ARRIVALS.put(ARRIVALS.key().number(part.0), &marks);
        self.0.lock().get_or_insert_default().insert(part, marks);
        if let Err(error) = meta.write(write) {
            tracing::debug!(%part, %error, "an arrival time is not saved");
        }
    }

    pub(crate) fn remove(&self, meta: &dyn MetaStore, part: StreamId) -> Result<(), MetaError> {
        let _ = meta.write(Write::delete(ARRIVALS.key().number(part.0)))?;
        self.0.lock().get_or_insert_default().remove(&part);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes_read_back() {
        let marks = vec![ArrivalMark { until: Offset(9), epoch: Epoch(2), at_ms: 0x0103 }];
        let bytes = ARRIVALS.encode(&marks);
        assert_eq!(
            bytes[..],
            [8, 1, 1, 0, 9, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 3, 1, 0, 0, 0, 0, 0, 0]
        );
        assert_eq!(decode(&bytes[4..]), Some(marks));
        assert_eq!(decode(&bytes[5..]), None);
    }

    #[test]
    fn at_the_limit_marks_of_every_age_remain() {
        const ROUNDS: i64 = 20_000;
        let mut marks = Vec::new();
        for at_ms in 0..ROUNDS {
            push(&mut marks, ArrivalMark { until: Offset(1), epoch: Epoch(0), at_ms });
        }
        assert_eq!((marks.len(), marks[0].at_ms), (MARKS_MAX, 0));
        for pair in marks.windows(2) {
            assert!(pair[1].at_ms - pair[0].at_ms <= 1 + (ROUNDS - pair[1].at_ms) / 3, "{marks:?}");
        }
    }
}

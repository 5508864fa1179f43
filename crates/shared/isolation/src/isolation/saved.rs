//! What metadata has of a partition's transactions (docs/formats/kafka.md), so that the first reader
//! after a start does not have to wait until the whole partition was looked at.
//!
//! Open transactions stand in one record, which is replaced; aborted ones in pages, which are added. So
//! there may be as many as a partition holds.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use thetis_meta::record::{RecordError, RecordKind};
use thetis_meta::{Key, MetaError, MetaStore, Write, items, keyspace};
use thetis_types::{Offset, StreamId, map_of};

use super::{Aborted, Isolation};

/// The envelope of open transactions.
const OPEN: RecordKind = keyspace::OPEN_TRANSACTIONS.envelope;
/// The envelope of a page of aborted ones.
const ABORTED: RecordKind = keyspace::ABORTED_TRANSACTIONS.envelope;

/// Aborted transactions of one page.
const PAGE_MAX: usize = 10_000;

/// Bytes of an open transaction.
const OPEN_BYTES: usize = 8 + 8;
/// Bytes of an aborted transaction.
const ABORTED_BYTES: usize = 4 * 8;

/// Why the records cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// They cannot be read.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// They are of another kind or a later version.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// They are not what was written.
    #[error("the record {0} has {1} bytes, which no writer gave it")]
    Length(&'static str, usize),
}

/// Which records there are.
#[derive(Debug, Default)]
pub struct Saved {
    is_there: bool,
    /// The last marker of each page.
    pages: VecDeque<Offset>,
    /// Aborted transactions with markers below this offset are certainly in pages. Each update writes all others, because
    /// the update before it may have failed, or still be on its way.
    certain_until: Arc<AtomicU64>,
    /// The last markers of forgotten pages that may still exist. Each update deletes them, for the same reason.
    undeleted: Arc<Mutex<BTreeSet<Offset>>>,
}

/// Tells [`Saved`] that an update was written.
pub struct Confirmation {
    certain_until: Arc<AtomicU64>,
    covered: Offset,
    undeleted: Arc<Mutex<BTreeSet<Offset>>>,
    deleted: BTreeSet<Offset>,
}

impl Confirmation {
    /// The update is in metadata.
    pub fn confirm(self) {
        self.certain_until.fetch_max(self.covered.0, Ordering::Relaxed);
        self.undeleted.lock().retain(|marker| !self.deleted.contains(marker));
    }
}

impl Saved {
    /// What is there of a stream, and the offset from which on the log is to be replayed.
    pub fn load(
        meta: &dyn MetaStore,
        stream: StreamId,
    ) -> Result<Option<(Saved, Isolation, Offset)>, LoadError> {
        let (mut saved, mut aborted, mut found) = (Saved::default(), VecDeque::new(), None);
        for item in items(meta, key(stream)) {
            let item = item?;
            let value = &item.stored.value;
            match item.key.number_under(&key(stream)) {
                None => found = Some(decode_open(&OPEN.open(value)?.1)?),
                Some(marker) => {
                    saved.pages.push_back(Offset(marker));
                    saved.certain_until.store(marker.saturating_add(1), Ordering::Relaxed);
                    decode_aborted(&ABORTED.open(value)?.1, &mut aborted)?;
                }
            }
        }
        saved.is_there = found.is_some();
        Ok(found.map(|(covered, open)| (saved, Isolation::restored(open, aborted), covered)))
    }

    /// What brings the records up to `covered`, below which everything is confirmed, and forgets what lies before `trim`.
    pub fn update(
        &mut self,
        stream: StreamId,
        isolation: &mut Isolation,
        covered: Offset,
        trim: Offset,
    ) -> Vec<Write> {
        let mut writes = self.forget(stream, isolation, trim);
        if isolation.is_empty() && !self.is_there {
            return writes;
        }
        let new = Offset(self.certain_until.load(Ordering::Relaxed));
        let new: Vec<_> = isolation.aborted_since(new).copied().collect();
        for page in new.chunks(PAGE_MAX) {
            let marker = page.last().expect("chunks are not empty").marker;
            let value = ABORTED.seal(&encode_aborted(page));
            writes.push(Write::put(key(stream).number(marker.0), value));
            if let Err(place) = self.pages.binary_search(&marker) {
                self.pages.insert(place, marker);
            }
        }
        // The last one, so that it never speaks of pages that are not there.
        writes.push(Write::put(key(stream), OPEN.seal(&encode_open(isolation, covered))));
        self.is_there = true;
        writes
    }

    /// Forgets the aborted transactions with markers before an offset. Returns what removes their pages.
    pub fn forget(
        &mut self,
        stream: StreamId,
        isolation: &mut Isolation,
        before: Offset,
    ) -> Vec<Write> {
        isolation.trim(before);
        let gone = std::iter::from_fn(|| self.pages.pop_front_if(|marker| *marker < before));
        let mut undeleted = self.undeleted.lock();
        undeleted.extend(gone);
        undeleted.iter().map(|marker| Write::delete(key(stream).number(marker.0))).collect()
    }

    /// To be confirmed once the update up to `covered` is written.
    pub fn confirmation(&self, covered: Offset) -> Confirmation {
        Confirmation {
            certain_until: self.certain_until.clone(),
            covered,
            undeleted: self.undeleted.clone(),
            deleted: self.undeleted.lock().clone(),
        }
    }

    /// What removes the records.
    pub fn removal(self, stream: StreamId) -> impl Iterator<Item = Write> {
        let pages = self.pages.into_iter().map(move |marker| key(stream).number(marker.0));
        std::iter::once(key(stream)).chain(pages).map(Write::delete)
    }
}

fn key(stream: StreamId) -> Key {
    keyspace::OPEN_TRANSACTIONS.key().number(stream.0)
}

fn encode_open(isolation: &Isolation, covered: Offset) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 + isolation.open().len() * OPEN_BYTES);
    bytes.put_u64_le(covered.0);
    for (producer_id, first) in isolation.open() {
        bytes.put_i64_le(producer_id);
        bytes.put_u64_le(first.0);
    }
    bytes
}

fn decode_open(mut bytes: &[u8]) -> Result<(Offset, BTreeMap<i64, Offset>), LoadError> {
    if bytes.len() % OPEN_BYTES != 8 {
        return Err(LoadError::Length("of open transactions", bytes.len()));
    }
    let covered = Offset(bytes.get_u64_le());
    let open = bytes.as_chunks::<OPEN_BYTES>().0.iter().map(|one| &one[..]);
    Ok((covered, map_of(open.map(|mut one| (one.get_i64_le(), Offset(one.get_u64_le()))))))
}

fn encode_aborted(page: &[Aborted]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(page.len() * ABORTED_BYTES);
    for aborted in page {
        bytes.put_i64_le(aborted.producer_id);
        for offset in [aborted.first, aborted.marker, aborted.later_from] {
            bytes.put_u64_le(offset.0);
        }
    }
    bytes
}

fn decode_aborted(bytes: &Bytes, aborted: &mut VecDeque<Aborted>) -> Result<(), LoadError> {
    if !bytes.len().is_multiple_of(ABORTED_BYTES) {
        return Err(LoadError::Length("of aborted transactions", bytes.len()));
    }
    let read = |mut one: &[u8]| Aborted {
        producer_id: one.get_i64_le(),
        first: Offset(one.get_u64_le()),
        marker: Offset(one.get_u64_le()),
        later_from: Offset(one.get_u64_le()),
    };
    // A page may repeat what stands in those before it.
    let last = aborted.back().map(|last| last.marker);
    let all = bytes.as_chunks::<ABORTED_BYTES>().0.iter().map(|one| read(one));
    aborted.extend(all.skip_while(|one| last.is_some_and(|last| one.marker <= last)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_meta::{MemoryStore, write_all};
    use thetis_types::clock::ManualClock;

    use super::super::Marker;
    use super::*;

    fn aborts(isolation: &mut Isolation, transactions: u64) {
        for at in 0..transactions {
            isolation.wrote(7, Offset(2 * at));
            isolation.marked(Marker { offset: Offset(2 * at + 1), producer_id: 7, commits: false });
        }
        isolation.confirm(Offset(2 * transactions));
    }

    #[test]
    fn more_transactions_than_a_record_holds_are_there_again() {
        let meta = MemoryStore::new(Arc::new(ManualClock::default()));
        let stream = StreamId(5);
        let (mut isolation, mut saved) = (Isolation::default(), Saved::default());
        aborts(&mut isolation, 2 * PAGE_MAX as u64 + 1);
        isolation.wrote(8, Offset(1_000_000));
        let covered = Offset(1_000_001);
        write_all(&meta, saved.update(stream, &mut isolation, covered, Offset(0))).unwrap();
        let (mut again, found, from) = Saved::load(&meta, stream).unwrap().unwrap();
        assert_eq!((&found, from), (&isolation, covered));
        // Only what is new is written again, and what is trimmed goes.
        let trim = Offset(2 * PAGE_MAX as u64);
        let writes = again.update(stream, &mut isolation, covered, trim);
        assert_eq!(writes.len(), 2);
        write_all(&meta, writes).unwrap();
        let (_, found, _) = Saved::load(&meta, stream).unwrap().unwrap();
        assert_eq!(found, isolation);
        let removals = again.removal(stream).collect();
        write_all(&meta, removals).unwrap();
        assert!(Saved::load(&meta, stream).unwrap().is_none());
    }

    #[test]
    fn a_page_is_deleted_again_until_that_is_confirmed() {
        let meta = MemoryStore::new(Arc::new(ManualClock::default()));
        let (stream, end) = (StreamId(5), Offset(2));
        let (mut isolation, mut saved) = (Isolation::default(), Saved::default());
        aborts(&mut isolation, 1);
        write_all(&meta, saved.update(stream, &mut isolation, end, Offset(0))).unwrap();
        let late = saved.confirmation(end);
        let _never_written = saved.update(stream, &mut isolation, end, end);
        late.confirm();
        write_all(&meta, saved.update(stream, &mut isolation, end, end)).unwrap();
        assert!(meta.get(&key(stream).number(1)).unwrap().is_none());
        saved.confirmation(end).confirm();
        assert!(saved.forget(stream, &mut isolation, end).is_empty());
    }

    #[test]
    fn a_partition_without_transactions_has_no_records() {
        let writes =
            Saved::default().update(StreamId(5), &mut Isolation::default(), Offset(9), Offset(0));
        assert!(writes.is_empty());
    }
}

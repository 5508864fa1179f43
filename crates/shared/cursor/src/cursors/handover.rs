//! The cursors of a partition on their way from the log of one shard to that of another (docs/formats/cursor-log.md). Owns the
//! form of the handover, and the order in which it is taken. The catalog stores it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thetis_meta::record::RecordKind;
use thetis_stream::Stream;
use thetis_types::sync::{Mutex, quiet};
use thetis_types::{Offset, StreamId, planted};

use super::notes::WithoutCutting;
use super::{Cursors, CursorsError, Notes, finish_ranges, is, noted};
use crate::cursor::Cursor;

/// The envelope of a handover.
const HANDOVER: RecordKind = RecordKind { kind: 0x0302, schema: 2 };

/// One cursor in a handover.
#[derive(Serialize, Deserialize, Debug, PartialEq)]
struct Handed<N = Notes> {
    name: String,
    mark: u64,
    /// Starts and counts.
    finished: Vec<(u64, u64)>,
    notes: N,
}

/// For each part that has come with a move, whether its handover is taken. Locked while that is done.
pub(super) type Arrivals = quiet::Mutex<BTreeMap<StreamId, Arc<Mutex<bool>>>>;

impl Cursors {
    /// The cursors of a partition that is about to leave; none if it has none. They are taken from memory, so a change is in
    /// it if it was made under a [`thetis_stream::Hold`] of the partition, or before one was given.
    #[must_use]
    pub fn handover(self: &Arc<Self>, partition: &Stream) -> Option<Vec<u8>> {
        let handed = |name: String| {
            let position = self.get(partition.part(), &name)?;
            let kept = position.kept.lock();
            let finished = kept.cursor.ranges().map(|it| (it.start.0, it.count())).collect();
            Some(Handed { name, mark: kept.cursor.mark().0, finished, notes: kept.notes.clone() })
        };
        let all: Vec<Handed> =
            self.names(partition.part()).into_iter().filter_map(handed).collect();
        (!all.is_empty()).then(|| encode(&all).to_vec())
    }

    /// Takes over the cursors with which a partition has come, unless that is done. `read` gets the handover, and `clear` removes
    /// it. No cursor of the partition may be read or changed before this has succeeded. Blocks.
    ///
    /// # Errors
    /// Those of `read` and `clear`, or the log took no record. The next call begins anew.
    pub fn take_over<E: From<CursorsError>>(
        self: &Arc<Self>,
        partition: &Stream,
        read: impl FnOnce() -> Result<Option<Vec<u8>>, E>,
        clear: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        let part = partition.part();
        if part == partition.id() {
            return Ok(());
        }
        let arrival = self.arrivals.lock().entry(part).or_default().clone();
        let mut is_taken = arrival.lock();
        if !*is_taken && let Some(handover) = read()? {
            self.adopt(part, decode(handover.into())?)?;
            self.wait_backed_up(partition)?;
            // The shard's next leader would take it again, and undo all changes since.
            if !planted("move: cursors change before the handover is cleared") {
                clear()?;
            }
        }
        *is_taken = true;
        Ok(())
    }

    /// Sets the cursors of a part, and waits until that is on disk.
    fn adopt(self: &Arc<Self>, part: StreamId, all: Vec<Handed>) -> Result<(), CursorsError> {
        let mut last = None;
        for Handed { name, mark, finished, notes } in all {
            let mut cursor = Cursor::at(Offset(mark));
            finish_ranges(&mut cursor, &finished);
            let position = self.get_or_make(part, &name, Offset(mark));
            position.set(cursor);
            let has_notes = notes != Notes::default();
            drop(position.set_notes(notes));
            if planted("move: the handover is cleared before the cursors are durable") {
                continue;
            }
            let kept = &position.kept;
            let place = self.rewrite(kept, |kept| Some(is(part, &name, kept)))?;
            kept.lock().is_unplaced = false;
            let notes = self.rewrite(kept, |kept| has_notes.then(|| noted(part, &name, kept)))?;
            last = notes.or(place).or(last);
        }
        if let Some(last) = last {
            let _ = last.wait()?;
            // The log may have a weaker durability than the metadata that is about to lose them.
            self.log.flush()?;
        }
        Ok(())
    }

    /// The parts of which something is kept.
    #[must_use]
    pub fn parts(&self) -> Vec<StreamId> {
        let mut parts: Vec<StreamId> = self.all.read().keys().map(|(part, _)| *part).collect();
        parts.extend(self.arrivals.lock().keys());
        parts.sort_unstable();
        parts.dedup();
        parts
    }

    /// Forgets the cursors of a part that was deleted or has left. Nothing is written: its number is not used again.
    pub fn forget_part(&self, part: StreamId) {
        self.arrivals.lock().remove(&part);
        self.names(part).iter().for_each(|name| self.forget(part, name));
    }
}

fn encode(all: &[Handed]) -> Bytes {
    HANDOVER.seal(&postcard::to_vec(all).expect("numbers and text can always be written"))
}

fn decode(handover: Bytes) -> Result<Vec<Handed>, CursorsError> {
    let unreadable = |why: String| CursorsError::Handover { why };
    let (schema, payload) = HANDOVER.open(&handover).map_err(|it| unreadable(it.to_string()))?;
    let all = match schema {
        1 => postcard::from_bytes(&payload).map(from_v1),
        _ => postcard::from_bytes(&payload),
    };
    all.map_err(|it| unreadable(it.to_string()))
}

fn from_v1(all: Vec<Handed<WithoutCutting>>) -> Vec<Handed> {
    let all = all.into_iter().map(|Handed { name, mark, finished, notes }| Handed {
        name,
        mark,
        finished,
        notes: notes.into(),
    });
    all.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_the_golden_one() {
        let golden = Bytes::from_static(include_bytes!("../../golden/cursor-handover-v2.bin"));
        let earlier = Bytes::from_static(include_bytes!("../../golden/cursor-handover-v1.bin"));
        let notes =
            Notes { properties: [("team".into(), "red".into())].into(), ..Notes::default() };
        let all = [Handed { name: "billing".into(), mark: 5, finished: vec![(300, 2)], notes }];
        assert_eq!(encode(&all), golden);
        assert_eq!(decode(golden.clone()).unwrap(), all);
        assert_eq!(decode(earlier).unwrap(), all);
        for cut in 0..golden.len() {
            assert!(decode(golden.slice(..cut)).is_err());
        }
    }
}

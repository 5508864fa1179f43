//! The trim offsets of logs and streams, stored in the bucket for a recovery without metadata
//! (docs/formats/bucket.md). This module encodes them, and writes them before any trimmed object is
//! deleted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thetis_journal::verify::Finding;
use thetis_meta::Write;
use thetis_object::envelope::{Envelope, EnvelopeError};
use thetis_object::metered::Purpose;
use thetis_object::{ObjectError, ObjectKey, ObjectStore, pages};
use thetis_types::{Head, Offset, StreamId, map_of, set_of};

use super::Shared;
use super::collect::Collector;
use super::piece::ObjectId;
use super::record::{self, put_head, take_head};
use crate::error::refused;
use crate::{AppendError, LogId};

const TRIMS: Envelope = Envelope { magic: *b"THTSTRIM", version: 1 };
/// Bytes of a trim.
const TRIM: usize = 52;

/// The trim state of a log, as stored in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trim {
    /// The stream whose segment the log is.
    pub(crate) stream: StreamId,
    /// Offsets below are dead.
    pub(crate) start: Offset,
    /// The log's head at that time. It may be the only remaining trace of the log.
    pub(crate) head: Head,
}

pub(crate) type Trims = BTreeMap<LogId, Trim>;

/// What this run has written to the bucket.
#[derive(Default)]
pub(crate) struct WrittenTrims {
    /// The [`digest`] of the last object.
    digest: u64,
    /// The objects that the next write makes obsolete; `None` until they have been listed.
    old: Option<Vec<ObjectKey>>,
}

/// Whether an object has the trim offsets of logs or of streams. Both are needed: the offsets of
/// logs cover neither records that were trimmed before they were copied, nor segments that were
/// fully trimmed.
#[derive(Clone, Copy)]
pub(super) enum Of {
    Logs,
    Streams,
    /// The logs of deleted streams, without offsets. They tell a recovery what it may erase.
    Deleted,
}

impl Of {
    pub(super) fn prefix(self) -> ObjectKey {
        let word = match self {
            Of::Logs => "trims",
            Of::Streams => "starts",
            Of::Deleted => "deleted",
        };
        ObjectKey::new(word).expect("one short segment")
    }

    fn key(self, name: u64) -> ObjectKey {
        ObjectKey::new(format!("{}/{name:016x}.tht", self.prefix())).expect("two short segments")
    }
}

/// The trims of streams, each under the number of its stream.
pub(super) fn of_streams(starts: &[(StreamId, Head)]) -> Trims {
    let trim = |&(stream, head): &(StreamId, Head)| {
        (LogId(stream.0), Trim { stream, start: head.end, head })
    };
    map_of(starts.iter().map(trim))
}

/// A hash of the trim offsets in `trims`, which appends do not change. Zero if there are no trims.
fn digest(trims: &Trims) -> u64 {
    let numbers = trims.iter().flat_map(|(log, trim)| [log.0, trim.start.0]);
    numbers.fold(0, |sum, number| sum.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(number))
}

fn encode(trims: &Trims) -> Bytes {
    let mut payload = BytesMut::with_capacity(trims.len() * TRIM);
    for (log, trim) in trims {
        payload.put_u64_le(log.0);
        payload.put_u64_le(trim.stream.0);
        payload.put_u64_le(trim.start.0);
        put_head(&mut payload, &trim.head);
    }
    TRIMS.seal(&payload)
}

fn decode(object: &Bytes) -> Result<Trims, EnvelopeError> {
    let (_, payload) = TRIMS.open(object)?;
    let trims = payload.chunks(TRIM).map(|mut bytes| {
        let (log, stream) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        let start = Offset(bytes.try_get_u64_le().ok()?);
        let head = take_head(&mut bytes).ok().filter(|head| start <= head.end)?;
        Some((LogId(log), Trim { stream: StreamId(stream), start, head }))
    });
    let trims: Option<Trims> = trims.collect();
    trims.ok_or(EnvelopeError::Damaged { what: "a log of it ends before it begins" })
}

/// All trims stored in the bucket. Adds the objects that cannot be decoded to `damaged`.
pub(super) fn load(
    objects: &dyn ObjectStore,
    of: Of,
    damaged: &mut Vec<Finding>,
) -> Result<Trims, ObjectError> {
    let mut trims = Trims::new();
    for key in listed(objects, of)? {
        // If it was deleted after the listing, a newer object has replaced it.
        let Some(info) = objects.head(&key)? else { continue };
        match decode(&objects.read(&key, 0..info.size)?) {
            Err(flaw) => damaged.push(Finding::whole(key.to_string(), 0, flaw.to_string())),
            Ok(found) => {
                for (log, trim) in found {
                    let known = trims.entry(log).or_insert(trim);
                    let newest = if trim.head.end > known.head.end { trim } else { *known };
                    *known = Trim { start: trim.start.max(known.start), ..newest };
                }
            }
        }
    }
    Ok(trims)
}

fn listed(objects: &dyn ObjectStore, of: Of) -> Result<Vec<ObjectKey>, ObjectError> {
    // Normally there are one or two, plus one for each interrupted update.
    let mut keys = Vec::new();
    for page in pages(objects, &of.prefix()) {
        keys.extend(page?.into_iter().map(|info| info.key));
    }
    Ok(keys)
}

impl Shared {
    /// Writes the trim offsets of all logs to the bucket, if they have changed. This must precede
    /// the deletion of any released object.
    pub(crate) fn tell_trims(&self, told: &mut WrittenTrims) -> Result<(), AppendError> {
        let logs = self.logs.read();
        let trims = logs.values().map(|log| {
            let inner = log.lock();
            // If the trim offset is past this log's end, the remaining offsets are in another log.
            let start = inner.trim.min(inner.committed.end);
            (log.id, Trim { stream: log.stream, start, head: inner.committed })
        });
        let trims: Trims = map_of(trims.filter(|(_, trim)| trim.start > Offset(0)));
        drop(logs);
        self.replace_trims(Of::Logs, &trims, told)
    }

    /// Like `tell_trims`, for the trim offsets of streams.
    pub(crate) fn tell_starts(&self, told: &mut WrittenTrims) -> Result<(), AppendError> {
        let starts = self.starts.lock().clone();
        starts.map_or(Ok(()), |starts| self.replace_trims(Of::Streams, &starts, told))
    }

    /// Writes the streams' trim offsets when the engine closes. It deletes no older object, because
    /// that needs metadata, which may have stopped already.
    pub(crate) fn tell_last_starts(&self) {
        let Some(starts) = self.starts.lock().take() else { return };
        let told = self.collector.try_lock().map(|collector| collector.told_starts.digest);
        if starts.is_empty() || told == Some(digest(&starts)) || self.fault().is_some() {
            return;
        }
        let objects = self.metered.for_purpose(Purpose::Collect);
        if let Err(error) = objects.create(&Of::Streams.key(self.run), &[encode(&starts)]) {
            tracing::warn!(%error, "the bucket lacks the latest trim offsets until the next start");
        }
    }

    fn replace_trims(
        &self,
        of: Of,
        trims: &Trims,
        told: &mut WrittenTrims,
    ) -> Result<(), AppendError> {
        let digest = digest(trims);
        if digest == told.digest {
            return Ok(());
        }
        let objects = &*self.metered.for_purpose(Purpose::Collect);
        let old = match &mut told.old {
            Some(old) => old,
            unknown => {
                let old = listed(objects, of).map_err(refused)?;
                // SUBTLE: another node may have taken over and written newer trims, which we must
                // not delete. So make a no-op metadata write after the listing. If the listing
                // includes that node's object, this write is fenced.
                let nothing = ObjectId { run: self.run, sequence: 0 };
                self.write(vec![Write::delete(record::object_key(nothing))])
                    .ok_or(AppendError::Closed)?;
                unknown.insert(old)
            }
        };
        let key = of.key(self.entropy.next_u64());
        let created = objects.create(&key, &[encode(trims)]);
        let outdated = std::mem::replace(old, vec![key]);
        // After a lost response the new object may exist, so the next write must replace it and the
        // old ones.
        if let Err(error) = created {
            old.extend(outdated);
            return Err(refused(error));
        }
        told.digest = digest;
        for (place, key) in outdated.iter().enumerate() {
            if let Err(error) = objects.delete(key) {
                tracing::debug!(%key, %error, "not deleted yet");
                old.extend_from_slice(&outdated[place..]);
                break;
            }
        }
        Ok(())
    }
}

impl Collector {
    /// Writes to the bucket which of the discarded logs belong to streams that have no other log.
    pub(crate) fn tell_deleted(&mut self, shared: &Shared) -> Result<(), AppendError> {
        if self.tombstones.is_empty() {
            return Ok(());
        }
        let live: BTreeSet<StreamId> = set_of(shared.logs.read().values().map(|log| log.stream));
        let deleted = self.tombstones.iter().filter(|it| !live.contains(&it.stream));
        let row = |stream| Trim { stream, start: Offset(0), head: Head::default() };
        let deleted = map_of(deleted.map(|it| (it.log, row(it.stream))));
        shared.replace_trims(Of::Deleted, &deleted, &mut self.told_deleted)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_object::PAGE_KEYS_MAX;
    use thetis_object::memory::MemoryObjects;
    use thetis_types::clock::ManualClock;
    use thetis_types::{Epoch, HeadVersion};

    use super::*;

    fn trim(start: u64) -> Trim {
        let (version, epoch) = (HeadVersion(start + 1), Epoch(4));
        let head = Head { version, epoch, end: Offset(start + 2), bytes: 1000 };
        Trim { stream: StreamId(9), start: Offset(start), head }
    }

    #[test]
    fn golden_bytes_read_back() {
        let trims: Trims = [(LogId(3), trim(258)), (LogId(70), trim(1))].into();
        let golden = include_bytes!("../../golden/trims-v1.tht");
        assert_eq!(encode(&trims), golden[..]);
        assert_eq!(decode(&Bytes::from_static(golden)), Ok(trims));
        assert_eq!(decode(&encode(&Trims::new())), Ok(Trims::new()));
    }

    #[test]
    fn all_are_read_however_many_there_are() {
        let objects = MemoryObjects::new(Arc::new(ManualClock::default()));
        let count = PAGE_KEYS_MAX as u64 + 1;
        for log in 0..count {
            let key = ObjectKey::new(format!("trims/{log:016x}.tht")).unwrap();
            objects.create(&key, &[encode(&[(LogId(log), trim(258))].into())]).unwrap();
        }
        assert_eq!(load(&objects, Of::Logs, &mut Vec::new()).unwrap().len() as u64, count);
    }

    #[test]
    fn what_makes_no_sense_is_damage() {
        let mut odd = trim(258);
        odd.start = Offset(261);
        assert!(decode(&encode(&[(LogId(3), odd)].into())).is_err());
        assert!(decode(&TRIMS.seal(&[1; TRIM + 1])).is_err());
    }
}

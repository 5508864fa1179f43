//! Compares the last value of each key in a copy and its source, although each has compacted in its own time.
//!
//! Both logs are read in the order of their offsets. A value that only one side has is an *orphan*, until a later record of its
//! key follows. An orphan that is left at the end is a key that the other side has deleted or lost.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};

use thetis_kafka::wire::LATEST_TIMESTAMP;
use thetis_records::kafka::BatchHeader;
use thetis_stream::{Read, Stream};
use thetis_types::{EntryFormat, Offset, StoredEntry, set_of};

use crate::fault::Fault;
use crate::fingerprint;
use crate::here::{Cluster as _, Here, PartitionName};
use crate::side::{READ_BYTES, Side};
use crate::source::Source;

/// Orphans in memory, at about 40 bytes each. With more, the keys are compared in several passes.
const ORPHANS_MAX: usize = 500_000;

/// The two logs.
pub(crate) struct Logs<'a> {
    pub(crate) here: &'a Here,
    pub(crate) stream: &'a Stream,
    pub(crate) source: &'a mut Source,
    pub(crate) side: &'a Side,
    pub(crate) name: PartitionName,
}

pub(crate) enum Step {
    /// So many bytes of the source were read. Go on.
    Read(u64),
    /// The copy has to catch up before the end can be judged.
    Behind,
    /// With the difference, if there is one.
    Done(Option<String>),
}

#[derive(Clone, Copy)]
struct Record {
    key: Option<u64>,
    /// None for a message of Pulsar.
    checksum: Option<u32>,
    is_tombstone: bool,
    is_transactional: bool,
}

/// By offset.
type Records = BTreeMap<i64, Record>;

/// A comparison as far as it has come.
#[derive(Default)]
pub(crate) struct KeyComparison {
    hashes: RandomState,
    next: i64,
    /// The source's stable end, beyond which it has compacted nothing, and its end.
    until: (i64, i64),
    /// No orphan was found since those were read. What has replaced a later one may lie beyond them.
    is_until_current: bool,
    /// By the hash of the key: the offset, and whether the copy has it.
    orphans: HashMap<u64, (i64, bool)>,
    /// The same for the tombstones that only the copy has. The source must have no value of their keys either.
    tombstones: HashMap<u64, i64>,
    /// How far the source was searched for those.
    searched: i64,
    /// This pass is about the keys whose hashes have the number `pass` in their lowest `bits`.
    pass: u64,
    bits: u32,
}

impl KeyComparison {
    /// Reads each side once. Blocks.
    pub(crate) fn step(&mut self, logs: &mut Logs<'_>) -> Result<Step, Fault> {
        self.next = self.next.max(logs.stream.trim_offset().0.cast_signed());
        if self.next < self.until.0 {
            return self.compare(logs);
        }
        if !self.is_until_current && (self.until.0 == 0 || !self.orphans.is_empty()) {
            self.until = (logs.source_end(true)?, logs.source_end(false)?);
            self.is_until_current = true;
            return Ok(Step::Read(0));
        }
        // In this order: a transaction that the source had ended has its marker below the source's end.
        let (end, stable) = (logs.stream.committed_end().0.cast_signed(), logs.stable_end()?);
        if stable < self.until.0.min(end) {
            let lost = format!(
                "the transaction from offset {stable} never ends here, because the source has removed its marker"
            );
            return Ok(if end < self.until.1 { Step::Behind } else { Step::Done(Some(lost)) });
        }
        if let Some((&key, &(offset, is_ours))) = self.orphans.iter().next() {
            // Its own side may have removed it since, together with its tombstone.
            if self.is_orphan(logs, offset, is_ours)? {
                let (count, side) = (self.orphans.len(), if is_ours { "copy" } else { "source" });
                return Ok(Step::Done(Some(format!(
                    "{count} keys have another value or none at the source; only the {side} has the one at offset {offset}"
                ))));
            }
            self.orphans.remove(&key);
            return Ok(Step::Read(0));
        }
        if self.tombstones.values().any(|it| *it > self.searched) {
            return self.search_deleted(logs);
        }
        self.tombstones.clear();
        (self.pass, self.next, self.searched) = (self.pass + 1, 0, 0);
        Ok(if self.pass >> self.bits == 0 { Step::Read(0) } else { Step::Done(None) })
    }

    /// Without its marker, an aborted tombstone counts here as part of its producer's next transaction.
    fn search_deleted(&mut self, logs: &mut Logs<'_>) -> Result<Step, Fault> {
        let Some(theirs) = logs.theirs(&mut self.searched)? else { return Ok(Step::Read(0)) };
        self.searched = end_of(&theirs, self.searched)?;
        let alive = self.records(&theirs)?.into_iter().find(|(offset, it)| {
            !it.is_tombstone && it.key.and_then(|it| self.tombstones.get(&it)) > Some(offset)
        });
        Ok(match alive {
            Some((offset, _)) => {
                Step::Done(Some(format!("only the copy has deleted the key at offset {offset}")))
            }
            None => Step::Read(bytes_of(&theirs)),
        })
    }

    fn is_orphan(&self, logs: &mut Logs<'_>, offset: i64, is_ours: bool) -> Result<bool, Fault> {
        let Some(theirs) = logs.theirs(&mut { offset })? else { return Ok(false) };
        let entries = if is_ours { logs.ours(offset)?.0 } else { theirs };
        Ok(self.records(&entries)?.contains_key(&offset))
    }

    fn compare(&mut self, logs: &mut Logs<'_>) -> Result<Step, Fault> {
        let Some(theirs) = logs.theirs(&mut self.next)? else {
            self.orphans.clear();
            return Ok(Step::Read(0));
        };
        let mut end = end_of(&theirs, self.next)?;
        let (ours, our_end) = logs.ours(self.next)?;
        let is_copied = our_end > self.next;
        if is_copied {
            end = end.min(our_end);
        }
        let bytes = bytes_of(&theirs);
        let (ours, theirs) = (self.records(&ours)?, self.records(&theirs)?);
        let offsets = ours.range(self.next..end).chain(theirs.range(self.next..end));
        for offset in set_of(offsets.map(|(offset, _)| *offset)) {
            let difference = match (ours.get(&offset), theirs.get(&offset)) {
                (Some(ours), Some(theirs)) if ours.checksum != theirs.checksum => {
                    "the records differ"
                }
                (None, Some(it))
                    if is_copied && !it.is_transactional && !logs.side.is_compacted =>
                {
                    "the copy has compacted a record that the source keeps"
                }
                (ours, theirs) => {
                    self.see(offset, ours, theirs, is_copied);
                    continue;
                }
            };
            return Ok(Step::Done(Some(format!("at offset {offset}, {difference}"))));
        }
        self.next = end;
        if self.orphans.len() + self.tombstones.len() > ORPHANS_MAX {
            *self = KeyComparison { bits: self.bits + 1, ..KeyComparison::default() };
        }
        Ok(Step::Read(bytes))
    }

    fn see(
        &mut self,
        offset: i64,
        ours: Option<&Record>,
        theirs: Option<&Record>,
        is_copied: bool,
    ) {
        let Some(record) = ours.or(theirs) else { return };
        let Some(key) = record.key.filter(|it| it % (1 << self.bits) == self.pass) else { return };
        match (ours, theirs) {
            (Some(it), None) if it.is_tombstone => self.tombstones.insert(key, offset),
            (Some(_), _) => self.tombstones.remove(&key),
            (None, _) => None,
        };
        let may_be_aborted = is_copied && ours.is_none() && record.is_transactional;
        let is_orphan = is_copied && ours.is_some() != theirs.is_some() && !record.is_tombstone;
        // A later record that only the source has does not make up for a value that the copy still has.
        if is_copied
            && ours.is_none()
            && self.orphans.get(&key).is_some_and(|(_, is_ours)| *is_ours)
        {
            return;
        }
        if is_orphan && !may_be_aborted {
            self.orphans.insert(key, (offset, ours.is_some()));
            self.is_until_current = false;
        } else {
            self.orphans.remove(&key);
        }
    }

    fn records(&self, entries: &[StoredEntry]) -> Result<Records, Fault> {
        let mut all = Records::new();
        for entry in entries {
            let (mut checksums, mut is_transactional) = (BTreeMap::new(), false);
            if entry.format == EntryFormat::KafkaBatch {
                let its =
                    fingerprint::of_entry(entry.base_offset, &fingerprint::entry_in(entry), true)?;
                checksums.extend(its.into_iter().map(|it| (it.offset, it.checksum)));
                is_transactional = BatchHeader::read(&entry.payload)?.attributes.is_transactional();
            }
            all.extend(thetis_compaction::items(entry).into_iter().map(|it| {
                let (offset, key) =
                    (it.offset.0.cast_signed(), it.key.map(|it| self.hashes.hash_one(it)));
                let checksum = checksums.get(&offset).copied();
                (offset, Record { key, checksum, is_tombstone: it.is_tombstone, is_transactional })
            }));
        }
        Ok(all)
    }
}

/// That of entries which the source has given for an offset.
fn end_of(theirs: &[StoredEntry], from: i64) -> Result<i64, String> {
    let end = theirs.last().map(|it| it.range().end.0.cast_signed());
    end.filter(|it| *it > from)
        .ok_or_else(|| format!("the source gives no record at offset {from}"))
}

fn bytes_of(entries: &[StoredEntry]) -> u64 {
    entries.iter().map(|it| it.payload.len() as u64).sum()
}

impl Logs<'_> {
    fn source_end(&mut self, is_stable: bool) -> Result<i64, Fault> {
        let name = std::slice::from_ref(&self.name);
        let ends = self.source.offsets_on(self.side.leader, name, LATEST_TIMESTAMP, is_stable)?;
        Ok(*ends.get(&self.name).ok_or("the source reports no end")?)
    }

    fn stable_end(&self) -> Result<i64, Fault> {
        Ok(self.here.broker.committed().stable_end(self.stream)?.0.cast_signed())
    }

    /// Some committed entries from an offset on, and the offset up to which there are no others.
    fn ours(&self, from: i64) -> Result<(Vec<StoredEntry>, i64), Fault> {
        let stable = self.stable_end()?;
        let Read::Entries(mut entries) =
            self.stream.scan(Offset(from.cast_unsigned()), READ_BYTES as usize)?
        else {
            return Ok((Vec::new(), from));
        };
        entries.retain(|it| it.base_offset.0.cast_signed() < stable);
        let end = entries.last().map_or(from, |it| it.range().end.0.cast_signed());
        let mut aborted =
            self.here.broker.committed().aborted_among(self.stream, &entries)?.into_iter();
        entries.retain(|_| aborted.next() != Some(true));
        Ok((entries, end))
    }

    /// As [`Side::fetch`].
    fn theirs(&mut self, next: &mut i64) -> Result<Option<Vec<StoredEntry>>, Fault> {
        let entries = self.side.fetch(self.source, &self.name, next)?;
        Ok(entries
            .map(|all| all.into_iter().map(|(base, it)| fingerprint::stored(base, it)).collect()))
    }
}

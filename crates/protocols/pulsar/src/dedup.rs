//! Messages that a producer sends twice, where a namespace or a topic is told to drop them: the highest sequence number of
//! each producer. They are found in a snapshot (docs/formats/pulsar.md), and in the messages behind it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thetis_catalog::producers::{Admission, IDLE_AFTER_MS, PRODUCERS_MAX};
use thetis_meta::{MetaStore, Table, keyspace, parts, write_all};
use thetis_records::pulsar::{Metadata, parse};
use thetis_stream::{Stream, replay_entries};
use thetis_types::account::{Account, Charge, Purpose};
use thetis_types::{EntryFormat, Offset, planted, within_reach};
use tokio::task::block_in_place;

use crate::blocking_table::BlockingTable;
use crate::error::Refused;
use crate::policies::Policies;

const SEQUENCES: Table<Snapshot, Refused> = Table::json(&keyspace::PULSAR_SEQUENCES);

/// Producers that a partition keeps for ever. More are kept only until they are idle.
const IDLE_PRODUCERS_MAX: usize = 10_000;

/// How long a silent producer is kept whose name the server has made up. No later program continues its numbers.
const UNNAMED_KEPT_MS: i64 = 7 * 86_400_000;

/// Bytes of memory for a producer, besides its name.
const PRODUCER_BYTES: usize = 192;

/// Bytes of the producers in one part of a snapshot, and the most that the time of a producer adds.
const PART_BYTES_MAX: usize = thetis_meta::VALUE_BYTES_MAX - 1_024;
const TIME_BYTES_MAX: usize = 21;

/// Bytes of all names of a partition's producers, as JSON. It bounds the snapshot.
const NAMES_BYTES_MAX: usize = 12 << 20;

/// Bytes of new entries after which another snapshot is saved.
const SNAPSHOT_AFTER_BYTES: u64 = 64 << 20;
const SNAPSHOT_AFTER_BYTES_SIMULATED: u64 = 4 << 10;

/// Bytes at the end of a partition that are read if there is no snapshot yet.
const FIRST_READ_BYTES_MAX: u64 = 1 << 30;

/// Bytes read at a time.
const READ_BYTES: usize = 4 << 20;

/// What a producer beyond [`IDLE_PRODUCERS_MAX`] adds towards the next snapshot. A replay takes every producer for recent, so it must not
/// find too many.
const EXCESS_PRODUCER_BYTES: u64 = SNAPSHOT_AFTER_BYTES / IDLE_PRODUCERS_MAX as u64;

/// Held while a snapshot with further parts is written, because only the write of its first part is conditional.
static WRITING_PARTS: std::sync::Mutex<()> = std::sync::Mutex::new(());

/// Whether these policies drop repeated messages.
pub(crate) fn is_enabled(policies: &Policies) -> bool {
    policies.get("deduplicationEnabled") == Some(&true.into())
}

/// What the messages below an offset say, or a part of it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Snapshot {
    covered: u64,
    /// Name, highest number and the offset of its message; the latest first.
    producers: Vec<(String, u64, u64)>,
    /// When each was last seen. Only in a snapshot that has several parts or generated names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    seen_ms: Vec<i64>,
}

/// The last message of a producer.
#[derive(Clone, Copy, Debug)]
struct Last {
    number: u64,
    at: Offset,
    /// When this node stored or read it. The client's own time could be wrong.
    seen_ms: i64,
}

/// The last message of each producer.
#[derive(Debug, Default)]
struct Producers {
    highest: HashMap<Arc<str>, Last>,
    /// The producers by the offset of their last message.
    by_age: BTreeSet<(Offset, Arc<str>)>,
    names_bytes: usize,
}

/// What producers have sent.
#[derive(Debug, Default)]
pub(crate) struct Sequences {
    producers: Producers,
    charge: Charge,
    admission: Admission,
}

/// Whether a snapshot is due when `bytes` of new entries follow so many.
pub(crate) fn is_snapshot_due(before: u64, bytes: u64) -> bool {
    let every = within_reach(SNAPSHOT_AFTER_BYTES, SNAPSHOT_AFTER_BYTES_SIMULATED);
    before / every != (before + bytes) / every
}

impl Sequences {
    /// Counts them in `account` from now on.
    pub(crate) fn count_in(&mut self, account: &Account) {
        self.charge = account.count(Purpose::Producers, self.charge.bytes());
    }

    /// Reads them from the snapshot and the committed messages behind it, and saves them as the next snapshot. Blocks.
    pub(crate) fn catch_up(meta: &dyn MetaStore, stream: &Stream) -> Result<Sequences, Refused> {
        Sequences::catch_up_to(meta, stream, Offset(u64::MAX))
    }

    /// [`Sequences::catch_up`] that reads no message from `until` on.
    pub(crate) fn catch_up_to(
        meta: &dyn MetaStore,
        stream: &Stream,
        until: Offset,
    ) -> Result<Sequences, Refused> {
        let (stored, key) = (BlockingTable(meta, SEQUENCES), SEQUENCES.key().number(stream.id().0));
        block_in_place(|| stream.await_revoked());
        let found: Option<Snapshot> = stored.get(&key)?;
        let end = stream.committed_end();
        // After a loss of power, a topic of a weak durability may lack messages that the snapshot has. And while
        // deduplication was off, a producer may have begun anew in messages that are gone: its next ones would count as repeats.
        let usable =
            found.as_ref().filter(|it| (stream.trim_offset().0..=end.0).contains(&it.covered));
        let further = match found.as_ref().is_some_and(|it| !it.seen_ms.is_empty()) {
            true => block_in_place(|| parts::read_further(meta, &key))?,
            false => Vec::new(),
        };
        let now_ms = stream.stamp_ms();
        let mut sequences = Sequences::default();
        let from = match usable {
            Some(first @ Snapshot { covered, .. }) => {
                for part in &further {
                    let part: Snapshot = SEQUENCES.decode(part)?;
                    if (*covered..=end.0).contains(&part.covered) {
                        sequences.absorb(&part, now_ms);
                    }
                }
                sequences.absorb(first, now_ms);
                if planted("deduplication: only the snapshot is read") {
                    end
                } else {
                    Offset(*covered)
                }
            }
            None => thetis_catalog::start_of_last(stream, FIRST_READ_BYTES_MAX)?,
        };
        let end = end.min(until.max(from));
        sequences.replay(stream, from, end)?;
        let idle_ms = stream.believed_ms().saturating_sub(IDLE_AFTER_MS);
        sequences.producers.forget_silent(idle_ms, IDLE_PRODUCERS_MAX);
        sequences.producers.forget_unnamed(stream.believed_ms());
        sequences.charge.set(sequences.producers.bytes());
        let snapshot = sequences.snapshot(end);
        let sealed: Vec<_> = snapshot[1..].iter().map(|part| SEQUENCES.encode(part)).collect();
        let turn = (sealed != further).then(|| block_in_place(|| WRITING_PARTS.lock()));
        let is_due = |now: &Option<Snapshot>| {
            // Otherwise another thread has saved a later one.
            *now == found || now.as_ref().is_none_or(|it| it.covered < end.0)
        };
        if turn.is_some() && is_due(&stored.get(&key)?) {
            block_in_place(|| {
                write_all(meta, parts::replace_further(&key, sealed, further.len()))
            })?;
        }
        stored.change(&key, |now: &mut Option<Snapshot>| {
            if is_due(now) {
                *now = Some(snapshot[0].clone());
            }
            Ok(())
        })?;
        Ok(sequences)
    }

    fn absorb(&mut self, part: &Snapshot, now_ms: i64) {
        for (index, (name, number, at)) in part.producers.iter().enumerate() {
            let seen_ms = part.seen_ms.get(index).copied().unwrap_or(now_ms);
            self.insert(name, Last { number: *number, at: Offset(*at), seen_ms });
        }
    }

    fn replay(&mut self, stream: &Stream, at: Offset, end: Offset) -> Result<(), Refused> {
        let now_ms = stream.stamp_ms();
        for entry in replay_entries(stream, at, Some(end), READ_BYTES, &|_| ()) {
            let entry = entry?;
            if entry.format == EntryFormat::PulsarMessage
                && let Ok(parsed) = parse(&entry.payload)
            {
                self.note(&parsed.metadata, entry.base_offset, now_ms);
            }
        }
        Ok(())
    }

    /// The parts of the snapshot; at least one.
    fn snapshot(&self, covered: Offset) -> Vec<Snapshot> {
        let empty = Snapshot { covered: covered.0, ..Snapshot::default() };
        let mut parts = Vec::new();
        let mut part = empty.clone();
        let mut room = PART_BYTES_MAX;
        for (_, name) in self.producers.by_age.iter().rev() {
            let last = self.producers.highest[name];
            let producer = (name.to_string(), last.number, last.at.0);
            let json = serde_json::to_vec(&producer).expect("text and numbers are always JSON");
            let bytes = json.len() + 1 + TIME_BYTES_MAX;
            if bytes > PART_BYTES_MAX {
                continue;
            }
            if bytes > room || part.producers.len() == IDLE_PRODUCERS_MAX {
                parts.push(std::mem::replace(&mut part, empty.clone()));
                room = PART_BYTES_MAX;
            }
            room -= bytes;
            part.producers.push(producer);
            part.seen_ms.push(last.seen_ms);
        }
        if parts.is_empty() && !part.producers.iter().any(|it| is_generated(&it.0)) {
            part.seen_ms.clear();
        }
        parts.push(part);
        parts
    }

    /// Where the message is that a producer sends again; none if it is new.
    pub(crate) fn repeats(&self, metadata: &Metadata) -> Option<Offset> {
        let last = self.producers.highest.get(&*metadata.producer_name)?;
        (last_of(metadata) <= last.number && is_complete(metadata)).then_some(last.at)
    }

    /// What a message of `bytes` counts as towards the next snapshot. Call it before [`Sequences::note`].
    pub(crate) fn weight(&self, metadata: &Metadata, bytes: u64) -> u64 {
        let is_excess = self.producers.highest.len() + 1 >= IDLE_PRODUCERS_MAX
            && !self.producers.highest.contains_key(&*metadata.producer_name);
        bytes + if is_excess { EXCESS_PRODUCER_BYTES } else { 0 }
    }

    /// A message has its place.
    pub(crate) fn note(&mut self, metadata: &Metadata, at: Offset, seen_ms: i64) {
        if is_complete(metadata) {
            self.insert(&metadata.producer_name, Last { number: last_of(metadata), at, seen_ms });
        }
    }

    fn insert(&mut self, name: &str, last: Last) {
        self.producers.insert(name, last);
        self.charge.set(self.producers.bytes());
    }

    /// Makes room for the producer of a message if it is new, or refuses it.
    pub(crate) fn admit(&mut self, stream: &Stream, metadata: &Metadata) -> Result<(), Refused> {
        if self.producers.highest.contains_key(&*metadata.producer_name) {
            return Ok(());
        }
        let count = self.producers.highest.len();
        let has_long_names = self.producers.names_bytes >= NAMES_BYTES_MAX;
        if count >= IDLE_PRODUCERS_MAX || has_long_names {
            let count_max = if has_long_names { count } else { PRODUCERS_MAX };
            let kept = count.min(IDLE_PRODUCERS_MAX) - 1;
            let forget = |since_ms| {
                let producers = &mut self.producers;
                let mut has_forgotten = producers.forget_silent(since_ms, kept);
                while has_forgotten && producers.names_bytes >= NAMES_BYTES_MAX {
                    has_forgotten = producers.forget_silent(since_ms, producers.highest.len() - 1);
                }
                has_forgotten
            };
            let admitted = self.admission.admit(stream, count, count_max, &self.charge, forget);
            self.charge.set(self.producers.bytes());
            admitted.map_err(|it| Refused::not_ready(it.to_string()))?;
        } else if is_generated(&metadata.producer_name) {
            self.producers.forget_unnamed(stream.believed_ms());
        }
        Ok(self.charge.check_more(PRODUCER_BYTES + json_bytes(&metadata.producer_name))?)
    }

    /// The highest number of a producer.
    pub(crate) fn last(&self, producer: &str) -> Option<u64> {
        self.producers.highest.get(producer).map(|last| last.number)
    }
}

impl Producers {
    fn insert(&mut self, name: &str, last: Last) {
        let known =
            self.highest.remove_entry(name).and_then(|(name, it)| self.by_age.take(&(it.at, name)));
        let name = known.map(|(_, name)| name).unwrap_or_else(|| {
            // Only a replay finds more producers than are admitted.
            while self.highest.len() > 2 * PRODUCERS_MAX || self.names_bytes > 2 * NAMES_BYTES_MAX {
                self.forget_silent(i64::MAX, self.highest.len() - 1);
            }
            self.names_bytes += json_bytes(name);
            name.into()
        });
        self.by_age.insert((last.at, Arc::clone(&name)));
        self.highest.insert(name, last);
    }

    /// Forgets producers that have been silent since `since_ms`, the oldest first, until `kept` are left. Returns whether
    /// there were any.
    fn forget_silent(&mut self, since_ms: i64, kept: usize) -> bool {
        let before = self.highest.len();
        while self.highest.len() > kept
            && self.by_age.first().is_some_and(|(_, name)| self.highest[name].seen_ms <= since_ms)
            && let Some((_, name)) = self.by_age.pop_first()
        {
            self.highest.remove(&name);
            self.names_bytes -= json_bytes(&name);
        }
        self.highest.len() < before
    }

    fn forget_unnamed(&mut self, now_ms: i64) {
        let since_ms = now_ms.saturating_sub(UNNAMED_KEPT_MS);
        let unnamed = self.by_age.iter().filter(|(_, name)| is_generated(name));
        let silent = unnamed.take_while(|(_, name)| self.highest[name].seen_ms <= since_ms);
        for (at, name) in Vec::from_iter(silent.cloned()) {
            self.highest.remove(&name);
            self.names_bytes -= json_bytes(&name);
            self.by_age.remove(&(at, name));
        }
    }

    /// Their memory.
    fn bytes(&self) -> usize {
        self.highest.len() * PRODUCER_BYTES + self.names_bytes
    }
}

/// Whether `name` has the form that a producer gets if it chooses none.
fn is_generated(name: &str) -> bool {
    let parts = name.strip_prefix("thetis-").and_then(|it| it.split_once('-'));
    parts.is_some_and(|(random, number)| {
        random.len() >= 6
            && u32::from_str_radix(random, 16).is_ok()
            && number.parse::<u64>().is_ok()
    })
}

/// The length of `name` with JSON's escapes, without the quotes.
fn json_bytes(name: &str) -> usize {
    serde_json::Value::from(name).to_string().len() - 2
}

/// The number of the last message of a batch, or of the only one.
fn last_of(metadata: &Metadata) -> u64 {
    metadata.highest_sequence_id.unwrap_or(0).max(metadata.sequence_id)
}

/// The chunks of a message have the same number, so only the last one counts. Consumers drop repeats of the others.
fn is_complete(metadata: &Metadata) -> bool {
    metadata
        .chunk_id
        .zip(metadata.num_chunks_from_msg)
        .is_none_or(|(chunk, all)| chunk >= all.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_the_golden_one() {
        let golden = bytes::Bytes::from_static(include_bytes!("../golden/sequences-v1.bin"));
        let mut sequences = Sequences::default();
        sequences.insert("p", Last { number: 7, at: Offset(3), seen_ms: 0 });
        let snapshot = sequences.snapshot(Offset(5)).remove(0);
        assert_eq!(SEQUENCES.encode(&snapshot), golden);
        let (_, payload) = SEQUENCES.envelope.open(&golden).unwrap();
        assert_eq!(serde_json::from_slice::<Snapshot>(&payload).unwrap(), snapshot);
    }

    #[test]
    fn a_snapshot_leaves_no_producer_out() {
        let mut sequences = Sequences::default();
        for at in 0..17 {
            let name = format!("{at}{}", "x".repeat(600_000));
            sequences.insert(&name, Last { number: 0, at: Offset(at), seen_ms: 0 });
        }
        assert_eq!(sequences.snapshot(Offset(17)).len(), 17);
    }

    #[test]
    fn each_part_of_a_snapshot_fits_a_record_and_the_first_has_the_latest_producers() {
        let mut sequences = Sequences::default();
        for at in 0..3 {
            sequences.insert(
                &at.to_string().repeat(400_000),
                Last { number: 0, at: Offset(at), seen_ms: 0 },
            );
        }
        let offsets = |part: &Snapshot| Vec::from_iter(part.producers.iter().map(|it| it.2));
        assert_eq!(
            Vec::from_iter(sequences.snapshot(Offset(3)).iter().map(offsets)),
            [vec![2, 1], vec![0]]
        );
    }

    #[test]
    fn only_generated_names_expire_and_a_snapshot_keeps_their_age() {
        let mut saved = Sequences::default();
        let names = ["thetis-1-1", "thetis-0a1b2c3d-1", "thetis-0a1b2c3d-2"];
        for (at, name) in (0_u8..).zip(names) {
            saved.insert(name, Last { number: 7, at: Offset(at.into()), seen_ms: at.into() });
        }
        let mut loaded = Sequences::default();
        loaded.absorb(&saved.snapshot(Offset(3))[0], UNNAMED_KEPT_MS);
        loaded.producers.forget_unnamed(UNNAMED_KEPT_MS + 1);
        assert_eq!(names.map(|it| loaded.last(it)), [Some(7), None, Some(7)]);
    }
}

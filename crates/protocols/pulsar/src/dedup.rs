//! Messages that a producer sends twice, where a namespace or a topic is told to drop them: the highest sequence number of
//! each producer. They are found in a snapshot (docs/formats/pulsar-sequences.md), and in the messages behind it.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use thetis_meta::record::RecordKind;
use thetis_meta::{Key, MetaStore};
use thetis_records::pulsar::{Metadata, parse};
use thetis_stream::{Read, Stream};
use thetis_types::account::{Account, Charge, Purpose};
use thetis_types::{EntryFormat, Offset, planted, within_reach};

use crate::error::Refused;
use crate::policies::Policies;
use crate::stored::Stored;

/// The envelope of a snapshot.
const SEQUENCES: RecordKind = RecordKind { kind: 0x0a05, schema: 1 };

/// Producers that are remembered for one partition; those that have been silent longest are forgotten.
const PRODUCERS_MAX: usize = 10_000;

/// Bytes of memory for a producer, besides its name.
const PRODUCER_BYTES: usize = 128;

/// Bytes of the producers in a snapshot; those that have been silent longest are left out.
const SNAPSHOT_BYTES_MAX: usize = thetis_meta::VALUE_BYTES_MAX - 1_024;

/// Bytes of new entries after which another snapshot is saved.
const SNAPSHOT_AFTER_BYTES: u64 = 64 << 20;
const SNAPSHOT_AFTER_BYTES_SIMULATED: u64 = 4 << 10;

/// Bytes at the end of a partition that are read if there is no snapshot yet.
const FIRST_READ_BYTES_MAX: u64 = 1 << 30;

/// Bytes read at a time.
const READ_BYTES: usize = 4 << 20;

/// Under which the snapshots are, by stream.
pub(crate) fn snapshots_key() -> Key {
    Key::of("pulsar").word("sequences")
}

/// Whether these policies drop repeated messages.
pub(crate) fn is_enabled(policies: &Policies) -> bool {
    policies.get("deduplicationEnabled") == Some(&true.into())
}

/// What the messages below an offset say.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Snapshot {
    covered: u64,
    /// Name, highest number and the offset of its message; the latest first.
    producers: Vec<(String, u64, u64)>,
}

/// What producers have sent.
#[derive(Debug, Default)]
pub(crate) struct Sequences {
    /// The highest number, and where its message is.
    highest: HashMap<String, (u64, Offset)>,
    charge: Charge,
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
        let (stored, key) = (Stored(meta, SEQUENCES), snapshots_key().number(stream.id().0));
        let found: Option<Snapshot> = stored.get(&key)?;
        let end = stream.committed_end();
        // After a loss of power, a topic of a weak durability may lack messages that the snapshot has. And while
        // deduplication was off, a producer may have begun anew in messages that are gone: its next ones would count as repeats.
        let usable =
            found.as_ref().filter(|it| (stream.trim_offset().0..=end.0).contains(&it.covered));
        let mut sequences = Sequences::default();
        let from = match usable {
            Some(Snapshot { covered, producers }) => {
                let known =
                    producers.iter().map(|(name, last, at)| (name.clone(), (*last, Offset(*at))));
                sequences.highest.extend(known);
                sequences.charge.set(sequences.highest.keys().map(|name| bytes_of(name)).sum());
                if planted("deduplication: only the snapshot is read") {
                    end
                } else {
                    Offset(*covered)
                }
            }
            None => thetis_catalog::start_of_last(stream, FIRST_READ_BYTES_MAX)?,
        };
        sequences.replay(stream, from, end)?;
        stored.change(&key, |now: &mut Option<Snapshot>| {
            // Otherwise another thread has saved a later one.
            if *now == found || now.as_ref().is_none_or(|it| it.covered < end.0) {
                *now = Some(sequences.snapshot(end));
            }
            Ok(())
        })?;
        Ok(sequences)
    }

    fn replay(&mut self, stream: &Stream, mut at: Offset, end: Offset) -> Result<(), Refused> {
        while at < end {
            let entries = match stream.scan(at, READ_BYTES) {
                Ok(Read::Entries(entries)) => entries,
                Ok(Read::End(_)) => break,
                Ok(Read::Trimmed(start)) => {
                    at = start;
                    continue;
                }
                Err(error) => {
                    at = error.behind().ok_or_else(|| error.clone())?;
                    continue;
                }
            };
            for entry in entries.iter().take_while(|entry| entry.base_offset < end) {
                at = entry.range().end;
                if entry.format == EntryFormat::PulsarMessage
                    && let Ok(parsed) = parse(&entry.payload)
                {
                    self.note(&parsed.metadata, entry.base_offset);
                }
            }
        }
        Ok(())
    }

    fn snapshot(&self, covered: Offset) -> Snapshot {
        let all = self.highest.iter().map(|(name, (last, at))| (name.clone(), *last, at.0));
        let mut producers: Vec<_> = all.collect();
        producers.sort_unstable_by_key(|(_, _, at)| std::cmp::Reverse(*at));
        let mut room = SNAPSHOT_BYTES_MAX;
        producers.retain(|producer| {
            let json = serde_json::to_vec(producer).expect("text and numbers are always JSON");
            room.checked_sub(json.len() + 1).map(|left| room = left).is_some()
        });
        Snapshot { covered: covered.0, producers }
    }

    /// Where the message is that a producer sends again; none if it is new.
    pub(crate) fn repeats(&self, metadata: &Metadata) -> Option<Offset> {
        let (highest, at) = self.highest.get(&metadata.producer_name)?;
        (last_of(metadata) <= *highest && is_complete(metadata)).then_some(*at)
    }

    /// A message has its place.
    pub(crate) fn note(&mut self, metadata: &Metadata, at: Offset) {
        if !is_complete(metadata) {
            return;
        }
        if self.highest.len() >= PRODUCERS_MAX
            && !self.highest.contains_key(&metadata.producer_name)
        {
            let oldest = self.highest.iter().min_by_key(|(_, (_, at))| *at);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.highest.remove(&oldest);
                self.charge.set(self.charge.bytes() - bytes_of(&oldest));
            }
        }
        if self.highest.insert(metadata.producer_name.clone(), (last_of(metadata), at)).is_none() {
            self.charge.set(self.charge.bytes() + bytes_of(&metadata.producer_name));
        }
    }

    /// Refuses the first message of a producer if the node has no room to remember it.
    pub(crate) fn check_room(&self, metadata: &Metadata) -> Result<(), Refused> {
        match self.highest.contains_key(&metadata.producer_name) {
            true => Ok(()),
            false => Ok(self.charge.check_more(bytes_of(&metadata.producer_name))?),
        }
    }

    /// The highest number of a producer.
    pub(crate) fn last(&self, producer: &str) -> Option<u64> {
        self.highest.get(producer).map(|(highest, _)| *highest)
    }
}

fn bytes_of(producer: &str) -> usize {
    PRODUCER_BYTES + producer.len()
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
        let sequences = Sequences {
            highest: [("p".to_owned(), (7, Offset(3)))].into(),
            ..Sequences::default()
        };
        let snapshot = sequences.snapshot(Offset(5));
        assert_eq!(SEQUENCES.seal(&serde_json::to_vec(&snapshot).unwrap()), golden);
        let (_, payload) = SEQUENCES.open(&golden).unwrap();
        assert_eq!(serde_json::from_slice::<Snapshot>(&payload).unwrap(), snapshot);
    }

    #[test]
    fn a_snapshot_fits_a_record_and_keeps_the_latest_producers() {
        let producers = (0..3).map(|at| (at.to_string().repeat(400_000), (0, Offset(at))));
        let snapshot =
            Sequences { highest: producers.collect(), ..Sequences::default() }.snapshot(Offset(3));
        assert_eq!(snapshot.producers.iter().map(|it| it.2).collect::<Vec<_>>(), [2, 1]);
    }
}

//! Reads and writes the snapshot of a partition's producers in metadata (docs/formats/producer-snapshot.md).

use thetis_meta::keyspace::KAFKA_PRODUCERS;
use thetis_meta::{Write, parts};
use thetis_types::{Offset, StreamId};

use super::memory::IDLE_PRODUCERS_MAX;
use super::producers::{Producers, SnapshotError};
use super::{Partition, Refused, State, key};

/// The producers as they were saved.
pub(super) struct SavedProducers {
    pub(super) producers: Producers,
    /// The offset from which batches are to be replayed.
    pub(super) covered: Offset,
    /// Parts after the first.
    pub(super) further_parts: usize,
}

impl Partition {
    /// The state of a partition without a snapshot.
    pub(super) fn no_producers(&self) -> SavedProducers {
        let producers = Producers::new(self.settings.clone());
        SavedProducers { producers, covered: Offset(0), further_parts: 0 }
    }

    /// Reads the snapshot. What must not be found again goes to `stale`.
    pub(super) fn load_producers(&self, stale: &mut Vec<Write>) -> Result<SavedProducers, Refused> {
        let key = key(self.stream.id());
        let Some(first) = self.meta.get(&key).map_err(failed)? else {
            return Ok(self.no_producers());
        };
        let Some((mut producers, covered)) = self.decode(&first.value)? else {
            return Ok(self.no_producers());
        };
        let further = match producers.count() >= IDLE_PRODUCERS_MAX {
            true => parts::read_further(&*self.meta, &key).map_err(failed)?,
            false => Vec::new(),
        };
        let end = self.stream.committed_end();
        // The log lost what the snapshot knew: records of a level that did not survive. Others take their offsets.
        if covered > end {
            stale.extend(parts::replace_further(&key, Vec::new(), further.len()));
            stale.push(Write::delete(key));
            return Ok(self.no_producers());
        }
        for part in &further {
            // CRASH(@E): the producers of an older part may have written since, in batches that are not replayed.
            if let Some((more, _)) = self.decode(part)?.filter(|it| (covered..=end).contains(&it.1))
            {
                producers.absorb(more);
            }
        }
        Ok(SavedProducers { producers, covered, further_parts: further.len() })
    }

    /// One part, unless it is damaged.
    fn decode(&self, value: &bytes::Bytes) -> Result<Option<(Producers, Offset)>, Refused> {
        let (_, payload) = KAFKA_PRODUCERS.envelope.open(value).map_err(failed)?;
        match Producers::decode(&payload, self.settings.clone()) {
            Ok(found) => Ok(Some(found)),
            Err(error @ SnapshotError::Unsupported { .. }) => Err(failed(error)),
            Err(error) => {
                tracing::warn!(stream = %self.stream.id(), %error, "a damaged snapshot of producers is skipped");
                Ok(None)
            }
        }
    }
}

impl State {
    /// The writes that save the producers, whose batches below `covered` are confirmed.
    pub(super) fn save_producers(&mut self, stream: StreamId, covered: Offset) -> Vec<Write> {
        let (first, further) = self.producers.encode_parts(covered, IDLE_PRODUCERS_MAX);
        // It never falls, because these writes may fail.
        self.further_parts = self.further_parts.max(further.len());
        let further = further.iter().map(|part| KAFKA_PRODUCERS.envelope.seal(part)).collect();
        let mut writes = parts::replace_further(&key(stream), further, self.further_parts);
        writes.push(Write::put(key(stream), KAFKA_PRODUCERS.envelope.seal(&first)));
        writes
    }
}

fn failed(error: impl std::fmt::Display) -> Refused {
    Refused::Load(error.to_string())
}

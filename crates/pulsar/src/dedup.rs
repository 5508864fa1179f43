//! Messages that a producer sends twice, where a namespace or a topic is told to drop them: the highest sequence number of
//! each producer, found in the messages themselves when the first producer comes.

use std::collections::HashMap;

use thetis_records::pulsar::{Metadata, parse};
use thetis_stream::{Read, Stream};
use thetis_types::{EntryFormat, Offset};

use crate::error::Refused;

/// Producers that are remembered for one partition; those that have been silent longest are forgotten.
const PRODUCERS_MAX: usize = 10_000;

/// Bytes read at a time.
const READ_BYTES: usize = 4 << 20;

/// What producers have sent.
#[derive(Debug, Default)]
pub(crate) struct Sequences {
    /// The highest number, and where its message is.
    highest: HashMap<String, (u64, Offset)>,
}

impl Sequences {
    /// Reads them from the messages of a stream. Blocks.
    pub(crate) fn load(stream: &Stream) -> Result<Sequences, Refused> {
        let mut sequences = Sequences::default();
        let mut at = stream.trim_offset();
        loop {
            let entries = match stream.read(at, READ_BYTES) {
                Ok(Read::Entries(entries)) => entries,
                Ok(Read::End(_)) => return Ok(sequences),
                Ok(Read::Trimmed(start)) => {
                    at = start;
                    continue;
                }
                Err(error) => {
                    at = error.behind().ok_or_else(|| error.clone())?;
                    continue;
                }
            };
            for entry in entries {
                at = entry.range().end;
                if entry.format == EntryFormat::PulsarMessage
                    && let Ok(parsed) = parse(&entry.payload)
                {
                    sequences.note(&parsed.metadata, entry.base_offset);
                }
            }
        }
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
            }
        }
        self.highest.insert(metadata.producer_name.clone(), (last_of(metadata), at));
    }

    /// The highest number of a producer.
    pub(crate) fn last(&self, producer: &str) -> Option<u64> {
        self.highest.get(producer).map(|(highest, _)| *highest)
    }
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

//! Reads a partition of the source for a comparison with its copy.

use thetis_kafka::AS_STORED;
use thetis_kafka::wire::{ErrorCode, FetchRequest};
use thetis_records::kafka::{BatchError, Batches, copied};
use thetis_types::Entry;

use crate::client::{ClientError, requests};
use crate::fault::Fault;
use crate::fingerprint::Fingerprint;
use crate::here::{Cluster as _, PartitionName};
use crate::source::Source;

/// Bytes of one read on either side.
pub(crate) const READ_BYTES: i32 = 1 << 20;
/// Empty responses after which the source counts as not having a record.
const FETCH_ATTEMPTS_MAX: usize = 12;
/// The last version of Fetch that names topics.
const FETCH_VERSION: i16 = 12;

/// Entries with their base offsets.
pub(crate) type Entries = Vec<(i64, Entry)>;

/// How the source's side of a partition is read.
pub(crate) struct Side {
    pub(crate) leader: i32,
    pub(crate) is_site: bool,
    pub(crate) is_compacted: bool,
}

impl Side {
    /// Whether the source still has a record of the copy, as far as anyone can tell.
    pub(crate) fn still_has(
        &self,
        source: &mut Source,
        name: &PartitionName,
        record: Fingerprint,
    ) -> Result<bool, Fault> {
        let Some(entries) = self.fetch(source, name, &mut { record.offset })? else {
            return Ok(true);
        };
        let first =
            entries.iter().find(|(base, it)| base + i64::from(it.record_count) > record.offset);
        Ok(first.map_or(self.is_compacted, |(base, it)| record.fits(*base, it, self.is_compacted)))
    }

    /// `None` if the source begins later. Then `next` is its start.
    pub(crate) fn fetch(
        &self,
        source: &mut Source,
        name: &PartitionName,
        next: &mut i64,
    ) -> Result<Option<Entries>, Fault> {
        let topics = vec![requests::fetch_topic(&name.0, &[(name.1, *next)], READ_BYTES)];
        let isolation_level = if self.is_site { AS_STORED } else { 0 };
        let request = FetchRequest { topics, isolation_level, ..FetchRequest::default() };
        let mut attempts = 0;
        let mut response = loop {
            let topics = source.ask(self.leader, FETCH_VERSION, request.clone())?.responses;
            let it = topics.into_iter().flat_map(|it| it.partitions).next().unwrap_or_default();
            attempts += 1;
            // A source responds without the records that its object store has not given it in time.
            let is_late =
                it.records.parts.iter().all(|it| it.is_empty()) && it.high_watermark > *next;
            if !is_late || attempts == FETCH_ATTEMPTS_MAX {
                break it;
            }
        };
        if response.error_code == ErrorCode::OffsetOutOfRange {
            let earliest = thetis_kafka::wire::EARLIEST_TIMESTAMP;
            let starts =
                source.offsets_on(self.leader, std::slice::from_ref(name), earliest, false)?;
            let start = starts.get(name).filter(|it| **it > *next);
            *next = start.copied().unwrap_or(*next);
            return Ok(start.is_none().then(Vec::new));
        }
        ClientError::check(response.error_code, None, || format!("read {}/{}", name.0, name.1))?;
        let converted = crate::legacy::convert(&mut response.records);
        // A faulty message further on may be beyond what is compared.
        if response.records.parts.is_empty() {
            converted?;
        }
        let mut entries = Vec::new();
        for batch in response.records.parts.into_iter().flat_map(Batches::new) {
            match batch {
                Err(BatchError::Truncated { .. }) => break,
                batch => entries.push(
                    batch.and_then(|it| Ok((it.header.base_offset, copied::entry_of(&it)?)))?,
                ),
            }
        }
        Ok(Some(entries))
    }
}

//! Reads a partition of the source for a comparison with its copy.

use thetis_kafka::AS_STORED;
use thetis_kafka::wire::{ErrorCode, FetchRequest};
use thetis_records::kafka::{BatchError, BatchHeader, Batches, copied};
use thetis_types::{Entry, EntryFormat};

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

    /// The producers of those transactions of which the source has no record below `end`. Each of `open` is a producer and its
    /// first offset.
    pub(crate) fn vanished(
        &self,
        source: &mut Source,
        name: &PartitionName,
        mut open: Vec<(i64, i64)>,
        end: i64,
    ) -> Result<Vec<i64>, Fault> {
        let mut next = 0;
        while let Some(first) = open.iter().map(|it| it.1).min()
            && next.max(first) < end
        {
            next = next.max(first);
            let Some(entries) = self.fetch(source, name, &mut next)? else { continue };
            let (base, last) = entries.last().ok_or("the source sends no records")?;
            next = base.saturating_add(last.record_count.into()).max(next + 1);
            for (base, entry) in
                entries.iter().filter(|it| it.0 < end && it.1.format == EntryFormat::KafkaBatch)
            {
                let header = BatchHeader::read(&entry.payload)?;
                open.retain(|(id, first)| {
                    header.record_count == 0 || *id != header.producer_id || base < first
                });
            }
        }
        Ok(open.into_iter().map(|(producer_id, _)| producer_id).collect())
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

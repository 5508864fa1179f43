//! Reads a topic for its table: the committed records of all protocols.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use thetis_catalog::config::TableMode;
use thetis_catalog::{Catalog, Topic};
use thetis_compaction::Compactor;
use thetis_isolation::Committed;
use thetis_records::kafka::{BatchHeader, empty};
use thetis_records::pulsar::metadata_of;
use thetis_schema_formats::Budget;
use thetis_schema_records::{Resolver, Unavailable, visit};
use thetis_stream::{Read, Stream};
use thetis_types::{EntryFormat, Epoch, Offset, StoredEntry};

use crate::record::RecordReader;
use crate::{Batch, Chunked, Error, Origin, Position, Source};

/// Bytes of one read from a partition.
const READ_BYTES: usize = 512 << 10;
/// Unfinished chunked messages of a partition for which retention waits.
const CHUNKED_MAX: usize = 16;
/// How long it waits for the last chunk of one.
const CHUNK_WAIT_MS: i64 = 3_600_000;

/// The parts of a node through which topics are read.
pub struct Topics {
    /// The topics.
    pub catalog: Arc<Catalog>,
    /// Their transactions.
    pub committed: Arc<Committed>,
    /// Their compaction.
    pub compactor: Arc<Compactor>,
    /// The schemas of their records.
    pub resolver: Arc<Resolver>,
}

pub(crate) fn origin_of(topic: &Topic) -> Origin {
    let is_copy = topic.config().table == TableMode::Cdc;
    Origin {
        topic_id: topic.id.to_string(),
        is_raw: topic.config().table == TableMode::Raw,
        is_keyed: is_copy || (topic.config().cleanup.compacts && topic.segments().is_none()),
        is_copy,
    }
}

/// The streams that this node leads, by the number under which their progress is stored. The index of a segment changes
/// when an earlier one goes, so it is not used.
pub(crate) fn led(topic: &Topic) -> impl Iterator<Item = (u32, &Stream)> {
    (0..).zip(topic.partitions.iter()).filter_map(|(index, partition)| {
        let segment = topic.segments().map(|it| it.all()[index as usize].number - 1);
        Some((segment.unwrap_or(index), partition.here()?))
    })
}

/// What one step reads of a partition.
pub(crate) struct Span {
    pub(crate) stream: Stream,
    /// Where a new table begins.
    pub(crate) start: u64,
    /// Its end when the step began. Following a producer beyond that would delay the commit.
    pub(crate) end: u64,
}

pub(crate) struct TopicSource<'a> {
    pub(crate) topics: &'a Topics,
    pub(crate) topic: &'a Arc<Topic>,
    pub(crate) spans: &'a BTreeMap<u32, Span>,
}

impl Source for TopicSource<'_> {
    fn origin(&self) -> Origin {
        origin_of(self.topic)
    }

    fn placeholder(&self) -> Option<&[u8]> {
        self.topic.config().table_placeholder.as_deref()
    }

    fn led(&self) -> Vec<(u32, u64)> {
        self.spans.iter().map(|(partition, span)| (*partition, span.start)).collect()
    }

    fn read(
        &self,
        partition: u32,
        position: &mut Position,
        batch: &mut Batch,
    ) -> Result<bool, Error> {
        let stream = self.stream(partition);
        let failed = |why: &dyn std::fmt::Display| {
            Error::Unavailable(format!("partition {partition}: {why}"))
        };
        let mut entries = match stream.scan(Offset(position.next), READ_BYTES) {
            Ok(Read::Entries(entries)) => entries,
            Ok(Read::End(_)) => return Ok(false),
            Ok(Read::Trimmed(_)) => Vec::new(),
            // Damage is not skipped: a replica or a backup may still have the records.
            Err(error) => {
                let remedy = error
                    .behind()
                    .map(|it| format!("; repair it, or trim the partition before offset {}", it.0));
                return Err(failed(&format!("{error}{}", remedy.unwrap_or_default())));
            }
        };
        let end = self.spans[&partition].end;
        entries.retain(|it| it.base_offset.0 < end);
        let stored_bytes: Vec<_> = entries.iter().map(|it| it.payload.len()).collect();
        let undecided =
            self.topics.committed.keep(stream, &mut entries).map_err(|it| failed(&it))?;
        // After the filter, which empties an entry that was trimmed since it was read.
        if stream.trim_offset().0 > position.next {
            position.skip_to(stream.trim_offset().0);
            return Ok(true);
        }
        let mut reader = RecordReader::new(&self.topics.resolver, self.topic, batch.reads_embedded);
        for (entry, stored_bytes) in entries.iter().zip(stored_bytes) {
            if batch.is_full() {
                return Ok(true);
            }
            let from = position.next;
            let records = batch.records;
            let added = self.add(partition, entry, &mut reader, position, batch);
            let has_gap = from + ((batch.records - records) as u64) < position.next;
            let is_aborted = stored_bytes != entry.payload.len();
            if has_gap
                && batch.is_copy
                && self.topic.config().cleanup.compacts
                && !is_aborted
                && !is_marker(entry)
            {
                // The records that made compaction remove these are in the log by now.
                position.thinned = stream.committed_end().0;
            }
            added.map_err(|it| failed(&it))?;
            // A long aborted transaction gives no rows, and must not make a step endless.
            batch.charge(stored_bytes.saturating_sub(entry.payload.len()));
        }
        Ok(undecided.is_none() && !entries.is_empty() && position.next < end)
    }

    fn budget(&self) -> Budget {
        self.topics.resolver.budget()
    }

    fn partitions(&self) -> u32 {
        self.topic.partition_count()
    }

    fn is_current(&self) -> Result<bool, Error> {
        let now = self.topics.catalog.look(&self.topic.name).map_err(Error::unavailable)?;
        Ok(now.is_some_and(|now| now.has_table() && origin_of(&now) == self.origin()))
    }

    fn diverges_at(&self, partition: u32, position: &Position) -> Result<Option<u64>, Error> {
        let stream = self.stream(partition);
        if agrees(stream, position)? {
            return Ok(None);
        }
        // SUBTLE: after the table was read. A deposed leader also lacks records that the table has.
        self.topics.catalog.partition(stream).confirm().map_err(Error::unavailable)?;
        let unknown =
            || Error::Unavailable(format!("the end of partition {partition} is not known now"));
        if !stream.is_end_known() {
            return Err(unknown());
        }
        // What was appended after the loss has a later epoch than the table has seen, or, after a restore, the current one.
        let shared = position.epoch.unwrap_or(u32::MAX).min(stream.epoch().0.saturating_sub(1));
        let start = stream.trim_offset();
        let end = match stream.epoch_end(Epoch(shared)) {
            Some((_, end)) => end,
            None if entry_at(stream, start)?.is_none_or(|first| first.epoch.0 > shared) => start,
            None => return Err(unknown()),
        };
        Ok(Some(end.0.min(position.next)))
    }

    fn tombstones_kept_from(&self, partition: u32) -> Result<u64, Error> {
        let stream = self.stream(partition);
        let until = self.topics.compactor.tombstones_dropped_until(self.topic, stream);
        Ok(until.map_err(Error::unavailable)?.max(stream.trim_offset()).0)
    }

    fn segments(&self) -> Result<Option<Vec<u32>>, Error> {
        if self.topic.segments().is_none() {
            return Ok(None);
        }
        let now = self.topics.catalog.look(&self.topic.name).map_err(Error::unavailable)?;
        let segments =
            now.iter().filter(|it| it.id == self.topic.id).filter_map(|it| it.segments());
        Ok(Some(segments.flat_map(|it| it.all()).map(|it| it.number - 1).collect()))
    }
}

impl TopicSource<'_> {
    fn stream(&self, partition: u32) -> &Stream {
        &self.spans[&partition].stream
    }

    /// Adds the records of an entry, as far as there is room.
    fn add(
        &self,
        partition: u32,
        entry: &StoredEntry,
        reader: &mut RecordReader<'_>,
        position: &mut Position,
        batch: &mut Batch,
    ) -> Result<(), Unavailable> {
        let from = position.next;
        let stopped = visit(self.stream(partition), entry, |found| {
            if found.offset.0 < from {
                return ControlFlow::Continue(());
            }
            if batch.is_full() {
                return ControlFlow::Break(Ok(()));
            }
            match reader.record(partition, entry.format, found) {
                Ok(record) => {
                    position.next = position.next.max(record.offset + 1);
                    position.epoch = Some(entry.epoch.0);
                    batch.push(record);
                    ControlFlow::Continue(())
                }
                Err(error) => ControlFlow::Break(Err(error)),
            }
        })?;
        stopped.unwrap_or_else(|| {
            (position.next, position.epoch) = (entry.range().end.0, Some(entry.epoch.0));
            self.note_chunk(entry, &mut position.chunked);
            Ok(())
        })
    }

    /// A chunked message is read when its last chunk comes, so the earlier ones have to stay until then.
    fn note_chunk(&self, entry: &StoredEntry, chunked: &mut Vec<Chunked>) {
        if entry.format != EntryFormat::PulsarMessage {
            return;
        }
        let Some(chunk) =
            metadata_of(&entry.payload).ok().filter(|it| it.num_chunks_from_msg() > 1)
        else {
            return;
        };
        let id =
            crc32c::crc32c(format!("{}-{}", chunk.producer_name, chunk.sequence_id).as_bytes());
        let now_ms = self.topics.catalog.environment().clock.wall_ms();
        let is_last = chunk.chunk_id() == chunk.num_chunks_from_msg() - 1;
        chunked.retain(|it| it.until_ms > now_ms && !(is_last && it.id == id));
        if chunk.chunk_id() == 0 {
            // Without room, this message takes over the hold of the oldest one.
            let offset = if chunked.len() < CHUNKED_MAX {
                entry.base_offset.0
            } else {
                chunked.remove(0).offset
            };
            chunked.push(Chunked { id, offset, until_ms: now_ms.saturating_add(CHUNK_WAIT_MS) });
        }
    }
}

fn is_marker(entry: &StoredEntry) -> bool {
    entry.format == EntryFormat::KafkaBatch
        && BatchHeader::read(&entry.payload).is_ok_and(|it| it.attributes.is_control())
}

/// Whether the log still has the last entry that the table has read, as far as that can be told.
fn agrees(stream: &Stream, position: &Position) -> Result<bool, Error> {
    if position.next > stream.committed_end().0 {
        return Ok(false);
    }
    let Some(epoch) = position.epoch else { return Ok(true) };
    let covers = |(found, end): (Epoch, Offset)| found.0 == epoch && end.0 >= position.next;
    if stream.epoch_end(Epoch(epoch)).is_some_and(covers) {
        return Ok(true);
    }
    let Some(last) = entry_before(stream, position.next)? else { return Ok(true) };
    // Compaction makes one empty batch of a run of removed entries, with the epoch of the last of them.
    let is_gap = empty(last.record_count).is_ok_and(|it| it == last.payload);
    if is_gap && last.epoch.0 > epoch {
        return Ok(entry_before(stream, last.base_offset.0)?.is_none_or(|it| it.epoch.0 <= epoch));
    }
    Ok(last.epoch.0 == epoch)
}

fn entry_before(stream: &Stream, offset: u64) -> Result<Option<StoredEntry>, Error> {
    offset.checked_sub(1).map_or(Ok(None), |it| entry_at(stream, Offset(it)))
}

fn entry_at(stream: &Stream, offset: Offset) -> Result<Option<StoredEntry>, Error> {
    match stream.scan(offset, 1).map_err(Error::unavailable)? {
        Read::Entries(entries) => Ok(entries.into_iter().next()),
        Read::End(_) | Read::Trimmed(_) => Ok(None),
    }
}

//! Compares the copies that this node leads with their source, record by record: offset, time, key, value and headers. One call
//! works for a few seconds, and says where the next goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thetis_kafka::AS_STORED;
use thetis_kafka::wire::{ErrorCode, FetchPartition, FetchRequest, FetchTopic, LATEST_TIMESTAMP};
use thetis_records::kafka::{BatchError, Batches, PATCHED_PREFIX_BYTES, copied};
use thetis_report::links::LinkComparison;
use thetis_stream::{Read, Stream};
use thetis_types::{Entry, EntryFormat, Offset};

use crate::fault::Fault;
use crate::fingerprint::{self, Fingerprint};
use crate::here::{Cluster as _, PartitionName};
use crate::link::Run;
use crate::source::{self, Source};

/// How long one call begins further reads.
const CALL_TIME: Duration = Duration::from_secs(4);
/// Bytes of one read on either side.
const READ_BYTES: i32 = 1 << 20;
/// Empty responses after which the source counts as not having a record.
const FETCH_ATTEMPTS_MAX: usize = 12;
/// The last version of Fetch that names topics.
const FETCH_VERSION: i16 = 12;

/// Entries with their base offsets.
type Entries = Vec<(i64, Entry)>;

/// How the source's side of a partition is read.
pub(crate) struct Side {
    pub(crate) leader: i32,
    pub(crate) is_site: bool,
    pub(crate) is_compacted: bool,
}

struct Pair<'a> {
    stream: &'a Stream,
    theirs: Side,
}

/// Goes on with those of `asked` that this node leads, and returns them.
pub(crate) fn compare(
    run: &Run,
    mut asked: Vec<LinkComparison>,
) -> Result<Vec<LinkComparison>, Fault> {
    let here = run.here();
    let deadline = here.now() + CALL_TIME;
    asked.retain(|it| {
        here.catalog.get(&it.topic).is_some_and(|topic| topic.partition(it.partition).is_some())
    });
    if asked.is_empty() {
        return Ok(asked);
    }
    let mut source = run.remote.source();
    let names = BTreeSet::from_iter(asked.iter().map(|it| &it.topic[..]));
    let listing = source.list(Some(names.into_iter().collect()))?;
    let ends = source.offsets(&listing, LATEST_TIMESTAMP, false)?;
    let switches = here.records.switches(&run.link.name);
    for comparison in &mut asked {
        let Some(topic) = here.catalog.get(&comparison.topic) else { continue };
        let Some(stream) = topic.partition(comparison.partition) else { continue };
        let switch = switches.of(&topic);
        let origin = topic.origin().filter(|it| it.link == run.link.name).map(|it| it.source_id);
        let source_id = origin.or(switch.map(|it| &it.source_id[..]));
        let source_id =
            source_id.ok_or_else(|| format!("{} is no topic of this link", topic.name))?;
        let place = usize::try_from(comparison.partition).unwrap_or(usize::MAX);
        let Some(led) =
            listing.same(&topic.name, source_id).and_then(|it| it.partitions.get(place))
        else {
            comparison.difference = Some(
                "the source has deleted or replaced this topic, or does not show it".to_owned(),
            );
            comparison.is_done = true;
            continue;
        };
        let cut = switch.and_then(|it| Some(it.cuts.as_ref()?.get(place).map_or(0, |cut| cut.end)));
        let until =
            *comparison.until.get_or_insert(cut.unwrap_or(stream.committed_end().0.cast_signed()));
        let theirs = Side {
            leader: led.leader_id,
            is_site: source::is_site(source_id),
            is_compacted: topic.config().cleanup.compacts,
        };
        let pair = Pair { stream, theirs };
        let end_of = |index| ends.get(&(topic.name.clone(), index)).copied();
        let count = topic.partition_count().cast_signed();
        let further = (count..).map_while(end_of).filter(|_| comparison.partition == count - 1);
        let beyond = end_of(comparison.partition).unwrap_or(0).saturating_sub(until).max(0);
        comparison.not_copied = further.fold(beyond, i64::saturating_add).unsigned_abs();
        while comparison.next < until && comparison.difference.is_none() && here.now() < deadline {
            pair.step(&mut source, comparison, until)?;
        }
        comparison.is_done = comparison.next >= until || comparison.difference.is_some();
    }
    Ok(asked)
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
    fn fetch(
        &self,
        source: &mut Source,
        name: &PartitionName,
        next: &mut i64,
    ) -> Result<Option<Entries>, Fault> {
        let asked = FetchPartition {
            partition: name.1,
            fetch_offset: *next,
            partition_max_bytes: READ_BYTES,
            ..FetchPartition::default()
        };
        let topics = vec![FetchTopic {
            topic: name.0.clone(),
            partitions: vec![asked],
            ..Default::default()
        }];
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
        crate::client::ClientError::check(response.error_code, None, || {
            format!("read {}/{}", name.0, name.1)
        })?;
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

impl Pair<'_> {
    /// Compares as far as one read of each side goes.
    fn step(&self, source: &mut Source, at: &mut LinkComparison, until: i64) -> Result<(), Fault> {
        let from = Offset(u64::try_from(at.next).unwrap_or(0));
        let ours: Entries = match self.stream.scan(from, READ_BYTES as usize)? {
            Read::Entries(all) => all
                .iter()
                .map(|it| (it.base_offset.0.cast_signed(), fingerprint::entry_in(it)))
                .collect(),
            Read::Trimmed(start) => {
                at.next = start.0.cast_signed();
                return Ok(());
            }
            Read::End(_) => Vec::new(),
        };
        let name = (at.topic.clone(), at.partition);
        let Some(theirs) = self.theirs.fetch(source, &name, &mut at.next)? else { return Ok(()) };
        let end =
            |all: &Entries| all.last().map_or(0, |(base, it)| base + i64::from(it.record_count));
        let end = end(&ours).min(end(&theirs)).min(until);
        if end <= at.next {
            let side = if ours.is_empty() { "copy" } else { "source" };
            at.difference = Some(format!("the {side} has no offset {}", at.next));
            return Ok(());
        }
        self.compare(ours, theirs, at, end)?;
        at.next = end;
        Ok(())
    }

    /// Compares the records from `at.next` to `end`.
    fn compare(
        &self,
        ours: Entries,
        theirs: Entries,
        at: &mut LinkComparison,
        end: i64,
    ) -> Result<(), Fault> {
        let (offsets, is_compacted) = (at.next..end, self.theirs.is_compacted);
        let (mut theirs, mut unlike) = (BTreeMap::from_iter(theirs), Vec::new());
        // Mostly the batches are the same, and need not be opened.
        for (base, entry) in ours {
            let is_within = offsets.contains(&base) && base + i64::from(entry.record_count) <= end;
            match theirs.get(&base).is_some_and(|it| content(it) == content(&entry)) && is_within {
                true => at.equal += theirs.remove(&base).map_or(0, |it| record_count(&it)),
                false => unlike.push((base, entry)),
            }
        }
        let records = |entries: Entries| {
            let mut all = BTreeMap::new();
            for (base, entry) in entries.into_iter().filter(|it| it.0 < end) {
                let its =
                    fingerprint::of_entry(Offset(base.cast_unsigned()), &entry, is_compacted)?;
                // Compaction also removes messages from an entry of Pulsar, which has one checksum.
                let is_whole = entry.format == EntryFormat::KafkaBatch || !is_compacted;
                let within = its.into_iter().filter(|it| offsets.contains(&it.offset));
                all.extend(
                    within.map(|Fingerprint { offset, checksum }| (offset, (checksum, is_whole))),
                );
            }
            Ok::<_, BatchError>(all)
        };
        let (ours, theirs) = (records(unlike)?, records(Vec::from_iter(theirs))?);
        for offset in BTreeSet::from_iter(ours.keys().chain(theirs.keys())) {
            match (ours.get(offset), theirs.get(offset)) {
                (ours, theirs) if ours == theirs => at.equal += 1,
                (Some((_, true)), Some((_, true))) => {
                    at.difference = Some(format!("the records at offset {offset} differ"));
                }
                _ if is_compacted => at.compacted += 1,
                (ours, _) => {
                    let side = if ours.is_some() { "copy" } else { "source" };
                    at.difference =
                        Some(format!("only the {side} has a record at offset {offset}"));
                }
            }
            if at.difference.is_some() {
                break;
            }
        }
        Ok(())
    }
}

/// Without the base offset and the leader epoch of a batch, which each side sets itself.
fn content(entry: &Entry) -> (EntryFormat, Option<&[u8]>) {
    let from = if entry.format == EntryFormat::KafkaBatch { PATCHED_PREFIX_BYTES } else { 0 };
    (entry.format, entry.payload.get(from..))
}

/// Without markers.
fn record_count(entry: &Entry) -> u64 {
    if entry.format != EntryFormat::KafkaBatch {
        return entry.record_count.into();
    }
    let header = thetis_records::kafka::BatchHeader::read(&entry.payload).ok();
    header
        .filter(|it| !it.attributes.is_control())
        .map_or(0, |it| it.record_count.unsigned_abs().into())
}

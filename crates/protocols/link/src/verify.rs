//! Compares the copies that this node leads with their source, record by record: offset, time, key, value and headers. One call
//! works for a few seconds, and says where the next goes on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_kafka::wire::LATEST_TIMESTAMP;
use thetis_records::kafka::{BatchError, PATCHED_PREFIX_BYTES};
use thetis_report::links::LinkComparison;
use thetis_stream::{Read, Stream};
use thetis_types::retry::poll_until;
use thetis_types::{Entry, EntryFormat, Offset, map_of, set_of};

use crate::fault::Fault;
use crate::fingerprint::{self, Fingerprint};
use crate::gaps;
use crate::here::{Offsets, PartitionName};
use crate::keys::Step;
use crate::link::{Run, TICK};
use crate::partition::CopiedPartition;
use crate::side::{Entries, READ_BYTES, Side};
use crate::source::{self, Source};

/// How long one call begins further reads.
const CALL_TIME: Duration = Duration::from_secs(4);
/// A copy that had all records of its source so recently counts as keeping up.
const LAG_MAX: Duration = Duration::from_secs(10);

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
    let names = set_of(asked.iter().map(|it| &it.topic[..]));
    let listing = source.list(Some(names.into_iter().collect()))?;
    let ends = source.offsets(&listing, LATEST_TIMESTAMP, false)?;
    let switches = here.records.switches(&run.link.name);
    let copied =
        map_of(run.link.partitions().into_iter().map(|it| ((it.topic.clone(), it.index), it)));
    await_records(run, &asked, &copied, &ends);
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
        if let Some(partition) = copied.get(&(topic.name.clone(), comparison.partition))
            && comparison.is_done
            && comparison.difference.is_none()
        {
            conclude(run, &mut source, partition, comparison, deadline)?;
        }
    }
    Ok(asked)
}

/// Gives the partitions whose comparison begins a moment to reach the source's `ends`.
fn await_records(
    run: &Run,
    asked: &[LinkComparison],
    copied: &BTreeMap<PartitionName, Arc<CopiedPartition>>,
    ends: &Offsets,
) {
    let is_behind = |it: &LinkComparison| {
        let name = (it.topic.clone(), it.partition);
        it.until.is_none() && copied.get(&name).is_some_and(|it| Some(&it.end()) < ends.get(&name))
    };
    let clock = &*run.here().catalog.environment().clock;
    poll_until(clock, CALL_TIME / 2, TICK, &|| !asked.iter().any(is_behind));
}

/// Compares the keys of a copy whose records are compared, and says why it lacks records that the source has.
fn conclude(
    run: &Run,
    source: &mut Source,
    partition: &CopiedPartition,
    at: &mut LinkComparison,
    deadline: Duration,
) -> Result<(), Fault> {
    let here = run.here();
    let is_open =
        here.broker.committed().stable_end(&partition.stream)? < partition.stream.committed_end();
    let is_compacted = here.catalog.get(&at.topic).is_some_and(|it| it.config().cleanup.compacts);
    if at.compacted > 0 || (is_open && is_compacted) || partition.gap(here).is_some() {
        match (here.now() < deadline)
            .then(|| gaps::compare(run, source, partition, deadline))
            .transpose()?
        {
            Some(Step::Done(difference)) => {
                at.difference = difference.map(|it| partition.gap_with_remedy(&it))
            }
            Some(Step::Behind) => {}
            Some(Step::Read(_)) | None => at.is_done = false,
        }
    }
    let state = partition.report(here);
    let keeps_up = partition.progress().complete_at.is_some_and(|it| here.now() < it + LAG_MAX)
        && !run.remote.definition.is_paused;
    let lacks = at.until.unwrap_or(0).saturating_add_unsigned(at.not_copied) - partition.end();
    if at.is_done
        && at.difference.is_none()
        && (state.stopped.is_some() || (lacks > 0 && !keeps_up))
    {
        let why = state.fault.unwrap_or("resume the link if it is paused, and wait".to_owned());
        at.difference = Some(format!("{} offsets are not copied; {why}", lacks.max(0)));
    }
    Ok(())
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
        let (mut theirs, mut unlike) = (map_of(theirs), Vec::new());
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
        for offset in set_of(ours.keys().chain(theirs.keys())) {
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

//! The records that a source has compacted before they were copied. Among them may be a tombstone or a marker that the copy
//! needs. So such a gap is recorded before the copy passes it, and stays recorded until the keys of both sides prove equal.

use std::sync::Arc;
use std::time::Duration;

use thetis_records::kafka::{Batch, copied};
use thetis_types::{EntryFormat, jobs};

use crate::fault::Fault;
use crate::fingerprint;
use crate::keys::{KeyComparison, Logs, Step};
use crate::link::{Run, TICK};
use crate::partition::CopiedPartition;
use crate::records::Gap;
use crate::side::Side;
use crate::source::{self, Source};

/// How long a comparison waits for the copy to catch up, before other partitions have their turn.
const TURN: Duration = Duration::from_secs(4);
const PART: &str = "the deletions of keys";

/// Whether records are missing between `from` and the end of `batches`.
pub(crate) fn is_among(batches: impl Iterator<Item = Batch>, mut from: i64) -> bool {
    for batch in batches {
        let (base, last) = (batch.header.base_offset, batch.header.last_offset());
        if last < from {
            continue;
        }
        let is_whole = match copied::entry_of(&batch) {
            Ok(entry) if entry.format == EntryFormat::PulsarMessage => {
                let count = entry.record_count as usize;
                count == 1
                    || thetis_compaction::items(&fingerprint::stored(base, entry)).len() == count
            }
            Ok(entry) if entry.format != EntryFormat::KafkaBatch => true,
            _ => batch.header.record_count > batch.header.last_offset_delta,
        };
        if base > from || !is_whole {
            return true;
        }
        from = last.saturating_add(1);
    }
    false
}

/// The job that compares the partitions with an unchecked gap.
pub(crate) fn step(run: Arc<Run>) -> impl FnMut() {
    let mut source = run.remote.source();
    move || {
        let outcome = check_all(&run, &mut source);
        if !run.is_stopped() {
            run.link.note(PART, outcome.as_ref().err());
        }
    }
}

fn check_all(run: &Run, source: &mut Source) -> Result<(), Fault> {
    let (here, link) = (run.here(), &run.link.name);
    let gaps = here.records.gaps(link);
    if gaps.is_empty() || run.remote.definition.is_paused {
        return Ok(());
    }
    let mut outcome = Ok(());
    for partition in run.link.partitions() {
        let is_due = || {
            let (gap, progress) = (partition.gap(here), partition.progress());
            let is_passed =
                gap.is_some_and(|(it, _)| it.difference.is_none() && it.until <= partition.end());
            is_passed && !progress.is_held && progress.obstacle.is_none() && !run.is_stopped()
        };
        // One at a time, which bounds the memory.
        while is_due() {
            jobs::work_on(format_args!("the keys of {}/{}", partition.topic, partition.index));
            match compare(run, source, &partition, here.now() + TURN) {
                Ok(Step::Read(_)) => continue,
                Ok(Step::Behind | Step::Done(_)) => {}
                Err(fault) => outcome = Err(fault),
            }
            break;
        }
    }
    let unused = || {
        let mut unused = gaps.clone();
        here.copies(link)
            .iter()
            .flat_map(|it| &it.partitions)
            .for_each(|it| _ = unused.remove(&it.id()));
        unused
    };
    if here.is_coordinator() && !unused().is_empty() {
        // Another node may have just created the topic.
        here.catalog.refresh()?;
        for stream in unused() {
            here.records.put_gap((link, stream), here.records.gap(link, stream).as_ref(), None)?;
        }
    }
    outcome
}

/// Compares the keys of a partition until a monotonic time, and records the result if it gets one. Blocks.
pub(crate) fn compare(
    run: &Run,
    source: &mut Source,
    partition: &CopiedPartition,
    deadline: Duration,
) -> Result<Step, Fault> {
    let (here, name) = (run.here(), (partition.topic.clone(), partition.index));
    let listing = source.list(Some(vec![&name.0]))?;
    let mut led =
        listing.same(&name.0, &partition.source_id).into_iter().flat_map(|it| &it.partitions);
    let side = Side {
        leader: led
            .find(|it| it.partition_index == name.1)
            .ok_or("the source lacks the partition")?
            .leader_id,
        is_site: source::is_site(&partition.source_id),
        is_compacted: here.catalog.look(&name.0)?.is_some_and(|it| it.config().cleanup.compacts),
    };
    let mut logs = Logs { here, stream: &partition.stream, source, side: &side, name };
    let mut slot = partition.keys.lock();
    let (keys, gap, end) = slot
        .get_or_insert_with(|| (KeyComparison::default(), partition.gap(here), partition.end()));
    loop {
        let step = keys.step(&mut logs)?;
        let pause = match &step {
            Step::Read(bytes) => {
                let micros = bytes
                    .saturating_mul(1_000_000)
                    .checked_div(run.remote.definition.bytes_per_second);
                Duration::from_micros(micros.unwrap_or(0)).min(TURN)
            }
            Step::Behind => TICK,
            Step::Done(difference) => {
                let until = gap.as_ref().map_or(0, |it| it.0.until);
                let is_settled = difference.is_none() && until <= *end;
                let now = (!is_settled).then(|| Gap { until, difference: difference.clone() });
                let before = slot.take().and_then(|it| it.1);
                difference
                    .iter()
                    .for_each(|it| tracing::error!("{}", partition.warning_of_gap(it)));
                here.records.put_gap(
                    (&run.link.name, partition.stream.id()),
                    before.as_ref(),
                    now,
                )?;
                return Ok(step);
            }
        };
        run.sleep_until(here.now() + pause);
        if here.now() >= deadline || run.is_stopped() {
            return Ok(step);
        }
    }
}

//! Deleting the oldest records of a topic. All leaders check the request first, so a refusal leaves every partition as it was.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::Resource;
use thetis_catalog::{Topic, TrimCause};
use thetis_stream::Stream;
use thetis_types::{ColdSort, Offset};

use super::{ChangeTopic, PartitionTrimmed, TopicRef, TopicTrimmed, current};
use crate::Backend;
use crate::api::{Call, Error, Outcome, Request, Routes};

operations! {
    /// Delete a topic's oldest records
    TRIM_TOPIC: "POST /api/v1/topics/{topic}/trim", [Delete on Topic].changes(),
        trim(ChangeTopic, Trim) -> TopicTrimmed, calls [PLAN, TRIM];
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Trim {
    /// Records before this are deleted.
    before: Before,
    /// The partition; all if not given. An offset needs it if the topic has several.
    partition: Option<u32>,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Before {
    /// The end: all records.
    End,
    /// An offset.
    Offset(u64),
    /// The first batch with a record of this time or later.
    TimeMs(i64),
}

/// The partitions of one leader.
#[derive(Serialize, Deserialize)]
struct Wanted {
    topic: TopicRef,
    partitions: Vec<u32>,
    before: Before,
}

#[derive(Serialize, Deserialize)]
struct Plan {
    topic: TopicRef,
    /// Each with the offset that was asked for. That may lie before the start, where a compacted view still has records.
    partitions: Vec<(PartitionTrimmed, u64)>,
}

const PLAN: Call<Wanted, Plan> = Call::new("plan-trim", plan_here);
const TRIM: Call<Plan, ()> = Call::new("trim", trim_here).changes();

fn trim(
    request: &Request,
    ChangeTopic { topic, dry_run }: ChangeTopic,
    trim: Trim,
) -> Result<TopicTrimmed, Error> {
    let backend = &request.backend;
    request.audit(Resource::Topic, &topic, serde_json::json!(trim));
    let topic = current(backend, &topic)?;
    backend.catalog.admission.check_trim(&topic, TrimCause::Request)?;
    check(&topic, &trim)?;
    let mut plans = Vec::new();
    for (node, partitions) in by_leader(backend, &topic, trim.partition)? {
        let wanted = Wanted { topic: TopicRef::of(&topic), partitions, before: trim.before };
        plans.push((node, PLAN.on(backend, node, &wanted)?));
    }
    if !dry_run {
        for (done, (node, plan)) in plans.iter().enumerate() {
            TRIM.on(backend, *node, plan).map_err(|error| after_steps(done, error))?;
        }
    }
    let planned = plans.into_iter().flat_map(|(_, plan)| plan.partitions);
    let mut partitions = Vec::from_iter(planned.map(|(trimmed, _)| trimmed));
    partitions.cold_sort_by_key(|it| it.partition);
    Ok(TopicTrimmed { partitions, dry_run })
}

/// The failure of a change of which `done` steps have succeeded.
pub(super) fn after_steps(done: usize, error: Error) -> Error {
    if done == 0 { error } else { error.with_outcome(Outcome::Unknown) }
}

fn check(topic: &Topic, trim: &Trim) -> Result<(), Error> {
    let (name, count) = (&topic.name, topic.partition_count());
    if topic.config().cleanup.compacts && !topic.config().cleanup.deletes {
        let why =
            format!("topic {name:?} is only compacted; add delete to its cleanup.policy first");
        return Err(Error::conflict(why));
    }
    match (trim.partition, trim.before) {
        (None, Before::Offset(offset)) if count > 1 && topic.segments().is_none() => {
            Err(Error::invalid(format!(
                "topic {name:?} has {count} partitions; name the partition of offset {offset}"
            )))
        }
        (partition, _) => super::check_partition(topic, partition),
    }
}

pub(super) fn by_leader(
    backend: &Backend,
    topic: &Topic,
    only: Option<u32>,
) -> Result<BTreeMap<u32, Vec<u32>>, Error> {
    let mut leaders = BTreeMap::<u32, Vec<u32>>::new();
    for index in only.map_or(0..topic.partition_count(), |index| index..index + 1) {
        let location = backend.catalog.locate(&topic.partitions[index as usize]);
        let leader = location.node_id(backend.node_id()).ok_or_else(|| no_leader(index))?;
        leaders.entry(leader).or_default().push(index);
    }
    Ok(leaders)
}

fn no_leader(partition: u32) -> Error {
    Error::unavailable(format!("partition {partition} is changing its leader; try again"))
}

pub(super) fn stream_of(topic: &Topic, partition: u32) -> Result<&Stream, Error> {
    topic.partition(partition.cast_signed()).ok_or_else(|| no_leader(partition))
}

fn is_closed_segment(topic: &Topic, partition: u32) -> bool {
    topic.segments().is_some() && partition + 1 < topic.partition_count()
}

fn plan_here(backend: &Backend, wanted: Wanted) -> Result<Plan, Error> {
    let topic = wanted.topic.current(backend)?;
    let mut partitions = Vec::new();
    for partition in wanted.partitions {
        let stream = stream_of(&topic, partition)?;
        // Metadata fences a trim, but not the response that there is nothing to trim (invariant CONFIRM).
        backend.catalog.partition(stream).confirm().map_err(|_| no_leader(partition))?;
        let (start, end) = (stream.trim_offset().0, stream.committed_end().0);
        let before = match wanted.before {
            Before::End => stream.visible_end().0,
            // The offset is in a later segment.
            Before::Offset(offset) if is_closed_segment(&topic, partition) => offset.min(end),
            Before::Offset(offset) if offset > end => {
                let why = format!(
                    "partition {partition} ends before offset {offset}; give at most {end}"
                );
                return Err(Error::invalid(why));
            }
            Before::Offset(offset) => offset,
            Before::TimeMs(ms) => {
                stream.times().first_at_time(ms).map_err(Error::unavailable)?.map_or(end, |it| it.0)
            }
        };
        let records = before.saturating_sub(start);
        partitions.push((PartitionTrimmed { partition, start: start + records, records }, before));
    }
    Ok(Plan { topic: wanted.topic, partitions })
}

fn trim_here(backend: &Backend, plan: Plan) -> Result<(), Error> {
    let topic = plan.topic.current(backend)?;
    let trim = |partition, before| -> Result<Offset, Error> {
        let partition = backend.catalog.partition(stream_of(&topic, partition)?);
        Ok(partition.delete_records(&topic, Offset(before))?)
    };
    for (done, (trimmed, before)) in plan.partitions.iter().enumerate() {
        trim(trimmed.partition, *before).map_err(|error| after_steps(done, error))?;
    }
    Ok(())
}

//! Finds the records that a source has beyond the switches of a link, and creates the topics into which the link copies them.
//! Where it cannot tell which records are here, it takes the whole partition.

use std::collections::BTreeMap;

use thetis_catalog::config::{PARTITIONED, RETENTION_BYTES, RETENTION_MS};
use thetis_catalog::{Format, Origin, TopicId, TopicSpec};
use thetis_kafka::wire::{EARLIEST_TIMESTAMP, ErrorCode, LATEST_TIMESTAMP, MetadataTopic};
use thetis_kafka::{SITE, Site};
use thetis_report::Failure;
use thetis_types::{map_of, set_of};

use crate::fault::Fault;
use crate::here::PartitionName;
use crate::link::Run;
use crate::records::{Cut, RESCUED, Switch};
use crate::registry::SchemaCopier;
use crate::remarks::some_of;
use crate::side::Side;
use crate::source::{self, Source, told};
use crate::state::acls;

/// A topic of the source that has records which are not here.
pub(crate) struct Stranded {
    topic: MetadataTopic,
    /// By partition, the first offset to rescue.
    cuts: Vec<i64>,
}

/// By topic.
pub(crate) type AllStranded = BTreeMap<String, Stranded>;

/// Looks at the switched topics and, once the link has finished, at all that it chooses. With `compares`, it also fetches the
/// last copied record of each partition. Without, it misses a source that has replaced records and ends where it did. Blocks.
pub(crate) fn find(run: &Run, source: &mut Source, compares: bool) -> Result<AllStranded, Fault> {
    let switches = run.here().records.switches(&run.link.name);
    let is_finished = run.remote.definition.is_finished;
    if !is_finished && switches.decided().next().is_none() {
        return Ok(AllStranded::new());
    }
    let mut listing = source.list(None)?;
    listing.topics.retain(|name, topic| {
        let is_copy = || run.here().catalog.get(name).is_some_and(|it| it.origin().is_some());
        let is_new = || is_finished && run.remote.chooses(name) && !is_copy();
        !topic.is_internal && (switches.is_decided(name) || is_new())
    });
    if let Some((name, topic)) = listing.topics.iter().find(|it| it.1.error_code != ErrorCode::None)
    {
        return Err(format!("the source does not describe {name}: {}", topic.error_code).into());
    }
    let starts = source.offsets(&listing, EARLIEST_TIMESTAMP, false)?;
    let ends = source.offsets(&listing, LATEST_TIMESTAMP, false)?;
    let (mut stranded, mut seen) = (AllStranded::new(), BTreeMap::<PartitionName, i64>::new());
    for (name, topic) in &listing.topics {
        let switch = switches.0.get(name).map(|it| &*it.0);
        let switch = switch.filter(|it| listing.same(name, &it.source_id).is_some());
        let switched = switch.and_then(|it| it.cuts.as_deref()).unwrap_or_default();
        let (mut cuts, mut is_stranded) = (Vec::new(), false);
        for (place, partition) in topic.partitions.iter().enumerate() {
            let at = (name.clone(), partition.partition_index);
            let untold = || format!("the source reports no end of {name}/{place}");
            let (start, end) = starts.get(&at).zip(ends.get(&at)).ok_or_else(untold)?;
            let mut from = *start;
            if let Some((switch, Cut { end: cut, start: copied_from, last, .. })) =
                switch.zip(switched.get(place))
            {
                let copy = run.here().catalog.get(name);
                let how = Side {
                    leader: partition.leader_id,
                    is_site: source::is_site(&switch.source_id),
                    is_compacted: copy.is_some_and(|it| it.config().cleanup.compacts),
                };
                let last = last.filter(|it| compares && it.offset >= *start);
                // A new leader of Apache Kafka may begin earlier too, but restores nothing.
                let has_restored = how.is_site && *start < copied_from.unwrap_or(0);
                if end >= cut
                    && !has_restored
                    && last.map_or(Ok(true), |it| how.still_has(source, &at, it))?
                {
                    from = *cut;
                }
                seen.insert(at, *end);
            }
            is_stranded |= *end > from;
            cuts.push(from);
        }
        if is_stranded {
            stranded.insert(name.clone(), Stranded { topic: topic.clone(), cuts });
        }
    }
    let mut findings = run.link.findings.lock();
    findings.source_ends.extend(seen);
    findings.stranded = map_of(stranded.iter().map(|(name, it)| (name.clone(), it.cuts.len())));
    Ok(stranded)
}

/// Names the topics that the last [`find`] on this node has found, and that no rescue covers. Does no I/O.
pub(crate) fn warning(run: &Run) -> Option<String> {
    let (link, here) = (&run.link.name, run.here());
    let switches = here.records.switches(link);
    let is_covered = |name: &str, partitions: usize| {
        let rescued = format!("{name}{RESCUED}");
        // If the topic of rescued records was deleted, the operator does not want them.
        switches.rescued_in(&rescued).is_some()
            && here.catalog.get(&rescued).is_none_or(|it| it.partitions.len() >= partitions)
    };
    let mut stranded = run.link.findings.lock().stranded.clone();
    stranded.retain(|name, partitions| !is_covered(name, *partitions));
    let topics = some_of(set_of(stranded.into_keys()))?;
    Some(format!(
        "the source of the link {link} has records of {topics} that may not be here; run `thetis link rescue {link}`"
    ))
}

/// Keeps the restrictions of rescued records up with the source, from which more may come. Blocks.
pub(crate) fn follow_acls(run: &Run, source: &mut Source) -> Result<(), Fault> {
    let switches = run.here().records.switches(&run.link.name);
    let is_rescued = |name: &&String| {
        let rescued = format!("{name}{RESCUED}");
        switches.rescued_in(&rescued).is_some() && run.here().catalog.get(&rescued).is_some()
    };
    acls::copy_for_rescue(
        &run.remote,
        source,
        &Vec::from_iter(switches.0.keys().filter(is_rescued)),
    )
}

/// Creates or grows a topic for each stranded one. The link fills it. Returns notes for the operator. Blocks.
pub(crate) fn begin(run: &Run) -> Result<Vec<String>, Failure> {
    let unreachable = |why| Failure::Unavailable(format!("nothing was rescued: {why}"));
    let mut source = run.remote.source();
    let stranded = find(run, &mut source, true).map_err(unreachable)?;
    let is_taken =
        |name: &String| run.here().catalog.get(name).is_some_and(|it| it.origin().is_none());
    if let Some(taken) = stranded.keys().map(|it| format!("{it}{RESCUED}")).find(is_taken) {
        return Err(Failure::Conflict(format!(
            "{taken} exists already, perhaps from an earlier rescue; copy what you need of it, delete it, and repeat the command"
        )));
    }
    acls::copy_for_rescue(&run.remote, &mut source, &Vec::from_iter(stranded.keys()))
        .map_err(unreachable)?;
    let schemas = run.remote.schemas.as_ref().filter(|_| run.remote.definition.is_finished);
    let mut notes = schemas.map_or(Ok(Vec::new()), SchemaCopier::rescue).unwrap_or_else(|why| {
        vec![format!(
            "schemas are not rescued, so repeat the command before you delete the link: {why}"
        )]
    });
    for (name, stranded) in &stranded {
        let failed = |why| Failure::unknown(format_args!("{name} was not rescued: {why}"));
        begin_topic(run, &mut source, name, stranded).map_err(failed)?;
    }
    notes.push(match some_of(set_of(stranded.into_keys())) {
        Some(topics) => format!("records of {topics} are rescued into NAME{RESCUED}"),
        None => {
            "there is nothing to rescue of the topics: the source has no other records".to_owned()
        }
    });
    Ok(notes)
}

fn begin_topic(
    run: &Run,
    source: &mut Source,
    name: &str,
    stranded: &Stranded,
) -> Result<(), Fault> {
    let (here, link) = (run.here(), &run.link.name);
    let (rescued, partitions) = (format!("{name}{RESCUED}"), u32::try_from(stranded.cuts.len())?);
    let switches = here.records.switches(link);
    let known = here.catalog.find(&rescued)?.filter(|it| it.origin().is_some());
    if let Some(topic) = known.filter(|_| switches.rescued_in(&rescued).is_some()) {
        if topic.partition_count() < partitions {
            here.catalog.grow_copy(&rescued, partitions)?;
        }
        return Ok(());
    }
    let mut site = None;
    source.describe(None, &[name], Some(&[SITE]), |result| {
        site = told::<Site>(&result, SITE)?;
        Ok(())
    })?;
    let source_id = source::source_id(stranded.topic.topic_id, site.is_some());
    let Site { format, mut configs } =
        site.unwrap_or(Site { format: Format::Kafka, configs: BTreeMap::new() });
    configs.retain(|key, _| key == PARTITIONED);
    configs.extend([RETENTION_MS, RETENTION_BYTES].map(|key| (key.to_owned(), "-1".to_owned())));
    let mut spec = TopicSpec { name: rescued, partitions, format, configs };
    here.catalog.check(&spec)?;
    spec.configs.extend([Origin { link, source_id: &source_id }.setting()]);

    let never_copied = || Switch {
        topic_id: TopicId::from_bytes([0; 16]),
        source_id: String::new(),
        is_failover: true,
        at_ms: here.now_ms(),
        cuts: Some(Vec::new()),
        aborted: Vec::new(),
        rescue: None,
    };
    let mut switch = switches.0.get(name).map_or_else(never_copied, |it| Switch::clone(&it.0));
    switch.rescue = Some(stranded.cuts.clone());
    // First: without it, the new topic would be taken for a copy of its own name.
    let written = here.records.put_switches(link, &switches, &[(name, Some(switch))])?;
    written.ok_or("another command has changed its switch; repeat this one")?;
    here.catalog.create_copies(vec![spec]).into_iter().try_for_each(|it| it.map(drop))?;
    Ok(())
}

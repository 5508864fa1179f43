//! What operators are told of a link: the reports of all nodes put together, and the warnings and metrics of one node.

use std::collections::BTreeMap;
use std::time::Duration;

use thetis_catalog::Topic;
use thetis_report::links::{
    AllNodes, LinkLag, LinkPartition, LinkState, LinkStatus, LinkTopic, LinkTopicState,
};
use thetis_types::{map_of, set_of};

use crate::calls::{self, Report, What};
use crate::here::Offsets;
use crate::link::{Run, WARNED_AFTER};
use crate::partition::CopiedPartition;
use crate::records::{Cut, Switch};
use crate::rescue;
use crate::state::{Purpose, Round, outputs};

/// Warnings about the partitions of one link.
const WARNINGS_MAX: usize = 10;

/// The reports of all nodes as one, and the highest end that any has seen in each partition of the source.
fn reports(nodes: AllNodes<'_>, name: &str) -> (Report, Offsets) {
    let replies = calls::call::<Report>(nodes, name, What::Report);
    let (mut all, mut ends) =
        (Report { faults: replies.missing, ..Report::default() }, BTreeMap::new());
    for report in replies.all {
        for (topic, partitions) in report.partitions {
            all.partitions.entry(topic).or_default().extend(partitions);
        }
        all.faults.extend(report.faults);
        all.notes.extend(report.notes);
        all.groups_lag_ms = all.groups_lag_ms.into_iter().chain(report.groups_lag_ms).min();
        all.state_lag_ms = all.state_lag_ms.into_iter().chain(report.state_lag_ms).min();
        for (partition, end) in report.source_ends {
            ends.entry(partition).and_modify(|it| *it = end.max(*it)).or_insert(end);
        }
    }
    (all, ends)
}

/// The age of the oldest of the copied positions, ACLs and settings. Blocks.
pub(crate) fn state_lag_ms(run: &Run, nodes: AllNodes<'_>) -> Option<u64> {
    reports(nodes, &run.link.name).0.state_lag_ms
}

/// The link with all its topics. Blocks.
pub(crate) fn gather(run: &Run, nodes: AllNodes<'_>) -> LinkStatus {
    let (name, link) = (&run.link.name, &*run.remote.definition);
    let (mut all, ends) = reports(nodes, name);
    let switches = run.here().records.switches(name);
    let switched = switches
        .decided()
        .filter(|(.., cuts)| !cuts.is_empty())
        .map(|(name, it, cuts)| (name.to_owned(), switched(name, it, cuts, &ends)));
    let (mut topics, mut lags) = (map_of(switched), Vec::new());
    for topic in run.here().copies(name) {
        let partitions = placed(&topic, all.partitions.remove(&topic.name).unwrap_or_default());
        let state = match () {
            () if switches.of(&topic).is_some() => LinkTopicState::Switching,
            () if partitions.iter().any(|it| it.stopped.is_some()) => LinkTopicState::Stopped,
            () if link.is_paused => LinkTopicState::Paused,
            () if switches.rescued_in(&topic.name).is_some() => LinkTopicState::Rescuing,
            () => LinkTopicState::Copying,
        };
        let (name, lag) = (topic.name.clone(), sum(partitions.iter().map(|it| it.lag)));
        lags.push(lag);
        let shown = LinkTopic {
            topic: name.clone(),
            state,
            lag,
            switched_ms: None,
            aborted: Vec::new(),
            partitions,
        };
        topics.insert(name, shown);
    }
    all.notes.extend(ahead_of_output(
        run,
        topics.values().filter(|it| it.state == LinkTopicState::FailedOver),
    ));
    let some = |text: &String| Some(text.clone()).filter(|it| !it.is_empty());
    let distinct = |all: Vec<String>| Vec::from_iter(set_of(all));
    LinkStatus {
        name: name.clone(),
        state: match (link.is_paused, link.is_finished) {
            (true, _) => LinkState::Paused,
            (_, true) => LinkState::Finished,
            _ => LinkState::Copying,
        },
        source: link.source.clone(),
        user: some(&link.user),
        has_tls: !link.tls_authorities.is_empty(),
        registry_url: some(&link.registry_url),
        chosen: link.topics.clone(),
        excluded: link.exclude.clone(),
        bytes_per_second: Some(link.bytes_per_second).filter(|it| *it > 0),
        copies_acls: link.copies_acls,
        lag: sum(lags.into_iter()),
        groups_lag_ms: all.groups_lag_ms.filter(|_| !link.is_finished),
        faults: distinct(
            all.faults.into_iter().chain(topics.values().filter_map(first_fault)).collect(),
        ),
        notes: distinct(all.notes),
        topic_count: topics.len(),
        topics: topics.into_values().collect(),
    }
}

/// Names the groups whose offsets are ahead of what these topics have. Blocks.
pub(crate) fn ahead_of_output<'a>(
    run: &Run,
    topics: impl Iterator<Item = &'a LinkTopic>,
) -> Option<String> {
    let topics = Some(Vec::from_iter(topics)).filter(|it| !it.is_empty())?;
    let warning = outputs::warning(&Round::of(run, Purpose::Comparison), &topics);
    warning.unwrap_or_else(|why| {
        Some(format!("whether offsets are ahead of their output is unknown: {why}"))
    })
}

fn first_fault(topic: &LinkTopic) -> Option<String> {
    let faulty = topic.partitions.iter().filter(|it| it.fault.is_some());
    let worst = faulty.min_by_key(|it| it.stopped.is_none())?;
    Some(format!("{}/{}: {}", topic.topic, worst.partition, worst.fault.as_ref()?))
}

fn unknown_partition(partition: i32) -> LinkPartition {
    LinkPartition {
        partition,
        end: None,
        source_end: None,
        lag: LinkLag::default(),
        stopped: None,
        fault: None,
        is_unchecked: false,
    }
}

/// One for each partition. Two nodes may report one that is moving, or none.
fn placed(topic: &Topic, reported: Vec<LinkPartition>) -> Vec<LinkPartition> {
    let mut all = Vec::from_iter((0..topic.partition_count().cast_signed()).map(unknown_partition));
    for it in reported {
        if let Some(place) = usize::try_from(it.partition).ok().and_then(|at| all.get_mut(at))
            && place.end <= it.end
        {
            *place = it;
        }
    }
    all
}

/// A topic as it was at its switch. The lag in records counts all that the source is known to have beyond that.
fn switched(name: &str, switch: &Switch, cuts: &[Cut], ends: &Offsets) -> LinkTopic {
    let partitions = Vec::from_iter((0..).zip(cuts).map(|(partition, cut)| {
        let Cut { end, source_end: seen, lag_ms, .. } = cut;
        let source_end = ends.get(&(name.to_owned(), partition)).copied().max(*seen);
        let lag_records = source_end.map(|it| u64::try_from(it - end).unwrap_or(0));
        let lag = LinkLag { lag_records, lag_ms: *lag_ms };
        LinkPartition { end: Some(*end), source_end, lag, ..unknown_partition(partition) }
    }));
    LinkTopic {
        topic: name.to_owned(),
        state: if switch.is_failover {
            LinkTopicState::FailedOver
        } else {
            LinkTopicState::Promoted
        },
        lag: sum(partitions.iter().map(|it| it.lag)),
        switched_ms: Some(switch.at_ms),
        aborted: switch.aborted.clone(),
        partitions,
    }
}

/// Unknown if any is.
fn sum(lags: impl Iterator<Item = LinkLag>) -> LinkLag {
    lags.fold(LinkLag { lag_records: Some(0), lag_ms: Some(0) }, |sum, it| LinkLag {
        lag_records: sum.lag_records.zip(it.lag_records).map(|(a, b)| a.saturating_add(b)),
        lag_ms: sum.lag_ms.zip(it.lag_ms).map(|(a, b)| a.max(b)),
    })
}

/// A sentence for each lasting fault of the link on this node. Does no I/O.
pub(crate) fn warnings(run: &Run) -> Vec<String> {
    let (name, now) = (&run.link.name, run.here().now());
    // Its source may have been turned off on purpose.
    let lasts = |until: Duration| now >= until && !run.remote.definition.is_paused;
    let mut by_topic = BTreeMap::new();
    for partition in run.link.partitions().iter().filter(|it| !it.progress().is_held) {
        let obstacle = partition.progress().obstacle.clone();
        let obstacle =
            obstacle.filter(|(it, since)| it.stop.is_some() || lasts(*since + WARNED_AFTER));
        let warning = obstacle
            .map(|(it, _)| partition.sentence(&it))
            .or_else(|| {
                Some(partition.warning_of_gap(partition.gap(run.here())?.0.difference.as_ref()?))
            })
            .or_else(|| Some(partition.warning_of_gap(&partition.lack_of_restored()?.message)))
            .or_else(|| tombstone_risk(run, partition));
        if let Some(warning) = warning {
            by_topic.entry(partition.topic.clone()).or_insert(warning);
        }
    }
    let more = by_topic.len().saturating_sub(WARNINGS_MAX);
    let mut warnings = Vec::from_iter(by_topic.into_values().take(WARNINGS_MAX));
    warnings.extend((more > 0).then(|| {
        format!("the link {name} has faults in {more} more topics; see `thetis link status {name}`")
    }));
    for (part, (why, _)) in run.link.findings.lock().faults.iter().filter(|it| lasts(it.1.1)) {
        warnings.push(format!("the link {name} cannot copy {part}: {why}"));
    }
    if run.here().is_coordinator() {
        warnings.extend(of_switches(run));
    }
    warnings
}

/// Compaction at the source removes tombstones and markers after a time, whether the link has them or not.
fn tombstone_risk(run: &Run, partition: &CopiedPartition) -> Option<String> {
    let topic =
        run.here().catalog.get(&partition.topic).filter(|it| it.config().cleanup.compacts)?;
    let kept = Duration::from_millis(topic.config().delete_retention_ms.unsigned_abs());
    let progress = partition.progress();
    let behind =
        run.here().now().saturating_sub(progress.complete_at.unwrap_or(partition.began_at));
    (progress.source_end? > partition.end() && behind > WARNED_AFTER.max(kept / 2)).then(|| {
        format!(
            "the link {} is {} s behind in {}, and may miss tombstones; raise delete.retention.ms at the source, or the link's rate",
            run.link.name,
            behind.as_secs(),
            topic.name
        )
    })
}

fn of_switches(run: &Run) -> Vec<String> {
    let (name, here) = (&run.link.name, run.here());
    let switches = here.records.switches(name);
    let is_stuck = |(topic, (switch, _)): &(&String, &(std::sync::Arc<Switch>, _))| {
        let is_copy = here
            .catalog
            .get(topic)
            .is_some_and(|it| it.id == switch.topic_id && it.origin().is_some());
        is_copy
            && here.now_ms().saturating_sub(switch.at_ms).unsigned_abs()
                > crate::partition::millis(2 * WARNED_AFTER)
    };
    let stuck = switches.0.iter().find(is_stuck).map(|(topic, _)| {
        format!("the link {name} has not finished the switch of {topic}; repeat `thetis link promote` or `failover`")
    });
    stuck.into_iter().chain(rescue::warning(run)).collect()
}

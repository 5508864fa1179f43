//! Copies the offsets of consumer groups and share groups. An offset never lies beyond what is copied, has no leader epoch,
//! and never moves back one that a group has committed here.

use std::collections::{BTreeMap, BTreeSet};

use thetis_kafka::wire::{
    AlterShareGroupOffsetsRequest, ApiKey, DescribeShareGroupOffsetsRequest, ErrorCode,
    FindCoordinatorRequest, ListGroupsRequest, OffsetCommitPartition, OffsetCommitRequest,
    OffsetCommitTopic, OffsetFetchGroup, OffsetFetchRequest, OffsetFetchTopicResponse,
    ShareOffsetsGroup, ShareStart, ShareStartTopic,
};

use crate::client::ClientError;
use crate::fault::Fault;
use crate::here::{Cluster, Here, PartitionName};
use crate::link::Link;
use crate::source::Source;

/// Groups in one request.
const GROUPS_MAX: usize = 100;
/// The first version of OffsetFetch that takes several groups. It names topics, as this version of OffsetCommit does.
const OFFSETS_VERSION: i16 = 8;
/// The first version of FindCoordinator that takes several.
const FIND_VERSION: i16 = 4;

/// With the text that the group has committed.
type Offsets = BTreeMap<PartitionName, (i64, Option<String>)>;

/// A group of the source.
pub(crate) struct Group {
    name: String,
    is_share: bool,
    has_members: bool,
    offsets: Offsets,
}

/// The source's groups that have offsets in the topics that `is_wanted`. With `is_stable`, it fails while a transaction is about to
/// commit any. The source's metadata must have been read.
pub(crate) fn read(
    source: &mut Source,
    is_wanted: &dyn Fn(&str) -> bool,
    is_stable: bool,
) -> Result<Vec<Group>, Fault> {
    let mut groups = Vec::new();
    for node in Vec::from_iter(source.client.nodes().keys().copied()) {
        let listed = source.ask(node, i16::MAX, ListGroupsRequest::default())?;
        ClientError::check(listed.error_code, None, || "list the groups".to_owned())?;
        for is_share in [false, true] {
            let its = Vec::from_iter(
                listed.groups.iter().filter(|it| (it.group_type == "share") == is_share),
            );
            for its in its.chunks(GROUPS_MAX) {
                let names = Vec::from_iter(its.iter().map(|it| it.group_id.clone()));
                let mut all = offsets_of(source, node, names, is_share, is_stable)?;
                for listed in its {
                    let mut offsets = all.remove(&listed.group_id).unwrap_or_default();
                    offsets.retain(|(topic, _), _| is_wanted(topic));
                    let has_members = !matches!(&listed.group_state[..], "" | "Empty" | "Dead");
                    let group =
                        Group { name: listed.group_id.clone(), is_share, has_members, offsets };
                    groups.extend(Some(group).filter(|it| !it.offsets.is_empty()));
                }
            }
        }
    }
    Ok(groups)
}

/// All offsets of groups that `node` coordinates.
fn offsets_of(
    cluster: &mut impl Cluster,
    node: i32,
    names: Vec<String>,
    is_share: bool,
    require_stable: bool,
) -> Result<BTreeMap<String, Offsets>, Fault> {
    let mut all = BTreeMap::new();
    if is_share {
        let groups = names.into_iter().map(|group_id| ShareOffsetsGroup { group_id, topics: None });
        let request = DescribeShareGroupOffsetsRequest { groups: groups.collect() };
        for group in cluster.ask(node, 0, request)?.groups {
            check(&group.group_id, group.error_code)?;
            let offsets = group.topics.iter().flat_map(|topic| {
                let known = topic
                    .partitions
                    .iter()
                    .filter(|it| it.error_code == ErrorCode::None && it.start_offset >= 0);
                known.map(|it| {
                    ((topic.topic_name.clone(), it.partition_index), (it.start_offset, None))
                })
            });
            all.insert(group.group_id.clone(), offsets.collect());
        }
    } else if cluster.speaks(node, ApiKey::OffsetFetch, OFFSETS_VERSION)? {
        let groups = names.into_iter().map(|group_id| OffsetFetchGroup {
            group_id,
            topics: None,
            ..Default::default()
        });
        let request =
            OffsetFetchRequest { groups: groups.collect(), require_stable, ..Default::default() };
        for group in cluster.ask(node, OFFSETS_VERSION, request)?.groups {
            all.insert(
                group.group_id.clone(),
                committed(&group.group_id, group.error_code, group.topics)?,
            );
        }
    } else {
        for name in names {
            let request = OffsetFetchRequest {
                group_id: name.clone(),
                topics: None,
                require_stable,
                ..Default::default()
            };
            let response = cluster.ask(node, OFFSETS_VERSION - 1, request)?;
            all.insert(name.clone(), committed(&name, response.error_code, response.topics)?);
        }
    }
    Ok(all)
}

fn committed(
    group: &str,
    code: ErrorCode,
    topics: Vec<OffsetFetchTopicResponse>,
) -> Result<Offsets, Fault> {
    check(group, code)?;
    let mut offsets = Offsets::new();
    for topic in topics {
        for it in topic.partitions {
            check(group, it.error_code)?;
            if it.committed_offset >= 0 {
                offsets.insert(
                    (topic.name.clone(), it.partition_index),
                    (it.committed_offset, it.metadata),
                );
            }
        }
    }
    Ok(offsets)
}

/// Passes a group or a topic that is gone, and a group that has members here.
fn check(group: &str, code: ErrorCode) -> Result<(), ClientError> {
    use ErrorCode::{GroupIdNotFound, NonEmptyGroup, UnknownMemberId, UnknownTopicOrPartition};
    match code {
        GroupIdNotFound | UnknownTopicOrPartition | UnknownMemberId | NonEmptyGroup => Ok(()),
        code => {
            let remedy = "grant the link's user Describe on all groups at the source";
            let remedy = (code == ErrorCode::GroupAuthorizationFailed).then_some(remedy);
            ClientError::check(code, remedy, || format!("copy the offsets of the group {group}"))
        }
    }
}

/// Copies the offsets in the topics that the link follows. For a promotion, `switched` are its topics: then all must be copied.
/// Returns the groups that have members at the source.
pub(crate) fn copy(
    link: &Link,
    source: &mut Source,
    switched: Option<&BTreeSet<String>>,
) -> Result<Vec<String>, Fault> {
    let mut here = &*link.here;
    let followed = || {
        let mut topics = link.followed(switched.is_some());
        topics.retain(|it| switched.is_none_or(|names| names.contains(&it.name)));
        topics
    };
    let topics = followed();
    let listing = source.list(Some(topics.iter().map(|it| &it.name[..]).collect()))?;
    let names = BTreeSet::from_iter(
        topics.iter().filter(|it| listing.source_of(it).is_some()).map(|it| &it.name[..]),
    );
    let groups = read(source, &|topic| names.contains(topic), switched.is_some())?;
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    // A switch may have begun while the source was asked.
    let mut written = link.written.lock();
    let topics = followed();
    let ends = here.ends(&topics);
    if switched.is_some() && ends.len() < topics.iter().map(|it| it.partitions.len()).sum() {
        return Err("a partition has no leader here".into());
    }
    let (mut outcome, mut all) = (Ok(()), BTreeMap::new());
    for ((node, is_share), groups) in by_coordinator(here, &groups)? {
        for groups in groups.chunks(GROUPS_MAX) {
            let names = groups.iter().map(|it| it.name.clone()).collect();
            let mut own = offsets_of(&mut here, node, names, is_share, false)?;
            for group in groups {
                let own = own.remove(&group.name).unwrap_or_default();
                let mut last = written.offsets.get(&group.name).cloned().unwrap_or_default();
                let changes = changes(group, &own, &mut last, &ends);
                match commit(here, node, group, changes) {
                    Ok(true) => drop(all.insert(group.name.clone(), last)),
                    Ok(false) => {}
                    Err(fault) => outcome = Err(fault),
                }
            }
        }
    }
    match switched {
        None => written.offsets = all,
        Some(_) => written.offsets.extend(all),
    }
    outcome.map(|()| groups.into_iter().filter(|it| it.has_members).map(|it| it.name).collect())
}

/// The offsets to commit for a group that has `own` here. `last` are those that the link has wanted before, and is updated.
fn changes(
    group: &Group,
    own: &Offsets,
    last: &mut BTreeMap<PartitionName, i64>,
    ends: &BTreeMap<PartitionName, i64>,
) -> Offsets {
    let change = |(partition, (offset, text)): (&PartitionName, &(i64, Option<String>))| {
        let wanted = *offset.min(ends.get(partition)?);
        let last = last.insert(partition.clone(), wanted);
        let is_due = own.get(partition).is_none_or(|(own, _)| match last == Some(*own) {
            true => *own != wanted,
            // The group has moved here, or the link does not remember.
            false => *own < wanted && last != Some(wanted),
        });
        is_due.then(|| (partition.clone(), (wanted, text.clone())))
    };
    group.offsets.iter().filter_map(change).collect()
}

/// By their coordinator here, and by whether they are share groups.
fn by_coordinator<'a>(
    mut here: &Here,
    groups: &'a [Group],
) -> Result<BTreeMap<(i32, bool), Vec<&'a Group>>, Fault> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for groups in groups.chunks(GROUPS_MAX) {
        let coordinator_keys = groups.iter().map(|it| it.name.clone()).collect();
        let request = FindCoordinatorRequest { coordinator_keys, ..Default::default() };
        for (group, found) in
            groups.iter().zip(here.ask(here.node(), FIND_VERSION, request)?.coordinators)
        {
            check(&group.name, found.error_code)?;
            all.entry((found.node_id, group.is_share)).or_default().push(group);
        }
    }
    Ok(all)
}

/// False if the group has members here, which then are the only ones to commit.
fn commit(mut here: &Here, node: i32, group: &Group, offsets: Offsets) -> Result<bool, Fault> {
    let offsets = Vec::from_iter(offsets);
    let by_topic =
        offsets.chunk_by(|a, b| a.0.0 == b.0.0).map(|its| (its[0].0.0.clone(), its.iter()));
    let group_id = group.name.clone();
    let codes: Vec<ErrorCode> = if offsets.is_empty() {
        Vec::new()
    } else if group.is_share {
        let topics = by_topic.map(|(topic_name, its)| {
            let starts =
                its.map(|(at, it)| ShareStart { partition_index: at.1, start_offset: it.0 });
            ShareStartTopic { topic_name, partitions: starts.collect() }
        });
        let response = here.ask(
            node,
            0,
            AlterShareGroupOffsetsRequest { group_id, topics: topics.collect() },
        )?;
        let partitions = response.responses.iter().flat_map(|it| &it.partitions);
        partitions.map(|it| it.error_code).chain([response.error_code]).collect()
    } else {
        let topics = by_topic.map(|(name, its)| {
            // The leader epoch stays -1. With one of the source, Java's consumer would wait for it for ever.
            let partitions = its.map(|(at, (offset, text))| OffsetCommitPartition {
                partition_index: at.1,
                committed_offset: *offset,
                committed_metadata: text.clone(),
                ..OffsetCommitPartition::default()
            });
            OffsetCommitTopic { name, partitions: partitions.collect(), ..Default::default() }
        });
        let request =
            OffsetCommitRequest { group_id, topics: topics.collect(), ..Default::default() };
        let topics = here.ask(node, OFFSETS_VERSION, request)?.topics;
        topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code).collect()
    };
    codes.iter().try_for_each(|code| check(&group.name, *code))?;
    Ok(codes.iter().all(|code| *code == ErrorCode::None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_follows_the_source_until_the_group_commits_here() {
        // At the source, here, last wanted; then what is committed in a copy that ends at 100.
        for (theirs, own, last, committed) in [
            (50, None, None, Some(50)),
            (150, Some(50), Some(50), Some(100)),
            (20, Some(50), Some(50), Some(20)),
            (50, Some(50), Some(50), None),
            (50, Some(80), Some(50), None),
            (50, Some(10), Some(50), None),
            (50, Some(80), None, None),
            (50, Some(10), None, Some(50)),
        ] {
            let at = || ("orders".to_owned(), 0);
            let offsets = Offsets::from([(at(), (theirs, None))]);
            let group = Group { name: "g".into(), is_share: false, has_members: false, offsets };
            let own = Offsets::from_iter(own.map(|it| (at(), (it, None))));
            let mut remembered = BTreeMap::from_iter(last.map(|it| (at(), it)));
            let changed = changes(&group, &own, &mut remembered, &[(at(), 100)].into());
            assert_eq!(changed.get(&at()).map(|it| it.0), committed, "{theirs} {own:?} {last:?}");
        }
    }
}

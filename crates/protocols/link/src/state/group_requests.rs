//! Reads and writes the offsets of consumer groups and share groups, at the source and here. Decides nothing.

use std::collections::{BTreeMap, BTreeSet};

use thetis_kafka::wire::{
    AlterShareGroupOffsetsRequest, ApiKey, DeleteGroupsRequest, DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest, ErrorCode, FindCoordinatorRequest, ListGroupsRequest,
    OffsetCommitPartition, OffsetCommitRequest, OffsetCommitTopic, OffsetDeleteRequest,
    OffsetDeleteTopic, OffsetFetchGroup, OffsetFetchRequest, OffsetFetchTopicResponse,
    ShareOffsetsGroup, ShareStart, ShareStartTopic, ShareTopicName,
};
use thetis_types::{map_of, set_of};

use crate::client::ClientError;
use crate::fault::Fault;
use crate::here::{Cluster, Here, PartitionName};
use crate::source::Source;

/// Groups in one request.
const GROUPS_MAX: usize = 100;
/// The first version of OffsetFetch that takes several groups. It names topics, as this version of OffsetCommit does.
const OFFSETS_VERSION: i16 = 8;
/// The first version of FindCoordinator that takes several.
const FIND_VERSION: i16 = 4;
/// The first version of ListGroups that tells their types.
const LIST_VERSION: i16 = 5;

/// With the text that the group has committed.
pub(super) type Committed = BTreeMap<PartitionName, (i64, Option<String>)>;

/// A group of the source.
#[derive(Default)]
pub(super) struct Group {
    pub(super) name: String,
    pub(super) is_share: bool,
    pub(super) has_members: bool,
    pub(super) offsets: Committed,
}

/// The source's groups that have offsets in the topics that `is_wanted`. With `is_stable`, it fails while a transaction is about to
/// commit any. The source's metadata must have been read.
pub(super) fn read(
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

/// The brokers that coordinate groups; none where one is missing. During an election, no broker lists those groups, and none fails.
pub(super) fn coordinators(source: &mut Source) -> Result<Vec<Option<i32>>, Fault> {
    let listed = source
        .list(Some(vec!["__consumer_offsets"]))?
        .topics
        .into_values()
        .next()
        .unwrap_or_default();
    let mut all = Vec::from_iter(listed.partitions.iter().map(|it| it.leader_id));
    if listed.error_code == ErrorCode::TopicAuthorizationFailed {
        // Names that end in consecutive characters belong to consecutive partitions.
        for last in '0'..='z' {
            match source.client.coordinator_of(&format!("thetis-link-{last}")) {
                Err(ClientError::Refused { code: ErrorCode::GroupAuthorizationFailed, .. }) => {
                    break;
                }
                node => all.push(node?),
            }
        }
    }
    Ok(all.into_iter().map(|it| source.client.nodes().contains_key(&it).then_some(it)).collect())
}

/// All offsets of groups that `node` coordinates.
pub(super) fn offsets_of(
    cluster: &mut impl Cluster,
    node: i32,
    names: Vec<String>,
    is_share: bool,
    require_stable: bool,
) -> Result<BTreeMap<String, Committed>, Fault> {
    let mut all = BTreeMap::new();
    if is_share {
        let groups = names.into_iter().map(|group_id| ShareOffsetsGroup { group_id, topics: None });
        let request = DescribeShareGroupOffsetsRequest { groups: groups.collect() };
        for group in cluster.ask(node, 0, request)?.groups {
            check(&group.group_id, group.error_code)?;
            let mut partitions = group.topics.iter().flat_map(|it| &it.partitions);
            partitions.try_for_each(|it| check(&group.group_id, it.error_code))?;
            let offsets = group.topics.iter().flat_map(|topic| {
                let known = topic
                    .partitions
                    .iter()
                    .filter(|it| it.error_code == ErrorCode::None && it.start_offset >= 0);
                known.map(|it| {
                    ((topic.topic_name.clone(), it.partition_index), (it.start_offset, None))
                })
            });
            all.insert(group.group_id.clone(), map_of(offsets));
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
) -> Result<Committed, Fault> {
    check(group, code)?;
    let mut offsets = Committed::new();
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
        GroupIdNotFound
        | UnknownTopicOrPartition
        | UnknownMemberId
        | NonEmptyGroup
        | ErrorCode::GroupSubscribedToTopic => Ok(()),
        code => {
            let remedy = "grant the link's user Describe on all groups at the source";
            let remedy = (code == ErrorCode::GroupAuthorizationFailed).then_some(remedy);
            ClientError::check(code, remedy, || format!("copy the offsets of the group {group}"))
        }
    }
}

/// Each group with its coordinator here, and its offsets here.
pub(super) fn read_here<'a>(
    mut here: &Here,
    groups: &'a [Group],
) -> Result<Vec<(&'a Group, i32, Committed)>, Fault> {
    let mut by_coordinator = BTreeMap::<_, Vec<_>>::new();
    for groups in groups.chunks(GROUPS_MAX) {
        let coordinator_keys = groups.iter().map(|it| it.name.clone()).collect();
        let request = FindCoordinatorRequest { coordinator_keys, ..Default::default() };
        let coordinators = here.ask(here.node(), FIND_VERSION, request)?.coordinators;
        for (group, found) in groups.iter().zip(coordinators) {
            check(&group.name, found.error_code)?;
            by_coordinator.entry((found.node_id, group.is_share)).or_default().push(group);
        }
    }
    let mut all = Vec::new();
    for ((node, is_share), groups) in by_coordinator {
        for groups in groups.chunks(GROUPS_MAX) {
            let names = groups.iter().map(|it| it.name.clone()).collect();
            let mut own = offsets_of(&mut here, node, names, is_share, false)?;
            all.extend(
                groups.iter().map(|it| (*it, node, own.remove(&it.name).unwrap_or_default())),
            );
        }
    }
    Ok(all)
}

/// False if the group has members here, which then are the only ones to commit.
pub(super) fn commit(
    mut here: &Here,
    node: i32,
    group: &Group,
    offsets: Committed,
) -> Result<bool, Fault> {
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
            OffsetCommitTopic::named(name, partitions)
        });
        let request =
            OffsetCommitRequest { group_id, topics: topics.collect(), ..Default::default() };
        let topics = here.ask(node, OFFSETS_VERSION, request)?.topics;
        topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code).collect()
    };
    are_done(group, &codes)
}

/// False if the group has members here.
pub(super) fn delete(
    mut here: &Here,
    node: i32,
    group: &Group,
    partitions: &[PartitionName],
) -> Result<bool, Fault> {
    let (group_id, by_topic) = (group.name.clone(), partitions.chunk_by(|a, b| a.0 == b.0));
    let codes: Vec<ErrorCode> = if partitions.is_empty() {
        Vec::new()
    } else if group.is_share {
        let topics = by_topic.map(|its| ShareTopicName { topic_name: its[0].0.clone() }).collect();
        let response = here.ask(node, 0, DeleteShareGroupOffsetsRequest { group_id, topics })?;
        response.responses.iter().map(|it| it.error_code).chain([response.error_code]).collect()
    } else {
        let topics =
            by_topic.map(|its| OffsetDeleteTopic::of(its[0].0.clone(), its.iter().map(|it| it.1)));
        let response =
            here.ask(node, 0, OffsetDeleteRequest { group_id, topics: topics.collect() })?;
        let partitions = response.topics.iter().flat_map(|it| &it.partitions);
        partitions.map(|it| it.error_code).chain([response.error_code]).collect()
    };
    let is_done = are_done(group, &codes)?;
    let groups_names = vec![group.name.clone()];
    // An empty group would keep its name from a group of the other type.
    if is_done
        && !partitions.is_empty()
        && offsets_of(&mut here, node, groups_names.clone(), group.is_share, false)?
            .values()
            .all(Committed::is_empty)
    {
        here.ask(node, 0, DeleteGroupsRequest { groups_names })?;
    }
    Ok(is_done)
}

fn are_done(group: &Group, codes: &[ErrorCode]) -> Result<bool, Fault> {
    codes.iter().try_for_each(|code| check(&group.name, *code))?;
    Ok(codes.iter().all(|code| *code == ErrorCode::None))
}

/// The groups of a node here that have members, and the consumer groups that have had any.
pub(super) fn joined(mut here: &Here, node: i32) -> Result<BTreeSet<String>, Fault> {
    let listed = here.ask(node, LIST_VERSION, ListGroupsRequest::default())?;
    ClientError::check(listed.error_code, None, || "list the groups here".to_owned())?;
    let joined = listed.groups.into_iter().filter(|it| match &it.group_type[..] {
        "share" => it.group_state != "Empty",
        _ => !it.protocol_type.is_empty(),
    });
    Ok(set_of(joined.map(|it| it.group_id)))
}

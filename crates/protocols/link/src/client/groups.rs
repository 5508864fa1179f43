//! Consumer groups as a client sees them: list, describe, and their committed offsets. Looking at
//! groups creates nothing on the server; only a commit for a new group does.

use std::collections::BTreeMap;
use std::time::Duration;

use thetis_kafka::group::record::assigned_partitions;
use thetis_kafka::wire::{
    COORDINATOR_GROUP, ConsumerGroupDescribeRequest, DeleteGroupsRequest, DescribeGroupsRequest,
    ErrorCode, FindCoordinatorRequest, ListGroupsRequest, ListedGroup, MetadataRequest,
    OffsetCommitPartition, OffsetCommitRequest, OffsetCommitTopic, OffsetDeleteRequest,
    OffsetDeleteTopic, OffsetFetchRequest, ShareGroupDescribeRequest,
};
use thetis_net::Address;
use thetis_types::ColdSort;
use thetis_types::spelling::nearest;

use super::{Client, ClientError};

/// Groups described with one request.
const DESCRIBED_MAX: usize = 100;
/// Highest version of FindCoordinator that names one group outside a list.
const FIND_VERSION_MAX: i16 = 3;
/// Highest version of OffsetFetch that names one group outside a list.
const OFFSET_FETCH_VERSION_MAX: i16 = 7;
/// Highest version of OffsetCommit that names topics.
pub(super) const OFFSET_COMMIT_VERSION_MAX: i16 = 9;

/// Offsets by topic and partition.
pub type Offsets = BTreeMap<String, BTreeMap<i32, i64>>;

/// One consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Its name.
    pub name: String,
    /// Id of the node that coordinates it.
    pub coordinator: i32,
    /// `Empty`, `Stable` or a state of a rebalance.
    pub state: String,
    /// How its members share the partitions, such as `range`; empty unless the group is stable.
    pub assignor: String,
    /// Its members by id.
    pub members: Vec<Member>,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: String,
    /// Its static name, if it has one.
    pub instance: Option<String>,
    /// What the client calls itself.
    pub client: String,
    /// Where it connects from.
    pub host: String,
    /// Topics and partitions it reads.
    pub assigned: Vec<(String, Vec<i32>)>,
}

/// A method that describes groups whose partitions the server assigns. The answers for consumer groups and share groups
/// are different types with the same fields.
macro_rules! describe_assigned {
    ($name:ident, $request:ident, |$member:ident| $instance:expr) => {
        fn $name(&mut self, node: i32, group_ids: Vec<String>) -> Result<Vec<Group>, ClientError> {
            if group_ids.is_empty() {
                return Ok(Vec::new());
            }
            let request = $request { group_ids, ..Default::default() };
            self.retrying(|client| {
                let answer = client.ask_node(node, &request, i16::MAX, Duration::ZERO)?;
                let groups = answer.groups.into_iter().map(|group| {
                    let what = || format!("describe group {}", group.group_id);
                    ClientError::check(group.error_code, group.error_message.as_deref(), what)?;
                    let members = group.members.into_iter().map(|$member| {
                        let assigned = $member.assignment.topic_partitions.into_iter();
                        Member {
                            id: $member.member_id,
                            instance: $instance,
                            client: $member.client_id,
                            host: $member.client_host.trim_start_matches('/').to_owned(),
                            assigned: assigned.map(|it| (it.topic_name, it.partitions)).collect(),
                        }
                    });
                    Ok(Group {
                        name: group.group_id,
                        coordinator: node,
                        state: group.group_state,
                        assignor: group.assignor_name,
                        members: members.collect(),
                    })
                });
                groups.collect()
            })
        }
    };
}

/// Adds the listed groups of types that this client cannot describe, with what the list says of them.
fn with_others(mut described: Vec<Group>, node: i32, listed: &[ListedGroup]) -> Vec<Group> {
    for group in listed {
        if described.iter().all(|known| known.name != group.group_id) {
            described.push(Group {
                name: group.group_id.clone(),
                coordinator: node,
                state: group.group_state.clone(),
                assignor: String::new(),
                members: Vec::new(),
            });
        }
    }
    described
}

/// A commit from outside the group.
pub(super) fn commit_request(group: &str, offsets: &Offsets) -> OffsetCommitRequest {
    let topics = offsets.iter().map(|(name, partitions)| {
        let partitions = partitions.iter().map(|(index, offset)| OffsetCommitPartition {
            partition_index: *index,
            committed_offset: *offset,
            committed_metadata: Some(String::new()),
            ..OffsetCommitPartition::default()
        });
        OffsetCommitTopic::named(name.clone(), partitions)
    });
    OffsetCommitRequest {
        group_id: group.to_owned(),
        topics: topics.collect(),
        ..OffsetCommitRequest::default()
    }
}

impl Client {
    /// All groups, by name.
    pub fn groups(&mut self) -> Result<Vec<Group>, ClientError> {
        let mut groups = Vec::new();
        for (node, listed) in self.listed()? {
            for listed in listed.chunks(DESCRIBED_MAX) {
                groups.extend(self.describe(node, listed)?);
            }
        }
        groups.cold_sort_by(|a: &Group, b| a.name.cmp(&b.name));
        Ok(groups)
    }

    /// The group `name`.
    ///
    /// # Errors
    /// [`ClientError::UnknownGroup`], with a name like it when there is one.
    pub fn group(&mut self, name: &str) -> Result<Group, ClientError> {
        let listed = self.listed()?;
        let mut all = listed.iter().flat_map(|(node, groups)| groups.iter().map(|it| (*node, it)));
        let found = match all.find(|(_, group)| group.group_id == name) {
            Some((node, group)) => self.describe(node, std::slice::from_ref(group))?.pop(),
            None => None,
        };
        found.ok_or_else(|| {
            let names = listed.iter().flat_map(|(_, groups)| groups);
            let names = names.map(|group| group.group_id.as_str());
            let nearest = nearest(name, names).map(str::to_owned);
            let address = self.bootstrap.clone();
            ClientError::UnknownGroup { group: name.to_owned(), address, nearest }
        })
    }

    /// The groups by the node that coordinates them. After a failure all nodes are asked again: groups may have moved to one
    /// that has responded before.
    fn listed(&mut self) -> Result<Vec<(i32, Vec<ListedGroup>)>, ClientError> {
        self.retrying(|client| {
            client.metadata(None)?;
            let nodes: Vec<i32> = client.nodes.keys().copied().collect();
            let list = |node| {
                let request = ListGroupsRequest::default();
                let answer = client.ask_node(node, &request, i16::MAX, Duration::ZERO)?;
                ClientError::check(answer.error_code, None, || "list the groups".to_owned())?;
                Ok((node, answer.groups))
            };
            nodes.into_iter().map(list).collect()
        })
    }

    fn describe(&mut self, node: i32, groups: &[ListedGroup]) -> Result<Vec<Group>, ClientError> {
        let names = |kinds: &[&str]| {
            let of_kinds = groups.iter().filter(|it| kinds.contains(&it.group_type.as_str()));
            of_kinds.map(|it| it.group_id.clone()).collect()
        };
        let mut described = self.describe_consumers(node, names(&["consumer"]))?;
        described.extend(self.describe_shares(node, names(&["share"]))?);
        // Older servers tell no type.
        described.extend(self.describe_classic(node, names(&["classic", ""]))?);
        Ok(with_others(described, node, groups))
    }

    describe_assigned!(describe_consumers, ConsumerGroupDescribeRequest, |member| member
        .instance_id);
    describe_assigned!(describe_shares, ShareGroupDescribeRequest, |member| None);

    fn describe_classic(
        &mut self,
        node: i32,
        groups: Vec<String>,
    ) -> Result<Vec<Group>, ClientError> {
        if groups.is_empty() {
            return Ok(Vec::new());
        }
        let request = DescribeGroupsRequest { groups, ..DescribeGroupsRequest::default() };
        self.retrying(|client| {
            let answer = client.ask_node(node, &request, i16::MAX, Duration::ZERO)?;
            let groups = answer.groups.into_iter().map(|group| {
                let what = || format!("describe group {}", group.group_id);
                ClientError::check(group.error_code, None, what)?;
                let members = group.members.into_iter().map(|member| Member {
                    id: member.member_id,
                    instance: member.group_instance_id,
                    client: member.client_id,
                    host: member.client_host.trim_start_matches('/').to_owned(),
                    assigned: assigned_partitions(&member.member_assignment).unwrap_or_default(),
                });
                Ok(Group {
                    name: group.group_id,
                    coordinator: node,
                    state: group.group_state,
                    assignor: group.protocol_data,
                    members: members.collect(),
                })
            });
            groups.collect()
        })
    }

    /// The node that coordinates a group that does not exist yet.
    pub fn coordinator_of(&mut self, group: &str) -> Result<i32, ClientError> {
        self.retrying(|client| client.find_coordinator(group))
    }

    /// Asks once which node coordinates a group.
    pub(super) fn find_coordinator(&mut self, group: &str) -> Result<i32, ClientError> {
        let request = FindCoordinatorRequest {
            key: group.to_owned(),
            key_type: COORDINATOR_GROUP,
            ..FindCoordinatorRequest::default()
        };
        let address = self.reach_any(|_, _| ())?;
        let found = self.ask_at(&address, &request, FIND_VERSION_MAX, Duration::ZERO)?;
        ClientError::check(found.error_code, found.error_message.as_deref(), || {
            format!("find the coordinator of group {group}")
        })?;
        if self.target.keeps_address && self.nodes.len() <= 1 {
            // Only metadata tells whether the coordinator is the only node.
            self.ask_metadata(&MetadataRequest { topics: Some(Vec::new()), ..Default::default() })?;
            if self.nodes.contains_key(&found.node_id) {
                return Ok(found.node_id);
            }
        }
        if let Ok(port) = u16::try_from(found.port) {
            self.nodes.insert(found.node_id, Address { host: found.host, port });
        }
        Ok(found.node_id)
    }

    /// The offsets that a group has committed.
    pub fn committed(&mut self, group: &Group) -> Result<Offsets, ClientError> {
        self.retrying(|client| client.committed_at(&group.name, group.coordinator))
    }

    /// Asks the coordinator for them, once.
    pub(super) fn committed_at(
        &mut self,
        group: &str,
        coordinator: i32,
    ) -> Result<Offsets, ClientError> {
        let request = OffsetFetchRequest {
            group_id: group.to_owned(),
            topics: None,
            ..OffsetFetchRequest::default()
        };
        let answer =
            self.ask_node(coordinator, &request, OFFSET_FETCH_VERSION_MAX, Duration::ZERO)?;
        let what = || format!("read the offsets of group {group}");
        ClientError::check(answer.error_code, None, what)?;
        let mut offsets = Offsets::new();
        for topic in answer.topics {
            for partition in topic.partitions {
                ClientError::check(partition.error_code, None, what)?;
                let of_topic = offsets.entry(topic.name.clone()).or_default();
                of_topic.insert(partition.partition_index, partition.committed_offset);
            }
        }
        Ok(offsets)
    }

    /// Commits offsets for a group without members, which is made if it does not exist.
    ///
    /// # Errors
    /// [`ClientError::GroupInUse`] when it has members: then only they commit.
    pub fn commit(
        &mut self,
        group: &str,
        coordinator: i32,
        offsets: &Offsets,
    ) -> Result<(), ClientError> {
        let request = commit_request(group, offsets);
        self.retrying(|client| {
            let answer = client.ask_node(
                coordinator,
                &request,
                OFFSET_COMMIT_VERSION_MAX,
                Duration::ZERO,
            )?;
            for topic in answer.topics {
                for partition in topic.partitions {
                    let index = partition.partition_index;
                    match partition.error_code {
                        ErrorCode::UnknownMemberId
                        | ErrorCode::IllegalGeneration
                        | ErrorCode::RebalanceInProgress => {
                            let group = group.to_owned();
                            return Err(ClientError::GroupInUse { group, members: Vec::new() });
                        }
                        code => ClientError::check(code, None, || {
                            format!("commit an offset of group {group} for {}/{index}", topic.name)
                        })?,
                    }
                }
            }
            Ok(())
        })
    }

    /// Deletes what a group has committed for these partitions.
    pub fn delete_offsets(
        &mut self,
        group: &Group,
        topics: &BTreeMap<String, Vec<i32>>,
    ) -> Result<(), ClientError> {
        let topics =
            topics.iter().map(|(name, its)| OffsetDeleteTopic::of(name.clone(), its.clone()));
        let request =
            OffsetDeleteRequest { group_id: group.name.clone(), topics: topics.collect() };
        self.retrying(|client| {
            let coordinator = group.coordinator;
            let answer = client.ask_node(coordinator, &request, i16::MAX, Duration::ZERO)?;
            let what = || format!("delete offsets of group {}", group.name);
            ClientError::check(answer.error_code, None, what)?;
            for topic in answer.topics {
                for partition in topic.partitions {
                    ClientError::check(partition.error_code, None, || {
                        let (group, index) = (&group.name, partition.partition_index);
                        format!("delete the offset of group {group} for {}/{index}", topic.name)
                    })?;
                }
            }
            Ok(())
        })
    }

    /// Deletes a group without members, and all its offsets.
    pub fn delete_group(&mut self, group: &Group) -> Result<(), ClientError> {
        let request = DeleteGroupsRequest { groups_names: vec![group.name.clone()] };
        // Only once: a second try could meet the first one's success and call it an error.
        let answer = self.ask_node(group.coordinator, &request, i16::MAX, Duration::ZERO)?;
        let Some(result) = answer.results.first() else { return Ok(()) };
        ClientError::check(result.error_code, None, || format!("delete group {}", group.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_of_an_unknown_type_is_listed_once() {
        let listed = [ListedGroup {
            group_id: "counts".into(),
            protocol_type: "streams".into(),
            group_state: "Stable".into(),
            group_type: "streams".into(),
        }];
        let groups = with_others(Vec::new(), 1, &listed);
        assert_eq!([&groups[0].name, &groups[0].state], ["counts", "Stable"]);
        assert_eq!(with_others(groups.clone(), 1, &listed), groups);
    }
}

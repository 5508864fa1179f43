//! About how much memory a group takes, and how much a request would add. Estimates, with the nodes of the maps.

use super::Coordinator;
use super::consumers::{Consumer, ELEMENT_BYTES, names_bytes};
use super::member::Member;
use super::message::{Commit, ConsumerHeartbeat, Request};
use super::offsets::{OFFSET_BYTES, TOPIC_BYTES};
use super::state::Group;
use crate::coordinator::memory::Growth;
use crate::wire::JoinGroupProtocol;

const GROUP_BYTES: usize = 2_048;
const MEMBER_BYTES: usize = 1_024;
/// An id stands in the keys of several maps.
const ID_COPIES: usize = 3;

impl Group {
    pub(super) fn bytes(&self) -> usize {
        let members: usize = self.roster.members.values().map(Member::bytes).sum();
        let consumers = self.consumers.as_ref().map_or(0, |it| {
            let members =
                it.members.iter().map(|(id, member)| ID_COPIES * id.len() + member.bytes());
            it.target.bytes + members.sum::<usize>()
        });
        let names = self.id.len() + self.protocol_type.as_ref().map_or(0, String::len);
        GROUP_BYTES
            + ID_COPIES * names
            + members
            + consumers
            + MEMBER_BYTES * self.roster.pending_members.len()
            + self.durable.as_ref().map_or(0, |value| value.len())
            + self.offsets.bytes(&self.id)
            + self.pending_bytes
            + (TOPIC_BYTES + self.id.len()) * self.in_transactions.len()
    }
}

impl Member {
    fn bytes(&self) -> usize {
        MEMBER_BYTES + bytes_of(&self.protocols) + self.assignment.len()
    }
}

impl Consumer {
    /// Without its topics and partitions, which are counted when the target is made.
    fn bytes(&self) -> usize {
        let texts = [&self.group_instance_id, &self.rack_id, &self.pattern];
        let texts: usize = texts.into_iter().flatten().map(String::len).sum();
        MEMBER_BYTES + texts + self.classic.as_ref().map_or(0, |it| bytes_of(&it.protocols))
    }
}

fn bytes_of(protocols: &[JoinGroupProtocol]) -> usize {
    protocols.iter().map(|it| ELEMENT_BYTES + it.name.len() + it.metadata.len()).sum()
}

impl Coordinator {
    /// Whether the node has memory for what a request would add. One that adds nothing is always taken.
    pub(super) fn has_room_for(&self, request: &Request) -> bool {
        let group_id = request.group_id().unwrap_or_default();
        let group = self.groups.get(group_id);
        let consumer = |id: &str| group?.consumers.as_ref()?.members.get(id).map(|it| &**it);
        let (growth, bytes) = match request {
            Request::Join(join) => {
                let member = group.and_then(|it| it.roster.members.get(&join.member_id));
                let before = member.map(|it| MEMBER_BYTES + bytes_of(&it.protocols));
                let before = before.or_else(|| consumer(&join.member_id).map(Consumer::bytes));
                let after = MEMBER_BYTES + bytes_of(&join.protocols);
                (Growth::Existing, after.saturating_sub(before.unwrap_or(0)))
            }
            Request::Sync(sync) if !sync.assignments.is_empty() => {
                let Some(group) = group else { return true };
                let before: usize =
                    group.roster.members.values().map(|it| it.assignment.len()).sum();
                let after: usize = sync.assignments.iter().map(|it| it.assignment.len()).sum();
                (Growth::Existing, after.saturating_sub(before))
            }
            Request::Consume(beat) if beat.epoch >= 0 => {
                (Growth::Existing, added_by_heartbeat(beat, consumer(&beat.member_id)))
            }
            Request::Commit(commit) => added_by_commit(commit, group),
            _ => return true,
        };
        match group {
            Some(_) => self.room.has(growth, bytes),
            None => self.room.has(Growth::Group, GROUP_BYTES + ID_COPIES * group_id.len() + bytes),
        }
    }
}

fn added_by_heartbeat(beat: &ConsumerHeartbeat, member: Option<&Consumer>) -> usize {
    let longer = |after: &Option<String>, before: Option<&String>| {
        after.as_ref().map_or(0, String::len).saturating_sub(before.map_or(0, String::len))
    };
    let topics = beat.topics.as_ref().map_or(0, |topics| {
        names_bytes(topics).saturating_sub(member.map_or(0, |it| names_bytes(&it.topics)))
    });
    topics
        + member.map_or(MEMBER_BYTES, |_| 0)
        + longer(&beat.rack_id, member.and_then(|it| it.rack_id.as_ref()))
        + longer(&beat.pattern, member.and_then(|it| it.pattern.as_ref()))
}

fn added_by_commit(commit: &Commit, group: Option<&Group>) -> (Growth, usize) {
    let mut growth = Growth::Existing;
    let mut bytes = 0;
    for topic in &commit.topics {
        for asked in &topic.partitions {
            let before =
                group.and_then(|it| it.offsets.metadata_bytes(&topic.name, asked.partition_index));
            let after = asked.committed_metadata.as_ref().map_or(0, String::len);
            if before.is_none() {
                growth = Growth::Group;
            }
            // An offset in a transaction stands beside the committed one.
            bytes += match before.filter(|_| commit.transaction.is_none()) {
                Some(before) => after.saturating_sub(before),
                None => OFFSET_BYTES + after,
            };
        }
    }
    (growth, bytes)
}

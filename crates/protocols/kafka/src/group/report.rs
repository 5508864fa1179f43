//! Groups as operators see them: their members and offsets, and whom a rebalance waits for. Changes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use thetis_catalog::{Catalog, TopicId};
use thetis_report::{
    Namer, Obstacle, Position, Query, Reader, ReaderKind, ReaderMember, StuckReason, some_of,
};

use super::consumers::Consumers;
use super::embedded::{Assignment, Named};
use super::message::State;
use super::state::{CONSUMER_PROTOCOL_TYPE, Group};
use super::{Coordinator, LEAVING_FOR_NOW};

/// The time in which two restarts count as a loop. Kubernetes waits up to five minutes before each.
const RECENT_MS: i64 = 15 * 60_000;

/// Makes the reports of groups.
pub(crate) struct Reporter<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) query: &'a Query,
    /// How many records behind its offset a share group has finished, by the text of that offset.
    pub(crate) finished_in: fn(&str) -> u64,
}

/// A member of either protocol.
struct Seen {
    member: ReaderMember,
    assigned: Named,
    /// The time since it joined.
    present_ms: u64,
    /// How long a rebalance has waited for it.
    awaited: Option<Duration>,
}

fn kind_of(group: &Group) -> ReaderKind {
    if group.is_share() { ReaderKind::ShareGroup } else { ReaderKind::Group }
}

pub(crate) fn name_groups(coordinator: &Coordinator, show: Namer<'_>) {
    coordinator.groups.iter().for_each(|(id, group)| show(kind_of(group), id, None));
}

impl Reporter<'_> {
    /// Adds the groups of `coordinator` that the query asks for.
    pub(crate) fn report(&self, coordinator: &Coordinator, into: &mut Vec<Reader>) {
        let only = self.query.only.as_ref().map(|only| only.get(""));
        let range = only.flatten().and_then(|names| Some(names.first()?..=names.last()?));
        let groups = match (only, range) {
            (None, _) => coordinator.groups.range::<String, _>(..),
            (_, Some(range)) => coordinator.groups.range::<String, _>(range),
            (Some(_), None) => return,
        };
        let groups = groups.filter(|(id, _)| only.flatten().is_none_or(|it| it.contains(*id)));
        into.extend(groups.filter_map(|(_, group)| self.reader(group)));
    }

    fn reader(&self, group: &Group) -> Option<Reader> {
        let kind = kind_of(group);
        if !self.query.wants(kind, &group.id) {
            return None;
        }
        let members = match group.present_consumers() {
            Some(consumers) => self.consumers(group, consumers),
            None => self.classic_members(group),
        };
        let mut positions = self.positions(group, &members);
        if let Some(topic) = &self.query.topic {
            positions.retain(|it| it.topic == *topic);
            positions.first()?;
        }
        let listing = group.listing();
        Some(Reader {
            kind,
            name: listing.group_id,
            state: listing.group_state,
            mode: (!group.is_share() && !listing.protocol_type.is_empty())
                .then_some(listing.group_type),
            obstacle: rebalance(group.state, &members).or_else(|| self.failed_starts(group)),
            members: members.into_iter().map(|it| it.member).collect(),
            positions,
        })
    }

    /// The restarts of a group without offsets. It has no positions between two of them.
    fn failed_starts(&self, group: &Group) -> Option<Obstacle> {
        let reads_topics =
            group.protocol_type.as_deref().is_none_or(|it| it == CONSUMER_PROTOCOL_TYPE);
        let is_failing = reads_topics
            && group.offsets.slots().next().is_none()
            && group
                .restarts
                .are_repeated_since(self.catalog.environment().clock.wall_ms() - RECENT_MS);
        let message =
            "its consumers start again and again, and it has never committed; check their logs";
        Some(Obstacle {
            reason: StuckReason::NotCommitting,
            message: message.to_owned(),
            age_ms: self.ms_since(group.restarts.first_ms().filter(|_| is_failing)?),
        })
    }

    fn classic_members(&self, group: &Group) -> Vec<Seen> {
        let now = self.catalog.environment().clock.monotonic();
        let reads_topics = group.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL_TYPE);
        let generation_ms = self.ms_since(group.state_since_ms.unwrap_or(0));
        let members = group.roster.members.values().map(|it| {
            let assignment = reads_topics.then(|| Assignment::read(&it.assignment));
            let assigned = assignment.flatten().unwrap_or_default().partitions;
            let awaited = match group.rebalance {
                Some(rebalance) => {
                    it.awaiting_join.is_none().then(|| now.saturating_sub(rebalance.since))
                }
                None => (group.state == State::CompletingRebalance
                    && group.roster.is_leader(&it.id))
                .then(|| Duration::from_millis(generation_ms)),
            };
            let member = ReaderMember {
                instance: it.group_instance_id.clone(),
                ..member(&it.id, &it.client_id, &it.client_host, &assigned)
            };
            Seen { member, assigned, present_ms: generation_ms, awaited }
        });
        members.collect()
    }

    fn consumers(&self, group: &Group, consumers: &Consumers) -> Vec<Seen> {
        let now = self.catalog.environment().clock.monotonic();
        let named = |(id, index): &(TopicId, i32)| {
            Some((self.catalog.get_by_id(*id)?.name.clone(), vec![*index]))
        };
        let members = consumers.members.iter().map(|(id, it)| {
            let assigned: Named = it.assigned.union(&it.revoking).filter_map(named).collect();
            let presence = group.presences.get(id).filter(|_| it.epoch != LEAVING_FOR_NOW);
            let member = ReaderMember {
                instance: it.group_instance_id.clone(),
                ..member(id, &it.client_id, &it.client_host, &assigned)
            };
            Seen {
                member,
                assigned,
                present_ms: presence.map_or(u64::MAX, |it| millis(now.saturating_sub(it.since))),
                awaited: presence.and_then(|presence| presence.awaited(it, now)),
            }
        });
        members.collect()
    }

    /// The partitions for which the group has an offset or a member.
    fn positions(&self, group: &Group, members: &[Seen]) -> Vec<Position> {
        let mut all: BTreeMap<(&str, i32), Position> = BTreeMap::new();
        let unread = || Position { idle_ms: u64::MAX, ..Position::default() };
        let mut unmoved_ms = BTreeMap::new();
        for (topic, index, slot) in group.offsets.slots() {
            let Some(committed) = &slot.committed else { continue };
            let position = all.entry((topic, index)).or_default();
            position.offset = u64::try_from(committed.offset).ok();
            position.idle_ms = self.ms_since(committed.commit_timestamp_ms);
            if group.is_share() {
                position.finished = (self.finished_in)(&committed.metadata);
            } else {
                unmoved_ms.insert((topic, index), self.ms_since(slot.moved_ms));
            }
            let is_retrying = group.restarts.are_repeated_since(slot.moved_ms);
            position.retrying_ms = is_retrying.then(|| self.ms_since(slot.moved_ms));
        }
        for seen in members {
            for (topic, indexes) in &seen.assigned {
                for index in indexes {
                    let position = all.entry((topic, *index)).or_insert_with(unread);
                    position.member = Some(seen.member.id.clone());
                    let idle_ms =
                        unmoved_ms.get(&(&topic[..], *index)).unwrap_or(&position.idle_ms);
                    position.idle_ms = seen.present_ms.min(*idle_ms);
                }
            }
        }
        for (producer, pending) in &group.in_transactions {
            for (topic, index) in pending.keys() {
                let position = all.entry((topic, *index)).or_insert_with(unread);
                position.pending_producer = Some(producer.to_string());
            }
        }
        let named = all.into_iter().filter_map(|((topic, index), position)| {
            Some(Position {
                topic: topic.to_owned(),
                partition: index.try_into().ok()?,
                ..position
            })
        });
        named.collect()
    }

    fn ms_since(&self, time_ms: i64) -> u64 {
        let now_ms = self.catalog.environment().clock.wall_ms();
        u64::try_from(now_ms.saturating_sub(time_ms)).unwrap_or(0)
    }
}

fn member(id: &str, client: &str, host: &str, assigned: &Named) -> ReaderMember {
    ReaderMember {
        id: id.to_owned(),
        client: client.to_owned(),
        host: host.trim_start_matches('/').to_owned(),
        partitions: assigned.iter().map(|(_, indexes)| indexes.len()).sum(),
        ..ReaderMember::default()
    }
}

/// The rebalance that waits for some of `members`, if there is one.
fn rebalance(state: State, members: &[Seen]) -> Option<Obstacle> {
    let age_ms = millis(members.iter().filter_map(|it| it.awaited).max()?);
    let who = some_of(members.iter().filter(|it| it.awaited.is_some()).map(|it| &it.member));
    let what = match state {
        State::PreparingRebalance => "join again",
        State::CompletingRebalance => "send the assignment",
        _ => "give up partitions",
    };
    let message = format!(
        "the rebalance waits for {who} to {what}; restart that consumer, or wait for its max.poll.interval.ms"
    );
    Some(Obstacle { reason: StuckReason::Rebalancing, message, age_ms })
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

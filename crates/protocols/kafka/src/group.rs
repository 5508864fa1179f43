//! The group coordinator: who is in which group, which generation it is in, and how far each has
//! read. A pure state machine; the broker performs its effects.
//!
//! Owns Kafka's classic group protocol, the consumer protocol (KIP-848) and the committed offsets of
//! one node's groups, as a replay of the offsets log (`docs/formats/consumer-offsets.md`). Does not own:
//! bytes of the wire, the log itself, whether a topic exists or a client may read it, the clock.
//!
//! ```text
//!               request                      persist(token, records)
//!   broker ----------------->  Coordinator  ------------------------>  log
//!          <-----------------               <------------------------
//!               reply                        persisted(token, written)
//! ```
//!
//! A response that rests on new state waits until that state is durable (invariant ACK-DURABLE), a
//! refusal likewise (REFUSE-DURABLE). Offset commits go to the log side by side. A record of a
//! group's members makes requests to that one group wait, so between two durable states nobody
//! sees it.
//!
//! What is as soft as in Apache Kafka: membership during a rebalance. A generation enters the log
//! with its assignment, so after a crash in a rebalance the group is as in the generation before,
//! and members it does not know join anew.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::clock::Entropy;

mod by_topic;
mod commit;
mod consume;
mod consumers;
mod coordinators;
mod embedded;
mod fields;
mod join;
mod kept;
mod member;
pub mod message;
mod migrate;
mod offsets;
mod outbox;
mod pending_offsets;
mod presence;
pub mod record;
mod replay;
mod report;
mod restarts;
mod roster;
pub mod settings;
mod settle;
mod share_groups;
mod size;
mod state;
mod sync;
#[cfg(test)]
mod tests;

pub use consumers::{
    ASSIGNORS, BucketWrite, Classic, Consumer, LEAVING, LEAVING_FOR_NOW, Share, Topics,
};
pub(crate) use coordinators::{Groups, OFFSETS_TOPIC};
pub(crate) use kept::{KeptOffsets, RESTORER};
pub use message::{Effect, Event, Now, Record, ReplyTo, Request, Response, Token, Written};
pub use replay::Loading;
pub(crate) use report::{Reporter, name_groups};
pub use settings::Settings;
pub(crate) use share_groups::{SHARE_LEADER, SHARE_TOOL};

use message::{Commit, InTransaction, State};

use crate::coordinator::memory::Room;
use crate::isolation::Ends;
use crate::partition::fence::Fences;
use crate::wire::{DescribedGroup, ErrorCode, LeaveGroupResponse};
use by_topic::GroupsByTopic;
use offsets::OffsetTable;
use outbox::{OffsetName, Outbox, Pending};
use settings::{
    GROUP_ID_BYTES_MAX, GROUPS_PER_RETENTION_STEP_MAX, RETENTION_RESUME_DELAY,
    TOMBSTONES_PER_BATCH_MAX,
};
use state::{Group, Turn};

/// All groups of one node, or of one partition of the offsets log. Made by [`Loading`].
pub struct Coordinator {
    settings: Settings,
    entropy: Arc<dyn Entropy>,
    topics: Arc<dyn Topics>,
    groups: BTreeMap<String, Group>,
    by_topic: GroupsByTopic,
    outbox: Outbox,
    /// Groups with offsets in open transactions, by producer.
    in_transactions: BTreeMap<i64, BTreeSet<String>>,
    /// The producer epochs of those transactions, unless they were loaded from the log.
    open_epochs: BTreeMap<i64, i16>,
    /// How many offsets have come into transactions, by replay or by request.
    pending_count: u64,
    ends: Ends,
    /// As the log has them.
    fences: Fences,
    /// When to look at which group's timers; one entry for each group that has any.
    timers: BTreeSet<(Duration, String)>,
    /// When to look for expired offsets next.
    retention_due: Duration,
    /// The group at which the look goes on; `None`: from the first.
    retention_cursor: Option<String>,
    /// See [`Loading::note_loss`].
    lacks_offsets_until_ms: i64,
    /// About the memory of all groups, and what the node has.
    bytes: usize,
    room: Room,
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordinator")
            .field("groups", &self.groups)
            .field("outbox", &self.outbox)
            .finish_non_exhaustive()
    }
}

impl Coordinator {
    fn empty(
        settings: Settings,
        entropy: Arc<dyn Entropy>,
        topics: Arc<dyn Topics>,
    ) -> Coordinator {
        Coordinator {
            settings,
            entropy,
            topics,
            groups: BTreeMap::new(),
            by_topic: GroupsByTopic::default(),
            outbox: Outbox::default(),
            in_transactions: BTreeMap::new(),
            open_epochs: BTreeMap::new(),
            pending_count: 0,
            ends: Ends::default(),
            fences: Fences::default(),
            timers: BTreeSet::new(),
            retention_due: Duration::ZERO,
            retention_cursor: None,
            lacks_offsets_until_ms: i64::MIN,
            bytes: 0,
            room: Room::default(),
        }
    }

    /// Takes an event; the result is to be performed in order. Leaves every group valid.
    ///
    /// An event that is late changes nothing but when its consequences come: timers fire on the
    /// first [`Event::Tick`] after they are due.
    pub fn apply(&mut self, now: Now, event: Event) -> Vec<Effect> {
        match event {
            Event::Request { reply_to, request } => self.request(now, reply_to, request),
            Event::Persisted { token, written } => {
                self.outbox.settle(token, written);
                self.settle(now);
            }
            Event::Tick => self.tick(now),
        }
        self.outbox.take_effects()
    }

    /// When the next [`Event::Tick`] is wanted, on the monotonic clock.
    #[must_use]
    pub fn next_deadline(&self) -> Duration {
        self.timers.first().map_or(self.retention_due, |(at, _)| self.retention_due.min(*at))
    }

    /// Batches handed to the log and not settled.
    #[must_use]
    pub fn in_flight_count(&self) -> usize {
        self.outbox.in_flight_count()
    }

    /// Shows all committed offsets: group, topic, partition and offset.
    pub fn each_committed(&self, mut show: impl FnMut(&str, &str, i32, i64)) {
        for (group_id, group) in &self.groups {
            for (topic, partition, slot) in group.offsets.slots() {
                if let Some(committed) = &slot.committed {
                    show(group_id, topic, partition, committed.offset);
                }
            }
        }
    }

    /// Checks what must hold between events, for tests and simulation.
    ///
    /// # Panics
    /// When it does not: a fault in this module.
    pub fn validate(&self) {
        for (group_id, group) in &self.groups {
            group.validate();
            assert!(group.offsets.slots().all(|(topic, ..)| self.by_topic.has(topic, group_id)));
            assert!(!group.is_vacant(), "{group_id}: kept without reason");
            let entry = group.wake.map(|at| self.timers.contains(&(at, group_id.clone())));
            assert_ne!(entry, Some(false), "{group_id}: timer lost");
            if !group.is_settling {
                assert!(group.wake <= group.earliest_timer().or(group.wake), "{group_id}: late");
                assert_eq!(group.wake.is_some(), group.earliest_timer().is_some(), "{group_id}");
            }
        }
        assert_eq!(self.bytes, self.groups.values().map(|it| it.counted_bytes).sum::<usize>());
        assert_eq!(self.timers.len(), self.groups.values().filter(|g| g.wake.is_some()).count());
    }

    fn request(&mut self, now: Now, to: ReplyTo, request: Request) {
        if !self.has_room_for(&request) {
            return self.outbox.reply(to, refuse(request, ErrorCode::CoordinatorLoadInProgress));
        }
        let group = request.group_id().and_then(|id| self.groups.get_mut(id));
        // Committed offsets are readable at any time: the table holds durable ones only.
        let reads_only = matches!(
            request,
            Request::FetchOffsets { .. }
                | Request::DescribeConsumers { .. }
                | Request::CountEnds { .. }
        );
        if let Some(group) = group.filter(|g| g.is_settling && !reads_only) {
            if group.deferred.len() < self.settings.deferred_requests_max {
                group.deferred.push_back((to, request));
            } else {
                self.outbox.reply(to, refuse(request, ErrorCode::CoordinatorLoadInProgress));
            }
            return;
        }
        match request {
            Request::Join(join) => {
                if let Err(code) = self.admit_join(&join) {
                    let member_id =
                        if code == ErrorCode::UnknownServerError { "" } else { &join.member_id };
                    self.outbox.reply(to, Response::refused_join(code, member_id));
                    return;
                }
                let group_id = join.group_id.clone();
                self.with_group(now, &group_id, |group, turn| group.join(turn, to, join));
            }
            Request::Consume(beat) => {
                let group_id = beat.group_id.clone();
                self.consume(now, &group_id, vec![(to, beat)]);
            }
            Request::Commit(commit) => {
                if let Err(code) = self.admit_commit(&commit) {
                    self.outbox.reply(to, refuse(Request::Commit(commit), code));
                    return;
                }
                let is_open = |it: &InTransaction| self.ends.has_none(it.producer_id, it.ends);
                if !commit.transaction.as_ref().is_none_or(is_open) {
                    self.outbox.reply(to, Response::Unverified);
                    return self.with_group(now, &commit.group_id, |_, _| {});
                }
                let group_id = commit.group_id.clone();
                self.with_group(now, &group_id, |group, turn| group.commit(turn, to, &commit));
            }
            Request::List => {
                let listings = self.groups.values().map(Group::listing).collect();
                self.outbox.reply(to, Response::List(listings));
            }
            Request::ForgetTopic { topics } => self.forget_pending(to, topics),
            Request::CountEnds { .. } => {
                self.outbox.reply(to, Response::Ends(self.ends.count()));
            }
            Request::EndTransaction(end) => self.end_transaction(now, to, end),
            request => self.request_of_existing(now, to, request),
        }
    }

    /// Requests that never bring a group into being.
    fn request_of_existing(&mut self, now: Now, to: ReplyTo, request: Request) {
        let group_id = request.group_id().unwrap_or_default().to_owned();
        // The group without a name has offsets, but no members.
        let needs_name = matches!(
            request,
            Request::Sync(_)
                | Request::Heartbeat(_)
                | Request::Leave(_)
                | Request::DeleteOffsets { .. }
        );
        if needs_name && group_id.is_empty() {
            return self.outbox.reply(to, refuse(request, ErrorCode::InvalidGroupId));
        }
        let doubts_absent = now.wall_ms < self.lacks_offsets_until_ms
            && matches!(request, Request::FetchOffsets { requires_stable: true, .. });
        let checked = |response| match response {
            Response::FetchOffsets(topics) if doubts_absent => {
                Response::FetchOffsets(offsets::with_absent_as_unstable(topics))
            }
            other => other,
        };
        if !self.groups.contains_key(&group_id) {
            return self.outbox.reply(to, checked(refuse_without_group(request)));
        }
        self.with_group(now, &group_id, |group, turn| match request {
            Request::Sync(sync) => group.sync(turn, to, sync),
            Request::Heartbeat(beat) => group.heartbeat(turn, to, &beat),
            Request::Leave(leave) => group.leave(turn, to, leave),
            Request::FetchOffsets { group: asked, requires_stable } => {
                turn.outbox.reply(to, checked(group.fetch_offsets(asked, requires_stable)));
            }
            // A client asks again in the way of the consumer protocol.
            Request::Describe { .. } if group.present_consumers().is_some() => {
                turn.outbox.reply(to, refuse_without_group(request));
            }
            Request::Describe { .. } => {
                turn.outbox.reply(to, Response::Describe(group.description()));
            }
            Request::DescribeConsumers { .. } => {
                let description = group.consumers_description();
                turn.outbox.reply(to, Response::DescribeConsumers(description));
            }
            Request::DeleteGroup { .. } => {
                if !group.is_empty() {
                    turn.outbox.reply(to, Response::DeleteGroup(ErrorCode::NonEmptyGroup));
                } else if !group.delete(turn, Some(to)) {
                    group.forget();
                    turn.outbox.reply(to, Response::DeleteGroup(ErrorCode::None));
                }
            }
            Request::DeleteOffsets { topics, .. } => group.delete_offsets(turn, to, topics),
            Request::Join(_)
            | Request::Consume(_)
            | Request::Commit(_)
            | Request::List
            | Request::ForgetTopic { .. }
            | Request::CountEnds { .. }
            | Request::EndTransaction(_) => {
                unreachable!("handled before")
            }
        });
    }

    /// Makes the group a first join comes to. An id that no group knows is not a first join.
    fn admit_join(&mut self, join: &message::Join) -> Result<(), ErrorCode> {
        join::check(join, &self.settings)?;
        if self.groups.contains_key(&join.group_id) {
            Ok(())
        } else if !join.member_id.is_empty() {
            Err(ErrorCode::UnknownMemberId)
        } else {
            self.create(&join.group_id)
        }
    }

    /// Makes the group of a consumer that manages its partitions itself. A generation of a group
    /// that does not exist is an old one.
    fn admit_commit(&mut self, commit: &Commit) -> Result<(), ErrorCode> {
        if commit.group_id.len() > GROUP_ID_BYTES_MAX {
            Err(ErrorCode::InvalidGroupId)
        } else if self.groups.contains_key(&commit.group_id) {
            Ok(())
        } else if commit.generation >= 0 {
            Err(ErrorCode::IllegalGeneration)
        } else {
            self.create(&commit.group_id)
        }
    }

    fn create(&mut self, group_id: &str) -> Result<(), ErrorCode> {
        if self.groups.len() >= self.settings.groups_max {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        self.groups.insert(group_id.to_owned(), Group::new(group_id));
        Ok(())
    }

    /// Lets `act` change a group, if there is one; then drops it if nothing is left of it, or sees
    /// to its timers.
    fn with_group(
        &mut self,
        now: Now,
        group_id: &str,
        act: impl FnOnce(&mut Group, &mut Turn<'_>),
    ) {
        let Some(group) = self.groups.get_mut(group_id) else { return };
        let mut turn = Turn {
            now,
            settings: &self.settings,
            entropy: &*self.entropy,
            topics: &*self.topics,
            outbox: &mut self.outbox,
        };
        let counted_bytes = group.counted_bytes;
        act(group, &mut turn);
        self.by_topic.follow(group_id, &mut group.offsets);
        let members =
            group.present_consumers().map_or(group.roster.members.len(), |it| it.members.len());
        group.restarts.follow(members, now.wall_ms);
        let vacant = group.is_vacant();
        group.counted_bytes = if vacant { 0 } else { group.bytes() };
        self.bytes = self.bytes - counted_bytes + group.counted_bytes;
        // PERF: a heartbeat puts a deadline off, and an early look costs little, so an entry is
        // replaced only when it would come too late.
        let wanted = if group.is_settling || vacant { None } else { group.earliest_timer() };
        let keeps =
            group.wake.is_some_and(|at| wanted.is_some_and(|w| at <= w && at > now.monotonic));
        if !keeps && wanted != group.wake {
            if let Some(at) = group.wake.take() {
                self.timers.remove(&(at, group_id.to_owned()));
            }
            if let Some(at) = wanted {
                group.wake = Some(at);
                self.timers.insert((at, group_id.to_owned()));
            }
        }
        if vacant {
            self.groups.remove(group_id);
        }
    }

    fn tick(&mut self, now: Now) {
        // Each group once, so that a timer of zero cannot hold the tick for ever.
        let due: Vec<String> = self
            .timers
            .iter()
            .take_while(|(at, _)| *at <= now.monotonic)
            .map(|(_, group_id)| group_id.clone())
            .collect();
        for group_id in due {
            self.with_group(now, &group_id, |group, turn| group.fire_timers(turn));
        }
        if self.retention_due <= now.monotonic {
            if self.retention_cursor.is_none() {
                self.expire_fences(now);
            }
            self.expire_offsets(now);
        }
    }

    /// One step of the look for expired offsets and unused groups.
    fn expire_offsets(&mut self, now: Now) {
        let from = self.retention_cursor.take().map_or(Bound::Unbounded, Bound::Included);
        let mut ids = self.groups.range::<String, _>((from, Bound::Unbounded)).map(|(id, _)| id);
        let step: Vec<String> = ids.by_ref().take(GROUPS_PER_RETENTION_STEP_MAX).cloned().collect();
        self.retention_cursor = ids.next().cloned();
        let mut left = TOMBSTONES_PER_BATCH_MAX;
        for group_id in step {
            let mut expired = 0;
            self.with_group(now, &group_id, |group, turn| {
                if group.is_settling {
                    return;
                }
                let offsets = group.expired(turn.now, turn.settings, left);
                expired = offsets.len();
                if expired > 0 {
                    let records = group.bury(&offsets);
                    turn.outbox.persist(records, Pending::Expired { offsets });
                }
            });
            self.delete_if_unused(now, &group_id);
            left -= expired;
            if left == 0 {
                // There may be more of this group.
                self.retention_cursor = Some(group_id);
                break;
            }
        }
        self.retention_due = now.monotonic
            + if self.retention_cursor.is_some() {
                RETENTION_RESUME_DELAY
            } else {
                self.settings.retention_check_interval
            };
    }

    /// Removes the offsets of deleted topics, a batch at a time, in order of group, topic and partition;
    /// answers when none is left after `last`, the last one removed so far.
    ///
    /// SUBTLE: looking again from the beginning until nothing is found looks simpler, but two such
    /// removals at once would each find the other's tombstones under way, for ever.
    fn forget_topics(
        &mut self,
        to: ReplyTo,
        topics: message::TopicNames,
        last: Option<&OffsetName>,
    ) {
        let mut offsets: Vec<OffsetName> = Vec::new();
        let mut records = Vec::new();
        let group_ids = self.by_topic.of(topics.iter()).into_iter();
        for group_id in group_ids.filter(|id| last.is_none_or(|last| last.group_id <= **id)) {
            let Some(group) = self.groups.get_mut(group_id) else { continue };
            let last = last.filter(|last| last.group_id == *group_id);
            let of_group: Vec<OffsetName> = group
                .offsets
                .partitions_of(&topics, last.map(|last| (last.topic.as_str(), last.partition)))
                .take(TOMBSTONES_PER_BATCH_MAX - offsets.len())
                .map(|(topic, partition)| group.offset_name(topic, partition))
                .collect();
            records.extend(group.bury(&of_group));
            offsets.extend(of_group);
        }
        if offsets.is_empty() {
            self.outbox.reply(to, Response::ForgetTopic(ErrorCode::None));
        } else {
            self.outbox.persist(records, Pending::ForgetTopic { topics, reply_to: to, offsets });
        }
    }
}

/// The response to a request about a group that does not exist.
fn refuse_without_group(request: Request) -> Response {
    match request {
        Request::FetchOffsets { group, .. } => {
            Response::FetchOffsets(OffsetTable::default().fetch_topics(group.topics))
        }
        Request::Describe { group_id } => Response::Describe(DescribedGroup {
            group_id,
            group_state: State::Dead.name().to_owned(),
            ..Default::default()
        }),
        Request::DescribeConsumers { .. } => Response::DescribeConsumers(None),
        Request::Leave(leave) => {
            let members = leave.members.into_iter().map(|it| it.left(ErrorCode::UnknownMemberId));
            Response::Leave(LeaveGroupResponse { members: members.collect(), ..Default::default() })
        }
        Request::DeleteGroup { .. } | Request::DeleteOffsets { .. } => {
            refuse(request, ErrorCode::GroupIdNotFound)
        }
        request => refuse(request, ErrorCode::UnknownMemberId),
    }
}

/// The same code for whatever was asked.
fn refuse(request: Request, code: ErrorCode) -> Response {
    match request {
        Request::Join(join) => Response::refused_join(code, &join.member_id),
        Request::Sync(_) => Response::Sync(code.into()),
        Request::Heartbeat(_) => Response::Heartbeat(code),
        Request::Leave(_) => Response::Leave(code.into()),
        Request::Consume(_) => Response::Consume(Err(code)),
        Request::Commit(commit) => Response::Commit(commit::refuse_commit(&commit, code)),
        Request::Describe { group_id } => {
            let mut description = Group::new(&group_id).description();
            description.error_code = code;
            Response::Describe(description)
        }
        Request::DeleteGroup { .. } => Response::DeleteGroup(code),
        Request::DeleteOffsets { .. } => Response::DeleteOffsets(Err(code)),
        Request::FetchOffsets { .. }
        | Request::DescribeConsumers { .. }
        | Request::List
        | Request::ForgetTopic { .. }
        | Request::CountEnds { .. }
        | Request::EndTransaction(_) => {
            unreachable!("waits for no group, so is never refused")
        }
    }
}

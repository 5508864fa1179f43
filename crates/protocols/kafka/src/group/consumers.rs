//! The members of a group of the consumer protocol (KIP-848): who reads what, and how that changes. Pure values; the log,
//! the timers and the responses are in `consume.rs`.
//!
//! ```text
//! a member comes, goes or subscribes anew; a topic comes, grows or goes
//!     -> the epoch of the group rises, and the target says who is to read what
//! each heartbeat takes its member one step towards the target:
//!     it gives up what others are to have -> it says that it did -> it gets what is free
//! ```
//!
//! INVARIANT: no two members have the same partition, except in a share group. See [`Consumers::validate`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::TopicId;
use thetis_types::{map_of, set_of};

use super::member::{clipped, timeout};
use super::message::{Commit, ConsumerHeartbeat, Consuming};
use super::settings::CONSUMER_SESSION_TIMEOUT;
use crate::wire::{ErrorCode, JoinGroupProtocol};

pub(super) mod assign;
pub(super) mod record;

pub use assign::ASSIGNORS;
use assign::{Assignor, Reader};

/// Partitions by the topic's id.
pub type Share = BTreeSet<(TopicId, i32)>;

/// Epoch in the heartbeat of a member that leaves.
pub const LEAVING: i32 = -1;
/// Epoch in the heartbeat of a static member that leaves and means to come back.
pub const LEAVING_FOR_NOW: i32 = -2;

/// Estimated memory of a topic's name in a subscription, and of a partition in an assignment.
pub(super) const ELEMENT_BYTES: usize = 96;

/// The topics that there are, as groups see them.
pub trait Topics: Send + Sync {
    /// Rises whenever a topic comes, changes or goes.
    fn changes(&self) -> u64;
    /// The id of a topic and the number of its partitions.
    fn find(&self, name: &str) -> Option<(TopicId, i32)>;
    /// How an offset of this topic that is committed now gets into a bucket.
    fn bucket_write(&self, name: &str) -> BucketWrite;
}

/// How the record of a commit gets into a bucket. A later variant promises more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum BucketWrite {
    /// It need not get there, so it costs no request.
    #[default]
    Never,
    /// It may be acknowledged before it is there.
    Later,
    /// It is acknowledged only when it is there.
    Awaited,
}

/// A member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consumer {
    /// The epoch of the group that it has caught up with; [`LEAVING_FOR_NOW`] while it is away.
    pub epoch: i32,
    /// The epoch before: a response with the present one may have been lost.
    pub previous_epoch: i32,
    /// Its static name.
    pub group_instance_id: Option<String>,
    /// Where it stands.
    pub rack_id: Option<String>,
    /// The client's name for itself.
    pub client_id: String,
    /// Where it connects from.
    pub client_host: String,
    /// Milliseconds that it may take to give up partitions.
    pub rebalance_timeout_ms: i32,
    /// Topics to which it subscribed by name.
    pub topics: BTreeSet<String>,
    /// The regular expression by which it subscribed.
    pub pattern: Option<String>,
    /// Topics that the expression matches and that it may know of.
    pub matched: BTreeSet<String>,
    /// The assignor that it wants.
    pub assignor: Option<String>,
    /// What it may read.
    pub assigned: Share,
    /// What it has to give up and may still read.
    pub revoking: Share,
    /// For each partition that it had before its present epoch, the first epoch in which it had it. It is not in the log:
    /// after a start, the member counts as having got all of them in the epoch that it has then.
    pub held_since: BTreeMap<(TopicId, i32), i32>,
    /// Set if it speaks the classic protocol.
    pub classic: Option<Classic>,
}

/// What only members of the classic protocol say of themselves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Classic {
    pub(super) session_timeout_ms: i32,
    /// Kept for the time when the group is a classic one again.
    pub(super) protocols: Vec<JoinGroupProtocol>,
}

impl Classic {
    /// The one that it wants most.
    pub(super) fn protocol(&self) -> Option<String> {
        self.protocols.first().map(|protocol| protocol.name.clone())
    }
}

impl Consumer {
    /// Its own, or the one that holds until a heartbeat or a start brings the group's.
    pub(super) fn session_timeout(&self) -> Duration {
        self.classic.as_ref().map_or(CONSUMER_SESSION_TIMEOUT, |it| timeout(it.session_timeout_ms))
    }

    fn subscribed(&self) -> impl Iterator<Item = &String> {
        self.topics.union(&self.matched)
    }
}

/// Who is to read what.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Target {
    /// The epoch of the group for which it was made; 0 after a start, when there is none yet.
    pub(super) epoch: i32,
    pub(super) shares: BTreeMap<String, Share>,
    assignor: Assignor,
    /// The topics that members subscribe to, as they were.
    topics: BTreeMap<String, (TopicId, i32)>,
    /// [`Topics::changes`] when they were looked at.
    seen: u64,
    /// About the memory of all subscriptions and assignments.
    pub(super) bytes: usize,
}

/// All members. The target is not in the log: after a start it is made anew from what members have, so nothing moves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Consumers {
    /// Rises with each change of the members, of what they subscribe to, or of the topics.
    pub(super) epoch: i32,
    pub(super) members: BTreeMap<String, Arc<Consumer>>,
    pub(super) target: Arc<Target>,
    /// The target does not suit the members any more.
    is_changed: bool,
    /// A share group (KIP-932): each member has all partitions of its topics, whose leaders share the records out.
    pub(super) is_share: bool,
}

impl Consumers {
    /// A group of members that have partitions already. One that several claim stays with the first to which it is assigned.
    pub(super) fn of(epoch: i32, mut members: Vec<(String, Consumer)>) -> Consumers {
        let mut taken = Share::new();
        members.iter_mut().for_each(|(_, member)| member.assigned.retain(|it| taken.insert(*it)));
        members.iter_mut().for_each(|(_, member)| member.revoking.retain(|it| taken.insert(*it)));
        let members = map_of(members.into_iter().map(|(id, member)| (id, Arc::new(member))));
        Consumers { epoch, members, target: Arc::default(), is_changed: true, is_share: false }
    }

    /// The member with this id. If it names an instance, it must be the one that holds it.
    pub(super) fn member(
        &self,
        id: &str,
        instance: Option<&str>,
    ) -> Result<&Arc<Consumer>, ErrorCode> {
        match instance.map(|instance| self.holder_of(instance)) {
            Some(None) => Err(ErrorCode::UnknownMemberId),
            Some(Some(holder)) if holder != id => Err(ErrorCode::FencedInstanceId),
            _ => self.members.get(id).ok_or(ErrorCode::UnknownMemberId),
        }
    }

    /// As [`Consumers::hear`], for the join of a classic member. `is_first`: it came without an id.
    pub(super) fn hear_classic(
        &mut self,
        beat: &ConsumerHeartbeat,
        classic: Classic,
        is_first: bool,
        size_max: usize,
    ) -> Result<(), ErrorCode> {
        let instance = beat.group_instance_id.as_deref();
        let holder = instance.and_then(|instance| self.holder_of(instance)).cloned();
        let is_common = |protocol: &JoinGroupProtocol| {
            let others = self
                .members
                .iter()
                .filter(|(id, _)| *id != holder.as_ref().unwrap_or(&beat.member_id));
            let mut others = others.filter_map(|(_, member)| member.classic.as_ref());
            others.all(|other| other.protocols.iter().any(|it| it.name == protocol.name))
        };
        if !classic.protocols.iter().any(is_common) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        // Ids that were handed out are not remembered. A member that was removed must learn that it lost its partitions.
        let may_be_new =
            is_first || instance.is_none() && beat.owned.as_ref().is_none_or(Share::is_empty);
        match self.member(&beat.member_id, instance) {
            Ok(_) => {}
            Err(_) if may_be_new => self.join(beat, holder, size_max)?,
            Err(code) => return Err(code),
        }
        self.update(beat, Some(classic));
        Ok(())
    }

    /// Takes over what a member says of itself. [`Consumers::retarget`] and [`Consumers::response`] come next.
    pub(super) fn hear(
        &mut self,
        beat: &ConsumerHeartbeat,
        size_max: usize,
    ) -> Result<(), ErrorCode> {
        let instance = beat.group_instance_id.as_deref();
        if beat.epoch == 0 {
            let holder = instance.and_then(|instance| self.holder_of(instance)).cloned();
            let other = holder
                .as_ref()
                .filter(|it| **it != beat.member_id)
                .and_then(|it| self.members.get(it));
            // Static members of the classic protocol do not say that they leave.
            if other.is_some_and(|it| it.epoch != LEAVING_FOR_NOW && it.classic.is_none()) {
                return Err(ErrorCode::UnreleasedInstanceId);
            }
            self.join(beat, holder, size_max)?;
        } else {
            let member = self.member(&beat.member_id, instance)?;
            match beat.epoch {
                LEAVING => {
                    self.remove(&beat.member_id);
                    return Ok(());
                }
                LEAVING_FOR_NOW => {
                    let away = Consumer {
                        epoch: LEAVING_FOR_NOW,
                        revoking: Share::new(),
                        ..Consumer::clone(member)
                    };
                    self.members.insert(beat.member_id.clone(), Arc::new(away));
                    return Ok(());
                }
                epoch if epoch == member.epoch => {}
                // The response with the present epoch was lost.
                epoch if epoch == member.previous_epoch && epoch < member.epoch => {
                    let owned = beat.owned.as_ref();
                    if !self.is_share
                        && !owned.is_some_and(|owned| owned.is_subset(&member.assigned))
                    {
                        return Err(ErrorCode::FencedMemberEpoch);
                    }
                }
                _ => return Err(ErrorCode::FencedMemberEpoch),
            }
        }
        self.update(beat, None);
        Ok(())
    }

    /// Makes room for a member that begins and so reads nothing yet.
    fn join(
        &mut self,
        beat: &ConsumerHeartbeat,
        holder: Option<String>,
        size_max: usize,
    ) -> Result<(), ErrorCode> {
        let before = match holder.filter(|holder| *holder != beat.member_id) {
            None => self.members.get(&beat.member_id).cloned(),
            Some(holder) => {
                // The member that takes its place gets its share.
                let before = self.members.remove(&holder);
                let target = Arc::make_mut(&mut self.target);
                if let Some(share) = target.shares.remove(&holder) {
                    target.shares.insert(beat.member_id.clone(), share);
                }
                before
            }
        };
        if before.is_none() {
            if self.members.len() >= size_max {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            self.is_changed = true;
        }
        let member = Consumer {
            epoch: 0,
            previous_epoch: 0,
            assigned: Share::new(),
            revoking: Share::new(),
            held_since: BTreeMap::new(),
            ..before.map_or_else(Consumer::default, |before| Consumer::clone(&before))
        };
        self.members.insert(beat.member_id.clone(), Arc::new(member));
        Ok(())
    }

    fn update(&mut self, beat: &ConsumerHeartbeat, classic: Option<Classic>) {
        let Some(before) = self.members.get(&beat.member_id).cloned() else { return };
        let mut member = Consumer::clone(&before);
        member.classic = classic;
        member.client_id = clipped(&beat.client_id);
        member.client_host = clipped(&beat.client_host);
        if beat.group_instance_id.is_some() {
            member.group_instance_id.clone_from(&beat.group_instance_id);
        }
        if beat.rack_id.is_some() {
            member.rack_id.clone_from(&beat.rack_id);
        }
        if let Some(timeout) = beat.rebalance_timeout_ms {
            member.rebalance_timeout_ms = timeout;
        }
        if let Some(topics) = &beat.topics {
            member.topics = set_of(topics.iter().cloned());
        }
        if let Some(pattern) = &beat.pattern {
            member.pattern = Some(pattern.clone()).filter(|pattern| !pattern.is_empty());
        }
        match (&member.pattern, &beat.matches) {
            (None, _) => member.matched.clear(),
            (Some(_), Some(matches)) => member.matched.clone_from(&matches.topics),
            (Some(_), None) => {}
        }
        if beat.assignor.is_some() {
            member.assignor.clone_from(&beat.assignor);
        }
        self.is_changed |= member.topics != before.topics
            || member.matched != before.matched
            || member.assignor != before.assignor;
        if member != *before {
            self.members.insert(beat.member_id.clone(), Arc::new(member));
        }
    }

    pub(super) fn remove(&mut self, member_id: &str) {
        if self.members.remove(member_id).is_some() {
            Arc::make_mut(&mut self.target).shares.remove(member_id);
            self.is_changed = true;
        }
    }

    pub(super) fn holder_of(&self, instance: &str) -> Option<&String> {
        let holds = |member: &Consumer| member.group_instance_id.as_deref() == Some(instance);
        self.members.iter().find(|(_, member)| holds(member)).map(|(id, _)| id)
    }

    /// Topics that members subscribe to.
    pub(super) fn subscribed(&self) -> BTreeSet<&str> {
        let members = self.members.values();
        set_of(members.flat_map(|member| member.subscribed()).map(String::as_str))
    }

    /// Makes a new target if the members or their topics have changed.
    pub(super) fn retarget(&mut self, topics: &dyn Topics) {
        let seen = topics.changes();
        let is_current = self.target.epoch == self.epoch && self.target.seen == seen;
        if !self.is_changed && (is_current || self.members.is_empty()) {
            return;
        }
        let found = |name: &str| Some((name.to_owned(), topics.find(name)?));
        let known = map_of(self.subscribed().into_iter().filter_map(found));
        let is_same = self.target.epoch == self.epoch && self.target.topics == known;
        if !self.is_changed && is_same {
            Arc::make_mut(&mut self.target).seen = seen;
            return;
        }
        let nothing = Share::new();
        let readers = self.members.iter().map(|(id, member)| Reader {
            topics: set_of(member.subscribed().filter_map(|name| Some(known.get(name)?.0))),
            // What it is to have by the last target, or has.
            has: match self.target.epoch {
                0 => &member.assigned,
                _ => self.target.shares.get(id).unwrap_or(&nothing),
            },
            order: (member.group_instance_id.as_deref(), id),
        });
        let readers: Vec<Reader<'_>> = readers.collect();
        let assignor = self.wanted_assignor();
        let shares = assignor.assign(&known.values().copied().collect(), &readers);
        let names: usize = self.members.values().map(|it| names_bytes(it.subscribed())).sum();
        let bytes = names + ELEMENT_BYTES * shares.iter().map(Share::len).sum::<usize>();
        let shares = map_of(self.members.keys().cloned().zip(shares));
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.is_changed = false;
        let epoch = self.epoch;
        self.target = Arc::new(Target { epoch, shares, assignor, topics: known, seen, bytes });
    }

    /// The assignor that most members want who want one.
    fn wanted_assignor(&self) -> Assignor {
        if self.is_share {
            return Assignor::Simple;
        }
        let mut votes: BTreeMap<Assignor, usize> = BTreeMap::new();
        for name in self.members.values().filter_map(|member| member.assignor.as_deref()) {
            *votes.entry(Assignor::named(name).unwrap_or_default()).or_default() += 1;
        }
        let most = votes
            .into_iter()
            .max_by_key(|(assignor, votes)| (*votes, std::cmp::Reverse(*assignor)));
        most.map_or_else(Assignor::default, |(assignor, _)| assignor)
    }

    /// Takes the member one step towards the target, and tells it where it is now.
    pub(super) fn response(&mut self, beat: &ConsumerHeartbeat) -> Consuming {
        let member_id = beat.member_id.clone();
        let Some(before) = self.members.get(&member_id).filter(|_| beat.epoch >= 0) else {
            return Consuming { member_id, epoch: beat.epoch, share: None, waits: false };
        };
        let member = self.next_step(&member_id, before, beat.owned.as_ref());
        // A client that says everything is not sure what it has.
        let says_all = beat.rebalance_timeout_ms.is_some()
            && (beat.topics.is_some() || beat.pattern.is_some())
            && beat.owned.is_some();
        let says_all =
            says_all || self.is_share && (beat.topics.is_some() || beat.epoch != member.epoch);
        let share =
            (says_all || member.assigned != before.assigned).then(|| member.assigned.clone());
        let wanted = self.target.shares.get(&member_id);
        let waits = wanted.is_some_and(|wanted| !wanted.is_subset(&member.assigned));
        let epoch = member.epoch;
        let response = Consuming { member_id: member_id.clone(), epoch, share, waits };
        if member != **before {
            self.members.insert(member_id, Arc::new(member));
        }
        response
    }

    /// A member after the next step. `owned` is what it says it reads; `None`: as it said before.
    fn next_step(&self, id: &str, before: &Consumer, owned: Option<&Share>) -> Consumer {
        let mut member = before.clone();
        let has_given_up = |share: &Share| {
            self.is_share || share.is_empty() || owned.is_some_and(|owned| owned.is_disjoint(share))
        };
        if !has_given_up(&member.revoking) {
            return member;
        }
        member.revoking.clear();
        let nothing = Share::new();
        let wanted = self.target.shares.get(id).unwrap_or(&nothing);
        let surplus: Share = member.assigned.difference(wanted).copied().collect();
        member.assigned.retain(|partition| wanted.contains(partition));
        if !has_given_up(&surplus) {
            member.revoking = surplus;
            return member;
        }
        let missing = wanted.difference(&before.assigned).copied();
        member.assigned.extend(missing.filter(|partition| self.is_free(partition, id)));
        if member.epoch != self.target.epoch {
            let since = |it| before.held_since.get(it).copied().unwrap_or(before.epoch);
            let kept = before.assigned.intersection(wanted);
            member.held_since = kept.map(|it| (*it, since(it))).collect();
            member.previous_epoch = member.epoch;
            member.epoch = self.target.epoch;
        }
        member
    }

    /// Whether a member could come nearer to the target now.
    pub(super) fn has_step(&self, id: &str) -> bool {
        self.members.get(id).is_some_and(|member| {
            !member.revoking.is_empty() || self.next_step(id, member, None) != **member
        })
    }

    /// Whether no other member reads a partition.
    fn is_free(&self, partition: &(TopicId, i32), id: &str) -> bool {
        self.is_share
            || self.members.iter().all(|(other, member)| {
                other == id
                    || !member.assigned.contains(partition) && !member.revoking.contains(partition)
            })
    }

    /// Whether a member may commit or read offsets with this epoch.
    pub(super) fn check(&self, id: &str, epoch: i32) -> Result<(), ErrorCode> {
        match self.member(id, None)? {
            member if member.epoch == epoch => Ok(()),
            member if member.classic.is_some() => Err(ErrorCode::IllegalGeneration),
            _ => Err(ErrorCode::StaleMemberEpoch),
        }
    }

    /// As [`Consumers::check`], but an earlier epoch is enough for partitions that the member has had ever since (KIP-1251).
    /// A commit often crosses the heartbeat that raises the epoch, and a refusal would abort its transaction.
    pub(super) fn check_commit(
        &self,
        commit: &Commit,
        topics: &dyn Topics,
    ) -> Result<(), ErrorCode> {
        let member = self.member(&commit.member_id, None)?;
        let was_held = |(topic, partition): (&str, i32)| {
            let since =
                topics.find(topic).and_then(|(id, _)| member.held_since.get(&(id, partition)));
            since.is_some_and(|since| *since <= commit.generation)
        };
        if member.classic.is_none()
            && commit.generation < member.epoch
            && commit.partitions().all(was_held)
        {
            return Ok(());
        }
        self.check(&commit.member_id, commit.generation)
    }

    /// The state's name in Apache Kafka.
    pub(super) fn state(&self) -> &'static str {
        let is_settled = |(id, member): (&String, &Arc<Consumer>)| {
            member.revoking.is_empty()
                && member.epoch == self.target.epoch
                && self.target.shares.get(id) == Some(&member.assigned)
        };
        if self.members.is_empty() {
            "Empty"
        } else if self.is_share {
            "Stable"
        } else if self.target.epoch != self.epoch {
            "Assigning"
        } else if !self.members.iter().all(is_settled) {
            "Reconciling"
        } else {
            "Stable"
        }
    }

    pub(super) fn assignor(&self) -> &'static str {
        if self.is_share { Assignor::Simple } else { self.target.assignor }.name()
    }

    /// Checks what must hold between events.
    ///
    /// # Panics
    /// When it does not: a fault in this module.
    pub(super) fn validate(&self) {
        let mut held = Share::new();
        for (id, member) in &self.members {
            for partition in member.assigned.iter().chain(&member.revoking) {
                assert!(
                    self.is_share || held.insert(*partition),
                    "{id}: {partition:?} has two readers"
                );
            }
            assert!(member.epoch <= self.epoch, "{id}: ahead of its group");
        }
    }
}

/// Estimated memory of the names in a subscription.
pub(super) fn names_bytes<'a>(names: impl IntoIterator<Item = &'a String>) -> usize {
    names.into_iter().map(|name| ELEMENT_BYTES + name.len()).sum()
}

//! Reading as a member of a consumer group, with the classic protocol and the assignor `range`, which every server and
//! client has. Owns joining, heartbeats, commits and leaving.
//!
//! Only records that the caller has finished with are committed, so each is read at least once. Heartbeats are sent
//! between fetches: a caller that pauses for longer than the session loses its partitions, and joins again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_kafka::group::record::{
    assigned_partitions, assignment, subscribed_topics, subscription,
};
use thetis_kafka::wire::{
    Call, ErrorCode, HeartbeatRequest, JoinGroupMember, JoinGroupProtocol, JoinGroupRequest,
    LeaveGroupRequest, LeavingMember, SyncGroupAssignment, SyncGroupRequest,
};
use thetis_types::clock::Clock;
use thetis_types::map_of;

use super::groups::{OFFSET_COMMIT_VERSION_MAX, commit_request};
use super::topics::wait_ms;
use super::{Client, ClientError, Consumer, Fetched, Offsets};

/// How long the group waits for a member that is silent, or has yet to join a rebalance.
const SESSION: Duration = Duration::from_secs(45);
/// How long other members may delay a rebalance; their default `max.poll.interval.ms`.
const REBALANCE_WAIT: Duration = Duration::from_secs(300);
/// The time between two heartbeats, each after a commit.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// How often the leader of a group looks for new partitions.
const PARTITIONS_CHECK_EVERY: Duration = Duration::from_secs(10);
const PROTOCOL_TYPE: &str = "consumer";
const ASSIGNOR: &str = "range";

/// Partitions by topic.
type Assigned = Vec<(String, Vec<i32>)>;

/// Makes a [`Consumer`] read the partitions that a group gives it.
pub struct Membership {
    group: String,
    /// Empty until the coordinator has given one.
    id: String,
    /// `None` while it has to join.
    generation: Option<i32>,
    coordinator: Option<i32>,
    /// How far the caller has finished, and how much of that is committed.
    finished: Offsets,
    committed: Offsets,
    /// For the leader, the number of partitions of each topic that it has assigned.
    partition_counts: BTreeMap<String, usize>,
    clock: Arc<dyn Clock>,
    heartbeat_due: Duration,
    partitions_check_due: Duration,
}

impl Membership {
    /// A member that joins at the first read.
    pub fn new(group: &str, clock: Arc<dyn Clock>) -> Membership {
        Membership {
            group: group.to_owned(),
            id: String::new(),
            generation: None,
            coordinator: None,
            finished: Offsets::new(),
            committed: Offsets::new(),
            partition_counts: BTreeMap::new(),
            clock,
            heartbeat_due: Duration::ZERO,
            partitions_check_due: PARTITIONS_CHECK_EVERY,
        }
    }

    /// As [`Consumer::next`], from the partitions of this member.
    pub fn next(
        &mut self,
        consumer: &mut Consumer,
        count_max: usize,
    ) -> Result<Option<Vec<Fetched>>, ClientError> {
        let in_step = match self.generation {
            Some(generation) => self.heartbeat(&mut consumer.client, generation),
            None => self.join(consumer),
        };
        match in_step {
            Err(ClientError::Refused { code: ErrorCode::UnknownMemberId, .. }) => {
                (self.id, self.generation) = (String::new(), None);
            }
            Err(ClientError::Refused {
                code: ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration,
                ..
            }) => self.generation = None,
            other => other?,
        }
        if self.generation.is_some() { consumer.next(count_max) } else { Ok(Some(Vec::new())) }
    }

    /// The caller has finished with all records so far, so they may be committed.
    pub fn finish(&mut self, consumer: &Consumer) {
        self.finished = consumer.offsets();
    }

    /// Commits, and hands the partitions to the other members.
    pub fn leave(mut self, consumer: &mut Consumer) -> Result<(), ClientError> {
        let client = &mut consumer.client;
        let committed = self.generation.map_or(Ok(()), |it| self.commit(client, it));
        if let Some(coordinator) = self.coordinator {
            let member = LeavingMember { member_id: self.id.clone(), ..LeavingMember::default() };
            let request = LeaveGroupRequest {
                group_id: self.group,
                member_id: self.id,
                members: vec![member],
            };
            // If this fails, the member leaves when its session ends.
            let _ = client.ask_node(coordinator, &request, i16::MAX, Duration::ZERO);
        }
        committed
    }

    fn join(&mut self, consumer: &mut Consumer) -> Result<(), ClientError> {
        let metadata = subscription(&consumer.topic_names());
        let client = &mut consumer.client;
        let request = JoinGroupRequest {
            group_id: self.group.clone(),
            session_timeout_ms: wait_ms(SESSION),
            rebalance_timeout_ms: wait_ms(SESSION),
            member_id: self.id.clone(),
            protocol_type: PROTOCOL_TYPE.to_owned(),
            protocols: vec![JoinGroupProtocol { name: ASSIGNOR.to_owned(), metadata }],
            ..JoinGroupRequest::default()
        };
        let slow = (i16::MAX, REBALANCE_WAIT);
        let joined = self.ask(client, "join", &request, slow, |it| match it.error_code {
            ErrorCode::MemberIdRequired => ErrorCode::None,
            code => code,
        })?;
        self.id = joined.member_id;
        if joined.error_code == ErrorCode::MemberIdRequired {
            return Ok(());
        }
        let request = SyncGroupRequest {
            group_id: self.group.clone(),
            generation_id: joined.generation_id,
            member_id: self.id.clone(),
            protocol_type: Some(PROTOCOL_TYPE.to_owned()),
            protocol_name: joined.protocol_name,
            assignments: self.assign(client, &joined.members)?,
            ..SyncGroupRequest::default()
        };
        let synced = self.ask(client, "join", &request, slow, |it| it.error_code)?;
        let committed = client.retrying(|client| {
            let coordinator = client.find_coordinator(&self.group)?;
            client.committed_at(&self.group, coordinator)
        })?;
        consumer
            .assign(&assigned_partitions(&synced.assignment).unwrap_or_default(), &committed)?;
        (self.finished, self.committed) = (consumer.offsets(), committed);
        self.generation = Some(joined.generation_id);
        Ok(())
    }

    /// The assignment of each member. Only the leader is told of any.
    fn assign(
        &mut self,
        client: &mut Client,
        members: &[JoinGroupMember],
    ) -> Result<Vec<SyncGroupAssignment>, ClientError> {
        let topics =
            |member: &JoinGroupMember| subscribed_topics(&member.metadata).unwrap_or_default();
        let members = map_of(members.iter().map(|it| (it.member_id.clone(), topics(it))));
        self.partition_counts = partition_counts(client, members.values().flatten())?;
        let assigned = ranges(&members, &self.partition_counts).into_iter();
        Ok(Vec::from_iter(assigned.map(|(member_id, partitions)| SyncGroupAssignment {
            member_id,
            assignment: assignment(&partitions),
        })))
    }

    fn heartbeat(&mut self, client: &mut Client, generation: i32) -> Result<(), ClientError> {
        let now = self.clock.monotonic();
        if now < self.heartbeat_due {
            return Ok(());
        }
        self.heartbeat_due = now + HEARTBEAT_EVERY;
        // First, so that the next owner of a partition goes on where this one has stopped.
        self.commit(client, generation)?;
        let request = HeartbeatRequest {
            group_id: self.group.clone(),
            generation_id: generation,
            member_id: self.id.clone(),
            ..HeartbeatRequest::default()
        };
        self.ask(client, "stay in", &request, (i16::MAX, Duration::ZERO), |it| it.error_code)?;
        if now >= self.partitions_check_due {
            self.partitions_check_due = now + PARTITIONS_CHECK_EVERY;
            if partition_counts(client, self.partition_counts.keys())? != self.partition_counts {
                self.generation = None;
            }
        }
        Ok(())
    }

    fn commit(&mut self, client: &mut Client, generation: i32) -> Result<(), ClientError> {
        if self.finished == self.committed || self.finished.is_empty() {
            return Ok(());
        }
        let mut request = commit_request(&self.group, &self.finished);
        (request.generation_id_or_member_epoch, request.member_id) = (generation, self.id.clone());
        let limits = (OFFSET_COMMIT_VERSION_MAX, Duration::ZERO);
        self.ask(client, "commit the offsets of", &request, limits, |response| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            let mut codes = partitions.map(|partition| partition.error_code);
            codes.find(|code| *code != ErrorCode::None).unwrap_or(ErrorCode::None)
        })?;
        self.committed = self.finished.clone();
        Ok(())
    }

    /// Asks the coordinator, and looks for it again when it has moved.
    fn ask<R: Call>(
        &mut self,
        client: &mut Client,
        verb: &str,
        request: &R,
        (version_max, wait): (i16, Duration),
        code_of: impl Fn(&R::Response) -> ErrorCode,
    ) -> Result<R::Response, ClientError> {
        client.retrying(|client| {
            let coordinator = match self.coordinator.take() {
                Some(node) => node,
                None => client.find_coordinator(&self.group)?,
            };
            let response = client.ask_node(coordinator, request, version_max, wait)?;
            let code = code_of(&response);
            self.coordinator = (!code.retriable()).then_some(coordinator);
            ClientError::check(code, None, || format!("{verb} group {}", self.group))?;
            Ok(response)
        })
    }
}

/// The number of partitions of each topic; 0 for one that does not exist.
fn partition_counts<'a>(
    client: &mut Client,
    topics: impl Iterator<Item = &'a String>,
) -> Result<BTreeMap<String, usize>, ClientError> {
    let mut counts = map_of(topics.map(|name| (name.clone(), 0)));
    for (name, count) in &mut counts {
        let found = client.retrying(|client| client.metadata(Some((name, false))))?;
        *count = found.topics.iter().map(|topic| topic.partitions.len()).sum();
    }
    Ok(counts)
}

/// Gives each subscriber of a topic a run of its partitions; the first ones get one more if they do not divide evenly.
fn ranges(
    members: &BTreeMap<String, Vec<String>>,
    partition_counts: &BTreeMap<String, usize>,
) -> BTreeMap<String, Assigned> {
    let mut assigned = map_of(members.keys().map(|id| (id.clone(), Assigned::new())));
    for (topic, count) in partition_counts {
        let subscribers =
            Vec::from_iter(assigned.iter_mut().filter(|(id, _)| members[*id].contains(topic)));
        let (shares, mut partitions) = (subscribers.len(), 0..);
        for (index, (_, own)) in subscribers.into_iter().enumerate() {
            let share = count / shares + usize::from(index < count % shares);
            if share > 0 {
                own.push((topic.clone(), partitions.by_ref().take(share).collect()));
            }
        }
    }
    assigned
}

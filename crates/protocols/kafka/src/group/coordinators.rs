//! The group coordinators of this node: one state machine for each partition of the offsets topic that it leads.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, CatalogError, HookError, TopicId};
use thetis_stream::Stream;
use thetis_types::StreamId;
use tokio::sync::mpsc::unbounded_channel;

use super::message::TopicNames;
use super::record::{Key, decode_key};
use super::{
    BucketWrite, Coordinator, Effect, Event, Loading, Now, Record, Request, Response, Settings,
    Topics,
};
use crate::configs::GroupConfigs;
use crate::coordinator::backup::{self, Waits};
use crate::coordinator::memory::{CoordinatorMemory, Room};
use crate::coordinator::{Coordinators, Machine, Unreachable};
use crate::partition::{ActiveProducer, End};
use crate::wire::ErrorCode;

/// The topic that holds group state.
pub(crate) const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// How often, and with what pause, a deletion looks whether the offsets that it has to save are final.
const SETTLE_LOOKS_MAX: u32 = 40;
const SETTLE_PAUSE: Duration = Duration::from_millis(50);

impl Machine for Coordinator {
    const TOPIC: &'static str = OFFSETS_TOPIC;
    const WAITS_FOR_BACKUP: Waits = Waits::Response;
    type Request = Request;
    type Response = Response;
    type Task = Infallible;
    type Loading = (Loading, Arc<GroupConfigs>);
    type Settings = (Settings, Arc<GroupConfigs>);

    fn load((settings, configs): &Self::Settings, catalog: &Arc<Catalog>) -> Self::Loading {
        let entropy = catalog.environment().entropy.clone();
        (Loading::new(settings.clone(), entropy, catalog.clone()), configs.clone())
    }

    fn replay((loading, _): &mut Self::Loading, record: &Record) -> Result<(), String> {
        loading.replay(record).map_err(|error| error.to_string())
    }

    fn note_loss((loading, _): &mut Self::Loading, before_ms: i64) {
        if loading.note_loss(before_ms) {
            tracing::warn!(
                "committed offsets may be lost, so some consumers without one wait; restore the damaged records, reset their groups, or set group.skip_lost_offsets"
            );
        }
    }

    fn start((loading, configs): Self::Loading, now: Now) -> Coordinator {
        let config_of = configs.for_many();
        loading.start_with(now, |group_id, is_share| {
            let config = config_of(group_id);
            let times = if is_share { config.share } else { config.consumer };
            times.session_timeout
        })
    }

    fn apply(&mut self, now: Now, event: Event) -> Vec<Effect> {
        self.apply(now, event)
    }

    fn next_deadline(&self) -> Duration {
        self.next_deadline()
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    fn topics_of(record: &Record) -> Vec<String> {
        match decode_key(&record.key) {
            Ok(Key::Offset { topic, .. } | Key::Pending { topic, .. }) => vec![topic],
            _ => Vec::new(),
        }
    }

    fn may_repeat_write(request: &Request) -> bool {
        matches!(
            request,
            Request::EndTransaction(_)
                | Request::DeleteOffsets { .. }
                | Request::DeleteGroup { .. }
        )
    }

    fn topics_of_repeat(request: &Request) -> Vec<String> {
        match request {
            Request::Commit(commit) => commit.topics.iter().map(|it| it.name.clone()).collect(),
            _ => Vec::new(),
        }
    }

    /// The node that deletes a topic may stall until another one has finished the deletion, and the name has a new topic.
    fn without_outdated(catalog: &Catalog, mut request: Request) -> Request {
        let has_successor = |topic: &String| catalog.deletions.is_superseded(topic);
        if let Request::ForgetTopic { topics } = &mut request
            && topics.iter().any(has_successor)
        {
            Arc::make_mut(topics).retain(|topic| !has_successor(topic));
        }
        request
    }
}

impl Topics for Catalog {
    fn changes(&self) -> u64 {
        self.registry.changes()
    }

    fn find(&self, name: &str) -> Option<(TopicId, i32)> {
        let topic = self.get(name)?;
        Some((topic.id, i32::try_from(topic.partition_count()).unwrap_or(i32::MAX)))
    }

    fn bucket_write(&self, name: &str) -> BucketWrite {
        let log = self.get(OFFSETS_TOPIC).map(|it| it.config().profile);
        let is_in_bucket = backup::is_in_bucket(self, name);
        if log.is_some_and(|it| it.awaits_objects())
            || (is_in_bucket && !backup::has_chosen_profile(self, OFFSETS_TOPIC))
        {
            BucketWrite::Awaited
        } else if is_in_bucket || log.is_some_and(|it| it.needs_objects()) {
            BucketWrite::Later
        } else {
            BucketWrite::Never
        }
    }
}

/// All groups of this node: those whose partitions of the offsets topic it serves.
pub(crate) struct Groups {
    catalog: Arc<Catalog>,
    pub(crate) coordinators: Coordinators<Coordinator>,
}

impl Groups {
    /// Loads the partitions of the offsets topic that are here.
    pub(crate) fn open(
        catalog: &Arc<Catalog>,
        settings: Settings,
        configs: Arc<GroupConfigs>,
        partition_count: u32,
        memory: Arc<CoordinatorMemory>,
    ) -> Result<Groups, CatalogError> {
        let (tasks, _) = unbounded_channel();
        let coordinators =
            Coordinators::open(catalog, (settings, configs), partition_count, tasks, memory)?;
        Ok(Groups { catalog: catalog.clone(), coordinators })
    }

    /// Asks the coordinator of the request's group.
    pub(crate) async fn ask(&self, request: Request) -> Result<Response, Unreachable> {
        let group = request.group_id().unwrap_or_default().to_owned();
        self.coordinators.ask(&group, request).await
    }

    /// Tells the groups of a partition of the offsets topic that a transaction has ended.
    pub(crate) async fn end_transaction(&self, index: i32, end: End) -> Result<(), ErrorCode> {
        let index = usize::try_from(index).map_err(|_| ErrorCode::UnknownTopicOrPartition)?;
        match self.coordinators.ask_partition(index, Request::EndTransaction(end)).await {
            Ok(Response::EndTransaction(ErrorCode::None)) => Ok(()),
            Ok(Response::EndTransaction(
                code @ (ErrorCode::InvalidProducerEpoch | ErrorCode::TransactionCoordinatorFenced),
            )) => Err(code),
            Ok(_) | Err(Unreachable::NotAvailable) => Err(ErrorCode::CoordinatorNotAvailable),
            Err(Unreachable::Elsewhere) => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    /// The producers with open transactions in a partition of the offsets topic.
    pub(crate) fn active_producers(&self, partition: StreamId) -> Vec<ActiveProducer> {
        let mut active = Vec::new();
        self.coordinators.each(|stream, coordinator| {
            if stream.id() == partition {
                active = coordinator.active_producers();
            }
        });
        active
    }

    /// Other partitions of the offsets topic are served here than before.
    pub(crate) async fn follow(&self) {
        self.coordinators.follow().await;
        self.forget_deleted().await;
    }

    /// Removes the offsets of topics that a node of an earlier release deleted while these groups had no coordinator.
    async fn forget_deleted(&self) {
        let mut unknown = BTreeSet::new();
        let mut check = |topic: &str| {
            if !unknown.contains(topic) && self.catalog.get(topic).is_none() {
                unknown.insert(topic.to_owned());
            }
        };
        self.coordinators.each(|_, coordinator| {
            coordinator.each_committed(|_, topic, _, _| check(topic));
            coordinator.each_pending_topic(&mut check);
        });
        self.forget_if_deleted(unknown).await;
    }

    /// Removes what the groups of this node committed for these topics, unless a topic of that name exists.
    pub(crate) async fn forget_if_deleted(&self, mut topics: BTreeSet<String>) {
        if topics.is_empty() || self.refresh(topics.iter()).is_err() {
            return;
        }
        // Their deletion saves the offsets first, and a restore may be putting them back.
        if tokio::task::block_in_place(|| self.catalog.refresh_kept()).is_err() {
            return;
        }
        topics.retain(|topic| self.catalog.kept_as(topic).is_empty());
        let request = Request::ForgetTopic { topics: Arc::new(topics) };
        if self.coordinators.ask_all(&request).await.is_err() {
            tracing::warn!("offsets committed for deleted topics could not be removed");
        }
    }

    /// Has the catalog take over what other nodes have done with these topics.
    fn refresh<'a>(&self, topics: impl Iterator<Item = &'a String>) -> Result<(), CatalogError> {
        let names: Vec<&str> = topics.map(String::as_str).collect();
        tokio::task::block_in_place(|| self.catalog.refresh_topics(&names))
    }

    /// Removes what the groups in one partition of the offsets topic committed for deleted topics.
    pub(crate) async fn forget_topics(
        &self,
        index: usize,
        topics: &TopicNames,
    ) -> Result<(), Unreachable> {
        // A topic that is still known here would be taken for a successor.
        let known = topics.iter().filter(|topic| self.catalog.get(topic).is_some());
        self.refresh(known).map_err(|_unavailable| Unreachable::NotAvailable)?;
        self.keep_offsets(index, topics).await.map_err(|error| {
            tracing::debug!(%error, "the offsets of a deleted topic are not saved yet");
            error.downcast().map_or(Unreachable::NotAvailable, |it| *it)
        })?;
        let request = Request::ForgetTopic { topics: topics.clone() };
        match self.coordinators.ask_partition(index, request).await? {
            Response::ForgetTopic(ErrorCode::None) => Ok(()),
            _ => Err(Unreachable::NotAvailable),
        }
    }

    /// Saves the offsets in those of `topics` that can be restored.
    async fn keep_offsets(&self, index: usize, topics: &TopicNames) -> Result<(), HookError> {
        let kept = Vec::from_iter(topics.iter().filter(|it| !self.catalog.kept_as(it).is_empty()));
        if kept.is_empty() {
            return Ok(());
        }
        // It loads the coordinator, and confirms that this node has it.
        self.coordinators
            .ask_partition(index, Request::ForgetTopic { topics: Arc::default() })
            .await?;
        let log =
            self.catalog.get(OFFSETS_TOPIC).and_then(|it| Some(it.partitions.get(index)?.id()));
        let mut looks = 0..SETTLE_LOOKS_MAX;
        for topic in kept {
            let offsets = loop {
                let mut found = None;
                self.coordinators.each(|stream, coordinator| {
                    if Some(stream.id()) == log {
                        found = coordinator.offsets_to_keep(topic);
                    }
                });
                if let Some(found) = found {
                    break found;
                }
                looks.next().ok_or("a transaction is about to commit some")?;
                tokio::time::sleep(SETTLE_PAUSE).await;
            };
            if !offsets.is_empty()
                && let Some(kept) =
                    tokio::task::block_in_place(|| self.catalog.grace_periods.being_kept(topic))?
            {
                let puts = offsets.iter().map(|it| it.put(&kept)).collect();
                tokio::task::block_in_place(|| kept.save(&*self.catalog.environment().meta, puts))?;
            }
        }
        Ok(())
    }

    /// Shows all committed offsets: the coordinator's log, group, topic, partition and offset. `show` must be quick:
    /// requests of the group wait meanwhile.
    pub(crate) fn each_committed(&self, mut show: impl FnMut(&Stream, &str, &str, i32, i64)) {
        self.coordinators.each(|log, coordinator| {
            coordinator.each_committed(|group, topic, index, offset| {
                show(log, group, topic, index, offset);
            });
        });
    }
}

//! The thread that gives each copied partition of this node to the fetcher of its leader at the source, and follows the moves
//! of both sides. It also moves the starts of the copies, and finds topics that the source has deleted or created again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_catalog::Topic;
use thetis_kafka::wire::{ErrorCode, LATEST_TIMESTAMP, MetadataPartition, MetadataTopic, Uuid};
use thetis_net::Address;
use thetis_report::links::LinkStop;
use thetis_types::{jobs, map_of, set_of};

use crate::fault::Fault;
use crate::fetcher::{Assignment, Fetcher, Member, Throttle};
use crate::follow::Obstacle;
use crate::here::Cluster as _;
use crate::identity;
use crate::link::Run;
use crate::partition::CopiedPartition;
use crate::source::{self, Listing, Source};

/// Time between two rounds while nothing changes.
const INTERVAL: Duration = Duration::from_secs(2);
/// The same after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a topic is missing at the source before it counts as deleted. A broker may not know a new topic yet.
const DELETED_AFTER: Duration = Duration::from_secs(3);
/// Fetchers of one link on one node, each with a thread and a connection.
const FETCHERS_MAX: usize = 256;

/// A broker, and whether it is asked for entries as they are stored. Rescued records have other fetchers than copied ones, so
/// that no request names a partition twice.
type FetcherKey = (Address, bool, bool);

struct Router {
    run: Arc<Run>,
    source: Source,
    throttle: Arc<Throttle>,
    fetchers: BTreeMap<FetcherKey, Arc<Assignment>>,
}

pub(crate) fn step(run: Arc<Run>) -> impl FnMut() {
    let source = run.remote.source();
    let mut router =
        Router { run: run.clone(), source, throttle: Arc::default(), fetchers: BTreeMap::new() };
    let mut seen = None;
    move || {
        let changes = Some(run.here().catalog.changes());
        if run.begins_routing(std::mem::replace(&mut seen, changes) != changes, INTERVAL) {
            jobs::work_on(format_args!("the link {}", run.link.name));
            let began = run.here().now();
            let routed = router.route();
            if routed.is_err() {
                run.route_by(began + RETRY_INTERVAL);
            }
            run.link.note("records", routed.as_ref().err());
        }
    }
}

impl Router {
    fn route(&mut self) -> Result<(), Fault> {
        let run = self.run.clone();
        let topics = run.link.find_partitions()?;
        let topics = map_of(topics.iter().map(|it| (&it.name[..], &**it)));
        let mut partitions = run.link.partitions();
        partitions.retain(|it| !it.progress().is_held && topics.contains_key(&it.topic[..]));
        let trimmed = run.link.trim(&partitions);
        self.share_rate(&topics);
        let names = set_of(partitions.iter().map(|it| &it.source_topic[..]));
        let (mut assigned, mut idle) =
            (BTreeMap::<FetcherKey, Vec<Member>>::new(), BTreeMap::<i32, Vec<_>>::new());
        if !names.is_empty() {
            // The node that was asked may know only former leaders.
            if partitions
                .iter()
                .any(|it| it.progress().obstacle.as_ref().is_some_and(|it| it.0.stop.is_none()))
            {
                self.source.client.prefer_another();
            }
            let listing = self.source.list(Some(names.into_iter().collect()))?;
            let now = run.here().now();
            // Records are rescued from whichever cluster has got them.
            if !run.remote.definition.is_finished
                && let Err(foreign) = identity::check_listing(&run.remote, &listing)
            {
                return self.assign(assigned).and(Err(foreign.into()));
            }
            *run.remote.brokers.lock() = self.source.client.nodes().values().cloned().collect();
            for partition in &partitions {
                let Some((topic, led)) = self.locate(partition, &listing, now) else { continue };
                // The rescued part of a compacted topic is not compacted here.
                let original = run.here().catalog.get(&partition.source_topic);
                let is_compacted = original
                    .as_deref()
                    .unwrap_or(topics[&partition.topic[..]])
                    .config()
                    .cleanup
                    .compacts;
                partition.reconsider(is_compacted);
                let is_stopped = partition.progress().stop().is_some();
                let retry_at = partition.progress().retry_at;
                if is_stopped || run.remote.definition.is_paused {
                    idle.entry(led.leader_id).or_default().push(&**partition);
                } else if now < retry_at {
                    run.route_by(retry_at);
                } else {
                    let address = self.source.client.nodes()[&led.leader_id].clone();
                    let key = (
                        address,
                        source::is_site(&partition.source_id),
                        partition.fixed_start.is_some(),
                    );
                    assigned.entry(key).or_default().push(Member {
                        partition: partition.clone(),
                        topic_id: topic.topic_id,
                        leader_epoch: led.leader_epoch,
                        is_compacted,
                    });
                }
            }
        }
        self.assign(assigned)?;
        idle.into_iter().try_for_each(|(leader, idle)| self.watch_ends(leader, &idle))?;
        trimmed
    }

    /// What the source says of a partition, if it has that with a leader. Otherwise the partition is told why not.
    fn locate<'a>(
        &self,
        partition: &CopiedPartition,
        listing: &'a Listing,
        now: Duration,
    ) -> Option<(&'a MetadataTopic, &'a MetadataPartition)> {
        let name = &partition.source_topic;
        let code =
            listing.topics.get(name).map_or(ErrorCode::UnknownTopicOrPartition, |it| it.error_code);
        let obstacle = match (listing.same(name, &partition.source_id), code) {
            (Some(topic), _) => {
                // With its id, it cannot have been deleted.
                let was_missed =
                    |stop| matches!(stop, Some(LinkStop::Deleted | LinkStop::Recreated));
                partition
                    .progress()
                    .obstacle
                    .take_if(|(it, _)| was_missed(it.stop) && topic.topic_id != Uuid::ZERO);
                let at = topic
                    .partitions
                    .binary_search_by_key(&partition.index, |it| it.partition_index);
                match at.map(|at| &topic.partitions[at]) {
                    Ok(it) if self.source.client.nodes().contains_key(&it.leader_id) => {
                        return Some((topic, it));
                    }
                    _ => Obstacle::passing("it has no leader at the source"),
                }
            }
            (None, ErrorCode::None) => Obstacle::stopping(
                LinkStop::Recreated,
                "the source has another topic of this name now".into(),
            ),
            (None, ErrorCode::UnknownTopicOrPartition) => {
                let since = partition.progress().obstacle.as_ref().map_or(now, |it| it.1);
                let stop = (now >= since + DELETED_AFTER).then_some(LinkStop::Deleted);
                Obstacle { stop, message: "the source has no such topic any more".into() }
            }
            (None, ErrorCode::TopicAuthorizationFailed) => {
                Obstacle::passing("the link's user lacks the right Describe at the source")
            }
            (None, code) => Obstacle::passing(format_args!("the source responds {code}")),
        };
        let retry_at = partition.obstruct(obstacle, now);
        if partition.progress().stop().is_none() {
            self.run.route_by(retry_at);
        }
        None
    }

    /// The nodes that lead any of the link's partitions have equal shares of its rate.
    fn share_rate(&self, topics: &BTreeMap<&str, &Topic>) {
        let rate = self.run.remote.definition.bytes_per_second;
        if rate > 0 {
            let view = self.run.here().catalog.view();
            let partitions = topics.values().flat_map(|it| &it.partitions);
            let nodes = set_of(partitions.filter_map(|it| Some(view.server_of(it.id())?.id)));
            self.throttle
                .bytes_per_second
                .store((rate / nodes.len().max(1) as u64).max(1), Ordering::Relaxed);
        }
    }

    fn assign(&mut self, assigned: BTreeMap<FetcherKey, Vec<Member>>) -> Result<(), Fault> {
        let unused = self.fetchers.extract_if(.., |key, _| !assigned.contains_key(key));
        unused.for_each(|(_, assignment)| assignment.end());
        self.throttle.fetchers.store(assigned.len() as u64, Ordering::Relaxed);
        for (key, members) in assigned {
            if let Some(assignment) = self.fetchers.get(&key) {
                assignment.set(members);
                continue;
            }
            if self.fetchers.len() == FETCHERS_MAX {
                return Err(format!(
                    "the source has more than {FETCHERS_MAX} brokers; use several links"
                )
                .into());
            }
            let assignment = Arc::<Assignment>::default();
            assignment.set(members);
            let fetcher = Fetcher::new(
                self.run.clone(),
                (key.0.clone(), key.1),
                assignment.clone(),
                self.throttle.clone(),
            );
            jobs::spawn(move || fetcher.run())?;
            self.fetchers.insert(key, assignment);
        }
        Ok(())
    }

    /// Keeps the lag of partitions up to date that are not fetched.
    fn watch_ends(&mut self, leader: i32, partitions: &[&CopiedPartition]) -> Result<(), Fault> {
        let names = Vec::from_iter(partitions.iter().map(|it| (it.source_topic.clone(), it.index)));
        let asked_at = self.run.here().now();
        let ends = self.source.offsets_on(leader, &names, LATEST_TIMESTAMP, false)?;
        for (partition, name) in partitions.iter().zip(&names) {
            ends.get(name).iter().for_each(|end| partition.saw_source_end(**end, asked_at));
        }
        Ok(())
    }
}

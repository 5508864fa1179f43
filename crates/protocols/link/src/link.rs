//! A link on this node: the partitions that it copies here, what it has found, and the run of its threads under one version
//! of its settings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Cut, Topic};
use thetis_meta::{MetaError, Version};
use thetis_stream::Read;
use thetis_types::jobs::{self, Jobs};
use thetis_types::{ColdSort, Offset, StreamId};

use crate::fault::Fault;
use crate::follow;
use crate::here::{Here, PartitionName};
use crate::identity::Foreign;
use crate::partition::CopiedPartition;
use crate::remote::Remote;

/// Time between two looks of a waiting thread at whether it is to stop.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// How long a fault that may pass has lasted when it becomes a warning.
pub(crate) const WARNED_AFTER: Duration = Duration::from_secs(30);

/// What the link has found, for operators. Each part of its work has a name.
#[derive(Default)]
pub(crate) struct Findings {
    /// With the monotonic time from which on the failure is a warning.
    pub(crate) faults: BTreeMap<&'static str, (String, Duration)>,
    pub(crate) notes: BTreeMap<&'static str, Vec<String>>,
    /// When the last complete copy of each part began.
    pub(crate) copied_at: BTreeMap<&'static str, Duration>,
    /// The ends that the source has in topics that were switched.
    pub(crate) source_ends: BTreeMap<PartitionName, i64>,
    /// The topics of which the source has records beyond a switch, with their partitions there.
    pub(crate) stranded: BTreeMap<String, usize>,
}

/// What lasts while the settings change.
pub(crate) struct Link {
    pub(crate) name: String,
    pub(crate) here: Arc<Here>,
    partitions: Mutex<BTreeMap<StreamId, Arc<CopiedPartition>>>,
    pub(crate) findings: Mutex<Findings>,
    /// Held while state is written, so that a switch can wait for that.
    pub(crate) writing: Mutex<()>,
    /// By topic, the offsets from which the source was last asked to hold records, and when.
    pub(crate) holds: Mutex<BTreeMap<String, (Vec<i64>, Duration)>>,
}

impl Link {
    pub(crate) fn new(name: &str, here: Arc<Here>) -> Link {
        Link {
            name: name.to_owned(),
            here,
            partitions: Mutex::default(),
            findings: Mutex::default(),
            writing: Mutex::default(),
            holds: Mutex::default(),
        }
    }

    /// The partitions as of the last [`Link::find_partitions`], by topic and index.
    pub(crate) fn partitions(&self) -> Vec<Arc<CopiedPartition>> {
        let mut all = Vec::from_iter(self.partitions.lock().values().cloned());
        all.cold_sort_by(|a, b| (&a.topic, a.index).cmp(&(&b.topic, b.index)));
        all
    }

    /// Finds the copied partitions that this node leads now, and holds those whose switch has begun. Returns all copies. Blocks.
    pub(crate) fn find_partitions(&self) -> Result<Vec<Arc<Topic>>, MetaError> {
        let mut known = self.partitions.lock();
        // SUBTLE: in this order. A switch waits until the leader of each partition has held it. A node that gets the partition
        // after that must not copy, and so has to read the switch after it has got the partition.
        let topics = self.here.copies(&self.name);
        self.here.records.catch_up()?;
        let switches = self.here.records.switches(&self.name);
        let mut before = std::mem::take(&mut *known);
        for topic in &topics {
            let is_held = switches.of(topic).is_some();
            for (index, stream) in
                (0..).zip(&topic.partitions).filter_map(|(i, it)| Some((i, it.here()?)))
            {
                let same = before.get(&stream.id()).is_some_and(|it| it.stream.is_same(stream));
                let partition = match same {
                    true => before.remove(&stream.id()),
                    false => CopiedPartition::new(&self.here, topic, index, &switches),
                };
                partition.iter().for_each(|it| it.progress().is_held = is_held);
                known.extend(partition.map(|it| (stream.id(), it)));
            }
        }
        before.values().for_each(|it| it.progress().is_held = true);
        Ok(topics)
    }

    /// The copies whose readers follow those of the source. With `is_switching`, also those whose switch is not decided yet.
    pub(crate) fn followed(&self, is_switching: bool) -> Vec<Arc<Topic>> {
        let switches = self.here.records.switches(&self.name);
        let mut topics = self.here.copies(&self.name);
        topics.retain(|topic| {
            switches.rescued_in(&topic.name).is_none()
                && switches.of(topic).is_none_or(|it| is_switching && it.cuts.is_none())
        });
        topics
    }

    /// Deletes what the source has deleted of these partitions, once they have come that far. Blocks.
    pub(crate) fn trim(&self, partitions: &[Arc<CopiedPartition>]) -> Result<(), Fault> {
        partitions.iter().try_for_each(|it| self.restore(it))?;
        let due = Vec::from_iter(partitions.iter().filter_map(|it| {
            let start = it.fixed_start.unwrap_or_else(|| {
                // Once the gap is trimmed, a restart still knows that it had no records.
                let progress = it.progress();
                progress.source_start.max(progress.began_from.unwrap_or(0))
            });
            let start = Offset(u64::try_from(start).ok()?);
            let is_due = it.stream.trim_offset() < start && start <= it.stream.committed_end();
            (is_due && !it.stream.is_leaving()).then_some((
                self.here.catalog.get(&it.topic)?,
                it,
                start,
            ))
        }));
        let cuts = due.iter().map(|(topic, it, before)| {
            (Cut { topic, stream: &it.stream, before: *before }, it.progress().passed.clone())
        });
        self.here.catalog.trimmer.trim_copies(&Vec::from_iter(cuts))
    }

    /// Brings back the records that the source has restored, if the copy's grace period still has all of them.
    fn restore(&self, partition: &CopiedPartition) -> Result<(), Fault> {
        let stream = &partition.stream;
        let Some(from) = partition.restored_from().filter(|it| stream.kept_from() <= *it) else {
            return Ok(());
        };
        // A copy that began later has only a gap there.
        let Read::Entries(first) = stream.with_hidden().scan(from, 1)? else { return Ok(()) };
        if !first.first().is_some_and(follow::is_gap) {
            self.here.catalog.undo.restore_records(stream, from)?;
        }
        Ok(())
    }

    /// Notes how a part of the work has ended.
    pub(crate) fn note(&self, part: &'static str, fault: Option<&Fault>) {
        let faults = &mut self.findings.lock().faults;
        match fault {
            None => drop(faults.remove(part)),
            Some(fault) => {
                let warns_at = match faults.get(part) {
                    _ if fault.is::<Foreign>() => Duration::ZERO,
                    Some((_, warns_at)) => *warns_at,
                    None => self.here.now() + WARNED_AFTER,
                };
                if faults.insert(part, (fault.to_string(), warns_at)).is_none() {
                    tracing::warn!("the link {} cannot copy {part} for now: {fault}", self.name);
                }
            }
        }
    }
}

/// The threads of a link under one version of its settings.
pub(crate) struct Run {
    pub(crate) link: Arc<Link>,
    pub(crate) remote: Remote,
    pub(crate) version: Version,
    /// Of all links of the node.
    pub(crate) copied_bytes: Arc<AtomicU64>,
    /// The monotonic time at which the router has to look again, at the latest.
    route_at: Mutex<Duration>,
    is_stopped: AtomicBool,
    pub(crate) jobs: Jobs,
}

impl Run {
    pub(crate) fn new(
        link: Arc<Link>,
        remote: Remote,
        version: Version,
        copied_bytes: Arc<AtomicU64>,
    ) -> Run {
        let (route_at, is_stopped) = Default::default();
        let runtime = link.here.runtime.clone();
        let jobs = Jobs::within(link.here.catalog.environment().clock.clone(), move |body| {
            // For the snapshots of partitions.
            let _runtime = runtime.enter();
            body();
        });
        Run { link, remote, version, copied_bytes, route_at, is_stopped, jobs }
    }

    pub(crate) fn here(&self) -> &Here {
        &self.link.here
    }

    /// Its threads end by themselves, and append nothing more.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.jobs.signal_stop();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    /// Waits until a monotonic time, or a stop.
    pub(crate) fn sleep_until(&self, time: Duration) {
        while let (Some(left), false) = (time.checked_sub(self.here().now()), self.is_stopped()) {
            jobs::advance();
            std::thread::sleep(left.min(TICK));
        }
    }

    /// Has the router look again at this monotonic time, or before.
    pub(crate) fn route_by(&self, time: Duration) {
        let mut route_at = self.route_at.lock();
        *route_at = time.min(*route_at);
    }

    /// Whether the router has to look now. If so, or if it does anyway, it has to again after `interval`.
    pub(crate) fn begins_routing(&self, does_anyway: bool, interval: Duration) -> bool {
        let (mut route_at, now) = (self.route_at.lock(), self.here().now());
        let begins = does_anyway || *route_at <= now;
        if begins {
            *route_at = now + interval;
        }
        begins
    }
}

//! A copied partition that this node leads: its follower, how far it is behind, and what is in its way.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use thetis_catalog::Topic;
use thetis_report::links::{LinkLag, LinkPartition, LinkStop};
use thetis_stream::Stream;
use thetis_types::Offset;

use crate::follow::{Follower, Obstacle, Tail};
use crate::here::Here;
use crate::keys::KeyComparison;
use crate::records::{Gap, Stored, Switches};
use crate::source;

/// The pause after an obstacle is half of how long that has lasted, within these bounds.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3);

/// What is known of the source's partition. Times are monotonic.
#[derive(Default)]
pub(crate) struct Progress {
    /// Nothing is appended any more: a switch has begun, or the topic is no copy of this link.
    pub(crate) is_held: bool,
    pub(crate) source_start: i64,
    /// Whether a response has told `source_start`.
    pub(crate) knows_start: bool,
    /// Where the source began when it gave an empty copy its first offsets. Before that, the copy has only a gap.
    pub(crate) began_from: Option<i64>,
    pub(crate) source_end: Option<i64>,
    pub(crate) passed: thetis_catalog::Passed,
    /// An end that the source had at a time, and that the copy had not reached.
    awaited: Option<(i64, Duration)>,
    /// The copy has all that the source had at this time.
    pub(crate) complete_at: Option<Duration>,
    /// The time in the last batch, in milliseconds since 1970.
    pub(crate) last_record_ms: Option<i64>,
    /// With the time since which there has been one.
    pub(crate) obstacle: Option<(Obstacle, Duration)>,
    pub(crate) retry_at: Duration,
    /// The version of Pulsar's schema in the last messages. It is imported.
    pub(crate) schema_versions: Vec<u64>,
}

impl Progress {
    pub(crate) fn stop(&self) -> Option<LinkStop> {
        self.obstacle.as_ref()?.0.stop
    }
}

/// A comparison that is under way, with the gap and the end that the copy had when it began.
type Comparing = (KeyComparison, Option<Stored<Gap>>, i64);

/// See the top of the file.
pub(crate) struct CopiedPartition {
    link: String,
    /// The name of its topic here.
    pub(crate) topic: String,
    /// That at the source. It is another one if records are rescued.
    pub(crate) source_topic: String,
    pub(crate) source_id: String,
    pub(crate) index: i32,
    pub(crate) stream: Stream,
    /// Where rescued records begin. They stay when the source deletes them.
    pub(crate) fixed_start: Option<i64>,
    pub(crate) began_at: Duration,
    /// Held during appends, which may wait. Locked first.
    pub(crate) follower: Mutex<Follower>,
    pub(crate) keys: Mutex<Option<Comparing>>,
    progress: Mutex<Progress>,
}

impl CopiedPartition {
    /// `None` unless `topic` is a copy, and this node leads the partition.
    pub(crate) fn new(
        here: &Here,
        topic: &Topic,
        index: i32,
        switches: &Switches,
    ) -> Option<Arc<Self>> {
        let (origin, stream) = (topic.origin()?, topic.partition(index)?);
        let rescued = switches.rescued_in(&topic.name);
        let tail = rescued.map(|(_, switch)| {
            let aborted = switch.aborted.iter().filter(|it| it.partition == index);
            let place = usize::try_from(index).unwrap_or(usize::MAX);
            // The source may have got the partition after the rescue began.
            let cut = switch.rescue.iter().flatten().nth(place).copied().unwrap_or(0);
            let is_whole = switch.cuts.iter().flatten().nth(place).is_none_or(|it| it.end != cut);
            let aborted = aborted.filter(|_| !is_whole);
            Tail { cut, producers: aborted.map(|it| (it.producer_id, it.first_offset)).collect() }
        });
        let fixed_start = tail.as_ref().map(Tail::start);
        let mut follower = Follower::new(here.broker.partition(stream), tail);
        follower.topic = Some((here.catalog.clone(), topic.id));
        Some(Arc::new(CopiedPartition {
            link: origin.link.to_owned(),
            topic: topic.name.clone(),
            source_topic: rescued.map_or(&topic.name[..], |it| it.0).to_owned(),
            source_id: origin.source_id.to_owned(),
            index,
            stream: stream.clone(),
            fixed_start,
            began_at: here.now(),
            follower: Mutex::new(follower),
            keys: Mutex::default(),
            progress: Mutex::default(),
        }))
    }

    pub(crate) fn end(&self) -> i64 {
        self.stream.committed_end().0.cast_signed()
    }

    /// Where its source begins, if that has restored records which the copy has deleted. A new leader of Apache Kafka may
    /// begin earlier too, but restores nothing.
    pub(crate) fn restored_from(&self) -> Option<Offset> {
        let progress = self.progress();
        let is_told =
            progress.knows_start && self.fixed_start.is_none() && source::is_site(&self.source_id);
        let start = Offset(u64::try_from(progress.source_start).ok()?);
        (is_told && start < self.start(&progress)).then_some(start)
    }

    /// The first offset that may have a record.
    fn start(&self, progress: &Progress) -> Offset {
        self.stream.trim_offset().max(Offset(progress.began_from.unwrap_or(0).unsigned_abs()))
    }

    /// What the copy lacks then, and the remedy.
    pub(crate) fn lack_of_restored(&self) -> Option<Obstacle> {
        let from = self.restored_from()?.0;
        let until = self.start(&self.progress()).0 - 1;
        let why =
            format!("the source has restored the offsets {from} to {until}, which are not here");
        Some(Obstacle::stopping(LinkStop::Diverged, why))
    }

    /// As it is now.
    pub(crate) fn progress(&self) -> MutexGuard<'_, Progress> {
        let mut progress = self.progress.lock();
        if let Some((_, at)) = progress.awaited.take_if(|(end, _)| *end <= self.end()) {
            progress.complete_at = progress.complete_at.max(Some(at));
        }
        progress
    }

    /// Event: a request that was sent at the time `at` has found this end at the source. All records that were acknowledged
    /// before lie below it.
    pub(crate) fn saw_source_end(&self, end: i64, at: Duration) {
        let mut progress = self.progress();
        progress.source_end = Some(end);
        if progress.stop().is_none() && progress.awaited.is_none_or(|it| end <= it.0) {
            progress.awaited = Some((end, at));
        }
    }

    /// Event: it was not copied. Returns when to try again.
    pub(crate) fn obstruct(&self, obstacle: Obstacle, now: Duration) -> Duration {
        let mut progress = self.progress();
        if progress.stop().is_some() && obstacle.stop.is_none() {
            return now + RETRY_PAUSE_MAX;
        }
        if obstacle.stop.is_some() && obstacle.stop != progress.stop() {
            tracing::error!("{}", self.sentence(&obstacle));
        }
        let since = progress.obstacle.as_ref().map_or(now, |(_, since)| *since);
        progress.retry_at =
            now + (now.saturating_sub(since) / 2).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        progress.obstacle = Some((obstacle, since));
        progress.retry_at
    }

    /// A last record that is missing at the source is no divergence if the source has begun to compact meanwhile.
    pub(crate) fn reconsider(&self, is_compacted: bool) {
        let has_diverged = self.progress().stop() == Some(LinkStop::Diverged);
        if has_diverged && is_compacted && !self.follower.lock().is_compacted {
            self.progress().obstacle = None;
        }
    }

    /// Says what has happened to which partition, and the remedy.
    pub(crate) fn sentence(&self, obstacle: &Obstacle) -> String {
        let CopiedPartition { link, topic, index, .. } = self;
        let verb = if obstacle.stop.is_some() { "has stopped copying" } else { "cannot copy" };
        format!("the link {link} {verb} {topic}/{index}: {}", self.with_remedy(obstacle))
    }

    pub(crate) fn gap(&self, here: &Here) -> Option<Stored<Gap>> {
        here.records.gap(&self.link, self.stream.id())
    }

    /// The same as [`CopiedPartition::sentence`] for the harm that a gap has done.
    pub(crate) fn warning_of_gap(&self, difference: &str) -> String {
        let CopiedPartition { link, topic, index, .. } = self;
        format!(
            "the link {link} has a wrong copy of {topic}/{index}: {}",
            self.gap_with_remedy(difference)
        )
    }

    pub(crate) fn gap_with_remedy(&self, difference: &str) -> String {
        self.with_remedy(&Obstacle::stopping(LinkStop::Diverged, difference.to_owned()))
    }

    /// The first clause of a reported fault. Nodes send a fault as one text, with its remedy after a semicolon.
    pub(crate) fn without_remedy(fault: &str) -> &str {
        fault.split_once("; ").map_or(fault, |(cause, _)| cause)
    }

    fn with_remedy(&self, Obstacle { stop, message }: &Obstacle) -> String {
        let CopiedPartition { link, topic, .. } = self;
        let keep =
            format!("to keep it as it is, run `thetis link failover {link} --topics {topic}`");
        match stop {
            None => message.clone(),
            Some(LinkStop::Trimmed) => {
                format!(
                    "{message}; to continue without them, run `thetis link resume {link} --skip-trimmed`"
                )
            }
            Some(LinkStop::Diverged | LinkStop::Recreated) => {
                format!("{message}; delete the topic here to copy it again, or, {keep}")
            }
            Some(LinkStop::Deleted) => format!("{message}; delete the topic here too, or, {keep}"),
            Some(LinkStop::Unsupported) => {
                format!(
                    "{message}; delete those records at the source, then run `thetis link resume {link} --skip-trimmed`"
                )
            }
        }
    }

    pub(crate) fn report(&self, here: &Here) -> LinkPartition {
        // The gap is read after the end, because it is recorded before the end passes it.
        let (end, gap) = (self.end(), self.gap(here).map(|it| it.0));
        let harm =
            gap.as_ref().and_then(|it| it.difference.as_deref()).map(|it| self.gap_with_remedy(it));
        let lack = self.lack_of_restored().map(|it| self.with_remedy(&it));
        let progress = self.progress();
        let known_ms = progress.complete_at.map(|at| millis(here.now().saturating_sub(at)));
        let age_ms = progress
            .last_record_ms
            .and_then(|it| u64::try_from(here.now_ms().saturating_sub(it)).ok());
        // Before its first batch, a copy is at the source's start.
        let next = end.max(self.fixed_start.unwrap_or(progress.source_start));
        let records = progress.source_end.map(|it| u64::try_from(it - next).unwrap_or(0));
        LinkPartition {
            partition: self.index,
            end: Some(end),
            source_end: progress.source_end,
            lag: LinkLag { lag_records: records, lag_ms: known_ms.or(age_ms) },
            stopped: progress.stop(),
            is_unchecked: gap.is_some() && harm.is_none(),
            fault: harm
                .or(lack)
                .or_else(|| progress.obstacle.as_ref().map(|(it, _)| self.with_remedy(it))),
        }
    }
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

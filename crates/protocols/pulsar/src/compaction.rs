//! Pulsar's part in compaction, which `thetis_compaction` does: when the compacted view of a partition is extended, where its
//! consumers read, and what subscriptions keep from being compacted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{HookError, Topic};
use thetis_compaction::{CompactionError, GoesOn, Protocol, Source};
use thetis_stream::Stream;
use thetis_types::{Offset, jobs};
use tokio::task::{block_in_place, spawn_blocking};

use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::policies::{Kind, Policies, number};
use crate::topics::is_visible;

/// The mark of a partition that says how far an administrator has asked for its view.
const ASKED_UNTIL: &str = "compactedTo";

/// The policy that says how many bytes may lie behind the view.
const THRESHOLD: &str = "compactionThreshold";

/// How long a request waits for a view that is being built. It goes on then: behind the view, consumers get all messages.
const BUILD_WAIT_MAX: Duration = Duration::from_secs(10);

/// The pause between two looks at a view that another thread builds.
const BUILD_LOOK_PAUSE: Duration = Duration::from_millis(50);

/// A message stays until all durable subscriptions have acknowledged it.
impl Protocol for Front {
    fn needed_from(&self, stream: &Stream) -> Result<Offset, HookError> {
        // Opening the cursors would create their log, also on a node that no Pulsar client uses.
        let needed = self.cursors.if_any(stream)?.and_then(|it| it.backlog_from(stream));
        Ok(needed.unwrap_or_else(|| stream.committed_end()))
    }

    fn forget_aborts(&self, stream: &Stream, before: Offset) -> Result<(), HookError> {
        self.transactions.compacted_until.lock().insert(stream.id(), before.0);
        Ok(())
    }
}

/// Notes that the view of a partition is to cover all that is there now. Blocks.
pub(crate) fn compact(partition: &Partition) -> Result<(), Refused> {
    partition.raise_mark(ASKED_UNTIL, partition.stable_end()?.0)
}

/// [`compact`], and waits a while for the view.
pub(crate) async fn compact_now(front: &Front, partition: &Partition) -> Result<(), Refused> {
    compact(partition)?;
    catch_up(front, partition).await
}

/// The state of a partition's compaction, in the words of the administration API. Blocks.
pub(crate) fn status(front: &Front, partition: &Partition) -> Result<&'static str, Refused> {
    if missing_until(front, partition)?.is_some() {
        return Ok("RUNNING");
    }
    let horizon = block_in_place(|| front.compactor.view_horizon(&partition.stream))?;
    let has_run = horizon.is_some() || partition.mark(ASKED_UNTIL)?.is_some();
    Ok(if has_run { "SUCCESS" } else { "NOT_RUN" })
}

/// Where a new consumer of a partition reads.
pub(crate) async fn source(
    front: &Front,
    partition: &Partition,
    is_compacted: bool,
) -> Result<Source, Refused> {
    if !is_compacted {
        return Ok(partition.whole());
    }
    // The node may just have got the partition, or its data is that of a release without views.
    catch_up(front, partition).await?;
    Ok(block_in_place(|| front.compactor.compacted(&partition.stream))?)
}

/// How far the view of a partition is asked for, if it covers less. Blocks.
fn missing_until(front: &Front, partition: &Partition) -> Result<Option<Offset>, Refused> {
    let Some(asked) = partition.mark(ASKED_UNTIL)? else { return Ok(None) };
    let covered = block_in_place(|| covered_until(front, &partition.stream))?;
    // The stable end may take reading the whole partition.
    if covered.0 >= asked {
        return Ok(None);
    }
    Ok(Some(Offset(asked).min(partition.stable_end()?)).filter(|until| covered < *until))
}

/// Extends the view of a partition as far as it is asked for, and waits a while for that.
async fn catch_up(front: &Front, partition: &Partition) -> Result<(), Refused> {
    let built = async {
        while let Some(until) = missing_until(front, partition)? {
            let (compactor, stream) = (front.compactor.clone(), partition.stream.clone());
            let node = front.this.clone();
            let extend = move || {
                compactor.extend_view(&stream, until, &mut || node.strong_count() > 0)?;
                compactor.view_horizon(&stream)
            };
            match spawn_blocking(extend).await {
                Ok(Ok(horizon)) if horizon >= Some(until) => break,
                Ok(Ok(_)) => tokio::time::sleep(BUILD_LOOK_PAUSE).await,
                // Maintenance tries again, and logs why it fails.
                Ok(Err(_)) | Err(_) => break,
            }
        }
        Ok(())
    };
    tokio::time::timeout(BUILD_WAIT_MAX, built).await.unwrap_or(Ok(()))
}

/// What the policies ask of the view of one partition.
pub(crate) struct Wanted {
    until: Option<Offset>,
    threshold_bytes: Option<u64>,
}

impl Wanted {
    /// None if they ask for no view.
    pub(crate) fn of(
        topic: &Topic,
        stream: &Stream,
        of_topics: &BTreeMap<String, Policies>,
        of_namespaces: &BTreeMap<String, Policies>,
    ) -> Option<Wanted> {
        let name = TopicName::of_stored(&topic.name).filter(|_| is_visible(topic))?;
        let own = of_topics.get(&name.to_string());
        let threshold = [own, of_namespaces.get(&name.namespace)]
            .into_iter()
            .find_map(|policies| number(policies?.get(THRESHOLD)?));
        let asked = |policies: Option<&Policies>| policies?.get(ASKED_UNTIL)?.as_u64().map(Offset);
        // As in `Partition::mark`, that of the topic is the first partition's.
        let of_whole =
            asked(own).filter(|_| topic.place(0).is_some_and(|it| it.id() == stream.id()));
        // Spares the search in a topic with very many partitions.
        let index = has_partition_policies(&name, of_topics)
            .then(|| (0..).zip(&topic.partitions).find(|it| it.1.id() == stream.id()))
            .flatten();
        let of_partition =
            index.and_then(|(at, _)| of_topics.get(&name.with_partition(at).to_string()));
        let until = of_whole.max(asked(of_partition));
        let threshold_bytes = threshold.and_then(|it| u64::try_from(it).ok()).filter(|it| *it > 0);
        (until.is_some() || threshold_bytes.is_some()).then_some(Wanted { until, threshold_bytes })
    }
}

fn has_partition_policies(topic: &TopicName, of_topics: &BTreeMap<String, Policies>) -> bool {
    let prefix = format!("{topic}-partition-");
    of_topics.range(prefix.clone()..).next().is_some_and(|(name, _)| name.starts_with(&prefix))
}

/// Extends the views that are behind. Blocks, perhaps for long.
pub(crate) fn extend_all(front: &Front, goes_on: GoesOn<'_>) -> Result<(), Refused> {
    let topics = front.catalog.list();
    if !topics.iter().any(|topic| topic.here().any(|it| it.committed_end() > Offset(0))) {
        return Ok(());
    }
    let of_topics = front.policies.all(Kind::Topic)?;
    let of_namespaces = front.policies.all(Kind::Namespace)?;
    let asks = |it: &Policies| it.contains_key(ASKED_UNTIL) || it.contains_key(THRESHOLD);
    if !of_topics.values().chain(of_namespaces.values()).any(asks) {
        return Ok(());
    }
    for topic in topics.iter().map(Arc::as_ref) {
        for stream in topic.here() {
            let wanted = Wanted::of(topic, stream, &of_topics, &of_namespaces);
            match wanted.map(|wanted| extend(front, stream, &wanted, goes_on)) {
                None | Some(Ok(()) | Err(CompactionError::Elsewhere)) => {}
                Some(Err(CompactionError::Stopped)) => return Ok(()),
                Some(Err(error)) => {
                    jobs::failed(format_args!("topic {:?}", topic.name), error);
                }
            }
        }
    }
    Ok(())
}

fn extend(
    front: &Front,
    stream: &Stream,
    wanted: &Wanted,
    goes_on: GoesOn<'_>,
) -> Result<(), CompactionError> {
    let end = stream.committed_end();
    let bytes_behind = |from| stream.bytes_between(from, end);
    let is_over = |bytes| wanted.threshold_bytes.is_some_and(|threshold| bytes > threshold);
    // Most partitions of a namespace with a threshold are small, and are spared the look into metadata.
    if wanted.until.is_none() && !is_over(bytes_behind(Offset(0))?) {
        return Ok(());
    }
    let covered = covered_until(front, stream)?;
    let until = if is_over(bytes_behind(covered)?) { Some(end) } else { wanted.until };
    match until.filter(|until| covered < *until) {
        Some(until) => front.compactor.extend_view(stream, until, goes_on),
        None => Ok(()),
    }
}

/// The offset below which a partition has no message that its view is still to cover.
fn covered_until(front: &Front, stream: &Stream) -> Result<Offset, CompactionError> {
    Ok(front.compactor.view_horizon(stream)?.unwrap_or_else(|| stream.trim_offset()))
}

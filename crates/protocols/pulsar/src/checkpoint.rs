//! Keeps the start of deduplication short for partitions in objects: saves their sequence numbers together, and loads those of
//! a topic in parallel. [`crate::dedup`] owns the snapshot.

use std::sync::Arc;

use thetis_catalog::producers::Unsaved;
use thetis_meta::{delete_under, keyspace};
use thetis_stream::Lifecycle;
use thetis_types::{Offset, jobs, thread};

use crate::dedup::{self, Sequences};
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::runtime;

/// Partitions that are saved at once, and that are loaded at once.
const THREADS_MAX: usize = 16;

/// Saves the partitions whose turn it is. Blocks.
pub(crate) fn save_due(front: &Front) {
    let unsaved = |partition: Arc<Partition>| {
        let (saved_ms, saved) = (*partition.sequences_saved.lock())?;
        let bytes = partition.stream.head().bytes.saturating_sub(saved.bytes);
        let counts = bytes > 0
            && partition.stream.profile().needs_objects()
            && front.catalog.serves(&partition.stream);
        counts.then_some(Unsaved { partition, saved_ms, bytes })
    };
    let all = front.partitions.all().into_iter().filter_map(unsaved).collect();
    let now = front.catalog.environment().clock.monotonic();
    let due = front.partitions.checkpoints.lock().due(all, now);
    let failures = thread::each(&due, THREADS_MAX, |it| save(front, it).err());
    if let Some(refused) = failures.into_iter().flatten().next() {
        jobs::delayed("Pulsar's sequence numbers", &refused.message);
    }
}

/// Saves what the bucket has: a snapshot that is ahead of it would be of no use once the disks are lost.
fn save(front: &Front, partition: &Partition) -> Result<(), Refused> {
    let (stream, mut head) = (&partition.stream, partition.stream.head());
    head.bytes = head.bytes.saturating_sub(stream.uploads().lag().map_or(0, |lag| lag.bytes));
    let until = stream.uploads().materialized().unwrap_or(Offset(u64::MAX));
    Sequences::catch_up_to(&*partition.meta, stream, until)?;
    if let Some(saved) = &mut *partition.sequences_saved.lock() {
        *saved = (partition.context.clock.wall_ms(), head);
    }
    // The deletion of its topic may have removed the snapshot before that write.
    if stream.lifecycle() == Lifecycle::Deleting
        && !stream.has_left()
        && front.catalog.stream(stream.id()).is_none()
    {
        let key = keyspace::PULSAR_SEQUENCES.key().number(stream.id().0);
        delete_under(&*front.catalog.environment().meta, key, |_| true)?;
    }
    Ok(())
}

/// A producer is about to use `first`. If that needs a load, so will the other partitions of its topic, to which the client
/// connects one after the other.
pub(crate) fn load_ahead(front: &Arc<Front>, first: &Partition) {
    if first.index.is_none()
        || !first.stream.profile().needs_objects()
        || first.sequences_saved.lock().is_some()
    {
        return;
    }
    let Ok(loading) = Arc::clone(&front.partitions.loading).try_lock_owned() else { return };
    let (Some(topic), Some(name)) =
        (front.catalog.get(&first.topic), TopicName::of_stored(&first.topic))
    else {
        return;
    };
    let here = (0..).zip(&topic.partitions).filter(|(_, place)| place.here().is_some());
    let names: Vec<TopicName> = here.map(|(index, _)| name.with_partition(index)).collect();
    let shared = Arc::new((names, loading));
    for start in 0..THREADS_MAX.min(shared.0.len()) {
        let (front, shared) = (Arc::downgrade(front), Arc::clone(&shared));
        runtime::spawn_blocking(move || {
            let mut names = shared.0.iter().skip(start).step_by(THREADS_MAX);
            // After a failure, the rest is left to the producers.
            names.try_for_each(|name| load(&*front.upgrade()?, name).ok())
        });
    }
}

fn load(front: &Front, name: &TopicName) -> Result<(), Refused> {
    let partition = front.partitions.open(name, false)?;
    partition.check_not_copy("written")?;
    if partition.sequences_saved.lock().is_none()
        && dedup::is_enabled(&front.policies.applied(name)?)
    {
        partition.deduplicate()?;
    }
    Ok(())
}

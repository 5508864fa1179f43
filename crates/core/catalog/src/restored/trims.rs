//! The trims that restored metadata has missed. The bucket knows how far a partition was trimmed, but not when, nor whether
//! the trim was final. Catching up hides those records until the time 0, and this module gives them a grace period.

use thetis_stream::{Store, Stream, part_record};

use crate::{CatalogError, GracePeriods, Registry};

/// Lets the last trim of each partition in `store` be undone for a whole grace period from now.
pub(super) fn renew_grace_periods(
    registry: &Registry,
    periods: &GracePeriods,
    store: &Store,
) -> Result<(), CatalogError> {
    let topics = Vec::from_iter(registry.topics.read().iter().cloned());
    for topic in &topics {
        for stream in topic.here().filter(|it| it.part().shard() == store.limits().shard) {
            let Some(last) = stream.hidden_trims().list().pop() else { continue };
            match periods.records_until(topic, stream) {
                Some(until_ms) => stream.hidden_trims().keep_until(until_ms)?,
                None if last.until_ms == 0 => stream.hidden_trims().purge(last.before)?,
                None => {}
            }
        }
    }
    Ok(())
}

/// Purges the hidden records that the earlier parts of `stream` no longer have, or an undo would bring back offsets that
/// cannot be read. Not done at the opening, because the shards of those parts may catch up later.
pub(crate) fn follow_earlier_parts(
    registry: &Registry,
    stream: &Stream,
) -> Result<(), CatalogError> {
    if stream.hidden_trims().list().is_empty() {
        return Ok(());
    }
    for earlier in stream.draining().earlier() {
        let record =
            part_record(&registry.environment().meta_of(earlier.part.shard()), earlier.part)?;
        if let Some(record) = record.filter(|it| it.trim > earlier.range.start) {
            stream.hidden_trims().purge(record.trim)?;
        }
    }
    Ok(())
}

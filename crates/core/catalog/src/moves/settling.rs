//! Before a partition gets another leader, its consumers finish the records that they have. A client that is sent elsewhere gets
//! those again, and fails the acknowledgements that it makes meanwhile, with their transactions. Producers do not wait for this.

use std::sync::Arc;
use std::time::Duration;

use thetis_stream::Stream;
use thetis_types::{thread, within_reach};

use crate::{Consumers, Moves, Registry};

/// Time between two looks at the consumers.
const LOOK_MS: u64 = 10;

/// How long consumers that keep up may take. Pulsar's clients send their acknowledgements every 100 ms.
const QUICK_MS: u64 = 500;

/// How long a consumer may take for a full queue. It gets that time only while its pace says that this is enough.
const SLOW_MS: u64 = 30_000;

/// The time after which that pace is first judged.
const PACE_KNOWN_AFTER_MS: u64 = 3_000;

/// Consumers that get nothing until this is dropped.
pub struct Settled<'a> {
    registry: &'a Registry,
    held: Vec<Arc<dyn Consumers>>,
}

impl Drop for Settled<'_> {
    fn drop(&mut self) {
        // The others have left, and what they got now would come again.
        let staying = self.held.iter().filter(|it| self.registry.serves(it.stream()));
        staying.for_each(|it| it.hold_back(false));
    }
}

impl Moves {
    /// Lets the consumers of `streams` finish their records. Keep the result until the streams have left. Blocks.
    #[must_use]
    pub fn settle_consumers(&self, streams: &[Stream]) -> Settled<'_> {
        let held = Vec::from_iter(self.hooks.all().iter().flat_map(|it| it.consumers(streams)));
        let await_quick = || wait(QUICK_MS, |_| held.iter().any(|it| it.unfinished_count() > 0));
        held.iter().for_each(|it| it.hold_back(true));
        let before = Vec::from_iter(held.iter().map(|it| it.unfinished_count()));
        await_quick();
        let counts =
            held.iter().zip(before).map(|(it, before)| (it, before, it.unfinished_count()));
        let (slow, others): (Vec<_>, Vec<_>) = counts
            .partition(|(it, before, now)| *now > 0 && (now < before || it.are_in_transaction()));
        if !slow.is_empty() {
            // They must not wait for the slow ones.
            others.iter().for_each(|(it, ..)| it.hold_back(false));
            wait(SLOW_MS, |waited_ms| {
                slow.iter()
                    .any(|(it, _, first)| may_finish(*first, it.unfinished_count(), waited_ms))
            });
            others.iter().for_each(|(it, ..)| it.hold_back(true));
            await_quick();
        }
        Settled { registry: &self.registry, held }
    }
}

/// Waits while `goes_on`, which is told the time so far. The simulation waits less, so that its moves meet acknowledgements.
fn wait(ms_max: u64, goes_on: impl Fn(u64) -> bool) {
    let mut waited_ms = 0;
    while waited_ms < within_reach(ms_max, 0) && goes_on(waited_ms) {
        thread::sleep(Duration::from_millis(LOOK_MS));
        waited_ms += LOOK_MS;
    }
}

/// Whether consumers that have come from `first` unfinished records to `left` are worth waiting for.
fn may_finish(first: usize, left: usize, waited_ms: u64) -> bool {
    let done = first.saturating_sub(left) as u64;
    left > 0 && (waited_ms < PACE_KNOWN_AFTER_MS || first as u64 * waited_ms <= done * SLOW_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_is_waited_for_while_it_can_finish_in_time() {
        assert!(may_finish(1_000, 999, 1_000));
        assert!(may_finish(1_000, 500, 10_000));
        assert!(!may_finish(1_000, 950, 3_000));
        assert!(!may_finish(1_000, 0, 0));
    }
}

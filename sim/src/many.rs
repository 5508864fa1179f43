//! Many seeds, one after the other on each processor, and what they gave together.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::{Outcome, Setting};

/// What many seeds gave.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Seeds played.
    pub seeds: u64,
    /// Simulated time of all together.
    pub elapsed: Duration,
    /// How often each fault struck, and what clients did.
    pub counts: BTreeMap<&'static str, u64>,
    /// Seeds that broke an invariant, and which.
    pub failures: BTreeMap<u64, String>,
}

impl Summary {
    fn add(&mut self, seed: u64, outcome: Outcome) {
        self.seeds += 1;
        self.elapsed += outcome.elapsed;
        for (what, count) in outcome.counts {
            *self.counts.entry(what).or_default() += count;
        }
        if let Some(failure) = outcome.failure {
            self.failures.insert(seed, failure);
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.elapsed.as_secs_f64() / 3600.0;
        writeln!(f, "{} seeds, {hours:.1} simulated hours", self.seeds)?;
        self.counts.iter().try_for_each(|(what, count)| writeln!(f, "{count:>12}  {what}"))?;
        self.failures.iter().try_for_each(|(seed, why)| writeln!(f, "seed {seed}: {why}"))
    }
}

/// Plays the seeds that `next` gives, `threads` at a time, and shows each outcome to `tell` at once.
pub fn play_many(
    play: fn(Setting) -> Outcome,
    threads: usize,
    next: impl Fn() -> Option<u64> + Sync,
    tell: impl Fn(u64, &Outcome) + Sync,
) -> Summary {
    let summary = Mutex::new(Summary::default());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let outcome = play(Setting { seed, ..Setting::default() });
                    tell(seed, &outcome);
                    summary.lock().add(seed, outcome);
                }
            });
        }
    });
    summary.into_inner()
}

/// Gives the seeds `first..end`, to any number of threads.
pub fn seeds(first: u64, end: u64) -> impl Fn() -> Option<u64> + Sync {
    let next = AtomicU64::new(first);
    move || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| *seed < end)
}

//! The simulation finds what it is there to find: each planted fault within some seeds.

use std::sync::atomic::{AtomicUsize, Ordering};

use thetis_sim::{FAULTS, Setting, play};

/// Seeds in which a fault must show.
const SEEDS_MAX: u64 = 200;

#[test]
#[ignore = "ci: nightly"]
fn every_planted_fault_is_found() {
    let (next, found) = (AtomicUsize::new(0), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some((invariant, planted)) =
                    FAULTS.get(next.fetch_add(1, Ordering::Relaxed))
                {
                    let broken = (1..=SEEDS_MAX).find_map(|seed| {
                        let setting = Setting { seed, planted, ..Setting::default() };
                        Some((seed, play(setting).failure?))
                    });
                    if let Some((seed, failure)) = broken {
                        found.fetch_add(1, Ordering::Relaxed);
                        let what = failure.lines().nth(1).unwrap_or(&failure);
                        println!("{invariant}: {planted}\n    seed {seed}: {what:.150}");
                    } else {
                        println!("{invariant}: {planted}\n    NOT FOUND");
                    }
                }
            });
        }
    });
    let found = found.into_inner();
    println!("{found} of {}", FAULTS.len());
    assert_eq!(found, FAULTS.len());
}

//! The runner with a clock that stands still, and the rules of being overdue.

use std::sync::mpsc::channel;

use super::*;
use crate::clock::ManualClock;
use crate::testing::eventually;

const SECOND: Duration = Duration::from_secs(1);
const JOB: Job = Job::every("sweeping", Duration::from_secs(3_600));

/// One step at a second, in which these subjects fail. Returns the fault afterwards.
fn step(progress: &mut Progress, second: u32, failing: &[&str]) -> Option<String> {
    let now = SECOND * second;
    progress.begin(MAIN_PART, now);
    for subject in failing {
        progress.fail(MAIN_PART, (*subject).to_owned(), "broken".to_owned(), Duration::ZERO, now);
    }
    progress.end(MAIN_PART, now);
    progress.report(&JOB, now + OVERDUE_AFTER).fault.map(|it| it.what)
}

#[test]
fn only_a_subject_that_keeps_failing_is_overdue() {
    let progress = &mut Progress::default();
    assert_eq!(step(progress, 0, &["a"]), None);
    assert_eq!(step(progress, 50, &["b"]), None);
    assert_eq!(step(progress, 100, &["a", "b"]), None);
    let fault = step(progress, 110, &["a", "b"]);
    assert_eq!(fault.unwrap(), "the job sweeping is overdue by 60 s: b: broken");
    assert_eq!(step(progress, 111, &[]), None);
}

#[test]
fn a_long_step_is_overdue_only_without_progress() {
    let mut progress = Progress::default();
    progress.begin(MAIN_PART, Duration::ZERO);
    progress.advance(MAIN_PART, Some("a".to_owned()), 50 * SECOND);
    assert_eq!(progress.report(&JOB, 109 * SECOND).fault, None);
    assert!(progress.report(&JOB, 110 * SECOND).fault.unwrap().what.ends_with("no progress on a"));
}

#[test]
fn the_failures_of_a_part_go_with_the_part() {
    let progress = &mut Progress::default();
    progress.begin("shard", Duration::ZERO);
    progress.fail("shard", "a".to_owned(), "broken".to_owned(), OVERDUE_AFTER, Duration::ZERO);
    progress.end("shard", Duration::ZERO);
    assert!(step(progress, 1, &[]).is_some());
    assert_eq!(step(progress, 2, &[]), None);
}

#[test]
fn a_slow_part_is_repeated_after_a_wake_and_otherwise_rests_after_a_failure() {
    for is_woken in [false, true] {
        let mut progress = Progress::default();
        progress.is_woken = is_woken;
        assert!(progress.begin("shard", Duration::ZERO) && !progress.begin("shard", SECOND));
        progress.fail("shard", "a".to_owned(), "broken".to_owned(), Duration::ZERO, SECOND);
        progress.end("shard", SECOND);
        assert_eq!(progress.rest("shard", 5 * SECOND), is_woken);
        assert_eq!(progress.begin("shard", 4 * SECOND), is_woken);
        assert_eq!(progress.begin("shard", 5 * SECOND), !is_woken);
    }
}

#[test]
fn a_part_that_hangs_holds_up_neither_the_others_nor_the_stop() {
    let clock = Arc::new(ManualClock::default());
    let jobs = Jobs::new(clock.clone());
    let gate = Arc::new(Mutex::new(()));
    let _closed = gate.lock();
    let (ran, runs) = channel();
    let shared = gate.clone();
    let part = move |name: &'static str| {
        let (gate, ran) = (shared.clone(), ran.clone());
        (name.to_owned(), move || drop((ran.send(name), (name == "bucket").then(|| gate.lock()))))
    };
    let job = Job { stop_wait: Duration::ZERO, ..JOB };
    let waker = jobs.start(job, move || each(["bucket", "disk"].map(&part))).unwrap();
    let mut seen = Vec::new();
    eventually("the disk's part runs again and again", || {
        clock.advance(OVERDUE_AFTER);
        waker.wake();
        seen.extend(runs.try_iter());
        (seen.len() > 3 && seen.contains(&"bucket")).then_some(())
    });
    assert_eq!(seen.iter().filter(|it| **it == "bucket").count(), 1);
    assert!(jobs.faults()[0].what.ends_with("no progress on bucket"));
    jobs.stop();
}

#[test]
fn a_command_learns_what_it_has_skipped() {
    assert_eq!(failures_of(|| failed("a", "broken")).1, ["a: broken"]);
}

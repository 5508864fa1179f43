//! When an object is due, and what is in it.

use bytes::Bytes;
use thetis_types::{AttemptId, EntryFormat, Epoch, HeadVersion, Offset};

use super::*;

const DUE: Due = Due {
    linger: Duration::from_millis(250),
    linger_max: Duration::ZERO,
    bytes: 10_000,
    is_uploading: true,
};

fn slice(bytes: usize) -> Gathered {
    let entry = StoredEntry {
        base_offset: Offset(0),
        record_count: 1,
        epoch: Epoch(0),
        version: HeadVersion(1),
        max_timestamp: 0,
        attempt: AttemptId::NONE,
        format: EntryFormat::Record,
        payload: Bytes::from(vec![0; bytes]),
    };
    Gathered { stream: StreamId(1), entries: vec![entry], bytes_before: 0 }
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// The logs of each object that is due at `now`.
fn due(waiting: &mut Waiting, now: u64, at_once: bool) -> Vec<Vec<u64>> {
    let mut objects = Vec::new();
    while let Next::Make(gather) = waiting.next(DUE, ms(now), at_once) {
        objects.push(gather.slices.keys().map(|log| log.0).collect());
    }
    objects
}

#[test]
fn all_logs_share_an_object_once_the_first_has_lingered() {
    let mut waiting = Waiting::default();
    assert!(matches!(waiting.next(DUE, ms(0), false), Next::Idle));
    waiting.add(LogId(2), slice(1), true, DUE, ms(1_000));
    waiting.add(LogId(1), slice(1), true, DUE, ms(1_200));
    assert!(matches!(waiting.next(DUE, ms(1_249), false), Next::In(left) if left == ms(1)));
    assert_eq!(due(&mut waiting, 1_250, false), [[1, 2]]);
    assert!(waiting.is_idle());
}

#[test]
fn enough_bytes_end_the_linger_and_a_large_append_is_alone() {
    let mut waiting = Waiting::default();
    waiting.add(LogId(1), slice(6_000), true, DUE, ms(0));
    waiting.add(LogId(2), slice(6_000), true, DUE, ms(0));
    assert_eq!(due(&mut waiting, 0, false), [[1]]);
    let last = waiting.add(LogId(3), slice(20_000), true, DUE, ms(0));
    waiting.add(LogId(4), slice(1), true, DUE, ms(0));
    assert_eq!(due(&mut waiting, 0, false), [vec![2], vec![3]]);
    assert_eq!((last, waiting.end()), (Position(3), Position(4)));
    assert_eq!(due(&mut waiting, 0, true), [[4]]);
}

#[test]
fn a_slice_has_no_gap_and_an_object_no_more_slices_than_its_record_names() {
    let mut waiting = Waiting::default();
    waiting.add(LogId(1), slice(1), true, DUE, ms(0));
    waiting.add(LogId(1), slice(1), false, DUE, ms(0));
    assert_eq!(due(&mut waiting, 0, true), [[1], [1]]);
    let due_late = Due { bytes: u64::MAX, ..DUE };
    for log in 0..=SLICES_MAX as u64 {
        waiting.add(LogId(log), slice(1), true, due_late, ms(0));
    }
    let objects = due(&mut waiting, 0, true);
    assert_eq!(objects.iter().map(Vec::len).collect::<Vec<_>>(), [SLICES_MAX, 1]);
}

/// Plays `writers` logs for ten seconds, with a store that takes 20 ms. Each appends `bytes` every `pace_ms`, while fewer than
/// `in_flight_max` of its appends wait. Returns the number of objects and the longest wait in milliseconds.
fn play(
    (linger_ms, linger_max_ms): (u64, u64),
    writers: u64,
    (bytes, pace_ms, in_flight_max): (usize, u64, usize),
) -> (usize, u64) {
    let mut waiting = Waiting::default();
    let mut appends: VecDeque<(Position, u64, u64)> = VecDeque::new();
    let mut uploads: VecDeque<(Position, u64)> = VecDeque::new();
    let (mut objects, mut longest) = (0, 0);
    for now in 0..10_000 {
        while let Some((last, _)) = uploads.pop_front_if(|(_, end)| *end <= now) {
            while let Some((.., began)) = appends.pop_front_if(|(at, ..)| *at <= last) {
                longest = longest.max(now - began);
            }
        }
        let due = Due {
            linger: ms(linger_ms),
            linger_max: ms(linger_max_ms),
            bytes: 4 << 20,
            is_uploading: !uploads.is_empty(),
        };
        for log in (0..writers).filter(|log| (now + log) % pace_ms == 0) {
            if appends.iter().filter(|it| it.1 == log).count() < in_flight_max {
                appends.push_back((
                    waiting.add(LogId(log), slice(bytes), true, due, ms(now)),
                    log,
                    now,
                ));
            }
        }
        if let Next::Make(gather) = waiting.next(due, ms(now), false) {
            objects += 1;
            uploads.push_back((gather.last, now + 20));
        }
    }
    (objects, longest)
}

#[test]
fn a_rare_writer_never_lingers_unless_the_linger_is_long() {
    assert_eq!(play((250, 750), 1, (1_000, 300, 1)).1, 21);
    assert_eq!(play((300, 0), 1, (1_000, 700, 1)).1, 320);
}

#[test]
fn blocked_writers_linger_only_until_that_is_seen() {
    for (writers, load) in
        [(1, (100, 1, 1)), (1, (1 << 20, 1, 1)), (1, (16 << 10, 1, 5)), (8, (1_000, 1, 1))]
    {
        let (objects, _) = play((250, 750), writers, load);
        assert!(objects >= 300, "{objects} objects of {writers} writers with {load:?}");
    }
}

#[test]
fn writers_that_do_not_wait_get_an_object_for_each_linger() {
    for writers in [1, 2, 16] {
        for pace_ms in [2, 10, 21, 25, 40, 100, 150] {
            let (objects, _) = play((250, 0), writers, (100, pace_ms, usize::MAX));
            // Eight requests were saved up before.
            assert!(objects <= 50, "{objects} objects of {writers} writers, every {pace_ms} ms");
        }
    }
}

#[test]
fn a_small_object_waits_longer_while_appends_keep_arriving() {
    for pace_ms in [2, 10, 40] {
        let (objects, longest) = play((250, 750), 2, (100, pace_ms, usize::MAX));
        assert!(objects <= 26 && longest <= 770, "{objects}, {longest} ms, every {pace_ms} ms");
    }
    assert!(play((250, 750), 1, (5_000, 1, usize::MAX)).1 <= 270, "large ones do not");
    assert!(play((250, 750), 1, (100, 20, 5)).1 <= 270, "nor do those whose writers stop");
}

#[test]
fn random_arrivals_do_not_pass_for_a_blocked_writer() {
    use thetis_types::clock::{Entropy as _, SeededEntropy};

    for per_second in [5, 8, 12, 20] {
        let (mut waiting, entropy) = (Waiting::default(), SeededEntropy::new(per_second));
        let (mut objects, mut uploaded_at) = (0, 0);
        for now in 0..100_000 {
            let due = Due { is_uploading: now < uploaded_at, ..DUE };
            if entropy.next_u64() % 1000 < per_second {
                waiting.add(LogId(1), slice(100), true, due, ms(now));
            }
            if let Next::Make(_) = waiting.next(due, ms(now), false) {
                (objects, uploaded_at) = (objects + 1, now + 30);
            }
        }
        assert!(objects <= 480, "{objects} objects for {per_second} appends a second");
    }
}

/// As a Java producer does: it has five requests in flight, and each takes all that has accumulated.
#[test]
fn a_writer_that_keeps_up_in_larger_requests_counts_as_not_blocked() {
    let mut waiting = Waiting::default();
    let mut uploads: VecDeque<(Position, u64)> = VecDeque::new();
    let (mut objects, mut unsent, mut done) = (0, 0, 0);
    for now in 0..60_000 {
        done = uploads.pop_front_if(|(_, end)| *end <= now).map_or(done, |(last, _)| last.0);
        let due = Due { bytes: 4 << 20, is_uploading: !uploads.is_empty(), ..DUE };
        unsent += 100;
        if now % 5 == 0 && waiting.end().0 - done < 5 {
            waiting.add(LogId(1), slice(std::mem::take(&mut unsent)), true, due, ms(now));
        }
        if let Next::Make(gather) = waiting.next(due, ms(now), false) {
            objects += 1;
            uploads.push_back((gather.last, now + 30));
        }
    }
    assert!(objects <= 270, "{objects} objects in a minute");
}

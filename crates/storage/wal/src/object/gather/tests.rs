//! When an object is due, and what is in it.

use bytes::Bytes;
use thetis_types::{AttemptId, EntryFormat, Epoch, HeadVersion, Offset};

use super::*;

const DUE: Due = Due { linger: Duration::from_millis(250), bytes: 10_000, is_uploading: true };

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
    linger_ms: u64,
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
        let due = Due { linger: ms(linger_ms), bytes: 4 << 20, is_uploading: !uploads.is_empty() };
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
fn a_lone_writer_waits_for_two_uploads_at_most() {
    let (rarely, in_turn, steadily) = ((1_000, 700, 1), (1 << 20, 1, 1), (1_000, 2, usize::MAX));
    assert_eq!(play(250, 1, rarely).1, 21);
    assert_eq!(play(250, 1, in_turn).1, 21);
    assert!(play(250, 1, steadily).1 <= 41);
    assert_eq!(play(300, 1, rarely).1, 320);
}

#[test]
fn a_lone_writer_of_many_logs_does_not_linger() {
    let idle = Due { is_uploading: false, ..DUE };
    let mut waiting = Waiting::default();
    for log in 0..5 {
        waiting.add(LogId(log), slice(100), true, idle, ms(30 * log));
        assert!(matches!(waiting.next(idle, ms(30 * log + 1), false), Next::Make(_)), "{log}");
    }
    // This append has not waited for the last one, so it is another writer's.
    waiting.add(LogId(9), slice(100), true, DUE, ms(130));
    assert!(matches!(waiting.next(idle, ms(150), false), Next::In(_)));
}

#[test]
fn under_load_there_is_an_object_for_each_linger() {
    for (writers, load) in [
        (1, (10_000, 2, usize::MAX)),
        (1, (128 << 10, 1, 5)),
        (2, (1_000, 1, 1)),
        (16, (1_000, 20, 5)),
    ] {
        let (objects, _) = play(250, writers, load);
        assert!(objects <= 41, "{objects} objects of {writers} writers with {load:?}");
    }
}

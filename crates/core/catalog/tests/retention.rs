//! Retention by age and by size: what goes, what stays, and what cannot be judged.

use std::sync::Arc;
use std::time::Duration;

use crate::rig::{Rig, append, spec};
use thetis_catalog::{
    Catalog, Deletion, HookError, RetentionPolicies, RetentionPolicy, Topic, TopicHooks,
};
use thetis_meta::MetaStore;
use thetis_stream::{Read, Stream};
use thetis_types::Offset;
use thetis_types::clock::ManualClock;

const NOW: i64 = ManualClock::START_MS;
const HOUR: i64 = 3_600_000;

/// A topic of one partition with this configuration.
fn topic(catalog: &Catalog, configs: &[(&str, &str)]) -> Stream {
    let mut spec = spec("orders", 1);
    let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    spec.configs = configs.iter().map(pair).collect();
    catalog.create(spec).unwrap().partition(0).unwrap().clone()
}

/// What is left after retention ran once.
fn start(catalog: &Catalog, stream: &Stream) -> u64 {
    let before = stream.trim_offset();
    let trimmed = catalog.retain();
    assert_eq!(trimmed == 1, stream.trim_offset() > before, "counted wrongly");
    stream.trim_offset().0
}

#[test]
fn what_is_too_old_goes_and_nothing_younger() {
    let rig = Rig::new();
    let catalog = rig.open();
    let stream = topic(&catalog, &[("retention.ms", "3600000")]);
    for age in [3 * HOUR, 2 * HOUR, HOUR + 1, HOUR, HOUR - 1, 0] {
        append(&stream, NOW - age, 0);
    }
    assert_eq!(start(&catalog, &stream), 3, "exactly what is older than an hour goes");
    assert_eq!(start(&catalog, &stream), 3);
    rig.clock.advance(Duration::from_millis(1));
    assert_eq!(start(&catalog, &stream), 4);
    rig.clock.advance(Duration::from_secs(7_200));
    assert_eq!(start(&catalog, &stream), 6);
    assert_eq!(stream.read(Offset(6), 10).unwrap(), Read::End(Offset(6)), "emptied, and goes on");
    assert_eq!(append(&stream, NOW, 0).range.start, Offset(6));
    let again = rig.open();
    assert_eq!(again.get("orders").unwrap().partition(0).unwrap().trim_offset(), Offset(6));
}

#[test]
fn nothing_is_read_to_learn_that_nothing_is_due() {
    let rig = Rig::new();
    let catalog = rig.open();
    let stream = topic(&catalog, &[("retention.ms", "3600000"), ("retention.bytes", "1000")]);
    append(&stream, NOW - 2 * HOUR, 0);
    append(&stream, NOW, 0);
    assert_eq!([start(&catalog, &stream), start(&catalog, &stream)], [1, 1]);
    let reads = rig.wal.reads();
    append(&stream, NOW, 0);
    rig.clock.advance(Duration::from_secs(3_599));
    assert_eq!((start(&catalog, &stream), rig.wal.reads()), (1, reads));
    rig.clock.advance(Duration::from_secs(2));
    assert_eq!(start(&catalog, &stream), 3);
}

#[test]
fn a_clock_that_jumps_lets_nothing_go_before_its_time() {
    let rig = Rig::new();
    let catalog = rig.open();
    let stream = topic(&catalog, &[("retention.ms", "3600000")]);
    append(&stream, NOW - 2 * HOUR, 0);
    append(&stream, NOW, 0);
    rig.clock.set_ahead(-99 * HOUR);
    assert_eq!(start(&catalog, &stream), 0, "set back before the first look");
    rig.clock.set_ahead(99 * HOUR);
    assert_eq!(start(&catalog, &stream), 1, "right again");
    for _ in 0..3 {
        rig.clock.set_ahead(99_999 * HOUR);
        assert_eq!(start(&catalog, &stream), 1, "a jump ahead is not believed at once");
        rig.clock.set_ahead(-99_999 * HOUR);
    }
    rig.clock.advance(Duration::from_secs(3_601));
    assert_eq!(start(&catalog, &stream), 2, "it is right again");
}

/// A node starts with its clock a year ahead. Nothing goes, also where the store was written by a release that
/// left no time to compare with, until the clock has gone on from there for a day.
#[test]
fn a_clock_that_is_wrong_at_the_start_lets_nothing_go() {
    for knows_the_time in [true, false] {
        let rig = Rig::new();
        let catalog = rig.open();
        let stream = topic(&catalog, &[]);
        append(&stream, NOW, 0);
        if !knows_the_time {
            let key = thetis_meta::Key::of("store").word("calendar");
            let _ = rig.meta.delete_if(key, thetis_meta::Condition::Any).unwrap();
        }
        drop((catalog, stream));
        rig.clock.set_ahead(400 * 24 * HOUR);
        let catalog = rig.open();
        let stream = catalog.get("orders").unwrap().partition(0).unwrap().clone();
        for _ in 0..24 {
            assert_eq!(start(&catalog, &stream), 0);
            rig.clock.advance(Duration::from_secs(3_600));
        }
        assert_eq!(start(&catalog, &stream), 1, "the node was off for so long");
    }
}

/// 1. The trim offset is written and the answer lost. 2. What would tell is refused, so the round fails.
/// 3. The next one, or the next opening, finds the offset as it is.
#[test]
fn a_lost_answer_to_a_trim_is_no_loss() {
    for reopens in [false, true] {
        let rig = Rig::new();
        let mut catalog = rig.open();
        let mut stream = topic(&catalog, &[("retention.ms", "1000")]);
        for age in [9_000, 8_000, 0] {
            append(&stream, NOW - age, 0);
        }
        rig.meta.lose_answers_under("stream");
        assert_eq!(catalog.retain(), 0);
        assert_eq!(stream.trim_offset(), Offset(0), "nobody is told of what may not be durable");
        rig.meta.heal();
        if reopens {
            catalog = rig.open();
            stream = catalog.get("orders").unwrap().partition(0).unwrap().clone();
            assert_eq!(stream.trim_offset(), Offset(2), "it was durable");
        }
        start(&catalog, &stream);
        assert_eq!(stream.trim_offset(), Offset(2));
        assert!(
            matches!(stream.read(Offset(2), 9).unwrap(), Read::Entries(found) if found.len() == 1)
        );
    }
}

/// The segments of a stream lie in different engines; its limits are one.
#[test]
fn a_change_of_profile_changes_nothing_about_what_is_kept() {
    let rig = Rig::new();
    let catalog = rig.open_with_objects(&[]);
    let limits = [("retention.ms", "-1"), ("retention.bytes", "250")];
    let stream = topic(&catalog, &limits);
    let mut kept = 0;
    for profile in ["OBJECT_WAL_SYNC_OBJECT", "WAL_ONLY", "OBJECT_WAL_ASYNC_OBJECT", "WAL_ONLY"] {
        for _ in 0..2 {
            crate::rig::append_bytes(&stream, NOW, 100);
        }
        let configs = limits.into_iter().chain([("thetis.profile", profile)]);
        let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        catalog.set_configs("orders", configs).unwrap();
        let end = stream.committed_end().0;
        assert_eq!(start(&catalog, &stream), end.saturating_sub(3), "under {profile}");
        kept = end.saturating_sub(3);
    }
    drop((catalog, stream));
    let catalog = rig.open_with_objects(&[]);
    let stream = catalog.get("orders").unwrap().partition(0).unwrap().clone();
    assert_eq!(start(&catalog, &stream), kept, "a restart brings nothing back and lets nothing go");
    assert_eq!(stream.readable_bytes().unwrap(), 300);
}

/// Whatever the order of timestamps, the cut is a prefix: it ends at the first that stays.
#[test]
fn a_young_record_keeps_the_older_ones_behind_it() {
    let rig = Rig::new();
    let catalog = rig.open();
    let stream = topic(&catalog, &[("retention.ms", "1000")]);
    for age in [9_000, 0, 9_000] {
        append(&stream, NOW - age, 0);
    }
    assert_eq!(start(&catalog, &stream), 1);
}

/// Without a timestamp a record is as old as the next one that has one; one stamped in the future stays for the
/// retention, and so does what is behind it.
#[test]
fn odd_timestamps_cut_nothing_that_cannot_be_judged() {
    let future = NOW + 99 * HOUR;
    for (timestamp, first, then) in [(-1, 3, 3), (i64::MIN, 3, 3), (0, 3, 3), (future, 1, 1)] {
        let rig = Rig::new();
        let catalog = rig.open();
        let stream = topic(&catalog, &[("retention.ms", "1000")]);
        append(&stream, NOW - HOUR, 0);
        append(&stream, timestamp, 0);
        append(&stream, NOW - HOUR, 0);
        assert_eq!(start(&catalog, &stream), first, "stamped {timestamp}");
        assert_eq!(start(&catalog, &stream), then, "stamped {timestamp}");
        append(&stream, -1, 0);
        append(&stream, NOW, 0);
        assert_eq!(start(&catalog, &stream), then, "before a young one");
    }
}

#[test]
fn a_record_from_the_future_counts_from_its_arrival_across_restarts() {
    for ahead in [HOUR / 2, 9_000 * HOUR, i64::MAX - NOW] {
        let rig = Rig::new();
        let catalog = rig.open();
        let stream = topic(&catalog, &[("retention.ms", "3600000")]);
        append(&stream, NOW + ahead, 0);
        append(&stream, NOW - 2 * HOUR, 0);
        assert_eq!(start(&catalog, &stream), 0);
        rig.clock.advance(Duration::from_secs(3_600));
        append(&stream, i64::MAX, 0);
        assert_eq!(start(&catalog, &stream), 0);

        drop((catalog, stream));
        rig.clock.advance(Duration::from_secs(1));
        let (catalog, stream) = reopen(&rig);
        assert_eq!(
            stream.times().first_within_age(3_600_000).unwrap(),
            Some(Offset(2)),
            "for a TTL"
        );
        assert_eq!(start(&catalog, &stream), 2);
        rig.clock.advance(Duration::from_secs(3_600));
        assert_eq!([start(&catalog, &stream), start(&catalog, &stream)], [3, 3]);
        let marks = thetis_meta::KeyRange::under(thetis_meta::Key::of("store").word("arrivals"));
        assert!(rig.meta.range(&marks, 1).unwrap().items.is_empty());
    }
}

fn reopen(rig: &Rig) -> (Catalog, Stream) {
    let catalog = rig.open();
    let stream = catalog.get("orders").unwrap().partition(0).unwrap().clone();
    (catalog, stream)
}

#[test]
fn a_start_with_a_clock_that_is_behind_makes_no_record_old() {
    let rig = Rig::new();
    topic(&rig.open(), &[]);
    rig.clock.set_ahead(-720 * HOUR);
    let (catalog, stream) = reopen(&rig);
    rig.clock.advance(Duration::from_secs(3_600));
    assert_eq!(stream.stamp_ms(), NOW + HOUR);
    append(&stream, NOW + HOUR, 0);
    assert_eq!(start(&catalog, &stream), 0);
    rig.clock.set_ahead(720 * HOUR);
    assert_eq!(start(&catalog, &stream), 0);
}

/// The node has never known the right time, so it takes a sound timestamp for one in the future.
#[test]
fn arrival_times_are_dropped_when_the_clock_is_corrected() {
    let rig = Rig::new();
    rig.clock.set_ahead(-720 * HOUR);
    let catalog = rig.open();
    let stream = topic(&catalog, &[]);
    append(&stream, NOW, 0);
    assert_eq!(start(&catalog, &stream), 0);
    rig.clock.set_ahead(720 * HOUR);
    for _ in 0..48 {
        assert_eq!(start(&catalog, &stream), 0);
        rig.clock.advance(Duration::from_secs(3_600));
    }
}

#[test]
fn what_is_too_much_goes_oldest_first() {
    let rig = Rig::new();
    let catalog = rig.open();
    let stream = topic(&catalog, &[("retention.ms", "-1"), ("retention.bytes", "250")]);
    for _ in 0..5 {
        crate::rig::append_bytes(&stream, NOW, 100);
    }
    // 250 bytes must remain, so three entries of 100 do.
    assert_eq!(start(&catalog, &stream), 2);
    assert_eq!(start(&catalog, &stream), 2);
    crate::rig::append_bytes(&stream, -1, 100);
    assert_eq!(start(&catalog, &stream), 3, "size does not ask for a timestamp");
    crate::rig::append_bytes(&stream, NOW, 1_000);
    assert_eq!(start(&catalog, &stream), 6, "the last entry is larger than the limit alone");
}

#[test]
fn a_limit_of_zero_bytes_empties_and_either_limit_is_enough() {
    let rig = Rig::new();
    let catalog = rig.open();
    let configs = [("retention.ms", "3600000"), ("retention.bytes", "0")];
    let stream = topic(&catalog, &configs);
    append(&stream, NOW, 0);
    append(&stream, NOW + HOUR, 0);
    assert_eq!(start(&catalog, &stream), 2);
}

#[test]
fn an_empty_topic_one_that_starts_late_and_one_that_is_compacted() {
    let rig = Rig::new();
    let catalog = rig.open();
    let stream = topic(&catalog, &[("retention.ms", "1000")]);
    assert_eq!(start(&catalog, &stream), 0);
    for age in [5_000, 4_000, 3_000, 0] {
        append(&stream, NOW - age, 0);
    }
    stream.trim(Offset(2)).unwrap();
    assert_eq!(start(&catalog, &stream), 3);
    let keep = [("cleanup.policy".to_owned(), "compact".to_owned())].into();
    catalog.set_configs("orders", keep).unwrap();
    rig.clock.advance(Duration::from_secs(30 * 86_400));
    assert_eq!(start(&catalog, &stream), 3, "compaction is not deletion");
}

/// A protocol with a bug: it releases more than it was asked for.
struct ReleasesAll;

impl TopicHooks for ReleasesAll {
    fn name(&self) -> &'static str {
        "releases-all"
    }

    fn deleted(&self, _: &Deletion) -> Result<(), HookError> {
        Ok(())
    }

    fn retention(&self) -> Result<Option<Box<dyn RetentionPolicies + '_>>, HookError> {
        Ok(Some(Box::new(ReleasesAll)))
    }
}

impl RetentionPolicies for ReleasesAll {
    fn of(&self, _: &Topic) -> RetentionPolicy {
        RetentionPolicy::default()
    }

    fn backlog_from(&self, _: &Stream) -> Result<Option<Offset>, HookError> {
        Ok(None)
    }

    fn release(&self, _: &Topic, stream: &Stream, _: Offset) -> Result<Offset, HookError> {
        Ok(stream.committed_end())
    }
}

#[test]
fn a_trim_beyond_the_limits_is_not_made_and_stops_the_store() {
    let rig = Rig::new();
    let catalog = rig.open();
    let hooks: Arc<dyn TopicHooks> = Arc::new(ReleasesAll);
    catalog.hooks.register(Arc::downgrade(&hooks));
    let stream = topic(&catalog, &[("retention.ms", "3600000")]);
    append(&stream, NOW - 2 * HOUR, 0);
    append(&stream, NOW, 0);
    assert_eq!(start(&catalog, &stream), 0);
    let fault = &catalog.faults()[0];
    assert!(fault.is_stopped() && fault.what.contains("COLLECT-SAFE is broken"), "{fault:?}");
}

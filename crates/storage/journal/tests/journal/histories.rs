//! Histories over a simulated disk, from seeds: appends at all levels, trims, reclaims, crashes at
//! any call. After each crash: what was waited for at `disk` is there, whole and once; what was not
//! is there whole, in order and without holes, or not at all.
//!
//! Also asserts that the histories reach every row of the crash table that a crash can cause;
//! those that only damage causes are in `damage.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use thetis_journal::sim::SimDisk;
use thetis_journal::verify::verify;
use thetis_journal::{
    Append, AppendError, CrashRow, IoChoice, Journal, Log, OpenError, Options, Position,
    ProcessResources,
};
use thetis_types::pool::ThreadPool;
use thetis_types::testing::RunningClock;
use thetis_types::{
    AttemptId, Durability, Entry, EntryFormat, Epoch, HeadVersion, Offset, StreamId,
};

/// Numbers from a seed (SplitMix64).
struct Dice(u64);

impl Dice {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}

/// What the test knows of one stream.
#[derive(Default, Clone)]
struct Known {
    /// Entries appended: base offset, records, payload seed and length.
    entries: Vec<(u64, u32, u64, usize)>,
    /// How many of them were waited for at `disk`.
    safe: usize,
    trim: u64,
    discarded: bool,
}

impl Known {
    fn end(&self) -> u64 {
        self.entries.last().map_or(0, |(base, count, ..)| base + u64::from(*count))
    }
}

fn payload(seed: u64, bytes: usize) -> Bytes {
    // Nonzero throughout, so that a lost sector cannot look like the right bytes.
    let mut dice = Dice(seed);
    (0..bytes).map(|_| u8::try_from(dice.below(255)).unwrap() + 1).collect()
}

/// Every other history has its journals in a pool, with a small budget.
fn resources(seed: u64) -> Option<&'static ProcessResources> {
    static SHARED: LazyLock<ProcessResources> = LazyLock::new(|| {
        ProcessResources::new(ThreadPool::new(Arc::new(RunningClock::default())), 1 << 20)
    });
    (seed % 2 == 1).then(|| &*SHARED)
}

fn options(dice: &mut Dice) -> Options {
    Options {
        file_bytes: [16 << 10, 32 << 10, 128 << 10][usize::try_from(dice.below(3)).unwrap()],
        first_file_bytes: [16 << 10, 4 << 20][usize::try_from(dice.below(2)).unwrap()],
        os_flush_interval: Duration::from_millis(1 + dice.below(5)),
        flushes_in_flight_max: usize::try_from(1 + dice.below(3)).unwrap(),
        tail_cache_bytes: [0, 64 << 10, 8 << 20][usize::try_from(dice.below(3)).unwrap()],
        io: if dice.below(4) == 0 { IoChoice::Buffered } else { IoChoice::Auto },
        // Appends wait for the disk now and then.
        unflushed_bytes_max: [8 << 10, 1 << 30][usize::try_from(dice.below(2)).unwrap()],
        // If the disk crashes while too many files lack their footer, an append waits for all of it. A refusal ends the life.
        behind_wait_max: Duration::from_secs(5),
    }
}

/// Appends to one stream; updates what is known.
fn append_one(log: &Log, known: &mut Known, dice: &mut Dice) -> Result<(), AppendError> {
    let (seed, count) = (dice.next(), u32::try_from(1 + dice.below(5)).unwrap());
    let bytes = match dice.below(40) {
        0 => dice.below(40_000),
        1..=5 => 0,
        _ => dice.below(3000),
    };
    let bytes = usize::try_from(bytes).unwrap();
    let entry = Entry {
        record_count: count,
        max_timestamp: i64::try_from(seed >> 2).unwrap(),
        format: EntryFormat::Records,
        payload: payload(seed, bytes),
    };
    let base = known.end();
    let position = log.append(&[Append {
        epoch: Epoch(u32::try_from(known.entries.len() / 50).unwrap()),
        version: HeadVersion(known.entries.len() as u64 + 1),
        base_offset: Offset(base),
        attempt: AttemptId { since: Offset(base), nonce: seed },
        entry: &entry,
    }])?;
    known.entries.push((base, count, seed, bytes));
    let level = match dice.below(6) {
        0 | 1 => Durability::Memory,
        2 => Durability::Os,
        _ => Durability::Disk,
    };
    if wait(position, level) && level == Durability::Disk {
        known.safe = known.entries.len();
    }
    Ok(())
}

thread_local! {
    static JOURNAL: std::cell::RefCell<Option<Journal>> = const { std::cell::RefCell::new(None) };
}

fn wait(at: Position, level: Durability) -> bool {
    JOURNAL.with_borrow(|journal| journal.as_ref().unwrap().wait(at, level).is_ok())
}

/// Compares a reopened journal with what is known; forgets what did not survive.
fn check(journal: &Journal, known: &mut BTreeMap<u64, Known>, context: &str) {
    for (id, known) in known.iter_mut().filter(|(_, known)| !known.discarded) {
        let log = journal.log(StreamId(*id));
        let head = log.head();
        let survived = head.map_or(0, |head| usize::try_from(head.version.0).unwrap());
        assert!(survived >= known.safe, "{context} s{id}: {survived} of {} safe", known.safe);
        assert!(survived <= known.entries.len(), "{context} s{id}: entries from nowhere");
        known.entries.truncate(survived);
        known.safe = survived;
        let end = known.end();
        assert_eq!(head.map_or(0, |head| head.end.0), end, "{context} s{id}");
        let bytes: usize = known.entries.iter().map(|it| it.3).sum();
        assert_eq!(head.map_or(0, |head| head.bytes), bytes as u64, "{context} s{id}");
        let start = known.entries.partition_point(|it| it.0 + u64::from(it.1) <= known.trim);
        let mut left = &known.entries[start..];
        while let Some((base, ..)) = left.first() {
            let read = log.read(Offset(*base), Offset(end), 20_000);
            let read = read.unwrap_or_else(|error| panic!("{context} s{id}: {error}"));
            assert!(!read.is_empty(), "{context} s{id}: silence at {base} below {end}");
            for (stored, (base, count, seed, bytes)) in read.iter().zip(left) {
                assert_eq!(stored.base_offset.0, *base, "{context} s{id}");
                assert_eq!(stored.record_count, *count);
                assert_eq!(stored.attempt.nonce, *seed);
                assert!(stored.payload == payload(*seed, *bytes), "{context} s{id}: other bytes");
            }
            left = &left[read.len()..];
        }
    }
}

fn history(seed: u64, rows: &mut BTreeSet<CrashRow>) {
    let mut dice = Dice(seed);
    let mut disk = SimDisk::new(seed);
    // Two of three histories write through mapped files.
    disk.set_may_map(!seed.is_multiple_of(3));
    // Every fourth in orders that an idle machine would not show.
    disk.shake(seed.is_multiple_of(4));
    let mut known: BTreeMap<u64, Known> = BTreeMap::new();
    for life in 0..4 {
        let context = format!("seed {seed} life {life}");
        if life > 0 {
            let report = verify(&disk, |_| {}).unwrap();
            assert!(report.is_sound(), "{context}: {:#?}", report.findings);
        }
        // The open itself may be the victim.
        if dice.below(4) == 0 {
            disk.crash_after(dice.below(12));
        }
        let options = options(&mut dice);
        let opened =
            Journal::open_sharing(Arc::new(disk.clone()), options.clone(), resources(seed));
        let (journal, found) = match opened {
            Ok(opened) => opened,
            Err(OpenError::Io { .. }) if disk.crashed() => {
                disk = disk.crash();
                Journal::open(Arc::new(disk.clone()), options).unwrap()
            }
            Err(error) => panic!("{context}: {error}"),
        };
        assert!(found.damage.is_empty(), "{context}: {:?}", found.damage);
        rows.extend(found.rows);
        JOURNAL.set(Some(journal.clone()));
        check(&journal, &mut known, &context);
        for (id, known) in &known {
            journal.log(StreamId(*id)).trim(Offset(known.trim));
            if known.discarded {
                journal.log(StreamId(*id)).discard();
            }
        }
        disk.crash_after(dice.below(400));
        for _ in 0..dice.below(300) {
            let id = 1 + dice.below(6);
            let stream = known.entry(id).or_default();
            let log = journal.log(StreamId(id));
            match dice.below(60) {
                0 if stream.safe > 0 => {
                    let at = usize::try_from(dice.below(stream.safe as u64)).unwrap();
                    stream.trim = stream.trim.max(stream.entries[at].0);
                    log.trim(Offset(stream.trim));
                }
                1 if id == 6 => {
                    stream.discarded = true;
                    log.discard();
                }
                2..=4 => {
                    let _ = journal.reclaim();
                }
                _ if stream.discarded => {}
                _ => {
                    if append_one(&log, stream, &mut dice).is_err() {
                        break;
                    }
                }
            }
        }
        if dice.below(4) == 0 && journal.close().is_ok() {
            for known in known.values_mut() {
                known.safe = known.entries.len();
            }
        }
        JOURNAL.set(None);
        // The image of this moment; threads that still run write to the old disk.
        let image = disk.crash();
        drop(journal);
        disk = image;
    }
}

#[test]
#[ignore = "ci: slow"]
fn crashes_lose_nothing_that_was_promised() {
    let seeds = std::env::var("JOURNAL_SEEDS").ok().and_then(|it| it.parse().ok()).unwrap_or(100);
    let first = std::env::var("JOURNAL_SEED").ok().and_then(|it| it.parse().ok()).unwrap_or(1);
    // What crashes alone lead to. D, E, G, J, K need damage, M a newer release, N a
    // crash within a reclaim: see `damage.rs`.
    let by_crash =
        [CrashRow::A, CrashRow::B, CrashRow::C, CrashRow::F, CrashRow::H, CrashRow::I, CrashRow::L];
    let by_crash = BTreeSet::from(by_crash);
    let mut rows = BTreeSet::new();
    // Found a hole each: after a crash within an open, and after a copy that no run listed.
    for seed in [5831, 5892] {
        history(seed, &mut rows);
    }
    // The rare rows need their luck: go on until all were seen, within reason.
    let mut seed = first;
    while seed < first + seeds || (!rows.is_superset(&by_crash) && seed < first + 10 * seeds) {
        history(seed, &mut rows);
        seed += 1;
    }
    assert!(rows.is_superset(&by_crash), "{rows:?} up to seed {seed}");
}

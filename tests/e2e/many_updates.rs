//! An experiment: millions of updates of 100 000 keys at a steady rate, with and without compaction, while readers begin at
//! the start again and again. Checks what they find and the space that is left; reports how long producers waited.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use thetis_e2e::seed::Dice;
use thetis_e2e::server::Server;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{FetchLimits, eventually};
use thetis_e2e::wire::{Connection, code};
use thetis_e2e::{reproduce, say};

use crate::neighbours::{FILE_BYTES, FILES_MAX};
use crate::soak::disk_bytes;

const TEST: &str = "many_updates::compaction_keeps_last_values_while_they_are_written";
const TOPIC: &str = "updates";
const KEYS: usize = 100_000;
const VALUE_BYTES: usize = 100;
/// Together 200 000 updates a second.
const BATCH_RECORDS: usize = 400;
const BATCH_EVERY: Duration = Duration::from_millis(2);
/// What consumers ask for by default.
const FETCH: FetchLimits = FetchLimits { partition_bytes_max: 1 << 20, ..FetchLimits::NOW };
/// Pause of the reader for each record that it got, so that it is the same load on both topics.
const READ_PAUSE: Duration = Duration::from_micros(1);
/// Bytes that the journal may take however little it holds: the file in use, and those prepared.
const JOURNAL_BYTES: f64 = (FILES_MAX * FILE_BYTES) as f64;

#[test]
#[ignore = "takes minutes: cargo xtask experiment many-updates"]
fn compaction_keeps_last_values_while_they_are_written() {
    reproduce(TEST);
    let updates = std::env::var("THETIS_E2E_UPDATES").ok().and_then(|it| it.parse().ok());
    let mut dice = Dice::new(1);
    // The key of the update at each offset.
    let keys: Vec<usize> = (0..updates.unwrap_or(10_000_000))
        .map(|_| usize::try_from(dice.next_u64() >> 32).expect("it has 32 bits") % KEYS)
        .collect();
    let [Some(plain), Some(compacted)] = ["delete", "compact"].map(|policy| run(policy, &keys))
    else {
        return;
    };
    let ratio = compacted.div_duration_f64(plain);
    say(&format!(
        "with compaction, the producer's p99 is {ratio:.2} times as long; the aim is under 2"
    ));
}

/// Returns the producer's p99.
fn run(policy: &str, keys: &[usize]) -> Option<Duration> {
    let server = Server::start_ours_with(TEST, &["--upkeep-interval=5s".to_owned()])?;
    let connect = || Connection::open(server.bootstrap()).expect("the server listens");
    connect().create_topic(TOPIC, 1, &[("cleanup.policy", policy)]);
    let (is_written, mut writer, mut reader) = (AtomicBool::new(false), connect(), connect());
    let (mut waits, readers) = std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            let next = || (!is_written.load(Ordering::Relaxed)).then(|| read(&mut reader, keys));
            std::iter::from_fn(next).filter(|records| *records > 0).count()
        });
        let waits = scope.spawn(|| write(&mut writer, keys)).join();
        is_written.store(true, Ordering::Relaxed);
        (waits.expect("the producer failed"), reading.join().expect("a reader failed"))
    });
    let data = server.data()?;
    let mut left = keys.len();
    if policy == "compact" {
        // A round is due when half of the bytes are new.
        left = eventually("older records are gone", || {
            Some(read(&mut reader, keys)).filter(|left| *left < 3 * KEYS)
        });
        eventually("their space is free", || (disk_bytes(&data) < JOURNAL_BYTES).then_some(()));
    }
    waits.sort_unstable();
    let [p50, p99, p999] = [500, 990, 999].map(|share| waits[waits.len() * share / 1000]);
    say(&format!(
        "{policy}: p50 {p50:.2?}, p99 {p99:.2?}, p99.9 {p999:.2?}; {readers} readers; {left} records and {:.0} MB are left",
        disk_bytes(&data) / 1e6
    ));
    Some(p99)
}

fn update(offset: usize, key: usize, timestamp: i64) -> Record {
    let mut value = vec![b'.'; VALUE_BYTES];
    value[..size_of::<usize>()].copy_from_slice(&offset.to_be_bytes());
    Record { timestamp, key: Some(key.to_be_bytes().to_vec()), value: Some(value) }
}

/// Writes all updates; returns how long each batch waited for its answer.
#[expect(clippy::disallowed_methods, reason = "real time is what is measured")]
fn write(connection: &mut Connection, keys: &[usize]) -> Vec<Duration> {
    let (mut due, mut waits) = (Instant::now(), Vec::new());
    for (first, keys) in (0..).step_by(BATCH_RECORDS).zip(keys.chunks(BATCH_RECORDS)) {
        let now_ms = batch::now_ms();
        let records: Vec<Record> =
            (first..).zip(keys).map(|(offset, key)| update(offset, *key, now_ms)).collect();
        let batch = batch::encode(&records, Codec::None, Producer::ANONYMOUS);
        due += BATCH_EVERY;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let sent = Instant::now();
        let produced = connection.produce(TOPIC, 0, &batch).expect("Produce is answered");
        waits.push(sent.elapsed());
        assert_eq!((produced.code, usize::try_from(produced.base_offset)), (code::NONE, Ok(first)));
    }
    waits
}

/// Reads from the start until it has caught up, and checks the last value of every key. Returns how many records it got.
fn read(connection: &mut Connection, keys: &[usize]) -> usize {
    let (mut last, mut at, mut count) = (vec![None; KEYS], 0, 0);
    loop {
        let fetched =
            connection.fetch(TOPIC, &[(0, at)], FETCH).expect("Fetch is answered").remove(0);
        assert_eq!(fetched.code, code::NONE);
        for batch in &fetched.batches {
            let records = batch.records();
            count += records.len();
            std::thread::sleep(
                READ_PAUSE * u32::try_from(records.len()).expect("a batch is small"),
            );
            for (offset, record) in records {
                let offset = usize::try_from(offset).expect("offsets are not negative");
                assert_eq!(record, update(offset, keys[offset], record.timestamp));
                last[keys[offset]] = Some(offset);
            }
            at = batch.end_offset();
        }
        if at >= fetched.high_watermark {
            break;
        }
    }
    let mut expected = vec![None; KEYS];
    let end = usize::try_from(at).expect("offsets are not negative");
    keys[..end].iter().enumerate().for_each(|(offset, key)| expected[*key] = Some(offset));
    assert!(last == expected, "a reader up to {end} has a wrong last value");
    count
}

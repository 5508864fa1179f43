//! Constant load and constant retention for as long as one likes: a figure for each minute of what must not
//! grow. A measurement and no test, so the suite leaves it out; `cargo xtask experiment soak` runs it.
//!
//! The rule: take the minutes after the first, which is a warm-up, in two halves. The median of the later half is
//! at most so many times that of the earlier: see `GROWTH_MAX`.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use thetis_e2e::say;
use thetis_e2e::seed::unique;
use thetis_e2e::server::Server;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::{Connection, code};

use crate::experiment::option;

/// Without `--times`. Two halves need two minutes behind the first.
const MINUTES: usize = 60;
const MINUTE: Duration = Duration::from_secs(60);
/// One batch each time: 800 KB/s.
const PACE: Duration = Duration::from_millis(5);
const RECORD_BYTES: usize = 4000;
/// What the topic keeps: 20 s of the load.
const RETENTION_BYTES: &str = "16000000";
const FLAGS: [&str; 4] = ["--journal-file-bytes", "4MiB", "--upkeep-interval", "1s"];
/// How much more the later half may show of each figure. Latency is the device's, which has neighbours.
const GROWTH_MAX: [(&str, f64); 3] =
    [("bytes on disk", 1.25), ("bytes of memory", 1.1), ("microseconds at p99", 2.0)];

#[test]
#[ignore = "a measurement: cargo xtask experiment soak"]
fn disk_memory_and_latency_stay_flat() {
    let minutes = option("times").unwrap_or(MINUTES);
    assert!(minutes >= 3, "the rule needs three minutes at least");
    let server = Server::builder().flags(FLAGS).start();
    let mut connection = server.connect();
    let topic = unique("soak");
    let configs = [("retention.bytes", RETENTION_BYTES), ("segment.bytes", "1048576")];
    connection.create_topic(&topic, 1, &configs);
    let data = server.data().expect("our own server has a directory");
    let mut figures = Vec::new();
    for minute in 1..=minutes {
        let look = || [disk_bytes(&data), memory_bytes(server.process())];
        let found = load(&mut connection, &topic, look);
        say(&format!(
            "  minute {minute}: {:.1} MB on disk, {:.1} MB of memory, p99 {:.2} ms",
            found[0] / 1e6,
            found[1] / 1e6,
            found[2] / 1e3
        ));
        figures.push(found);
    }
    let (earlier, later) = figures[1..].split_at((minutes - 1) / 2);
    for (index, (name, growth_max)) in GROWTH_MAX.into_iter().enumerate() {
        let (before, after) = (median(earlier, index), median(later, index));
        assert!(after <= before * growth_max, "{name} grew from {before} to {after}");
    }
    say("  flat");
}

/// A minute of load: the medians of what `look` sees each second, since both go up and down with each file
/// that fills and is given back, and the microseconds that 99 of 100 batches took at most.
#[expect(clippy::disallowed_methods, reason = "what is measured is time")]
fn load(connection: &mut Connection, topic: &str, look: impl Fn() -> [f64; 2]) -> [f64; 3] {
    let begun = Instant::now();
    let mut taken = Vec::new();
    let mut seen = Vec::new();
    while begun.elapsed() < MINUTE {
        if begun.elapsed().as_secs() >= seen.len() as u64 {
            seen.push(look());
        }
        let record = Record::new(batch::now_ms(), &[b'x'; RECORD_BYTES]);
        let bytes = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
        let sent = Instant::now();
        let produced = connection.produce(topic, 0, &bytes).expect("Produce is answered");
        assert_eq!(produced.code, code::NONE);
        taken.push(sent.elapsed());
        std::thread::sleep(PACE.saturating_sub(sent.elapsed()));
    }
    taken.sort_unstable();
    let p99 = taken[taken.len() * 99 / 100].as_secs_f64() * 1e6;
    [median(&seen, 0), median(&seen, 1), p99]
}

fn median<const N: usize>(figures: &[[f64; N]], index: usize) -> f64 {
    let mut figures: Vec<f64> = figures.iter().map(|minute| minute[index]).collect();
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

/// Bytes that the files of a directory take on the disk.
fn disk_bytes(directory: &Path) -> f64 {
    use std::os::unix::fs::MetadataExt as _;
    let entries = fs::read_dir(directory).expect("the data directory can be listed");
    let bytes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() as f64 * 512.0,
        // It was given back meanwhile.
        Err(_) => 0.0,
    });
    bytes.sum()
}

/// Memory of a process that is its own: without pages of files, which the system takes back when it likes.
pub(crate) fn memory_bytes(process: u32) -> f64 {
    let status = fs::read_to_string(format!("/proc/{process}/status"));
    let status = status.expect("the server runs");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kilobytes = line.and_then(|line| line.split_whitespace().next()?.parse::<f64>().ok());
    kilobytes.expect("the kernel tells the memory of a process") * 1024.0
}

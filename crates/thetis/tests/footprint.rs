//! What stores take of their process: threads, descriptors, disk and memory. Each test has a process of its own.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use thetis::{Flush, IoChoice, Offset, Options, Saves, Thetis};
use thetis_types::testing::eventually;

use crate::allocated::{allocated, peak_of};
use crate::own_process::alone;

const MIB: u64 = 1 << 20;
const LEVELS: [Flush; 3] = [Flush::Each, Flush::Every(Duration::from_millis(5)), Flush::Never];

fn threads() -> usize {
    fs::read_dir("/proc/self/task").unwrap().count()
}

fn descriptors() -> usize {
    fs::read_dir("/proc/self/fd").unwrap().count()
}

fn disk_bytes(path: &Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten();
    // A file may be renamed meanwhile.
    let own = path.metadata().map_or(0, |it| it.blocks() * 512);
    own + below.map(|it| disk_bytes(&it.path())).sum::<u64>()
}

fn open(dir: &Path, flush: Flush) -> Thetis {
    Thetis::open_with(dir, Options::default().flush(flush)).unwrap().0
}

fn limit_descriptors(count: u64) {
    let limit = libc::rlimit { rlim_cur: count, rlim_max: count };
    #[expect(unsafe_code, reason = "a system call")]
    // SAFETY: the call reads the limit and keeps no pointer.
    let code = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
    assert_eq!(code, 0);
}

#[test]
fn a_store_with_one_record_is_small() {
    alone("footprint::a_store_with_one_record_is_small", |dir| {
        let before = (threads(), descriptors());
        for (index, flush) in LEVELS.into_iter().enumerate() {
            let dir = dir.join(index.to_string());
            let thetis = open(&dir, flush);
            thetis.stream("s").unwrap().append("one").unwrap();
            thetis.flush().unwrap();
            // A joined thread is still listed for a moment.
            eventually("two threads are enough", || threads() <= before.0 + 2);
            assert!(descriptors() <= before.1 + 6, "{} more", descriptors() - before.1);
            assert!(disk_bytes(&dir) <= MIB, "{} bytes", disk_bytes(&dir));
            drop(thetis);
            eventually("all is released", || (threads(), descriptors()) == before);
        }
    });
}

#[test]
fn a_hundred_stores_share_their_threads() {
    alone("footprint::a_hundred_stores_share_their_threads", |dir| {
        limit_descriptors(1_024);
        let before = threads();
        let used = |index: usize| {
            let stream = open(&dir.join(index.to_string()), LEVELS[index % 3]).stream("s").unwrap();
            stream.trim_when_read(true).unwrap();
            let saves = Saves::Every { records: 100, interval: Some(Duration::from_secs(60)) };
            let reader = stream.reader_with("r", saves).unwrap();
            stream.append("one").unwrap();
            assert!(reader.read_next().unwrap().is_some());
            reader
        };
        let all = Vec::from_iter((0..100).map(used));
        eventually("16 threads are enough", || threads() <= before + 16);
        drop(all);
    });
}

#[test]
fn busy_stores_with_a_small_budget_take_little() {
    alone("footprint::busy_stores_with_a_small_budget_take_little", |dir| {
        const STORES: usize = 8;
        thetis::set_memory_budget(STORES as u64 * MIB);
        let before = (descriptors(), allocated());
        let stream = |index: usize| open(&dir.join(index.to_string()), Flush::Each).stream("s");
        let streams = Vec::from_iter((0..STORES).map(|index| stream(index).unwrap()));
        for stream in &streams {
            (0..36).for_each(|_| _ = stream.append(vec![7; 256 << 10]).unwrap());
        }
        eventually("full files are closed", || descriptors() <= before.0 + 8 * STORES + 16);
        // The portable implementation maps no file.
        if !thetis_os::system::IS_PORTABLE {
            eventually("no store has a chunk", || allocated() - before.1 < STORES as u64 * MIB);
        }
    });
}

/// An allocator keeps what was once taken, for each thread.
#[test]
fn an_open_after_a_kill_allocates_no_record() {
    alone("footprint::an_open_after_a_kill_allocates_no_record", |dir| {
        thetis::set_memory_budget(8 * MIB);
        let (running, killed) = (dir.join("running"), dir.join("killed"));
        let stream = open(&running, Flush::Each).stream("s").unwrap();
        stream.append(vec![7; 6 << 20]).unwrap();
        // The next file may be renamed during the copy.
        eventually("the directory is copied", || {
            let _ = fs::remove_dir_all(&killed);
            Command::new("cp").arg("-r").args([&running, &killed]).status().unwrap().success()
        });
        drop(stream);
        let peak = peak_of(|| {
            assert_eq!(open(&killed, Flush::Each).stream("s").unwrap().end(), Offset(1))
        });
        assert!(peak < 6 * MIB, "{peak} bytes");
    });
}

#[test]
fn small_records_stay_within_a_small_budget() {
    alone("footprint::small_records_stay_within_a_small_budget", |dir| {
        thetis::set_memory_budget(8 * MIB);
        let stream = open(dir, Flush::Never).stream("s").unwrap();
        let peak = peak_of(|| (0..150_000).for_each(|_| _ = stream.append([7; 100]).unwrap()));
        assert!(peak < 8 * MIB, "{peak} bytes");
    });
}

#[test]
fn files_that_were_prepared_for_a_burst_are_removed_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = Options::default().flush(Flush::Never);
    options.journal.file_bytes = 4 * MIB;
    let thetis = Thetis::open_with(&dir, options).unwrap().0;
    let stream = thetis.stream("s").unwrap();
    (0..160).for_each(|_| _ = stream.append(vec![7; 128 << 10]).unwrap());
    thetis.flush().unwrap();
    // Beyond the records: the rest of the active file, and the next file if that rest is under half.
    eventually("the space is free", || disk_bytes(dir.path()) <= (20 + 6 + 1) * MIB);
}

#[test]
fn files_grow_with_the_load() {
    let dir = tempfile::tempdir().unwrap();
    let thetis = open(dir.path(), Flush::Each);
    let stream = thetis.stream("s").unwrap();
    for written in 1..=160 {
        stream.append(vec![7; 64 << 10]).unwrap();
        assert!(disk_bytes(dir.path()) <= MIB + 40 * written * (64 << 10), "after {written}");
    }
    assert!(thetis.journal().stats().files <= 5, "{:?}", thetis.journal().stats());
}

#[test]
fn stores_divide_the_budget_also_while_they_are_open() {
    alone("footprint::stores_divide_the_budget_also_while_they_are_open", |dir| {
        let fill = |name: &str| {
            let mut options = Options::default();
            // Mapped files are not counted.
            options.journal.io = IoChoice::Buffered;
            let stream = Thetis::open_with(dir.join(name), options).unwrap().0.stream("s").unwrap();
            (0..48).for_each(|_| _ = stream.append(vec![7; 512 << 10]).unwrap());
            assert_eq!(stream.read(Offset(0)).unwrap().map(Result::unwrap).count(), 48);
            stream
        };
        let before = allocated();
        let first = fill("a");
        assert!(allocated() - before > 24 * MIB, "all records are cached");
        thetis::set_memory_budget(16 * MIB);
        assert_eq!(thetis::memory_budget(), 16 * MIB);
        assert!(allocated() - before < 16 * MIB, "{} bytes", allocated() - before);
        let second = fill("b");
        eventually("both fit", || allocated() - before < 16 * MIB);
        drop((first, second));
    });
}

#[test]
fn a_size_that_the_program_has_set_is_not_lowered() {
    alone("footprint::a_size_that_the_program_has_set_is_not_lowered", |dir| {
        thetis::set_memory_budget(4 * MIB);
        let mut options = Options::default();
        assert_eq!(open(dir, Flush::Each).journal().backlog_bytes_max(), 2 * MIB);
        options.journal.tail_cache_bytes = 20 * MIB;
        let thetis = Thetis::open_with(dir, options).unwrap().0;
        assert_eq!(thetis.journal().backlog_bytes_max(), 20 * MIB);
    });
}

/// Each run of a short-lived program leaves a file.
#[test]
fn a_store_opens_with_more_files_than_the_process_has_descriptors() {
    alone("footprint::a_store_opens_with_more_files_than_the_process_has_descriptors", |dir| {
        let mut options = Options::default();
        options.journal.file_bytes = 16 << 10;
        let stream = Thetis::open_with(dir, options).unwrap().0.stream("s").unwrap();
        (0..200).for_each(|_| _ = stream.append([7; 7_000]).unwrap());
        drop(stream);
        limit_descriptors(128);
        let thetis = open(dir, Flush::Each);
        assert!(thetis.journal().stats().files > 128);
        let records = thetis.stream("s").unwrap().read(Offset(0)).unwrap();
        assert_eq!(records.map(Result::unwrap).count(), 200);
    });
}

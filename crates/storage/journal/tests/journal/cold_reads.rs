//! Entries that a device has and memory has not, of streams written side by side: read through a ring of the kernel
//! and without one, after a close and after a kill.
#![expect(
    unsafe_code,
    reason = "a filter of system calls is installed by hand, as containers have it"
)]

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::Advice;
use thetis_journal::sim::append_next;
use thetis_journal::{
    Depth, Disk as _, Integrity, IoChoice, Journal, Options, OsDisk, Position, SealedFile,
};
use thetis_types::{Durability, Offset, StreamId};

use crate::payloads::counting;

const STREAMS: u64 = 8;
const DIR: &str = "JOURNAL_COLD_DIR";

fn open(dir: &Path, io: IoChoice) -> Journal {
    let options = Options { io, tail_cache_bytes: 0, ..Options::default() };
    Journal::open(Arc::new(OsDisk::new(dir).unwrap()), options).unwrap().0
}

/// Of a size that begins and ends anywhere in a block.
fn payload(stream: u64, n: u64) -> Bytes {
    counting(0..=250, stream + n, 4_000 + n * 7 % 3_000)
}

/// Appends to each stream once.
fn append_round(journal: &Journal) -> Position {
    let append = |id| append_next(&journal.log(StreamId(id)), |n| payload(id, n)).unwrap();
    (1..=STREAMS).map(append).max().unwrap()
}

#[test]
fn only_small_entries_of_the_write_buffer_are_at_hand() {
    let dir = tempfile::tempdir().unwrap();
    let journal =
        Journal::open(Arc::new(OsDisk::new(dir.path()).unwrap()), Options::default()).unwrap().0;
    let log = journal.log(StreamId(1));
    append_next(&log, |_| vec![0; 300 << 10].into()).unwrap();
    journal.wait(append_round(&journal), Durability::Disk).unwrap();
    assert_eq!([0, 1, 2].map(|at| log.is_in_memory(Offset(at))), [false, true, false]);
    journal.close().unwrap();
    drop((log, journal));
    assert!(!open(dir.path(), IoChoice::Auto).log(StreamId(1)).is_in_memory(Offset(1)));
}

/// Takes the files out of the page cache.
fn forget(dir: &Path) {
    for file in std::fs::read_dir(dir).unwrap() {
        let file = std::fs::File::open(file.unwrap().path()).unwrap();
        file.sync_all().unwrap();
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    }
}

/// Reads all streams from a directory that nobody has in memory, in one call each and entry by entry.
fn check(dir: &Path, io: IoChoice, rounds_min: u64) -> String {
    let journal = open(dir, io);
    forget(dir);
    for id in 1..=STREAMS {
        let log = journal.log(StreamId(id));
        let end = log.head().unwrap().end;
        assert!(end.0 >= rounds_min, "{end} of {rounds_min}");
        let mut at = Offset(0);
        while at < end {
            let read = log.read(at, end, 1 << 20).unwrap();
            assert!(!read.is_empty());
            for entry in read {
                assert_eq!(entry.base_offset, at);
                assert!(entry.payload == payload(id, at.0), "stream {id}, {at}, {io:?}");
                at = entry.range().end;
            }
        }
        let headers = log.headers(Offset(0), end, usize::MAX).unwrap();
        assert_eq!(headers.len() as u64, end.0);
    }
    let path = journal.io_path().to_string();
    if path.contains("io_uring for cold reads") {
        let open = std::fs::read_dir("/proc/self/fd").unwrap();
        let rings = open.filter_map(|fd| std::fs::read_link(fd.unwrap().path()).ok());
        assert!(rings.filter(|fd| fd.to_string_lossy().contains("io_uring")).count() > 0);
    }
    path
}

#[test]
fn scattered_entries_are_read_from_a_device() {
    let dir = tempfile::tempdir().unwrap();
    let journal = open(dir.path(), IoChoice::Auto);
    let mut last = Position::default();
    for _ in 0..400 {
        last = append_round(&journal);
    }
    journal.wait(last, Durability::Disk).unwrap();
    journal.close().unwrap();
    for io in [IoChoice::Auto, IoChoice::NoIoUring, IoChoice::Buffered] {
        check(dir.path(), io, 400);
    }
}

#[test]
fn a_paced_check_finds_damage_and_leaves_the_page_cache_to_readers() {
    let dir = tempfile::tempdir().unwrap();
    let journal = open(dir.path(), IoChoice::Auto);
    let log = journal.log(StreamId(1));
    // A first entry that no small file has room for, and more that straddle the steps of a check.
    for bytes in [5_000_003, 70_001, 300_007, 1_100_009] {
        let at = append_next(&log, |n| counting(0..=250, n, bytes)).unwrap();
        journal.wait(at, Durability::Disk).unwrap();
    }
    journal.close().unwrap();
    let disk = OsDisk::new(dir.path()).unwrap();
    let is_direct = disk.choose_io(IoChoice::Auto).unwrap().direct;
    let name =
        disk.list().unwrap().into_iter().max_by_key(|it| disk.open(it).unwrap().len().unwrap());
    let name = name.unwrap();
    let sequence = SealedFile::sequence_of(&name).unwrap();
    let sealed = SealedFile::from_footer(&disk, sequence).unwrap().unwrap();
    let file =
        std::fs::File::options().read(true).write(true).open(dir.path().join(&name)).unwrap();
    let is_cached = || thetis_os::system::is_cached(&file, 2 << 20..3 << 20).unwrap_or(false);
    let check = || sealed.check(&disk, &name, Depth::Paced { bytes_per_second: 1 << 30 }).unwrap();

    forget(dir.path());
    // A file system in memory forgets nothing, and an old kernel does not tell what it has cached.
    let is_cold = is_direct && thetis_os::system::is_cached(&file, 0..4096).is_ok_and(|it| !it);
    assert_eq!(check(), Integrity::Sound);
    assert!(!(is_cold && is_cached()));

    file.write_all_at(&[255], 2_500_000).unwrap();
    forget(dir.path());
    assert!(matches!(check(), Integrity::Corrupt(why) if why.contains("checksum")));
}

/// The kernel refuses as it does in most containers. It says so to this thread and those that it starts.
#[test]
#[cfg_attr(feature = "portable", ignore = "there is no io_uring to forbid")]
fn where_io_uring_is_forbidden_reads_take_the_other_way() {
    let dir = tempfile::tempdir().unwrap();
    let journal = open(dir.path(), IoChoice::Auto);
    for _ in 0..100 {
        append_round(&journal);
    }
    journal.close().unwrap();
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            forbid(libc::SYS_io_uring_setup);
            check(dir.path(), IoChoice::Auto, 100)
        });
        let said = reader.join().unwrap();
        assert!(said.contains("no io_uring: Operation not permitted"), "{said}");
    });
}

/// Has the kernel answer a system call with EPERM.
fn forbid(call: libc::c_long) {
    let step =
        |code: u32, jf, k| libc::sock_filter { code: u16::try_from(code).unwrap(), jt: 0, jf, k };
    let mut steps = [
        // The number of the call.
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, u32::try_from(call).unwrap()),
        step(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM.cast_unsigned()),
        step(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let filter = libc::sock_fprog { len: 4, filter: steps.as_mut_ptr() };
    // SAFETY: the kernel copies the filter during the call.
    let outcome = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
            | libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const filter)
    };
    assert_eq!(outcome, 0, "{}", std::io::Error::last_os_error());
}

/// The process that [`after_a_kill_all_that_was_answered_is_read`] kills.
#[test]
#[ignore = "a part of after_a_kill_all_that_was_answered_is_read, which runs it"]
fn appends_until_killed() {
    let journal = open(std::env::var(DIR).unwrap().as_ref(), IoChoice::Auto);
    for round in 1..u64::MAX {
        let last = append_round(&journal);
        journal.wait(last, Durability::Disk).unwrap();
        println!("answered {round}");
    }
}

#[test]
fn after_a_kill_all_that_was_answered_is_read() {
    const ROUNDS: usize = 300;
    let dir = tempfile::tempdir().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "cold_reads::appends_until_killed", "--ignored", "--nocapture"])
        .env(DIR, dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    let answered = lines.filter(|line| line.contains("answered")).take(ROUNDS).count();
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(answered, ROUNDS);
    check(dir.path(), IoChoice::Auto, ROUNDS as u64);
}

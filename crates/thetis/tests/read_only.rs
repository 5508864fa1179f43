//! Opening read-only and backing up: of a closed store, a crashed one, and beside a writer in this process or another.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use tempfile::tempdir;
use thetis::{
    Durability, Error, ErrorKind, Flush, Objects, Offset, Opened, Options, Outcome, Retention,
    Stream, Thetis,
};
use thetis_journal::JournalSnapshot;
use thetis_object::memory::MemoryObjects;
use thetis_types::testing::eventually;

use crate::own_process;

fn small_files(durability: Durability) -> Options {
    let mut options = Options { durability, ..Options::default() };
    options.journal.file_bytes = 16 << 10;
    options
}

fn value(offset: u64) -> Vec<u8> {
    offset.to_le_bytes().repeat(1 + usize::try_from(offset * 37 % 400).unwrap())
}

fn append(stream: &Stream, count: u64) {
    for _ in 0..count {
        stream.append(value(stream.end().0)).unwrap();
    }
}

/// Checks every record, and returns the end.
fn check(stream: &Stream) -> Result<u64, Error> {
    let mut next = stream.start().0;
    for record in stream.read(stream.start())? {
        let record = record?;
        assert_eq!(record.offset.0, next);
        assert!(record.value == value(next), "the value at {next}");
        next += 1;
    }
    assert_eq!(next, stream.end().0);
    Ok(next)
}

fn sound((thetis, opened): (Thetis, Opened)) -> Thetis {
    assert_eq!((opened.recovery.damage, opened.recovery.cut), (Vec::new(), None));
    assert!(opened.streams.unknown.is_empty());
    assert!(thetis.faults().is_empty(), "{:?}", thetis.faults());
    thetis
}

fn read_only(dir: &Path) -> Thetis {
    sound(Thetis::open_read_only_with(dir, Options::default()).unwrap())
}

fn restored(dir: &Path) -> Thetis {
    let thetis = sound(Thetis::open_existing(dir, small_files(Durability::Os)).unwrap());
    assert!(!thetis.confirm_restore().unwrap());
    thetis
}

/// The files under `dir`, with their bytes and the times of their last change.
fn contents(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime)> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()) {
        if path.is_dir() {
            found.extend(contents(&path));
        }
        let changed = path.metadata().unwrap().modified().unwrap();
        found.insert(path.clone(), (fs::read(path).unwrap_or_default(), changed));
    }
    found
}

fn journal_files(dir: &Path) -> Vec<PathBuf> {
    let files = contents(dir).into_keys();
    files.filter(|it| it.extension().is_some_and(|it| it == "journal")).collect()
}

fn closed_store(dir: &Path, records: u64) {
    let thetis = Thetis::open_with(dir, small_files(Durability::Os)).unwrap().0;
    let orders = thetis.stream("orders").unwrap();
    append(&orders, records);
    orders.reader("billing").unwrap().seek(Offset(3)).unwrap();
    thetis.close().unwrap();
}

#[test]
fn every_change_is_refused_and_no_byte_changes() {
    let dir = tempdir().unwrap();
    closed_store(dir.path(), 30);
    let before = contents(dir.path());
    let thetis = read_only(dir.path());
    let orders = thetis.stream("orders").unwrap();
    let reader = orders.reader("billing").unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let refusals = [
        orders.append("a").map(drop),
        orders.append_at(Offset(0), "a").map(drop),
        runtime.block_on(orders.append_async("a")).map(drop),
        orders.trim(Offset(1)).map(drop),
        orders.seal().map(drop),
        orders.flush().map(drop),
        orders.acquire(Duration::from_secs(1)).map(drop),
        orders.recover_append(orders.attempt()).map(drop),
        orders.set_durability(Some(Durability::Memory)),
        orders.set_retention(Retention::default()),
        orders.trim_when_read(true),
        orders.drop_reader("billing"),
        orders.reader("new").map(drop),
        reader.read_next().map(drop),
        reader.seek(Offset(9)),
        thetis.stream("new").map(drop),
        thetis.delete("orders"),
        thetis.reclaim().map(drop),
        thetis.maintain(Duration::from_secs(1)).map(drop),
    ];
    for (call, refusal) in refusals.into_iter().enumerate() {
        assert!(matches!(refusal, Err(Error::ReadOnly)), "{call}: {refusal:?}");
    }
    assert_eq!(Error::ReadOnly.outcome(), Outcome::NotCommitted);
    // Calls that pass none of the library's checks.
    let topic = thetis.catalog().find("orders").unwrap().unwrap();
    let inner = topic.partition(0).unwrap();
    let entry = thetis_types::Entry::of_record("a".into(), 0);
    assert!(inner.append(&thetis_stream::Append::of(entry)).is_err());
    assert!(matches!(inner.trim(Offset(1)).map_err(Error::from), Err(Error::ReadOnly)));

    assert_eq!((orders.start().0, check(&orders).unwrap()), (0, 30));
    assert_eq!(reader.peek().unwrap().unwrap().offset, Offset(3));
    assert_eq!(orders.follow(Offset(28)).unwrap().take(2).filter(Result::is_ok).count(), 2);
    assert!(orders.follow(Offset(30)).unwrap().next().is_none_or(|it| it.is_err()));
    assert_eq!(thetis.names(), ["orders"]);
    assert!(thetis.is_read_only() && thetis.faults().is_empty());
    thetis.close().unwrap();
    assert!(contents(dir.path()) == before);
    // It holds no lock.
    append(&restored(dir.path()).stream("orders").unwrap(), 1);
    assert_eq!(check(&orders).unwrap(), 30);
}

#[test]
fn what_is_missing_or_damaged_is_reported() {
    let home = tempdir().unwrap();
    let dir = home.path().join("data");
    assert!(matches!(Thetis::open_read_only(&dir), Err(Error::NoStore { .. })));
    assert!(!dir.exists());
    closed_store(&dir, 30);
    let (file, aside) = (journal_files(&dir).remove(1), home.path().join("aside"));
    for part in [&file, &dir.join("journal"), &dir.join("meta.redb")] {
        fs::rename(part, &aside).unwrap();
        assert!(matches!(Thetis::open_read_only(&dir), Err(Error::Mismatch(_))), "{part:?}");
        fs::rename(&aside, part).unwrap();
    }
    fs::OpenOptions::new().write(true).open(&file).unwrap().set_len(6_000).unwrap();
    let (thetis, opened) = Thetis::open_read_only_with(&dir, Options::default()).unwrap();
    assert!(!opened.recovery.damage.is_empty());
    assert_eq!(check(&thetis.stream("orders").unwrap()).unwrap_err().kind(), ErrorKind::Corrupt);
}

#[test]
fn a_store_with_a_bucket_is_refused() {
    let home = tempdir().unwrap();
    let (dir, to) = (home.path().join("data"), home.path().join("backup"));
    let objects = Objects {
        store: Arc::new(MemoryObjects::new(Arc::new(thetis::SystemClock::default()))),
        options: thetis_wal::object::Options::default(),
        materializing: thetis::Materializing::default(),
    };
    let topic_defaults = [("thetis.profile".into(), "OBJECT_WAL_SYNC_OBJECT".into())].into();
    let options = Options { objects: Some(objects), topic_defaults, ..Options::default() };
    let thetis = Thetis::open_with(&dir, options).unwrap().0;
    append(&thetis.stream("orders").unwrap(), 1);
    assert!(matches!(Thetis::open_read_only(&dir), Err(Error::RemoteRecords { .. })));
    assert!(matches!(thetis.backup(&to), Err(Error::RemoteRecords { .. })));
    assert!(!to.exists());
}

#[test]
fn records_that_the_writer_deletes_are_returned_or_an_error() {
    let dir = tempdir().unwrap();
    let writer = Thetis::open_with(dir.path(), small_files(Durability::Os)).unwrap().0;
    let orders = writer.stream("orders").unwrap();
    // More files than a handle keeps open.
    while writer.journal().stats().files < 80 {
        append(&orders, 8);
    }
    let (shown, end) = (read_only(dir.path()).stream("orders").unwrap(), orders.end());
    assert_eq!(check(&shown).unwrap(), end.0);
    let (journal, copy) = (dir.path().join("journal"), tempdir().unwrap());
    let snapshot = || JournalSnapshot::take(&journal).ok();
    let outdated = eventually("a snapshot", snapshot);
    orders.trim(end).unwrap();
    eventually("the files are gone", || {
        writer.reclaim().unwrap();
        (writer.journal().stats().files < 10).then_some(())
    });
    assert_eq!(shown.read(Offset(0)).unwrap().next().unwrap().unwrap().value, value(0));
    let error = check(&shown).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("open the store again"), "{error}");

    // A backup goes on with a new snapshot.
    let mut copied = BTreeSet::new();
    assert!(JournalSnapshot::is_outdated(&outdated.copy_to(copy.path(), &mut copied).unwrap_err()));
    eventually("a snapshot", snapshot).copy_to(copy.path(), &mut copied).unwrap();
    assert!(journal_files(copy.path()).len() < 20);
}

#[test]
fn a_backup_has_all_that_was_acknowledged_and_only_bytes_in_use() {
    let home = tempdir().unwrap();
    let (dir, to) = (home.path().join("data"), home.path().join("new/backup"));
    let options = Options::default().flush(Flush::Never);
    let thetis = Thetis::open_with(&dir, options).unwrap().0;
    let orders = thetis.stream("orders").unwrap();
    orders.set_durability(Some(Durability::Memory)).unwrap();
    orders.reader("billing").unwrap();
    append(&orders, 20);
    orders.trim(Offset(2)).unwrap();
    orders.reader("billing").unwrap().seek(Offset(20)).unwrap();
    thetis.backup(&to).unwrap();
    let files = contents(&to).into_keys().filter(|it| it.is_file());
    let files = Vec::from_iter(files.map(|it| it.metadata().unwrap()));
    assert!(files.iter().all(|it| it.nlink() == 1));
    assert!(to.read_dir().unwrap().all(|it| it.unwrap().metadata().unwrap().mode() & 0o077 == 0));
    assert!(files.iter().map(|it| it.blocks() * 512).sum::<u64>() < 1 << 20);

    let (file, aside) = (journal_files(&to).pop().unwrap(), home.path().join("aside"));
    fs::rename(&file, &aside).unwrap();
    assert!(matches!(Thetis::open(&to), Err(Error::Mismatch(_))));
    fs::rename(&aside, &file).unwrap();
    let copy = restored(&to).stream("orders").unwrap();
    assert_eq!((copy.start().0, check(&copy).unwrap()), (2, 20));
    assert_eq!((copy.durability(), copy.readers()[0].saved), (Durability::Memory, Offset(20)));
    append(&copy, 1);
}

#[test]
fn a_backup_has_the_indexes_of_the_walrus_api() {
    use thetis_meta::{EmbeddedStore, Key, MetaStore as _, Write};
    let home = tempdir().unwrap();
    let (dir, to) = (home.path().join("data"), home.path().join("backup"));
    let thetis = Thetis::open(&dir).unwrap();
    // `WalIndex` takes its directory from the environment.
    let open = |dir: &Path| {
        let clock = Arc::new(thetis::SystemClock::default());
        EmbeddedStore::open(&dir.join("index/key-tail"), clock).unwrap()
    };
    fs::create_dir_all(dir.join("index/key-tail")).unwrap();
    let index = open(&dir);
    let _ = index.write(Write::put(Key::of("position"), "7")).unwrap();
    thetis.backup(&to).unwrap();
    assert_eq!(open(&to).get(&Key::of("position")).unwrap().unwrap().value, "7");
}

#[test]
fn a_bad_target_and_a_replaced_store_are_refused() {
    let home = tempdir().unwrap();
    let (dir, to) = (home.path().join("data"), home.path().join("backup"));
    let thetis = Thetis::open(&dir).unwrap();
    thetis.backup(&to).unwrap();
    std::os::unix::fs::symlink(&dir, home.path().join("link")).unwrap();
    let before = contents(&to);
    for bad in ["backup", "backup/meta.redb", "data", "data/a/b", "link/a", "a/../data/a"] {
        let refusal = thetis.backup(home.path().join(bad));
        assert!(matches!(refusal, Err(Error::BackupTarget { .. })), "{bad}: {refusal:?}");
    }
    assert!(contents(&to) == before && !dir.join("a").exists() && !home.path().join("a").exists());

    let shown = read_only(&dir);
    fs::rename(&dir, home.path().join("moved")).unwrap();
    Thetis::open(&dir).unwrap().close().unwrap();
    for handle in [thetis, shown] {
        assert!(matches!(handle.backup(home.path().join("b")), Err(Error::Directory { .. })));
    }
}

#[test]
fn a_backup_that_is_killed_or_fails_does_not_open() {
    if let Some(home) = own_process::given() {
        let thetis = Thetis::open_read_only(home.join("data")).unwrap();
        assert!(matches!(thetis.backup(home.join("backup")), Err(Error::Backup { .. })));
        return;
    }
    let home = tempdir().unwrap();
    closed_store(&home.path().join("data"), 30);
    let to = home.path().join("backup");
    let test = "read_only::a_backup_that_is_killed_or_fails_does_not_open";
    let again = own_process::again(test, home.path());
    // A file beyond the limit kills the process, unless it ignores the signal.
    for (action, survives) in [("-", false), ("''", true)] {
        let script = format!("trap {action} XFSZ; ulimit -c 0; ulimit -f 8; exec \"$0\" \"$@\"");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).arg(again.get_program()).args(again.get_args());
        shell.envs(again.get_envs().filter_map(|(name, value)| Some((name, value?))));
        assert_eq!(shell.output().unwrap().status.success(), survives);
        for refusal in [Thetis::open(&to), Thetis::open_read_only(&to)] {
            assert!(refusal.unwrap_err().to_string().contains("not finished"));
        }
        fs::remove_dir_all(&to).unwrap();
    }
}

/// Records of `changes` that the writer keeps behind those that it has copied to `summary`.
const KEPT: u64 = 20;

/// One step of a writer whose trims and positions rely on its earlier appends. Returns the end of both streams.
fn step(thetis: &Thetis) -> u64 {
    let [changes, summary] = ["changes", "summary"].map(|it| thetis.stream(it).unwrap());
    append(&changes, 5);
    append(&summary, changes.end().0 - summary.end().0);
    let end = summary.end();
    changes.reader("summary").unwrap().seek(end).unwrap();
    for stream in [&changes, &summary] {
        stream.trim(Offset(end.0.saturating_sub(KEPT))).unwrap();
    }
    if end.0.is_multiple_of(25) {
        // Its records are never trimmed, so they are moved.
        append(&thetis.stream("rare").unwrap(), 1);
        append(&thetis.stream("short").unwrap(), 1);
        thetis.delete("short").unwrap();
    }
    thetis.reclaim().unwrap();
    end.0
}

fn check_steps(thetis: &Thetis, acknowledged: u64, is_ordered: bool) {
    let [changes, summary] = ["changes", "summary"].map(|it| thetis.find(it).unwrap().unwrap());
    let (end, summarised) = (check(&changes).unwrap(), check(&summary).unwrap());
    assert!(summarised >= acknowledged && end >= acknowledged, "{end} {summarised} {acknowledged}");
    let position = changes.readers()[0].saved.0;
    assert!((changes.start().0..=end).contains(&position));
    if is_ordered {
        assert!(position <= summarised && summarised <= end, "{position} {summarised} {end}");
        assert!(summarised - summary.start().0 >= KEPT.min(summarised));
    }
    thetis.find("flood").unwrap().inspect(|it| _ = check(it).unwrap());
    let rare = thetis.find("rare").unwrap().map_or(0, |it| check(&it).unwrap());
    assert!(rare >= acknowledged / 25);
}

/// The rounds of the tests beside a writer. `READ_ONLY_ROUNDS` asks for more.
fn rounds() -> u64 {
    std::env::var("READ_ONLY_ROUNDS").map_or(5, |it| it.parse().unwrap())
}

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The name of the directory is the durability. The writer also closes it, and opens it with other sizes of files.
#[test]
#[ignore = "the other process of a test"]
fn writer() {
    let Some(dir) = own_process::given() else { return };
    let all = [Durability::Disk, Durability::Os, Durability::Memory];
    let durability = all.into_iter().find(|it| dir.ends_with(it.name())).unwrap();
    for file_bytes in [16 << 10, 1 << 20].into_iter().cycle() {
        let mut options = small_files(durability);
        options.journal.file_bytes = file_bytes;
        let thetis = Thetis::open_with(&dir, options).unwrap().0;
        let flood = thetis.stream("flood").unwrap();
        for _ in 0..10 {
            std::thread::scope(|scope| {
                scope.spawn(|| append(&flood, 30));
                println!("\nacknowledged {}", step(&thetis));
            });
            flood.trim(Offset(flood.end().0 - KEPT)).unwrap();
        }
        thetis.close().unwrap();
    }
}

fn beside_another_process(durability: Durability) {
    let home = tempdir().unwrap();
    let dir = home.path().join(durability.name());
    let mut command = own_process::again("read_only::writer", &dir);
    let mut writer = KilledOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
    let lines = BufReader::new(writer.0.stdout.take().unwrap()).lines().map_while(Result::ok);
    let reported = Arc::new(AtomicU64::new(0));
    let last = reported.clone();
    std::thread::spawn(move || {
        let ends = lines.filter_map(|it| it.strip_prefix("acknowledged ")?.parse().ok());
        ends.for_each(|end| last.store(end, Ordering::SeqCst));
    });
    let is_shown = durability != Durability::Memory;
    let acknowledged = || if is_shown { reported.load(Ordering::SeqCst) } else { 0 };
    for round in 0..rounds() {
        eventually("a step", || (reported.load(Ordering::SeqCst) > 15 * round).then_some(()));
        for _ in 0..3 {
            let least = acknowledged();
            check_steps(&read_only(&dir), least, is_shown);
        }
        let (handle, least, to) = (read_only(&dir), acknowledged(), tempdir().unwrap());
        handle.backup(&to).unwrap();
        check_steps(&restored(to.path()), least, is_shown);
    }
    assert!(writer.0.try_wait().unwrap().is_none(), "the writer has failed");
    drop(writer);
    let crashed = contents(&dir);
    check_steps(&read_only(&dir), acknowledged(), is_shown);
    assert!(contents(&dir) == crashed);
}

#[test]
fn beside_a_process_at_disk() {
    beside_another_process(Durability::Disk);
}

#[test]
fn beside_a_process_at_os() {
    beside_another_process(Durability::Os);
}

#[test]
fn beside_a_process_at_memory() {
    beside_another_process(Durability::Memory);
}

/// Runs `write` again and again while `read` runs.
fn beside_a_thread(write: impl Fn() + Sync, read: impl FnOnce() + Send) {
    let is_done = AtomicBool::new(false);
    write();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                write();
            }
        });
        let outcome = scope.spawn(read).join();
        is_done.store(true, Ordering::SeqCst);
        outcome.unwrap();
    });
}

#[test]
fn a_writer_backs_itself_up_while_it_appends_at_memory() {
    let dir = tempdir().unwrap();
    let thetis = Thetis::open_with(&dir, small_files(Durability::Memory)).unwrap().0;
    let acknowledged = AtomicU64::new(0);
    let back_up = |_| {
        let (least, to) = (acknowledged.load(Ordering::SeqCst), tempdir().unwrap());
        thetis.backup(&to).unwrap();
        check_steps(&restored(to.path()), least, true);
    };
    let write = || acknowledged.store(step(&thetis), Ordering::SeqCst);
    beside_a_thread(write, || (0..rounds()).for_each(back_up));
}

#[test]
fn large_metadata_is_read_while_a_reader_saves_without_a_pause() {
    let dir = tempdir().unwrap();
    closed_store(dir.path(), 10);
    let thetis = Thetis::open(&dir).unwrap();
    let meta = thetis.catalog().store().meta();
    for number in 0..16 {
        let key = thetis_meta::keyspace::RESTORE_NOTES.key().word("filler").number(number);
        let _ = meta.write(thetis_meta::Write::put(key, vec![1; 900 << 10])).unwrap();
    }
    let reader = thetis.stream("orders").unwrap().reader("billing").unwrap();
    let write = || (1..=2).for_each(|it| reader.seek(Offset(it)).unwrap());
    let read = |_| {
        let saved = read_only(dir.path()).stream("orders").unwrap().readers()[0].saved;
        assert!((1..=2).contains(&saved.0));
    };
    beside_a_thread(write, || (0..rounds() / 5).for_each(read));
}

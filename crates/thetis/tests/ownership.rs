//! A store stays with the directory that it opened, and with the process that opened it.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use thetis::{
    Error, FaultCode, Flush, Offset, Options, Saves, Stream, SystemClock, SystemEntropy, Thetis,
};
use thetis_object::local::LocalObjects;
use thetis_object::{ObjectKey, ObjectStore as _};
use thetis_types::clock::{Clock, Entropy as _};
use thetis_types::testing::eventually;

use crate::own_process::alone;

fn open(dir: impl AsRef<Path>, flush: Flush) -> Thetis {
    let mut options = Options::default().flush(flush);
    options.journal.file_bytes = 256 << 10;
    Thetis::open_with(dir, options).unwrap().0
}

fn fill(stream: &Stream, byte: u8) {
    (0..30).for_each(|_| _ = stream.append([byte; 30_000]).unwrap());
}

fn stored(dir: impl AsRef<Path>) -> Vec<u8> {
    let records = open(dir, Flush::Each).stream("s").unwrap().read(Offset(0)).unwrap();
    records.map(|record| record.unwrap().value[0]).collect()
}

#[test]
fn a_change_of_the_working_directory_has_no_effect() {
    alone("ownership::a_change_of_the_working_directory_has_no_effect", |home| {
        let other = open(home.join("b/data"), Flush::Each);
        fill(&other.stream("s").unwrap(), b'b');
        other.close().unwrap();
        std::env::set_current_dir(home).unwrap();
        let thetis = open("data", Flush::Each);
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let objects = LocalObjects::open("objects", &clock).unwrap();
        std::env::set_current_dir("b").unwrap();
        fill(&thetis.stream("s").unwrap(), b'a');
        objects.create(&ObjectKey::new("key").unwrap(), &[]).unwrap();
        assert_eq!(thetis.catalog().faults(), []);
        thetis.close().unwrap();
        assert_eq!(stored(home.join("data")), [b'a'; 30]);
        assert_eq!(stored(home.join("b/data")), [b'b'; 30]);
        assert!(home.join("objects/key").exists());
    });
}

#[test]
fn a_lost_part_is_named_by_errors_faults_and_close() {
    for (part, subject) in [("journal", "journal"), ("meta.redb", "metadata")] {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join(part);
        let thetis = open(home.path(), Flush::Each);
        let stream = thetis.stream("s").unwrap();
        stream.append("before").unwrap();
        let maintenance = thetis.maintain(Duration::from_secs(3_600)).unwrap();
        fs::rename(&path, home.path().join("elsewhere")).unwrap();
        let refused = stream.append("after").err().or_else(|| thetis.stream("t").err()).unwrap();
        let faults = maintenance.faults();
        let fault = faults.iter().find(|it| it.code == FaultCode::StorageStopped).unwrap();
        assert_eq!(fault.subject, subject);
        drop(maintenance);
        for said in
            [refused.to_string(), fault.what.clone(), thetis.close().unwrap_err().to_string()]
        {
            assert!(said.contains(path.to_str().unwrap()), "{said}");
        }
    }
}

/// Moves `value` into a forked child, and gives it back in the parent once the child has passed.
#[expect(unsafe_code, reason = "`fork` has no safe wrapper")]
fn in_child<T>(value: T, child: impl FnOnce(T)) -> T {
    // SAFETY: glibc keeps its allocator usable in the child, which never returns from here. The alarm ends one that hangs.
    unsafe {
        let (pid, mut status) = (libc::fork(), -1);
        if pid == 0 {
            libc::alarm(120);
            libc::_exit(catch_unwind(AssertUnwindSafe(|| child(value))).is_err().into());
        }
        assert_eq!((libc::waitpid(pid, &raw mut status, 0), status), (pid, 0));
    }
    value
}

#[test]
fn a_forked_child_is_refused_and_changes_nothing() {
    alone("ownership::a_forked_child_is_refused_and_changes_nothing", |home| {
        for (name, flush) in [("disk", Flush::Each), ("os", Flush::Never)] {
            let dir = home.join(name);
            let thetis = open(&dir, flush);
            let stream = thetis.stream("s").unwrap();
            let saves = Saves::Every { records: 10, interval: Some(Duration::from_secs(1)) };
            let reader = stream.reader_with("r", saves).unwrap();
            let maintenance = thetis.maintain(Duration::from_secs(1)).unwrap();
            let appending = stream.start_append("a").unwrap();
            let all = (thetis, stream, reader, maintenance, appending);
            let all = in_child(all, |(thetis, stream, reader, maintenance, appending)| {
                let errors = [
                    stream.append("child").err(),
                    stream.trim(Offset(1)).err(),
                    appending.wait().err(),
                    reader.read_next().err(),
                    thetis.stream("t").err(),
                    thetis.reclaim().err(),
                    thetis.close().err(),
                ];
                assert!(errors.iter().all(|it| matches!(it, Some(Error::Forked))), "{errors:?}");
                drop((stream, reader, maintenance));
                assert!(Thetis::open(&dir).err().unwrap().to_string().contains("another process"));
            });
            let (thetis, stream, reader, maintenance, appending) = all;
            appending.wait().unwrap();
            stream.append("b").unwrap();
            drop((stream, reader, maintenance));
            thetis.close().unwrap();
            assert_eq!(stored(&dir), b"ab");
        }
    });
}

#[test]
fn a_forked_child_opens_a_directory_of_its_own() {
    alone("ownership::a_forked_child_opens_a_directory_of_its_own", |home| {
        let write = |name: &str| fill(&open(home.join(name), Flush::Each).stream("s").unwrap(), 1);
        let parent = open(home.join("parent"), Flush::Each);
        parent.stream("s").unwrap().append("open during the forks").unwrap();
        // As if another thread were reading a large record of Kafka.
        let large = || thetis_records::limits::Large::for_bytes(usize::MAX);
        std::thread::scope(|scope| _ = scope.spawn(|| std::mem::forget(large())));
        for name in ["a", "b"] {
            in_child((), |()| {
                drop(large());
                write(name);
            });
            assert_eq!(stored(home.join(name)), [1; 30]);
        }
    });
}

/// They become the ids of stores and appends.
#[test]
fn forked_children_draw_different_numbers() {
    alone("ownership::forked_children_draw_different_numbers", |home| {
        // Any map gives its thread the keys that the children inherit.
        let _map = std::collections::HashSet::<u8>::new();
        let numbers = ["a", "b"].map(|name| {
            let draw = || SystemEntropy.next_u64().to_le_bytes();
            in_child((), |()| fs::write(home.join(name), draw()).unwrap());
            fs::read(home.join(name)).unwrap()
        });
        assert_ne!(numbers[0], numbers[1]);
    });
}

/// How many descriptors of this process lead to `target`.
fn descriptors_of(target: &Path) -> usize {
    let open = fs::read_dir("/proc/self/fd").unwrap().flatten();
    open.filter(|it| fs::read_link(it.path()).is_ok_and(|it| it == target)).count()
}

#[test]
fn a_data_directory_takes_one_descriptor_and_only_a_server_reserves_at_once() {
    let test =
        "ownership::a_data_directory_takes_one_descriptor_and_only_a_server_reserves_at_once";
    alone(test, |home| {
        let reserved = || descriptors_of("/dev/null".as_ref());
        let before = reserved();
        let thetis = open(home, Flush::Each);
        assert_eq!((descriptors_of(&home.canonicalize().unwrap()), reserved()), (1, before));
        fill(&thetis.stream("s").unwrap(), 1);
        assert_eq!(reserved(), before + 16);
        drop(thetis);
        eventually("the reserve is released", || reserved() == before);
        let _server = Thetis::open_unloaded(home, Options::default(), None).unwrap();
        assert_eq!(reserved(), before + 16);
    });
}

#[test]
fn a_lost_journal_file_is_refused_and_a_reclaimed_one_is_not() {
    for is_closed in [true, false] {
        let home = tempfile::tempdir().unwrap();
        let (dir, aside) = (home.path().join("data"), home.path().join("aside"));
        let thetis = open(&dir, Flush::Each);
        let (kept, trimmed) = (thetis.stream("s").unwrap(), thetis.stream("trimmed").unwrap());
        fill(&trimmed, b't');
        fill(&kept, b'a');
        trimmed.trim(trimmed.end()).unwrap();
        let first = dir.join("journal/0000000000000001.journal");
        eventually("the first file is reclaimed", || {
            thetis.journal().reclaim().is_ok() && !first.exists()
        });
        fill(&trimmed, b't');
        eventually("the files are sealed", || thetis.journal().stats().unsealed_files == 0);
        drop((kept, trimmed));
        if is_closed {
            thetis.close().unwrap()
        } else {
            // While the catalog has a user, a drop does not close the journal.
            let catalog = thetis.catalog().clone();
            drop((thetis, catalog))
        }

        let files = fs::read_dir(dir.join("journal")).unwrap().map(|it| it.unwrap().path());
        let has_records = |path: &PathBuf| {
            fs::read(path).is_ok_and(|it| it.chunks(4_096).any(|it| it == [b'a'; 4_096]))
        };
        let lost = files.filter(has_records).max().unwrap();
        fs::rename(&lost, &aside).unwrap();
        let name = lost.file_name().unwrap().to_str().unwrap();
        for _ in 0..2 {
            let refusal = Thetis::open(&dir).err().unwrap().to_string();
            assert!(refusal.contains(name), "{refusal}");
        }
        fs::rename(&aside, &lost).unwrap();
        assert_eq!(stored(&dir), [b'a'; 30]);
        let restore = |name| Thetis::open_restored(&dir, Options::default(), name);
        restore("may-4").unwrap().0.close().unwrap();
        fs::remove_file(&lost).unwrap();
        assert!(restore("may-4").err().unwrap().to_string().contains("a new name"));
        restore("may-5").unwrap().0.close().unwrap();
        Thetis::open(&dir).unwrap();
    }
}

fn filled(dir: &Path, byte: u8, rounds: usize) {
    let thetis = open(dir, Flush::Each);
    (0..rounds).for_each(|_| fill(&thetis.stream("s").unwrap(), byte));
    thetis.close().unwrap();
}

fn copy(options: &str, from: &Path, to: &Path) {
    assert!(Command::new("cp").arg(options).args([from, to]).status().unwrap().success());
}

#[test]
fn files_of_another_journal_are_refused() {
    let home = tempfile::tempdir().unwrap();
    let [own, other, mixed] = ["own", "other", "mixed"].map(|it| home.path().join(it));
    filled(&own, b'a', 1);
    let file = |dir: &Path, sequence: u8| dir.join(format!("journal/{sequence:016x}.journal"));
    let family = |dir: &Path| fs::read(file(dir, 1)).unwrap()[22..24].to_vec();
    // One in 65 536 stores has the same family.
    eventually("another store", || {
        let _absent = fs::remove_dir_all(&other);
        filled(&other, b'b', 3);
        family(&other) != family(&own)
    });
    let is_refused = || {
        let opened = Thetis::open_restored(&mixed, Options::default(), "may-4");
        let refusal = opened.err().unwrap().to_string();
        assert!(refusal.contains("files of another store"), "{refusal}");
        fs::remove_dir_all(&mixed).unwrap();
    };
    fs::create_dir(&mixed).unwrap();
    copy("-aT", &other.join("journal"), &mixed.join("journal"));
    copy("-aT", &own, &mixed);
    is_refused();
    copy("-aT", &own, &mixed);
    copy("-aT", &file(&other, 2), &file(&mixed, 2));
    is_refused();

    // A file in the place of one that was reclaimed.
    let thetis = open(&other, Flush::Each);
    let stream = thetis.stream("s").unwrap();
    stream.trim(stream.end()).unwrap();
    eventually("the first file is reclaimed", || {
        thetis.reclaim().is_ok() && !file(&other, 1).exists()
    });
    drop(stream);
    thetis.close().unwrap();
    filled(&other, b'b', 1);
    copy("-aT", &other, &mixed);
    copy("-aT", &file(&own, 1), &file(&mixed, 1));
    is_refused();

    // Later files of its own are welcome.
    copy("-aT", &own, &mixed);
    filled(&own, b'a', 1);
    copy("-aT", &mixed, &own);
    assert_eq!(stored(&own), [b'a'; 60]);
}

#[test]
fn a_directory_that_is_copied_over_its_clone_is_refused() {
    let home = tempfile::tempdir().unwrap();
    let [own, clone] = ["own", "clone"].map(|it| home.path().join(it));
    filled(&own, b'a', 1);
    copy("-aT", &own, &clone);
    filled(&clone, b'b', 2);
    copy("-aT", &own, &clone);
    let refusal = Thetis::open(&clone).err().unwrap().to_string();
    assert!(refusal.contains("was copied over another"), "{refusal}");
}

#[test]
fn a_copy_that_shares_a_part_with_its_original_is_refused() {
    for (linked, options) in [(Some("journal"), "-aT"), (Some("meta.redb"), "-aT"), (None, "-alT")]
    {
        let home = tempfile::tempdir().unwrap();
        let [own, disk, shallow, deep] =
            ["own", "disk", "shallow", "deep"].map(|it| home.path().join(it));
        filled(&own, b'a', 1);
        if let Some(part) = linked {
            fs::rename(own.join(part), &disk).unwrap();
            std::os::unix::fs::symlink(&disk, own.join(part)).unwrap();
        }
        copy(options, &own, &shallow);
        let refusal = Thetis::open(&shallow).err().unwrap().to_string();
        assert!(refusal.contains("is a link or a mount"), "{refusal}");
        copy("-aLT", &own, &deep);
        filled(&deep, b'b', 1);
        assert_eq!(stored(&own), [b'a'; 30]);

        fs::remove_dir_all(&shallow).unwrap();
        copy(options, &own, &shallow);
        fs::remove_dir_all(&own).unwrap();
        fs::remove_file(refusal.rsplit_once("delete ").unwrap().1).unwrap();
        assert_eq!(stored(&shallow), [b'a'; 30]);
    }
}

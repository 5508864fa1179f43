//! What a program may rely on without further calls: a drop flushes, readers skip nothing, space comes back, async calls yield.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::cell::OnceCell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tempfile::{TempDir, tempdir};
use thetis::{Durability, Error, Flush, Offset, Options, Retention, Saves, Stream, Thetis};
use thetis_types::testing::eventually;

/// Nothing reaches the disk unless it is asked for.
fn open(dir: &TempDir) -> Thetis {
    let mut options =
        Options { durability: Durability::Memory, ..Options::default() }.flush(Flush::Never);
    options.journal.file_bytes = 1 << 20;
    Thetis::open_with(dir.path(), options).unwrap().0
}

fn filled(thetis: &Thetis, count: usize, bytes: usize) -> Stream {
    let stream = thetis.stream("orders").unwrap();
    for _ in 0..count {
        stream.append(vec![0; bytes]).unwrap();
    }
    stream
}

pub(crate) fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn whichever_handle_is_dropped_last_flushes() {
    let dir = tempdir().unwrap();
    for run in 0..5 {
        let thetis = open(&dir);
        let stream = filled(&thetis, 0, 0);
        let last: Box<dyn Send> = match run {
            0 => Box::new(thetis.clone()),
            1 => Box::new(stream.reader("r").unwrap()),
            2 => Box::new(stream.follow(Offset(0)).unwrap()),
            3 => Box::new(thetis.maintain(Duration::from_secs(3_600)).unwrap()),
            _ => Box::new(thetis.catalog().clone()),
        };
        filled(&thetis, 100, 10);
        drop((thetis, stream, last));
        assert_eq!(open(&dir).stream("orders").unwrap().end(), Offset(100 * (run + 1)));
    }
}

#[test]
fn flushed_records_outlast_a_crash() {
    let dir = tempdir().unwrap();
    // A server's directory is not flushed when it is dropped.
    let options =
        Options { durability: Durability::Memory, ..Options::default() }.flush(Flush::Never);
    let (thetis, _) = Thetis::open_unloaded(dir.path(), options, None).unwrap();
    thetis.catalog().load().unwrap();
    assert_eq!(filled(&thetis, 100, 10).flush().unwrap(), Offset(100));
    drop(thetis);
    assert_eq!(open(&dir).stream("orders").unwrap().end(), Offset(100));
}

#[test]
fn the_timer_saves_only_what_a_later_read_has_confirmed() {
    let dir = tempdir().unwrap();
    let saves = Saves::Every { records: 1_000, interval: Some(Duration::from_millis(2)) };
    let reader = filled(&open(&dir), 10, 1).reader_with("r", saves).unwrap();
    assert_eq!([4, 6].map(|bytes| reader.read_batch(bytes).unwrap().len()), [4, 6]);
    eventually("the first batch is saved", || reader.saved() > Offset(0));
    assert_eq!((reader.saved(), reader.position()), (Offset(4), Offset(10)));
    assert_eq!(reader.read_next().unwrap(), None);
    eventually("the second batch is saved", || reader.saved() == Offset(10));
}

#[test]
fn a_worker_saves_nothing_past_the_record_of_another() {
    let dir = tempdir().unwrap();
    let saves = Saves::Every { records: 1, interval: None };
    let quick = filled(&open(&dir), 10, 1).reader_with("r", saves).unwrap();
    let slow = quick.clone();
    for worker in [&quick, &slow, &quick, &quick, &quick] {
        worker.read_next().unwrap();
    }
    assert_eq!(quick.saved(), Offset(1));
    slow.read_next().unwrap();
    assert_eq!(quick.saved(), Offset(4));
    drop(slow);
    quick.read_next().unwrap();
    assert_eq!(quick.saved(), Offset(6));
    let failing = quick.clone();
    std::thread::spawn(move || panic!("at {:?}", failing.read_next())).join().unwrap_err();
    while quick.read_next().unwrap().is_some() {}
    assert_eq!(quick.saved(), Offset(7));
}

const EVERY_RECORD: Saves = Saves::Every { records: 1, interval: None };

#[test]
fn threads_that_share_a_handle_do_not_finish_each_others_records() {
    let dir = tempdir().unwrap();
    let reader = filled(&open(&dir), 10, 1).reader_with("r", EVERY_RECORD).unwrap();
    let read = |count| (0..count).for_each(|_| _ = reader.read_next().unwrap());
    read(2);
    std::thread::scope(|scope| _ = scope.spawn(|| read(4)));
    assert_eq!(reader.saved(), Offset(1));
    read(1);
    assert_eq!(reader.saved(), Offset(5));
}

#[test]
fn a_worker_that_fails_leaves_its_record_unfinished_until_a_commit() {
    let dir = tempdir().unwrap();
    let reader = filled(&open(&dir), 10, 1).reader_with("r", EVERY_RECORD).unwrap();
    let failing = reader.clone();
    std::thread::spawn(move || failing.read_next().map(drop)).join().unwrap().unwrap();
    (0..4).for_each(|_| _ = reader.read_next().unwrap());
    assert_eq!(reader.saved(), Offset(0));
    reader.commit(Offset(1)).unwrap();
    reader.read_next().unwrap();
    assert_eq!(reader.saved(), Offset(5));
}

#[test]
fn a_close_does_not_pass_the_record_of_a_worker_that_has_panicked() {
    let dir = tempdir().unwrap();
    let thetis = open(&dir);
    let reader = filled(&thetis, 10, 1).reader_with("r", EVERY_RECORD).unwrap();
    let worker = std::thread::spawn(move || {
        (0..3).for_each(|_| _ = reader.read_next().unwrap());
        panic!("the third record fails");
    });
    assert!(worker.join().is_err());
    thetis.close().unwrap();
    assert_eq!(open(&dir).stream("orders").unwrap().reader("r").unwrap().position(), Offset(2));
}

#[test]
fn a_manual_reader_begins_at_the_record_of_a_worker_that_has_panicked() {
    let dir = tempdir().unwrap();
    let stream = filled(&open(&dir), 10, 1);
    let reader = stream.reader_with("r", EVERY_RECORD).unwrap();
    let worker = std::thread::spawn(move || {
        (0..3).for_each(|_| _ = reader.read_next().unwrap());
        panic!("the third record fails");
    });
    assert!(worker.join().is_err());
    assert_eq!(stream.manual_reader("r").unwrap().position(), Offset(2));
}

#[test]
fn a_store_closes_while_the_variables_of_its_thread_are_destroyed() {
    thread_local!(static ORDERS: OnceCell<Stream> = const { OnceCell::new() });
    let dir = tempdir().unwrap();
    for _ in 0..2 {
        let fill = || ORDERS.with(|it| _ = it.get_or_init(|| filled(&open(&dir), 100, 1)));
        std::thread::scope(|scope| scope.spawn(fill).join().unwrap());
    }
    assert_eq!(open(&dir).stream("orders").unwrap().end(), Offset(200));
}

#[test]
fn a_protected_stream_is_not_made_a_queue() {
    let dir = tempdir().unwrap();
    let thetis = open(&dir);
    let stream = filled(&thetis, 5, 1);
    let protection = [("thetis.protected".to_owned(), "true".to_owned())];
    thetis.catalog().set_configs("orders", protection.into()).unwrap();
    assert!(stream.trim_when_read(true).unwrap_err().to_string().contains("protected"));
    assert!(!stream.is_trimmed_when_read());
}

#[test]
fn a_backup_needs_no_directory_that_the_path_only_passed_through() {
    let dir = tempdir().unwrap();
    let release = dir.path().join("release");
    std::fs::create_dir(&release).unwrap();
    let thetis = Thetis::open(release.join("../store")).unwrap();
    filled(&thetis, 1, 1);
    std::fs::remove_dir(release).unwrap();
    thetis.backup(dir.path().join("backup")).unwrap();
}

#[test]
fn a_default_retention_applies_to_new_streams() {
    let dir = tempdir().unwrap();
    let mut options = Options::default();
    options.topic_defaults.insert("retention.bytes".into(), "300".into());
    let thetis = Thetis::open_with(dir.path(), options).unwrap().0;
    let stream = filled(&thetis, 10, 100);
    thetis.reclaim().unwrap();
    assert_eq!(stream.start(), Offset(7));
}

#[test]
fn a_handle_or_a_thread_for_each_read_still_saves() {
    let dir = tempdir().unwrap();
    let thetis = open(&dir);
    let stream = filled(&thetis, 75, 1);
    let read = || _ = stream.reader_with("r", EVERY_RECORD).unwrap().read_next().unwrap();
    (0..70).for_each(|_| std::thread::scope(|scope| scope.spawn(read).join().unwrap()));
    assert_eq!(stream.readers()[0].saved, Offset(5));
    stream.reader("r").unwrap().save().unwrap();
    (0..5).for_each(|_| read());
    assert_eq!(stream.readers()[0].saved, Offset(74));
    thetis.close().unwrap();
    assert_eq!(stream.readers()[0].saved, Offset(75));
}

#[test]
fn a_seek_wakes_a_reader_that_waits() {
    let dir = tempdir().unwrap();
    let stream = filled(&open(&dir), 1, 1);
    let reader = stream.reader("r").unwrap();
    let waiting = reader.clone();
    let worker = std::thread::spawn(move || {
        (0..20).for_each(|_| _ = waiting.next_within(Duration::MAX).unwrap().unwrap());
    });
    for _ in 0..20 {
        eventually("the record is read", || reader.unread() == 0);
        reader.seek(Offset(0)).unwrap();
    }
    worker.join().unwrap();
}

#[test]
fn a_follower_tells_its_end_from_a_timeout() {
    let dir = tempdir().unwrap();
    let thetis = open(&dir);
    let stream = filled(&thetis, 0, 0);
    let mut follow = stream.follow(Offset(0)).unwrap();
    assert!(follow.next_within(Duration::ZERO).is_none() && !follow.has_ended());
    stream.append("x").unwrap();
    thetis.close().unwrap();
    assert!(follow.next_within(Duration::MAX).is_some() && !follow.has_ended());
    assert!(follow.next_within(Duration::MAX).is_none() && follow.has_ended());
}

#[test]
fn a_loop_that_appends_reads_until_the_offset_that_it_names() {
    let dir = tempdir().unwrap();
    let stream = filled(&open(&dir), 3, 1);
    for record in stream.read(Offset(0)).unwrap().until(stream.end()).take(9) {
        stream.append(record.unwrap().value).unwrap();
    }
    assert_eq!(stream.end(), Offset(6));
    assert_eq!(stream.read(Offset(1)).unwrap().until(Offset(3)).count(), 2);
}

#[test]
fn a_run_that_only_appends_frees_what_a_killed_one_has_deleted() {
    if let Some(dir) = crate::own_process::given() {
        let mut options = Options::default().flush(Flush::Never);
        options.journal.file_bytes = 1 << 20;
        let thetis = Thetis::open_with(dir, options).unwrap().0;
        filled(&thetis, 80, 100_000).flush().unwrap();
        thetis.delete("orders").unwrap();
        std::process::exit(7);
    }
    let dir = tempdir().unwrap();
    let test = "promises::a_run_that_only_appends_frees_what_a_killed_one_has_deleted";
    assert_eq!(
        crate::own_process::again(test, dir.path()).output().unwrap().status.code(),
        Some(7)
    );
    let thetis = open(&dir);
    filled(&thetis, 1, 1);
    eventually("the files are freed", || journal_files(&dir) <= 4);
}

#[test]
fn a_manual_reader_continues_at_its_commit() {
    let dir = tempdir().unwrap();
    let thetis = open(&dir);
    let reader = filled(&thetis, 10, 1).manual_reader("r").unwrap();
    reader.read_batch(5).unwrap();
    assert!(matches!(reader.commit(Offset(6)), Err(Error::PastEnd { .. })));
    reader.commit(Offset(3)).unwrap();
    reader.commit(Offset(2)).unwrap();
    assert_eq!(reader.read_next().unwrap().unwrap().offset, Offset(5));
    drop(reader);
    let again = thetis.stream("orders").unwrap().manual_reader("r").unwrap().read_next();
    assert_eq!(again.unwrap().unwrap().offset, Offset(3));
    thetis.close().unwrap();
    assert_eq!(open(&dir).stream("orders").unwrap().readers()[0].position, Offset(3));
}

fn journal_files(dir: &TempDir) -> usize {
    let paths = std::fs::read_dir(dir.path().join("journal")).unwrap().map(|it| it.unwrap().path());
    paths.filter(|it| it.extension().is_some_and(|it| it == "journal")).count()
}

#[test]
fn short_runs_free_what_they_delete() {
    let ways: [fn(&Thetis, &Stream, bool); 4] = [
        |_, stream, _| _ = stream.trim(stream.end()).unwrap(),
        |thetis, _, _| thetis.delete("orders").unwrap(),
        |_, stream, is_first_run| {
            if is_first_run {
                stream.set_retention(Retention { age: None, bytes: Some(1) }).unwrap();
            }
        },
        |_, stream, is_first_run| {
            if is_first_run {
                stream.trim_when_read(true).unwrap();
            }
            stream.reader("r").unwrap().read_batch(usize::MAX).unwrap();
        },
    ];
    for (number, delete) in ways.into_iter().enumerate() {
        let dir = tempdir().unwrap();
        for run in 0..4 {
            let thetis = open(&dir);
            delete(&thetis, &filled(&thetis, 30, 100_000), run == 0);
        }
        let files = journal_files(&dir);
        assert!(files <= 4, "way {number} leaves {files} files");
    }
}

/// Programs for Walrus read them again by their position.
#[test]
fn a_few_consumed_records_stay_until_a_call_deletes_them() {
    let dir = tempdir().unwrap();
    let stream = filled(&open(&dir), 5, 10);
    stream.trim_when_read(true).unwrap();
    stream.reader("r").unwrap().read_batch(30).unwrap();
    drop(stream);
    assert_eq!(open(&dir).stream("orders").unwrap().start(), Offset(0));
}

#[test]
fn a_long_run_frees_space_and_reports_it() {
    let dir = tempdir().unwrap();
    let thetis = open(&dir);
    let stream = filled(&thetis, 50, 100_000);
    let files = journal_files(&dir);
    stream.set_retention(Retention { age: None, bytes: Some(1) }).unwrap();
    eventually("files are freed", || journal_files(&dir) < files);
    assert!(thetis.reclaim().unwrap().files > 0);
    assert_eq!(thetis.faults(), []);
}

#[test]
fn an_async_append_that_has_to_wait_yields() {
    let dir = tempdir().unwrap();
    let thetis = open(&dir);
    let stream = filled(&thetis, 1, 1);
    let topic = thetis.catalog().get("orders").unwrap();
    let _pause = topic.partition(0).unwrap().depart().unwrap();
    // The pause ends in a refusal, which a blocking poll would return.
    assert!((0..5).any(|_| poll_once(stream.append_async("x")).is_pending()));
}

#[tokio::test]
async fn dropped_futures_lose_no_record_and_keep_the_order() {
    let dir = tempdir().unwrap();
    let stream = open(&dir).stream("orders").unwrap();
    for number in 0..60_u8 {
        // The large ones wait for a file of their own.
        let value = [number].repeat(if number % 20 == 15 { 2 << 20 } else { 1 });
        match number % 7 {
            6 => _ = stream.append(value).unwrap(),
            _ => drop(poll_once(stream.append_async(value))),
        }
    }
    drop(stream);
    let mut follow = open(&dir).stream("orders").unwrap().follow_async(Offset(0)).unwrap();
    for number in 0..60 {
        let next = match poll_once(follow.next()) {
            Poll::Ready(next) => next,
            Poll::Pending => follow.next().await,
        };
        assert_eq!(next.unwrap().unwrap().value[0], number);
    }
}

#[test]
fn stores_share_their_reserve_of_descriptors() {
    let dirs = [(); 20].map(|()| tempdir().unwrap());
    // A store fills the reserve only once it grows.
    let _stores = dirs.each_ref().map(|dir| filled(&open(dir), 3, 100 << 10));
    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let reserved = descriptors
        .filter(|it| it.path().read_link().is_ok_and(|it| it.ends_with("dev/null")))
        .count();
    assert!((16..100).contains(&reserved), "{reserved} descriptors are reserved");
}

#[test]
fn a_reader_waits_for_a_record_until_none_can_come() {
    let ends: [fn(&Thetis, &Stream); 2] =
        [|_, stream| _ = stream.seal().unwrap(), |thetis, _| thetis.clone().close().unwrap()];
    for end in ends {
        let dir = tempdir().unwrap();
        let thetis = open(&dir);
        let stream = filled(&thetis, 0, 0);
        let reader = stream.reader("r").unwrap();
        assert_eq!(reader.next_within(Duration::from_millis(1)).unwrap(), None);
        let worker =
            std::thread::spawn(move || [(); 2].map(|()| reader.next_within(Duration::MAX)));
        stream.append("x").unwrap();
        eventually("the record is read", || stream.readers()[0].unread == 0);
        end(&thetis, &stream);
        assert!(matches!(worker.join().unwrap(), [Ok(Some(_)), Err(Error::Ended)]));
    }
}

#[test]
fn only_an_existing_store_opens_as_one() {
    let dir = tempdir().unwrap();
    std::fs::create_dir(dir.path().join("journal")).unwrap();
    let opened = Thetis::open_existing(&dir, Options::default());
    assert!(matches!(opened, Err(Error::NoStore { .. })));
    assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    filled(&open(&dir), 1, 1);
    assert_eq!(Thetis::open_existing(&dir, Options::default()).unwrap().0.names(), ["orders"]);
}

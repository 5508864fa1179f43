//! Metadata from a backup catches up with all that has happened since, and a copy of a directory goes on only where that is safe.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use thetis::{Objects, Offset, Options, SystemClock, Thetis};
use thetis_catalog::{Format, TopicSpec};
use thetis_object::local::LocalObjects;
use thetis_types::clock::Clock;
use thetis_types::testing::eventually;
use thetis_types::{Entry, EntryFormat, FaultCode};

const PROFILES: [&str; 4] =
    ["WAL_ONLY", "WAL_ASYNC_OBJECT", "WAL_SYNC_OBJECT", "OBJECT_WAL_SYNC_OBJECT"];

struct Site {
    home: TempDir,
    profile: &'static str,
}

impl Site {
    fn new(profile: &'static str) -> Site {
        Site { home: TempDir::new().unwrap(), profile }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn options(&self, bucket: &str) -> Options {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let store = Arc::new(LocalObjects::open(self.path(bucket), &clock).unwrap());
        let options = thetis_wal::object::Options {
            linger: Duration::from_millis(1),
            merged_bytes_min: 1,
            sources_kept: Duration::ZERO,
            ..Default::default()
        };
        let objects = Objects { store, options, materializing: Default::default() };
        let topic_defaults = [("thetis.profile".to_owned(), self.profile.to_owned())].into();
        let objects = (self.profile != "WAL_ONLY").then_some(objects);
        let mut options = Options { objects, topic_defaults, ..Options::default() };
        options.journal.file_bytes = 256 << 10;
        options
    }

    fn try_open(&self, dir: &str, bucket: &str, restored: &str) -> Result<Thetis, String> {
        let opened = Thetis::open_restored(self.path(dir), self.options(bucket), restored);
        opened.map(|it| it.0).map_err(|it| it.to_string())
    }

    fn open(&self) -> Thetis {
        self.try_open("data", "bucket", "").unwrap()
    }

    /// Begins again if a file vanishes meanwhile.
    fn copy(&self, from: &str, to: &str) {
        let paths = [self.path(from), self.path(to)];
        eventually("it is copied", || {
            std::process::Command::new("cp").arg("-aT").args(&paths).status().unwrap().success()
        });
    }

    /// Closes the store after ten records, and copies its metadata.
    fn back_up(&self) {
        let thetis = self.open();
        append(&thetis, "orders", 0..10);
        thetis.close().unwrap();
        self.copy("data/meta.redb", "backup");
    }

    fn restore(&self) -> Thetis {
        self.copy("backup", "data/meta.redb");
        self.open()
    }
}

fn value(number: u64) -> Vec<u8> {
    [number.to_le_bytes(); 2_000].concat()
}

fn append(thetis: &Thetis, name: &str, numbers: std::ops::Range<u64>) {
    let stream = thetis.stream(name).unwrap();
    numbers.for_each(|it| assert_eq!(stream.append(value(it)).unwrap().range.start, Offset(it)));
}

#[track_caller]
fn check(thetis: &Thetis, name: &str, numbers: std::ops::Range<u64>) {
    let stream = thetis.find(name).unwrap().expect("the stream exists");
    let records = stream.read(Offset(numbers.start)).unwrap().map(Result::unwrap);
    let found = Vec::from_iter(records.map(|it| (it.offset.0, it.value == value(it.offset.0))));
    assert_eq!(found, Vec::from_iter(numbers.map(|it| (it, true))));
}

/// What a compaction does to the logs, without dropping a record.
fn rewrite(thetis: &Thetis, name: &str) {
    let stream = thetis.catalog().get(name).unwrap().partition(0).unwrap().clone();
    let mut rewriting = stream.segments().rewrite().unwrap().unwrap();
    for number in rewriting.left().start.0..rewriting.left().end.0 {
        let entry = Entry {
            record_count: 1,
            max_timestamp: -1,
            format: EntryFormat::Record,
            payload: value(number).into(),
        };
        rewriting.append(stream.epoch(), Offset(number), &entry).unwrap();
    }
    assert!(rewriting.finish().unwrap());
}

fn reclaim(thetis: &Thetis) {
    (0..3).for_each(|_| _ = thetis.reclaim().unwrap());
}

/// Closes the engines without recording a shutdown.
fn crash(thetis: Thetis) {
    thetis.catalog().store().close().unwrap();
}

fn faults(thetis: &Thetis) -> Vec<FaultCode> {
    Vec::from_iter(thetis.catalog().faults().iter().map(|it| it.code))
}

#[test]
fn streams_follow_their_merges_rewrites_and_trims() {
    for site in PROFILES.map(Site::new) {
        site.back_up();
        let thetis = site.open();
        append(&thetis, "orders", 10..40);
        rewrite(&thetis, "orders");
        append(&thetis, "orders", 40..70);
        thetis.stream("orders").unwrap().trim(Offset(30)).unwrap();
        reclaim(&thetis);
        thetis.close().unwrap();

        let thetis = site.restore();
        let start = thetis.stream("orders").unwrap().start().0;
        assert!(start <= 30, "{}", site.profile);
        check(&thetis, "orders", start..70);
        append(&thetis, "orders", 70..72);
        reclaim(&thetis);
        assert_eq!(thetis.catalog().store().restore_hold().unknown_logs(), 0, "{}", site.profile);
        assert!(thetis.confirm_restore().unwrap());
        assert_eq!(faults(&thetis), [], "{}", site.profile);
        thetis.close().unwrap();
        check(&site.open(), "orders", start..72);
    }
}

#[test]
fn a_snapshot_of_running_metadata_is_noticed_after_a_crash() {
    for site in PROFILES.map(Site::new) {
        let thetis = site.open();
        append(&thetis, "orders", 0..10);
        let writes = snapshot_of_metadata(&thetis);
        append(&thetis, "orders", 10..12);
        rewrite(&thetis, "orders");
        append(&thetis, "orders", 12..15);
        crash(thetis);
        replace_metadata(&site.path("data"), writes);

        let thetis = site.open();
        check(&thetis, "orders", 0..15);
        append(&thetis, "orders", 15..16);
    }
}

/// The file may change while it is copied, so this takes its records.
fn snapshot_of_metadata(thetis: &Thetis) -> Vec<thetis_meta::Write> {
    let all = thetis_meta::KeyRange::under(thetis_meta::Key::root());
    let items =
        thetis_meta::pages(&**thetis.catalog().store().meta(), all).flat_map(Result::unwrap);
    items.map(|it| thetis_meta::Write::put(it.key, it.stored.value)).collect()
}

fn replace_metadata(dir: &Path, writes: Vec<thetis_meta::Write>) {
    std::fs::remove_file(dir.join("meta.redb")).unwrap();
    let meta = thetis_meta::EmbeddedStore::open(dir, Arc::new(SystemClock::default())).unwrap();
    thetis_meta::write_all(&meta, writes).unwrap();
}

#[test]
fn later_topics_and_rights_come_from_the_bucket_or_are_reported() {
    let right = thetis_meta::Key::of("access").word("rule").number(1);
    for site in PROFILES.map(Site::new) {
        let thetis = site.open();
        let _ = thetis
            .catalog()
            .store()
            .meta()
            .write(thetis_meta::Write::put(right.clone(), "x"))
            .unwrap();
        thetis.close().unwrap();
        site.back_up();
        let thetis = site.open();
        append(&thetis, "later", 0..5);
        let _ = thetis
            .catalog()
            .store()
            .meta()
            .write(thetis_meta::Write::delete(right.clone()))
            .unwrap();
        thetis.close().unwrap();

        let thetis = site.restore();
        if site.profile == "WAL_ONLY" {
            assert_eq!(faults(&thetis), [FaultCode::MetadataRestored]);
            continue;
        }
        check(&thetis, "later", 0..5);
        append(&thetis, "later", 5..6);
        assert_eq!(thetis.catalog().store().meta().get(&right).unwrap(), None);
        assert_eq!(faults(&thetis), [FaultCode::RestoreUnconfirmed]);
    }
}

#[test]
fn a_whole_backup_takes_the_bucket_on_the_operator_s_word() {
    let site = Site::new("OBJECT_WAL_SYNC_OBJECT");
    site.back_up();
    site.copy("data", "old");
    let thetis = site.open();
    append(&thetis, "orders", 10..40);
    reclaim(&thetis);
    thetis.close().unwrap();

    assert!(site.try_open("old", "bucket", "").err().unwrap().contains("data.restored"));
    let restored = site.try_open("old", "bucket", "may-4").unwrap();
    check(&restored, "orders", 0..40);
    append(&restored, "orders", 40..41);
    assert!(site.try_open("data", "bucket", "may-4").err().unwrap().contains("the bucket"));
}

#[test]
fn a_copy_for_tests_runs_on_a_copy_of_the_bucket_without_claims() {
    let site = Site::new("OBJECT_WAL_SYNC_OBJECT");
    site.back_up();
    site.copy("data", "staging");
    let thetis = site.open();
    append(&thetis, "orders", 10..12);
    thetis.close().unwrap();
    site.copy("bucket", "copy");
    std::fs::remove_dir_all(site.path("copy/owner")).unwrap();

    let staging = site.try_open("staging", "copy", "").unwrap();
    check(&staging, "orders", 0..12);
    staging.delete("orders").unwrap();
    reclaim(&staging);
    check(&site.open(), "orders", 0..12);
}

#[test]
fn a_directory_is_copied_after_a_shutdown_but_after_a_crash_only_on_the_operator_s_word() {
    let site = Site::new("WAL_SYNC_OBJECT");
    site.back_up();
    site.copy("data", "second");
    let thetis = site.try_open("second", "bucket", "").unwrap();
    append(&thetis, "orders", 10..12);
    crash(thetis);
    site.copy("second", "third");
    assert!(site.try_open("third", "bucket", "").err().unwrap().contains("was not shut down"));
    check(&site.try_open("third", "bucket", "may-4").unwrap(), "orders", 0..12);
}

#[test]
fn a_lost_journal_is_given_up_only_on_the_operator_s_word() {
    let site = Site::new("WAL_ONLY");
    site.back_up();
    std::fs::remove_dir_all(site.path("data/journal")).unwrap();
    assert!(site.try_open("data", "bucket", "").err().unwrap().contains("journal"));
    assert!(!site.path("data/journal").exists(), "a refusal leaves room for the right one");
    append(&site.try_open("data", "bucket", "may-4").unwrap(), "orders", 0..1);

    std::fs::remove_dir_all(site.path("data/journal")).unwrap();
    assert!(site.try_open("data", "bucket", "may-4").err().unwrap().contains("missing"));
}

#[test]
fn a_new_store_takes_an_emptied_bucket_that_still_has_claims() {
    let site = Site::new("OBJECT_WAL_SYNC_OBJECT");
    site.back_up();
    for entry in std::fs::read_dir(site.path("bucket")).unwrap().map(Result::unwrap) {
        if entry.file_name() != "owner" {
            let path = entry.path();
            std::fs::remove_dir_all(&path).or_else(|_| std::fs::remove_file(&path)).unwrap();
        }
    }
    append(&site.try_open("new", "bucket", "").unwrap(), "orders", 0..3);
}

#[test]
fn a_copy_that_has_gone_on_keeps_its_own_records() {
    let site = Site::new("OBJECT_WAL_SYNC_OBJECT");
    site.back_up();
    site.copy("data", "second");
    site.copy("bucket", "copy");
    // Its epoch is then the higher one.
    site.open().close().unwrap();
    let abandoned = site.open();
    let stream = abandoned.stream("orders").unwrap();
    (0..8).for_each(|_| _ = stream.append("abandoned").unwrap());
    drop(stream);
    abandoned.close().unwrap();
    let second = site.try_open("second", "copy", "").unwrap();
    append(&second, "orders", 10..15);
    second.close().unwrap();
    site.copy("copy/log", "bucket/log");

    check(&site.try_open("second", "bucket", "may-4").unwrap(), "orders", 0..15);
}

#[test]
fn starts_that_fail_do_not_make_restored_metadata_a_copy() {
    let site = Site::new("WAL_SYNC_OBJECT");
    site.back_up();
    let thetis = site.open();
    append(&thetis, "orders", 10..12);
    thetis.close().unwrap();
    site.copy("backup", "data/meta.redb");
    (0..20).for_each(|_| assert!(site.try_open("data", "unmounted", "").is_err()));
    check(&site.open(), "orders", 0..12);
}

#[test]
fn a_snapshot_does_not_succeed_an_original_that_went_on_and_crashed() {
    let site = Site::new("OBJECT_WAL_SYNC_OBJECT");
    let thetis = site.open();
    append(&thetis, "orders", 0..2);
    let writes = snapshot_of_metadata(&thetis);
    append(&thetis, "orders", 2..4);
    crash(thetis);
    site.copy("data", "snapshot");
    replace_metadata(&site.path("snapshot"), writes);
    assert!(site.try_open("snapshot", "bucket", "").err().unwrap().contains("was not shut down"));
    check(&site.open(), "orders", 0..4);
}

fn configure(thetis: &Thetis, key: &str, value: &str) {
    let catalog = thetis.catalog();
    catalog.change_configs(catalog.get("orders").unwrap().id, &[(key, Some(value))]).unwrap();
}

fn report(thetis: &Thetis) -> String {
    thetis.catalog().faults().into_iter().map(|it| it.what).collect()
}

impl Site {
    /// Restores metadata that has ten records and the changes `before`, but not those `after`.
    fn restore_between(&self, before: impl Fn(&Thetis), after: impl Fn(&Thetis)) -> Thetis {
        let thetis = self.open();
        append(&thetis, "orders", 0..10);
        before(&thetis);
        thetis.close().unwrap();
        self.copy("data/meta.redb", "backup");
        let thetis = self.open();
        after(&thetis);
        thetis.close().unwrap();
        // What it has found must outlast a restart.
        self.restore().close().unwrap();
        self.open()
    }
}

#[track_caller]
fn await_held_deletion(thetis: &Thetis) {
    let error = eventually("a deletion is due", || thetis.reclaim().err()).to_string();
    assert!(error.contains("until the restore is confirmed"), "{error}");
    assert_eq!(faults(thetis), [FaultCode::MetadataRestored]);
}

#[test]
fn an_outdated_retention_deletes_nothing_until_the_restore_is_confirmed() {
    let site = Site::new("WAL_ONLY");
    let thetis = site.restore_between(
        |it| configure(it, "retention.bytes", "1"),
        |it| configure(it, "retention.bytes", "-1"),
    );
    await_held_deletion(&thetis);
    check(&thetis, "orders", 0..10);
    assert!(thetis.confirm_restore().unwrap());
    reclaim(&thetis);
    assert!(thetis.stream("orders").unwrap().start() > Offset(0));
    thetis.close().unwrap();
    let thetis = site.open();
    assert_eq!(faults(&thetis), []);
    assert!(!thetis.confirm_restore().unwrap());
}

#[test]
fn a_trim_that_was_undone_can_be_undone_again() {
    let trim = |thetis: &Thetis| {
        configure(thetis, "thetis.undo.ms", "1");
        thetis.stream("orders").unwrap().trim(Offset(8)).unwrap();
    };
    let undo = |thetis: &Thetis| {
        let topic = thetis.catalog().get("orders").unwrap();
        thetis.catalog().undo.restore_records(topic.partition(0).unwrap(), Offset(0)).unwrap();
    };
    for site in PROFILES.map(Site::new) {
        let thetis = site.restore_between(trim, undo);
        await_held_deletion(&thetis);
        assert!(report(&thetis).contains("undone since (orders)"));
        undo(&thetis);
        check(&thetis, "orders", 0..10);
    }
}

#[test]
fn a_topic_that_was_undeleted_is_neither_purged_nor_begun_again() {
    let delete = |thetis: &Thetis| {
        configure(thetis, "thetis.undo.ms", "1");
        thetis.delete("orders").unwrap();
    };
    let undo = |thetis: &Thetis| {
        thetis
            .catalog()
            .undo
            .restore(&thetis.catalog().kept_topics()[0], Default::default())
            .unwrap();
    };
    let site = Site::new("WAL_ONLY");
    let thetis = site.restore_between(delete, undo);
    await_held_deletion(&thetis);
    assert!(thetis.stream("orders").is_err());
    undo(&thetis);
    check(&thetis, "orders", 0..10);
}

#[test]
fn a_topic_that_the_backup_lacks_begins_again_only_after_the_confirmation() {
    let site = Site::new("WAL_ONLY");
    let thetis = site.open();
    let writes = snapshot_of_metadata(&thetis);
    append(&thetis, "later", 0..5);
    crash(thetis);
    replace_metadata(&site.path("data"), writes);

    let thetis = site.open();
    assert!(thetis.stream("later").err().unwrap().to_string().contains("from a backup"));
    append(&thetis, "another", 0..1);
    thetis.confirm_restore().unwrap();
    thetis.close().unwrap();
    let thetis = site.open();
    assert_eq!(faults(&thetis), []);
    append(&thetis, "later", 0..1);
}

#[test]
fn all_names_are_reserved_if_the_journal_has_forgotten_some() {
    let create_many = |thetis: &Thetis| {
        append(thetis, "later", 0..5);
        let spec = |number| TopicSpec {
            name: format!("topic-{number}"),
            partitions: 1,
            format: Format::Plain,
            configs: Default::default(),
        };
        let specs = (0..thetis_stream::NAMES_MAX).map(spec).collect();
        assert!(thetis.catalog().create_all(specs).iter().all(Result::is_ok));
    };
    let site = Site::new("WAL_ONLY");
    assert!(site.restore_between(|_| (), create_many).stream("later").is_err());
}

#[test]
fn a_topic_that_was_deleted_is_reported_and_its_successor_keeps_its_offsets() {
    for profile in PROFILES {
        let site = Site::new(profile);
        let thetis = site.restore_between(|_| (), |it| it.delete("orders").unwrap());
        assert!(report(&thetis).contains("were deleted since, and may lack records (orders)"));

        let replace = |thetis: &Thetis| {
            thetis.delete("orders").unwrap();
            append(thetis, "orders", 0..12);
        };
        let site = Site::new(profile);
        let thetis = site.restore_between(|_| (), replace);
        match profile {
            "WAL_ONLY" => assert!(thetis.stream("orders").unwrap().append("again").is_err()),
            _ => check(&thetis, "orders", 0..12),
        }
    }
}

#[test]
fn a_later_topic_keeps_the_records_of_its_first_profile() {
    const OBJECTS: &str = "OBJECT_WAL_SYNC_OBJECT";
    for (first, last) in [("WAL_ONLY", OBJECTS), (OBJECTS, "WAL_ONLY")] {
        let create = |thetis: &Thetis| {
            thetis.delete("orders").unwrap();
            let configs = [("thetis.profile".to_owned(), first.to_owned())].into();
            let spec =
                TopicSpec { name: "orders".into(), partitions: 1, format: Format::Plain, configs };
            thetis.catalog().create(spec).unwrap();
            append(thetis, "orders", 0..5);
            configure(thetis, "thetis.profile", last);
        };
        let site = Site::new(OBJECTS);
        let thetis = site.restore_between(|_| (), create);
        append(&thetis, "orders", 5..6);
        check(&thetis, "orders", 0..6);
    }
}

#[test]
fn segments_that_filled_since_are_no_fault() {
    let create = |thetis: &Thetis| {
        let configs = [(thetis_catalog::config::SEGMENT_RECORDS.to_owned(), "5".to_owned())].into();
        let spec =
            TopicSpec { name: "lines".into(), partitions: 1, format: Format::Plain, configs };
        thetis.catalog().create(spec).unwrap();
    };
    let roll_over = |thetis: &Thetis| {
        let topic = thetis.catalog().get("lines").unwrap();
        thetis.catalog().roll_over("lines", topic.here().last().unwrap()).unwrap();
    };
    let site = Site::new("WAL_SYNC_OBJECT");
    assert_eq!(faults(&site.restore_between(create, roll_over)), [FaultCode::RestoreUnconfirmed]);
    let site = Site::new("WAL_ONLY");
    let thetis = site.restore_between(create, roll_over);
    thetis.confirm_restore().unwrap();
    assert!(report(&thetis).contains("no more records (lines)"));
}

#[test]
fn a_damaged_backup_in_the_bucket_is_a_fault() {
    let site = Site::new("WAL_SYNC_OBJECT");
    let damage = |thetis: &Thetis| {
        append(thetis, "orders", 10..11);
        let series = std::fs::read_dir(site.path("bucket/metadata")).unwrap();
        std::fs::write(series.map(|it| it.unwrap().path()).max().unwrap(), "damaged").unwrap();
    };
    assert!(report(&site.restore_between(|_| (), damage)).contains("backup is damaged"));
}

#[test]
fn a_later_trim_and_a_later_deletion_can_still_be_undone() {
    let keep = |thetis: &Thetis| configure(thetis, "thetis.undo.ms", "86400000");
    let site = Site::new("OBJECT_WAL_SYNC_OBJECT");
    let thetis =
        site.restore_between(keep, |it| _ = it.stream("orders").unwrap().trim(Offset(8)).unwrap());
    assert_eq!(thetis.stream("orders").unwrap().start(), Offset(8));
    thetis.confirm_restore().unwrap();
    reclaim(&thetis);
    let topic = thetis.catalog().get("orders").unwrap();
    thetis.catalog().undo.restore_records(topic.partition(0).unwrap(), Offset(0)).unwrap();
    check(&thetis, "orders", 0..10);

    let site = Site::new("OBJECT_WAL_SYNC_OBJECT");
    let thetis = site.restore_between(keep, |thetis| {
        thetis.delete("orders").unwrap();
        append(thetis, "orders", 0..1);
    });
    let how = thetis_catalog::Restoring { replaces: true, accepts_acls: false };
    thetis.catalog().undo.restore(&thetis.catalog().kept_topics()[0], how).unwrap();
    check(&thetis, "orders", 0..10);
}

#[test]
fn a_later_view_and_seal_come_back_and_later_partitions_do_not_begin_again() {
    let first = |it: &Thetis| it.catalog().get("orders").unwrap().partition(0).unwrap().clone();
    let change = |thetis: &Thetis| {
        let stream = first(thetis);
        thetis.catalog().store().create_view(stream.part(), stream.profile()).unwrap();
        stream.seal().unwrap();
        thetis.catalog().add_partitions("orders", 2).unwrap();
        thetis.partition("orders", 1).unwrap().unwrap().append("later").unwrap();
    };
    let site = Site::new("WAL_ONLY");
    let thetis = site.restore_between(|_| (), change);
    assert!(thetis.catalog().compacted_view(&first(&thetis)).unwrap().is_some());
    assert!(thetis.stream("orders").unwrap().append("after the seal").is_err());
    assert!(thetis.catalog().add_partitions("orders", 2).is_err());
    thetis.confirm_restore().unwrap();
    thetis.catalog().add_partitions("orders", 2).unwrap();
    assert_eq!(faults(&thetis), []);
}

#[test]
fn a_stream_of_a_newer_backup_gets_no_records_from_the_time_of_an_older_one() {
    let site = Site::new("WAL_ONLY");
    site.back_up();
    let thetis = site.open();
    append(&thetis, "used", 0..1);
    append(&thetis, "public", 0..0);
    thetis.close().unwrap();
    site.copy("data/meta.redb", "newer");
    let thetis = site.restore();
    append(&thetis, "wages", 0..2);
    thetis.close().unwrap();
    site.copy("newer", "backup");
    check(&site.restore(), "public", 0..0);
}

#[test]
fn metadata_from_before_the_bucket_catches_up_with_it() {
    let local = Site::new("WAL_ONLY");
    local.back_up();
    let site = Site { profile: "OBJECT_WAL_SYNC_OBJECT", ..local };
    let thetis = site.open();
    append(&thetis, "later", 0..5);
    thetis.close().unwrap();
    let thetis = site.restore();
    check(&thetis, "orders", 0..10);
    check(&thetis, "later", 0..5);
}

#[test]
fn a_copy_of_the_bucket_that_lacks_records_is_refused() {
    for has_claims in [false, true] {
        let site = Site::new("OBJECT_WAL_SYNC_OBJECT");
        let thetis = site.open();
        append(&thetis, "orders", 0..10);
        site.copy("bucket", "copy");
        append(&thetis, "orders", 10..20);
        crash(thetis);
        if !has_claims {
            std::fs::remove_dir_all(site.path("copy/owner")).unwrap();
        }
        let refusal = site.try_open("data", "copy", "").err().unwrap();
        assert!(refusal.contains("it is an older copy"), "{refusal}");
        let thetis = site.open();
        check(&thetis, "orders", 0..20);
        thetis.close().unwrap();

        site.copy("bucket", "complete");
        check(&site.try_open("data", "complete", "").unwrap(), "orders", 0..20);
    }
}

#[test]
fn a_recovery_prefers_a_topic_to_its_deleted_namesakes() {
    let site = Site::new("OBJECT_WAL_SYNC_OBJECT");
    for records in 1..=6 {
        let thetis = site.open();
        let _absent = thetis.delete("orders");
        append(&thetis, "orders", 0..records);
        thetis.close().unwrap();
        site.copy("bucket", "copy");
    }
    let bucket = site.options("copy").objects.unwrap().store;
    let found =
        thetis::recover(&site.path("new"), &*bucket, Default::default(), |_, _| {}).unwrap();
    assert_eq!((found.topics.len(), found.damaged.len()), (1, 5));
    check(&site.try_open("new", "copy", "").unwrap(), "orders", 0..6);
}

//! Small disks, each a file system of its own: one that is made to fill up and gets space again, and one that a busy
//! topic would fill if its space were not given back in time.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use thetis_e2e::api::get;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::disk::Kind;
use thetis_e2e::seed::unique;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::LATEST;
use thetis_e2e::wire::{Connection, code};
use thetis_e2e::{say, skip};

/// Batches that a journal on btrfs takes after the disk is full, at most: the file system says so late.
const TAKEN_WHILE_FULL_MAX: i64 = 5;
/// Room for a few journal files, and the ballast that takes some of it away. That is room for two files: a node is
/// healthy when it has the one in use and the next.
const DISK: &str = "380m";
const BALLAST_BYTES: usize = 160 << 20;
/// Produce requests of about 900 KB: more than the disk holds.
const PRODUCES_MAX: i64 = 500;

/// A file system over a directory, unmounted when dropped.
pub(crate) struct Mount(PathBuf);

impl Mount {
    pub(crate) fn over(path: &Path, size: &str) -> Option<Mount> {
        let size = format!("size={size}");
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "none"]).arg(path).output();
        mount.is_ok_and(|done| done.status.success()).then(|| Mount(path.to_owned()))
    }

    /// Puts an empty file system in the place of the directory of `server`, which is stopped by this.
    fn under(server: &mut Server, size: &str) -> Option<Mount> {
        let data = server.data().expect("our own server has a directory");
        server.stop(Stop::Term);
        server.wipe();
        fs::create_dir_all(&data).expect("the directory is made again");
        let mount = Mount::over(&data, size);
        if mount.is_none() {
            skip("a file system can be mounted by root only");
        }
        mount
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Producers get a storage error and no acknowledgement that is later missing; reads go on, also after
/// a restart while full; topics can be deleted; writes come back without a restart once there is space.
/// <https://github.com/apache/bookkeeper/pull/4640>
#[test]
#[ignore = "ci: root, alone"]
fn o24_writes_come_back() {
    let mut server = Server::builder().listen(&[Admin]).start();
    let Some(_mount) = Mount::under(&mut server, DISK) else { return };
    let data = server.data().expect("our own server has a directory");
    let ballast = data.join("ballast");
    fs::write(&ballast, vec![1_u8; BALLAST_BYTES]).expect("the ballast fits");
    server.start_again();

    let mut connection = server.connect();
    let (topic, other) = (unique("full"), unique("deleted"));
    connection.create_topic(&topic, 1, &[]);
    connection.create_topic(&other, 1, &[]);
    let acknowledged = fill(&mut connection, &topic);
    say(&format!("  full after {acknowledged} batches"));
    assert!(acknowledged > 10, "it was never empty");
    let is_told =
        |health: &str| health.contains("degraded") && health.contains("the disk has no room");
    assert!(is_told(&get(server.admin(), "/health").1), "{}", get(server.admin(), "/health").1);
    reads(&mut connection, &topic, acknowledged);

    server.restart(Stop::Kill);
    let mut connection = server.connect();
    reads(&mut connection, &topic, acknowledged);
    connection.delete_topic(&other);

    fs::remove_file(&ballast).expect("the ballast goes");
    eventually("writes come back", || produce(&mut connection, &topic) == code::NONE);
    reads(&mut connection, &topic, acknowledged + 1);
    eventually("/health says so", || !is_told(&get(server.admin(), "/health").1));
}

/// btrfs may have no room for what is allocated, and the journal stopped until a restart. Something else fills the disk
/// here, while a journal file is half full.
#[test]
#[ignore = "ci: root, alone"]
fn a_full_disk_that_copies_on_write_is_like_any_other() {
    fill_btrfs("disk");
}

/// Buffered writes went on there, but each one took the file system seconds: producers gave up waiting.
#[test]
#[ignore = "ci: root, alone, nightly"]
fn a_full_disk_that_copies_on_write_refuses_buffered_appends_too() {
    fill_btrfs("os");
}

fn fill_btrfs(durability: &str) {
    let flags = ["--durability", durability, "--journal-file-bytes=16MiB"];
    let Some(server) = Server::builder().listen(&[Admin]).flags(flags).start_on_disk(Kind::Btrfs)
    else {
        return;
    };
    let mut connection = server.connect();
    let topic = unique("copied");
    connection.create_topic(&topic, 1, &[]);
    let mut acknowledged = 0;
    while acknowledged < 30 {
        assert_eq!(produce(&mut connection, &topic), code::NONE);
        acknowledged += 1;
    }
    let ballast = server.data().expect("our own server has a directory").join("ballast");
    let mut file = File::create(&ballast).expect("the ballast can be made");
    let filled = io::copy(&mut io::repeat(1), &mut file).and_then(|_| file.sync_all());
    assert_eq!(filled.expect_err("a disk has an end").kind(), io::ErrorKind::StorageFull);
    drop(file);
    let taken = fill(&mut connection, &topic);
    assert!(taken <= TAKEN_WHILE_FULL_MAX, "{taken} batches were taken on a full disk");
    acknowledged += taken;
    let told = get(server.admin(), "/health").1;
    assert!(told.contains("degraded") && told.contains("no room"), "{told}");
    reads(&mut connection, &topic, acknowledged);
    fs::remove_file(&ballast).expect("the ballast goes");
    // Otherwise btrfs gives the space back at its next commit, up to 30 seconds later.
    let synced = Command::new("sync").arg("--file-system").arg(ballast.with_file_name("")).status();
    assert!(synced.is_ok_and(|status| status.success()), "a mounted file system can be synced");
    eventually("writes come back", || produce(&mut connection, &topic) == code::NONE);
    reads(&mut connection, &topic, acknowledged + 1);
    eventually("/health says so", || !get(server.admin(), "/health").1.contains("no room"));
}

/// Bytes written to the busy topic, several times the disk, in batches at a pace of about 20 MB/s.
const BUSY_BYTES: usize = 240 << 20;
const BATCH_BYTES: usize = 400_000;
const PACE: Duration = Duration::from_millis(20);

/// A topic that keeps little is written to, and beside it, now and then, one that keeps everything: its few records
/// are spread over all journal files. With space given back only every `upkeep.interval` the disk filled up.
#[test]
#[ignore = "ci: root, alone, nightly"]
fn a_busy_topic_takes_no_more_than_it_keeps() {
    let flags = ["--journal-file-bytes", "4MiB", "--durability", "os"];
    let mut server = Server::builder().flags(flags).start();
    let Some(_mount) = Mount::under(&mut server, "96m") else { return };
    server.start_again();

    let mut connection = server.connect();
    let (busy, kept) = (unique("busy"), unique("kept"));
    connection.create_topic(&busy, 1, &[("retention.bytes", "4000000")]);
    connection.create_topic(&kept, 1, &[]);
    let batches = BUSY_BYTES / BATCH_BYTES;
    for batch in 0..batches {
        let accepted = produce_bytes(&mut connection, &busy, BATCH_BYTES);
        assert_eq!(accepted, code::NONE, "after {batch} of {batches} batches");
        if batch % 4 == 0 {
            assert_eq!(produce_bytes(&mut connection, &kept, 100), code::NONE);
        }
        std::thread::sleep(PACE);
    }
    reads(&mut connection, &kept, i64::try_from(batches.div_ceil(4)).expect("a few hundred"));
}

/// Produces until that is refused; returns how many batches were acknowledged.
fn fill(connection: &mut Connection, topic: &str) -> i64 {
    for acknowledged in 0..PRODUCES_MAX {
        match produce(connection, topic) {
            code::NONE => {}
            refused => {
                assert_eq!(refused, code::KAFKA_STORAGE_ERROR);
                return acknowledged;
            }
        }
    }
    panic!("the disk never filled up");
}

fn produce(connection: &mut Connection, topic: &str) -> i16 {
    produce_bytes(connection, topic, 900_000)
}

fn produce_bytes(connection: &mut Connection, topic: &str, bytes: usize) -> i16 {
    let record = Record::new(batch::now_ms(), &vec![7; bytes]);
    let bytes = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
    connection.produce(topic, 0, &bytes).expect("Produce is answered").code
}

/// The end is where the acknowledgements say, and first and last record can be read.
fn reads(connection: &mut Connection, topic: &str, count: i64) {
    assert_eq!(connection.list_offset(topic, 0, LATEST).offset, count);
    for offset in [0, count - 1] {
        let fetched = connection.fetch_now(topic, 0, offset);
        assert_eq!(fetched.code, code::NONE);
        assert_eq!(fetched.batches.first().map(|batch| batch.base_offset), Some(offset));
    }
}

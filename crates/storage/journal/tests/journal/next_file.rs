//! Recovery learns where a file without a footer ends from the next file that has frames.

use std::sync::Arc;

use thetis_journal::disk::Disk as _;
use thetis_journal::sim::{Call, Fault, SimDisk, append_next};
use thetis_journal::verify::verify;
use thetis_journal::{Journal, Options, Position, inspect};
use thetis_types::{Durability, Offset, StreamId};

fn open(disk: &SimDisk, file_bytes: u64) -> Journal {
    let options = Options { file_bytes, ..Options::default() };
    Journal::open(Arc::new(disk.clone()), options).unwrap().0
}

fn append(journal: &Journal, stream: u64, bytes: usize) -> Position {
    append_next(&journal.log(StreamId(stream)), |_| vec![7; bytes].into()).unwrap()
}

fn append_durably(journal: &Journal, bytes: usize) {
    journal.wait(append(journal, 1, bytes), Durability::Disk).unwrap();
}

/// Removes all footers and spares, except for one later sector of the first file's footer.
fn tear_first_footer(disk: &SimDisk) {
    for spare in disk.list().unwrap().iter().filter(|it| it.contains("spare")) {
        disk.remove(spare).unwrap();
    }
    for (place, file) in inspect::files(disk).unwrap().iter().enumerate() {
        let Some(last) = inspect::frames(disk, file.sequence).unwrap().pop() else { continue };
        let footer_at = (last.at + last.bytes).next_multiple_of(4096);
        disk.set_len(&file.name, footer_at).unwrap();
        disk.set_len(&file.name, footer_at + 8192).unwrap();
        if place == 0 {
            disk.set_byte(&file.name, footer_at + 600, 0xff).unwrap();
        }
    }
}

#[test]
fn a_torn_footer_before_a_skipped_file_is_no_damage() {
    let disk = SimDisk::new(1);
    disk.fail(Some(Fault { call: Call::Remove, after: 0, sticky: true }));
    let journal = open(&disk, 32 << 10);
    append_durably(&journal, 20_000);
    while inspect::files(&disk).unwrap().len() < 2 {
        std::thread::yield_now();
    }
    // Too large for the file that is prepared.
    append_durably(&journal, 50_000);
    append_durably(&journal, 10);
    let disk = disk.kill();
    assert!(inspect::frames(&disk, 2).unwrap().is_empty());
    tear_first_footer(&disk);
    assert_eq!(verify(&disk, |_| {}).unwrap().findings, []);
    assert_eq!(open(&disk, 32 << 10).log(StreamId(1)).head().unwrap().end, Offset(3));
}

#[test]
fn a_torn_footer_that_an_open_had_put_off_is_no_damage() {
    let disk = SimDisk::new(1);
    disk.set_may_map(false);
    let journal = open(&disk, 4 << 20);
    for stream in 1..=10_001 {
        append(&journal, stream, 1);
    }
    append_durably(&journal, 10);
    let disk = disk.kill();
    // The open sets the file's length twice. Sealing then fails.
    disk.fail(Some(Fault { call: Call::Truncate, after: 2, sticky: true }));
    let journal = open(&disk, 4 << 20);
    append_durably(&journal, 10);
    let disk = disk.kill();
    assert!(thetis_journal::extent(&disk).unwrap().doubtful.is_empty());
    tear_first_footer(&disk);
    assert_eq!(verify(&disk, |_| {}).unwrap().findings, []);
}

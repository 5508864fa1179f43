//! What `extent` says of a directory is what an open keeps of it, whatever a crash left.

use std::sync::Arc;

use bytes::Bytes;
use thetis_journal::sim::{SimDisk, append_next};
use thetis_journal::{Disk, Journal, Options, Position, extent, seal_of};
use thetis_types::clock::{Entropy, SeededEntropy};
use thetis_types::{Durability, StreamId};

/// Appends until the power fails. Returns the position up to which everything was durable, and the last one.
fn write(disk: &SimDisk, dice: &SeededEntropy) -> (Position, Position) {
    let file_bytes = [16 << 10, 64 << 10, 1 << 20][usize::try_from(dice.next_u64() % 3).unwrap()];
    let options = Options { file_bytes, ..Options::default() };
    let (mut durable, mut last) = Default::default();
    let Ok((journal, _)) = Journal::open(Arc::new(disk.clone()), options) else {
        return (durable, last);
    };
    disk.crash_after(dice.next_u64() % 300);
    while !disk.crashed() {
        let log = journal.log(StreamId(1 + dice.next_u64() % 3));
        let bytes = usize::try_from(dice.next_u64() % 4000).unwrap();
        let Ok(at) = append_next(&log, |_| Bytes::from(vec![7; bytes])) else { break };
        last = at;
        let level =
            [Durability::Disk, Durability::Os][usize::try_from(dice.next_u64() % 2).unwrap()];
        if journal.wait(at, level).is_ok() && level == Durability::Disk {
            durable = at;
        }
    }
    (durable, last)
}

#[test]
fn it_agrees_with_what_an_open_keeps() {
    let (mut cut_short, mut went_on) = (0, 0);
    for seed in 0..40 {
        let dice = SeededEntropy::new(seed);
        let mut disk = SimDisk::new(seed);
        for life in 0..3 {
            let (durable, last) = write(&disk, &dice);
            disk = if dice.next_u64().is_multiple_of(3) { disk.kill() } else { disk.crash() };
            let names = disk.list().unwrap();
            let found = extent(&disk).unwrap();
            assert_eq!(disk.list().unwrap(), names, "nothing is changed by looking");
            let context = format!("seed {seed} life {life}: {found:?}, durable to {durable}");
            assert!(found.end >= durable, "{context}");
            cut_short += u32::from(found.end < last);
            went_on += u32::from(found.end > durable);
            let (journal, recovery) =
                Journal::open(Arc::new(disk.clone()), Options::default()).unwrap();
            assert_eq!((found.damaged, recovery.damage.len()), (0, 0), "{context}");
            drop(journal);
            assert!(found.doubtful.is_empty(), "a crash is no damage: {context}");
            let after = extent(&disk).unwrap();
            assert_eq!(
                (after.end, after.damaged),
                (found.end, 0),
                "{context}, {:?}",
                recovery.rows
            );
        }
    }
    assert!(cut_short > 0 && went_on > 0, "{cut_short} {went_on}");
}

#[test]
fn a_sealed_file_is_known_by_what_is_in_it() {
    let write = |seed, payload: &'static [u8]| {
        let disk = SimDisk::new(seed);
        let (journal, _) = Journal::open(Arc::new(disk.clone()), Options::default()).unwrap();
        let at = append_next(&journal.log(StreamId(1)), |_| Bytes::from_static(payload)).unwrap();
        journal.wait(at, Durability::Disk).unwrap();
        let name = "0000000000000001.journal";
        assert_eq!(seal_of(&disk, name).unwrap(), None, "not yet sealed");
        journal.close().unwrap();
        ["0000000000000001.journal", "0000000000000001.spare"]
            .map(|it| seal_of(&disk, it).unwrap().unwrap())
    };
    let first = write(1, b"one");
    assert_eq!(first, write(1, b"one"));
    let (longer, other) = (write(1, b"one more"), write(2, b"one"));
    for place in 0..2 {
        assert_ne!(first[place], longer[place]);
        assert_ne!(first[place], other[place]);
    }
}

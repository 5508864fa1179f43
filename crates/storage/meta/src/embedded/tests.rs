//! What only the embedded engine promises: answers outlive a crash, a full disk refuses and keeps
//! reading, a file has one opener and one known format.

use std::io::ErrorKind as IoKind;

use bytes::Bytes;
use thetis_types::clock::Entropy;
use thetis_types::testing::eventually;

use super::*;
use crate::conformance::{ManualClock, Seeded, suite};
use crate::{Condition, Version};

mod disk;
mod lost_file;

use disk::{Call, Disk, DiskFault};

fn clock() -> Arc<ManualClock> {
    Arc::new(ManualClock::default())
}

fn attach(disk: &Disk) -> Result<EmbeddedStore, MetaError> {
    EmbeddedStore::attach(Box::new(disk.clone()), clock())
}

fn key(number: u64) -> Key {
    Key::of("k").number(number)
}

fn put(store: &EmbeddedStore, number: u64, value: u64) -> Result<Version, MetaError> {
    let value = Bytes::copy_from_slice(&value.to_be_bytes());
    let outcome = store.put_if(key(number), value, Condition::Any, 0)?;
    Ok(outcome.done().expect("an unconditional put is done"))
}

fn get(store: &EmbeddedStore, number: u64) -> Option<u64> {
    let stored = store.get(&key(number)).unwrap()?;
    Some(u64::from_be_bytes(stored.value.as_ref().try_into().unwrap()))
}

#[test]
fn the_embedded_engine_conforms() {
    suite(&|clock| Arc::new(EmbeddedStore::attach(Box::new(Disk::default()), clock).unwrap()));
}

#[test]
fn who_looks_leaves_the_file_as_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(EMBEDDED_FILE);
    assert!(EmbeddedStore::look(directory.path(), clock()).is_err());
    assert!(!path.exists());
    let store = EmbeddedStore::open(directory.path(), clock()).unwrap();
    put(&store, 1, 10).unwrap();
    let in_use = EmbeddedStore::look(directory.path(), clock());
    assert!(matches!(in_use.err(), Some(MetaError::Refused(Refusal::InUse { .. }))));
    // As a crash leaves it: opening writes.
    let bytes = fs::read(&path).unwrap();
    drop(store);
    fs::write(&path, &bytes).unwrap();
    let look = EmbeddedStore::look(directory.path(), clock()).unwrap();
    assert_eq!(get(&look, 1), Some(10));
    put(&look, 1, 11).unwrap();
    drop(look);
    assert!(fs::read(&path).unwrap() == bytes, "the file was written");
}

#[test]
fn a_file_keeps_values_versions_and_leases() {
    let directory = tempfile::tempdir().unwrap();
    let time = clock();
    let store = EmbeddedStore::open(directory.path(), time.clone()).unwrap();
    let first = put(&store, 1, 10).unwrap();
    let lease = store.grant_lease(Duration::from_secs(5)).unwrap();
    let bound = Write::put(key(2), "bound").with_lease(lease);
    assert!(store.write(bound).unwrap().done().is_some());
    time.advance(Duration::from_secs(4));
    drop(store);
    let store = EmbeddedStore::open(directory.path(), time.clone()).unwrap();
    assert_eq!(get(&store, 1), Some(10));
    assert!(put(&store, 1, 11).unwrap() > first);
    // The time of a lease begins anew, and its end still takes the key along.
    time.advance(Duration::from_secs(4));
    assert!(store.get(&key(2)).unwrap().is_some());
    time.advance(Duration::from_secs(1));
    assert_eq!(store.sweep().unwrap(), 1);
    assert!(store.get(&key(2)).unwrap().is_none());
    let names: Vec<_> = fs::read_dir(directory.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    assert_eq!(names, [EMBEDDED_FILE]);
}

#[test]
fn a_denied_file_names_the_remedy() {
    let error = super::refuse_io(std::io::ErrorKind::PermissionDenied.into()).to_string();
    assert!(error.contains("give this user the right") && !error.contains("retry"), "{error}");
}

#[test]
fn a_second_opener_is_told_that_the_file_is_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let store = EmbeddedStore::open(directory.path(), clock()).unwrap();
    let error = EmbeddedStore::open(directory.path(), clock()).map(|_| ()).unwrap_err();
    assert!(
        matches!(&error, MetaError::Refused(Refusal::InUse { path }) if path.ends_with(EMBEDDED_FILE))
    );
    assert!(error.to_string().contains("in use"), "{error}");
    put(&store, 1, 1).unwrap();
    drop(store);
    assert_eq!(get(&EmbeddedStore::open(directory.path(), clock()).unwrap(), 1), Some(1));
}

#[test]
fn a_newer_format_is_refused_and_left_alone() {
    let disk = Disk::default();
    put(&attach(&disk).unwrap(), 1, 1).unwrap();
    disk.set_format(FORMAT_VERSION + 1);
    let error = attach(&disk).map(|_| ()).unwrap_err();
    assert!(
        matches!(
            error,
            MetaError::Refused(Refusal::UnsupportedFormat { found, supported })
                if found == FORMAT_VERSION + 1 && supported == FORMAT_VERSION
        ),
        "{error}"
    );
    disk.set_format(1);
    assert_eq!(get(&attach(&disk).unwrap(), 1), Some(1));
}

#[test]
fn a_file_of_something_else_is_corrupt() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(EMBEDDED_FILE);
    fs::write(&path, vec![b'x'; 100_000]).unwrap();
    let error = EmbeddedStore::open(directory.path(), clock()).map(|_| ()).unwrap_err();
    assert!(matches!(error, MetaError::Refused(Refusal::Corrupt { .. })), "{error}");
    assert_eq!(fs::read(&path).unwrap(), vec![b'x'; 100_000]);
}

/// A crash while the file was being created must not keep the store from ever starting.
#[test]
fn an_interrupted_creation_is_begun_again() {
    let directory = tempfile::tempdir().unwrap();
    let new = directory.path().join(EMBEDDED_FILE_NEW);
    fs::write(&new, vec![b'x'; 5000]).unwrap();
    let store = EmbeddedStore::open(directory.path(), clock()).unwrap();
    put(&store, 1, 1).unwrap();
    assert!(!new.exists());
}

/// Crashes at every kind of moment: the disk keeps what was flushed and any part of the rest.
#[test]
fn every_write_answered_done_outlives_a_crash() {
    let (mut crashes, mut unknown) = (0, 0);
    for seed in 0..150 {
        let entropy = Seeded::new(seed);
        let disk = Disk::default();
        let mut held = [None; 4];
        let mut step = 0;
        for _ in 0..3 {
            let store = attach(&disk).unwrap();
            for (number, held) in (0..).zip(&held) {
                assert_eq!(get(&store, number), *held, "seed {seed}");
            }
            disk.set_fault(DiskFault::PowerCut { after_calls: entropy.next_u64() % 120 });
            let (number, attempted, error) = loop {
                step += 1;
                let number = entropy.next_u64() % 4;
                match put(&store, number, step) {
                    Ok(_) => held[usize::try_from(number).unwrap()] = Some(step),
                    Err(error) => break (number, step, error),
                }
            };
            drop(store);
            crashes += 1;
            disk.crash(&entropy);
            let slot = &mut held[usize::try_from(number).unwrap()];
            let found = get(&attach(&disk).unwrap(), number);
            if matches!(error, MetaError::Unknown { .. }) && found == Some(attempted) {
                unknown += 1;
                *slot = found;
            }
            assert_eq!(found, *slot, "seed {seed}, step {step}: {error}");
        }
    }
    assert_eq!(crashes, 450);
    assert!(unknown > 0, "no crash fell between a commit and its answer");
}

/// The first call of a kind that fails, the second and so on, once or for good, until the work needs no more of
/// them.
#[test]
#[ignore = "ci: slow"]
fn whatever_call_fails_every_write_answered_done_is_there() {
    for call in [Call::Read, Call::Write, Call::Resize, Call::Flush] {
        for sticky in [false, true] {
            let mut after = 0;
            while work_over(DiskFault::Nth { call, after, sticky }) {
                after += 1;
            }
            assert!(after > 0, "{call:?} never failed");
        }
    }
}

/// Writes until long after the fault, and looks when the disk works again; whether the fault came.
fn work_over(fault: DiskFault) -> bool {
    const KEYS: usize = 4;
    let disk = Disk::default();
    put(&attach(&disk).unwrap(), 0, 0).unwrap();
    disk.set_fault(fault);
    // What each key may hold: the last value answered done, and those of which nobody knows.
    let mut possible = vec![vec![None]; KEYS];
    possible[0] = vec![Some(0)];
    if let Ok(store) = attach(&disk) {
        for step in 1..40 {
            let number = usize::try_from(step).unwrap() % KEYS;
            match put(&store, number as u64, step) {
                Ok(_) => possible[number] = vec![Some(step)],
                Err(MetaError::Unknown { .. }) => possible[number].push(Some(step)),
                Err(MetaError::Refused(_)) => {}
            }
            // What it is for is the settled file that it leaves behind.
            let _ignored = (step % 10 == 0).then(|| store.sweep());
        }
    }
    disk.crash(&Seeded::new(1));
    let store = attach(&disk).unwrap();
    for (number, possible) in (0..).zip(&possible) {
        let found = get(&store, number);
        assert!(possible.contains(&found), "{fault:?}, key {number}: {found:?} of {possible:?}");
    }
    put(&store, 0, 100).unwrap();
    disk.failures() > 0
}

/// Fills the disk, then looks at what the store says and still can do.
fn fill(fault: DiskFault) {
    let disk = Disk::default();
    let time = clock();
    let store = EmbeddedStore::attach(Box::new(disk.clone()), time.clone()).unwrap();
    let large = |number| Write::put(key(number), vec![7; 20_000]);
    for number in 0..5 {
        assert!(store.write(large(number)).unwrap().done().is_some());
    }
    disk.set_fault(fault);
    let mut next = 5;
    let error = loop {
        match store.write(large(next)) {
            Ok(_) => next += 1,
            Err(error) => break error,
        }
        assert!(next < 10_000, "the disk never fills");
    };
    assert!(matches!(error, MetaError::Refused(Refusal::Full { .. })), "{error}");
    for _ in 0..3 {
        let error = store.write(large(next)).unwrap_err();
        assert!(matches!(error, MetaError::Refused(_)), "{error}");
        for number in 0..next {
            assert_eq!(store.get(&key(number)).unwrap().unwrap().value.len(), 20_000);
        }
        assert_eq!(store.get(&key(next)).unwrap(), None);
        time.advance(READ_ONLY_INTERVAL);
    }
    disk.set_fault(DiskFault::None);
    assert!(store.write(large(next)).unwrap().done().is_some());
    drop(store);
    let store = attach(&disk).unwrap();
    assert!(store.get(&key(next)).unwrap().is_some());
}

#[test]
fn a_disk_that_refuses_to_grow_refuses_writes_and_serves_reads() {
    fill(DiskFault::NoGrowth);
}

#[test]
fn a_disk_that_takes_no_new_blocks_refuses_writes_and_serves_reads() {
    fill(DiskFault::NoNewBlocks);
}

#[test]
fn a_disk_that_takes_no_write_at_all_refuses_writes_and_serves_reads() {
    fill(DiskFault::NoWrites);
}

/// After a failed flush the system may show pages that are not on the device.
#[test]
fn a_failed_flush_is_unknown_and_final() {
    let disk = Disk::default();
    let store = attach(&disk).unwrap();
    put(&store, 1, 1).unwrap();
    disk.set_fault(DiskFault::NoFlush);
    let error = put(&store, 1, 2).unwrap_err();
    assert!(matches!(error, MetaError::Unknown { .. }), "{error}");
    disk.set_fault(DiskFault::None);
    let error = put(&store, 1, 3).unwrap_err();
    assert!(matches!(error, MetaError::Refused(Refusal::FlushFailed)), "{error}");
    let error = store.get(&key(1)).unwrap_err();
    assert!(matches!(error, MetaError::Refused(Refusal::FlushFailed)), "{error}");
    drop(store);
    disk.crash(&Seeded::new(1));
    let found = get(&attach(&disk).unwrap(), 1);
    assert!(found == Some(1) || found == Some(2), "{found:?}");
}

/// 1. A flush fails, and the process ends. 2. The next one tells of what the system shows. 3. The power fails.
#[test]
fn what_is_read_after_a_failed_flush_outlives_the_power() {
    for seed in 0..50 {
        let disk = Disk::default();
        let store = attach(&disk).unwrap();
        (0..seed).for_each(|number| assert!(put(&store, number, number).is_ok()));
        disk.set_fault(DiskFault::NoFlush);
        assert!(put(&store, seed, 1).is_err());
        drop(store);
        disk.set_fault(DiskFault::None);
        let store = attach(&disk).unwrap();
        let shown: Vec<_> = (0..=seed).map(|number| get(&store, number)).collect();
        drop(store);
        disk.crash(&Seeded::new(seed));
        let store = attach(&disk).unwrap();
        assert_eq!((0..=seed).map(|number| get(&store, number)).collect::<Vec<_>>(), shown);
    }
}

/// A store that could only read writes again once the medium does.
#[test]
fn a_passing_fault_heals() {
    let disk = Disk::default();
    let time = clock();
    let store = EmbeddedStore::attach(Box::new(disk.clone()), time.clone()).unwrap();
    put(&store, 1, 1).unwrap();
    disk.set_fault(DiskFault::NoWrites);
    assert!(put(&store, 1, 2).is_err());
    disk.set_fault(DiskFault::None);
    assert_eq!(get(&store, 1), Some(1));
    let error = put(&store, 1, 2).unwrap_err();
    assert!(matches!(error, MetaError::Refused(Refusal::Full { .. })), "{error}");
    time.advance(READ_ONLY_INTERVAL);
    put(&store, 1, 3).unwrap();
    assert_eq!(get(&store, 1), Some(3));
}

/// Without the sharing, 64 threads that create things would wait for 64 flushes.
#[test]
fn writers_that_wait_for_a_flush_share_the_next() {
    const WAITING: u64 = 63;
    let disk = Disk::default();
    let store = attach(&disk).unwrap();
    let before = disk.flushes();
    disk.hold_flushes();
    std::thread::scope(|scope| {
        let store = &store;
        scope.spawn(|| put(store, 0, 0).unwrap());
        disk.wait_for_held_flush();
        for number in 1..=WAITING {
            scope.spawn(move || put(store, number, number).unwrap());
        }
        eventually("the writers wait", || store.groups.waiting() >= 63);
        disk.release_flushes();
    });
    // Two commits of two flushes each.
    assert_eq!(disk.flushes() - before, 4);
    for number in 0..=WAITING {
        assert_eq!(get(&store, number), Some(number));
    }
}

#[test]
fn a_lost_condition_costs_no_flush() {
    let disk = Disk::default();
    let store = attach(&disk).unwrap();
    put(&store, 1, 1).unwrap();
    let before = disk.flushes();
    let outcome = store.put_if(key(1), Bytes::new(), Condition::Absent, 0).unwrap();
    assert!(matches!(outcome, WriteOutcome::Lost { .. }));
    assert_eq!(disk.flushes(), before);
}

/// A name or a trim offset with a flipped bit would be served for years, and a flipped bit in the tree would hide
/// keys. A sweep comes first, else damage in the last commit is taken for a torn write.
#[test]
fn a_flipped_bit_is_refused_or_of_no_consequence() {
    const KEYS: u64 = 100;
    let disk = Disk::default();
    let store = attach(&disk).unwrap();
    for number in 0..KEYS {
        put(&store, number, number).unwrap();
    }
    let copy = || disk.flipped(0, 0).flipped(0, 0);
    let just_written = copy();
    store.sweep().unwrap();
    let before = disk.flushes();
    store.sweep().unwrap();
    assert_eq!(disk.flushes(), before, "there was nothing left to do");
    let in_use = copy();
    drop(store);
    let entropy = Seeded::new(1);
    // As a crash leaves it at once and later, and as an end in order does.
    for disk in [just_written, in_use, disk] {
        let mut refused = 0;
        for part in 0..400 {
            // Most bytes of a small file were never written, those at its beginning were.
            let bytes = if part % 2 == 0 { disk.bytes() } else { disk.bytes().min(64 << 10) };
            let at = usize::try_from(entropy.next_u64()).unwrap() % bytes;
            match attach(&disk.flipped(at, part % 8)) {
                Err(MetaError::Refused(Refusal::Corrupt { .. })) => refused += 1,
                Err(error) => panic!("byte {at}: {error}"),
                Ok(store) => {
                    for number in 0..KEYS {
                        assert_eq!(get(&store, number), Some(number), "byte {at}");
                    }
                }
            }
        }
        assert!(refused > 0, "no bit of the keys was flipped");
    }
}

#[test]
fn errors_of_a_full_medium_are_recognised() {
    for kind in [IoKind::StorageFull, IoKind::QuotaExceeded] {
        let error = refuse_io(io::Error::from(kind));
        assert!(matches!(error, MetaError::Refused(Refusal::Full { .. })), "{kind:?}");
    }
    let error = refuse_io(io::Error::from(IoKind::TimedOut));
    assert!(matches!(error, MetaError::Refused(Refusal::Unavailable { .. })));
}

/// An overlay that read back anything but what was written would serve wrong metadata.
#[test]
fn an_overlay_reads_like_a_file() {
    for seed in 0..40 {
        let entropy = Seeded::new(seed);
        let below = |bound: usize| usize::try_from(entropy.next_u64() % (bound as u64)).unwrap();
        let disk = Disk::default();
        let mut model: Vec<u8> = (0..below(20_000)).map(|_| below(256).to_le_bytes()[0]).collect();
        disk.set_len(model.len() as u64).unwrap();
        disk.write(0, &model).unwrap();
        disk.set_fault(DiskFault::NoWrites);
        let overlay = Overlay::over(Arc::new(disk)).unwrap();
        for _ in 0..60 {
            let at = below(model.len() + 1);
            let len = below(model.len() - at + 1).min(9000);
            if below(8) == 0 {
                model.resize(below(20_000), 0);
                overlay.set_len(model.len() as u64).unwrap();
            } else {
                let byte = below(256).to_le_bytes()[0];
                model[at..at + len].fill(byte);
                overlay.write(at as u64, &vec![byte; len]).unwrap();
            }
            let mut read = vec![0; model.len()];
            overlay.read(0, &mut read).unwrap();
            assert_eq!(read, model, "seed {seed}");
        }
        assert!(overlay.read(model.len() as u64, &mut [0]).is_err());
    }
}

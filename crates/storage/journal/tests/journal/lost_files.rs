//! A journal whose directory is changed under it. It must not acknowledge what the next open would not find, nor harm
//! what another journal wrote.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use thetis_journal::sim::append_next;
use thetis_journal::{Journal, OpenError, Options, OsDisk, Refusal};
use thetis_types::{Durability, Offset, StreamId};

const ENTRY_BYTES: usize = 10_000;

fn try_open(directory: &Path) -> Result<Journal, OpenError> {
    let options = Options { file_bytes: 256 << 10, ..Options::default() };
    Ok(Journal::open(Arc::new(OsDisk::new(directory).unwrap()), options)?.0)
}

fn append(journal: &Journal, byte: u8) -> Result<(), String> {
    let at = append_next(&journal.log(StreamId(1)), |_| Bytes::from(vec![byte; ENTRY_BYTES]));
    journal.wait(at.map_err(|it| it.to_string())?, Durability::Disk).map_err(|it| it.to_string())
}

fn filled(directory: &Path, byte: u8, count: usize) -> Journal {
    let journal = try_open(directory).unwrap();
    (0..count).for_each(|_| append(&journal, byte).unwrap());
    journal
}

fn stored(directory: &Path) -> Vec<u8> {
    let log = try_open(directory).unwrap().log(StreamId(1));
    let entries = log.read(Offset(0), log.head().unwrap().end, usize::MAX).unwrap();
    entries.iter().map(|entry| entry.payload[0]).collect()
}

fn first_file(directory: &Path) -> PathBuf {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.min().unwrap()
}

#[test]
fn a_file_that_has_lost_its_name_takes_no_append_and_is_named() {
    let changes: [fn(&Path); 5] = [
        |directory| fs::remove_file(first_file(directory)).unwrap(),
        // The journal may be creating its next file meanwhile.
        |directory| while fs::remove_dir_all(directory).is_err() {},
        |directory| fs::rename(directory, directory.with_file_name("moved")).unwrap(),
        |directory| {
            let (file, copy) = (first_file(directory), directory.with_file_name("copy"));
            fs::copy(&file, &copy).unwrap();
            fs::rename(copy, file).unwrap();
        },
        |directory| {
            fs::rename(directory, directory.with_file_name("moved")).unwrap();
            filled(directory, b'b', 1).close().unwrap();
        },
    ];
    let notices: [fn(&Journal) -> String; 3] = [
        |journal| append(journal, b'a').unwrap_err(),
        |journal| match journal.refusal() {
            Some(Refusal::Poisoned { reason }) => reason.to_string(),
            other => panic!("{other:?}"),
        },
        |journal| journal.close().unwrap_err().to_string(),
    ];
    for change in changes {
        for notice in notices {
            let home = tempfile::tempdir().unwrap();
            let directory = home.path().join("journal");
            let journal = filled(&directory, b'a', 1);
            let file = first_file(&directory);
            change(&directory);
            let said = notice(&journal);
            assert!(said.contains(file.to_str().unwrap()) && said.contains("backup"), "{said}");
            assert!(append(&journal, b'a').is_err());
        }
    }
}

/// As `cp` does, which keeps the inode. Both copies have the length of the file.
#[test]
fn a_file_that_was_overwritten_is_noticed_and_not_sealed() {
    for is_foreign in [false, true] {
        let [ours, theirs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (journal, _other) = (filled(ours.path(), b'a', 1), filled(theirs.path(), b'b', 1));
        let copy = fs::read(first_file(if is_foreign { &theirs } else { &ours }.path())).unwrap();
        append(&journal, b'a').unwrap();
        fs::write(first_file(ours.path()), &copy).unwrap();
        let said = journal.close().unwrap_err().to_string();
        assert!(said.contains("was overwritten"), "{said}");
        assert!(fs::read(first_file(ours.path())).unwrap() == copy);
    }
}

#[test]
fn a_data_directory_that_is_renamed_keeps_its_records_and_so_does_its_successor() {
    let home = tempfile::tempdir().unwrap();
    let [data, moved] = ["data", "moved"].map(|name| home.path().join(name));
    let journal = filled(&data.join("journal"), b'a', 1);
    fs::rename(&data, &moved).unwrap();
    filled(&data.join("journal"), b'b', 80).close().unwrap();
    (1..80).for_each(|_| append(&journal, b'a').unwrap());
    journal.close().unwrap();
    assert_eq!(stored(&moved.join("journal")), [b'a'; 80]);
    assert_eq!(stored(&data.join("journal")), [b'b'; 80]);
}

#[test]
fn a_file_with_the_next_name_stays_and_stops_the_journal() {
    let home = tempfile::tempdir().unwrap();
    let journal = try_open(home.path()).unwrap();
    let first = first_file(home.path());
    let name = first.file_name().unwrap().to_str().unwrap().replace('1', "2");
    let foreign = home.path().join(name);
    fs::write(&foreign, "foreign").unwrap();
    let said = (0..80).find_map(|_| append(&journal, b'a').err()).unwrap();
    assert!(said.contains(foreign.to_str().unwrap()), "{said}");
    assert!(journal.close().is_err());
    assert_eq!(fs::read(foreign).unwrap(), b"foreign");
}

#[test]
fn a_directory_stays_locked_without_its_lock_file() {
    let home = tempfile::tempdir().unwrap();
    let _journal = try_open(home.path()).unwrap();
    fs::remove_file(home.path().join("lock")).unwrap();
    assert!(matches!(try_open(home.path()).err(), Some(OpenError::Held)));
    // What another process would try.
    assert!(fs::File::open(home.path()).unwrap().try_lock().is_err());
}

//! What the members of a cluster rely on: the same commands give the same state, a crash takes back whole
//! transactions, and another member's rows take the place of all that is here.

use std::fs;

use super::*;
use crate::{Condition, Version};

fn key(number: u64) -> Key {
    Key::of("k").number(number)
}

fn put(number: u64, value: &'static str) -> Command {
    Command::Batch(vec![Write::put(key(number), value)])
}

fn member(directory: &Path) -> Replica {
    Replica::claim(directory, Founding::Empty, b"start").unwrap();
    Replica::open(directory).unwrap()
}

fn get(replica: &Replica, number: u64) -> Option<Bytes> {
    replica.get(&key(number)).unwrap().map(|stored| stored.value)
}

#[test]
fn the_same_commands_give_the_same_state() {
    let commands = [
        put(1, "a"),
        Command::Grant(Duration::from_secs(5)),
        Command::Batch(vec![
            Write::put(key(2), "bound").with_lease(LeaseId(2)),
            Write::put(key(3), "late").with_lease(LeaseId(9)),
            Write::put(key(1), "lost").only_if(Condition::Absent),
            Write::delete(key(1)).only_if(Condition::Version(Version(1))),
        ]),
        Command::End(vec![LeaseId(2), LeaseId(9)]),
        put(1, "b"),
    ];
    let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let replicas = directories.each_ref().map(|directory| member(directory.path()));
    // One by one, and all in one transaction.
    let mut answers = Vec::new();
    for command in &commands {
        answers.extend(replicas[0].apply(std::slice::from_ref(command), b"end").unwrap().answers);
    }
    assert_eq!(replicas[1].apply(&commands, b"end").unwrap().answers, answers);
    assert_eq!(answers[1], CommandOutcome::Granted(LeaseId(2)));
    assert_eq!(answers[3], CommandOutcome::Ended(1));
    for replica in &replicas {
        assert_eq!(replica.position().unwrap(), b"end");
        assert_eq!((get(replica, 1), get(replica, 2)), (Some(Bytes::from("b")), None));
        assert_eq!(replica.get(&key(1)).unwrap().unwrap().version, Version(6));
    }
}

/// A crash is what the file holds while it is open.
#[test]
fn a_crash_takes_back_what_was_not_flushed_together_with_the_position() {
    let [directory, crashed] = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let replica = member(directory.path());
    let after_a_crash = || {
        let file = crashed.path().join(EMBEDDED_FILE);
        fs::copy(directory.path().join(EMBEDDED_FILE), &file).unwrap();
        let replica = Replica::open(crashed.path()).unwrap();
        (get(&replica, 1), replica.position().unwrap())
    };
    replica.apply(&[put(1, "first")], b"1").unwrap();
    replica.flush().unwrap();
    replica.apply(&[put(1, "second")], b"2").unwrap();
    assert_eq!(get(&replica, 1), Some(Bytes::from("second")));
    assert_eq!(after_a_crash(), (Some(Bytes::from("first")), b"1".to_vec()));
    replica.flush().unwrap();
    assert_eq!(after_a_crash(), (Some(Bytes::from("second")), b"2".to_vec()));
}

#[test]
fn another_members_rows_replace_what_is_here() {
    let [from, to] = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (from, replica) = (member(from.path()), member(to.path()));
    from.apply(&[Command::Grant(Duration::from_secs(5))], b"1").unwrap();
    for number in 0..50 {
        let write = Write::put(key(number), vec![7; 1000]).with_lease(LeaseId(1));
        from.apply(&[Command::Batch(vec![write])], b"2").unwrap();
    }
    replica.apply(&[put(99, "of an old time")], b"0").unwrap();
    let watch = replica.watch(&key(7)).unwrap();

    let mut view = from.view().unwrap();
    // What comes later is not in it.
    from.apply(&[put(3, "later")], b"3").unwrap();
    let (incoming, mut parts) = (replica.receive().unwrap(), 0);
    while let Some(rows) = view.next_part(10_000).unwrap() {
        incoming.add(&rows).unwrap();
        parts += 1;
    }
    assert!(parts > 4, "{parts} parts");
    assert_eq!(get(&replica, 99), Some(Bytes::from("of an old time")));
    replica.replace(incoming, view.position()).unwrap();
    assert_eq!(watch.try_wake(), Some(Wake::Changed));
    assert_eq!((get(&replica, 99), replica.position().unwrap()), (None, b"2".to_vec()));
    assert_eq!(get(&replica, 3).unwrap().len(), 1000);
    assert_eq!(replica.leases().unwrap(), [(LeaseId(1), Duration::from_secs(5))]);
    // The leases know their keys, and versions go on.
    drop(replica);
    let replica = Replica::open(to.path()).unwrap();
    let ended = replica.apply(&[Command::End(vec![LeaseId(1)]), put(1, "next")], b"4").unwrap();
    assert_eq!(ended.answers[0], CommandOutcome::Ended(50));
    assert_eq!(replica.get(&key(1)).unwrap().unwrap().version, Version(53));
    // One that was given up leaves nothing behind.
    drop(replica.receive().unwrap());
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 1);
}

#[test]
fn a_directory_belongs_to_one_kind_of_node() {
    let directory = tempfile::tempdir().unwrap();
    let clock = std::sync::Arc::new(crate::conformance::ManualClock::default());
    let alone = crate::EmbeddedStore::open(directory.path(), clock).unwrap();
    let claim = |founding| Replica::claim(directory.path(), founding, b"");
    assert!(matches!(claim(Founding::WithData), Err(MetaError::Refused(Refusal::InUse { .. }))));
    crate::MetaStore::write(&alone, Write::put(key(1), "own")).unwrap().done().unwrap();
    drop(alone);
    let refused = Replica::open(directory.path()).err();
    assert!(matches!(refused, Some(MetaError::Refused(Refusal::OfNoMember))));
    assert!(matches!(claim(Founding::Empty), Err(MetaError::Refused(Refusal::OfNoMember))));
    claim(Founding::WithData).unwrap();
    assert!(matches!(claim(Founding::WithData), Err(MetaError::Refused(Refusal::OfMember))));
    assert_eq!(get(&Replica::open(directory.path()).unwrap(), 1), Some(Bytes::from("own")));
}

/// More rows than the cache holds, so that the snapshot reads the file.
#[test]
fn a_row_that_changes_on_the_disk_is_never_sent() {
    use std::os::unix::fs::FileExt as _;
    let directory = tempfile::tempdir().unwrap();
    Replica::claim(directory.path(), Founding::Empty, b"").unwrap();
    let replica = Replica::open(directory.path()).unwrap();
    for number in 0..24 {
        let write = Write::put(Key::of("k").number(number), vec![7; 900 << 10]);
        replica.apply(&[Command::Batch(vec![write])], b"").unwrap();
    }
    replica.flush().unwrap();
    let path = directory.path().join(EMBEDDED_FILE);
    replica.file().scrub(&path, usize::MAX);
    assert_eq!(replica.file().damage(), None);
    let file = OpenOptions::new().write(true).open(&path).unwrap();
    let bytes = fs::read(&path).unwrap();
    for at in (0..bytes.len()).step_by(64 << 10).filter(|at| bytes[*at..].starts_with(&[7; 8])) {
        file.write_all_at(&[8], at as u64).unwrap();
    }
    let mut view = replica.view().unwrap();
    let refused = std::iter::from_fn(|| view.next_part(1).transpose()).find_map(Result::err);
    assert!(matches!(refused, Some(MetaError::Refused(Refusal::Corrupt { .. }))), "{refused:?}");
    assert!(replica.file().damage().is_some_and(|damage| damage.contains("has changed")));
}

/// No block with a checksum has changed, but the next opening may fail.
#[test]
fn the_scrub_finds_a_changed_header_and_another_length() {
    use std::os::unix::fs::FileExt as _;
    for expected in ["header has changed", "bytes instead of"] {
        let directory = tempfile::tempdir().unwrap();
        let replica = member(directory.path());
        let path = directory.path().join(EMBEDDED_FILE);
        let bytes = replica.file().scrub_all(&path);
        assert_eq!((replica.file().damage(), bytes), (None, fs::metadata(&path).unwrap().len()));
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        match expected {
            "header has changed" => file.write_all_at(b"#", 1).unwrap(),
            _ => file.set_len(bytes - 1).unwrap(),
        }
        replica.file().scrub(&path, 0);
        let damage = replica.file().damage().unwrap();
        assert!(damage.contains(expected), "{damage}");
    }
}

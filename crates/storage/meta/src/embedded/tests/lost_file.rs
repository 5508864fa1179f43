//! A file that is deleted, replaced or overwritten while it is open.

use thetis_types::FaultCode;

use super::*;

#[test]
fn a_lost_file_takes_no_change_and_its_successor_stays_as_it_is() {
    let changes: [fn(&Path, &[u8]); 3] = [
        |path, _| fs::remove_file(path).unwrap(),
        |path, older| fs::remove_file(path).and_then(|()| fs::write(path, older)).unwrap(),
        |path, older| fs::write(path, older).unwrap(),
    ];
    for change in changes {
        for is_used in [true, false] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join(EMBEDDED_FILE);
            let store = EmbeddedStore::open(directory.path(), clock()).unwrap();
            let older = fs::read(&path).unwrap();
            put(&store, 1, 10).unwrap();
            assert_eq!(store.fault(), None);
            change(&path, &older);
            if is_used {
                let refused = put(&store, 2, 20).unwrap_err();
                assert!(matches!(refused, MetaError::Refused(_)), "{refused}");
                assert!(refused.to_string().contains(path.to_str().unwrap()), "{refused}");
                assert_eq!(store.fault().unwrap().code, FaultCode::StorageStopped);
            }
            drop(store);
            assert!(fs::read(&path).ok().is_none_or(|found| found == older));
        }
    }
}

#[test]
fn a_renamed_directory_is_reported_and_is_still_the_one_that_is_opened_again() {
    let home = tempfile::tempdir().unwrap();
    let [data, moved] = ["data", "moved"].map(|name| home.path().join(name));
    fs::create_dir(&data).unwrap();
    let store = EmbeddedStore::open(&data, clock()).unwrap();
    put(&store, 1, 10).unwrap();
    fs::rename(&data, &moved).unwrap();
    fs::create_dir(&data).unwrap();
    drop(EmbeddedStore::open(&data, clock()).unwrap());
    store.reopen(&mut store.opened.write()).unwrap();
    put(&store, 2, 20).unwrap();
    assert!(store.fault().unwrap().is_transient());
    drop(store);
    assert_eq!(get(&EmbeddedStore::open(&moved, clock()).unwrap(), 2), Some(20));
    assert_eq!(get(&EmbeddedStore::open(&data, clock()).unwrap(), 2), None);
}

#[test]
fn a_file_of_no_bytes_is_damage_and_stays_as_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, path) = (directory.path(), directory.path().join(EMBEDDED_FILE));
    fs::write(&path, []).unwrap();
    let refusals = [
        EmbeddedStore::open(directory, clock()).err(),
        EmbeddedStore::look(directory, clock()).err(),
        crate::replica::Replica::open(directory).err(),
        crate::replica::Replica::claim(directory, crate::replica::Founding::Empty, b"").err(),
    ];
    for refusal in refusals {
        let refusal = refusal.unwrap();
        assert!(matches!(refusal, MetaError::Refused(Refusal::Corrupt { .. })), "{refusal}");
        assert!(refusal.to_string().contains("meta.redb is empty"), "{refusal}");
    }
    assert_eq!(fs::metadata(&path).unwrap().len(), 0);
}

//! A reader that follows several streams.

use thetis_stream::Follower;

use super::*;

#[test]
fn each_change_marks_its_slot_once_until_the_subscription_ends() {
    let (store, uploaded) = Place::new().start(Profile::WalSyncObject, Durability::Disk);
    let local = store.create(&[StreamSpec::default()]).unwrap().remove(0);
    let follower = Follower::default();
    let (first, _second) = (follower.follow(&local, 7), follower.follow(&uploaded, 2));
    let marked = || {
        let mut slots = Vec::new();
        follower.take_marked(&mut slots);
        slots
    };
    append(&local, 2);
    assert!(poll(&mut start(&uploaded)).is_none());
    assert_eq!(marked(), [7, 2]);
    assert_eq!(uploaded.read_recent(Offset(0), 100), None);
    store.materialize();
    assert_eq!(marked(), [2]);
    local.trim(Offset(1)).unwrap();
    assert_eq!((marked(), local.trim_offset()), (vec![7], Offset(1)));
    drop(first);
    local.seal().unwrap();
    assert!(marked().is_empty() && !uploaded.is_gone());
    store.close().unwrap();
    assert!(marked() == [2] && uploaded.is_gone());
}

#[test]
fn subscriptions_of_one_stream_end_in_any_order() {
    let (_store, stream) = Place::new().start(Profile::WalOnly, Durability::Disk);
    let follower = Follower::default();
    let mut left = Vec::from_iter((0..6).map(|slot| (slot, follower.follow(&stream, slot))));
    for ended in [0, 5, 2, 4, 3, 1] {
        left.retain(|(slot, _)| *slot != ended);
        append(&stream, 1);
        let mut marked = Vec::new();
        follower.take_marked(&mut marked);
        marked.sort_unstable();
        assert_eq!(marked, Vec::from_iter(left.iter().map(|(slot, _)| *slot)));
    }
}

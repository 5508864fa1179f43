//! The conformance suite: what every engine must do to be an [`ObjectStore`]. Run by the tests of
//! each engine, the memory engine first. Owns the checks of the contract; what only one engine
//! promises, such as surviving a crash, is tested with that engine.

use std::sync::Arc;

use bytes::Bytes;

use crate::{OBJECT_BYTES_MAX, ObjectError, ObjectKey, ObjectStore, Page};

/// Makes an empty store.
pub type NewStore<'a> = &'a dyn Fn() -> Arc<dyn ObjectStore>;

/// Runs all checks.
///
/// # Panics
/// When the engine breaks the contract.
pub fn suite(new: NewStore<'_>) {
    suite_for_directories(new);
    a_slash_is_listed_like_any_byte(&*new());
}

/// Runs the checks that hold for a store that lists a tree of directories, as SeaweedFS does. They suffice: no key of a
/// log extends the name of a directory beside it, and listings only continue after objects.
///
/// # Panics
/// When the engine breaks the contract in another way.
pub fn suite_for_directories(new: NewStore<'_>) {
    created_once_and_never_changed(&*new());
    ranges_are_exact(&*new());
    listings_are_ordered_and_paged(&*new());
    deleting_is_idempotent(&*new());
    what_is_too_large_is_refused_before_anything_happens(&*new());
    racing_creators_have_one_winner(&*new());
}

/// The key that is written so.
///
/// # Panics
/// When the text is no key.
#[must_use]
pub fn key(text: &str) -> ObjectKey {
    ObjectKey::new(text).expect("tests write keys")
}

fn create(store: &dyn ObjectStore, name: &str, bytes: &'static str) {
    let parts = [Bytes::from_static(bytes.as_bytes())];
    store.create(&key(name), &parts).expect("the store works and has no such object");
}

fn whole(store: &dyn ObjectStore, key: &ObjectKey) -> Bytes {
    let info = store.head(key).expect("the store works").expect("the object is there");
    assert_eq!(info.key, *key);
    store.read(key, 0..info.size).expect("the store works")
}

fn created_once_and_never_changed(store: &dyn ObjectStore) {
    let (one, empty) = (key("wal/one"), key("wal/empty"));
    assert_eq!(store.head(&one), Ok(None));
    let parts = ["in ", "", "three ", "parts"].map(|part| Bytes::from_static(part.as_bytes()));
    store.create(&one, &parts).expect("the store works");
    assert_eq!(whole(store, &one), "in three parts");
    for other in ["in three parts", "others"] {
        let again = store.create(&one, &[Bytes::from_static(other.as_bytes())]);
        assert_eq!(again, Err(ObjectError::Exists { key: one.clone() }));
    }
    assert_eq!(whole(store, &one), "in three parts");
    store.create(&empty, &[]).expect("an object may be empty");
    assert_eq!(whole(store, &empty), "");
    assert_eq!(store.create(&empty, &parts), Err(ObjectError::Exists { key: empty }));
}

fn ranges_are_exact(store: &dyn ObjectStore) {
    let (digits, missing) = (key("digits"), key("missing"));
    create(store, "digits", "0123456789");
    for (range, expected) in
        [(0..10, "0123456789"), (0..1, "0"), (9..10, "9"), (3..7, "3456"), (0..0, ""), (10..10, "")]
    {
        let found = store.read(&digits, range.clone());
        assert_eq!(found, Ok(Bytes::from_static(expected.as_bytes())), "{range:?}");
    }
    // Fewer bytes than were asked for would pass for the whole range.
    for (start, end) in [(0, 11), (9, 11), (10, 11), (11, 11), (11, 12), (7, 3), (0, u64::MAX)] {
        let expected = ObjectError::Range { key: digits.clone(), start, end, size: 10 };
        assert_eq!(store.read(&digits, start..end), Err(expected), "{start}..{end}");
    }
    assert_eq!(store.read_up_to(&digits, 7..100), Ok(Bytes::from_static(b"789")));
    assert!(matches!(store.read_up_to(&digits, 10..100), Err(ObjectError::Range { .. })));
    for range in [0..0, 0..1] {
        let expected = ObjectError::Missing { key: missing.clone() };
        assert_eq!(store.read(&missing, range), Err(expected));
    }
}

fn listings_are_ordered_and_paged(store: &dyn ObjectStore) {
    let expected = ["wal/0-b", "wal/0.b", "wal/a/1", "wal/a/2/x", "wal/a0", "wal/b", "wal/c/1"];
    for name in expected.iter().rev() {
        create(store, name, "12345");
    }
    for stranger in ["wa/l", "wal-2/a", "wal0", "a", "z/wal/a"] {
        create(store, stranger, "stranger");
    }
    let names = |page: &Page| -> Vec<String> {
        page.objects.iter().map(|object| object.key.to_string()).collect()
    };
    for keys_max in [1, 2, 6, 7, 8, usize::MAX] {
        let mut found = Vec::new();
        let mut after = None;
        loop {
            let page = store.list(&key("wal"), after.as_ref(), keys_max).expect("the store works");
            assert!(page.objects.len() <= keys_max);
            assert!(page.objects.iter().all(|object| object.size == 5));
            found.extend(names(&page));
            after = page.objects.last().map(|object| object.key.clone());
            if !page.is_cut {
                break;
            }
            assert!(after.is_some(), "a page that is cut has something to go on from");
        }
        assert_eq!(found, expected, "{keys_max} keys a page");
    }
    let from = |prefix: &str, after: &str| {
        let page = store.list(&key(prefix), Some(&key(after)), 100).expect("the store works");
        assert!(!page.is_cut);
        names(&page)
    };
    assert_eq!(from("wal", "wal/a/1"), expected[3..]);
    assert_eq!(from("wal", "wal/a/15"), expected[3..], "where there is no such object");
    assert_eq!(from("wal", "a"), expected, "before the prefix");
    assert!(from("wal", "wal/c/1").is_empty() && from("wal", "z").is_empty());
    assert_eq!(from("wal/a", "a"), expected[2..4], "beneath, as whole segments");
    assert_eq!(store.list(&key("nothing"), None, 10), Ok(Page::default()));
}

fn a_slash_is_listed_like_any_byte(store: &dyn ObjectStore) {
    for name in ["wal/a/2/x", "wal/a.b", "wal/a-b"] {
        create(store, name, "12345");
    }
    for (after, next) in [
        ("a", "wal/a-b"),
        ("wal/a-b", "wal/a.b"),
        ("wal/a.b", "wal/a/2/x"),
        ("wal/a/2", "wal/a/2/x"),
    ] {
        let page = store.list(&key("wal"), Some(&key(after)), 1).expect("the store works");
        assert_eq!(page.objects.first().map(|it| it.key.as_str()), Some(next), "after {after}");
    }
    let page = store.list(&key("wal/a"), Some(&key("wal/a")), 10).expect("the store works");
    assert_eq!(page.objects.len(), 1, "after the prefix itself");
}

fn deleting_is_idempotent(store: &dyn ObjectStore) {
    create(store, "wal/gone", "first");
    create(store, "wal/kept", "kept");
    for _ in 0..2 {
        store.delete(&key("wal/gone")).expect("the store works");
        assert_eq!(store.head(&key("wal/gone")), Ok(None));
    }
    store.delete(&key("never/was")).expect("what is not there is deleted already");
    let page = store.list(&key("wal"), None, 10).expect("the store works");
    assert_eq!(page.objects.len(), 1);
    assert_eq!(whole(store, &key("wal/kept")), "kept");
    create(store, "wal/gone", "second");
    assert_eq!(whole(store, &key("wal/gone")), "second");
}

fn what_is_too_large_is_refused_before_anything_happens(store: &dyn ObjectStore) {
    const PART: usize = 1 << 20;
    let part = Bytes::from(vec![0; PART]);
    let mut parts = vec![part; usize::try_from(OBJECT_BYTES_MAX).expect("it is small") / PART];
    parts.push(Bytes::from_static(b"!"));
    let large = key("large");
    let expected = ObjectError::TooLarge {
        key: large.clone(),
        bytes: OBJECT_BYTES_MAX + 1,
        max: OBJECT_BYTES_MAX,
    };
    assert_eq!(store.create(&large, &parts), Err(expected));
    assert_eq!(store.head(&large), Ok(None));
}

/// Whether this call has created the object. A server that refuses a body before it has read it may end the connection, and
/// the response is lost with it. The contract then says to try again, and to look whose the object is.
fn wins(store: &dyn ObjectStore, key: &ObjectKey, mine: &Bytes) -> bool {
    const LOST_RESPONSES_MAX: usize = 5;
    let half = mine.len() / 2;
    let mut lost = 0;
    loop {
        match store.create(key, &[mine.slice(..half), mine.slice(half..)]) {
            Ok(()) => return true,
            Err(ObjectError::Exists { .. }) => return lost > 0 && whole(store, key) == *mine,
            Err(ObjectError::Unknown { .. }) if lost < LOST_RESPONSES_MAX => lost += 1,
            Err(error) => panic!("the store works: {error}"),
        }
    }
}

fn racing_creators_have_one_winner(store: &dyn ObjectStore) {
    const RACERS: usize = 8;
    const KEYS: usize = 16;
    let race = |racer: usize| {
        let mut won = Vec::new();
        for number in 0..KEYS {
            let key = key(&format!("race/{number}"));
            // Large enough that a reader could meet half of it.
            let mine = Bytes::from(format!("{racer}").repeat(100_000));
            if wins(store, &key, &mine) {
                won.push((number, racer));
            }
            let found = whole(store, &key);
            assert!(found.len() == 100_000 && found.iter().all(|byte| *byte == found[0]));
        }
        won
    };
    let won = std::thread::scope(|scope| {
        let racers: Vec<_> = (0..RACERS).map(|racer| scope.spawn(move || race(racer))).collect();
        racers.into_iter().flat_map(|racer| racer.join().expect("racers end")).collect::<Vec<_>>()
    });
    assert_eq!(won.len(), KEYS, "one winner for each key: {won:?}");
    for (number, racer) in won {
        let found = whole(store, &key(&format!("race/{number}")));
        assert_eq!(found[..1], *format!("{racer}").as_bytes());
    }
}

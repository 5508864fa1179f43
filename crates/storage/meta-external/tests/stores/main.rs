//! The engines against servers. `checks` has what all must pass.
#![allow(clippy::unwrap_used)]

mod checks;
mod etcd;
mod fake;
mod manual;
mod oxia;
mod relay;
// For the messages that the fake shares with the engine.
#[allow(dead_code)]
#[path = "../../src/shape.rs"]
mod shape;

use thetis_meta_external::{ExternalStore, StoreId, StoreUrl, replay};

/// An address whose timeout no busy machine reaches.
fn patient(url: &str) -> StoreUrl {
    format!("{url}{}timeout=60s", if url.contains('?') { '&' } else { '?' }).parse().unwrap()
}

fn open(url: &str) -> ExternalStore {
    ExternalStore::open_or_create(&patient(url), StoreId(7)).unwrap()
}

/// Why a store cannot be opened.
fn refusal(url: &str) -> String {
    ExternalStore::open_or_create(&url.parse().unwrap(), StoreId(7)).err().unwrap().to_string()
}

#[test]
fn a_wrong_address_is_refused_without_repeating_it() {
    for (url, advice) in [
        ("http://localhost:1", "etcd://HOST:PORT"),
        ("etcd://localhost", "HOST:PORT"),
        ("etcd://localhost:1,/a", "HOST:PORT"),
        ("etcd://me:sesame@localhost:1", "login_file"),
        ("etcd://localhost:1?password=sesame", "login_file"),
        ("etcd://localhost:1/a/!b", "letters"),
        ("etcd://localhost:1?timeout=0s", "from 1ms"),
        ("etcd://localhost:1?certificate=a&key=b", "ca,"),
    ] {
        let error = url.parse::<StoreUrl>().unwrap_err().to_string();
        assert!(error.contains(advice) && !error.contains("sesame"), "{url}: {error}");
    }
    assert_eq!(patient("etcd://[::1]:1,localhost:2/a/b").place(), "etcd://[::1]:1,localhost:2/a/b");
}

/// Whether an answer of etcd is taken that has `count` empty rows, of two bytes each.
fn rows_are_taken(count: usize) -> bool {
    let field = |tag: u8, body: Vec<u8>| {
        let mut field = vec![tag << 3 | 2];
        prost::encode_length_delimiter(body.len(), &mut field).unwrap();
        [field, body].concat()
    };
    let message = field(3, field(1, field(2, Vec::new()).repeat(count)));
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let body = [&[0][..], &length, &message].concat();
    let parts = body.chunks(255).flat_map(|it| [&[0, it.len().try_into().unwrap()], it].concat());
    let list_keys = 10;
    replay(false, list_keys, &Vec::from_iter([1, 0].into_iter().chain(parts)))
}

#[test]
fn the_items_of_an_answer_are_limited() {
    assert!(rows_are_taken(shape::ITEMS_MAX - 3));
    assert!(!rows_are_taken(shape::ITEMS_MAX - 2));
}

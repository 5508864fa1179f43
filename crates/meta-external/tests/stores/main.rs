//! The engines against servers. `checks` has what all must pass.
#![allow(clippy::unwrap_used)]

mod checks;
mod etcd;
mod fake;
mod manual;
mod oxia;
mod relay;

use thetis_meta_external::{ExternalStore, StoreId, StoreUrl};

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

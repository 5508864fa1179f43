//! A year of use under a faster clock (tests/README.md#a-year-in-an-hour). `clients/python/year` plays and judges it. This file
//! gives that program its namespaces, and reads metadata files for it.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::program;
use thetis_e2e::{clock, repository, say, target, tool};
use thetis_meta::replica::Replica;
use thetis_meta::{Component, Key, KeyRange, PAGE_ITEMS_MAX};

use crate::experiment::option;

#[test]
#[ignore = "run by `cargo xtask experiment year`"]
fn sizes_level_off() {
    let mut command = Command::new("unshare");
    command
        .args(["--net", "--pid", "--mount-proc", "--kill-child"])
        .arg(tool("python/bin/python", "THETIS_E2E_PYTHON"))
        .args(["-u", "-m", "year"])
        .env("PYTHONPATH", repository().join("tests/clients/python"))
        .arg(program())
        .arg(clock::library().expect("the server's clock can be faked"))
        .arg(tool("tables/bin/python", "THETIS_E2E_TABLES_PYTHON"))
        .arg(target().join("year").join(std::process::id().to_string()))
        .arg(option("times").unwrap_or(60_u32).to_string());
    let mut year = Driver::spawn(&mut command);
    while let Some(line) = year.next_line() {
        match line.strip_prefix("count ") {
            Some(directory) => year.send(&json!(count(Path::new(directory))).to_string()),
            None => say(&line),
        }
    }
    year.finish();
}

/// The number of keys and their bytes, with values, for each kind of key.
fn count(directory: &Path) -> BTreeMap<String, (usize, usize)> {
    let meta = Replica::look(directory).expect("the copy is intact");
    let mut kinds = BTreeMap::<String, (usize, usize)>::new();
    let mut next = Some(KeyRange::under(Key::root()));
    while let Some(range) = next {
        let page = meta.range(&range, PAGE_ITEMS_MAX).expect("the copy can be read");
        for item in page.items {
            let words = item.key.components().into_iter().map(|it| match it {
                Component::Word(word) => word,
                _ => "*".to_owned(),
            });
            let (keys, bytes) = kinds.entry(Vec::from_iter(words).join("/")).or_default();
            *keys += 1;
            *bytes += item.key.as_bytes().len() + item.stored.value.len();
        }
        next = page.next;
    }
    kinds
}

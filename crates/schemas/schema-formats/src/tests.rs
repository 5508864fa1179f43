//! Tests of Avro and JSON Schema through the crate's public interface.

mod avro;
mod java;
mod json;
mod limits;

use std::fmt::Display;

/// Asserts an error whose text contains `part`.
#[track_caller]
fn fails<T, E: Display>(result: Result<T, E>, part: &str) {
    let error = result.err().unwrap_or_else(|| panic!("no error with {part:?}")).to_string();
    assert!(error.contains(part), "{error:?} lacks {part:?}");
}

//! Tests of Avro and JSON Schema through the crate's public interface.

mod allocator;
mod avro;
mod charges;
mod java;
mod json;
mod limits;
mod typed;

use std::fmt::Display;

use crate::value::Value;
use crate::{Budget, Codec, ValueError};

/// The functions of a codec, each with a budget of its own.
pub(crate) trait Alone: Codec {
    fn decoded<'a>(&'a self, payload: &'a [u8]) -> Result<Value<'a>, ValueError> {
        self.decode(payload, &mut Budget::default())
    }

    fn validated(&self, payload: &[u8]) -> Result<(), ValueError> {
        self.validate(payload, &mut Budget::default())
    }

    fn shown(&self, payload: &[u8]) -> Result<String, ValueError> {
        self.to_json(payload, &mut Budget::default())
    }

    fn encoded(&self, json: &serde_json::Value) -> Result<Vec<u8>, ValueError> {
        self.encode(json, &mut Budget::default())
    }
}

impl<C: Codec + ?Sized> Alone for C {}

/// Asserts an error whose text contains `part`.
#[track_caller]
fn fails<T, E: Display>(result: Result<T, E>, part: &str) {
    let error = result.err().unwrap_or_else(|| panic!("no error with {part:?}")).to_string();
    assert!(error.contains(part), "{error:?} lacks {part:?}");
}

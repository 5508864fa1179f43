//! The core from outside, over models of the WAL and of metadata.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

mod materialize;
mod model;
mod objects;
mod refusals;
mod segments;

//! What the commands read from stdin and write to stdout. It knows neither flags nor exit codes.
//!
//! This code runs for each record or row, so a release build optimises it. It does not optimise `cli`, which would compile
//! all generic code that it calls: what runs for each record has no type parameters.

pub mod format;
pub mod input;
pub mod json_input;
pub mod output;
pub mod send;

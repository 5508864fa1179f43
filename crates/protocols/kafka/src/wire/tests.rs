//! Tests of the codec. `sample` generates messages for them.

mod document;
mod golden;
mod oracle;
mod round_trip;
pub(crate) mod sample;

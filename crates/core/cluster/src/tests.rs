//! Tests of several nodes in one process.

mod clones;
mod counts;
mod faults;
mod invariants;
mod losses;
mod nodes;
mod restored;
mod retirement;
pub(crate) mod states;
mod twins;
mod unfit;

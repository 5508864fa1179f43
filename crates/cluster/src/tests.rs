//! Tests of several nodes in one process.

mod faults;
mod nodes;

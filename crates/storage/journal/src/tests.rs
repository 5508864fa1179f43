//! Tests that cannot stand in one module: they span several, or `tests/` compiles theirs a second time.

mod invariants;
mod parked;

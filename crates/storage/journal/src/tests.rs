//! Tests that cannot stand in their module, because `tests/` compiles that a second time.

mod parked;

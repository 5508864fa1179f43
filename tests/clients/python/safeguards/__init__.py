"""Cases of safeguards, run by `e2e/safeguards.rs`."""

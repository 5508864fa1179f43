//! The options that `cargo xtask experiment` hands to its tests.

use std::str::FromStr;

/// Whether the test runs as an experiment, and not in the suite.
pub(crate) fn is_experiment() -> bool {
    std::env::var_os("THETIS_EXPERIMENT").is_some()
}

/// The value of `--name`, if it was given.
pub(crate) fn option<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(format!("THETIS_EXPERIMENT_{}", name.to_uppercase())).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("--{name} cannot be {text}")))
}

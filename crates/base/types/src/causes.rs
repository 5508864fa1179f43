//! The chain of an error's causes. Errors of libraries often say what happened only there.

use std::error::Error;

/// `error`, its cause, the cause of that, and so on.
pub fn chain<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// The message of the last cause, or of `error` if it has none.
#[must_use]
pub fn innermost(error: &(dyn Error + 'static)) -> String {
    chain(error).last().unwrap_or(error).to_string()
}

/// The messages of `error` and all its causes, separated by colons.
#[must_use]
pub fn explain(error: &(dyn Error + 'static)) -> String {
    chain(error).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

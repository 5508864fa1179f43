//! How many files the process may open; a connection counts as one.

/// Raises the limit that holds to the highest one that the process may set, and returns what holds then. Shells
/// and service managers start programs with a low one, for the sake of old programs.
#[must_use]
pub fn raise_limit() -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let current = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        // Some systems allow less than they say; the old limit holds.
        Err(_refused) => limit.current,
    };
    current.and_then(|current| usize::try_from(current).ok()).unwrap_or(usize::MAX)
}

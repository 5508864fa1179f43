//! The error of an engine that cannot be opened until its servers are back. The opener decides whether to go on without it.

use std::sync::Arc;
use std::{fmt, io};

/// Why an engine is unavailable, and how to tell when another opening is worth its cost.
#[derive(Clone)]
pub struct EngineOutage {
    why: String,
    has_ended: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl EngineOutage {
    /// The error for an opening. `has_ended` must do no I/O.
    pub fn error(why: String, has_ended: impl Fn() -> bool + Send + Sync + 'static) -> io::Error {
        EngineOutage { why, has_ended: Arc::new(has_ended) }.into()
    }

    /// The outage that is the cause of `error`, if one is.
    #[must_use]
    pub fn behind(error: &io::Error) -> Option<EngineOutage> {
        error.get_ref()?.downcast_ref().cloned()
    }

    /// Whether a server that the opening lacked is back.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        (self.has_ended)()
    }
}

impl From<EngineOutage> for io::Error {
    fn from(outage: EngineOutage) -> io::Error {
        io::Error::new(io::ErrorKind::NotConnected, outage)
    }
}

impl fmt::Display for EngineOutage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.why)
    }
}

impl fmt::Debug for EngineOutage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl std::error::Error for EngineOutage {}

//! The error of a link's work. Operators read it, and hardly any code decides by it.

/// Why something was not done.
pub(crate) type Fault = Box<dyn std::error::Error + Send + Sync>;

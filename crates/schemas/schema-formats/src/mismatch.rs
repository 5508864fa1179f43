//! Why a value does not fit. The path is collected as the error returns, so a value that fits pays nothing for it.

use crate::ValueError;
use crate::limits::{VALUE_DEPTH_MAX, excerpt};
use crate::tree::Json;

/// Boxed, to keep the results of the decoders small.
pub(crate) struct Mismatch(Box<Details>);

struct Details {
    reason: String,
    /// The innermost step first.
    path: Vec<String>,
}

impl Mismatch {
    #[cold]
    pub(crate) fn new(reason: impl Into<String>) -> Mismatch {
        Mismatch(Box::new(Details { reason: reason.into(), path: Vec::new() }))
    }

    pub(crate) fn expected(what: &str, found: &Json<'_>) -> Mismatch {
        Mismatch::new(format!("expected {what}, found {}", found.describe()))
    }

    pub(crate) fn too_deep() -> Mismatch {
        Mismatch::new(format!("the value has more than {VALUE_DEPTH_MAX} levels: flatten it"))
    }

    #[cold]
    pub(crate) fn in_field(mut self, name: &str) -> Mismatch {
        self.0.path.push(format!(".{}", excerpt(name)));
        self
    }

    #[cold]
    pub(crate) fn in_item(mut self, index: usize) -> Mismatch {
        self.0.path.push(format!("[{index}]"));
        self
    }

    /// How far into the value it is.
    pub(crate) fn depth(&self) -> usize {
        self.0.path.len()
    }
}

impl From<ValueError> for Mismatch {
    fn from(error: ValueError) -> Mismatch {
        Mismatch::new(error.0)
    }
}

impl From<Mismatch> for ValueError {
    fn from(mismatch: Mismatch) -> ValueError {
        let Details { reason, path } = *mismatch.0;
        if path.is_empty() {
            return ValueError(reason);
        }
        let path: String = path.into_iter().rev().collect();
        ValueError(format!("field {}: {reason}", excerpt(path.trim_start_matches('.'))))
    }
}

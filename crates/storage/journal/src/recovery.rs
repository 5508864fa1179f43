//! Recovery: opening a journal after a crash, and finding and repairing damage.

pub(crate) mod check;
pub(crate) mod classify;
pub(crate) mod depth;
pub(crate) mod doubt;
pub(crate) mod examine;
pub(crate) mod extent;
pub(crate) mod integrity;
pub(crate) mod progress;
pub(crate) mod recover;
pub(crate) mod repair;
pub(crate) mod scan;
pub(crate) mod snapshot;
pub(crate) mod sources;
pub(crate) mod spare;

//! Writing: from an append to the flush that makes it durable, and from a prepared file to a sealed one.

pub(crate) mod append;
pub(crate) mod background_flush;
pub(crate) mod backpressure;
pub(crate) mod check_schedule;
pub(crate) mod commit_delay;
pub(crate) mod file_checks;
pub(crate) mod file_supply;
pub(crate) mod flush;
pub(crate) mod halt;
pub(crate) mod invariants;
pub(crate) mod parked;
pub(crate) mod prepare;
pub(crate) mod seal;
pub(crate) mod tail_cache;
pub(crate) mod try_append;
pub(crate) mod waiters;
pub(crate) mod watermarks;
pub(crate) mod worker;
pub(crate) mod writer;

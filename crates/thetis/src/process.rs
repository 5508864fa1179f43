//! What all stores of a process share: their threads, and one budget of memory.

use std::sync::Arc;

use thetis_journal::ProcessResources;
use thetis_os::PerProcess;
use thetis_types::jobs::Jobs;
use thetis_types::pool::ThreadPool;

use crate::clock::SystemClock;

/// The default budget is this fraction of the memory that the process may use...
const DEFAULT_BUDGET_DIVISOR: u64 = 4;
/// ...and at most this.
const DEFAULT_BUDGET_BYTES_MAX: u64 = 1 << 30;

static RESOURCES: PerProcess<ProcessResources> = PerProcess::new(|| {
    let limit = thetis_os::memory_limit().unwrap_or(u64::MAX);
    let bytes = (limit / DEFAULT_BUDGET_DIVISOR).min(DEFAULT_BUDGET_BYTES_MAX);
    ProcessResources::new(ThreadPool::new(Arc::new(SystemClock::default())), bytes)
});

pub(crate) fn resources() -> &'static ProcessResources {
    RESOURCES.get()
}

/// No jobs yet; they will run on the shared threads.
pub(crate) fn jobs() -> Jobs {
    Jobs::in_pool(Arc::new(SystemClock::default()), resources().pool().clone())
}

/// The bytes that all stores of this process may use together for their caches and buffers. By default that is a quarter of
/// the machine's memory or of the container's limit, and at most 1 GiB.
#[must_use]
pub fn memory_budget() -> u64 {
    resources().memory_bytes()
}

/// Sets the [`memory_budget`], also for the stores that are open. Each gets an equal part, and takes it only as its load
/// requires. Whatever the budget, a store that is written to may need up to 6 MiB. A size that a program has set in
/// [`Options::journal`](crate::Options::journal) is not lowered.
pub fn set_memory_budget(bytes: u64) {
    resources().set_memory_bytes(bytes);
}

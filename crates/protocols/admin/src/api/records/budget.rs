//! What requests for records may take: connections of the admin listener, memory for clients, and the user's quotas.

use std::time::Duration;

use thetis_access::{Caller, Limit};
use thetis_net::memory::Held;
use thetis_stream::Stream;
use thetis_types::Offset;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::api::{Code, Error, Request};
use crate::{Backend, CONNECTIONS_MAX};

/// Together they take less than the half of the connections that idle clients cannot keep, so probes get the rest.
pub(super) static FOLLOWERS: Slots = Slots::new("followers", CONNECTIONS_MAX / 4);
pub(super) static SEARCHES: Slots = Slots::new("searches", CONNECTIONS_MAX / 16);
pub(super) static DOWNLOADS: Slots = Slots::new("downloads", CONNECTIONS_MAX / 16);

/// The client id under which quotas count these requests.
const CLIENT_ID: &str = "http";

/// How long a request waits for its quota. One that would wait longer is refused, and frees its connection.
const QUOTA_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a request waits for memory. A search holds some while it waits for more, so there must be an end.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Stored bytes that are read at a time, unless one entry is larger.
pub(super) const STEP_BYTES: usize = 512 << 10;

/// Places for one kind of request that keeps its connection for long.
pub(super) struct Slots {
    what: &'static str,
    max: usize,
    free: Semaphore,
}

impl Slots {
    const fn new(what: &'static str, max: usize) -> Slots {
        Slots { what, max, free: Semaphore::const_new(max) }
    }

    pub(super) fn take(&'static self) -> Result<SemaphorePermit<'static>, Error> {
        let Slots { what, max, free } = self;
        free.try_acquire().map_err(|_| {
            let why =
                format!("this node serves {max} {what} at a time; end one, or ask another node");
            Error::new(Code::Throttled, why)
        })
    }
}

/// The time on the monotonic clock.
pub(super) fn now(backend: &Backend) -> Duration {
    backend.catalog.environment().clock.monotonic()
}

/// Blocks until `future` is done; `None` after `wait_max`.
pub(super) fn wait<T>(wait_max: Duration, future: impl Future<Output = T>) -> Option<T> {
    Handle::current().block_on(tokio::time::timeout(wait_max, future)).ok()
}

/// Counts `bytes` against a quota. Returns how long the client has to wait before it goes on.
pub(super) fn count(backend: &Backend, caller: &Caller, limit: Limit, bytes: usize) -> Duration {
    let meter = caller.has_quotas().then(|| caller.meter(limit, CLIENT_ID)).flatten();
    meter.map_or(Duration::ZERO, |meter| meter.count(bytes, now(backend)))
}

/// Waits until the client's earlier requests are paid for.
pub(super) fn await_quota(request: &Request, limit: Limit) -> Result<(), Error> {
    let owed = count(&request.backend, &request.caller, limit, 0);
    if owed > QUOTA_WAIT_MAX {
        let (name, seconds) = (limit.name(), owed.as_secs());
        let why = format!("the quota {name} is used up; try again in {seconds} s");
        return Err(Error::new(Code::Throttled, why));
    }
    std::thread::sleep(owed);
    Ok(())
}

/// Memory for a response.
pub(super) fn hold(backend: &Backend, bytes: usize) -> Result<Held, Error> {
    wait(MEMORY_WAIT_MAX, backend.clients.memory.whole_answer(bytes)).ok_or_else(no_memory)
}

/// Does `work` in a turn, with memory to read and take apart the entries of one step from `at` on. Costly work is
/// called twice, as [`thetis_net::Clients::decode`] says.
pub(super) fn reading<T>(
    backend: &Backend,
    stream: &Stream,
    at: u64,
    work: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let bytes = stored_bytes(stream, at, at.saturating_add(1)).max(STEP_BYTES).saturating_mul(2);
    wait(MEMORY_WAIT_MAX, backend.clients.decode(bytes, work)).ok_or_else(no_memory)?
}

/// Does `work` in a turn, with `bytes` of memory.
pub(super) fn working<T>(
    backend: &Backend,
    bytes: usize,
    work: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    wait(MEMORY_WAIT_MAX, backend.clients.work(bytes, work)).ok_or_else(no_memory)?
}

/// Bytes of the entries that have these offsets. Errors are left to the actual read.
pub(super) fn stored_bytes(stream: &Stream, from: u64, until: u64) -> usize {
    let bytes = stream.bytes_between(Offset(from), Offset(until)).unwrap_or(0);
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn no_memory() -> Error {
    Error::unavailable("the memory for clients is in use; try again, or raise clients.memory")
}

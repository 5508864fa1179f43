//! Reads the partitions of a fetch that are in objects: in parallel, and only for a limited time. The response has the records
//! that are ready by then.
//!
//! A read cannot be cancelled. One that is late is kept for the connection's next fetch, so a slow partition gets its turn, and a
//! read that hangs is not repeated. No read begins between fetches, so a client that has gone causes no more.

use std::future::{Future as _, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_net::memory::Held;
use thetis_types::{StreamId, boxed, thread};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};

use super::batches::{Budget, Fetched};
use super::wanted::WantedPartition;
use super::{Fetcher, Wanted};
use crate::wire::ErrorCode;

/// Reads at once for all clients of a node, and for one request.
pub(super) const THREADS_MAX: usize = 128;
const READS_MAX: usize = 32;

/// How long a response that has records waits for those of further partitions.
pub(crate) const GATHERING_MAX: Duration = Duration::from_millis(200);

/// How long a response waits for its first records. Well below the request timeouts of clients.
const EMPTY_WAIT_MAX: Duration = Duration::from_secs(5);

/// The same if the fetch has other partitions, which may have got records meanwhile.
const MIXED_WAIT_MAX: Duration = Duration::from_millis(500);

/// How long late reads are kept for the next fetch.
const KEPT_MAX: Duration = Duration::from_secs(5);

/// What the last fetch of a connection had no time for. Clones are the same.
#[derive(Clone, Default)]
pub(super) struct Unfinished(Arc<Mutex<Left>>);

impl std::fmt::Debug for Unfinished {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Unfinished").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Left {
    /// With memory for their records.
    reads: Vec<(Reading, Held)>,
    /// The first partition whose read was not begun.
    next: Option<StreamId>,
    /// Drops the reads after [`KEPT_MAX`].
    expiry: Option<JoinHandle<()>>,
}

/// The read of one partition, on its thread.
struct Reading {
    /// Its place in the present fetch.
    index: usize,
    partition: WantedPartition,
    is_committed: bool,
    bytes_max: usize,
    /// Whether an earlier fetch began it.
    is_late: bool,
    result: JoinHandle<Fetched>,
}

impl Unfinished {
    /// The reads that are of use to `wanted`, and the index of the partition at which new ones begin.
    fn take(&self, wanted: &Wanted) -> (Vec<Reading>, usize) {
        let Left { reads, next, expiry } = std::mem::take(&mut *self.0.lock());
        expiry.inspect(JoinHandle::abort);
        let resume = |(read, _): (Reading, Held)| {
            let index = wanted.partitions.iter().position(|it| it.repeats(&read.partition))?;
            let is_same = read.is_committed == wanted.committed.is_some();
            is_same.then_some(Reading { index, is_late: true, ..read })
        };
        let first = wanted.partitions.iter().position(|it| it.stream_id() == next);
        (reads.into_iter().filter_map(resume).collect(), first.unwrap_or(0))
    }

    /// Keeps the reads for which there is memory. The others only fill the cache of objects.
    fn keep(&self, reads: Vec<Reading>, next: Option<StreamId>, fetcher: &Fetcher) {
        let memory = &fetcher.clients.memory;
        let hold = |read: Reading| memory.try_whole_answer(read.bytes_max).map(|held| (read, held));
        let reads: Vec<_> = reads.into_iter().filter_map(hold).collect();
        let left = Arc::downgrade(&self.0);
        let expire = async move {
            sleep(KEPT_MAX).await;
            left.upgrade().inspect(|left| left.lock().reads.clear());
        };
        let expiry = (!reads.is_empty()).then(|| tokio::spawn(boxed(expire)));
        *self.0.lock() = Left { reads, next, expiry };
    }
}

impl Wanted {
    /// A result for each partition; without records where they were not read in time.
    pub(super) async fn read_remote(&self, mut budget: Budget, fetcher: &Fetcher) -> Vec<Fetched> {
        let (began, count) = (Instant::now(), self.partitions.len());
        let empty_wait =
            if self.session_partitions > count { MIXED_WAIT_MAX } else { EMPTY_WAIT_MAX };
        let (mut reads, first) = self.unfinished.take(self);
        let resumed: Vec<usize> = reads.iter().map(|it| it.index).collect();
        let mut unread =
            (first..count).chain(0..first).filter(|it| !resumed.contains(it)).peekable();
        let mut results: Vec<Option<Fetched>> = (0..count).map(|_| None).collect();
        let mut next = None;
        loop {
            // Late reads reserve nothing, or one that hangs could keep all others from beginning.
            let new = || reads.iter().filter(|it| !it.is_late);
            let (reserved, has_new) =
                (new().map(|it| it.bytes_max).sum::<usize>(), new().count() > 0);
            let has_room = reserved < budget.left || (budget.takes_any && !has_new);
            let begins = has_room && reads.len() < READS_MAX && unread.peek().is_some();
            let is_waiting = begins || has_new || (budget.read == 0 && !reads.is_empty());
            let wait = if budget.read > 0 { GATHERING_MAX } else { empty_wait };
            tokio::select! {
                biased;
                (read, mut fetched) = next_finished(&mut reads) => {
                    if read.is_late {
                        read.partition.refresh(&mut fetched);
                    }
                    budget.spend(fetched.bytes());
                    results[read.index] = Some(fetched);
                }
                () = async {}, if !is_waiting => break,
                () = sleep_until(began + wait) => {
                    next = unread.next().and_then(|index| self.partitions[index].stream_id());
                    break;
                }
                Ok(thread) = Arc::clone(&fetcher.remote_threads).acquire_owned(), if begins => {
                    let share = Budget::new(budget.left.saturating_sub(reserved), budget.takes_any);
                    reads.extend(unread.next().map(|index| self.begin(index, share, thread)));
                }
            }
        }
        self.unfinished.keep(reads, next, fetcher);
        let committed = self.committed.as_deref();
        let all = results.into_iter().zip(&self.partitions);
        all.map(|(read, it)| read.unwrap_or_else(|| it.without_records(committed))).collect()
    }

    fn begin(&self, index: usize, budget: Budget, thread: OwnedSemaphorePermit) -> Reading {
        let partition = self.partitions[index].clone();
        let (wanted, reads) = (partition.clone(), Arc::clone(&self.reads));
        let committed = self.committed.clone();
        Reading {
            index,
            is_committed: committed.is_some(),
            bytes_max: partition.bytes_max().min(budget.left),
            partition,
            is_late: false,
            result: spawn_blocking(move || {
                let _thread = thread;
                wanted.read(&reads, budget, committed.as_deref())
            }),
        }
    }
}

/// Takes a read out of `reads` when one has finished. Cancel safe.
async fn next_finished(reads: &mut Vec<Reading>) -> (Reading, Fetched) {
    poll_fn(|context| {
        for place in 0..reads.len() {
            if let Poll::Ready(result) = Pin::new(&mut reads[place].result).poll(context) {
                let fetched = result.unwrap_or_else(|_| Err(ErrorCode::UnknownServerError).into());
                return Poll::Ready((reads.swap_remove(place), fetched));
            }
        }
        Poll::Pending
    })
    .await
}

impl Fetcher {
    /// What `read` gives for each item, in parallel as far as threads for reading objects are free. Blocks.
    pub(crate) fn read_each<T: Sync, R: Send>(
        &self,
        items: &[T],
        read: impl Fn(&T) -> R + Sync,
    ) -> Vec<R> {
        // Half of the free ones, so that fetches go on.
        let wanted = items.len().min(READS_MAX).min(self.remote_threads.available_permits() / 2);
        let threads: Vec<_> =
            (0..wanted).map_while(|_| self.remote_threads.try_acquire().ok()).collect();
        if threads.len() <= 1 {
            return items.iter().map(read).collect();
        }
        let runtime = Handle::current();
        thread::each(items, threads.len(), |item| {
            let _entered = runtime.enter();
            read(item)
        })
    }
}

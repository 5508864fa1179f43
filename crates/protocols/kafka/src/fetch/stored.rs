//! Reads the partitions of one response: from the write buffer on the connection's thread, from a device on other threads,
//! and from objects through [`super::remote`].

use std::sync::Arc;
use std::time::Duration;

use thetis_net::Turns;
use thetis_types::turn;
use tokio::time::Instant;

use super::batches::{Budget, Fetched};
use super::wanted::WantedPartition;
use super::{Fetcher, Wanted};
use crate::wire::ErrorCode;

/// What takes longer to read was not in memory.
const NEAR_MAX: Duration = Duration::from_millis(2);

/// What is read from memory between two looks at the clock.
const UNTIMED_BYTES_MAX: usize = 64 << 10;
const UNTIMED_READS_MAX: usize = 32;

/// A partition that is read in this time is not worth a thread.
const QUICK_MAX: Duration = Duration::from_micros(200);

/// Partitions read at once for one response.
const SIDE_BY_SIDE_MAX: usize = 16;

impl Wanted {
    /// Reads within the budget, but one batch whatever its size (KIP-74). The caller applies the budget again, in the order
    /// of the request.
    pub(super) async fn read_stored(&self, mut budget: Budget, fetcher: &Fetcher) -> Vec<Fetched> {
        let mut responses = Vec::with_capacity(self.partitions.len());
        // PERF: handing this thread's tasks to another one costs more than reading from the write buffer.
        turn::during((), || self.read_in_buffer(&mut responses, &mut budget));
        if self.partitions[responses.len()..].iter().any(WantedPartition::is_remote) {
            // Boxed: the future of every fetch would have room for it.
            Box::pin(self.read_mixed(&mut responses, budget, fetcher)).await;
        } else {
            self.read_local(&mut responses, &mut budget, &fetcher.clients.turns).await;
        }
        responses
    }

    /// Reads the first partitions, as long as their records are in memory and that is quick.
    fn read_in_buffer(&self, responses: &mut Vec<Fetched>, budget: &mut Budget) {
        let (started, committed) = (Instant::now(), self.committed.as_deref());
        let mut untimed_bytes = 0;
        for partition in &self.partitions {
            let mut fetched = match partition.read_recent(&self.reads, *budget, committed) {
                Some(fetched) => fetched,
                None if partition.is_in_memory() => partition.read(&self.reads, *budget, committed),
                None => return,
            };
            let before = budget.read;
            budget.take(&mut fetched);
            responses.push(fetched);
            untimed_bytes += (budget.read - before).max(UNTIMED_BYTES_MAX / UNTIMED_READS_MAX);
            if untimed_bytes >= UNTIMED_BYTES_MAX && budget.left > 0 {
                if started.elapsed() > NEAR_MAX {
                    return;
                }
                untimed_bytes = 0;
            }
        }
    }

    /// Reads the remaining partitions, of which some are in objects. Those get at least half of the budget.
    async fn read_mixed(
        &self,
        responses: &mut Vec<Fetched>,
        mut budget: Budget,
        fetcher: &Fetcher,
    ) {
        let rest = &self.partitions[responses.len()..];
        let are_remote: Vec<bool> = rest.iter().map(WantedPartition::is_remote).collect();
        let part = |is_remote: bool| {
            let chosen = rest.iter().zip(&are_remote).filter(|(_, it)| **it == is_remote);
            Wanted {
                partitions: chosen.map(|(partition, _)| partition.clone()).collect(),
                committed: self.committed.clone(),
                reads: Arc::clone(&self.reads),
                unfinished: self.unfinished.clone(),
                session_partitions: self.session_partitions,
                is_over_quota: self.is_over_quota,
            }
        };
        let (mut local, mut half) = (Vec::new(), Budget::new(budget.left / 2, budget.takes_any));
        part(false).read_local(&mut local, &mut half, &fetcher.clients.turns).await;
        budget.left = budget.left.saturating_sub(half.read);
        budget.read += half.read;
        let mut remote = part(true).read_remote(budget, fetcher).await.into_iter();
        let mut local = local.into_iter();
        let next = |is_remote: &bool| if *is_remote { remote.next() } else { local.next() };
        responses.extend(are_remote.iter().filter_map(next));
    }

    /// Reads the remaining partitions in order. While a device must be waited for, they are read side by side.
    async fn read_local(&self, responses: &mut Vec<Fetched>, budget: &mut Budget, turns: &Turns) {
        let (mut is_near, mut unannounced) = (true, &self.partitions[responses.len()..]);
        while responses.len() < self.partitions.len() {
            is_near = if is_near {
                let read = || {
                    std::mem::take(&mut unannounced).iter().for_each(WantedPartition::will_read);
                    self.read_near(responses, budget)
                };
                turns.read(read).await
            } else {
                self.read_side_by_side(responses, budget).await
            };
        }
    }

    /// Reads some of the next partitions, each on a thread. Returns whether that was needless, because the last one that
    /// had records was quick: the first ones may have brought those of all into memory.
    async fn read_side_by_side(&self, responses: &mut Vec<Fetched>, budget: &mut Budget) -> bool {
        let (mut bytes, before) = (0, *budget);
        let next = self.partitions[responses.len()..].iter().take(SIDE_BY_SIDE_MAX);
        let fitting = next.take_while(|partition| {
            let fits = bytes <= before.left;
            bytes += partition.bytes_max();
            fits
        });
        let start = |partition: WantedPartition| {
            let (reads, committed) = (Arc::clone(&self.reads), self.committed.clone());
            tokio::task::spawn_blocking(move || {
                let started = Instant::now();
                (partition.read(&reads, before, committed.as_deref()), started.elapsed())
            })
        };
        let reads: Vec<_> = fitting.cloned().map(start).collect();
        let mut is_near = false;
        for read in reads {
            let failed = |_| (Err(ErrorCode::UnknownServerError).into(), Duration::MAX);
            let ((mut fetched, took), read_before) =
                (read.await.unwrap_or_else(failed), budget.read);
            budget.take(&mut fetched);
            responses.push(fetched);
            if budget.read > read_before {
                is_near = took <= QUICK_MAX;
            }
        }
        is_near || budget.left == 0
    }

    /// Reads the next partitions one after the other, as long as that is quick. Returns whether the
    /// last one was.
    fn read_near(&self, responses: &mut Vec<Fetched>, budget: &mut Budget) -> bool {
        let started = Instant::now();
        for partition in &self.partitions[responses.len()..] {
            let before = started.elapsed();
            let mut fetched = partition.read(&self.reads, *budget, self.committed.as_deref());
            budget.take(&mut fetched);
            responses.push(fetched);
            if started.elapsed() > NEAR_MAX && budget.left > 0 {
                return turn::lasts() && started.elapsed() - before <= QUICK_MAX;
            }
        }
        true
    }
}

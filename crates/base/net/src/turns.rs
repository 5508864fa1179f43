//! Turns at reading for clients: as many at a time as there are processors. Without them fifty clients that read as fast
//! as they can keep fifty threads busy, and each step of a producer waits behind all of those.
//!
//! Long work has turns of its own, for half of the processors, so that usual requests never wait behind it.

use std::sync::Arc;
use std::thread::available_parallelism;

use thetis_types::turn;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::block_in_place;

/// The turns. Clones share them.
#[derive(Clone, Debug)]
pub struct Turns {
    usual: Arc<Semaphore>,
    long: Arc<Semaphore>,
}

impl Default for Turns {
    fn default() -> Turns {
        Turns::new(available_parallelism().map_or(1, usize::from))
    }
}

impl Turns {
    fn new(processors: usize) -> Turns {
        let turns = |count| Arc::new(Semaphore::new(count));
        Turns { usual: turns(processors), long: turns(processors.div_ceil(2)) }
    }

    /// A turn for reading that nobody waits for yet, if one is free; see [`turn::during`].
    #[must_use]
    pub fn spare(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.usual).try_acquire_owned().ok()
    }

    /// Reads what is for a client, when it is its turn. What must be waited for ends the turn, not the reading.
    pub async fn read<T>(&self, read: impl FnOnce() -> T) -> T {
        let turn = Arc::clone(&self.usual).acquire_owned().await.expect("turns never end");
        block_in_place(|| turn::during(turn, read))
    }

    /// Does work that may take more than some milliseconds, when it is its turn, on a thread that serves nobody else.
    pub async fn long<T>(&self, work: impl FnOnce() -> T) -> T {
        let turn = Arc::clone(&self.long).acquire_owned().await.expect("turns never end");
        block_in_place(|| turn::during(turn, work))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn who_waits_for_a_device_holds_up_nobody() {
        let turns = Turns::new(1);
        let (go_on, is_over) = mpsc::channel::<()>();
        let (waits, is_waiting) = tokio::sync::oneshot::channel();
        let shared = turns.clone();
        let slow = tokio::spawn(async move {
            let read = move || {
                waits.send(()).expect("the test waits for it");
                turn::end_if(|| true);
                is_over.recv_timeout(Duration::from_secs(60))
            };
            shared.read(read).await
        });
        is_waiting.await.unwrap();
        assert_eq!(turns.read(|| 7).await, 7);
        go_on.send(()).unwrap();
        slow.await.unwrap().expect("the other one read meanwhile");
    }
}

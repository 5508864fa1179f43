//! What a running node does at intervals: retention, reclaiming space, ending lapsed leases, removing nodes that it has
//! replaced. Between them it gives back space of the journal whenever that is worth it, so that a busy topic takes no
//! more of the disk than it keeps.

use std::sync::Arc;
use std::time::Duration;

use thetis_kafka::Broker;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::storage::Storage;

/// A round is followed by a pause of so many times what it took, within the bounds below: most of a processor is to be
/// left to clients.
const PAUSE_SHARE: u32 = 4;
/// The shortest pause: on a full disk each refused append asks for a round.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause. A round takes long on a busy machine, too, and clients go on filling the disk meanwhile.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Does all of it every `interval`, and the journal's part sooner when it asks, until the node stops.
pub(super) async fn keep_up(
    storage: Storage,
    interval: Duration,
    mut stopped: watch::Receiver<bool>,
) {
    let is_worth_it = Arc::new(Notify::new());
    let notify = Arc::clone(&is_worth_it);
    storage.when_worth_reclaiming(move || notify.notify_one());
    let (mut due, mut earliest) = (Instant::now() + interval, Instant::now());
    loop {
        let asked = async {
            tokio::time::sleep_until(earliest).await;
            is_worth_it.notified().await;
        };
        let is_due = tokio::select! {
            _ = stopped.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep_until(due) => true,
            () = asked => false,
        };
        let begun = Instant::now();
        let storage = storage.clone();
        let work = move || if is_due { do_all(&storage) } else { give_back(&storage) };
        if let Err(error) = tokio::task::spawn_blocking(work).await {
            tracing::error!(%error, "a round of upkeep ended badly");
        }
        let ended = Instant::now();
        if is_due {
            due = ended + interval;
        }
        earliest = ended + ((ended - begun) * PAUSE_SHARE).clamp(PAUSE_MIN, PAUSE_MAX);
    }
}

/// Longest pause between two steps of compaction: a longer step has mostly waited.
const COMPACTION_PAUSE_MAX: Duration = Duration::from_millis(10);

/// Compacts topics every `interval`, until the node stops. It may take long, and nothing else waits for it.
pub(super) async fn compact(
    broker: Arc<Broker>,
    interval: Duration,
    mut stopped: watch::Receiver<bool>,
) {
    loop {
        tokio::select! {
            _ = stopped.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep(interval) => {}
        }
        let (broker, stopped) = (broker.clone(), stopped.clone());
        let work = move || {
            let mut step_began = Instant::now();
            broker.compact(|| {
                // Half of the time, processor and device are left to producers.
                std::thread::sleep(step_began.elapsed().min(COMPACTION_PAUSE_MAX));
                step_began = Instant::now();
                !*stopped.borrow()
            })
        };
        if let Err(error) = tokio::task::spawn_blocking(work).await {
            tracing::error!(%error, "compaction ended badly");
        }
    }
}

fn do_all(storage: &Storage) {
    if let Err(error) = super::space::reclaim(storage) {
        tracing::warn!(%error, "space was not given back; the next round tries again");
    }
    if let Err(error) = storage.catalog().environment().meta.sweep() {
        tracing::warn!(%error, "lapsed leases were not swept; the next round tries again");
    }
    if let Err(error) = storage.remove_replaced() {
        tracing::warn!(%error, "the node that this one replaces is not removed; the next round tries again");
    }
}

/// Gives back space of the journal alone: rounds of the other engines cost requests.
fn give_back(storage: &Storage) {
    storage.catalog().retain();
    storage.reclaim_journal();
}

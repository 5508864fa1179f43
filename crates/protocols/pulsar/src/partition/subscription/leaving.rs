//! A subscription whose partition gets another leader: holding its messages back, and sending its consumers there.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_catalog::Consumers;
use thetis_cursor::Cursor;
use thetis_meta::Write;
use thetis_stream::Stream;
use thetis_types::Offset;

use super::{Link, Subscription};
use crate::error::Refused;
use crate::resumption::{self, Reader, Resumptions};
use crate::runtime;
use crate::settings::Urls;

/// A connection that has lost a message misses its pings within this time.
const RECEIVED_WITHIN_MS: u64 = 120_000;

/// How often a first message comes again because a connection has ended.
const REPEATS_MAX: u32 = 10;

impl Consumers for Subscription {
    fn stream(&self) -> &Stream {
        &self.stream
    }

    fn unfinished_count(&self) -> usize {
        let inner = self.inner.lock();
        inner.links.keys().map(|id| inner.delivery.figures(*id).1).sum()
    }

    fn are_in_transaction(&self) -> bool {
        !self.inner.lock().pending.is_empty()
    }

    fn hold_back(&self, is_held_back: bool) {
        self.is_held_back.store(is_held_back, Ordering::Relaxed);
        self.wake.notify_one();
    }
}

impl Subscription {
    /// Whether it has consumers that get their unacknowledged messages again after a reconnect. A reader goes on where it is.
    pub(crate) fn redelivers(&self) -> bool {
        let inner = self.inner.lock();
        !inner.links.is_empty() && !inner.cuts.is_reader
    }

    /// The write that keeps its position for a consumer that comes back, unless the cursor log does that. Its saved start now
    /// outlasts it, in case that write fails.
    pub(crate) fn resumption(&self) -> Option<Write> {
        self.saved_start.lock().take();
        let is_lost = !self.is_durable() && self.partition.upgrade()?.name.is_persistent;
        let (stream, now_ms) = (self.stream.id(), self.clock.wall_ms());
        is_lost.then(|| resumption::put(stream, &self.name, self.with_cursor(Cursor::mark), now_ms))
    }
}

/// What became of the client of `subscription`, which began at `start`.
pub(crate) fn reader_of(subscription: &Subscription, start: Offset) -> Reader {
    let has_moved = subscription.with_cursor(Cursor::mark) > start;
    let now_ms = subscription.clock.wall_ms();
    let has_received = |link: &Link| match link.activity.sent_at.first_ms {
        0 => false,
        sent_ms => has_moved || now_ms.abs_diff(sent_ms) >= RECEIVED_WITHIN_MS,
    };
    let inner = subscription.inner.lock();
    if inner.links.is_empty() {
        Reader::Missing
    } else if inner.links.values().all(|it| has_received(it)) {
        Reader::HasBegun
    } else {
        Reader::MayNeedStart
    }
}

/// Saves the position of `subscription` as its start, for the consumer of this name, or for any if that is empty. Blocks.
pub(crate) fn save_start(
    subscription: &Arc<Subscription>,
    consumer: &str,
    repeats: u32,
) -> Result<bool, Refused> {
    let (partition, mark) = (subscription.partition()?, subscription.with_cursor(Cursor::mark));
    let resumptions = &partition.context.resumptions;
    let saved = resumptions.save_start(
        partition.stream.id(),
        &subscription.name,
        consumer,
        mark,
        repeats,
    )?;
    let Some(start) = saved else { return Ok(false) };
    let mut saved_start = subscription.saved_start.lock();
    // Its consumers may have left meanwhile.
    match subscription.is_idle() {
        true => resumptions.end(start),
        false => *saved_start = Some(start),
    }
    Ok(true)
}

/// Has the saved start outlast `subscription` if its only consumer has lost its connection, and needs that start to come back.
pub(crate) fn keep_start(subscription: &Subscription, resumptions: &Resumptions) {
    let was_sent = subscription.inner.lock().activity.sent_at.first_ms != 0;
    subscription.saved_start.lock().take_if(|start| {
        // A program that dies of its first message must not get it for ever.
        (start.repeats < REPEATS_MAX || !was_sent)
            && subscription.consumer_count() == 1
            && matches!(reader_of(subscription, start.offset), Reader::MayNeedStart)
            && resumptions.count_waiting()
    });
}

/// Sends the consumers of `all` to `urls`, each once its position is saved.
pub(crate) fn send_away(all: Vec<Arc<Subscription>>, urls: Urls, resumptions: Arc<Resumptions>) {
    let (mut waiting, mut writes) = (Vec::new(), Vec::new());
    for subscription in all {
        match subscription.resumption().filter(|_| !subscription.is_idle()) {
            None => subscription.send_to(&urls),
            // A second write could come after its client is back.
            Some(_) if subscription.is_leaving.swap(true, Ordering::Relaxed) => {}
            Some(write) => {
                writes.push(write);
                waiting.push(subscription);
            }
        }
    }
    if !waiting.is_empty() {
        runtime::spawn(async move {
            resumptions.save(writes).await;
            for subscription in waiting {
                subscription.send_to(&urls);
                subscription.is_leaving.store(false, Ordering::Relaxed);
            }
        });
    }
}

//! The way to a client: commands and messages leave in the order in which they are put here. Owns how much may wait.

mod queue;

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_net::memory::SMALL_BYTES;
use tokio::io::AsyncWrite;
use tokio::sync::Notify;

use self::queue::{Batch, Queue, Size};
use crate::allowance::Allowance;
use crate::error::Refused;
use crate::wire::{Command, Error};

/// Bytes that may wait for a client before it gets no more messages; one more message may follow.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// Bytes of responses that may wait for a client before no more of its requests are read.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Where what is for a client goes.
pub(crate) struct Outbox {
    queue: Arc<Queue>,
    /// The node's, to which all that waits is charged.
    allowance: Allowance,
    waiting_bytes: AtomicUsize,
    /// Those among them of commands without a message.
    response_bytes: AtomicUsize,
    /// Bytes that the client has taken so far. It wraps.
    written_bytes: AtomicUsize,
    /// Whether it counted as full only because the node was short of memory.
    was_short: AtomicBool,
    /// Told when the client has taken enough for its requests to be read again.
    responded: Notify,
    drained: Mutex<Listeners>,
}

/// Who is told when the client has taken enough to get messages again.
#[derive(Default)]
struct Listeners {
    all: Vec<Weak<Notify>>,
    addresses: HashSet<usize>,
    /// How many there were when those that are gone were last removed.
    live: usize,
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.allowance.remove(*self.waiting_bytes.get_mut());
        self.queue.close();
    }
}

/// What waits for the client.
pub(crate) struct Packets(Arc<Queue>);

impl Drop for Packets {
    fn drop(&mut self) {
        self.0.discard();
    }
}

impl Outbox {
    pub(crate) fn new(allowance: &Allowance) -> (Arc<Outbox>, Packets) {
        let queue = Arc::new(Queue::default());
        let outbox = Outbox {
            queue: queue.clone(),
            allowance: allowance.clone(),
            waiting_bytes: AtomicUsize::new(0),
            response_bytes: AtomicUsize::new(0),
            written_bytes: AtomicUsize::new(0),
            was_short: AtomicBool::new(false),
            responded: Notify::new(),
            drained: Mutex::default(),
        };
        (Arc::new(outbox), Packets(queue))
    }

    /// Sends a command.
    pub(crate) fn send(&self, command: &Command) {
        self.send_with(command, Bytes::new());
    }

    /// Sends a response that may be large, if the node has room for it.
    pub(crate) fn send_list(&self, command: &Command) -> Result<(), Refused> {
        if self.allowance.is_used_up() && command.encoded_len() > SMALL_BYTES {
            return Err(self.allowance.refusal());
        }
        self.send(command);
        Ok(())
    }

    /// Refuses a request.
    pub(crate) fn refuse(&self, request_id: u64, refused: Refused) {
        let Refused { error, message } = refused;
        self.send(&Command::Error(Error { request_id, error: error.into(), message }));
    }

    /// Sends a command and the message that belongs to it.
    pub(crate) fn send_with(&self, command: &Command, message: Bytes) {
        self.queue.push(command, message, |Size { bytes, response_bytes }| {
            self.allowance.add(bytes);
            if response_bytes > 0 {
                self.response_bytes.fetch_add(response_bytes, Ordering::Relaxed);
            }
            self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        });
    }

    /// Whether the client does not take what it has. Less may wait for it while the node is short of memory.
    pub(crate) fn is_full(&self) -> bool {
        let waiting = self.waiting_bytes.load(Ordering::Relaxed);
        if waiting < SMALL_BYTES || !self.allowance.is_short() {
            return waiting >= WAITING_BYTES_MAX;
        }
        // Noted before the second look, so that the client cannot take everything in between without a word.
        self.was_short.store(true, Ordering::SeqCst);
        self.waiting_bytes.load(Ordering::SeqCst) >= SMALL_BYTES
    }

    /// The bytes that the client has taken so far, if it keeps memory that others need.
    pub(crate) fn written_while_short(&self) -> Option<usize> {
        let keeps = self.allowance.is_short() && self.is_full();
        keeps.then(|| self.written_bytes.load(Ordering::Relaxed))
    }

    /// Whether the client has read enough of the responses to get another one. Fewer may wait while the node is short of memory.
    pub(crate) fn takes_responses(&self) -> bool {
        let waiting = self.response_bytes.load(Ordering::Relaxed);
        waiting < SMALL_BYTES || (waiting < RESPONSE_BYTES_MAX && !self.allowance.is_short())
    }

    /// Waits until it has. For one caller.
    pub(crate) async fn room_for_responses(&self) {
        while !self.takes_responses() {
            self.responded.notified().await;
        }
    }

    /// Has `notify` told whenever [`Outbox::is_full`] may have become false.
    pub(crate) fn tell_when_drained(&self, notify: &Arc<Notify>) {
        let drained = &mut *self.drained.lock();
        if drained.all.len() > 2 * drained.live {
            drained.all.retain(|known| known.strong_count() > 0);
            drained.addresses = drained.all.iter().map(|known| known.as_ptr().addr()).collect();
            drained.live = drained.all.len();
        }
        if drained.addresses.insert(Arc::as_ptr(notify).addr()) {
            drained.all.push(Arc::downgrade(notify));
        }
    }

    fn taken(&self, Size { bytes, response_bytes }: Size) {
        self.allowance.remove(bytes);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        if self.response_bytes.fetch_sub(response_bytes, Ordering::Relaxed) >= SMALL_BYTES {
            self.responded.notify_one();
        }
        let before = self.waiting_bytes.fetch_sub(bytes, Ordering::SeqCst);
        let falls_below = |mark: usize| before >= mark && before - bytes < mark;
        let was_short = falls_below(SMALL_BYTES) && self.was_short.swap(false, Ordering::SeqCst);
        if falls_below(WAITING_BYTES_MAX) || was_short {
            let drained = self.drained.lock();
            drained.all.iter().filter_map(Weak::upgrade).for_each(|it| it.notify_one());
        }
    }
}

impl Packets {
    /// Writes what comes until there is no outbox any more.
    pub(crate) async fn write(
        &mut self,
        outbox: &Weak<Outbox>,
        mut to: impl AsyncWrite + Unpin,
    ) -> std::io::Result<()> {
        let mut batch = Batch::default();
        while self.0.wait_for_frames().await {
            // PERF: the receipts and messages of one flush come from many tasks, and then leave in one write.
            tokio::task::yield_now().await;
            batch = self.0.exchange(batch);
            batch.write(&mut to).await?;
            let size = batch.clear();
            if let Some(outbox) = outbox.upgrade() {
                outbox.taken(size);
            }
        }
        Ok(())
    }
}

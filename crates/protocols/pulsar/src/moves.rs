//! Partitions that move to another shard: keeps one from leaving during a change, and tells its clients where to go on. The
//! catalog does the move, and `cursors` hands the subscriptions over.

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::hold_unless_moved;
use thetis_stream::error::Refusal;
use thetis_stream::{Hold, MOVE_WAIT_MAX, Stream};
use thetis_types::planted;
use thetis_types::sync::Mutex;

use crate::error::Refused;
use crate::outbox::Outbox;
use crate::runtime::{self, Runtime};
use crate::settings::Urls;
use crate::wire::{Close, Command};

/// The name under which the catalog knows this protocol.
pub(crate) const PROTOCOL: &str = "pulsar";

/// How long the close of a producer waits for receipts, unless its partition has moved. Without a quorum they never come.
const RECEIPTS_WAIT_MAX: Duration = Duration::from_secs(1);

/// Has a client connect a producer or consumer again. If it is told where, it does so at once and without a lookup.
pub(crate) fn close_for(id: u64, urls: Urls) -> Close {
    Close { assigned_url: urls.0, assigned_url_tls: urls.1, ..Close::unasked(id) }
}

/// Keeps a partition from leaving, so that what is changed in its cursors meanwhile, or was before, goes along with it. Waits
/// for a move that is under way. Take no second one, and write no metadata, while it exists.
pub(crate) async fn hold(stream: &Stream) -> Result<Option<Hold>, Refused> {
    if planted("move: cursors change after the handover is made") {
        return Ok(None);
    }
    let held = match stream.try_hold() {
        Err(Refusal::Paused) => {
            runtime::timeout(MOVE_WAIT_MAX, hold_unless_moved(stream)).await.ok().flatten()
        }
        held => held.ok(),
    };
    held.map(Some).ok_or_else(Refused::elsewhere)
}

/// Shared by a connected producer and its messages that have no receipt yet. When the last of them goes, it closes a producer
/// that was disconnected. A client that is closed before it has its receipts sends those messages again.
pub(crate) struct Receipts {
    outbox: Arc<Outbox>,
    close: Mutex<Option<Close>>,
    runtime: Runtime,
}

impl Receipts {
    pub(crate) fn new(outbox: Arc<Outbox>) -> Arc<Receipts> {
        Arc::new(Receipts { outbox, close: Mutex::default(), runtime: Runtime::current() })
    }

    pub(crate) fn send(&self, response: &Command) {
        self.outbox.send(response);
    }

    /// Sends `close` behind the last receipt.
    pub(crate) fn then_close(&self, close: Close) {
        self.close.lock().get_or_insert(close);
    }

    /// The same for the producer `id`, but within [`RECEIPTS_WAIT_MAX`].
    pub(crate) fn close_soon(self: Arc<Self>, id: u64) {
        self.then_close(Close::unasked(id));
        if Arc::strong_count(&self) > 1 {
            let receipts = Arc::downgrade(&self);
            self.runtime.spawn(async move {
                runtime::sleep(RECEIPTS_WAIT_MAX).await;
                receipts.upgrade().inspect(|it| it.close_now());
            });
        }
    }

    fn close_now(&self) {
        let close = self.close.lock().take();
        if let Some(close) = close {
            self.outbox.send(&Command::CloseProducer(close));
        }
    }
}

impl Drop for Receipts {
    fn drop(&mut self) {
        self.close_now();
    }
}

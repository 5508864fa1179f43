//! Partitions that move to another shard: keeps one from leaving during a change, and tells its clients where to go on. The
//! catalog does the move, and `cursors` hands the subscriptions over.

use std::sync::{Arc, OnceLock};

use thetis_stream::error::Refusal;
use thetis_stream::{Hold, MOVE_WAIT_MAX, Stream};
use thetis_types::planted;

use crate::error::Refused;
use crate::outbox::Outbox;
use crate::runtime;
use crate::settings::Urls;
use crate::wire::{Close, Command};

/// The name under which the catalog knows this protocol.
pub(crate) const PROTOCOL: &str = "pulsar";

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
            let resumed = async {
                loop {
                    let changed = stream.listen();
                    match stream.try_hold() {
                        Err(Refusal::Paused) => changed.await,
                        held => return held,
                    }
                }
            };
            runtime::timeout(MOVE_WAIT_MAX, resumed).await.unwrap_or(Err(Refusal::Paused))
        }
        held => held,
    };
    held.map(Some).map_err(|_| Refused::elsewhere())
}

/// Whether a request about `stream` may have failed for a move.
pub(crate) fn is_moving(stream: &Stream) -> bool {
    stream.is_leaving() || stream.has_left()
}

/// Shared by a producer's seat and its messages that have no receipt yet. When the last of them goes, it closes a producer
/// whose partition has moved. A client that is closed before it has its receipts sends those messages again.
pub(crate) struct Receipts {
    outbox: Arc<Outbox>,
    close: OnceLock<Close>,
}

impl Receipts {
    pub(crate) fn new(outbox: Arc<Outbox>) -> Arc<Receipts> {
        Arc::new(Receipts { outbox, close: OnceLock::new() })
    }

    pub(crate) fn send(&self, response: &Command) {
        self.outbox.send(response);
    }

    /// Sends `close` behind the last receipt.
    pub(crate) fn then_close(&self, close: Close) {
        self.close.get_or_init(|| close);
    }
}

impl Drop for Receipts {
    fn drop(&mut self) {
        if let Some(close) = self.close.take() {
            self.outbox.send(&Command::CloseProducer(close));
        }
    }
}

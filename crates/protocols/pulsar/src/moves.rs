//! Partitions that move to another shard: their subscriptions go along, and their clients are told where to go on. The catalog
//! does the move, and `thetis_cursor` owns the handover.

use std::sync::{Arc, OnceLock};

use thetis_catalog::{Named, Node, Topic};
use thetis_cursor::Cursors;
use thetis_stream::error::Refusal;
use thetis_stream::{Hold, MOVE_WAIT_MAX, Stream};
use thetis_types::{StreamId, planted};
use tokio::task::block_in_place;

use crate::error::Refused;
use crate::front::{ENCRYPTED, Front, PLAIN};
use crate::names::TopicName;
use crate::outbox::Outbox;
use crate::runtime;
use crate::wire::{Close, Command};

/// The name under which the catalog knows this protocol.
pub(crate) const PROTOCOL: &str = "pulsar";

/// Where clients connect to a node: in the clear, and encrypted.
pub(crate) type Urls = (Option<String>, Option<String>);

pub(crate) fn urls_of(node: &Node) -> Urls {
    let url = |scheme: &str| {
        node.listeners.get(scheme).map(|(host, port)| format!("{scheme}{host}:{port}"))
    };
    (url(PLAIN), url(ENCRYPTED))
}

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

impl Front {
    /// The cursors of the shard in which `stream` is. They include those with which it has come.
    pub(crate) fn cursors_of(&self, stream: &Stream) -> Result<Arc<Cursors>, Refused> {
        let cursors = self.cursors_of_shard(stream)?;
        if stream.part() != stream.id() {
            let read = || Ok::<_, Refused>(self.catalog.handed_over(stream, PROTOCOL)?);
            let clear = || Ok(self.catalog.clear_handover(stream, PROTOCOL)?);
            block_in_place(|| cursors.take_over(stream, read, clear))?;
        }
        Ok(cursors)
    }

    /// The same; none if `stream` has none, and their log would have to be created. Blocks.
    pub(crate) fn cursors_if_any(&self, stream: &Stream) -> Result<Option<Arc<Cursors>>, Refused> {
        // In this order: a handover is cleared only when the log exists.
        let has_any = self.catalog.handed_over(stream, PROTOCOL)?.is_some()
            || self.store_of(stream)?.has_own("cursors")?;
        has_any.then(|| self.cursors_of(stream)).transpose()
    }

    /// The subscriptions of a partition that is about to leave. It has no handover of its own left, or that would go on. Blocks.
    pub(crate) fn handover(&self, stream: &Stream) -> Result<Option<Vec<u8>>, Refused> {
        if !self.store_of(stream)?.has_own("cursors")? {
            return Ok(None);
        }
        Ok(self.cursors_of_shard(stream)?.handover(stream))
    }

    /// Takes the subscriptions of those of `streams` that have come here, while their clients are on their way. Blocks.
    pub(crate) fn receive(&self, streams: &[StreamId]) {
        for stream in streams.iter().filter_map(|id| self.catalog.stream(*id)) {
            let taken = match self.catalog.handed_over(&stream, PROTOCOL) {
                Ok(handover) => handover.map(|_| self.cursors_of(&stream)).transpose(),
                Err(error) => Err(error.into()),
            };
            if let Err(refused) = taken {
                let why = refused.message;
                tracing::debug!(stream = %stream.id(), why, "subscriptions wait for their first use");
            }
        }
    }

    /// Forgets the cursors of parts that have left or were deleted. Blocks.
    pub(crate) fn forget_former_parts(&self) {
        let all: Vec<_> = self.cursors.lock().values().cloned().collect();
        for cursors in all {
            let Some(store) = self.catalog.store_of(cursors.log().id()) else { continue };
            for part in cursors.parts() {
                let is_former = match store.find(part) {
                    Ok(Some(stream)) => self.catalog.view().place(stream.id()).part != part,
                    Ok(None) => true,
                    // One that cannot be read is not gone.
                    Err(_) => false,
                };
                if is_former {
                    cursors.forget_part(part);
                }
            }
        }
    }

    /// Where the clients of `stream` go on; none unless this node knows that it has moved.
    pub(crate) fn next_urls(&self, stream: &Stream) -> Option<Urls> {
        let view = self.catalog.view();
        let has_moved = stream.has_left() && view.place(stream.id()).part != stream.part();
        has_moved.then(|| view.leader_of(stream.id()).0.map(urls_of).unwrap_or_default())
    }

    /// The topic of `name` and the stream of its partition, if this node serves that. A client may hear of a move before this
    /// node does.
    pub(crate) fn stream_here(
        &self,
        name: &TopicName,
        topic: Arc<Topic>,
        index: i32,
    ) -> Result<(Arc<Topic>, Stream), Refused> {
        let here = |topic: Arc<Topic>| {
            let stream = topic.partition(index).filter(|it| !it.has_left()).cloned()?;
            Some((topic, stream))
        };
        if let Some(found) = here(topic.clone()) {
            return Ok(found);
        }
        let id = topic.place(index).ok_or_else(Refused::elsewhere)?.id();
        block_in_place(|| self.catalog.refresh_place(&topic, id))?;
        let now = self.resolve(name)?.map(|Named { topic, .. }| topic);
        now.filter(|now| now.id == topic.id).and_then(here).ok_or_else(Refused::elsewhere)
    }
}

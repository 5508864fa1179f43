//! What a link needs of the broker into which it copies: its partitions, its producer ids, and requests to any node.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use thetis_meta::MetaError;
use thetis_stream::Stream;

use crate::api::{self, Client};
use crate::broker::Broker;
use crate::partition::Partition;
use crate::wire::{Call, Request, Response};

impl Broker {
    /// The partition of a stream that this node leads.
    #[must_use]
    pub fn partition(&self, stream: &Stream) -> Arc<Partition> {
        self.partitions.of(stream)
    }

    /// Has this node give out only producer ids above `id`. Otherwise the batches of a new producer could be taken for repeats
    /// of copied ones. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn pass_producer_id(&self, id: i64) -> Result<(), MetaError> {
        self.producer_ids.pass(id)
    }

    /// The transactions of all protocols, as readers see them.
    #[must_use]
    pub fn committed(&self) -> &thetis_isolation::Committed {
        &self.committed
    }

    /// Asks a node of this cluster, perhaps this one, with all rights.
    ///
    /// # Errors
    /// There was no response.
    pub async fn ask_node<R: Call>(
        self: Arc<Broker>,
        node: i32,
        version: i16,
        request: R,
    ) -> io::Result<R::Response> {
        if node != self.settings.node_id {
            let node = u32::try_from(node).map_err(io::Error::other)?;
            return self.peers.ask_node(node, version, &request).await;
        }
        let mut response = self.respond(version, request.into()).await;
        let body = response.as_mut().and_then(R::answer_in).map(std::mem::take);
        body.ok_or_else(|| io::Error::other("the request has no response"))
    }

    fn respond(
        self: Arc<Broker>,
        version: i16,
        request: Request,
    ) -> Pin<Box<dyn Future<Output = Option<Response>> + Send>> {
        let client = Client { is_node: true, ..Client::default() };
        Box::pin(
            async move { Some(api::respond(self, request, version, client).await.ok()??.response) },
        )
    }
}

//! Requests to other nodes of the cluster, in the Kafka protocol, over the port between nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use thetis_catalog::Catalog;
use thetis_net::peer::{self, Service};
use thetis_types::StreamId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::wire::{Call, FRAME_BYTES_MAX, decode_response, encode_request, split_frame};

/// How long a node may take to respond.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(30);

/// The leaders of streams on other nodes.
pub(crate) struct Peers {
    catalog: Arc<Catalog>,
    nodes: peer::Peers,
}

impl Peers {
    pub(crate) fn new(catalog: Arc<Catalog>, nodes: peer::Peers) -> Peers {
        Peers { catalog, nodes }
    }

    /// Asks the leader of a stream. After a failure it may have done what was asked.
    pub(crate) async fn ask<R: Call>(
        &self,
        stream: StreamId,
        version: i16,
        request: &R,
    ) -> io::Result<R::Response> {
        let leader = self.catalog.view().leader_of(stream).0.map(|node| node.id);
        let leader = leader.ok_or(io::ErrorKind::AddrNotAvailable)?;
        tokio::time::timeout(RESPONSE_WAIT_MAX, self.ask_node(leader, version, request)).await?
    }

    async fn ask_node<R: Call>(
        &self,
        node: u32,
        version: i16,
        request: &R,
    ) -> io::Result<R::Response> {
        let mut link = self.nodes.connect(node, Service::Kafka).await?;
        let segments = encode_request(version, 0, None, request).map_err(io::Error::other)?;
        link.connection.write_all(&segments.concat()).await?;
        link.connection.flush().await?;
        let mut buffer = BytesMut::new();
        let frame = loop {
            let frame = split_frame(&mut buffer, FRAME_BYTES_MAX).map_err(io::Error::other)?;
            if let Some(frame) = frame {
                break frame;
            }
            if link.connection.read_buf(&mut buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        };
        self.nodes.keep(link);
        Ok(decode_response::<R>(version, frame).map_err(io::Error::other)?.1)
    }
}

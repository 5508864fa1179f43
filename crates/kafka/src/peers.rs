//! Questions to other nodes of the cluster, in the Kafka protocol. Owns the connections for that, which are kept, and go to
//! a listener that only nodes know.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use thetis_catalog::Catalog;
use thetis_net::tls::NodeTls;
use thetis_net::{Connection, connect_to_node};
use thetis_types::StreamId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::wire::{Call, FRAME_BYTES_MAX, decode_response, encode_request, split_frame};

/// How long a node may take to answer.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(30);

/// Unused connections kept to one node.
const KEPT_MAX: usize = 64;

/// Host and port.
type Address = (String, u16);

/// The connections to other nodes.
pub(crate) struct Peers {
    catalog: Arc<Catalog>,
    tls: Option<NodeTls>,
    unused: Mutex<HashMap<Address, Vec<Connection>>>,
}

impl Peers {
    pub(crate) fn new(catalog: Arc<Catalog>, tls: Option<NodeTls>) -> Peers {
        Peers { catalog, tls, unused: Mutex::default() }
    }

    /// Asks the leader of a stream. After a failure it may have done what was asked.
    pub(crate) async fn ask<R: Call>(
        &self,
        stream: StreamId,
        version: i16,
        request: &R,
    ) -> io::Result<R::Response> {
        let view = self.catalog.view();
        let address = view.leader_of(stream).0.and_then(|node| node.kafka_nodes.clone());
        let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
        let asked = self.ask_at(address, self.tls.as_ref(), version, request);
        let response = tokio::time::timeout(ANSWER_WAIT_MAX, asked).await;
        response.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn ask_at<R: Call>(
        &self,
        address: Address,
        tls: Option<&NodeTls>,
        version: i16,
        request: &R,
    ) -> io::Result<R::Response> {
        let mut connection = match self.unused(&address) {
            Some(connection) => connection,
            None => connect_to_node((address.0.as_str(), address.1), tls).await?,
        };
        let segments = encode_request(version, 0, None, request).map_err(io::Error::other)?;
        connection.write_all(&segments.concat()).await?;
        connection.flush().await?;
        let mut buffer = BytesMut::new();
        let frame = loop {
            let frame = split_frame(&mut buffer, FRAME_BYTES_MAX).map_err(io::Error::other)?;
            if let Some(frame) = frame {
                break frame;
            }
            if connection.read_buf(&mut buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        };
        let mut unused = self.unused.lock();
        let same = unused.entry(address).or_default();
        if same.len() < KEPT_MAX {
            same.push(connection);
        }
        drop(unused);
        Ok(decode_response::<R>(version, frame).map_err(io::Error::other)?.1)
    }

    fn unused(&self, address: &Address) -> Option<Connection> {
        let mut unused = self.unused.lock();
        let same = unused.get_mut(address)?;
        std::iter::from_fn(|| same.pop()).find_map(|mut it| it.is_open().then_some(it))
    }
}

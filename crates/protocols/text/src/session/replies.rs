//! The way of replies to the client: the memory for large ones, and writing them.

use bytes::{BufMut, Bytes, BytesMut};
use thetis_net::Clients;
use thetis_net::memory::{Held, SMALL_BYTES};
use tokio::io::AsyncWriteExt as _;

use super::{Session, SessionError, WRITE_STALL_MAX};
use crate::reply::Reply;
use crate::wire::LENGTH_BYTES;

impl Session {
    /// The reply that `make` gives, and the memory that it holds until it is written. If the node has no room for it, it is
    /// dropped and made again when there is.
    pub(super) async fn charged<T>(
        &self,
        make: impl Fn() -> (Reply, T),
    ) -> (Reply, T, Option<Held>) {
        let Clients { memory, turns, .. } = &self.front.settings.clients;
        let (reply, other) = turns.read(&make).await;
        // For the reply and for its frame.
        let bytes = 2 * reply.body().len();
        if bytes <= SMALL_BYTES {
            return (reply, other, None);
        }
        let held = memory.some_answer(bytes, &self.pace);
        if held.bytes() >= bytes {
            return (reply, other, Some(held));
        }
        drop((reply, other, held));
        let held = memory.whole_answer(bytes).await;
        let (reply, other) = turns.read(make).await;
        (reply, other, Some(held))
    }

    /// Answers what needs no doing, behind what was asked before.
    pub(super) async fn answer(&mut self, reply: &Reply) -> Result<(), SessionError> {
        self.answer_appends().await?;
        self.write(reply).await
    }

    pub(super) async fn write(&mut self, reply: &Reply) -> Result<(), SessionError> {
        self.write_all(std::slice::from_ref(reply)).await
    }

    /// Writes replies in one piece.
    pub(super) async fn write_all(&mut self, replies: &[Reply]) -> Result<(), SessionError> {
        if replies.is_empty() {
            return Ok(());
        }
        let bodies = || replies.iter().map(Reply::body);
        let mut framed = BytesMut::with_capacity(bodies().map(|b| LENGTH_BYTES + b.len()).sum());
        for body in bodies().map(bounded) {
            framed.put_u32_le(u32::try_from(body.len()).expect("bounded"));
            framed.put_slice(&body);
        }
        let connection = &mut self.connection;
        let write = async {
            connection.write_all(&framed).await?;
            // Encrypted bytes may wait behind the writer.
            connection.flush().await
        };
        match tokio::time::timeout(WRITE_STALL_MAX, write).await {
            Ok(written) => Ok(written?),
            Err(_elapsed) => Err(SessionError::Stalled),
        }
    }
}

/// The body, or, should it not fit a frame, an error in its place.
fn bounded(body: &Bytes) -> Bytes {
    match u32::try_from(body.len()) {
        Ok(_) => body.clone(),
        Err(_) => {
            Reply::error("invalid the answer is larger than 4 GiB; ask for less").body().clone()
        }
    }
}

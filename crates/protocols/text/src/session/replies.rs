//! Writes replies to the client, and charges large ones to the memory budget.

use bytes::{BufMut, Bytes, BytesMut};
use thetis_net::Clients;
use thetis_net::memory::{Held, SMALL_BYTES};
use tokio::io::AsyncWriteExt as _;

use super::{Session, SessionError, WRITE_STALL_MAX};
use crate::leases::watch_lease;
use crate::reply::Reply;
use crate::wire::LENGTH_BYTES;

impl Session {
    /// Builds a reply and reserves its memory. If the budget has no room, drops the reply, waits for room, and builds it again.
    pub(super) async fn reply_in_budget<T>(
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

    /// Writes the final reply to a command. Before that, it audits a change, and checks the right of a read that may have waited.
    pub(super) async fn conclude(&mut self, reply: &Reply) -> Result<(), SessionError> {
        if let (Some(command), Some(caller)) = (self.asked.leasing.take(), &self.caller) {
            watch_lease(&self.front, caller, command, reply);
        }
        self.note_outcome(self.asked.name, reply);
        let refusal = self.asked.end(self.caller.as_deref(), reply);
        if self.asked.is_reading() {
            self.check_expiry()?;
        }
        self.write(refusal.as_ref().unwrap_or(reply)).await
    }

    /// Tells `/health` what became of a request. That of another node is noted there.
    pub(super) fn note_outcome(&self, name: &'static str, reply: &Reply) {
        let outcomes = &self.front.settings.clients.outcomes;
        if !reply.body().starts_with(b"ERR ") {
            outcomes.succeeded(("text", name));
        } else if reply.is_own_failure() && !self.is_peer {
            outcomes.failed(("text", name), &String::from_utf8_lossy(reply.body()));
        }
    }

    pub(super) async fn write(&mut self, reply: &Reply) -> Result<(), SessionError> {
        self.write_all(std::slice::from_ref(reply)).await
    }

    /// Sends the frames of all `replies` in one write.
    pub(super) async fn write_all(&mut self, replies: &[Reply]) -> Result<(), SessionError> {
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

/// Replaces a body that is too large for a frame with an error.
fn bounded(body: &Bytes) -> Bytes {
    match u32::try_from(body.len()) {
        Ok(_) => body.clone(),
        Err(_) => {
            Reply::error("invalid the answer is larger than 4 GiB; ask for less").body().clone()
        }
    }
}

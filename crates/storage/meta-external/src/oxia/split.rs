//! Binds the keys with a lease to their sessions again after Oxia has split our shard.
//!
//! SUBTLE: a split keeps our keys together by their partition key, but divides the links from sessions to keys by the hash
//! of the key. A key without its link outlives its session, so a dead node would count as alive for ever.

use bytes::Bytes;

use super::row::Slot;
use super::{Oxia, wire};
use crate::Trouble;

impl Oxia {
    /// Does that, unless some node has done it in this shard.
    pub(super) async fn bind_leases(&self, shard: i64) -> Result<(), Trouble> {
        let (key, number) = (self.keys.shard(), Bytes::from(shard.to_string()));
        let (bound, marker) = self.records(std::slice::from_ref(&key)).await?;
        if self.found.get().is_none_or(|id| id.marker() != marker) {
            return Err(Trouble::Foreign);
        }
        if bound.iter().any(|it| it.status == wire::OK && it.value == number) {
            return Ok(());
        }
        for slot in self.leased().await? {
            // A key that another writer has changed meanwhile got its link from that write.
            let puts = vec![slot.rewrite(slot.row.announced.clone())];
            let response = self.change(wire::WriteRequest { puts, ..Default::default() }).await?;
            if response.puts.iter().any(|it| it.status == wire::SESSION_ENDED) {
                let deletes = vec![slot.delete()];
                self.change(wire::WriteRequest { deletes, ..Default::default() }).await?;
            }
        }
        let puts = vec![wire::Put::new(key, number, None)];
        self.change(wire::WriteRequest { puts, ..Default::default() }).await.map(drop)
    }

    async fn leased(&self) -> Result<Vec<Slot>, Trouble> {
        let span = self.keys.span(&thetis_meta::KeyRange::under(thetis_meta::Key::root()));
        let request =
            |shard| wire::ScanRequest { shard: Some(shard), start: span.start, end: span.end };
        let (mut responses, mut slots) = (self.router.send(wire::SCAN, request).await?, Vec::new());
        while let Some(part) = responses.next::<wire::Records>().await? {
            let has_session =
                |it: &wire::Record| it.stamp.as_ref().is_some_and(|it| it.session.is_some());
            for record in part.records.into_iter().filter(has_session) {
                slots.push(Slot::read(record.key.clone(), record)?);
            }
        }
        Ok(slots)
    }
}

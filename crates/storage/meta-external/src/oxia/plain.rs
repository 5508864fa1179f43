//! The keys of other programs in Oxia. They have no partition key, so each is in the shard of its own hash.

use std::ops::RangeInclusive;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

use super::route::{Router, Seeds};
use super::wire;
use crate::http2::Dialer;
use crate::plain::{Plain, PlainValue};
use crate::shape::ResponseMessage;
use crate::{StoreUrl, Trouble};

/// The hashes of a shard, and the way to it.
type Shard = Arc<(RangeInclusive<u32>, Router)>;

pub(crate) struct AllShards {
    seeds: Arc<Seeds>,
    /// Those that were needed since the last failure.
    known: Mutex<Vec<Shard>>,
}

fn hash(key: &str) -> u32 {
    let [a, b, c, d, ..] = twox_hash::XxHash3_64::oneshot(key.as_bytes()).to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

impl AllShards {
    pub(crate) fn new(url: &StoreUrl, dialer: Arc<dyn Dialer>) -> AllShards {
        AllShards { seeds: Seeds::new(url, dialer), known: Mutex::default() }
    }

    /// All answers of the shard that has `hash`, and the last hash of that shard.
    async fn ask<M: Message, A: ResponseMessage>(
        &self,
        hash: u32,
        path: &str,
        request: impl FnOnce(Option<i64>) -> M,
    ) -> Result<(Vec<A>, u32), Trouble> {
        let known = self.known.lock().iter().find(|it| it.0.contains(&hash)).cloned();
        let shard = match known {
            Some(shard) => shard,
            None => {
                let router = |hashes| Router::new(Arc::clone(&self.seeds), hashes);
                let hashes = router(hash..=hash).shard_hashes().await?;
                let shard = Arc::new((hashes.clone(), router(hashes)));
                self.known.lock().push(Arc::clone(&shard));
                shard
            }
        };
        let sent = shard.1.send(path, |shard| request(Some(shard))).await;
        let all = async { sent?.all().await }.await.inspect_err(|_| self.known.lock().clear())?;
        Ok((all, *shard.0.end()))
    }

    async fn change(
        &self,
        hash: u32,
        puts: Vec<wire::Put>,
        deletes: Vec<wire::Delete>,
    ) -> Result<wire::WriteResponse, Trouble> {
        let (mut answers, _) = self
            .ask(hash, wire::WRITE, |shard| wire::WriteRequest { shard, puts, deletes })
            .await?;
        answers.pop().ok_or_else(Trouble::incomplete)
    }
}

#[async_trait]
impl Plain for AllShards {
    async fn get(&self, key: String) -> Result<Option<PlainValue>, Trouble> {
        let (hash, gets) = (hash(&key), vec![wire::Get { key, with_value: true }]);
        // A leader that was replaced would answer a read, but cannot commit this.
        self.change(hash, Vec::new(), Vec::new()).await?;
        let (parts, _) =
            self.ask(hash, wire::READ, |shard| wire::ReadRequest { shard, gets }).await?;
        let record = parts
            .into_iter()
            .flat_map(|it: wire::Records| it.records)
            .next()
            .ok_or_else(Trouble::incomplete)?;
        let stamp = record.stamp.filter(|_| record.status == wire::OK);
        Ok(stamp.map(|it| PlainValue { value: record.value, version: it.id, changes: it.changes }))
    }

    async fn below(&self, parent: String) -> Result<Vec<String>, Trouble> {
        let (mut keys, mut next) = (Vec::new(), Some(0));
        while let Some(hash) = next {
            let (start, end) = (format!("{parent}/"), format!("{parent}//"));
            let (parts, last) =
                self.ask(hash, wire::SCAN, |shard| wire::ScanRequest { shard, start, end }).await?;
            keys.extend(
                parts.into_iter().flat_map(|it: wire::Records| it.records).map(|record| record.key),
            );
            next = last.checked_add(1);
        }
        Ok(keys)
    }

    async fn put(
        &self,
        key: String,
        value: Bytes,
        version: Option<i64>,
    ) -> Result<Option<i64>, Trouble> {
        let put = wire::Put {
            key,
            value,
            expected: version.or(Some(wire::ABSENT)),
            ..Default::default()
        };
        let answer = self.change(hash(&put.key), vec![put], Vec::new()).await?;
        Ok(answer.puts.first().ok_or_else(Trouble::incomplete)?.done())
    }

    async fn delete(&self, key: String) -> Result<(), Trouble> {
        self.change(hash(&key), Vec::new(), vec![wire::Delete { key, ..Default::default() }])
            .await
            .map(drop)
    }
}

//! The engine for Oxia: reads, watches, and leases, which are its sessions. Writes are in `write`.

mod namespace;
mod plain;
mod route;
mod row;
mod split;
mod wire;
mod write;

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use thetis_meta::{Item, Key, LeaseId, PAGE_BYTES_MAX, Renewal, Versioned, Write};
use tokio::sync::Mutex;

use crate::grpc::ResponseStream;
use crate::http2::Dialer;
use crate::keys::Keys;
use crate::{Changed, Changes, Engine, StoreId, StoreUrl, Trouble, Written};
pub(crate) use plain::AllShards;
use route::{Router, Seeds, is_session_gone};
use row::Slot;

/// The shortest session that Oxia grants. It refuses those of more than five minutes.
const SESSION_MIN: Duration = Duration::from_secs(2);

pub(crate) struct Oxia {
    router: Router,
    keys: Keys,
    timeout: Duration,
    /// Locks for writers, by a byte of the hash of their guard or key.
    turns: [Mutex<()>; 256],
    /// The shard in which the keys with a lease are known to be bound. Held while they are being bound.
    bound_in: Mutex<Option<i64>>,
    /// The store that reads have found, for the work that no caller asks for.
    found: OnceLock<StoreId>,
}

impl Oxia {
    pub(crate) fn new(url: &StoreUrl, keys: Keys, dialer: Arc<dyn Dialer>) -> Oxia {
        let hashes = wire::PARTITION_HASH..=wire::PARTITION_HASH;
        let turns = std::array::from_fn(|_| Mutex::new(()));
        Oxia {
            router: Router::new(Seeds::new(url, dialer), hashes),
            keys,
            timeout: url.timeout,
            turns,
            bound_in: Mutex::default(),
            found: OnceLock::new(),
        }
    }

    async fn change(&self, request: wire::WriteRequest) -> Result<wire::WriteResponse, Trouble> {
        let counts = (request.puts.len(), request.deletes.len());
        let request = |shard| wire::WriteRequest { shard: Some(shard), ..request };
        let answer: wire::WriteResponse =
            self.router.send(wire::WRITE, request).await?.only().await?;
        ((answer.puts.len(), answer.deletes.len()) == counts)
            .then_some(answer)
            .ok_or_else(Trouble::incomplete)
    }

    /// A leader answers reads without asking the others, also when it was replaced. It cannot commit a write then, not
    /// even this empty one.
    async fn confirm(&self) -> Result<(), Trouble> {
        self.change(wire::WriteRequest::default()).await.map(drop)
    }

    /// The records of `keys`, and the marker.
    async fn records(&self, keys: &[String]) -> Result<(Vec<wire::Record>, Bytes), Trouble> {
        let all = keys.iter().cloned().chain([self.keys.marker()]);
        let gets = all.map(|key| wire::Get { key, with_value: true }).collect();
        let answers = self
            .router
            .send(wire::READ, |shard| wire::ReadRequest { shard: Some(shard), gets })
            .await?;
        let parts = answers.all::<wire::Records>().await?;
        let mut records: Vec<_> = parts.into_iter().flat_map(|part| part.records).collect();
        let marker = records
            .pop()
            .filter(|_| records.len() == keys.len())
            .ok_or_else(Trouble::incomplete)?;
        Ok((records, marker.value))
    }

    /// What the leader has; see [`Oxia::confirm`].
    async fn read(&self, id: StoreId, keys: Vec<String>) -> Result<Vec<Slot>, Trouble> {
        let (records, marker) = self.records(&keys).await?;
        if marker != id.marker() {
            return Err(Trouble::Foreign);
        }
        self.found.get_or_init(|| id);
        keys.into_iter().zip(records).map(|(key, record)| Slot::read(key, record)).collect()
    }

    /// Returns whether there was such a session.
    async fn session(&self, path: &str, lease: LeaseId) -> Result<bool, Trouble> {
        let request = |shard| wire::Session { shard, id: lease.0.cast_signed() };
        match async { self.router.send(path, request).await?.only().await }.await {
            Err(trouble) if is_session_gone(&trouble) => Ok(false),
            answer => answer.map(|()| true),
        }
    }
}

#[async_trait]
impl Engine for Oxia {
    async fn mark(&self, id: StoreId) -> Result<Bytes, Trouble> {
        let puts = vec![wire::Put::new(self.keys.marker(), id.marker(), Some(wire::ABSENT))];
        self.change(wire::WriteRequest { puts, ..Default::default() }).await?;
        Ok(self.records(&[]).await?.1)
    }

    async fn check_setup(&self) -> Result<(), Trouble> {
        self.check_namespace().await
    }

    async fn get(&self, id: StoreId, key: &Key) -> Result<Option<Versioned>, Trouble> {
        self.confirm().await?;
        Ok(self.read(id, vec![self.keys.text(key)]).await?.first().and_then(Slot::stored))
    }

    async fn scan(
        &self,
        id: StoreId,
        span: Range<String>,
        limit: usize,
    ) -> Result<(Vec<Item>, bool), Trouble> {
        self.confirm().await?;
        let request =
            |shard| wire::ScanRequest { shard: Some(shard), start: span.start, end: span.end };
        let mut answers = self.router.send(wire::SCAN, request).await?;
        let (mut items, mut bytes, mut has_more) = (Vec::new(), 0, false);
        // A scan has no limit. It ends when its stream is dropped.
        while !has_more && let Some(part) = answers.next::<wire::Records>().await? {
            for record in part.records {
                let slot = Slot::read(record.key.clone(), record)?;
                let Some(stored) = slot.stored() else { continue };
                has_more = items.len() == limit || bytes >= PAGE_BYTES_MAX;
                if has_more {
                    break;
                }
                bytes += stored.value.len();
                items.push(Item { key: self.keys.key(&slot.key)?, stored });
            }
        }
        drop(answers);
        // The marker is read last: a store that was empty during the scan still is.
        self.read(id, Vec::new()).await?;
        Ok((items, has_more))
    }

    async fn write(&self, id: StoreId, writes: &[Write]) -> Result<Written, Trouble> {
        self.write_first(id, writes).await
    }

    async fn follow(
        self: Arc<Self>,
        id: StoreId,
        span: Range<String>,
    ) -> Result<Box<dyn Changes>, Trouble> {
        self.read(id, Vec::new()).await?;
        let mut answers =
            self.router.send(wire::NOTIFICATIONS, |shard| wire::Follow { shard }).await?;
        // The first message is empty, and says that the stream has begun.
        answers.next::<()>().await?.ok_or_else(Trouble::incomplete)?;
        Ok(Box::new(Notifications { answers, span, counter: self.keys.counter() }))
    }

    async fn grant(&self, ttl: Duration) -> Result<LeaseId, Trouble> {
        let timeout_ms = u32::try_from(ttl.max(SESSION_MIN).as_millis()).unwrap_or(u32::MAX);
        let answers = self
            .router
            .send(wire::CREATE_SESSION, |shard| wire::CreateSession { shard, timeout_ms });
        Ok(LeaseId(answers.await?.only::<wire::Created>().await?.id.cast_unsigned()))
    }

    async fn renew(self: Arc<Self>, lease: LeaseId) -> Result<Renewal, Trouble> {
        let is_renewed = self.session(wire::KEEP_ALIVE, lease).await?;
        // Apart, because it may take longer than a lease lasts. After a failure, the next renewal tries again.
        tokio::spawn(async move {
            if let (Some(shard), Ok(mut bound_in)) = (self.router.shard(), self.bound_in.try_lock())
                && *bound_in != Some(shard)
            {
                *bound_in = self.bind_leases(shard).await.ok().map(|()| shard);
            }
        });
        Ok(if is_renewed { Renewal::Renewed } else { Renewal::Lapsed })
    }

    async fn revoke(&self, lease: LeaseId) -> Result<(), Trouble> {
        self.session(wire::CLOSE_SESSION, lease).await.map(drop)
    }
}

/// The changes of the whole shard, one message for each request.
struct Notifications {
    answers: ResponseStream,
    span: Range<String>,
    counter: String,
}

#[async_trait]
impl Changes for Notifications {
    async fn next(&mut self) -> Result<Changed, Trouble> {
        loop {
            let wire::Notifications { entries } = self.answers.event().await?;
            let stamp = |entry: &wire::Entry| entry.change.as_ref()?.stamp;
            let at = entries.iter().filter(|it| it.key == self.counter).filter_map(stamp).max();
            // Without the counter, a put changes nothing that readers see, and a delete is the end of a session.
            let is_seen = |it: &wire::Entry| at.is_some() || stamp(it).is_none();
            let seen = entries.into_iter().filter(|it| self.span.contains(&it.key) && is_seen(it));
            let keys: Vec<String> = seen.map(|it| it.key).collect();
            if !keys.is_empty() {
                return Ok(Changed { at: at.map(row::version), keys });
            }
        }
    }
}

//! Watches of etcd, and the check that they still report.
//!
//! etcd's proxy makes all watches with the token of its first client. When that token is missing or stale, etcd refuses
//! or ends them, and the proxy tells nobody. So where there is a login:
//!
//! - A second watch follows the counter, which every write changes. If the counter moves and that watch is silent, both
//!   are taken for dead.
//! - While no watch can be made, the counter is polled.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use prost::Message as _;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::wire::{self, KeyValue, Op};
use super::{Etcd, version};
use crate::grpc::ResponseStream;
use crate::{Changed, Changes, StoreId, Trouble};

/// How often the counter is read. Its watch has until the next time to catch up.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// How long the counter is polled before a watch is tried again.
const POLL_FOR: Duration = Duration::from_secs(30);

struct Events {
    answers: ResponseStream,
    check: Option<Check>,
}

struct Check {
    etcd: Arc<Etcd>,
    id: StoreId,
    answers: ResponseStream,
    /// The counter's revision as its watch has reported it, and as it was last read.
    reported: i64,
    read: i64,
    due: Instant,
}

/// Takes every write for a change of all keys.
struct Polling {
    etcd: Arc<Etcd>,
    id: StoreId,
    /// The counter's revision.
    read: i64,
    until: Instant,
}

/// The changes in `span` from now on.
pub(super) async fn changes(
    etcd: Arc<Etcd>,
    id: StoreId,
    span: Range<String>,
) -> Result<Box<dyn Changes>, Trouble> {
    // This also renews a stale token, and makes the member catch up with the others.
    let read = etcd.counter(id).await?;
    if etcd.login.is_none() {
        return Ok(Box::new(Events { answers: etcd.watch(span).await?, check: None }));
    }
    let both = async {
        // First, so that the other watch is made with the same token.
        let counter = etcd.watch(etcd.keys.counter()..String::new()).await.ok()?;
        Some((counter, etcd.watch(span).await.ok()?))
    };
    let Ok(Some((counter, answers))) = timeout(CHECK_EVERY, both).await else {
        tracing::warn!(
            "etcd serves reads but creates no watch, so it is polled; if it has a proxy, restart that"
        );
        return Ok(Box::new(Polling { etcd, id, read, until: Instant::now() + POLL_FOR }));
    };
    // The caller reads everything after this, so no earlier change can be missed.
    let reported = etcd.counter(id).await?;
    let due = Instant::now() + CHECK_EVERY;
    let check = Some(Check { etcd, id, answers: counter, reported, read, due });
    Ok(Box::new(Events { answers, check }))
}

#[async_trait]
impl Changes for Polling {
    async fn next(&mut self) -> Result<Changed, Trouble> {
        while Instant::now() < self.until {
            sleep(CHECK_EVERY / 2).await;
            let now = self.etcd.counter(self.id).await?;
            if std::mem::replace(&mut self.read, now) != now {
                return Ok(Changed { at: None, keys: Vec::new() });
            }
        }
        Err(Trouble::incomplete())
    }
}

#[async_trait]
impl Changes for Events {
    async fn next(&mut self) -> Result<Changed, Trouble> {
        let rows = match &mut self.check {
            None => rows(&mut self.answers).await?,
            Some(check) => tokio::select! {
                rows = rows(&mut self.answers) => rows?,
                rows = check.failure() => rows?,
            },
        };
        let at = rows.last().map(|row| version(row.revision, 0));
        Ok(Changed { at, keys: rows.into_iter().map(|row| row.key).collect() })
    }
}

impl Check {
    /// Returns only with an error. May be cancelled at any time.
    async fn failure<T>(&mut self) -> Result<T, Trouble> {
        loop {
            tokio::select! {
                biased;
                rows = rows(&mut self.answers) => {
                    self.reported = rows?.iter().map(|row| row.revision).fold(self.reported, i64::max);
                }
                () = sleep_until(self.due) => {
                    if self.reported < self.read {
                        return Err(Trouble::Unanswered("its watch misses changes".to_owned()));
                    }
                    self.due = Instant::now() + CHECK_EVERY;
                    self.read = self.etcd.counter(self.id).await?;
                }
            }
        }
    }
}

impl Etcd {
    /// The revision of the last write.
    async fn counter(&self, id: StoreId) -> Result<i64, Trouble> {
        let found = self.read(id, Op::get(self.keys.counter())).await?;
        Ok(found.rows.first().map_or(0, |row| row.revision))
    }

    /// A span without an end is its first key.
    async fn watch(&self, span: Range<String>) -> Result<ResponseStream, Trouble> {
        let create = Some(wire::WatchCreate { key: span.start, end: span.end });
        let request = wire::WatchRequest { create }.encode_to_vec();
        let mut answers = self.send(wire::WATCH, &request, self.timeout).await?;
        match answers.next::<wire::WatchResponse>().await? {
            Some(first) if !first.canceled => Ok(answers),
            _ => Err(Trouble::incomplete()),
        }
    }
}

/// The keys that the next message says have changed.
async fn rows(answers: &mut ResponseStream) -> Result<Vec<KeyValue>, Trouble> {
    let answer: wire::WatchResponse = answers.event().await?;
    if answer.canceled {
        return Err(Trouble::incomplete());
    }
    Ok(answer.events.into_iter().filter_map(|event| event.row).collect())
}

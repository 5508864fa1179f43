//! Metadata in a store that the operator runs (docs/operations/metadata-stores.md). Does not know what the values mean.
//!
//! | module | contains |
//! |---|---|
//! | `url` | the address of a store, with its options |
//! | `keys` | keys as readable text in the same order (docs/formats/external-metadata.md) |
//! | `http2` | a connection to one endpoint |
//! | `grpc` | calls to one of several endpoints |
//! | `shape` | the limit on what is in an answer |
//! | `etcd`, `oxia` | the engines |
//! | `store` | the port over an engine: checks, pages, watches |
//! | `plain` | the keys of other programs |
//! | `worker` | the bridge from callers that block |
//! | `replay` | the engines on given answers, for the fuzzer |
//!
//! A store may be emptied or replaced while nodes run. A node that believed it would take all topics for deleted. So the
//! keys have a *marker* beside them, with a random [`StoreId`], and every read and write checks it.

mod error;
mod etcd;
mod grpc;
mod http2;
mod keys;
mod oxia;
mod plain;
mod replay;
mod shape;
mod store;
mod url;
mod worker;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use thetis_meta::{Item, Key, LeaseId, Renewal, Version, Versioned, Write, WriteOutcome};

pub use error::{ExternalError, Trouble};
pub use plain::{PlainStore, PlainValue};
pub use replay::replay;
pub use store::ExternalStore;
pub use url::{StoreUrl, UrlError};

/// Writes in one request. etcd allows 128 operations (`--max-txn-ops`), of which inner transactions need some.
const REQUEST_WRITES_MAX: u8 = 120;
/// Bytes of a request with several writes. etcd allows 1.5 MiB (`--max-request-bytes`), enough for any single one.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// How long the renewal of a lease waits for its answer: there must be time left to ask another endpoint.
const RENEWAL_MAX: Duration = Duration::from_secs(1);

/// Tells the metadata of one cluster from all other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreId(pub u64);

impl StoreId {
    /// The text of a marker before the id. The number is the version of the format.
    const MARKER: &str = "thetis 1 ";

    fn marker(self) -> Bytes {
        format!("{}{:016x}", StoreId::MARKER, self.0).into()
    }

    fn of_marker(marker: &[u8]) -> Option<StoreId> {
        let digits = std::str::from_utf8(marker).ok()?.strip_prefix(StoreId::MARKER)?;
        u64::from_str_radix(digits, 16).ok().map(StoreId)
    }
}

/// What differs between stores. Calls with an `id` fail with [`Trouble::Foreign`] unless the marker has it.
#[async_trait]
trait Engine: Send + Sync {
    /// Writes the marker unless there is one; returns the one that is there now.
    async fn mark(&self, id: StoreId) -> Result<Bytes, Trouble>;

    /// Fails with [`Trouble::Setup`] if the store is configured so that we cannot work with it. The marker must exist.
    async fn check_setup(&self) -> Result<(), Trouble> {
        Ok(())
    }

    async fn get(&self, id: StoreId, key: &Key) -> Result<Option<Versioned>, Trouble>;

    /// The first items of `span`, and whether more may follow.
    async fn scan(
        &self,
        id: StoreId,
        span: Range<String>,
        limit: usize,
    ) -> Result<(Vec<Item>, bool), Trouble>;

    /// Makes as many of the first `writes` as fit into one request, at least one.
    async fn write(&self, id: StoreId, writes: &[Write]) -> Result<Written, Trouble>;

    /// The changes in `span` from now on.
    async fn follow(
        self: Arc<Self>,
        id: StoreId,
        span: Range<String>,
    ) -> Result<Box<dyn Changes>, Trouble>;

    async fn grant(&self, ttl: Duration) -> Result<LeaseId, Trouble>;

    async fn renew(self: Arc<Self>, lease: LeaseId) -> Result<Renewal, Trouble>;

    async fn revoke(&self, lease: LeaseId) -> Result<(), Trouble>;
}

/// What became of the first writes of a batch.
struct Written {
    outcomes: Vec<WriteOutcome>,
    /// The position at which [`Changes`] reports them.
    at: Version,
}

/// A stream of changes.
#[async_trait]
trait Changes: Send {
    /// Waits for a change.
    async fn next(&mut self) -> Result<Changed, Trouble>;
}

/// One message of a stream of changes.
struct Changed {
    /// Its position in the store's history, if it has one.
    at: Option<Version>,
    /// The keys, as the store spells them. None if they are not known.
    keys: Vec<String>,
}

//! Keys and values as other programs store them, without our marker, prefix or layout. BookKeeper's metadata is read and
//! written through this.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::etcd::Etcd;
use crate::keys::Keys;
use crate::oxia::AllShards;
use crate::url::Scheme;
use crate::worker::Worker;
use crate::{ExternalError, StoreUrl, Trouble, http2};

/// What a key holds.
pub struct PlainValue {
    /// Its bytes.
    pub value: Bytes,
    /// What a change must name.
    pub version: i64,
    /// How often it was replaced.
    pub changes: i64,
}

/// The calls of [`PlainStore`], for one kind of store.
#[async_trait]
pub(crate) trait Plain: Send + Sync {
    async fn adopt_marker(&self, key: String) -> Result<Option<Bytes>, Trouble> {
        Ok(self.get(key).await?.map(|it| it.value))
    }
    async fn get(&self, key: String) -> Result<Option<PlainValue>, Trouble>;
    /// The keys right below `parent`, and perhaps deeper ones.
    async fn below(&self, parent: String) -> Result<Vec<String>, Trouble>;
    async fn put(
        &self,
        key: String,
        value: Bytes,
        version: Option<i64>,
    ) -> Result<Option<i64>, Trouble>;
    async fn delete(&self, key: String) -> Result<(), Trouble>;
}

/// A store whose keys are paths. Calls block. After an error, a change may have happened.
pub struct PlainStore {
    engine: Arc<dyn Plain>,
    worker: Worker,
}

impl PlainStore {
    /// Connects at the first call. The prefix of `url` is not used.
    ///
    /// # Errors
    /// A file that `url` names cannot be used.
    pub fn new(url: &StoreUrl) -> Result<PlainStore, ExternalError> {
        let worker = Worker::start(url)?;
        let dialer = http2::dialer(url).map_err(|it| worker.error(it))?;
        let engine: Arc<dyn Plain> = match url.scheme {
            Scheme::Etcd => Arc::new(Etcd::new(url, Keys { prefix: String::new() }, dialer)),
            Scheme::Oxia => Arc::new(AllShards::new(url, dialer)),
        };
        Ok(PlainStore { engine, worker })
    }

    /// The value of a key that names the store, and never changes. Later calls pass over members of etcd that lack it: one that
    /// has lost its disk may have come back as an empty cluster of its own.
    ///
    /// # Errors
    /// The store is away.
    pub fn adopt_marker(&self, key: &str) -> Result<Option<Bytes>, ExternalError> {
        let (engine, key) = (Arc::clone(&self.engine), key.to_owned());
        self.worker.run(async move { engine.adopt_marker(key).await })
    }

    /// The current value.
    ///
    /// # Errors
    /// The store is away.
    pub fn get(&self, key: &str) -> Result<Option<PlainValue>, ExternalError> {
        let (engine, key) = (Arc::clone(&self.engine), key.to_owned());
        self.worker.run(async move { engine.get(key).await })
    }

    /// The names right below `parent`.
    ///
    /// # Errors
    /// The store is away.
    pub fn children(&self, parent: &str) -> Result<Vec<String>, ExternalError> {
        let (engine, key) = (Arc::clone(&self.engine), parent.to_owned());
        let keys = self.worker.run(async move { engine.below(key).await })?;
        let names = keys.iter().filter_map(|key| key.strip_prefix(parent)?.strip_prefix('/'));
        Ok(names.filter(|name| !name.contains('/')).map(str::to_owned).collect())
    }

    /// Replaces the value of this version, or creates one. Returns the new version; `None` if another value is there.
    ///
    /// # Errors
    /// The store is away.
    pub fn put(
        &self,
        key: &str,
        value: Bytes,
        version: Option<i64>,
    ) -> Result<Option<i64>, ExternalError> {
        let (engine, key) = (Arc::clone(&self.engine), key.to_owned());
        self.worker.run(async move { engine.put(key, value, version).await })
    }

    /// Deletes a key, if it is there.
    ///
    /// # Errors
    /// The store is away.
    pub fn delete(&self, key: &str) -> Result<(), ExternalError> {
        let (engine, key) = (Arc::clone(&self.engine), key.to_owned());
        self.worker.run(async move { engine.delete(key).await })
    }
}

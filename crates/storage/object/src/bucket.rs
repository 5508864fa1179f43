//! Objects in a bucket of S3, of Google Cloud Storage or of Azure Blob Storage, which calls it a container. Owns what
//! the port asks for and they have no word for; the way there is in `client`, the meaning of what comes back in
//! `wire`, the order of listings in `listing`, and what differs between the clouds in `s3`, `gcs` and `azure`.
//!
//! Every creation is conditional. Some stores do not know the condition, and some take
//! it and ignore it; there two writers could own one name. Before its first creation a process therefore
//! tries to write over the object `overwrite-test`, and creates nothing where that succeeds. That object is
//! empty and stays, so that one request is enough from then on. The same is asked before the first upload
//! in parts. A store that completes such an upload over an existing object, or never completes one under a
//! condition, gets large objects in one request, which each cloud takes up to some 5 GB. Only S3 is asked for parts.
//!
//! A store whose names are never given twice ([`crate::TableBuckets`]) is not tested, and gets no such object.
//!
//! An upload in parts that a crash cut off is no object, but its parts are kept, and paid for, until a
//! lifecycle rule of the bucket ends incomplete uploads.

#[cfg(feature = "azure")]
pub(crate) mod azure;
mod client;
#[cfg(feature = "gcs")]
pub(crate) mod gcs;
mod hedge;
mod listing;
mod renewal;
#[cfg(feature = "s3")]
pub(crate) mod s3;
pub(crate) mod service;
mod wire;

use std::future::Future;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt as _};
use thetis_types::{boxed, response_channel};

use self::client::{Client, WHOLE_BYTES_MAX};
use self::service::Bucket;
use self::wire::Failure;
use crate::http::ClientRuntime;
use crate::{
    Cause, OBJECT_BYTES_MAX, ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, Place, Request,
    Settings, beyond, billing, size_of,
};

/// Threads that speak with the store.
const THREADS: usize = 2;
/// The object that is written over where a store allows it.
const OVERWRITE_TEST: &str = "overwrite-test";

/// Starts the threads of one or more stores.
pub(crate) fn start_threads() -> Result<Arc<ClientRuntime>, String> {
    let runtime = ClientRuntime::with_threads("thetis-bucket", THREADS);
    runtime.map(Arc::new).map_err(|error| format!("its threads could not be started: {error}"))
}

/// A store in a bucket.
pub(crate) struct BucketObjects {
    client: Client,
    /// Before each key: empty, or with a slash at its end.
    prefix: String,
    threads: Arc<ClientRuntime>,
    /// Whether no name is given twice, so that nothing depends on the condition.
    has_unique_names: bool,
    /// Set when the store is known to refuse to write over an object.
    keeps_objects: OnceLock<()>,
    /// Whether it does so when an upload in parts is completed.
    keeps_objects_from_parts: OnceLock<bool>,
    /// Whether it lists by name and from a given key, once that is tested.
    lists_in_order: OnceLock<bool>,
}

impl BucketObjects {
    /// The store in `bucket` beneath `prefix`. Sends nothing.
    pub(crate) fn new(
        bucket: Bucket,
        prefix: Option<&ObjectKey>,
        settings: &Settings,
    ) -> Result<BucketObjects, String> {
        let store = BucketObjects::with_unique_names(bucket, prefix, settings, start_threads()?);
        Ok(BucketObjects { has_unique_names: false, ..store })
    }

    /// The same for a caller that never gives a name twice.
    pub(crate) fn with_unique_names(
        bucket: Bucket,
        prefix: Option<&ObjectKey>,
        settings: &Settings,
        threads: Arc<ClientRuntime>,
    ) -> BucketObjects {
        BucketObjects {
            client: Client::new(bucket, settings),
            prefix: prefix.map_or_else(String::new, |prefix| format!("{prefix}/")),
            threads,
            has_unique_names: true,
            keeps_objects: OnceLock::new(),
            keeps_objects_from_parts: OnceLock::new(),
            lists_in_order: OnceLock::new(),
        }
    }

    fn path(&self, key: &str) -> Path {
        Path::from(format!("{}{key}", self.prefix))
    }

    /// Runs `call` on the runtime of the store and waits for it, on whatever thread this is.
    fn wait<T, F>(&self, call: F) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        // Boxed, because it has room for several requests.
        let call = boxed(call);
        let (respond, receiver) = response_channel();
        self.threads.spawn(boxed(async move { respond(wire::counted(call).await) }));
        let (result, sent) = receiver.recv().map_err(|_| Failure::Lost {
            detail: "the request failed unexpectedly inside the client".to_owned(),
        })?;
        for (request, requests) in Request::ALL.into_iter().zip(sent) {
            billing::add(request, requests.get(), 0);
        }
        result
    }

    fn put(&self, path: &Path, parts: &[Bytes]) -> Result<(), Failure> {
        let (client, path, parts) = (self.client.clone(), path.clone(), parts.to_vec());
        self.wait(async move { client.put(&path, parts).await })
    }

    fn put_in_parts(&self, path: &Path, parts: &[Bytes]) -> Result<(), Failure> {
        let (client, path, parts) = (self.client.clone(), path.clone(), parts.to_vec());
        self.wait(async move { client.put_in_parts(&path, &parts).await })
    }

    /// Whether the creation of `path` has failed because the object exists.
    fn is_taken(&self, path: &Path, failure: &Failure) -> bool {
        failure.is_taken() || (failure.may_be_taken() && self.meta(path.clone()).is_ok())
    }

    /// Makes sure that the store does not write over objects.
    fn insist_on_conditions(&self) -> Result<(), Failure> {
        if self.keeps_objects.get().is_some() {
            return Ok(());
        }
        let test = self.path(OVERWRITE_TEST);
        let condition = self.client.bucket.condition;
        let mut why = format!("it ignores `{condition}` and writes over objects that exist");
        // The first may create the object; the second meets it in any case.
        let (mut written, mut has_doubted) = (0, false);
        while written < 2 {
            match self.put(&test, &[]) {
                Ok(()) => written += 1,
                Err(failure)
                    if (failure.asks_to_repeat() || failure == Failure::Overtaken)
                        && !has_doubted =>
                {
                    has_doubted = true
                }
                Err(failure) if self.is_taken(&test, &failure) => {
                    // Another thread may have found out as well.
                    let _known = self.keeps_objects.set(());
                    return Ok(());
                }
                Err(failure) if failure.is_unknown_to_server() => {
                    why = format!("it does not support `{condition}` ({failure})");
                    break;
                }
                Err(failure) => return Err(failure),
            }
        }
        // Nothing is left in a store that is not used.
        let _gone = self.remove(test);
        let detail =
            format!("{why}, so that records could be lost; use a store with conditional writes");
        Err(Failure::Unsent { cause: Cause::Unfit, detail })
    }

    fn keeps_objects_from_parts(&self) -> Result<bool, Failure> {
        if let Some(known) = self.keeps_objects_from_parts.get() {
            return Ok(*known);
        }
        let test = self.path(OVERWRITE_TEST);
        let keeps = match self.put_in_parts(&test, &[]) {
            Ok(()) => false,
            Err(failure) if self.is_taken(&test, &failure) => true,
            Err(failure) if failure.is_unknown_to_server() => false,
            Err(failure) => return Err(failure),
        };
        Ok(*self.keeps_objects_from_parts.get_or_init(|| keeps))
    }

    fn remove(&self, path: Path) -> Result<(), Failure> {
        let client = self.client.clone();
        self.wait(async move { client.repeat(0, || client.service().delete(&path)).await })
    }

    /// Whether a new object goes in parts. Whatever fails here, of the object itself nothing was sent.
    fn goes_in_parts(&self, key: &ObjectKey, bytes: u64) -> Result<bool, ObjectError> {
        let is_large = bytes > WHOLE_BYTES_MAX && self.client.service().parts().is_some();
        if self.has_unique_names {
            return Ok(is_large);
        }
        let asked = self
            .insist_on_conditions()
            .and_then(|()| Ok(is_large && self.keeps_objects_from_parts()?));
        asked.map_err(|failure| {
            ObjectError::refused(Request::Create, key, failure.cause(), failure.to_string())
        })
    }

    fn meta(&self, path: Path) -> Result<ObjectMeta, Failure> {
        let client = self.client.clone();
        self.wait(async move { client.repeat(0, || client.service().objects().head(&path)).await })
    }

    fn look(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, Failure> {
        match self.meta(self.path(key.as_str())) {
            Ok(meta) => Ok(Some(info(key.clone(), &meta))),
            Err(failure) if failure.is_missing() => Ok(None),
            Err(failure @ Failure::Answered { status: 400 | 401 | 403, .. }) => {
                Err(self.expiry(key).unwrap_or(failure))
            }
            Err(failure) => Err(failure),
        }
    }

    /// The failure of a read, if the credentials have expired. The response to HEAD has no body that could say so.
    fn expiry(&self, key: &ObjectKey) -> Option<Failure> {
        let (client, path) = (self.client.clone(), self.path(key.as_str()));
        let read = self.wait(async move { client.repeat(1, || client.read(&path, 0..1)).await });
        read.err().filter(|failure| matches!(failure, Failure::Expired { .. }))
    }

    /// What to say of a range that the store has no bytes for: an empty one, or one beyond the end.
    fn read_nothing(&self, key: &ObjectKey, range: &Range<u64>) -> Result<Bytes, ObjectError> {
        let found = self.look(key).map_err(|failure| failure.error(Request::Read, key))?;
        let size = found.ok_or_else(|| ObjectError::Missing { key: key.clone() })?.size;
        if range.start == range.end && range.end <= size {
            return Ok(Bytes::new());
        }
        Err(beyond(key, range, size))
    }
}

impl ObjectStore for BucketObjects {
    fn place(&self) -> Option<Place> {
        let Bucket { address, endpoint, .. } = &*self.client.bucket;
        let at = endpoint.as_ref().map_or_else(String::new, |endpoint| format!(" at {endpoint}"));
        Some(Place::Bucket(format!("{address}/{}{at}", self.prefix.trim_end_matches('/'))))
    }

    fn url(&self) -> Option<String> {
        let url = format!("{}/{}", self.client.bucket.url, self.prefix);
        Some(url.trim_end_matches('/').to_owned())
    }

    fn overwrite(&self, key: &ObjectKey, bytes: Bytes) -> Result<(), ObjectError> {
        let (client, path) = (self.client.clone(), self.path(key.as_str()));
        let written = self.wait(async move { client.overwrite(&path, bytes).await });
        written.map_err(|failure| failure.error(Request::Create, key))
    }

    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        let path = self.path(key.as_str());
        let bytes = size_of(key, parts)?;
        let created = match self.goes_in_parts(key, bytes)? {
            true => match self.put_in_parts(&path, parts) {
                Err(failure) if failure.is_unknown_to_server() => self.put(&path, parts),
                created => created,
            },
            false => self.put(&path, parts),
        };
        match created.inspect(|()| billing::add(Request::Create, 0, bytes)) {
            Err(failure) if self.is_taken(&path, &failure) => {
                Err(ObjectError::Exists { key: key.clone() })
            }
            created => created.map_err(|failure| failure.error(Request::Create, key)),
        }
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let bytes = self.read_up_to(key, range.clone())?;
        let end = range.start + bytes.len() as u64;
        if end < range.end { Err(beyond(key, &range, end)) } else { Ok(bytes) }
    }

    fn read_up_to(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        if range.is_empty() || range.end > OBJECT_BYTES_MAX {
            return self.read_nothing(key, &range);
        }
        let (client, path, asked) = (self.client.clone(), self.path(key.as_str()), range.clone());
        let found = self.wait(async move {
            client.repeat(asked.end - asked.start, || client.read(&path, asked.clone())).await
        });
        match found.inspect(|(bytes, _)| billing::add(Request::Read, 0, bytes.len() as u64)) {
            Ok((bytes, size)) if range.start + bytes.len() as u64 == range.end.min(size) => {
                Ok(bytes)
            }
            Ok((_, size)) => Err(beyond(key, &range, size)),
            Err(failure) if failure.is_beyond() => self.read_nothing(key, &range),
            Err(failure) if failure.is_missing() => Err(ObjectError::Missing { key: key.clone() }),
            Err(failure) => Err(failure.error(Request::Read, key)),
        }
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.look(key).map_err(|failure| failure.error(Request::Head, key))
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        self.list_sorted(prefix, after, keys_max).map_err(|it| it.error(Request::List, prefix))
    }

    fn peek(&self, prefix: &ObjectKey, after: Option<&ObjectKey>) -> Result<Page, ObjectError> {
        self.peek_sorted(prefix, after).map_err(|failure| failure.error(Request::List, prefix))
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        match self.remove(self.path(key.as_str())) {
            Err(failure) if failure.is_missing() => Ok(()),
            deleted => deleted.map_err(|failure| failure.error(Request::Delete, key)),
        }
    }
}

fn info(key: ObjectKey, meta: &ObjectMeta) -> ObjectInfo {
    ObjectInfo { key, size: meta.size, created_ms: meta.last_modified.timestamp_millis() }
}

#[cfg(test)]
#[cfg(feature = "s3")]
mod tests;

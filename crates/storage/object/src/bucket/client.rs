//! Requests to a bucket through `object_store`: how long each may take, which are tried again, and large
//! objects in parts. Owns the times and tries; what a failure means is in `wire`, and second requests are in `hedge`.
//!
//! `object_store` would try again by itself, and tell a creation whose answer was lost as refused by
//! its own first try. So it is told not to, and only what cannot do harm is repeated here: a request
//! that was certainly not carried out, or one that does the same when it is carried out twice. A creation is also
//! repeated if the server asks for that; unless it then succeeds, its outcome is unknown.

use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use object_store::list::{PaginatedListOptions, PaginatedListResult};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStoreExt as _, PutMode, PutPayload};

use super::hedge::{Hedging, Twice};
use super::service::{Bucket, Service};
use super::wire::Failure;
use crate::{Cause, Settings};

/// How long a request without many bytes may take, unless the settings say otherwise.
const ANSWER_WAIT: Duration = Duration::from_secs(15);
/// Bytes a second that a request may count on beyond that: what moves more slowly is given up.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// How often a request is tried.
const TRIES_MAX: u32 = 4;
/// The pause before the second try; each later one is twice as long.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How much longer the pauses are after the status 429. Together they outlast the second in which Google takes one write
/// for a name.
const THROTTLED_FACTOR: u32 = 4;
/// Bytes of an object that is sent in one request. A larger one goes in parts.
pub(super) const WHOLE_BYTES_MAX: u64 = 64 << 20;
/// Bytes of a part.
const PART_BYTES: usize = 32 << 20;
/// Parts on their way at once.
const PARTS_AT_ONCE_MAX: usize = 4;

/// A bucket, and how long its answers may take. Clones share the connections.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) bucket: Arc<Bucket>,
    answer_wait: Duration,
    hedging: Arc<Hedging>,
}

impl Client {
    pub(super) fn new(bucket: Bucket, settings: &Settings) -> Client {
        Client {
            bucket: Arc::new(bucket),
            answer_wait: settings.answer_wait.unwrap_or(ANSWER_WAIT),
            hedging: Arc::default(),
        }
    }

    pub(super) fn service(&self) -> &dyn Service {
        &*self.bucket.service
    }

    /// Creates an object in one request.
    pub(super) async fn put(&self, path: &Path, parts: Vec<Bytes>) -> Result<(), Failure> {
        let payload = PutPayload::from_iter(parts);
        let objects = self.service().objects();
        let put = || objects.put_opts(path, payload.clone(), PutMode::Create.into());
        self.create(Twice::Conflicts, payload.content_length() as u64, put).await.map(drop)
    }

    /// Writes an object whether or not it exists. After the status 429 the caller decides: its bytes may be out of date
    /// by the time that the store takes them.
    pub(super) async fn overwrite(&self, path: &Path, bytes: Bytes) -> Result<(), Failure> {
        let put = || self.service().objects().put(path, bytes.clone().into());
        self.insist(Twice::Replaces, bytes.len() as u64, |failure| !failure.is_throttled(), put)
            .await
            .map(drop)
    }

    /// Creates an object by an upload in parts. `wire` makes its completion conditional.
    pub(super) async fn put_in_parts(&self, path: &Path, parts: &[Bytes]) -> Result<(), Failure> {
        let store = self.service().parts().expect("only a store that takes parts gets them");
        let upload =
            self.insist(Twice::Replaces, 0, |_| true, || store.create_multipart(path)).await?;
        let done = match self.send_parts(store, path, &upload, cut(parts, PART_BYTES)).await {
            Ok(sent) => {
                let bytes = parts.iter().map(|part| part.len() as u64).sum();
                let complete = || store.complete_multipart(path, &upload, sent.clone());
                self.create(Twice::Replaces, bytes, complete).await.map(drop)
            }
            Err(failure) => Err(failure),
        };
        if done.is_err() {
            // The parts are of no use any more. Where this fails too, the lifecycle rule is left.
            let _aborted = self.once(Twice::Same, 0, || store.abort_multipart(path, &upload)).await;
        }
        done
    }

    async fn send_parts(
        &self,
        store: &dyn MultipartStore,
        path: &Path,
        upload: &String,
        parts: Vec<PutPayload>,
    ) -> Result<Vec<PartId>, Failure> {
        let sends = parts.into_iter().enumerate().map(|(index, part)| async move {
            let send = || store.put_part(path, upload, index, part.clone());
            // A part that arrives twice may get two tags, of which only the later one completes the upload.
            self.insist(Twice::Replaces, part.content_length() as u64, |_| true, send).await
        });
        futures_util::stream::iter(sends).buffered(PARTS_AT_ONCE_MAX).try_collect().await
    }

    /// The bytes of a range as far as there are any, and the size of the whole object.
    pub(super) async fn read(
        &self,
        path: &Path,
        range: Range<u64>,
    ) -> object_store::Result<(Bytes, u64)> {
        let options = GetOptions { range: Some(GetRange::Bounded(range)), ..GetOptions::default() };
        let found = self.service().objects().get_opts(path, options).await?;
        let size = found.meta.size;
        Ok((found.bytes().await?, size))
    }

    /// One page of the names that begin with `prefix`, after the name `after`; with the `token` of the page
    /// before, what follows that one.
    pub(super) async fn list(
        &self,
        prefix: &str,
        after: Option<String>,
        token: Option<String>,
        keys_max: usize,
    ) -> object_store::Result<PaginatedListResult> {
        let options = PaginatedListOptions {
            offset: after,
            page_token: token,
            max_keys: Some(keys_max),
            ..PaginatedListOptions::default()
        };
        self.service().pages().list_paginated(Some(prefix), options).await
    }

    /// Makes a request that may be carried out twice until it succeeds or `TRIES_MAX` is met.
    pub(super) async fn repeat<T, F>(&self, bytes: u64, call: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        self.insist(Twice::Same, bytes, |_| true, call).await
    }

    /// The same for a creation. Once a try may have been carried out, a later one can be refused because of it.
    async fn create<T, F>(
        &self,
        twice: Twice,
        bytes: u64,
        call: impl Fn() -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let mut doubt = None;
        let may_repeat = |failure: &Failure| {
            if failure.asks_to_repeat() {
                doubt = Some(failure.clone());
            }
            failure.is_refusal() || failure.asks_to_repeat()
        };
        let created = self.insist(twice, bytes, may_repeat, call).await;
        created.map_err(|failure| doubt.unwrap_or(failure))
    }

    /// The same for a request that is repeated only after failures of which `is_harmless` says so.
    async fn insist<T, F>(
        &self,
        twice: Twice,
        bytes: u64,
        mut is_harmless: impl FnMut(&Failure) -> bool,
        call: impl Fn() -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let mut pause = RETRY_PAUSE;
        for _ in 1..TRIES_MAX {
            match self.once(twice, bytes, &call).await {
                Err(failure) if failure.is_passing() && is_harmless(&failure) => {
                    tracing::debug!(%failure, "a request to the object store is tried again");
                    let factor = if failure.is_throttled() { THROTTLED_FACTOR } else { 1 };
                    tokio::time::sleep(pause * factor).await;
                }
                done => return done,
            }
            pause *= 2;
        }
        self.once(twice, bytes, &call).await
    }

    /// One try, in the time that `bytes` may take.
    async fn once<T, F>(&self, twice: Twice, bytes: u64, call: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let wait = self.answer_wait + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let source = &self.bucket.credentials;
        let unsent = |failure: Failure| Failure::Unsent {
            cause: Cause::Denied,
            detail: format!("no credentials from {}: {failure}", source.name),
        };
        let request = || call().map_err(|error| Failure::of(&error).with_expiry(source));
        let answer = async {
            // Asked for first, lest a refusal of whoever gives them be taken for one of the store.
            self.service().authorize().await.map_err(|error| unsent(Failure::of(&error)))?;
            let overdue = self.bucket.renewal.as_ref().filter(|it| it.is_overdue());
            match (self.hedging.send(twice, bytes, &request).await, overdue) {
                (Err(failure), Some(renewal)) if failure.may_be_expiry() => {
                    renewal.outcome().await.map_err(unsent)?;
                    request().await
                }
                (result, _) => result,
            }
        };
        let late = |_| Err(Failure::Late { seconds: wait.as_secs() });
        tokio::time::timeout(wait, answer).await.unwrap_or_else(late)
    }
}

/// The same bytes in parts of `bytes_max`, the last of them perhaps smaller; without copying.
fn cut(parts: &[Bytes], bytes_max: usize) -> Vec<PutPayload> {
    let mut cuts: Vec<Vec<Bytes>> = Vec::new();
    let mut room = 0;
    for part in parts {
        let mut rest = part.clone();
        while !rest.is_empty() {
            if room == 0 {
                cuts.push(Vec::new());
                room = bytes_max;
            }
            let piece = rest.split_to(rest.len().min(room));
            room -= piece.len();
            cuts.last_mut().expect("room is that of the last").push(piece);
        }
    }
    cuts.into_iter().map(PutPayload::from_iter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_full_but_for_the_last_and_hold_the_same_bytes() {
        let given =
            ["0123", "", "4", "56789abc", "d"].map(|part| Bytes::from_static(part.as_bytes()));
        let cuts = cut(&given, 5);
        let sizes: Vec<usize> = cuts.iter().map(PutPayload::content_length).collect();
        assert_eq!(sizes, [5, 5, 4]);
        let bytes: Vec<u8> = cuts.iter().flatten().flatten().copied().collect();
        assert_eq!(bytes, b"0123456789abcd");
        assert!(cut(&[], 5).is_empty());
    }
}

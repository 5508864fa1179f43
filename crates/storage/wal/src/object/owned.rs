//! A bucket that is changed only by the store that owns it (invariant OWN-PARTS). Owns the checks when a store opens, and
//! the wrapper that asks before each change.

use std::sync::Arc;
use std::time::Duration;

use thetis_object::{GuardedStore, ObjectError, ObjectKey, ObjectStore, Place, Request};
use thetis_types::sync::mpsc;
use thetis_types::thread;

use super::claims::BucketClaims;
use super::marker::{self, StoreError};
use crate::ownership::{Identity, Owner, OwnershipError, Standing};

/// How long opening waits for an unresponsive store. After that, the store is verified before the
/// first request.
const OPENING_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long closing waits for it. A claim that is not released only keeps a copy of the directory from starting.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(2);

/// An object store, and a store's hold on it.
#[derive(Clone)]
pub struct OwnedBucket {
    /// Refuses changes unless the store owns the bucket.
    pub store: Arc<dyn ObjectStore>,
    pub(super) identity: Arc<Identity>,
    /// `None` for objects in memory, which no other process reaches.
    pub(super) owner: Option<Arc<Owner>>,
}

impl OwnedBucket {
    /// Verifies that `objects` belong to the store of `identity` and behave as required, and claims them. If they do
    /// not respond now, that happens before the first request.
    ///
    /// # Errors
    /// They are not this store's, or cannot be used.
    pub fn open(
        objects: Arc<dyn ObjectStore>,
        identity: &Arc<Identity>,
    ) -> Result<OwnedBucket, StoreError> {
        OwnedBucket::open_within(objects, identity, OPENING_WAIT_MAX)
    }

    /// [`OwnedBucket::open`] that waits at most `wait` for a response.
    ///
    /// # Errors
    /// As that.
    pub fn open_within(
        objects: Arc<dyn ObjectStore>,
        identity: &Arc<Identity>,
        wait: Duration,
    ) -> Result<OwnedBucket, StoreError> {
        let Some(place) = objects.place() else { return OwnedBucket::over(objects, identity) };
        let marked = marker::maintain(objects, identity, place.clone())?;
        let bucket = OwnedBucket::over(marked.clone(), identity)?;
        let owner = bucket.owner.clone().expect("the store has a place");
        let (sender, response) = mpsc::sync_channel(1);
        let taker = Arc::clone(&owner);
        let look = move || {
            let standing = marked.look().and_then(|()| Ok(taker.standing()?));
            let is_current = matches!(standing, Ok(Standing::Current));
            // The receiver is gone if the open did not wait this long.
            drop(sender.try_send(standing));
            // Clients of local topics need not wait for this. If it fails, the first change repeats it.
            if is_current && let Err(error) = taker.check() {
                tracing::debug!(%error, "the bucket is not claimed yet");
            }
        };
        let thread = thread::Builder::new().name("objects-marker".to_owned());
        thread.spawn(look).expect("a thread can be started while opening");
        // Only a bucket can be temporarily unavailable; a directory responds at once.
        let may_be_away = matches!(place, Place::Bucket(_));
        match response.recv_timeout(wait) {
            Ok(Ok(Standing::Current)) => {}
            Ok(Ok(_)) => owner.admit()?,
            Ok(Err(error)) if may_be_away && error.is_undecided() => {
                tracing::warn!(%error, "the object store is not checked yet");
            }
            Ok(Err(error)) => return Err(error),
            Err(_) => tracing::warn!("the object store does not respond; it is not checked yet"),
        }
        Ok(bucket)
    }

    /// [`OwnedBucket::open`] as if `objects` did not respond: they are verified before the first request.
    ///
    /// # Errors
    /// The store was closed.
    pub fn unverified(
        objects: Arc<dyn ObjectStore>,
        identity: &Arc<Identity>,
    ) -> Result<OwnedBucket, StoreError> {
        let Some(place) = objects.place() else { return OwnedBucket::over(objects, identity) };
        OwnedBucket::over(marker::maintain(objects, identity, place)?, identity)
    }

    /// [`OwnedBucket::open`] without a look at the marker, and without a request before the first change.
    ///
    /// # Errors
    /// The store was closed.
    pub fn over(
        objects: Arc<dyn ObjectStore>,
        identity: &Arc<Identity>,
    ) -> Result<OwnedBucket, StoreError> {
        let identity = Arc::clone(identity);
        let Some(place) = objects.place() else {
            return Ok(OwnedBucket { store: objects, identity, owner: None });
        };
        let claims = BucketClaims::new(Arc::clone(&objects), place, &identity.meta()?);
        let owner = Arc::new(Owner::new(Arc::clone(&identity), Box::new(claims)));
        let asked = Arc::clone(&owner);
        let store = guard(objects, move |request| match request {
            Request::Delete => asked.prove(),
            _ => asked.check(),
        });
        Ok(OwnedBucket { store, identity, owner: Some(owner) })
    }

    /// See [`Owner::standing`].
    ///
    /// # Errors
    /// The bucket or the metadata did not respond.
    pub fn standing(&self) -> Result<Standing, OwnershipError> {
        self.owner.as_ref().map_or(Ok(Standing::Current), |owner| owner.standing())
    }

    /// See [`Owner::check_admission`].
    ///
    /// # Errors
    /// The bucket is not this store's, or that is not known.
    pub fn check_admission(&self) -> Result<(), OwnershipError> {
        self.owner.as_ref().map_or(Ok(()), |owner| owner.check_admission())
    }

    /// See [`Owner::renew`].
    ///
    /// # Errors
    /// The bucket is not this store's, or that is not known.
    pub fn renew(&self) -> Result<(), OwnershipError> {
        self.owner.as_ref().map_or(Ok(()), |owner| owner.renew())
    }

    pub(super) fn advance(&self) -> Result<(), OwnershipError> {
        self.owner.as_ref().map_or(Ok(()), |owner| owner.prove_anew())
    }

    pub(super) fn release(&self) {
        let Some(owner) = self.owner.clone() else { return };
        let (sender, response) = mpsc::sync_channel(1);
        let thread = thread::Builder::new().name("objects-claim".to_owned());
        if thread.spawn(move || drop(sender.try_send(owner.release()))).is_ok()
            && let Ok(Err(error)) = response.recv_timeout(RELEASE_WAIT_MAX)
        {
            tracing::debug!(%error, "the claim on the bucket is not released");
        }
    }
}

/// Wraps `objects`, so that `allow` is asked before each creation and deletion.
pub fn guard(
    objects: Arc<dyn ObjectStore>,
    allow: impl Fn(Request) -> Result<(), OwnershipError> + Send + Sync + 'static,
) -> Arc<dyn ObjectStore> {
    Arc::new(Guarded { objects, allow: Box::new(allow) })
}

struct Guarded {
    objects: Arc<dyn ObjectStore>,
    allow: Box<dyn Fn(Request) -> Result<(), OwnershipError> + Send + Sync>,
}

impl GuardedStore for Guarded {
    fn inner(&self) -> &dyn ObjectStore {
        &*self.objects
    }

    fn admit(&self, request: Request, key: &ObjectKey) -> Result<(), ObjectError> {
        if matches!(request, Request::Create | Request::Delete) {
            (self.allow)(request)
                .map_err(|error| StoreError::from(error).refusing(request, key))?;
        }
        Ok(())
    }
}

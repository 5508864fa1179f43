//! The marker object by which a data directory recognises its object store
//! (docs/formats/bucket.md). Without it, an unmounted file system or a wrong bucket would
//! look like an empty store. This module has the marker, its metadata record, and a wrapper that
//! refuses requests until the store is verified.

use std::sync::{Arc, OnceLock, Weak};

use bytes::{Buf, BufMut, Bytes};
use thetis_meta::{
    BinaryRecord, Key, KeyRange, MetaError, MetaStore, PAGE_ITEMS_MAX, Table, UnreadableRecord,
    keyspace, write_all,
};
use thetis_object::envelope::{Envelope, EnvelopeError};
use thetis_object::{Cause, GuardedStore, ObjectError, ObjectKey, ObjectStore, Place, Request};
use thetis_types::ErrorKind;
use thetis_types::clock::Entropy;
use thetis_types::sync::Mutex;

use super::claims;
use super::piece::ObjectId;
use super::rebuild::Survey;
use super::record::{self, IndexHead, ObjectRecord, ObjectState};
use crate::ownership::{Claim, Identity, OwnershipError};

const MARKER: Envelope = Envelope { magic: *b"THTSMARK", version: 1 };
const STORE: Table<Known, StoreError> = Table::binary(&keyspace::BUCKET_MARKER);

/// How many objects to probe before concluding that all are gone.
const SAMPLE: usize = 8;

/// Why an object store is rejected.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The store should have this data directory's objects, but has none.
    #[error(
        "{place} does not have the objects that this data directory keeps there; {}. If they are lost for \
         good, create an empty object `{}` there: the node then starts without them",
        remedy(place),
        key()
    )]
    Empty {
        /// Where it is.
        place: Place,
    },
    /// The store has the marker of another data directory.
    #[error(
        "{place} has the objects of another data directory; name another prefix or directory, or run \
         `thetis recover` to go on with these objects in a new data directory"
    )]
    Another {
        /// Where it is.
        place: Place,
    },
    /// The store's marker cannot be understood.
    #[error("the object {} in {place} cannot be read: {flaw}", key())]
    Marker {
        /// Where it is.
        place: Place,
        /// Why not.
        flaw: EnvelopeError,
    },
    /// The store does not respond, or cannot be used.
    #[error(transparent)]
    Objects(#[from] ObjectError),
    /// The metadata store does not respond, or its record cannot be decoded.
    #[error("it is not known which object store this data directory has: {0}")]
    Meta(String),
    /// The store is an older copy, or a copy of this data directory owns it.
    #[error("{0}")]
    NotOwned(String),
}

fn remedy(place: &Place) -> &'static str {
    match place {
        Place::Directory(_) => "mount its file system, or correct the address",
        Place::Bucket(_) => "correct the bucket, the prefix or the endpoint",
    }
}

impl StoreError {
    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            StoreError::Objects(error) => error.kind(),
            StoreError::Another { .. } | StoreError::NotOwned(_) => ErrorKind::Invalid,
            StoreError::Empty { .. } | StoreError::Meta(_) => ErrorKind::Unavailable,
            StoreError::Marker { .. } => ErrorKind::Corrupt,
        }
    }

    /// Whether the store may still turn out to be the right one when it responds.
    pub(super) fn is_undecided(&self) -> bool {
        match self {
            StoreError::Objects(
                ObjectError::Refused { cause, .. } | ObjectError::Unknown { cause, .. },
            ) => *cause != Cause::Unfit,
            _ => false,
        }
    }

    /// Converts this into the error for a request that was not sent.
    pub(super) fn refusing(self, request: Request, key: &ObjectKey) -> ObjectError {
        let (cause, detail) = match self {
            StoreError::Objects(
                ObjectError::Refused { cause, detail, .. }
                | ObjectError::Unknown { cause, detail, .. },
            ) => (cause, detail),
            StoreError::Meta(_) => (Cause::Internal, self.to_string()),
            _ => (Cause::Unfit, self.to_string()),
        };
        ObjectError::Refused { what: request.word(), key: key.clone(), cause, detail }
    }
}

impl From<UnreadableRecord> for StoreError {
    fn from(error: UnreadableRecord) -> StoreError {
        StoreError::Meta(error.to_string())
    }
}

impl From<MetaError> for StoreError {
    fn from(error: MetaError) -> StoreError {
        StoreError::Meta(error.to_string())
    }
}

impl From<OwnershipError> for StoreError {
    fn from(error: OwnershipError) -> StoreError {
        match error {
            OwnershipError::Mismatch(what) => StoreError::NotOwned(what),
            OwnershipError::Unavailable(cause) => match cause.downcast_ref::<ObjectError>() {
                Some(error) => StoreError::Objects(error.clone()),
                None => StoreError::Meta(cause.to_string()),
            },
        }
    }
}

fn key() -> ObjectKey {
    ObjectKey::new("store.tht").expect("one short segment")
}

/// The metadata record of the object store.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Known {
    is_created: bool,
    id: u128,
    place: String,
}

impl BinaryRecord for Known {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u8(if self.is_created { 2 } else { 1 });
        out.put_u128(self.id);
        out.put_slice(self.place.as_bytes());
        out
    }

    fn decode(mut payload: Bytes) -> Option<Known> {
        let state = payload.try_get_u8().ok().filter(|it| matches!(it, 1 | 2))?;
        let id = payload.try_get_u128().ok()?;
        let place = String::from_utf8(payload.into()).ok()?;
        Some(Known { is_created: state == 2, id, place })
    }
}

/// The marker found in a store.
enum Marker {
    None,
    /// An empty marker, by which an operator declares the objects lost.
    Empty,
    Of(u128),
}

fn seal(id: u128) -> Bytes {
    MARKER.seal(&id.to_be_bytes())
}

fn find(objects: &dyn ObjectStore, place: &Place) -> Result<Marker, StoreError> {
    let Some(info) = objects.head(&key())? else { return Ok(Marker::None) };
    if info.size == 0 {
        return Ok(Marker::Empty);
    }
    let opened = MARKER.open(&objects.read(&key(), 0..info.size)?);
    let id = opened.and_then(|(_, mut id)| {
        id.try_get_u128().map_err(|_| EnvelopeError::Damaged { what: "it has no id" })
    });
    id.map(Marker::Of).map_err(|flaw| StoreError::Marker { place: place.clone(), flaw })
}

/// Whether a store holds no records, topics or other metadata.
///
/// # Errors
/// The store did not respond.
pub fn is_unused(objects: &dyn ObjectStore) -> Result<bool, ObjectError> {
    for prefix in ["log", "topics", "metadata"] {
        let prefix = ObjectKey::new(prefix).expect("one short segment");
        if !objects.list(&prefix, None, 1)?.objects.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether the part of a store that belongs to a shard was ever opened.
///
/// # Errors
/// The store did not respond.
pub fn is_used_by_shard(objects: &dyn ObjectStore) -> Result<bool, ObjectError> {
    Ok(objects.head(&key())?.is_some() || !is_unused(objects)?)
}

/// Whether `objects` have the marker that `meta` records; `None` if it records none, or the operator has emptied the marker.
///
/// # Errors
/// One of the two stores did not respond, or the marker cannot be decoded.
pub fn is_there(
    objects: &dyn ObjectStore,
    meta: &dyn MetaStore,
) -> Result<Option<bool>, StoreError> {
    let Some(place) = objects.place() else { return Ok(None) };
    let Some(known) = STORE.get(meta, &STORE.key())?.filter(|it| it.is_created) else {
        return Ok(None);
    };
    Ok(match find(objects, &place)? {
        Marker::Of(id) => Some(id == known.id),
        Marker::None => Some(false),
        Marker::Empty => None,
    })
}

/// Wraps `objects` for a node that shares them with the node that maintains the marker. It
/// writes no marker, and refuses requests until the marker matches the one in `meta`.
#[must_use]
pub fn follow(objects: Arc<dyn ObjectStore>, meta: &Arc<dyn MetaStore>) -> Arc<dyn ObjectStore> {
    let Some(place) = objects.place() else { return objects };
    let (is_known, looking) = (OnceLock::new(), Mutex::new(()));
    let meta = Arc::downgrade(meta);
    Arc::new(Marked { objects, meta, entropy: None, place, is_known, looking })
}

/// Wraps `objects`, and refuses requests until they are verified to belong to the store of
/// `identity` and to behave as required.
pub(super) fn maintain(
    objects: Arc<dyn ObjectStore>,
    identity: &Identity,
    place: Place,
) -> Result<Arc<Marked>, StoreError> {
    let (is_known, looking) = (OnceLock::new(), Mutex::new(()));
    let meta = Arc::downgrade(&identity.meta()?);
    let entropy = Some(Arc::clone(identity.entropy()));
    Ok(Arc::new(Marked { objects, meta, entropy, place, is_known, looking }))
}

/// Records the marker and the claim of `objects` in `meta`, which is rebuilt from their `survey`.
///
/// # Errors
/// One of the two stores did not respond, or the marker cannot be decoded.
pub fn adopt(
    objects: &dyn ObjectStore,
    survey: &Survey,
    meta: &dyn MetaStore,
) -> Result<(), StoreError> {
    let Some(place) = objects.place() else { return Ok(()) };
    if let Marker::Of(id) = find(objects, &place)? {
        let known = Known { is_created: true, id, place: place.to_string() };
        note(meta, &known)?;
    }
    if let Some(claim) = adopt_claim(objects, &place, meta)? {
        write_all(meta, vec![claims::surveyed_until(survey.last_object(claim.opening()))])?;
    }
    Ok(())
}

fn adopt_claim(
    objects: &dyn ObjectStore,
    place: &Place,
    meta: &dyn MetaStore,
) -> Result<Option<Claim>, StoreError> {
    let newest = claims::newest(objects)?;
    match newest {
        Some(claim) => claim.adopt(claims::PART, &claims::address(place), meta)?,
        None => Claim::forget(claims::PART, meta)?,
    }
    Ok(newest)
}

fn is_claimed_by_store(
    objects: &dyn ObjectStore,
    meta: &dyn MetaStore,
) -> Result<bool, StoreError> {
    Ok(claims::newest(objects)?.map_or(Ok(false), |claim| claim.is_of_store(meta))?)
}

fn note(meta: &dyn MetaStore, known: &Known) -> Result<(), StoreError> {
    Ok(STORE.store(meta, STORE.key(), known)?)
}

/// A store that is used only after it was recognised.
pub(super) struct Marked {
    objects: Arc<dyn ObjectStore>,
    /// Weak: a thread that still waits for the object store must not keep a closed data directory
    /// in use.
    meta: Weak<dyn MetaStore>,
    /// The source of a new marker's random id; `None` if another node maintains the marker.
    entropy: Option<Arc<dyn Entropy>>,
    place: Place,
    is_known: OnceLock<()>,
    /// Held while verifying the store.
    looking: Mutex<()>,
}

impl Marked {
    /// Verifies that this is the right store, following the table in docs/formats/bucket.md.
    pub(super) fn look(&self) -> Result<(), StoreError> {
        let _alone = self.looking.lock();
        if self.is_known.get().is_some() {
            return Ok(());
        }
        let meta = self.meta.upgrade();
        let meta = &*meta.ok_or_else(|| StoreError::Meta("it was closed".to_owned()))?;
        let known = STORE.get(meta, &STORE.key())?;
        let objects = &*self.objects;
        let place = self.place.clone();
        let marker = find(objects, &place)?;
        let Some(entropy) = self.entropy.as_deref() else {
            if !matches!((marker, known), (Marker::Of(id), Some(known)) if known.id == id) {
                return Err(StoreError::Meta(format!("{place} does not have its marker")));
            }
            let _known = self.is_known.set(());
            return Ok(());
        };
        let had_marker = known
            .as_ref()
            .is_some_and(|known| known.is_created && known.place == place.to_string());
        let id = match marker {
            Marker::Of(id) if known.as_ref().is_some_and(|known| known.id == id) => id,
            Marker::Of(id) => match self.has_named(meta)? {
                Some(true) => id,
                None if known.is_none() && is_unused(objects)? => id,
                // The metadata is from before the store got this bucket. The claim decides whether it may catch up.
                None if is_claimed_by_store(objects, meta)? => id,
                _ => return Err(StoreError::Another { place }),
            },
            Marker::None => match self.has_named(meta)? {
                Some(false) => return Err(StoreError::Empty { place }),
                None if had_marker => return Err(StoreError::Empty { place }),
                _ => known.as_ref().map_or_else(|| new_id(entropy), |known| known.id),
            },
            Marker::Empty => {
                adopt_claim(objects, &place, meta)?;
                objects.delete(&key())?;
                new_id(entropy)
            }
        };
        // An operator who empties a bucket for a new store may leave the claims of the old one.
        if known.is_none() && is_unused(objects)? {
            adopt_claim(objects, &place, meta)?;
        }
        let is_there = matches!(marker, Marker::Of(_));
        let now = Known { is_created: true, id, place: place.to_string() };
        if !is_there {
            note(meta, &Known { is_created: false, ..now.clone() })?;
        }
        // If the marker exists, this tests that the store refuses to overwrite it.
        match objects.create(&key(), &[seal(id)]) {
            Err(ObjectError::Exists { .. }) if is_there => {}
            // An earlier try may have succeeded: our own, or a retry by a gateway.
            Err(error @ (ObjectError::Exists { .. } | ObjectError::Unknown { .. })) => {
                match find(objects, &place)? {
                    Marker::Of(found) if found == id => {}
                    Marker::Of(_) => return Err(StoreError::Another { place }),
                    Marker::None | Marker::Empty => return Err(error.into()),
                }
            }
            created => created?,
        }
        if known.as_ref() != Some(&now) {
            note(meta, &now)?;
        }
        let _known = self.is_known.set(());
        Ok(())
    }

    /// Whether the store has any of a sample of the objects that metadata references; `None` if
    /// metadata references none.
    fn has_named(&self, meta: &dyn MetaStore) -> Result<Option<bool>, StoreError> {
        let mut found = named(meta, keyspace::INDEX_HEADS.key(), |key, value| {
            let (_, log) = record::numbers_in(key).ok()?;
            let head = IndexHead::decode(value, crate::LogId(log)).ok()?;
            head.pieces.last().filter(|_| head.discarded_ms == 0).map(|piece| piece.object)
        })?;
        found.extend(named(meta, keyspace::OBJECTS.key(), |key, value| {
            let (run, sequence) = record::numbers_in(key).ok()?;
            let record = ObjectRecord::decode(value).ok()?;
            (record.state == ObjectState::Named).then_some(ObjectId { run, sequence })
        })?);
        for object in &found {
            if self.objects.head(&object.key())?.is_some() {
                return Ok(Some(true));
            }
        }
        Ok((!found.is_empty()).then_some(false))
    }
}

fn new_id(entropy: &dyn Entropy) -> u128 {
    (u128::from(entropy.next_u64()) << 64) | u128::from(entropy.next_u64())
}

/// A sample of the objects that the metadata records under `prefix` reference.
fn named(
    meta: &dyn MetaStore,
    prefix: Key,
    name: impl Fn(&Key, &Bytes) -> Option<ObjectId>,
) -> Result<Vec<ObjectId>, MetaError> {
    let mut named = Vec::new();
    let mut range = Some(KeyRange::under(prefix));
    while let Some(part) = range.filter(|_| named.len() < SAMPLE) {
        let page = meta.range(&part, PAGE_ITEMS_MAX)?;
        let found = page.items.iter().filter_map(|item| name(&item.key, &item.stored.value));
        named.extend(found.take(SAMPLE));
        range = page.next;
    }
    Ok(named)
}

impl GuardedStore for Marked {
    fn inner(&self) -> &dyn ObjectStore {
        &*self.objects
    }

    /// Refuses all requests unless it is the right store.
    fn admit(&self, request: Request, key: &ObjectKey) -> Result<(), ObjectError> {
        if self.is_known.get().is_none() {
            self.look().map_err(|error| error.refusing(request, key))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;

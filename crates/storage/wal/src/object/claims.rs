//! The claims of a store in its bucket, as numbered objects (docs/formats/ownership.md). `crate::ownership` decides when
//! they are written.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use thetis_meta::{KeyRange, MetaStore, Table, Write, keyspace, pages};
use thetis_object::envelope::{ENVELOPE_BYTES, Envelope};
use thetis_object::{ObjectError, ObjectKey, ObjectStore, Place};

use super::piece::ObjectId;
use super::record::{self, ObjectRecord, ObjectState, RunRecord};
use crate::ownership::{CLAIM_BYTES, Claim, ClaimPlace, OwnershipError};

const CLAIM: Envelope = Envelope { magic: *b"THTSCLAM", version: 1 };
const SURVEYED: Table<u64> = Table::binary(&keyspace::SURVEYED_RUNS);

/// Names the bucket among the parts of a store.
pub(super) const PART: &str = "bucket";

pub(crate) struct BucketClaims {
    objects: Arc<dyn ObjectStore>,
    place: Place,
    meta: Weak<dyn MetaStore>,
    /// Set once a listing has shown no claim beyond the expected one. A copy of a bucket that is kept up to date without
    /// deletions has old claims that lack their successors.
    has_no_gap: AtomicBool,
}

impl From<ObjectError> for OwnershipError {
    fn from(error: ObjectError) -> OwnershipError {
        OwnershipError::unavailable(error)
    }
}

/// Each claim has a hash of this text.
pub(crate) fn address(place: &Place) -> String {
    format!("the bucket {place}").trim_end_matches('/').to_owned()
}

/// The newest comes first in a listing, before the delete markers of a bucket with versions.
fn key(number: u64) -> ObjectKey {
    ObjectKey::new(format!("owner/{:016x}.tht", u64::MAX - number)).expect("two short segments")
}

fn read(objects: &dyn ObjectStore, key: &ObjectKey) -> Result<Option<Claim>, OwnershipError> {
    let damaged = |why: &dyn std::fmt::Display| {
        OwnershipError::Mismatch(format!(
            "the bucket's object {key} cannot be read: {why}. Delete it, and set data.restored to a new name"
        ))
    };
    let object = match objects.read(key, 0..(ENVELOPE_BYTES + CLAIM_BYTES) as u64) {
        Err(ObjectError::Missing { .. }) => return Ok(None),
        Err(error @ ObjectError::Range { .. }) => return Err(damaged(&error)),
        object => object?,
    };
    let (_, mut payload) = CLAIM.open(&object).map_err(|error| damaged(&error))?;
    Claim::decode(&mut payload).map(Some).ok_or_else(|| damaged(&"it has no claim"))
}

/// Skips what other programs have left among the claims, such as `.DS_Store`.
fn newest_key(objects: &dyn ObjectStore) -> Result<Option<ObjectKey>, ObjectError> {
    let prefix = ObjectKey::new("owner").expect("one short segment");
    let mut stray = None;
    loop {
        match objects.list(&prefix, stray.as_ref(), 1)?.objects.pop().map(|it| it.key) {
            Some(found) if !is_claim(&found) => stray = Some(found),
            found => return Ok(found),
        }
    }
}

fn is_claim(found: &ObjectKey) -> bool {
    let digits = found.as_str().trim_start_matches("owner/").trim_end_matches(".tht");
    u64::from_str_radix(digits, 16).is_ok_and(|it| key(u64::MAX - it) == *found)
}

/// The newest claim, for a store that does not know its number.
pub(super) fn newest(objects: &dyn ObjectStore) -> Result<Option<Claim>, OwnershipError> {
    let Some(key) = newest_key(objects)? else { return Ok(None) };
    let claim = read(objects, &key)?;
    claim
        .map(Some)
        .ok_or_else(|| OwnershipError::unavailable("the bucket's claim is being replaced"))
}

fn is_named(record: &Bytes) -> bool {
    ObjectRecord::decode(record).is_ok_and(|it| it.state == ObjectState::Named)
}

/// Of each run, the last object that is in use. Reads the records of all objects.
fn last_named_of_runs(meta: &dyn MetaStore) -> Result<Vec<ObjectId>, OwnershipError> {
    let mut last: Vec<ObjectId> = Vec::new();
    for page in pages(meta, KeyRange::under(keyspace::OBJECTS.key())) {
        let named = page?.into_iter().filter(|it| is_named(&it.stored.value));
        for (run, sequence) in named.filter_map(|it| record::numbers_in(&it.key).ok()) {
            last.pop_if(|it| it.run == run);
            last.push(ObjectId { run, sequence });
        }
    }
    Ok(last)
}

/// Records the last object that a recovery has found of the run whose claim it adopts.
pub(super) fn surveyed_until(last: ObjectId) -> Write {
    SURVEYED.put(SURVEYED.key().number(last.run), &last.sequence)
}

impl BucketClaims {
    pub(crate) fn new(
        objects: Arc<dyn ObjectStore>,
        place: Place,
        meta: &Arc<dyn MetaStore>,
    ) -> Self {
        BucketClaims {
            objects,
            place,
            meta: Arc::downgrade(meta),
            has_no_gap: AtomicBool::new(false),
        }
    }

    /// Whether a gap separates the claim `number` from a newer one. Lists the claims until that is disproved.
    fn is_before_gap(&self, number: u64) -> Result<bool, OwnershipError> {
        if self.has_no_gap.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let has_gap = newest_key(&*self.objects)?.is_some_and(|it| it < key(number));
        self.has_no_gap.store(!has_gap, Ordering::Relaxed);
        Ok(has_gap)
    }

    fn meta(&self) -> Result<Arc<dyn MetaStore>, OwnershipError> {
        self.meta.upgrade().ok_or_else(|| OwnershipError::unavailable("the store was closed"))
    }

    fn read(&self, number: u64) -> Result<Option<Claim>, OwnershipError> {
        read(&*self.objects, &key(number))
    }

    /// Whether the run of `last` has a later object. A listing, because those that followed at once may have been deleted.
    fn has_later(&self, last: ObjectId) -> Result<bool, OwnershipError> {
        let next = self.objects.list(&ObjectId::prefix(), Some(&last.key()), 1)?.objects.pop();
        Ok(next.and_then(|it| ObjectId::of(&it.key)).is_some_and(|it| it.run == last.run))
    }

    /// The first object of `run` that never had a metadata record.
    fn first_unrecorded(&self, run: u64) -> Result<ObjectId, OwnershipError> {
        let meta = self.meta()?;
        let stored = meta.get(&record::run_key(run))?;
        let counted = stored.and_then(|it| RunRecord::decode(&it.value).ok());
        let mut object = ObjectId { run, sequence: counted.map_or(0, |it| it.sequence) + 1 };
        while meta.get(&record::object_key(object))?.is_some() {
            object.sequence += 1;
        }
        Ok(object)
    }
}

impl ClaimPlace for BucketClaims {
    fn part(&self) -> &'static str {
        PART
    }

    fn address(&self) -> String {
        address(&self.place)
    }

    fn current(&self, expected: Option<&Claim>) -> Result<Option<Claim>, OwnershipError> {
        // SUBTLE: in this order. A claim is deleted only after its successor exists.
        if let Some(expected) = expected
            && self.read(expected.number() + 1)?.is_none()
            && let Some(found) = self.read(expected.number())?
            && !self.is_before_gap(found.number())?
        {
            return Ok(Some(found));
        }
        newest(&*self.objects)
    }

    fn replace(&self, old: Option<&Claim>, new: &Claim) -> Result<bool, OwnershipError> {
        let own = key(new.number());
        match self.objects.create(&own, &[CLAIM.seal(&new.encode())]) {
            Err(error @ (ObjectError::Exists { .. } | ObjectError::Unknown { .. })) => {
                match self.read(new.number())? {
                    Some(found) if found == *new => {}
                    Some(_) => return Ok(false),
                    None => return Err(error.into()),
                }
            }
            created => created?,
        }
        // The name is also free after its claim was deleted. But then the claim before it is gone too.
        let is_first = match old {
            Some(old) => self.read(old.number())? == Some(*old),
            None => newest(&*self.objects)? == Some(*new),
        };
        // It would look current to a copy that has it. Unless it is replaced, the next leader may be relying on it.
        if !is_first && newest(&*self.objects)?.is_some_and(|it| it.number() > new.number()) {
            self.objects.delete(&own)?;
        }
        Ok(is_first)
    }

    fn delete(&self, number: u64) -> Result<(), OwnershipError> {
        Ok(self.objects.delete(&key(number))?)
    }

    fn has_records(&self) -> Result<bool, OwnershipError> {
        Ok(!self.objects.list(&ObjectId::prefix(), None, 1)?.objects.is_empty())
    }

    fn has_grown_since_recovery(&self, claim: &Claim) -> Result<bool, OwnershipError> {
        let run = claim.opening();
        let surveyed = SURVEYED.get_if_readable(&*self.meta()?, &SURVEYED.key().number(run))?;
        let Some(sequence) = surveyed else { return Ok(false) };
        self.has_later(ObjectId { run, sequence })
    }

    fn lacks_recorded(&self, claim: &Claim) -> Result<bool, OwnershipError> {
        let next = self.first_unrecorded(claim.opening())?;
        // The copy is newer than the metadata, so the original may have deleted what it lacks.
        if self.has_later(ObjectId { sequence: next.sequence - 1, ..next })? {
            return Ok(false);
        }
        let meta = self.meta()?;
        for object in last_named_of_runs(&*meta)? {
            // The record again, because a leader may have deleted the object meanwhile.
            if self.objects.head(&object.key())?.is_none()
                && meta.get(&record::object_key(object))?.is_some_and(|it| is_named(&it.value))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// An object is recorded before it is created.
    fn has_unrecorded(&self, claim: &Claim) -> Result<bool, OwnershipError> {
        let object = self.first_unrecorded(claim.opening())?;
        // Again, because the run may still be going on.
        Ok(self.objects.head(&object.key())?.is_some()
            && self.first_unrecorded(object.run)? == object)
    }
}

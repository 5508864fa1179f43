//! The ownership of a part that copies of a store can reach too: a bucket or BookKeeper. Owns the decision whether the
//! store may use the part, and the order of the writes that prove it (invariant OWN-PARTS).

use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_meta::Guard;
use thetis_types::invariant;
use thetis_types::sync::Mutex;

use super::claim::{ClaimOrigin, ClaimRecord};
use super::{Behind, Claim, Identity, OwnershipError, hash};

/// How long a check or a proof of ownership is relied on.
const TRUSTED_FOR: Duration = Duration::from_secs(8);

/// How often a restore tries to take a part whose holder still runs, and advances its claim.
const TAKEOVER_ATTEMPTS_MAX: usize = 10;

/// Where a part keeps its claim. Every call may be repeated after an error.
pub trait ClaimPlace: Send + Sync {
    /// The kind of part, in the key of its metadata record.
    fn part(&self) -> &'static str;

    /// The part and its address, for messages.
    fn address(&self) -> String;

    /// The newest claim, which is probably `expected`.
    ///
    /// # Errors
    /// The part did not respond, or its claim is damaged.
    fn current(&self, expected: Option<&Claim>) -> Result<Option<Claim>, OwnershipError>;

    /// Puts `new` in the place of `old` by a conditional write. Returns true if that has happened, now or earlier, and
    /// false if another claim is there.
    ///
    /// # Errors
    /// The part did not respond; the write may still happen.
    fn replace(&self, old: Option<&Claim>, new: &Claim) -> Result<bool, OwnershipError>;

    /// Deletes the replaced claim with this number, in a part that keeps each claim apart. Called in rising order.
    ///
    /// # Errors
    /// The part did not respond.
    fn delete(&self, number: u64) -> Result<(), OwnershipError> {
        let _ = number;
        Ok(())
    }

    /// Whether the part has records that restored metadata may lack, although it has no claim.
    ///
    /// # Errors
    /// The part did not respond.
    fn has_records(&self) -> Result<bool, OwnershipError> {
        Ok(false)
    }

    /// [`ClaimPlace::has_unrecorded`] for a claim that a recovery has adopted.
    ///
    /// # Errors
    /// The part or the metadata did not respond.
    fn has_grown_since_recovery(&self, claim: &Claim) -> Result<bool, OwnershipError> {
        let _ = claim;
        Ok(false)
    }

    /// Whether the part was copied before the last records that the metadata has with `claim`.
    ///
    /// # Errors
    /// The part or the metadata did not respond.
    fn lacks_recorded(&self, claim: &Claim) -> Result<bool, OwnershipError> {
        let _ = claim;
        Ok(false)
    }

    /// Whether the holder of `claim` has stored something that the metadata lacks.
    ///
    /// # Errors
    /// The part or the metadata did not respond.
    fn has_unrecorded(&self, claim: &Claim) -> Result<bool, OwnershipError> {
        let _ = claim;
        Ok(false)
    }
}

/// How a part relates to the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// They fit.
    Current,
    /// They fit, but the store is a copy, and the original may be running.
    InUse,
    /// The part has changed since the metadata was copied. The guard holds until the store has taken the part.
    Newer(Option<Guard>),
    /// The part lacks the store's last claim, or records that came after it.
    Older,
}

/// A store's hold on one part.
pub struct Owner {
    identity: Arc<Identity>,
    place: Box<dyn ClaimPlace>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` until the part is compared with the metadata, and again after any failure.
    record: Option<ClaimRecord>,
    /// Claims with lower numbers are deleted.
    kept_from: u64,
    checked: Option<Moment>,
    proved: Option<Moment>,
    is_released: bool,
}

/// By both clocks, because the monotonic one stops while a machine is suspended.
type Moment = (Duration, i64);

impl Owner {
    /// Does no I/O.
    #[must_use]
    pub fn new(identity: Arc<Identity>, place: Box<dyn ClaimPlace>) -> Owner {
        Owner { identity, place, state: Mutex::default() }
    }

    /// Compares the part with the metadata, and changes neither. Another node may be advancing the claim.
    ///
    /// # Errors
    /// One of the two did not respond.
    pub fn standing(&self) -> Result<Standing, OwnershipError> {
        Ok(self.compare()?.0)
    }

    /// Fails as [`Owner::admit`] would, but changes nothing.
    ///
    /// # Errors
    /// As [`Owner::admit`].
    pub fn check_admission(&self) -> Result<(), OwnershipError> {
        match self.compare()? {
            (Standing::Current, ..) => Ok(()),
            (standing, record, found) => self.judge(&standing, &record, found).map(drop),
        }
    }

    /// Decides whether the store may use the part, before its engine reads the metadata. If the metadata has to catch
    /// up, this takes the part, and writes [`Behind`].
    ///
    /// # Errors
    /// The part is not the store's, or did not respond. Nothing in it was changed.
    pub fn admit(&self) -> Result<(), OwnershipError> {
        let mut state = self.state.lock();
        for _ in 0..TAKEOVER_ATTEMPTS_MAX {
            let (standing, record, found) = self.compare()?;
            if standing == Standing::Current {
                // The journal may have shown what this part does not.
                if Behind::read(&*self.identity.meta()?)? == Some(Behind::Restored) {
                    self.identity.claimant.catch_up_cluster()?;
                }
                state.record = Some(record);
                return Ok(());
            }
            let behind = self.judge(&standing, &record, found)?;
            state.record = Some(self.adopt(record, found, behind)?);
            match self.advance(&mut state, true) {
                // Another claim came first, and is judged in its turn.
                Err(OwnershipError::Mismatch(_)) => {}
                outcome => return outcome,
            }
        }
        Err(OwnershipError::Mismatch(format!(
            "{} was not taken over, because another copy of this store keeps claiming it. Stop that copy, and start again",
            self.place.address()
        )))
    }

    /// Records that the metadata has to catch up, and that the store's next claim follows `found`.
    fn adopt(
        &self,
        mut record: ClaimRecord,
        found: Option<Claim>,
        behind: Behind,
    ) -> Result<ClaimRecord, OwnershipError> {
        tracing::warn!(part = self.place.address(), "the metadata catches up");
        if behind == Behind::Restored {
            self.identity.claimant.catch_up_cluster()?;
        }
        let meta = self.identity.meta()?;
        behind.write(&*meta)?;
        record.origin = found.map_or(ClaimOrigin::Own, |_| ClaimOrigin::Adopted);
        record.write(&*meta, found, None)?;
        Ok(record)
    }

    /// Call before anything is added to the part. Takes the claim if this opening lacks it, and otherwise rereads it
    /// every few seconds.
    ///
    /// # Errors
    /// The store does not own the part, or that is not known.
    pub fn check(&self) -> Result<(), OwnershipError> {
        let mut state = self.state.lock();
        if self.is_recent(state.checked) {
            return Ok(());
        }
        let now = self.now();
        if state.checked.is_some() {
            state.record = None;
        }
        let is_own = self.record(&mut state)?.confirmed.is_some_and(|it| self.is_own(&it));
        if !is_own {
            return self.advance(&mut state, true);
        }
        state.checked = Some(now);
        Ok(())
    }

    /// Call before anything is deleted from the part. Advances the claim, unless this round of deletions has done so
    /// in the last seconds.
    ///
    /// # Errors
    /// As [`Owner::check`].
    pub fn prove(&self) -> Result<(), OwnershipError> {
        let mut state = self.state.lock();
        if self.is_recent(state.proved) { Ok(()) } else { self.advance(&mut state, true) }
    }

    /// [`Owner::prove`], without relying on a recent proof.
    ///
    /// # Errors
    /// As [`Owner::check`].
    pub fn prove_anew(&self) -> Result<(), OwnershipError> {
        self.advance(&mut self.state.lock(), true)
    }

    /// Advances the claim in the name of its holder, which does not respond. Only the number changes, so this takes nothing
    /// over, but it makes earlier copies of the metadata recognisable.
    ///
    /// # Errors
    /// As [`Owner::check`].
    pub fn renew(&self) -> Result<(), OwnershipError> {
        let mut state = State::default();
        let record = self.record(&mut state)?;
        self.complete(record)?;
        let Some(old) = record.confirmed.filter(|_| record.origin == ClaimOrigin::Own) else {
            return Ok(());
        };
        record.write(
            &*self.identity.meta()?,
            Some(old),
            Some(Claim { number: old.number + 1, ..old }),
        )?;
        self.complete(record)
    }

    /// Makes the next [`Owner::prove`] write a new claim.
    pub fn begin_round(&self) {
        self.state.lock().proved = None;
    }

    /// Records that the store is being closed in order, so that a copy of it may go on.
    ///
    /// # Errors
    /// As [`Owner::check`].
    pub fn release(&self) -> Result<(), OwnershipError> {
        let mut state = self.state.lock();
        state.is_released = true;
        self.advance(&mut state, false)
    }

    /// Why the metadata may catch up with a part that is not [`Standing::Current`], or the refusal.
    fn judge(
        &self,
        standing: &Standing,
        record: &ClaimRecord,
        found: Option<Claim>,
    ) -> Result<Behind, OwnershipError> {
        let claimant = &self.identity.claimant;
        // The metadata's name counts too: the original may have had another restore since this copy was made.
        let is_declared = claimant.is_restore(0)
            && found.iter().chain(&record.confirmed).all(|it| claimant.is_restore(it.restored));
        let is_successor =
            |claim: Claim| self.identity.has_seen(claim.stamp) && !self.may_be_twin(record, &claim);
        let is_copy_of_part = || match record.confirmed {
            Some(claim) if found.is_none() && claim.place != self.hash() => {
                self.place.lacks_recorded(&claim).map(|lacks| !lacks)
            }
            _ => Ok(false),
        };
        Ok(match standing {
            Standing::Newer(_) | Standing::InUse if is_declared => Behind::Restored,
            Standing::Newer(_) if self.is_older_than_journal(found) => {
                return Err(OwnershipError::Mismatch(format!(
                    "the metadata is from a backup, and {} is older than the journal too. Put the current one back, or \
                     name the address that the store used last. To go on without its newer records, whose offsets are \
                     then used again, set data.restored to a new name",
                    self.place.address()
                )));
            }
            Standing::Newer(_)
                if found.is_some_and(|it| self.has_adopted(record, &it))
                    || found.is_some_and(is_successor) =>
            {
                Behind::Restored
            }
            Standing::Older if is_declared || is_copy_of_part()? => Behind::OtherBucket,
            _ => return Err(self.mismatch(standing, record, found)),
        })
    }

    /// Whether a part with the claim `found` lacks one that the journal knows. Restored metadata cannot tell.
    fn is_older_than_journal(&self, found: Option<Claim>) -> bool {
        let last = self.identity.claims_at_restore.get().and_then(|it| it.get(self.place.part()));
        last.is_some_and(|&(place, number)| {
            found.is_none_or(|it| it.place != place || it.number < number)
        })
    }

    /// Whether a recovery has made this store the successor of the holder of `claim`. An original that has started again
    /// since is not lost.
    fn has_adopted(&self, record: &ClaimRecord, claim: &Claim) -> bool {
        let is_this_part = match record.origin {
            ClaimOrigin::Own | ClaimOrigin::Forked => false,
            ClaimOrigin::Adopted => true,
            ClaimOrigin::AdoptedFromCopy { place } => place == self.hash(),
        };
        is_this_part
            && !self.identity.claimant.is_command
            && record.confirmed.is_some_and(|it| it.opening() == claim.opening())
    }

    /// For a part whose claim `found` the metadata does not know: whether the metadata has a later one.
    fn is_older(&self, found: Option<Claim>, confirmed: Option<Claim>) -> bool {
        match (found, confirmed) {
            // Claims at two addresses are counted apart, so only the journal knows their order. One that it has not seen
            // is another copy's.
            (Some(found), Some(confirmed)) if confirmed.place != self.hash() => {
                let order = |it: Claim| (it.stamp.generation, it.number);
                self.identity.has_seen(found.stamp) && order(found) < order(confirmed)
            }
            _ => found.map(|it| it.number) < confirmed.map(|it| it.number),
        }
    }

    fn compare(&self) -> Result<(Standing, ClaimRecord, Option<Claim>), OwnershipError> {
        let read = || ClaimRecord::read(&*self.identity.meta()?, self.place.part());
        let mut record = read()?;
        let found = self.place.current(record.confirmed.as_ref())?;
        if !record.explains(found) {
            let version = std::mem::replace(&mut record, read()?).version;
            if record.version != version {
                return Err(OwnershipError::unavailable("another node is advancing the claim"));
            }
        }
        let newer = || {
            Standing::Newer(
                record.version.map(|version| Guard { key: record.key().clone(), version }),
            )
        };
        let standing = match found {
            _ if !record.explains(found) => match self.is_older(found, record.confirmed) {
                true => Standing::Older,
                false => newer(),
            },
            // An earlier release has written it, so only the operator knows of a restore.
            None if record.version.is_none()
                && self.identity.claimant.is_restore(0)
                && self.place.has_records()? =>
            {
                newer()
            }
            Some(claim) if self.is_own(&claim) => Standing::Current,
            _ if self.is_older_than_journal(found) => newer(),
            None => Standing::Current,
            Some(claim) if self.has_adopted(&record, &claim) => {
                match self.place.has_grown_since_recovery(&claim)? {
                    true => newer(),
                    false => Standing::Current,
                }
            }
            Some(_) if record.origin.is_adopted() && found == record.confirmed => Standing::InUse,
            Some(claim) if self.place.has_unrecorded(&claim)? => newer(),
            Some(claim)
                if !self.identity.claimant.has_replaced(&claim)
                    && self.may_be_twin(&record, &claim) =>
            {
                Standing::InUse
            }
            // A claim does not advance with each object, so a copy of the part may have it without all records.
            Some(claim) if claim.place != self.hash() && self.place.lacks_recorded(&claim)? => {
                Standing::Older
            }
            Some(_) => Standing::Current,
        };
        Ok((standing, record, found))
    }

    /// The metadata record, if the part fits it. An engine that is open cannot catch up.
    fn record<'a>(&self, state: &'a mut State) -> Result<&'a mut ClaimRecord, OwnershipError> {
        match state.record.take() {
            Some(record) => Ok(state.record.insert(record)),
            None => match self.compare()? {
                (Standing::Current, record, _) => Ok(state.record.insert(record)),
                (standing, record, found) => Err(self.mismatch(&standing, &record, found)),
            },
        }
    }

    fn advance(&self, state: &mut State, is_held: bool) -> Result<(), OwnershipError> {
        let now = self.now();
        // Another node may have renewed the claim.
        let stored = Claim::confirmed_number(self.place.part(), &*self.identity.meta()?)?;
        state.record.take_if(|it| it.confirmed.map(|it| it.number) != stored);
        self.record(state)?;
        let mut record = state.record.take().expect("it was just read");
        (state.checked, state.proved) = (None, None);
        // SUBTLE: an earlier process's write of the announced claim may still arrive, so no other may take its number.
        self.complete(&mut record)?;
        let old = record.confirmed;
        state.kept_from = old.map_or(1, |it| it.kept_from.max(state.kept_from.min(it.number)));
        let new = Claim {
            store: self.identity.id()?,
            number: old.map_or(1, |it| it.number + 1),
            kept_from: state.kept_from,
            stamp: self.identity.stamp(),
            restored: self.identity.claimant.last_restore(old.map_or(0, |it| it.restored)),
            place: self.hash(),
            is_held: is_held && !state.is_released,
            holder: self.identity.claimant.holder,
        };
        record.write(&*self.identity.meta()?, old, Some(new))?;
        self.complete(&mut record)?;
        if let Some(log) = self.identity.stamp_log.get().and_then(Weak::upgrade) {
            log.write_claim(self.place.part(), &new);
        }
        // What stays is deleted the next time.
        while state.kept_from < new.number && self.place.delete(state.kept_from).is_ok() {
            state.kept_from += 1;
        }
        state.record = Some(record);
        (state.checked, state.proved) = (Some(now), Some(now));
        Ok(())
    }

    /// Stores the announced claim in the part, and confirms it.
    fn complete(&self, record: &mut ClaimRecord) -> Result<(), OwnershipError> {
        let Some(new) = record.announced else { return Ok(()) };
        let next = record.confirmed.map_or(1, |it| it.number + 1);
        invariant!("OWN-PARTS", new.number == next, "claim {} is not {next}", new.number)
            .map_err(|broken| OwnershipError::Mismatch(broken.to_string()))?;
        if !self.place.replace(record.confirmed.as_ref(), &new)? {
            let (standing, record, found) = self.compare()?;
            return Err(self.mismatch(&standing, &record, found));
        }
        record.origin = ClaimOrigin::Own;
        record.write(&*self.identity.meta()?, Some(new), None)
    }

    /// Whether the holder of `claim` may be the original of which this store is a copy.
    fn may_be_twin(&self, record: &ClaimRecord, claim: &Claim) -> bool {
        let claimant = &self.identity.claimant;
        claimant.may_be_twin(claim)
            || record.origin == ClaimOrigin::Forked && claimant.may_run_elsewhere(claim)
    }

    fn is_own(&self, claim: &Claim) -> bool {
        claim.stamp.opening == self.identity.opening
    }

    fn hash(&self) -> u64 {
        hash(self.place.address().as_bytes())
    }

    fn now(&self) -> Moment {
        (self.identity.clock.monotonic(), self.identity.clock.wall_ms())
    }

    fn is_recent(&self, moment: Option<Moment>) -> bool {
        let (now, now_ms) = self.now();
        moment.is_some_and(|(at, at_ms)| {
            now.saturating_sub(at).max(Duration::from_millis(now_ms.abs_diff(at_ms))) < TRUSTED_FOR
        })
    }

    fn mismatch(
        &self,
        standing: &Standing,
        record: &ClaimRecord,
        found: Option<Claim>,
    ) -> OwnershipError {
        const COPY: &str = "Give a copy for tests a bucket of its own; ledgers cannot be copied. If this one is to replace \
                            the original, stop the original and set data.restored to a new name";
        let address = self.place.address();
        let is_twin = found.is_some_and(|it| it.is_held && self.may_be_twin(record, &it));
        OwnershipError::Mismatch(match standing {
            Standing::Current => {
                return OwnershipError::unavailable("another node has advanced the claim");
            }
            Standing::Older => format!(
                "{address} lacks this store's last claim or records: it is an older copy, was emptied or is not mounted, or \
                 the store has run with another address since. Put the current one back. To go on with this one, and \
                 without the records that it lacks, set data.restored to a new name"
            ),
            Standing::Newer(_)
                if !is_twin && found.is_some_and(|it| self.identity.has_seen(it.stamp)) =>
            {
                format!("the metadata is older than {address}; restart, and it catches up")
            }
            // Its holder had no local journal, left it unused, or could not write to it.
            Standing::Newer(_) if !is_twin && found.is_some_and(|it| it.stamp.generation == 0) => {
                format!(
                    "{address} is newer than the metadata, and no local journal tells why. Either the metadata was restored: \
                 then set data.restored to a new name, and it catches up. Or it was used by another copy of this store. {COPY}"
                )
            }
            Standing::Newer(_) if !is_twin => format!(
                "{address} was used by another copy of this store, after this data directory or its metadata was \
                 copied. {COPY}"
            ),
            Standing::InUse if self.identity.claimant.is_command => format!(
                "{address} was last used from another data directory, of which this one is a copy. Run the command on the \
                 original. If the directory has moved here or was recovered, start its node once"
            ),
            Standing::InUse if !is_twin => format!(
                "{address} may be the original's: this data directory was recovered from a copy of it, at another address. {COPY}"
            ),
            Standing::Newer(_) | Standing::InUse => format!(
                "{address} is in use by this store in another data directory, which was not shut down. It may still \
                 run, or have later records. {COPY}"
            ),
        })
    }
}

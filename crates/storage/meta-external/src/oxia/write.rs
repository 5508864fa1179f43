//! Writes with guards on a store whose conditions see only the key that is written.
//!
//! A writer reads its keys, decides, and changes each only if it still has the *stamp* that was read. Before that, a
//! guarded writer *announces* keys and stamps in the guard's row, which works only while the guard holds. A writer
//! that changes a row with announcements *cancels* them in the same request, by giving those keys new stamps. So a guarded
//! write happens before its guard changes, or never.
//!
//! SUBTLE: an absent key has no stamp that could be changed for good. The old owner's creation is delayed, the new owner
//! creates and deletes the key, and the creation arrives and wins. So a guarded creation replaces a *placeholder*, which
//! readers skip.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use thetis_meta::{Change, Version, Write, WriteOutcome};

use super::row::{Announced, Row, Slot, version};
use super::{Oxia, wire};
use crate::{REQUEST_BYTES_MAX, REQUEST_WRITES_MAX, StoreId, Trouble, Written};

/// How often a write begins again because another node changed a row after it was read.
const CONFLICTS_MAX: usize = 1000;

/// A write on its way.
struct Step<'a> {
    write: &'a Write,
    slot: Slot,
    outcome: &'a mut Option<WriteOutcome>,
}

impl Oxia {
    pub(super) async fn write_first(
        &self,
        id: StoreId,
        writes: &[Write],
    ) -> Result<Written, Trouble> {
        let writes = &writes[..together(writes)];
        // Writers of this node would only cancel each other.
        let contested = writes[0].guard.as_ref().map_or(&writes[0].key, |guard| &guard.key);
        let [turn, ..] =
            BuildHasherDefault::<DefaultHasher>::new().hash_one(contested).to_le_bytes();
        let turn = tokio::time::timeout(self.timeout, self.turns[usize::from(turn)].lock()).await;
        let _turn =
            turn.map_err(|_| Trouble::Unreachable("earlier writes still wait for it".to_owned()))?;
        let (mut outcomes, mut at) = (vec![None; writes.len()], Version(0));
        for _ in 0..CONFLICTS_MAX {
            match self.attempt(id, writes, &mut outcomes).await {
                Ok(position) => at = at.max(position),
                Err(trouble) if at == Version(0) => return Err(trouble),
                Err(trouble) => {
                    return Err(Trouble::Unanswered(format!(
                        "after a part of the writes, it {trouble}"
                    )));
                }
            }
            if let Some(outcomes) = outcomes.iter().cloned().collect() {
                return Ok(Written { outcomes, at });
            }
        }
        Err(Trouble::Unanswered(format!("other nodes came first {CONFLICTS_MAX} times")))
    }

    /// Tries the writes that have no outcome yet. Returns the position of the request with their changes, or zero.
    async fn attempt(
        &self,
        id: StoreId,
        writes: &[Write],
        outcomes: &mut [Option<WriteOutcome>],
    ) -> Result<Version, Trouble> {
        let guard = writes[0].guard.as_ref();
        let keys = writes.iter().map(|write| &write.key).chain(guard.map(|guard| &guard.key));
        let keys: Vec<String> = keys.map(|key| self.keys.text(key)).collect();
        let mut slots = self.read(id, keys).await?;
        let guarding = guard.and_then(|_| slots.pop());
        let is_fenced = guard.map(|it| it.version) != guarding.as_ref().and_then(Slot::version);
        let mut steps = Vec::new();
        let all = writes.iter().zip(slots).zip(outcomes);
        for ((write, slot), outcome) in all.filter(|(_, outcome)| outcome.is_none()) {
            if is_fenced {
                *outcome = Some(WriteOutcome::Fenced);
            } else if write.condition.holds(slot.version()) {
                steps.push(Step { write, slot, outcome });
            } else {
                *outcome = Some(WriteOutcome::Lost { current: slot.stored() });
            }
        }
        let Some(first) = steps.first() else { return self.confirm().await.map(|()| Version(0)) };
        // The stamp of a key that guards itself says it all.
        if let Some(guarding) = guarding.filter(|it| it.key != first.slot.key)
            && !(self.hold_places(&mut steps).await?
                && self.announce(id, &guarding, &steps).await?)
        {
            return Ok(Version(0));
        }
        self.apply(id, steps).await
    }

    /// Gives each key that is to be created a placeholder. Returns whether all got one.
    async fn hold_places(&self, steps: &mut [Step<'_>]) -> Result<bool, Trouble> {
        let creates = |step: &&mut Step| {
            step.slot.stamp == wire::ABSENT && step.write.change != Change::Delete
        };
        let creations: Vec<&mut Step> = steps.iter_mut().filter(creates).collect();
        if creations.is_empty() {
            return Ok(true);
        }
        let puts = creations.iter().map(|step| step.slot.rewrite(Vec::new())).collect();
        let answer = self.change(wire::WriteRequest { puts, ..Default::default() }).await?;
        for (step, put) in creations.into_iter().zip(answer.puts) {
            let Some(stamp) = put.done() else { return Ok(false) };
            step.slot.stamp = stamp;
        }
        Ok(true)
    }

    /// Returns whether the steps may be applied.
    async fn announce(
        &self,
        id: StoreId,
        guarding: &Slot,
        steps: &[Step<'_>],
    ) -> Result<bool, Trouble> {
        let mut request = self.cancel(id, guarding.row.announced.clone()).await?;
        // Cancelling may change stamps that the steps rely on. Then only some would fail, out of order.
        let is_settled = request.puts.is_empty();
        let present =
            steps.iter().map(|step| &step.slot).filter(|it| is_settled && it.stamp != wire::ABSENT);
        let announced =
            present.map(|slot| Announced { key: slot.key.clone(), stamp: slot.stamp }).collect();
        request.puts.push(guarding.rewrite(announced));
        let answer = self.change(request).await?;
        Ok(is_settled && answer.puts.last().and_then(wire::Record::done).is_some())
    }

    /// A request after which none of these writes can happen any more.
    async fn cancel(
        &self,
        id: StoreId,
        announced: Vec<Announced>,
    ) -> Result<wire::WriteRequest, Trouble> {
        let mut request = wire::WriteRequest::default();
        if !announced.is_empty() {
            let keys = announced.iter().map(|it| it.key.clone()).collect();
            let slots = self.read(id, keys).await?;
            let open = slots.iter().zip(announced).filter(|(slot, it)| slot.stamp == it.stamp);
            request.puts.extend(open.map(|(slot, _)| slot.rewrite(slot.row.announced.clone())));
        }
        Ok(request)
    }

    async fn apply(&self, id: StoreId, steps: Vec<Step<'_>>) -> Result<Version, Trouble> {
        let announced = steps.iter().flat_map(|step| step.slot.row.announced.clone()).collect();
        let mut request = self.cancel(id, announced).await?;
        let cancelled = request.puts.len();
        let count = || wire::Put::new(self.keys.counter(), Bytes::new(), None);
        for Step { write, slot, .. } in &steps {
            if let Change::Put { value, lease } = &write.change {
                let row = Row { value: Some(value.to_vec()), token: write.token, ..Row::default() };
                request.puts.push(slot.put(&row, lease.map(|lease| lease.0.cast_signed())));
            } else {
                request.puts.push(count());
                request.deletes.push(slot.delete());
            }
        }
        // Watchers tell real changes from announcements by this.
        request.puts.push(count());
        let mut answer = self.change(request).await?;
        let at = answer.puts.pop().and_then(|put| put.done()).ok_or_else(Trouble::incomplete)?;
        let mut deletes = answer.deletes.iter();
        for (step, put) in steps.into_iter().zip(&answer.puts[cancelled..]) {
            let delete = (step.write.change == Change::Delete).then(|| deletes.next()).flatten();
            *step.outcome = match (delete.unwrap_or(put).status, put.done(), step.write.lease()) {
                (wire::OK | wire::NO_KEY, Some(stamp), _) => {
                    Some(WriteOutcome::Done { version: version(stamp) })
                }
                (wire::SESSION_ENDED, _, Some(lease)) => Some(WriteOutcome::NoLease { lease }),
                (wire::OTHER_STAMP, ..) => None,
                _ => return Err(Trouble::incomplete()),
            };
        }
        Ok(version(at))
    }
}

/// How many of the first writes can share a request. They have one guard, so they are cancelled all together, and
/// different keys. Only a write whose key another caller changes meanwhile is tried again after its neighbours.
fn together(writes: &[Write]) -> usize {
    let (mut keys, mut bytes) = (HashSet::new(), 0);
    let guard = &writes[0].guard;
    keys.extend(guard.as_ref().map(|guard| &guard.key));
    for (place, write) in writes.iter().enumerate() {
        if let Change::Put { value, .. } = &write.change {
            bytes += value.len();
        }
        let is_full = place == usize::from(REQUEST_WRITES_MAX) || bytes > REQUEST_BYTES_MAX;
        if is_full || write.guard != *guard || !keys.insert(&write.key) {
            return place.max(1);
        }
    }
    writes.len()
}

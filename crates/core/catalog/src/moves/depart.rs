//! The steps of a move in the shard that a partition leaves. Owns their order, and the one write that commits the move.

use std::sync::Arc;

use thetis_meta::{Condition, Guard, MetaError, Refusal, Write, WriteOutcome, keyspace};
use thetis_stream::{Departure, NextPart, Store, Stream, reserve_parts};
use thetis_types::{ShardId, StreamId, planted};

use super::record::{StoredPlace, place_key};
use super::{MoveRequest, Place};
use crate::{CatalogError, Moves, Topic, invariants};

/// What a move adds to the leader epoch. Clients ignore a lower epoch than they know, and a node that has not heard of the
/// move goes on telling that of the old shard, which may still rise.
const EPOCH_STEP: u32 = 1_024;

/// How often a commit whose response was lost is sent at once. After that, [`Moves::follow_places`] sends it.
const COMMIT_TRIES_MAX: u32 = 3;

/// The write that commits a move, and the streams that stay closed until its outcome is known.
pub(super) struct Commit {
    stored: StoredPlace,
    write: Write,
    /// The partition's, then that of its view.
    departures: Vec<Departure>,
    may_have_happened: bool,
}

/// What is known of a commit.
enum Verdict {
    /// The partition does not go on here: it has moved, is deleted, or the shard has another leader.
    Left(Result<(), CatalogError>),
    Stays(CatalogError),
    Open(CatalogError),
}

impl Moves {
    /// Moves a partition that this node serves. Blocks until its next leader may serve it. To the shard that it is in, it only
    /// takes the request's replicas, and whether to drain.
    ///
    /// # Errors
    /// The partition has not moved, and goes on here. After an unknown outcome of metadata it takes no records until that is
    /// known, which [`Moves::follow_places`] sees to.
    pub fn move_now(
        &self,
        topic: &Topic,
        stream: &Stream,
        request: &MoveRequest,
    ) -> Result<(), CatalogError> {
        let not_led = || CatalogError::not_moved(true, "this node does not lead it");
        let shard = stream.part().shard();
        let store = self.registry.shards.store(shard).ok_or_else(not_led)?;
        let guard = self.leadership.shard_guard(shard).map_err(|_| not_led())?;
        let before = self.registry.shards.places.known(stream.id());
        // Last, so that the others belong to the term and the part of this handle.
        if !self.registry.serves(stream) {
            return Err(not_led());
        }
        self.check_target(request.to, request.to == shard)?;
        if request.to == shard {
            return self.change_place(topic, stream, request, guard);
        }
        if self.registry.view().is_unconfirmed(request.to) {
            let why = format!("{} has not opened its journal yet; try again", request.to);
            return Err(CatalogError::not_moved(true, why));
        }
        let _settled = self.settle_consumers(std::slice::from_ref(stream));
        let mut commit = self.depart(topic, stream, &store, request)?;
        let condition = match before {
            _ if planted("move: the place is written without a condition") => Condition::Any,
            Some(before) => Condition::Version(before.version),
            None => Condition::Absent,
        };
        let guard = guard.filter(|_| !planted("move: the commit is not guarded by the term"));
        commit.write = Write { guard, ..commit.write.only_if(condition) };
        self.settle(commit)
    }

    /// All steps before the commit. After a failure the streams go on.
    fn depart(
        &self,
        topic: &Topic,
        stream: &Stream,
        store: &Store,
        request: &MoveRequest,
    ) -> Result<Commit, CatalogError> {
        let hooks = self.hooks.all();
        let is_here = |name: &&String| hooks.iter().any(|hooks| hooks.name() == *name);
        if let Some(name) = self.hooks.protocols()?.iter().find(|name| !is_here(name)) {
            let why = format!("{name} has not started on its leader");
            return Err(CatalogError::not_moved(true, why));
        }
        let entropy = &*self.registry.environment().entropy;
        let parts =
            reserve_parts(request.to, &self.registry.environment().meta_of(request.to), entropy)?;
        // Ahead, so that little is left for the pause.
        self.hooks.prepare_removal(topic, stream)?;
        if !planted("move: the source does not flush") {
            stream.flush()?;
        }

        let mut departures = vec![stream.depart()?];
        // Only now: retention may have created the view, and trimmed what it has copied there.
        departures.extend(store.view_of(stream.part())?.map(|view| view.depart()).transpose()?);
        self.hooks.prepare_removal(topic, stream)?;
        departures.iter().try_for_each(Departure::close)?;
        let place = self.next_place(stream, parts[0], request);
        let has_handover = self.handovers.write(topic, stream, &place, &hooks)?;
        let next = |(it, part): (&Departure, _)| NextPart { part, record: it.next_record(part) };
        let stored = StoredPlace {
            stream: stream.id(),
            topic: topic.id,
            name: topic.name.clone(),
            place,
            has_handover,
            next: departures.iter().zip(parts).map(next).collect(),
        };
        invariants::check_continued(&self.registry.shards, stream, stored.place.first_offset)?;
        for (departure, next) in departures.iter().zip(&stored.next) {
            let start = next.record.checkpoint.end;
            invariants::check_continued(&self.registry.shards, departure.stream(), start)?;
        }
        let write = Write::put(stored.key(), stored.encode());
        Ok(Commit { stored, write, departures, may_have_happened: false })
    }

    fn next_place(&self, stream: &Stream, part: StreamId, request: &MoveRequest) -> Place {
        let view = self.registry.view();
        let (_, epoch) = view.leader_of(stream.id());
        let epoch_there = view.shards.get(&request.to).map_or(0, |shard| shard.epoch);
        Place {
            part,
            moves: view.place(stream.id()).moves.saturating_add(1),
            epoch_offset: i64::from(epoch) + i64::from(EPOCH_STEP) - i64::from(epoch_there),
            first_epoch: epoch.saturating_add(EPOCH_STEP / 2),
            first_offset: stream.committed_end(),
            replicas: request.replicas.clone(),
            drains: request.drains,
        }
    }

    /// Sends a commit until its outcome is known, or keeps it for later.
    fn settle(&self, mut commit: Commit) -> Result<(), CatalogError> {
        let mut tries = 0;
        let (stream, part) = (commit.stored.stream, commit.stored.place.part);
        loop {
            tries += 1;
            match self.send(&mut commit) {
                Verdict::Left(outcome) => {
                    commit.departures.iter().for_each(|it| it.stream().leave());
                    if let Err(error) = self.arrivals.apply_due_places() {
                        tracing::debug!(%stream, %error, "a move is not followed here yet");
                    }
                    if outcome.is_ok() {
                        tracing::info!(topic = commit.stored.name, %stream, to = %part.shard(), "moved a partition");
                        let moves = commit.stored.place.moves;
                        self.handovers.try_remove(stream, |at, its| at > moves || its == part);
                    }
                    return outcome;
                }
                Verdict::Stays(error) => {
                    drop(commit);
                    self.handovers.try_remove(stream, |_, its| its != part);
                    return Err(error);
                }
                Verdict::Open(error)
                    if planted("move: the source resumes after a lost response") =>
                {
                    return Err(error);
                }
                Verdict::Open(error) if tries == COMMIT_TRIES_MAX => {
                    self.unsettled.lock().push(commit);
                    return Err(error);
                }
                Verdict::Open(_) => {}
            }
        }
    }

    /// Goes on with the commits whose outcome is not known.
    pub(super) fn settle_commits(&self) {
        let unsettled = std::mem::take(&mut *self.unsettled.lock());
        for commit in unsettled {
            let stream = commit.stored.stream;
            if let Err(error) = self.settle(commit) {
                tracing::warn!(%stream, %error, "a move is not done");
            }
        }
    }

    fn send(&self, commit: &mut Commit) -> Verdict {
        let here = commit.departures[0].stream().part();
        let current = match self.registry.environment().meta.write(commit.write.clone()) {
            Ok(WriteOutcome::Done { version }) => {
                self.arrivals.learn(&commit.stored, version);
                return Verdict::Left(Ok(()));
            }
            Ok(WriteOutcome::Lost { current }) => current,
            Ok(WriteOutcome::Fenced | WriteOutcome::NoLease { .. })
            | Err(MetaError::Refused(Refusal::Fenced)) => {
                return Verdict::Left(Err(MetaError::from(Refusal::Fenced).into()));
            }
            Err(error @ MetaError::Refused(_)) if !commit.may_have_happened => {
                return Verdict::Stays(error.into());
            }
            Err(error) => {
                commit.may_have_happened = true;
                return Verdict::Open(MetaError::Unknown { cause: Arc::new(error) }.into());
            }
        };
        // Its condition can never hold again, so no earlier try can still win.
        let name = commit.stored.name.clone();
        let Some(current) = current else {
            return Verdict::Left(Err(CatalogError::NotFound { name }));
        };
        match StoredPlace::decode(&commit.write.key, &current.value) {
            Ok(stored) => {
                self.arrivals.learn(&stored, current.version);
                match stored.place.part == here {
                    true => Verdict::Stays(CatalogError::Contended { name }),
                    false => Verdict::Left(Ok(())),
                }
            }
            Err(error) => Verdict::Open(error),
        }
    }

    /// Has a place say what `request` wants of a partition that stays where it is.
    fn change_place(
        &self,
        topic: &Topic,
        stream: &Stream,
        request: &MoveRequest,
        guard: Option<Guard>,
    ) -> Result<(), CatalogError> {
        let (meta, key) = (&self.registry.environment().meta, place_key(topic.id, stream.id()));
        let found = meta.get(&key)?;
        let version = found.as_ref().map(|it| it.version);
        let found = found.map(|it| StoredPlace::decode(&key, &it.value)).transpose()?;
        let mut stored = found.unwrap_or_else(|| StoredPlace {
            stream: stream.id(),
            topic: topic.id,
            name: topic.name.clone(),
            place: Place::first(stream.id()),
            has_handover: false,
            next: Vec::new(),
        });
        let contended = || CatalogError::Contended { name: topic.name.clone() };
        if stored.place.part != stream.part() {
            return Err(contended());
        }
        let before = stored.place.clone();
        stored.place.replicas.clone_from(&request.replicas);
        stored.place.drains = request.drains && stored.place.moves > 0;
        if stored.place != before {
            let write = Write { guard, ..Write::put(key, stored.encode()).if_unchanged(version) };
            self.arrivals.learn(&stored, meta.write(write)?.done().ok_or_else(contended)?);
        }
        self.arrivals.apply_due_places()
    }

    /// Whether a partition may go to `shard`, or stay there.
    pub(super) fn check_target(&self, shard: ShardId, stays: bool) -> Result<(), CatalogError> {
        let view = self.registry.view();
        let (is_retryable, why) = match view.shards.get(&shard) {
            _ if !self.registry.is_clustered() => (false, "the node runs alone; partitions move in a cluster".into()),
            _ if self.registry.view().level < keyspace::PLACES.level => {
                (false, "older nodes could not follow it; upgrade all nodes, and run `thetis cluster upgrade`".into())
            }
            _ if stays => return Ok(()),
            None => (true, format!("{shard} is not known; `thetis cluster status` lists the shards")),
            Some(known) if known.is_closed => (false, format!("{shard} is closed; choose another one")),
            Some(_) if view.owner(shard).is_none() => (true, format!("{shard} has no leader; try again")),
            Some(_) => return Ok(()),
        };
        Err(CatalogError::not_moved(is_retryable, why))
    }
}

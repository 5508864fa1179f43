//! Deleting topics, for all protocols. Owns the order of the steps, and that each is done although a node is killed:
//!
//! 1. A deletion record is written, which lists the protocols. Then the topic's record is deleted.
//! 2. In a cluster, the leaders of its shards confirm that it takes no more records (`closing`).
//! 3. Each protocol removes what it keeps for the topic, and is taken off the list. The last one takes the record with it.
//!
//! Before step 1, a table gets the topic's last records. Step 3 is repeated by maintenance, and before the name is used again.
//! For a topic that is to be [kept](crate::KeptTopic), step 3 removes only what is under its name, and its purge does the rest.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{Condition, Key, KeyRange, MetaError, TableRow, Write, keyspace, write_all};
use thetis_types::sync::{Mutex, MutexGuard};
use thetis_types::{jobs, map_of, planted, set_of, thread};

use crate::closing::Unconfirmed;
use crate::deletion::{After, DELETIONS, DeletionRecord, Unfinished};
use crate::record::{record_at, topic_key};
use crate::undo::grace::DeleteMode;
use crate::{
    CatalogError, Closings, Deletion, FOLLOWED_WITHIN, GracePeriods, Hooks, Registry, Topic,
    TopicHooks, TopicId,
};

/// How long other nodes leave a deletion to the node that began it, unless they need the name.
const TAKEOVER_AFTER_MS: u64 = 10_000;

/// The same for a restore, even if they need the name.
const RESTORE_MS_MAX: u64 = 60_000;
/// How often, and with what pause, a creation looks whether another thread has finished deleting its name.
const LOOKS_MAX: u32 = 3_000;
const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// How long, in how many tries at most, a creation in a cluster repeats step 3 for its predecessor. A protocol may need a
/// shard that is changing its leader.
const RESUME_WAIT_MAX: Duration = Duration::from_secs(15);
const RESUME_TRIES_MAX: u32 = 75;
const RESUME_PAUSE: Duration = Duration::from_millis(200);

type Deleted = Result<Arc<Topic>, CatalogError>;

/// The deletions on which a thread works. Other threads leave them alone until it is dropped.
pub(crate) struct Claim<'a> {
    deletions: &'a Deletions,
    topics: Vec<TopicId>,
}

impl Claim<'_> {
    pub(crate) fn new(deletions: &Deletions) -> Claim<'_> {
        Claim { deletions, topics: Vec::new() }
    }

    /// False if a thread has it already.
    pub(crate) fn take(&mut self, topic: TopicId) -> bool {
        let is_free = self.deletions.deleting.lock().insert(topic);
        self.topics.extend(is_free.then_some(topic));
        is_free
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut deleting = self.deletions.deleting.lock();
        for topic in &self.topics {
            deleting.remove(topic);
        }
    }
}

component! {
    /// Runs the steps of deletions, and finishes those that were interrupted.
    pub struct Deletions {
        registry: Arc<Registry>,
        hooks: Arc<Hooks>,
        closings: Arc<Closings>,
        grace_periods: Arc<GracePeriods>,
    } state {
        /// Topics whose deletion a thread of this process is working on.
        deleting: Mutex<HashSet<TopicId>>,
    }
}

impl Deletions {
    pub(crate) fn delete_one(&self, name: &str, how: DeleteMode) -> Deleted {
        self.delete_at(&[name], how).pop().expect("one outcome for each name")
    }

    pub(crate) fn delete_at(&self, names: &[&str], how: DeleteMode) -> Vec<Deleted> {
        let mut claim = Claim::new(self);
        let has_confirmations = self.registry.is_clustered()
            && self.registry.view().level >= keyspace::CLOSING_TOPICS.level
            && !planted("catalog: a deletion waits only for a time");
        let (outcomes, mut unfinished) =
            match self.unbind(names, how, has_confirmations, &mut claim) {
                Ok(unbound) => unbound,
                Err(error) => return vec![Err(error); names.len()],
            };
        let mut unconfirmed = Unconfirmed::new();
        if has_confirmations {
            let first_shard = |it: &Arc<Topic>| {
                Some((it.id, self.registry.shards.places.shard_of(it.partitions.first()?.id())))
            };
            unconfirmed = self
                .closings
                .await_confirmations(map_of(outcomes.iter().flatten().filter_map(first_shard)));
        } else if self.registry.is_clustered() && outcomes.iter().any(Result::is_ok) {
            thread::sleep(FOLLOWED_WITHIN);
        }
        unfinished.retain(|it| !unconfirmed.contains_key(&it.record.topic.id));
        if let Err(error) = self.run_hooks(unfinished, &self.hooks.all()) {
            tracing::warn!(%error, "a deletion is not finished; maintenance tries again");
        }
        let confirmed = |topic: Arc<Topic>| match unconfirmed.get(&topic.id) {
            Some(&shard) => Err(CatalogError::Unconfirmed { name: topic.name.clone(), shard }),
            None => Ok(topic),
        };
        outcomes.into_iter().map(|outcome| outcome.and_then(confirmed)).collect()
    }

    /// Step 1. Returns the outcome for each name, and the deletion records of the topics that are gone.
    fn unbind(
        &self,
        names: &[&str],
        how: DeleteMode,
        has_confirmations: bool,
        claim: &mut Claim<'_>,
    ) -> Result<(Vec<Deleted>, Vec<Unfinished>), CatalogError> {
        let _act = self.registry.acts.lock();
        let pending = self.hooks.protocols()?;
        let deleted_ms = self.registry.environment().clock.wall_ms();
        let mut seen = HashSet::new();
        let topics: Vec<Deleted> =
            names.iter().map(|name| self.deletable(name, how, &mut seen)).collect();
        let named = Vec::from_iter(topics.iter().flatten().map(|it| (&it.name[..], it.id)));
        self.registry.read_kept_of(&named)?;
        // Without protocols nothing is left to do afterwards, so there is no record.
        let record_of = |topic: &Topic| {
            let record = || DeletionRecord {
                topic: topic.record(),
                deleted_ms,
                pending: pending.clone(),
                after: None,
            };
            (!pending.is_empty()).then(record)
        };
        let mut writes = Vec::new();
        let mut requests = HashMap::new();
        for topic in topics.iter().flatten() {
            claim.take(topic.id);
            let put = |it: DeletionRecord| it.put().with_token(self.registry.environment().token());
            writes.extend(record_of(topic).map(put));
            let mut its = Vec::from_iter(self.grace_periods.keep_write(topic, how));
            if has_confirmations {
                its.extend(self.closings.request_writes(topic, !its.is_empty()));
            }
            requests.insert(topic.id, its.len());
            writes.extend(its);
            writes.push(
                Write::delete(topic_key(&topic.name)).only_if(Condition::Version(topic.version)),
            );
        }
        let mut written = self.registry.environment().write_all(writes).into_iter();
        // Another node may have deleted them first, with another default.
        let known = self.registry.read_kept_of(&named);
        let known = known.map_err(|error| MetaError::Unknown { cause: Arc::new(error) });
        let mut next = || written.next().expect("one outcome for each write");
        let mut unfinished = Vec::new();
        let outcomes = topics.into_iter().map(|topic| {
            let topic = topic?;
            let noted = record_of(&topic).map(|record| (record, next()));
            // If the deletion behind them has happened, so have they.
            (0..requests.get(&topic.id).copied().unwrap_or(0)).for_each(|_| drop(next()));
            // A name that is gone was deleted by another node, or by a call whose outcome was unknown; this one goes on.
            if next()?.is_none() && self.registry.reread(&topic.name)?.is_some() {
                return Err(CatalogError::Contended { name: topic.name.clone() });
            }
            known.clone()?;
            if let Some((record, Ok(Some(version)))) = noted {
                unfinished.push(Unfinished { record, version });
            }
            self.registry.topics.write().remove(&topic.name);
            self.registry.deleted(topic.clone());
            Ok(topic)
        });
        let outcomes: Vec<Deleted> = outcomes.collect();
        self.registry.publish(outcomes.iter().flatten().map(|topic| (topic.id, None)));
        Ok((outcomes, unfinished))
    }

    /// The topic of this name, if it may be deleted and is not among those `seen` before.
    fn deletable(&self, name: &str, how: DeleteMode, seen: &mut HashSet<TopicId>) -> Deleted {
        let found = match self.registry.get(name) {
            None => self.registry.reread(name)?,
            known => known,
        };
        let topic = found.filter(|topic| seen.insert(topic.id));
        let topic = topic.ok_or_else(|| CatalogError::NotFound { name: name.into() })?;
        topic.check_not_internal("deleted")?;
        topic.check_unprotected("deleted")?;
        if matches!(how, DeleteMode::Unchanged(it) if it != topic.version) {
            return Err(CatalogError::Contended { name: name.into() });
        }
        Ok(topic)
    }

    /// Step 3, for these protocols.
    fn run_hooks(
        &self,
        mut unfinished: Vec<Unfinished>,
        hooks: &[Arc<dyn TopicHooks>],
    ) -> Result<(), CatalogError> {
        let mut changed = HashSet::new();
        for hooks in hooks {
            let protocol = hooks.name();
            let its = unfinished.iter().filter(|it| it.record.pending.contains(protocol));
            let its: Vec<Unfinished> = its.cloned().collect();
            let Some(first) = its.first().map(|it| it.record.topic.name.clone()) else { continue };
            if let Err(error) = hooks.deleted(&Deletion::new(&self.registry, its)) {
                jobs::failed(
                    format_args!("{protocol}'s state of the deleted topic {first:?}"),
                    error,
                );
                continue;
            }
            for Unfinished { record, .. } in &mut unfinished {
                if record.pending.remove(protocol) {
                    changed.insert(record.topic.id);
                }
            }
        }
        unfinished.retain(|it| changed.contains(&it.record.topic.id));
        let writes = unfinished.iter().map(|Unfinished { record, version }| {
            let write = match record.pending.is_empty() {
                true => Write::delete(record.key()),
                false => record.put(),
            };
            write.only_if(Condition::Version(*version))
        });
        Ok(write_all(&*self.registry.environment().meta, writes.collect())?)
    }

    /// Finishes the deletions that a crash, a failure or a process without some protocol has left. Blocks. Failures are logged
    /// and left for the next call.
    pub fn finish(&self) {
        self.finish_for(&self.hooks.all());
    }

    /// The same for some protocols only. A protocol that keeps state by name calls this before it serves clients.
    pub fn finish_for(&self, hooks: &[Arc<dyn TopicHooks>]) {
        let now_ms = self.registry.environment().clock.wall_ms();
        let is_left = |it: &Unfinished| {
            !self.registry.is_clustered()
                || it.record.deleted_ms.abs_diff(now_ms) >= TAKEOVER_AFTER_MS
        };
        let finished = self
            .unfinished(DELETIONS.key(), hooks)
            .and_then(|all| self.resume(all.into_iter().filter(is_left).collect(), hooks));
        if let Err(error) = finished {
            jobs::failed("deleted topics", error);
        }
    }

    /// [`Deletions::finish_for`] for a protocol that needs the other nodes for it. If there are any, maintenance does it later.
    pub fn finish_if_local(&self, hooks: Arc<dyn TopicHooks>) {
        if !self.registry.is_clustered() {
            self.finish_for(&[hooks]);
        }
    }

    /// Whether another node has finished the deletion of the topic `name`, and the name has a new topic.
    #[must_use]
    pub fn is_superseded(&self, name: &str) -> bool {
        self.registry.is_clustered() && self.registry.get(name).is_some()
    }

    /// The deletions below a key in which one of `hooks` has work left.
    pub(crate) fn unfinished(
        &self,
        under: Key,
        hooks: &[Arc<dyn TopicHooks>],
    ) -> Result<Vec<Unfinished>, CatalogError> {
        if hooks.is_empty() {
            return Ok(Vec::new());
        }
        let mut all = Vec::new();
        for row in DELETIONS.scan(&*self.registry.environment().meta, under) {
            let TableRow { record, version, .. } = row?;
            if hooks.iter().any(|it| record.pending.contains(it.name())) {
                all.push(Unfinished { record, version });
            }
        }
        Ok(all)
    }

    /// Step 3 of deletions that were read from metadata, except for those on which another thread works, and those
    /// that are not through with step 2.
    pub(crate) fn resume(
        &self,
        found: Vec<Unfinished>,
        hooks: &[Arc<dyn TopicHooks>],
    ) -> Result<(), CatalogError> {
        let meta = &self.registry.environment().meta;
        let mut claim = Claim::new(self);
        let mut claimed = Vec::new();
        let now_ms = self.registry.environment().clock.wall_ms();
        let plain = found.iter().filter(|it| it.record.after.is_none());
        let deleted = set_of(plain.map(|it| it.record.topic.name.clone()));
        // What is under the name belongs to a topic that the restore has replaced, until that has saved it.
        let waits = |it: &DeletionRecord| {
            it.after == Some(After::Restore)
                && (it.deleted_ms.abs_diff(now_ms) < RESTORE_MS_MAX
                    || deleted.contains(&it.topic.name))
        };
        for it in found.into_iter().filter(|it| !waits(&it.record)) {
            // The version tells whether another thread has finished it between the read and the claim.
            if !claim.take(it.record.topic.id)
                || meta.get(&it.record.key())?.is_none_or(|now| now.version != it.version)
            {
                continue;
            }
            if it.record.after == Some(After::Restore) {
                self.grace_periods.fence_restore(&it.record.topic)?;
            }
            let key = topic_key(&it.record.topic.name);
            let bound = meta.get(&key)?.map(|stored| record_at(&key, &stored)).transpose()?;
            if bound.is_some_and(|topic| topic.id == it.record.topic.id) {
                // Step 1 ended halfway, so the topic was never deleted.
                let _ = meta.delete_if(it.record.key(), Condition::Version(it.version))?;
            } else {
                claimed.push(it);
            }
        }
        if !claimed.is_empty() {
            self.registry.refresh_kept()?;
        }
        let unconfirmed = self.closings.unconfirmed(&ids_of(&claimed))?;
        claimed.retain(|it| !unconfirmed.contains_key(&it.record.topic.id));
        self.run_hooks(claimed, hooks)
    }

    /// The unfinished deletions of topics with these names, which do not exist here.
    fn unfinished_of(&self, names: &[&str]) -> Result<Vec<Unfinished>, CatalogError> {
        let hooks = self.hooks.all();
        let all = KeyRange::under(DELETIONS.key());
        if hooks.is_empty() || self.registry.environment().meta.range(&all, 1)?.items.is_empty() {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        for name in names.iter().filter(|name| self.registry.get(name).is_none()) {
            found.extend(self.unfinished(DELETIONS.key().text(name), &hooks)?);
        }
        found.retain(|it| it.record.after != Some(After::Purge));
        Ok(found)
    }

    /// Takes the lock for creating topics with these names, after finishing the deletions of their predecessors. Also returns
    /// the names for which that failed.
    pub(crate) fn lock_after_deletions(
        &self,
        names: &[&str],
    ) -> Result<(MutexGuard<'_, ()>, BTreeSet<String>), CatalogError> {
        let act = self.registry.acts.lock();
        let found = self.unfinished_of(names)?;
        if found.is_empty() {
            return Ok((act, BTreeSet::new()));
        }
        drop(act);
        let is_claimed = || {
            let deleting = self.deleting.lock();
            found.iter().any(|it| deleting.contains(&it.record.topic.id))
        };
        // Step 2: the deleting node may have begun a moment ago.
        if self.registry.view().level < keyspace::CLOSING_TOPICS.level && !is_claimed() {
            thread::sleep(FOLLOWED_WITHIN);
        }
        let is_confirmed = self
            .closings
            .await_confirmations(self.closings.unconfirmed(&ids_of(&found))?)
            .is_empty();
        for _ in (0..LOOKS_MAX).take_while(|_| is_claimed()) {
            thread::sleep(LOOK_PAUSE);
        }
        let clock = &self.registry.environment().clock;
        let deadline = clock.monotonic().saturating_add(RESUME_WAIT_MAX);
        for _ in 0..RESUME_TRIES_MAX {
            self.resume(self.unfinished_of(names)?, &self.hooks.all())?;
            let may_wait =
                self.registry.is_clustered() && is_confirmed && clock.monotonic() < deadline;
            if !may_wait || self.unfinished_of(names)?.is_empty() {
                break;
            }
            thread::sleep(RESUME_PAUSE);
        }
        let act = self.registry.acts.lock();
        let left = self.unfinished_of(names)?;
        Ok((act, set_of(left.into_iter().map(|it| it.record.topic.name))))
    }
}

fn ids_of(deletions: &[Unfinished]) -> BTreeSet<TopicId> {
    set_of(deletions.iter().map(|it| it.record.topic.id))
}

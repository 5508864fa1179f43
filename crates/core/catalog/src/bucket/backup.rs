//! Backs metadata up to the bucket as it changes (docs/formats/bucket.md). Owns the thread that writes the
//! series, and the callers that wait for it. Every node of a cluster writes; the order of the series needs no leader.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use thetis_meta::{Key, MetaError, MetaStore, Version, Write, WriteOutcome, keyspace};
use thetis_object::{Cause, ObjectError, ObjectStore};
use thetis_types::set_of;
use thetis_types::sync::{Condvar, Mutex};
use thetis_types::thread::{self, each};

use super::gate::Gate;
use super::heartbeat::{self, Duty, HEARTBEAT_EVERY, Schedule};
use super::kept::{Kept, Records};
use super::missed;
use super::name::{BackupName, FULL_EVERY};
use super::series::{self, Contents, Scope};
use super::tail::SeriesTail;
use super::{CALLS_AT_ONCE, TOLD_WAIT_MAX};
use crate::Catalog;
use crate::record::topic_key;

/// Changed keys above which all records are read instead.
const CHANGES_MAX: usize = 100;

/// Attempts that fail in a row before callers stop waiting, and the backoff from then on.
const ATTEMPTS_MAX: u32 = 3;
const BACKOFF: Duration = Duration::from_secs(1);

/// Failed attempts between two warnings. The first few are usual: a new cluster has no marker yet.
const WARN_EVERY: u32 = 10;

/// Times that one attempt may lose its number to other nodes. By then one of them has written a full object.
const CONFLICTS_MAX: usize = 66;
/// Conflicts after which it lists the series again, instead of trying the next number.
const LIST_EVERY: usize = 4;

/// The longest that an object with records waits for an attempt to end.
const GATE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Written by a node that acknowledges a change which the bucket may lack.
fn behind_key() -> Key {
    keyspace::BACKUP_BEHIND.key()
}

/// Records by key; `None` for one that is deleted.
type Changes = Vec<(Key, Option<Bytes>)>;

/// A metadata store whose changes are backed up to a bucket.
pub struct Backup {
    meta: Arc<dyn MetaStore>,
    shared: Arc<Shared>,
}

pub(super) struct Shared {
    objects: Arc<dyn ObjectStore>,
    /// Weak: a thread that waits for the object store must not keep a closed directory in use.
    meta: Weak<dyn MetaStore>,
    scope: Scope,
    kept: Kept,
    state: Mutex<State>,
    requested: Condvar,
    attempted: Condvar,
    /// The topics and places whose backup was requested, as of which [`crate::Registry::changes`].
    topics: Mutex<(Option<u64>, HashMap<Key, Version>)>,
    /// The version of [`behind_key`] for which a full backup was requested.
    behind: Mutex<Option<Version>>,
}

#[derive(Default)]
struct State {
    pending: Pending,
    schedule: Schedule,
    /// Counts requests, and those of them that the bucket has.
    requests: u64,
    written: u64,
    /// Attempts that succeeded.
    rounds: u64,
    /// Attempts that failed in a row, and why the last one did.
    failures: u32,
    failure: Option<Failure>,
    /// A change has waited in vain; others do not wait until an attempt succeeds.
    is_slow: bool,
    is_replaced: bool,
    is_closing: bool,
}

/// What the writing thread knows of the series.
#[derive(Default)]
struct Seen {
    tail: SeriesTail,
    /// The newest object that this node has listed or written.
    newest: Option<BackupName>,
}

/// What is to be written.
#[derive(Default)]
struct Pending {
    keys: BTreeSet<Key>,
    is_full: bool,
    duty: Duty,
}

impl Pending {
    fn add(&mut self, other: Pending) {
        self.keys.extend(other.keys);
        self.duty = self.duty.max(other.duty);
        self.is_full |= other.is_full || self.keys.len() > CHANGES_MAX;
        if self.is_full {
            self.keys.clear();
        }
    }

    fn is_empty(&self) -> bool {
        !self.has_changes() && self.duty == Duty::None
    }

    fn has_changes(&self) -> bool {
        self.is_full || !self.keys.is_empty()
    }
}

/// Why the bucket lacks a change.
#[derive(Clone)]
pub(super) struct Failure {
    pub(super) cause: Cause,
    pub(super) detail: String,
    /// Whether a request to the bucket has failed, as opposed to the metadata or a race with other nodes.
    is_of_request: bool,
}

impl Failure {
    fn new(cause: Cause, detail: &str) -> Failure {
        Failure { cause, detail: detail.to_owned(), is_of_request: false }
    }

    fn replaced() -> Failure {
        let detail = "a node that `thetis recover` made from this bucket has taken it over; stop this node, or \
                      stop that one and delete the newest generation under metadata/";
        Failure::new(Cause::Denied, detail)
    }
}

impl From<ObjectError> for Failure {
    fn from(error: ObjectError) -> Failure {
        match error {
            ObjectError::Refused { cause, detail, .. }
            | ObjectError::Unknown { cause, detail, .. } => {
                Failure { cause, detail, is_of_request: true }
            }
            other => Failure::new(Cause::Internal, &other.to_string()),
        }
    }
}

impl From<MetaError> for Failure {
    fn from(error: MetaError) -> Failure {
        Failure::new(Cause::Internal, &error.to_string())
    }
}

impl Backup {
    /// Backs up to `objects` what is changed through the returned store. A change of users, topics and the like waits a
    /// little for the bucket, and never for one that is unreachable.
    ///
    /// # Errors
    /// Its thread cannot be started.
    pub fn start(
        meta: Arc<dyn MetaStore>,
        objects: Arc<dyn ObjectStore>,
        scope: Scope,
    ) -> std::io::Result<Arc<Backup>> {
        let shared = Arc::new(Shared {
            objects,
            meta: Arc::downgrade(&meta),
            scope,
            kept: Kept::new(scope == Scope::Cluster),
            state: Mutex::default(),
            requested: Condvar::new(),
            attempted: Condvar::new(),
            topics: Mutex::default(),
            behind: Mutex::default(),
        });
        // The series may be that of the founder when it ran alone, and lack the topics.
        shared.request(Pending { is_full: scope == Scope::Cluster, ..Pending::default() });
        let writer = Arc::clone(&shared);
        thread::Builder::new().name("metadata-backup".into()).spawn(move || writer.work())?;
        Ok(Arc::new(Backup { meta, shared }))
    }

    /// The store for the records of a shard that this node opens. It creates an object only when the bucket has this
    /// node's changes, and the topics of `catalog` that have a partition here.
    #[must_use]
    pub fn gate(
        &self,
        objects: Arc<dyn ObjectStore>,
        catalog: Weak<Catalog>,
    ) -> Arc<dyn ObjectStore> {
        // The process that had the shard before may have died between a change and its backup.
        self.shared.request(Pending { is_full: true, ..Pending::default() });
        Arc::new(Gate { objects, backup: Arc::clone(&self.shared), catalog })
    }

    /// How often it has reached the bucket. In a cluster this rises also while nothing changes.
    #[must_use]
    pub fn rounds(&self) -> u64 {
        self.shared.state.lock().rounds
    }

    /// Whether the bucket keeps refusing this node, or does not respond.
    #[must_use]
    pub fn is_shut_out(&self) -> bool {
        let state = self.shared.state.lock();
        let is_refused = state.failure.as_ref().is_some_and(|it| it.is_of_request);
        state.is_slow || (state.failures > 0 && is_refused)
    }

    /// For a store that has changed to this bucket. If it returns to an earlier one, that backup will not replace its metadata.
    pub fn outdate_other_buckets(&self) {
        missed::note(self);
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        self.shared.state.lock().is_closing = true;
        self.shared.requested.notify_all();
        self.shared.attempted.notify_all();
    }
}

impl Shared {
    fn request(&self, pending: Pending) {
        if !pending.is_empty() {
            let mut state = self.state.lock();
            state.pending.add(pending);
            state.requests += 1;
            self.requested.notify_all();
        }
    }

    /// Waits until the bucket has all that was requested so far.
    fn flush(&self, wait_max: Duration) -> Result<(), Failure> {
        let mut state = self.state.lock();
        let requests = state.requests;
        while state.written < requests {
            if let Some(failure) = state.failure.as_ref().filter(|_| state.failures >= ATTEMPTS_MAX)
            {
                return Err(failure.clone());
            }
            if state.is_closing || self.attempted.wait_for(&mut state, wait_max).timed_out() {
                state.is_slow = true;
                return Err(Failure::new(Cause::Unreachable, "no response in time"));
            }
        }
        Ok(())
    }

    /// Fails once a recovery has taken the bucket over.
    pub(super) fn check_not_replaced(&self) -> Result<(), Failure> {
        if self.state.lock().schedule.before_change() {
            self.request(Pending { duty: Duty::List, ..Pending::default() });
            self.flush(GATE_WAIT_MAX)?;
        }
        if self.state.lock().is_replaced { Err(Failure::replaced()) } else { Ok(()) }
    }

    /// Backs up the topics with a partition here, and the places of those partitions, if they are new or changed: the node
    /// that changed one may not have written it yet.
    pub(super) fn request_topics(&self, catalog: &Catalog) {
        let mut requested = self.topics.lock();
        let changes = Some(catalog.changes());
        if requested.0 != changes {
            // What has gone stays noted until all are listed, so that happens before there is much of it.
            let is_small = requested.1.len() <= 2 * catalog.partition_count();
            let names = requested.0.filter(|_| is_small).and_then(|it| catalog.changed_since(it));
            let mut topics = match &names {
                Some(names) => names.iter().filter_map(|name| catalog.get(name)).collect(),
                None => catalog.list(),
            };
            topics.retain(|topic| topic.here().next().is_some());
            let streams = topics.iter().flat_map(|topic| topic.here());
            let places = streams.filter_map(|stream| catalog.shards.places.key_of(stream.id()));
            let records = topics.iter().map(|topic| (topic_key(&topic.name), topic.version));
            let records: HashMap<Key, Version> = records.chain(places).collect();
            let new = records.iter().filter(|(key, version)| requested.1.get(key) != Some(version));
            let keys = set_of(new.map(|(key, _)| key.clone()));
            self.request(Pending { keys, ..Pending::default() });
            requested.0 = changes;
            match names {
                Some(_) => requested.1.extend(records),
                None => requested.1 = records,
            }
        }
    }

    /// Waits until an object with records may be created.
    pub(super) fn await_written(&self) -> Result<(), Failure> {
        if self.scope == Scope::Cluster {
            self.request_for_others()?;
        }
        self.flush(GATE_WAIT_MAX)?;
        self.check_not_replaced()
    }

    /// Backs up what another node could not: records that arrive here may need its changes, such as a schema.
    fn request_for_others(&self) -> Result<(), Failure> {
        let version = self.meta()?.get(&behind_key())?.map(|stored| stored.version);
        let mut requested = self.behind.lock();
        let is_full = std::mem::replace(&mut *requested, version) != version;
        self.request(Pending { is_full, ..Pending::default() });
        Ok(())
    }

    fn work(&self) {
        let mut seen = Seen::default();
        while let Some((mut pending, requests)) = self.next() {
            let outcome = self.attempt(&mut pending, &mut seen);
            let mut state = self.state.lock();
            match outcome {
                Ok(()) => {
                    state.written = requests;
                    state.rounds += 1;
                    state.failures = 0;
                    state.is_slow = false;
                }
                Err(failure) => {
                    state.pending.add(pending);
                    state.failures = state.failures.saturating_add(1);
                    if state.failures.is_multiple_of(WARN_EVERY) {
                        tracing::warn!(
                            error = failure.detail,
                            "metadata is not backed up to the bucket"
                        );
                    }
                    state.failure = Some(failure);
                }
            }
            self.attempted.notify_all();
        }
    }

    /// Waits for something to write, and returns it with the number of requests that it covers.
    /// `None` when the store is closed.
    fn next(&self) -> Option<(Pending, u64)> {
        let mut state = self.state.lock();
        while self.scope == Scope::Node && state.pending.is_empty() && !state.is_closing {
            self.requested.wait(&mut state);
        }
        if !state.is_closing && state.failures >= ATTEMPTS_MAX {
            let is_awaited = state.written < state.requests;
            let pause = if is_awaited { BACKOFF } else { HEARTBEAT_EVERY };
            let _ = self.requested.wait_for(&mut state, pause);
        }
        while state.pending.is_empty() && !state.is_closing {
            if self.requested.wait_for(&mut state, HEARTBEAT_EVERY).timed_out() {
                let duty = state.schedule.tick();
                state.pending.add(Pending { duty, ..Pending::default() });
            }
        }
        (!state.is_closing).then(|| (std::mem::take(&mut state.pending), state.requests))
    }

    fn meta(&self) -> Result<Arc<dyn MetaStore>, Failure> {
        self.meta.upgrade().ok_or_else(|| Failure::new(Cause::Internal, "metadata was closed"))
    }

    fn attempt(&self, pending: &mut Pending, seen: &mut Seen) -> Result<(), Failure> {
        if pending.duty <= Duty::List && !pending.has_changes() {
            if heartbeat::is_probed(&*self.objects)? {
                pending.duty = Duty::AnswerProbe;
            } else if pending.duty == Duty::ReadProbe {
                return Ok(());
            }
        }
        self.write(pending, seen)
    }

    /// Adds an object to the series.
    fn write(&self, pending: &Pending, seen: &mut Seen) -> Result<(), Failure> {
        let generation = series::generation(&*self.meta()?)?;
        let (mut lost, mut taken, mut first) = (None, None::<BackupName>, None);
        for conflicts in 0..CONFLICTS_MAX {
            // A node that writes without a pause is always a listing ahead of one that lists after each conflict.
            let names = match taken.filter(|it| !(it.number + 1).is_multiple_of(FULL_EVERY)) {
                Some(taken) if lost.is_none() && conflicts % LIST_EVERY != 0 => vec![taken],
                _ => seen.tail.list(&*self.objects)?,
            };
            let newest = names.last().copied();
            let is_replaced = newest.is_some_and(|it| it.generation > generation);
            self.state.lock().is_replaced = is_replaced;
            if is_replaced {
                return Err(Failure::replaced());
            }
            self.state.lock().schedule.listed();
            let has_grown = std::mem::replace(&mut seen.newest, newest) != newest;
            match pending.duty {
                // First, so that each recovery that relies on this probe sees the object. One that stays is answered again.
                Duty::AnswerProbe => drop(self.objects.delete(&heartbeat::probe_key())),
                Duty::Heartbeat if !has_grown => {}
                _ if pending.has_changes() => {}
                _ => return Ok(()),
            }
            let own = newest.filter(|it| it.generation == generation);
            let name =
                BackupName { generation, number: own.map_or(0, |it| it.number.saturating_add(1)) };
            // A full object that follows the first one tried was read after the pending changes.
            if name.number.saturating_sub(1) / FULL_EVERY
                > *first.get_or_insert(name.number) / FULL_EVERY
            {
                return Ok(());
            }
            let is_due = name.number.is_multiple_of(FULL_EVERY);
            // SUBTLE: read after the listing, and again after each conflict. That is what orders the series.
            let is_full = pending.is_full || is_due;
            let changes = match (is_full, lost.take()) {
                (false, _) => self.read_keys(&pending.keys)?,
                (true, None) => self.read_all()?,
                (true, Some(lost)) => self.catch_up(lost, &names)?,
            };
            let contents = Contents { is_full, scope: self.scope, changes };
            match self.objects.create(&name.key(), &[contents.encode()]) {
                Err(ObjectError::Exists { .. }) => {
                    taken = Some(name);
                    lost = is_full.then_some((name, contents.changes));
                    continue;
                }
                created => created?,
            }
            seen.newest = Some(name);
            if let Some(number) = name.number.checked_sub(FULL_EVERY).filter(|_| is_due) {
                let old =
                    &names[..names.partition_point(|it| *it < BackupName { generation, number })];
                // What stays is deleted the next time.
                let _ = each(old, CALLS_AT_ONCE, |old| self.objects.delete(&old.key()));
            }
            return Ok(());
        }
        Err(Failure::new(Cause::Busy, "other nodes were faster each time"))
    }

    fn read_keys(&self, keys: &BTreeSet<Key>) -> Result<Changes, Failure> {
        let meta = self.meta()?;
        let read = |key: &&Key| -> Result<_, Failure> {
            Ok((Key::clone(key), meta.get(key)?.map(|stored| stored.value)))
        };
        each(&Vec::from_iter(keys), CALLS_AT_ONCE, read).into_iter().collect()
    }

    fn read_all(&self) -> Result<Changes, Failure> {
        Ok(as_changes(self.kept.read_all(&*self.meta()?)?))
    }

    /// All records, given those of a full object whose name another node took. Only the keys about which the objects
    /// since then disagree are read again: a writer that read everything each time would lose to faster ones for ever.
    fn catch_up(
        &self,
        (taken, all): (BackupName, Changes),
        names: &[BackupName],
    ) -> Result<Changes, Failure> {
        let since = &names[names.partition_point(|name| *name < taken)..];
        if since.first() != Some(&taken) {
            return self.read_all();
        }
        let mut records: Records = all.into_iter().filter_map(|it| Some((it.0, it.1?))).collect();
        let mut disputed = BTreeSet::new();
        for read in each(since, CALLS_AT_ONCE, |name| series::read(&*self.objects, &name.key())) {
            let Ok(Ok(other)) = read else { return self.read_all() };
            if other.is_full {
                let its: BTreeSet<&Key> = set_of(other.changes.iter().map(|(key, _)| key));
                disputed.extend(records.keys().filter(|key| !its.contains(key)).cloned());
            }
            let changes = other.changes.into_iter();
            disputed
                .extend(changes.filter(|it| records.get(&it.0) != it.1.as_ref()).map(|it| it.0));
        }
        for (key, value) in self.read_keys(&disputed)? {
            match value {
                Some(value) => records.insert(key, value),
                None => records.remove(&key),
            };
        }
        Ok(as_changes(records))
    }
}

fn as_changes(records: Records) -> Changes {
    records.into_iter().map(|(key, value)| (key, Some(value))).collect()
}

impl MetaStore for Backup {
    fn fault(&self) -> Option<thetis_types::Fault> {
        self.meta.fault()
    }

    fn backup_failure(&self) -> Option<String> {
        let state = self.shared.state.lock();
        let failure = state.failure.as_ref().filter(|_| state.failures > 0);
        let is_late = state.is_slow && state.written < state.requests;
        failure
            .map(|it| it.detail.clone())
            .or(is_late.then(|| "the bucket does not respond".to_owned()))
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        let mut pending = Pending::default();
        let mut waits = false;
        for write in &writes {
            if let Some(its) = self.shared.kept.waits(write) {
                pending.keys.insert(write.key.clone());
                waits |= its;
            }
        }
        let outcomes = self.meta.batch(writes);
        if !matches!(outcomes, Err(MetaError::Refused(_))) {
            self.shared.request(pending);
        }
        if waits && outcomes.is_ok() {
            // The change has happened either way, and its backup is retried.
            let is_slow = self.shared.state.lock().is_slow;
            let is_behind = is_slow || self.shared.flush(TOLD_WAIT_MAX).is_err();
            if is_behind {
                missed::note(self);
            }
            if is_behind && self.shared.scope == Scope::Cluster {
                let told = self
                    .meta
                    .write(Write::put(behind_key(), keyspace::BACKUP_BEHIND.envelope.seal(&[])));
                let _ = told.map_err(|error| MetaError::Unknown { cause: Arc::new(error) })?;
            }
        }
        outcomes
    }

    thetis_meta::forward_reads_and_leases!(meta);
}

#[cfg(test)]
mod tests;

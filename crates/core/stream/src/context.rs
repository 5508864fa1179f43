//! What the streams of one store share: engines, metadata, limits, time and counters. It knows no stream, so `lane` and
//! `store` both build on it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use thetis_meta::keyspace::OVERTAKEN;
use thetis_meta::{Condition, MetaError, MetaStore, Version, Write};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::sync::Mutex;
use thetis_types::{
    BrokenInvariant, Durability, Epoch, ErrorKind, Home, Profile, ShardId, StreamId, planted,
};
use thetis_wal::ownership::Note;
use thetis_wal::{EngineOutage, LogId};

use crate::earlier::SharedCalls;
use crate::engines::Engines;
use crate::error::{Refusal, StreamError};
use crate::materialize::{Agenda, Materializing};
use crate::record::StreamRecord;
use crate::tables::{is_done, read_record, stream_key};
use arrivals::ArrivalMarks;
use calendar::TrustedTime;
use ids::reserve;
use outcomes::AppendOutcomes;
use restore_hold::RestoreHold;

pub(crate) mod arrivals;
pub(crate) mod backed_up;
pub(crate) mod calendar;
pub(crate) mod ids;
pub(crate) mod log_list;
pub(crate) mod outcomes;
pub(crate) mod resolved;
pub(crate) mod restore_hold;
mod rewritten;
pub(crate) mod waits;

/// Maximum tries to update a record that another writer keeps changing.
const UPDATE_TRIES_MAX: u32 = 16;

/// Ids that a store reserves by one metadata write. Any that are unused when it closes are never
/// assigned, but the object engine keeps a bit for each id. So they are few, and other nodes reserve
/// only what they use.
const IDS_AT_ONCE: u64 = 64;

/// The ids that restored metadata leaves out: at least more than a shard can have given to empty streams since the backup,
/// and a random number more, in case the same backup is restored twice.
const IDS_SKIPPED_AFTER_RESTORE: Range<u64> = 1 << 20..1 << 26;

/// The settings and limits of a store.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The shard whose streams these are.
    pub shard: ShardId,
    /// Durability of streams that do not choose their own.
    pub durability: Durability,
    /// Bytes of all streams that may wait for the WAL at once. A single append is always admitted,
    /// even if it is larger.
    pub in_flight_bytes_max: u64,
    /// How streams are copied to objects.
    pub materializing: Materializing,
    /// Whether metadata is in etcd or Oxia. It is then never rebuilt from a bucket, but may be from
    /// a backup.
    pub has_external_metadata: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            shard: ShardId(0),
            durability: Durability::Disk,
            in_flight_bytes_max: 256 << 20,
            materializing: Materializing::default(),
            has_external_metadata: false,
        }
    }
}

/// What lanes share.
pub(crate) struct StoreContext {
    pub(crate) engines: Engines,
    pub(crate) meta: Arc<dyn MetaStore>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) limits: Limits,
    /// When the materializer copies each lagging stream to objects.
    pub(crate) agenda: Arc<Agenda>,
    pub(crate) outcomes: AppendOutcomes,
    pub(crate) resolved: resolved::ResolvedAttempts,
    pub(crate) waits: waits::ClientWaits,
    pub(crate) backed_up: backed_up::BackedUp,
    pub(crate) restore_hold: RestoreHold,
    /// How earlier parts of streams are reached.
    pub(crate) calls: SharedCalls,
    pub(crate) time: TrustedTime,
    pub(crate) arrivals: ArrivalMarks,
    /// Set if the journal or BookKeeper is out of reach: the parts that needed it when the store opened.
    pub(crate) waiting: OnceLock<BTreeSet<StreamId>>,
    /// Set if they wait for BookKeeper.
    pub(crate) bookkeeper_outage: OnceLock<EngineOutage>,
    /// Whether a stream has used an object store, and none is configured.
    pub(crate) misses_object_store: AtomicBool,
    /// See [`crate::Store::watch_replicas`].
    pub(crate) has_stale_replica: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    pub(crate) incarnation: u32,
    /// Ids that are reserved and not yet assigned.
    pub(crate) free_ids: Mutex<Range<u64>>,
    /// The smallest number above all logs that were found.
    pub(crate) above_logs: u64,
    pub(crate) in_flight_bytes: AtomicU64,
    /// The store has closed, so waits for further commits must end.
    pub(crate) is_ended: AtomicBool,
    /// See [`crate::Store::check`].
    pub(crate) broken: OnceLock<BrokenInvariant>,
}

impl StoreContext {
    /// The epoch of a stream after `takeovers` takeovers by sessions.
    pub(crate) fn epoch(&self, takeovers: u32) -> Epoch {
        Epoch(self.incarnation.saturating_add(takeovers))
    }

    /// The least number of takeovers whose epoch is above `epoch`.
    pub(crate) fn takeovers_beyond(&self, epoch: Epoch) -> u32 {
        epoch.0.saturating_add(1).saturating_sub(self.incarnation)
    }

    /// Whether nothing more will be committed.
    pub(crate) fn is_ended(&self) -> bool {
        self.is_ended.load(Ordering::Acquire)
    }

    /// Counts `bytes` as in flight (invariant BOUNDED).
    pub(crate) fn add_in_flight(&self, bytes: u64) -> Result<(), Refusal> {
        let max = self.limits.in_flight_bytes_max;
        let before = self.in_flight_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before > 0 && before + bytes > max && !planted("bytes in flight have no limit") {
            self.remove_in_flight(bytes);
            return Err(Refusal::InFlightBytes { bytes: before + bytes, max });
        }
        Ok(())
    }

    /// Removes `bytes` from the count in flight; the opposite of [`StoreContext::add_in_flight`].
    pub(crate) fn remove_in_flight(&self, bytes: u64) {
        self.in_flight_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Durably applies `change` to the record of `stream`, retrying on concurrent changes.
    pub(crate) fn update_record(
        &self,
        stream: StreamId,
        change: impl Fn(&mut StreamRecord),
    ) -> Result<StreamRecord, StreamError> {
        if self.is_broken() {
            return Err(StreamError::Refused { stream, why: Refusal::Broken });
        }
        for _ in 0..UPDATE_TRIES_MAX {
            let (mut record, version) = self.record(stream)?;
            change(&mut record);
            let write = Write::put(stream_key(stream), record.encode())
                .only_if(Condition::Version(version))
                .with_token(self.entropy.next_u64() | 1);
            let is_written = is_done(&*self.meta, None, write);
            if is_written.map_err(|source| StreamError::Meta { stream, source })? {
                return Ok(record);
            }
        }
        Err(StreamError::Contended { stream, tries: UPDATE_TRIES_MAX })
    }

    pub(crate) fn record(&self, stream: StreamId) -> Result<(StreamRecord, Version), StreamError> {
        read_record(&*self.meta, stream)?.ok_or(StreamError::NotFound { stream })
    }

    /// A number for the log of a segment that is not the first of its stream.
    pub(crate) fn new_log(&self, stream: StreamId, home: Home) -> Result<LogId, MetaError> {
        let log = LogId(self.reserve_ids(1)?);
        self.engines.get(home).inspect(|engine| engine.note(Note::Log(log, stream)));
        Ok(log)
    }

    /// Whether the journal keeps what is copied of `part`.
    pub(crate) fn keeps_copied(&self, part: StreamId, profile: Profile) -> bool {
        profile.needs_objects() && !profile.awaits_objects() && self.backed_up.has(part)
    }

    /// Stops the store if an invariant is broken (docs/design/conventions.md). It then takes no appends, and trims, deletes
    /// and reclaims nothing. Committed records can still be read.
    #[inline]
    pub(crate) fn check(&self, holds: Result<(), BrokenInvariant>) -> Result<(), BrokenInvariant> {
        holds.inspect_err(|broken| self.stop(broken))
    }

    #[cold]
    fn stop(&self, broken: &BrokenInvariant) {
        if self.broken.set(broken.clone()).is_ok() {
            tracing::error!(shard = %self.limits.shard, %broken, "the streams of a shard stop");
        }
    }

    #[inline]
    pub(crate) fn is_broken(&self) -> bool {
        self.broken.get().is_some()
    }

    /// The profile that a stream gets here for `wanted`. Objects keep the promises of a journal that is copied to them.
    pub(crate) fn usable(&self, wanted: Profile) -> Profile {
        let is_copied = wanted.home() == Home::Journal && wanted.needs_objects();
        if is_copied && self.waiting.get().is_some() && !self.engines.has(Home::Journal) {
            Profile::ObjectWalSyncObject
        } else {
            wanted
        }
    }

    pub(crate) fn waits_for_journal(&self, part: StreamId) -> bool {
        self.waiting.get().is_some_and(|waiting| waiting.contains(&part))
    }

    /// Refuses to let another stream continue `stream` if one that the metadata lacks has done so.
    pub(crate) fn check_not_overtaken(&self, stream: StreamId) -> Result<(), StreamError> {
        let stored = self.meta.get(&OVERTAKEN.key().number(stream.0));
        let detail = "it is from a backup, and the stream was continued since; restore newer metadata, or use a new topic";
        match stored.map_err(|source| StreamError::Meta { stream, source })? {
            Some(_) => Err(StreamError::Record { stream, detail: detail.to_owned() }),
            None => Ok(()),
        }
    }

    /// Allocates `count` consecutive ids for streams or logs, and returns the first.
    pub(crate) fn reserve_ids(&self, count: u64) -> Result<u64, MetaError> {
        let mut free = self.free_ids.lock();
        if free.end - free.start < count {
            *free = reserve(&*self.meta, &*self.entropy, self.above_logs, count.max(IDS_AT_ONCE))?;
        }
        let first = free.start;
        free.start += count;
        Ok(first)
    }

    /// Leaves out the ids that restored metadata has forgotten. A stream without records has no log that would show its id,
    /// and if a newer backup is restored later, it would serve the records of the next stream with that id.
    pub(crate) fn skip_forgotten_ids(&self) -> Result<(), MetaError> {
        let Range { start, end } = IDS_SKIPPED_AFTER_RESTORE;
        let count = start + self.entropy.next_u64() % (end - start);
        match reserve(&*self.meta, &*self.entropy, self.above_logs, count) {
            // A damaged counter gives no ids.
            Err(error) if error.kind() != ErrorKind::Corrupt => Err(error),
            _ => Ok(()),
        }
    }
}

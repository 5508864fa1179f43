//! The faults of a store: a broken invariant, failed engines, clients that wait too long, and unreadable records.

use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_types::{
    BrokenInvariant, Fault, FaultCode, Home, Offset, StreamId, jobs, planted, set_of,
};
use thetis_wal::LogId;

use super::Store;
use super::without_bookkeeper::bookkeeper_fault;
use crate::context::waits::{FailedRead, Medium, UNREADABLE_MAX, WAIT_MAX};
use crate::lane::Uploader;

/// Whether a stream of `store` may have records in an object store, and none is configured.
#[must_use]
pub fn misses_object_store(store: &Store) -> bool {
    store.shared.misses_object_store.load(Ordering::Relaxed)
}

impl Store {
    /// The faults that clients notice. Call it every few seconds: a wait counts from the first call that finds it. `name`
    /// says what operators call a stream. Does no I/O.
    #[must_use]
    pub fn client_faults(&self, name: &dyn Fn(StreamId) -> String) -> Vec<Fault> {
        let (waits, now) = (&self.shared.waits, self.shared.clock.monotonic());
        let shard = self.shared.limits.shard;
        let mut faults = Vec::new();
        let mut check = |code, work: &str, medium: Medium, age: Duration| {
            if age >= WAIT_MAX && !planted("health: waiting clients are not reported") {
                let what = format!("{work} {shard} have waited {} s for {medium}", age.as_secs());
                let is_replicated = code == FaultCode::AppendsWaiting && medium == Medium::Disk;
                let what =
                    what + if is_replicated { ", or for the shard's other replicas" } else { "" };
                faults.push(Fault::new(code, shard, what).aged(age));
            }
        };
        for (medium, age) in waits.longest_appends(now, &|| self.waiting_appends()) {
            check(FaultCode::AppendsWaiting, "appends to", medium, age);
        }
        for medium in Medium::ALL {
            check(FaultCode::ReadsWaiting, "reads from", medium, waits.longest_read(medium, now));
        }
        let unreadable = waits.unreadable.lock().clone();
        for (part, FailedRead { at, error, first_at, last_at }) in unreadable {
            let Some(stream) = self.get(part) else { continue };
            let code = match error.behind() {
                Some(_) => FaultCode::RecordsUnreadable,
                None if last_at.saturating_sub(first_at) >= WAIT_MAX => FaultCode::ReadsWaiting,
                None => continue,
            };
            let name = name(stream.id());
            let what = format!("{name} cannot be read at offset {}: {error}", at.0);
            faults.push(Fault::new(code, name, what).aged(now.saturating_sub(first_at)));
        }
        let is_at = |part, end| {
            self.get(part).is_some_and(|it| !it.has_left() && it.committed_end() == end)
        };
        let refusal = waits.longest_refusal(now, &is_at).filter(|(age, _)| *age >= WAIT_MAX);
        faults.extend(refusal.map(|(age, why)| {
            let seconds = age.as_secs();
            let what = format!("a partition of {shard} has refused appends for {seconds} s: {why}");
            Fault::new(FaultCode::AppendsWaiting, shard, what).aged(age)
        }));
        faults
    }

    /// The damaged files and objects that are in use, except in the engine whose replicas repair them. Does no I/O.
    #[must_use]
    pub fn damage_faults(&self, repaired: Option<Home>) -> Vec<Fault> {
        let engines = self.shared.engines.all().filter(|(home, _)| Some(*home) != repaired);
        let fault = |(file, why)| {
            let what = format!("{file} of {} is damaged: {why}", self.shared.limits.shard);
            Fault::new(FaultCode::FileDamaged, file, what)
        };
        engines.flat_map(|(_, it)| it.damaged_files()).take(UNREADABLE_MAX).map(fault).collect()
    }

    fn waiting_appends(&self) -> Vec<(StreamId, Offset, Medium)> {
        let is_writing = self.shared.in_flight_bytes.load(Ordering::Relaxed) > 0;
        if !is_writing && self.shared.engines.objects.is_none() {
            return Vec::new();
        }
        let streams = self.streams.read();
        let busy = streams.values().filter(|it| is_writing || it.profile().awaits_copy());
        busy.filter_map(|it| it.lane.waiting_append()).collect()
    }

    /// Repeats the reads that have failed, and those that an engine suspects, so that their faults begin and end without
    /// a client. What is damaged in objects and intact in the journal is uploaded again. Blocks.
    pub fn reread(&self) {
        let unreadable = &self.shared.waits.unreadable;
        let known = Vec::from_iter(unreadable.lock().iter().map(|(part, it)| (*part, it.at)));
        for (part, at) in
            known.into_iter().chain(self.take_suspects()).take_while(|_| jobs::advance())
        {
            let stream = self.get(part).filter(|it| !it.has_left());
            stream.iter().for_each(|it| Uploader::of(it).repair());
            if stream.is_none_or(|it| it.scan(at, 1).is_ok()) {
                unreadable.lock().retain(|other, it| (*other, it.at) != (part, at));
            }
        }
    }

    fn take_suspects(&self) -> Vec<(StreamId, Offset)> {
        let suspects = Vec::from_iter(
            self.shared.engines.all().flat_map(|(_, engine)| engine.take_suspects()),
        );
        if suspects.is_empty() {
            return Vec::new();
        }
        let owners = self.owners(&set_of(suspects.iter().map(|it| it.0))).unwrap_or_default();
        // A part's first log has the part's number.
        let part = |log: LogId| owners.get(&log).copied().unwrap_or(StreamId(log.0));
        suspects.into_iter().map(|(log, at)| (part(log), at)).collect()
    }

    /// Why some uploads could not be resumed when the store was opened.
    #[must_use]
    pub fn unresumed_uploads(&self) -> Option<String> {
        self.shared.waits.unresumed.lock().clone()
    }

    /// How long the oldest upload to the bucket has been due.
    #[must_use]
    pub fn upload_delay(&self) -> Duration {
        let lags = self.parts().into_iter().filter_map(|it| it.uploads().lag());
        let oldest = lags.map(|lag| lag.age).max().unwrap_or_default();
        oldest.saturating_sub(self.shared.limits.materializing.step_age)
    }

    /// Takes the result of [`invariant!`](thetis_types::invariant!), and stops this store if the invariant is broken.
    ///
    /// # Errors
    /// It is broken. The caller MUST NOT do what the invariant guards.
    pub fn check(&self, holds: Result<(), BrokenInvariant>) -> Result<(), BrokenInvariant> {
        self.shared.check(holds)
    }

    /// The invariant that has stopped this store.
    #[must_use]
    pub fn broken(&self) -> Option<&BrokenInvariant> {
        self.shared.broken.get()
    }

    /// A broken invariant, and the current faults of the engines and the metadata file; empty when the store is healthy.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        let engines = self.shared.engines.all().filter_map(|(_, engine)| engine.fault());
        let others = engines.chain(bookkeeper_fault(self)).chain(self.shared.meta.fault());
        let shard = self.limits().shard;
        let stopped = self.broken().map(|broken| {
            let what = format!("{shard} accepts and deletes no records: {broken}");
            Fault::new(FaultCode::StorageStopped, shard, what)
        });
        stopped.into_iter().chain(others).collect()
    }
}

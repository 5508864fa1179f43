//! Frees local space without a call from the program. Its job starts with the first call that deletes records, or that
//! appends to a directory that was used before. So a program that only reads deletes nothing.
//! Buckets are left to `Thetis::reclaim` and `Thetis::maintain`.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Catalog, TopicId};
use thetis_types::jobs::{self, Job, Jobs, Waker};
use thetis_types::{Fault, FaultCode, Home};
use thetis_wal::Reclaimed;

use crate::readers::{Registry, TRIM_AFTER_BYTES};

const JOB: Job =
    Job { stop_wait: Duration::MAX, ..Job::every("library-space", Duration::from_secs(5)) };

pub(crate) struct Reclaimer {
    catalog: Weak<Catalog>,
    readers: Arc<Registry>,
    /// The outcome of the last try to start the job.
    job: Mutex<Option<io::Result<Waker>>>,
    /// Locked during a round.
    is_finished: Mutex<bool>,
    /// The topics whose retention is applied: this process has set it, or appends to them.
    retained: Mutex<BTreeSet<TopicId>>,
    /// What was freed since `Thetis::reclaim` last reported it. Locked while files are freed.
    pub(crate) unreported: Mutex<Reclaimed>,
}

impl Reclaimer {
    pub(crate) fn new(catalog: &Arc<Catalog>, readers: &Arc<Registry>) -> Reclaimer {
        Reclaimer {
            catalog: Arc::downgrade(catalog),
            readers: readers.clone(),
            job: Mutex::default(),
            is_finished: Mutex::new(false),
            retained: Mutex::default(),
            unreported: Mutex::default(),
        }
    }

    /// Returns whether this call has tried to start the job. Does not block.
    pub(crate) fn start(self: &Arc<Self>, jobs: &Jobs) -> bool {
        let mut job = self.job.lock();
        if let Some(Ok(_)) = &*job {
            return false;
        }
        let reclaimer = self.clone();
        *job = Some(jobs.start(JOB, move || reclaimer.round(false)));
        true
    }

    /// Tries again to start a job that could not be started, and reports it if that fails.
    pub(crate) fn fault(self: &Arc<Self>, jobs: &Jobs) -> Option<Fault> {
        self.job.lock().as_ref()?.as_ref().err()?;
        self.start(jobs);
        let what = format!(
            "no space is freed before the close, because no thread can be started: {}; raise the process's limits",
            self.job.lock().as_ref()?.as_ref().err()?
        );
        Some(Fault::new(FaultCode::JobOverdue, JOB.name, what))
    }

    /// Has a round begin now. Does not block.
    pub(crate) fn wake(self: &Arc<Self>, jobs: &Jobs) {
        self.start(jobs);
        self.job.lock().iter().flatten().for_each(Waker::wake);
    }

    pub(crate) fn apply_retention_of(self: &Arc<Self>, topic: TopicId, jobs: &Jobs) {
        self.retained.lock().insert(topic);
        self.start(jobs);
    }

    /// The last round. A short-lived process has no other.
    pub(crate) fn finish(&self) {
        self.round(true);
    }

    fn round(&self, is_last: bool) {
        let mut is_finished = self.is_finished.lock();
        let is_due = !*is_finished && self.job.lock().is_some();
        *is_finished |= is_last;
        let Some(catalog) = self.catalog.upgrade().filter(|_| is_due) else { return };
        if let Err(error) = self.readers.trim_all(&catalog, TRIM_AFTER_BYTES) {
            jobs::failed("streams that are trimmed when read", error);
        }
        let retained = self.retained.lock().clone();
        for id in retained {
            // Without a retention of its own it would get a server's default.
            let Some(topic) = catalog.get_by_id(id).filter(|it| it.sets_retention()) else {
                self.retained.lock().remove(&id);
                continue;
            };
            if let Err(error) = catalog.trimmer.retain_topic(&topic) {
                jobs::failed(format_args!("topic {:?}", topic.name), error);
            }
        }
        self.free_in(&catalog);
    }

    /// Removes the journal's files that hold only deleted records.
    pub(crate) fn free_files(&self) {
        let is_finished = self.is_finished.lock();
        self.catalog.upgrade().filter(|_| !*is_finished).inspect(|it| self.free_in(it));
    }

    fn free_in(&self, catalog: &Catalog) {
        let mut unreported = self.unreported.lock();
        catalog.store().delete_abandoned();
        match catalog.store().reclaim_in(Home::Journal) {
            Ok(freed) => {
                unreported.files += freed.files;
                unreported.bytes += freed.bytes;
            }
            Err(error) => jobs::failed("the journal's files", error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_could_not_be_started_is_tried_again_when_faults_are_asked_for() {
        let dir = tempfile::tempdir().unwrap();
        let thetis = crate::Thetis::open(&dir).unwrap();
        let job = &thetis.store.reclaimer.job;
        *job.lock() = Some(Err(io::ErrorKind::WouldBlock.into()));
        assert_eq!(thetis.faults(), []);
        assert!(matches!(*job.lock(), Some(Ok(_))));
    }
}

//! Retention and reclaiming in the background, by the same jobs as in a server.

use std::fmt;
use std::time::Duration;

use thetis_os::ProcessLocal;
use thetis_types::jobs::{self, Job, JobReport, Jobs, Waker};
use thetis_types::{Fault, FaultCode};

use crate::{Error, Thetis};

/// A shorter interval counts as this.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The jobs of [`Thetis::maintain`]. Dropping this stops them.
#[must_use = "the jobs stop when this is dropped"]
pub struct Maintenance {
    thetis: Thetis,
    jobs: ProcessLocal<Jobs>,
}

impl fmt::Debug for Maintenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Maintenance").finish_non_exhaustive()
    }
}

impl Thetis {
    /// Does the work of [`Thetis::reclaim`] in the background, every `interval` (at least 100 ms). Drop the result before
    /// you close the directory.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn maintain(&self, interval: Duration) -> Result<Maintenance, Error> {
        self.store.check_writable()?;
        let jobs = ProcessLocal::new(crate::process::jobs());
        let maintenance = Maintenance { thetis: self.clone(), jobs };
        let started = self.start_jobs(&maintenance.jobs, interval.max(INTERVAL_MIN), false);
        started.map(|_| maintenance).map_err(|source| Error::Thread { source })
    }

    /// What is wrong; empty if all is well. Call it every few seconds: the wait of an append or a read counts from the first
    /// call that finds it.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        match self.store.jobs.owned() {
            Ok(jobs) => {
                let own = self.store.reclaimer.fault(jobs).into_iter().chain(self.copy_fault());
                [self.catalog().faults(), jobs.faults(), own.collect()].concat()
            }
            Err(forked) => {
                vec![Fault::new(FaultCode::StorageStopped, "journal", forked.to_string())]
            }
        }
    }

    /// Reports what should have reached the object store by now. A server has jobs for this.
    fn copy_fault(&self) -> Option<Fault> {
        let store = self.catalog().store();
        store.engines().objects.as_ref()?;
        let delay = store.upload_delay();
        let late = (delay > store.limits().materializing.publish_timeout).then(|| {
            format!(
                "records have waited {} s for their copy; the log has the cause",
                delay.as_secs()
            )
        });
        let backup =
            || Some(format!("the metadata is not backed up: {}", store.meta().backup_failure()?));
        let what = late.or_else(|| store.unresumed_uploads()).or_else(backup)?;
        Some(Fault::new(FaultCode::BucketUnavailable, "copies to objects", what).aged(delay))
    }

    /// For the server, which also applies the default retention. Returns the jobs that free local space.
    #[doc(hidden)]
    pub fn start_jobs(
        &self,
        jobs: &Jobs,
        interval: Duration,
        applies_defaults: bool,
    ) -> std::io::Result<Vec<Waker>> {
        let store = self.store.clone();
        jobs.start(Job::every("reader-trims", interval), move || {
            if let Err(error) = store.readers.trim_all(&store.catalog, 0) {
                jobs::failed("streams that are trimmed when read", error);
            }
        })?;
        let engines = self.catalog().store().engines().clone();
        let how = thetis_catalog::Maintenance {
            interval,
            applies_defaults,
            has_bucket: engines.objects.is_some(),
            has_bookkeeper: engines.bookkeeper.is_some(),
        };
        self.catalog().maintain(jobs, how)
    }
}

impl Maintenance {
    /// How each job is doing.
    #[must_use]
    pub fn jobs(&self) -> Vec<JobReport> {
        [self.jobs.reports(), self.thetis.store.jobs.reports()].concat()
    }

    /// [`Thetis::faults`], and those of these jobs.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        let of_jobs = self.jobs.owned().map(Jobs::faults).unwrap_or_default();
        [self.thetis.faults(), of_jobs].concat()
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        if let Ok(jobs) = self.jobs.owned() {
            jobs.stop();
        }
    }
}

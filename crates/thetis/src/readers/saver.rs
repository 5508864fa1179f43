//! The job that saves relaxed readers by time. Started with the first reader that asks for an
//! interval, ended with the last handle of the directory. Owns when to look; what is due is the
//! cursor's to say.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::Catalog;
use thetis_os::{Forked, ProcessLocal};
use thetis_types::jobs::{Job, Jobs, Next, Waker};

use super::set::Registry;
use crate::SystemClock;
use crate::error::Error;

/// The shortest time between two looks.
const TICK_MIN: Duration = Duration::from_millis(1);

/// The registry with its job. Dropping it ends the job, and waits for that: the directory is
/// free when the last handle is gone.
///
/// Every handle shares this. In a forked child it leaks the catalog, so that no part of the store is dropped there.
pub(crate) struct Readers {
    registry: ProcessLocal<Arc<Registry>>,
    pub(crate) catalog: ProcessLocal<Arc<Catalog>>,
    pub(crate) jobs: ProcessLocal<Jobs>,
    /// The time between two looks.
    tick: Arc<Mutex<Duration>>,
    saver: Mutex<Option<Waker>>,
}

impl Readers {
    pub(crate) fn new(registry: Registry, catalog: Arc<Catalog>) -> Readers {
        Readers {
            registry: ProcessLocal::new(Arc::new(registry)),
            catalog: ProcessLocal::new(catalog),
            jobs: ProcessLocal::new(Jobs::new(Arc::new(SystemClock::default()))),
            tick: Arc::new(Mutex::new(Duration::MAX)),
            saver: Mutex::new(None),
        }
    }

    /// Refuses a call in a forked child. Call it before taking a lock, which no thread would release there.
    #[inline]
    pub(crate) fn check_process(&self) -> Result<(), Forked> {
        self.catalog.owned().map(drop)
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Looks at all readers at least every half `interval` from now on.
    pub(crate) fn look_within(&self, interval: Duration) -> Result<(), Error> {
        let mut saver = self.saver.lock();
        if saver.is_none() {
            let (registry, tick) = (Arc::clone(&self.registry), self.tick.clone());
            let job = Job { stop_wait: Duration::MAX, ..Job::every("reader-saves", TICK_MIN) };
            let started = self.jobs.start(job, move || {
                registry.save_due();
                Next::After(*tick.lock())
            });
            *saver = Some(started.map_err(|source| Error::Thread { source })?);
        }
        let (mut tick, asked) = (self.tick.lock(), (interval / 2).max(TICK_MIN));
        if asked < *tick {
            *tick = asked;
            saver.iter().for_each(Waker::wake);
        }
        Ok(())
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        if let Ok(jobs) = self.jobs.owned() {
            jobs.stop();
        }
    }
}

//! The job that saves relaxed readers by time. Started with the first reader that asks for an
//! interval, ended with the last handle of the directory. Owns when to look; what is due is the
//! cursor's to say.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_types::jobs::{Job, Jobs, Next, Waker};

use super::set::Registry;
use crate::error::Error;

/// The shortest time between two looks.
const TICK_MIN: Duration = Duration::from_millis(1);

/// The job, once a reader needs it.
pub(crate) struct IntervalSaver {
    /// The time between two looks.
    tick: Arc<Mutex<Duration>>,
    saver: Mutex<Option<Waker>>,
}

impl Default for IntervalSaver {
    fn default() -> IntervalSaver {
        IntervalSaver { tick: Arc::new(Mutex::new(Duration::MAX)), saver: Mutex::new(None) }
    }
}

impl IntervalSaver {
    /// Looks at all readers at least every half `interval` from now on.
    pub(crate) fn look_within(
        &self,
        interval: Duration,
        readers: &Arc<Registry>,
        jobs: &Jobs,
    ) -> Result<(), Error> {
        let mut saver = self.saver.lock();
        if saver.is_none() {
            let (registry, tick) = (readers.clone(), self.tick.clone());
            let job = Job { stop_wait: Duration::MAX, ..Job::every("reader-saves", TICK_MIN) };
            let started = jobs.start(job, move || {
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

//! Ctrl-C and SIGTERM for commands that have something to finish first. The first signal sets a flag, which the command
//! polls; the second ends the process.

use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use crate::exit::{Exit, Failure};

/// How often a sleeping thread looks at the flag.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(100);

/// Whether the command is to stop. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Takes over the signals for the rest of the process.
    pub(crate) fn at_signal() -> Result<Stop, Failure> {
        let stop = Stop::default();
        stop.watch()
            .map_err(|error| Failure::failed(format!("could not watch signals: {error}")))?;
        Ok(stop)
    }

    fn watch(&self) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        // A closed terminal counts, too. Under `nohup` there is none, and SIGHUP stays ignored.
        let hangup = io::stderr().is_terminal().then(SignalKind::hangup);
        for kind in [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup) {
            let mut signals = runtime.block_on(async { signal(kind) })?;
            let stop = self.clone();
            runtime.spawn(async move {
                while signals.recv().await.is_some() {
                    // Both the shell and the kernel report a closed terminal.
                    if stop.0.swap(true, Ordering::Relaxed) && Some(kind) != hangup {
                        std::process::exit(Exit::Failed as i32);
                    }
                }
            });
        }
        thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(())
    }

    /// Asks for the stop without a signal.
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Sleeps for `time` or until the stop; returns whether to go on.
    pub(crate) fn sleep(&self, mut time: Duration) -> bool {
        while !self.is_set() && !time.is_zero() {
            thread::sleep(time.min(POLL_EVERY));
            time = time.saturating_sub(POLL_EVERY);
        }
        !self.is_set()
    }
}

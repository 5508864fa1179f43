//! Starts and stops the background work of a journal: preparing and sealing files, background flushes, and flushes for
//! callbacks. It runs on threads of its own, or in the pool of the process.

use std::io;
use std::sync::Arc;

use thetis_types::sync::Mutex;
use thetis_types::thread::{self, JoinHandle};

use crate::resources::ProcessResources;
use crate::shared::Shared;
use crate::write::background_flush::Ticker;
use crate::write::flush::Leader;
use crate::write::prepare::Preparer;
use crate::write::seal::Sealer;
use crate::write::worker::{Worker, WorkerExit};

type WorkerLoop = Box<dyn FnMut() -> WorkerExit + Send>;

/// Stops the work when the last handle of the journal is dropped.
pub(crate) struct Workers {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    resources: Option<&'static ProcessResources>,
}

impl Workers {
    /// `opened_at` is the position at which the first flush begins.
    pub(crate) fn start(
        shared: &Arc<Shared>,
        opened_at: u64,
        resources: Option<&'static ProcessResources>,
    ) -> io::Result<Workers> {
        let workers = Workers { shared: Arc::clone(shared), threads: Mutex::default(), resources };
        let mut preparer = Preparer::new(Arc::clone(shared), resources.map(|_| opened_at));
        let mut sealer = Sealer::new(Arc::clone(shared));
        let mut ticker = Ticker::new(Arc::clone(shared));
        let leader = |_| -> WorkerLoop {
            let shared = Arc::clone(shared);
            Box::new(move || shared.lead())
        };
        let leaders = (0..shared.options.flushes_in_flight_max).map(leader).collect();
        let all: [(&str, &Worker, Vec<WorkerLoop>); 4] = [
            ("journal-prepare", &shared.prepare, vec![Box::new(move || preparer.run())]),
            ("journal-seal", &shared.seal, vec![Box::new(move || sealer.run())]),
            ("journal-tick", &shared.tick, vec![Box::new(move || ticker.run())]),
            ("journal-flush", &shared.lead, leaders),
        ];
        match resources {
            _ if shared.disk.is_read_only() => resources.into_iter().for_each(|it| it.add(shared)),
            Some(resources) => workers.join_pool(all, resources)?,
            None => workers.start_threads(all)?,
        }
        Ok(workers)
    }

    fn start_threads(&self, all: [(&str, &Worker, Vec<WorkerLoop>); 4]) -> io::Result<()> {
        let mut threads = self.threads.lock();
        for (name, _, loops) in all {
            for mut run in loops {
                threads
                    .push(thread::Builder::new().name(name.to_owned()).spawn(move || _ = run())?);
            }
        }
        Ok(())
    }

    fn join_pool(
        &self,
        all: [(&str, &Worker, Vec<WorkerLoop>); 4],
        resources: &ProcessResources,
    ) -> io::Result<()> {
        let task =
            |mut run: WorkerLoop| resources.pool().task(Box::new(move || run().break_value()?));
        for (_, worker, loops) in all {
            let tasks = loops.into_iter().map(task).collect::<io::Result<_>>()?;
            worker.tasks.get_or_init(|| tasks);
        }
        resources.add(&self.shared);
        let mut writer = self.shared.writer.lock();
        // No worker has run yet, so each needs a notification for its first work.
        writer.ticker_idle = true;
        let has_unsealed = !writer.unsealed.is_empty();
        drop(writer);
        if has_unsealed {
            self.shared.seal.notify_one();
            self.shared.tick.notify_one();
        }
        Ok(())
    }

    pub(crate) fn stop(&self) {
        let shared = &*self.shared;
        let mut writer = shared.writer.lock();
        writer.stop = true;
        writer.closed = true;
        for worker in [&shared.lead, &shared.tick, &shared.prepare] {
            worker.notified.notify_all();
        }
        shared.prepared.notify_all();
        shared.seal.notified.notify_all();
        // No more flushes will start, so complete the waiting callbacks now.
        shared.tell(writer, Leader::Serves, 0);
        drop(shared.run_callbacks(shared.writer.lock()));
        let me = thread::current().id();
        for handle in std::mem::take(&mut *self.threads.lock()) {
            // A callback may drop the last handle on one of these threads.
            if handle.thread().id() != me {
                let _ = handle.join();
            }
        }
        for worker in [&shared.lead, &shared.tick, &shared.prepare, &shared.seal] {
            worker.tasks.get().into_iter().flatten().for_each(|task| task.stop());
        }
        // A flush that a caller is still running may complete callbacks, which that caller must not run.
        let mut writer = shared.writer.lock();
        while writer.is_flushing() {
            shared.lead.notified.wait(&mut writer);
        }
        drop(shared.run_callbacks(writer));
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop();
        self.shared.lock.lock().take();
        // Only now: a closed journal is still read, and keeps its caches.
        self.resources.inspect(|it| it.remove(&self.shared));
    }
}

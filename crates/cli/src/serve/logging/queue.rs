//! Carries log lines to the one thread that writes them, so that a collector or a disk that stalls holds up nothing else.
//! Lines that find no room, or cannot be written, are dropped and counted.
#![expect(
    clippy::disallowed_methods,
    reason = "the log is of the real process, and starts before any clock"
)]

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use thetis_node::LogOutput;
use thetis_types::{Fault, FaultCode};

/// Bytes of lines that wait to be written.
const QUEUED_BYTES_MAX: usize = 4 << 20;

/// How long a thread waits for its own line, which may be the last before a crash.
const LINE_WAIT_MAX: Duration = Duration::from_millis(10);
/// How long no thread waits after one has waited in vain.
const NO_WAIT_FOR: Duration = Duration::from_secs(5);

/// A write that takes this long is reported.
const STALL_MAX: Duration = Duration::from_secs(10);
/// How long a dropped line is reported.
const DROP_SHOWN_FOR: Duration = Duration::from_secs(60);

/// The lines on their way to one output.
#[derive(Default)]
pub(crate) struct LineQueue {
    state: Mutex<State>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
    /// Lines that were queued since the start, and those of them that the writer is done with.
    queued: u64,
    done: u64,
    dropped: u64,
    /// When a line was last dropped, and why.
    last_drop: Option<(Instant, String)>,
    writing_since: Option<Instant>,
    no_wait_until: Option<Instant>,
}

impl LineQueue {
    /// Starts the thread that calls `write` with whole lines.
    pub(super) fn start(
        write: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Arc<LineQueue>> {
        let queue = Arc::<LineQueue>::default();
        let its = Arc::clone(&queue);
        std::thread::Builder::new().name("log".into()).spawn(move || its.write_all(write))?;
        Ok(queue)
    }

    pub(super) fn push(&self, line: &[u8]) {
        let (mut state, now) = (self.lock(), Instant::now());
        if state.bytes.len() + line.len() > QUEUED_BYTES_MAX {
            state.dropped += 1;
            state.last_drop = Some((now, "its reader is too slow".to_owned()));
            return;
        }
        state.bytes.extend_from_slice(line);
        state.queued += 1;
        self.queued.notify_one();
        if state.no_wait_until.is_none_or(|until| now >= until) && !self.wait(state, LINE_WAIT_MAX)
        {
            self.lock().no_wait_until = Some(now + NO_WAIT_FOR);
        }
    }

    /// Waits until the lines so far are written, but no longer than `timeout`.
    pub(super) fn flush(&self, timeout: Duration) {
        self.wait(self.lock(), timeout);
    }

    fn wait(&self, state: MutexGuard<'_, State>, timeout: Duration) -> bool {
        let last = state.queued;
        let waited = self.written.wait_timeout_while(state, timeout, |it| it.done < last);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    fn write_all(&self, mut write: impl FnMut(&[u8]) -> io::Result<()>) {
        let mut told_dropped = 0;
        loop {
            let state = self.queued.wait_while(self.lock(), |it| it.done == it.queued);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            let (bytes, last) = (std::mem::take(&mut state.bytes), state.queued);
            state.writing_since = Some(Instant::now());
            drop(state);
            let outcome = write(&bytes);
            let mut state = self.lock();
            if let Err(error) = &outcome {
                state.dropped += last - state.done;
                state.last_drop = Some((Instant::now(), error.to_string()));
            }
            (state.done, state.writing_since) = (last, None);
            let dropped = state.dropped;
            drop(state);
            self.written.notify_all();
            if outcome.is_ok() && dropped > told_dropped {
                let lines = dropped - std::mem::replace(&mut told_dropped, dropped);
                tracing::warn!(lines, "log lines were dropped");
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Each write is one line.
impl Write for &LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl LogOutput for LineQueue {
    fn dropped_lines(&self) -> u64 {
        self.lock().dropped
    }

    fn fault(&self) -> Option<Fault> {
        let state = self.lock();
        let stall = state.writing_since.map(|it| it.elapsed()).filter(|it| *it >= STALL_MAX);
        let what = match (&state.last_drop, stall) {
            (Some((at, why)), _) if at.elapsed() < DROP_SHOWN_FOR => {
                format!("the log has dropped {} lines: {why}", state.dropped)
            }
            (_, stall) => format!("the log has taken no line for {} s", stall?.as_secs()),
        };
        Some(Fault::new(FaultCode::LogStalled, "log", what).aged(stall.unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use thetis_types::testing::WAIT_MAX;

    use super::*;

    #[test]
    fn a_stalled_output_gets_the_oldest_lines_later_and_the_rest_is_counted() {
        let (output, taken) = mpsc::sync_channel(0);
        let queue =
            LineQueue::start(move |it| output.send(it.len()).map_err(io::Error::other)).unwrap();
        (0..20).for_each(|_| queue.push(&vec![b'x'; QUEUED_BYTES_MAX / 4]));
        let dropped = usize::try_from(queue.dropped_lines()).unwrap();
        assert!((12..=16).contains(&dropped), "{dropped}");
        assert_eq!(queue.fault().unwrap().code, FaultCode::LogStalled);
        let mut left = (20 - dropped) * (QUEUED_BYTES_MAX / 4);
        while left > 0 {
            left -= taken.recv_timeout(WAIT_MAX).unwrap();
        }

        drop(taken);
        queue.push(b"to a closed output");
        queue.flush(WAIT_MAX);
        assert_eq!(queue.dropped_lines(), dropped as u64 + 1);
    }
}

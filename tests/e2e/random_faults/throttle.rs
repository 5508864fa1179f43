//! Limits the CPU time of a process as a container's quota does: the process is stopped whenever it has used its share.
//! Signals do this on any machine, whichever version of cgroups it has.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// The process gets one part in so many of a core.
pub(super) const PARTS: u32 = 20;
/// The unit of CPU time in `/proc`.
const TICK: Duration = Duration::from_millis(10);
/// The fields of `/proc/PID/stat` between the name and the times in user and kernel mode.
const FIELDS_BEFORE_TIMES: usize = 11;

/// The limit ends when this is dropped, or with the process.
pub(super) struct Throttle {
    running: mpsc::Sender<()>,
    thread: JoinHandle<u64>,
}

impl Throttle {
    pub(super) fn start(process: u32) -> Throttle {
        let pid = process.try_into().ok().and_then(Pid::from_raw).expect("it is a process");
        // Unlike the number, this never stands for another process.
        let handle = pidfd_open(pid, PidfdFlags::empty()).expect("the child is not reaped yet");
        let (running, ended) = mpsc::channel();
        let thread = thread::spawn(move || {
            let began = Instant::now();
            let before = cpu_time(process).unwrap_or_default();
            let mut stops = 0;
            let mut is_stopped = false;
            while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout)
                && let Some(used) = cpu_time(process)
            {
                if is_stopped != (used > before + began.elapsed() / PARTS) {
                    is_stopped = !is_stopped;
                    stops += u64::from(is_stopped);
                    let signal = if is_stopped { Signal::STOP } else { Signal::CONT };
                    let _ignored = pidfd_send_signal(&handle, signal);
                }
            }
            let _ignored = pidfd_send_signal(&handle, Signal::CONT);
            stops
        });
        Throttle { running, thread }
    }

    /// Returns how often the process was stopped.
    pub(super) fn end(self) -> u64 {
        drop(self.running);
        self.thread.join().expect("it does not panic")
    }
}

fn cpu_time(process: u32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let times = stat.rsplit_once(") ")?.1.split(' ').skip(FIELDS_BEFORE_TIMES).take(2);
    times.map(|ticks| Some(TICK * ticks.parse::<u32>().ok()?)).sum()
}

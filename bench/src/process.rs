//! A server as a process: its start, and what it costs by `/proc`. Owns no protocol.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use crate::figures::Watch;

/// How long a server may take until it is ready.
const START_WAIT: Duration = Duration::from_secs(120);
/// The pause between two looks at whether it is ready.
const LOOK: Duration = Duration::from_millis(100);
/// Lines of the log that are shown when a server does not start.
const LOG_LINES_SHOWN: usize = 20;
/// Where the user and system time stand in `/proc/PID/stat`, counted after the name.
const STAT_TIMES: [usize; 2] = [11, 12];

/// A running server; killed when dropped.
pub(crate) struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `command`, whose output goes to `log`, and asks `is_ready` with that output until it is true.
    pub(crate) fn start(
        command: &mut Command,
        log: &Path,
        mut is_ready: impl FnMut(&str) -> bool,
    ) -> Result<Process> {
        let watch = Watch::default();
        let output = File::create(log)?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let child = command.spawn().with_context(|| format!("could not start {command:?}"))?;
        let mut process = Process { child, log: log.to_owned() };
        while watch.elapsed() < START_WAIT && process.child.try_wait()?.is_none() {
            if is_ready(&fs::read_to_string(log)?) {
                return Ok(process);
            }
            thread::sleep(LOOK);
        }
        bail!("{command:?} did not become ready:\n{}", process.log_tail())
    }

    /// Memory it holds now, bytes.
    pub(crate) fn resident_bytes(&self) -> Result<f64> {
        self.status_bytes("VmRSS:")
    }

    /// Most memory it ever held, bytes.
    pub(crate) fn resident_peak_bytes(&self) -> Result<f64> {
        self.status_bytes("VmHWM:")
    }

    fn status_bytes(&self, field: &str) -> Result<f64> {
        let status = self.proc_file("status")?;
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<f64>().ok());
        Ok(kib.with_context(|| format!("no {field} in the status"))? * 1024.0)
    }

    /// CPU time it has used, seconds.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        let stat = self.proc_file("stat")?;
        // The name stands in parentheses and may hold anything.
        let after = stat.rsplit(')').next().unwrap_or_default();
        let fields: Vec<&str> = after.split_whitespace().collect();
        let mut ticks = 0.0;
        for at in STAT_TIMES {
            let field = fields.get(at).and_then(|field| field.parse::<f64>().ok());
            ticks += field.context("no times in the stat")?;
        }
        Ok(ticks / rustix::param::clock_ticks_per_second() as f64)
    }

    fn proc_file(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(format!("/proc/{}/{name}", self.child.id()))?)
    }

    fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Already ended is as good as killed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

//! What the system knows about this process, under the names that Prometheus clients share. Read from
//! `/proc/self`; on systems without it there are no such metrics.

use std::fs;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Collects them.
#[derive(Debug)]
pub(crate) struct Process;

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let Some(Usage { cpu_seconds, gauges }) = usage() else { return Ok(()) };
        let help = "Processor time used, in user and system mode";
        encoder
            .encode_descriptor("process_cpu_seconds", help, None, MetricType::Counter)?
            .encode_counter::<NoLabelSet, f64, f64>(&cpu_seconds, None)?;
        for (name, help, value) in gauges {
            let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            gauge.encode_gauge(&value)?;
        }
        Ok(())
    }
}

struct Usage {
    cpu_seconds: f64,
    /// Name, help and value.
    gauges: [(&'static str, &'static str, f64); 6],
}

// The last digits of a metric do not matter.
#[expect(clippy::cast_precision_loss, reason = "metrics")]
fn usage() -> Option<Usage> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The second field is the program's name in brackets, which may contain anything.
    let (_, fields) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = fields.split_whitespace().collect();
    // Numbered from 1, as in proc(5); the first here is the third there.
    let field = |number: usize| Some(fields.get(number - 3)?.parse::<u64>().ok()? as f64);
    // More precise than the ticks in `stat`, in which a young process has used none.
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    let ticks_per_second = rustix::param::clock_ticks_per_second() as f64;
    let system = fs::read_to_string("/proc/stat").ok()?;
    let booted = system.lines().find_map(|line| line.strip_prefix("btime "))?;
    let booted: u64 = booted.trim().parse().ok()?;
    let files = fs::read_dir("/proc/self/fd").ok()?.count();
    let files_max = getrlimit(Resource::Nofile).current.map_or(f64::INFINITY, |max| max as f64);
    Some(Usage {
        cpu_seconds: cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9,
        gauges: [
            ("process_max_fds", "File descriptors that may be open", files_max),
            ("process_open_fds", "Open file descriptors", files as f64),
            (
                "process_resident_memory_bytes",
                "Memory in use",
                field(24)? * rustix::param::page_size() as f64,
            ),
            (
                "process_start_time_seconds",
                "When the process was started, in seconds since 1970",
                booted as f64 + field(22)? / ticks_per_second,
            ),
            ("process_threads", "Threads", field(20)?),
            ("process_virtual_memory_bytes", "Address space in use", field(23)?),
        ],
    })
}

//! Collects the faults of all parts of this node, remembers when each began, and reports them in the log and the metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_types::jobs::JobReport;
use thetis_types::measure::{Figure, Samples};
use thetis_types::{ColdSort, Fault, FaultCode, Severity};

use crate::Backend;
use crate::traffic::milliseconds;

/// A fault that ends sooner, as those of a failover do, is not logged.
const LOGGED_AFTER: Duration = Duration::from_secs(15);

/// The faults that were last found, by code and subject.
#[derive(Default)]
pub struct KnownFaults(Mutex<BTreeMap<(FaultCode, String), Known>>);

#[derive(Clone, Copy)]
struct Known {
    /// By the monotonic clock.
    since: Duration,
    since_ms: i64,
    is_logged: bool,
}

impl Backend {
    /// The time between two calls of [`Backend::watch_faults`].
    pub const WATCH_INTERVAL: Duration = Duration::from_secs(5);

    /// Looks for faults, so that they get their start times and events without a request to `/health`.
    pub fn watch_faults(&self) {
        self.faults();
    }

    /// What is wrong on this node, warnings included, each with its start in milliseconds since 1970.
    pub(crate) fn faults(&self) -> Vec<(Fault, i64)> {
        let mut faults = self.node.faults();
        faults.extend(self.tables.iter().flat_map(|it| it.warnings()));
        faults.extend(self.links.warnings());
        faults.extend(self.catalog.creation_hold.fault());
        faults.extend(self.node.jobs().into_iter().filter_map(|it| it.fault));
        faults.extend(self.traffic.filling.lock().fault());
        faults.extend(self.member.iter().flat_map(|it| it.warnings()));
        self.known_faults.follow(faults, self.traffic.now(), self.now_ms())
    }

    /// Adds the metrics of faults and jobs.
    pub(crate) fn measure_health(&self, into: &mut Samples) {
        let faults = self.faults();
        for code in FaultCode::ALL {
            let count = faults.iter().filter(|(it, _)| it.code == *code).count();
            let help = "Faults and warnings that /health reports";
            into.add("faults", help, &[("code", code.name())], Figure::Gauge(count as f64));
        }
        for job in self.jobs() {
            let mut add =
                |family, help, figure| into.add(family, help, &[("name", job.name)], figure);
            let seconds = |time: Duration| Figure::Gauge(time.as_secs_f64().floor());
            let overdue = Figure::Gauge(job.fault.is_some().into());
            add("job_overdue", "1 while a background job is overdue", overdue);
            let help = "How long a job's oldest due work has failed or made no progress";
            add("job_due_seconds", help, seconds(job.due_for));
            let help = "Time since a job last succeeded, or else since the node started";
            let since_success = job.since_success.unwrap_or_else(|| self.traffic.uptime());
            add("job_success_age_seconds", help, seconds(since_success));
            add("job_failures", "Failures in a job's work", Figure::Counter(job.failures));
        }
    }

    /// This node's jobs by name. Of the jobs that each link has, the one that is furthest behind.
    pub(crate) fn jobs(&self) -> Vec<JobReport> {
        let mut jobs = self.node.jobs();
        jobs.cold_sort_by_key(|it| (it.name, it.fault.is_none(), std::cmp::Reverse(it.due_for)));
        jobs.dedup_by_key(|it| it.name);
        jobs
    }
}

impl KnownFaults {
    fn follow(&self, faults: Vec<Fault>, now: Duration, now_ms: i64) -> Vec<(Fault, i64)> {
        let mut all = self.0.lock();
        let mut before = std::mem::take(&mut *all);
        let mut dated = Vec::new();
        for fault in faults {
            let new = Known {
                since: now.saturating_sub(fault.age),
                since_ms: now_ms.saturating_sub_unsigned(milliseconds(fault.age)),
                is_logged: false,
            };
            let known = all.entry((fault.code, fault.subject.clone()));
            let known = known.or_insert_with_key(|key| before.remove(key).unwrap_or(new));
            if !known.is_logged {
                known.is_logged = log(&fault, now.saturating_sub(known.since));
            }
            dated.push((fault, known.since_ms));
        }
        for ((code, subject), _) in before.into_iter().filter(|(_, it)| it.is_logged) {
            tracing::info!(code = code.name(), subject, "a fault has ended");
        }
        dated
    }
}

/// Returns whether it has logged the fault.
fn log(Fault { code, subject, what, .. }: &Fault, age: Duration) -> bool {
    let is_grave = code.severity() < Severity::Transient || *code == FaultCode::DiskHanging;
    // The start has logged an unsafe setting.
    let has_lasted = age >= LOGGED_AFTER && *code != FaultCode::UnsafeSetting;
    if is_grave {
        tracing::error!(code = code.name(), subject, "{what}");
    } else if has_lasted {
        tracing::warn!(code = code.name(), subject, "{what}");
    }
    is_grave || has_lasted
}

/// Removes what may name a topic, for clients that have not logged in.
pub(crate) fn redact(fault: &mut Fault) {
    let what = match fault.code {
        FaultCode::JobOverdue | FaultCode::JobPanicked => {
            fault.what =
                format!("the job {} has a fault; `thetis health` says which", fault.subject);
            return;
        }
        FaultCode::RequestsFailing => {
            fault.what = format!("this node serves no {}; `thetis health` says why", fault.subject);
            return;
        }
        FaultCode::ApplyFileRefused => {
            fault.what = "apply.file is not applied; `thetis health` says why".to_owned();
            return;
        }
        FaultCode::ReadsWaiting | FaultCode::RecordsUnreadable => "partition",
        FaultCode::TableDegraded => "table",
        FaultCode::LinkDegraded => "link",
        _ => return,
    };
    fault.subject = what.to_owned();
    fault.what = format!("a {what} has a fault; `thetis health` says which");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_keeps_its_start_while_it_lasts_whatever_its_text() {
        let known = KnownFaults::default();
        let start = |what: &str, now_ms| {
            let fault = Fault::new(FaultCode::DiskFull, "disk", what.to_owned());
            known.follow(vec![fault.aged(Duration::from_secs(1))], Duration::ZERO, now_ms)[0].1
        };
        assert_eq!([start("a", 5_000), start("b", 9_000)], [4_000; 2]);
        known.follow(Vec::new(), Duration::ZERO, 0);
        assert_eq!(start("b", 9_000), 8_000);
    }
}

//! When a node of a cluster shows in the bucket that it runs, and looks whether a recovery has replaced it
//! (docs/formats/bucket.md). Owns the schedule and the probe object; `backup` lists and writes the series.
//!
//! A listing or a write costs as much as twelve reads. So a node that changes no objects only reads the probe, by which a
//! recovery asks for a heartbeat.

use std::time::Duration;

use bytes::Bytes;
use thetis_object::{Cause, ObjectError, ObjectKey, ObjectStore};
use thetis_types::thread;

use super::name::BackupName;
use super::tail::SeriesTail;

/// How often a node of a cluster that changes objects looks at the series, and adds to it if no other node has.
pub(super) const HEARTBEAT_EVERY: Duration = Duration::from_secs(4);

/// Ticks of [`HEARTBEAT_EVERY`] between two reads of the probe by an idle node.
const PROBE_TICKS: u32 = 2;
/// Ticks between two heartbeats of an idle node.
const IDLE_TICKS: u32 = 150;
/// Intervals of heartbeats for which a recovery watches. Two heartbeats are at most two intervals apart.
const WATCHED_INTERVALS: u32 = 3;
/// How often it lists the series meanwhile.
const WATCH_LISTINGS: u32 = 24;

/// What a node does although no metadata has changed. Of two that are due, it does the later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    #[default]
    None,
    ReadProbe,
    /// Also list the series, to see whether this node was replaced.
    List,
    /// List it, and add to it if no other node has.
    Heartbeat,
    /// Delete the probe, and then add to the series.
    AnswerProbe,
}

/// Decides the duty of each tick.
#[derive(Default)]
pub(super) struct Schedule {
    /// Whether a tick has passed without a listing.
    is_idle: bool,
    /// Whether an object was changed since the last tick, without a listing of its own.
    is_busy: bool,
    /// Since the last heartbeat.
    ticks: u32,
}

impl Schedule {
    pub(super) fn tick(&mut self) -> Duty {
        self.ticks += 1;
        if std::mem::take(&mut self.is_busy) || self.ticks >= IDLE_TICKS {
            self.ticks = 0;
            return Duty::Heartbeat;
        }
        self.is_idle = true;
        if self.ticks % PROBE_TICKS == 1 { Duty::ReadProbe } else { Duty::None }
    }

    /// Notes that an object is about to change, and returns whether the series must be listed first.
    pub(super) fn before_change(&mut self) -> bool {
        self.is_busy |= !self.is_idle;
        self.is_idle
    }

    pub(super) fn listed(&mut self) {
        self.is_idle = false;
    }
}

pub(super) fn probe_key() -> ObjectKey {
    ObjectKey::new("probe.tht").expect("one short segment")
}

/// Whether a recovery asks for a heartbeat. Unlike `head`, a read tells a missing bucket from a missing object.
pub(super) fn is_probed(objects: &dyn ObjectStore) -> Result<bool, ObjectError> {
    match objects.read(&probe_key(), 0..1) {
        Err(ObjectError::Missing { .. }) => Ok(false),
        Ok(_) | Err(ObjectError::Range { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Whether a node of a cluster adds to the series after `newest`. Takes up to 12 s, or 30 minutes if the probe may not be
/// written.
///
/// # Errors
/// The store did not respond.
pub fn cluster_runs(
    objects: &dyn ObjectStore,
    newest: Option<BackupName>,
) -> Result<bool, ObjectError> {
    let interval = match objects.create(&probe_key(), &[Bytes::from_static(b"?")]) {
        Ok(()) | Err(ObjectError::Exists { .. }) => HEARTBEAT_EVERY,
        Err(ObjectError::Unknown { .. }) if is_probed(objects)? => HEARTBEAT_EVERY,
        Err(error @ ObjectError::Refused { cause: Cause::Denied, .. }) => {
            tracing::warn!(%error, "without the right to write, the bucket is watched for 30 minutes");
            HEARTBEAT_EVERY * IDLE_TICKS
        }
        Err(error) => return Err(error),
    };
    let runs = grows(objects, newest, interval * WATCHED_INTERVALS)?;
    if !runs {
        // A probe that stays is deleted by the next node that reads it.
        let _gone = objects.delete(&probe_key());
    }
    Ok(runs)
}

fn grows(
    objects: &dyn ObjectStore,
    newest: Option<BackupName>,
    within: Duration,
) -> Result<bool, ObjectError> {
    let mut tail = SeriesTail::default();
    for _ in 0..WATCH_LISTINGS {
        thread::sleep(within / WATCH_LISTINGS);
        if tail.list(objects)?.last() != newest.as_ref() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_idle_nodes_cost_little_over_half_a_dollar_a_month() {
        let mut schedule = Schedule::default();
        let ticks = 0..30 * 86_400 / HEARTBEAT_EVERY.as_secs();
        let dollars = ticks.map(|_| match schedule.tick() {
            Duty::None => 0.0,
            Duty::ReadProbe => 0.4e-6,
            _ => 2.0 * 5e-6,
        });
        assert!(3.0 * dollars.sum::<f64>() < 0.55);
    }

    #[test]
    fn each_change_follows_a_listing_of_its_interval() {
        let mut schedule = Schedule::default();
        assert_eq!(schedule.tick(), Duty::ReadProbe);
        assert!(schedule.before_change() && schedule.before_change());
        schedule.listed();
        assert!(!schedule.before_change());
        assert_eq!(schedule.tick(), Duty::Heartbeat);
        assert!(!schedule.before_change());
    }
}

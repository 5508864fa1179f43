//! Which snapshots expire. Their files are left to `upkeep`.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use thetis_types::set_of;

use crate::metadata::{MAIN, Metadata, Snapshot};

/// How much of its history a table keeps. The table's properties `history.expire.*` and the settings of a branch go over
/// `age` and `snapshots_min`; an age that they set also lifts `snapshots_max`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// Older snapshots expire.
    pub age: Duration,
    /// Snapshots that a branch keeps, however old they are.
    pub snapshots_min: usize,
    /// Snapshots of the main branch beyond which the oldest expire, however young they are.
    pub snapshots_max: usize,
    /// How long a reader may go on with an expired snapshot, and how long a new file may wait for its commit.
    pub grace: Duration,
}

pub(crate) fn ms(duration: Duration) -> i64 {
    duration.as_millis().try_into().unwrap_or(i64::MAX)
}

/// The names of the branches and tags that are past their own age, and the ids of the snapshots that no other keeps.
pub(crate) fn expired(
    metadata: &Metadata,
    retention: &Retention,
    now_ms: i64,
) -> (BTreeSet<String>, BTreeSet<i64>) {
    let setting = |branch: &Value, key: &str| {
        let of_table = || metadata.properties.get(&format!("history.expire.{key}"))?.parse().ok();
        branch[key].as_i64().or_else(of_table)
    };
    let is_young = |branch: &Value, snapshot: &Snapshot| {
        let age_max = setting(branch, "max-snapshot-age-ms").unwrap_or(ms(retention.age));
        now_ms.saturating_sub(snapshot.timestamp_ms) < age_max
    };
    let mut kept = set_of(metadata.current().map(|it| it.snapshot_id));
    let mut on_branches = BTreeSet::new();
    let mut refs = BTreeSet::new();
    for (name, branch) in &metadata.refs {
        let head = branch["snapshot-id"].as_i64();
        let age = head
            .and_then(|id| metadata.snapshot(id))
            .map(|it| now_ms.saturating_sub(it.timestamp_ms));
        if name != MAIN && setting(branch, "max-ref-age-ms").is_some_and(|max| age > Some(max)) {
            refs.insert(name.clone());
            continue;
        }
        kept.extend(head);
        if branch["type"] == "tag" {
            continue;
        }
        let min = setting(branch, "min-snapshots-to-keep").and_then(|min| min.try_into().ok());
        let min = min.unwrap_or(retention.snapshots_min);
        let is_capped = name == MAIN && setting(branch, "max-snapshot-age-ms").is_none();
        let max = if is_capped { retention.snapshots_max } else { usize::MAX };
        let ancestry = metadata.ancestry(head.and_then(|id| metadata.snapshot(id)));
        for (newer, snapshot) in ancestry.enumerate() {
            on_branches.insert(snapshot.snapshot_id);
            if newer < min || (newer < max && is_young(branch, snapshot)) {
                kept.insert(snapshot.snapshot_id);
            }
        }
    }
    // A snapshot on no branch may be staged for a later commit, so it goes by its age alone.
    let expires = |it: &&Snapshot| {
        !kept.contains(&it.snapshot_id)
            && (on_branches.contains(&it.snapshot_id) || !is_young(&Value::Null, it))
    };
    (refs, set_of(metadata.snapshots.iter().filter(expires).map(|snapshot| snapshot.snapshot_id)))
}

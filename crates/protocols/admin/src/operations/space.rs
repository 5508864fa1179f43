//! `/space` and `/reclaim`: which topics keep a file or an object, and reclaiming space now. Decides nothing about what
//! may go.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_catalog::{Catalog, TopicId};
use thetis_types::{ColdSort, map_of, set_of};
use thetis_wal::LogId;

use crate::Backend;
use crate::api::{Error, NoParams};
use crate::routes::Routes;

operations! {
    /// List this node's files and objects, and what keeps each
    pub SHOW_SPACE: "GET /space", [Describe on Cluster],
        show(NoParams) -> Space;
    /// Apply retention and reclaim this node's space now
    pub RECLAIM_SPACE: "POST /reclaim", [Alter on Cluster].changes(),
        reclaim(NoParams) -> Reclaimed;
}

/// Files and objects that are listed at most: those with the most bytes of deleted records.
const CANDIDATES_MAX: usize = 10_000;
/// Those of one engine among which they are chosen.
const SEARCHED_MAX: usize = 10 * CANDIDATES_MAX;
/// Logs that are named for each, those with most in it.
const LOGS_MAX: usize = 8;

/// What a log belongs to.
#[derive(Clone, Default)]
struct Owner {
    /// A partition's topic and number.
    place: Option<(String, u32)>,
    purpose: Option<String>,
}

/// What could be reclaimed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Space {
    /// Files of the journal, and objects that somebody has left or is about to leave.
    pub candidates: Vec<Candidate>,
    /// Whether there are more.
    pub is_cut: bool,
    /// How many more, at least. They have fewer bytes of deleted records.
    #[serde(default)]
    pub omitted: usize,
    /// The partitions with records that retention and compaction leave for a table.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<TableHold>,
}

/// The records of a partition that its table may still need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TableHold {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The first of them.
    pub offset: u64,
    /// Their bytes, about.
    pub bytes: u64,
}

/// A file or an object, and what keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Candidate {
    /// The shard that it belongs to.
    #[serde(default)]
    pub shard: u32,
    /// The engine that has it.
    pub engine: String,
    /// Its name.
    pub place: String,
    /// Its bytes.
    pub bytes: u64,
    /// How many of them live, about.
    pub live_bytes: u64,
    /// What keeps it; empty when one of the next rounds deletes it.
    pub holds: Vec<Hold>,
    /// Logs that keep it, too, each with less than those that are named.
    pub more_logs: usize,
}

/// What keeps a file or an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Hold {
    /// Records that live.
    Log {
        /// The log they are in.
        log: u64,
        /// Its topic, unless that is deleted.
        topic: Option<String>,
        /// The partition.
        partition: Option<u32>,
        /// What the log is for if it is the server's own, such as `cursors`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        purpose: Option<String>,
        /// Their bytes, about.
        bytes: u64,
    },
    /// Readers that began before it was left.
    Readers {
        /// How many, about.
        count: usize,
    },
    /// A grace period.
    Until {
        /// Its end, milliseconds since 1970.
        ms: i64,
    },
    /// It is still written to.
    Open,
    /// Damage was found there.
    Damage,
}

/// What one round reclaimed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Reclaimed {
    /// Partitions that retention trimmed.
    pub trimmed: usize,
    /// Files and objects deleted.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The first work that had to be skipped, and why. Absent if all was done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
}

fn show(backend: &Backend, _: NoParams) -> Result<Space, Error> {
    space(&backend.catalog).map_err(Error::unavailable)
}

fn reclaim(backend: &Backend, _: NoParams) -> Result<Reclaimed, Error> {
    backend.node.reclaim().map_err(Error::unavailable)
}

/// What could be reclaimed, and what keeps it. May wait for a round of maintenance.
///
/// # Errors
/// A store or its metadata cannot be read.
pub fn space(catalog: &Catalog) -> Result<Space, String> {
    let stores = catalog.stores();
    let mut found = Vec::new();
    for store in &stores {
        let its = store.candidates(SEARCHED_MAX).map_err(|error| error.to_string())?;
        found.extend(its.into_iter().map(|it| (store.limits().shard.0, it)));
    }
    let omitted = found.len().saturating_sub(CANDIDATES_MAX);
    if omitted > 0 {
        found.cold_sort_by_key(|(_, it)| Reverse(it.bytes.saturating_sub(it.live_bytes)));
        found.truncate(CANDIDATES_MAX);
    }
    let logs = found.iter().flat_map(|(_, it)| &it.holds).filter_map(|hold| match hold {
        thetis_wal::Hold::Log { log, .. } => Some(*log),
        _ => None,
    });
    let logs = set_of(logs);
    let mut owners = first_logs(catalog, &logs);
    for store in &stores {
        let parts = store.owners(&logs).map_err(|error| error.to_string())?;
        // A label names its partition also in the parts that moves have made and left.
        let labels = map_of(store.labels().map_err(|error| error.to_string())?);
        owners.extend(
            parts
                .into_iter()
                .filter_map(|(log, part)| Some((log, owner(catalog, labels.get(&part)?)))),
        );
    }
    let owner = |log: LogId| owners.get(&log).cloned().unwrap_or_default();
    let candidates = found.into_iter().map(|(shard, it)| candidate(shard, it, &owner)).collect();
    Ok(Space { candidates, is_cut: omitted > 0, omitted, tables: table_holds(catalog)? })
}

/// A partition's first log has its stream's number. A shard may still have bytes of it when its part is deleted.
fn first_logs(catalog: &Catalog, logs: &BTreeSet<LogId>) -> BTreeMap<LogId, Owner> {
    let mut owners = BTreeMap::new();
    for topic in catalog.list() {
        let firsts = (0..).zip(&topic.partitions).map(|(index, it)| (index, LogId(it.id().0)));
        for (index, log) in firsts.filter(|(_, log)| logs.contains(log)) {
            owners.insert(log, Owner { place: Some((topic.name.clone(), index)), purpose: None });
        }
    }
    owners
}

fn owner(catalog: &Catalog, label: &str) -> Owner {
    let place = TopicId::partition_of_label(label);
    let place = place.and_then(|(id, index)| Some((catalog.get_by_id(id)?.name.clone(), index)));
    Owner { place, purpose: label.strip_prefix("own/").map(str::to_owned) }
}

fn table_holds(catalog: &Catalog) -> Result<Vec<TableHold>, String> {
    let mut holds = Vec::new();
    for topic in catalog.list().iter().filter(|it| it.has_table()) {
        for (partition, place) in (0..).zip(topic.partitions.iter()) {
            let Some(stream) = place.here().filter(|_| holds.len() < CANDIDATES_MAX) else {
                continue;
            };
            let end = stream.committed_end();
            if let Some(from) = catalog.tables.offset(topic, stream).filter(|it| *it < end) {
                let bytes = stream.bytes_between(from, end).map_err(|error| error.to_string())?;
                holds.push(TableHold {
                    topic: topic.name.clone(),
                    partition,
                    offset: from.0,
                    bytes,
                });
            }
        }
    }
    Ok(holds)
}

fn candidate(
    shard: u32,
    found: thetis_wal::Candidate,
    owner: &dyn Fn(LogId) -> Owner,
) -> Candidate {
    let (mut logs, mut holds) = (Vec::new(), Vec::new());
    for hold in found.holds {
        match hold {
            thetis_wal::Hold::Log { log, bytes } => logs.push((bytes, log)),
            thetis_wal::Hold::Readers { count } => holds.push(Hold::Readers { count }),
            thetis_wal::Hold::Until { ms } => holds.push(Hold::Until { ms }),
            thetis_wal::Hold::Open => holds.push(Hold::Open),
            thetis_wal::Hold::Damage => holds.push(Hold::Damage),
        }
    }
    logs.cold_sort_by(|one, other| other.cmp(one));
    let more_logs = logs.len().saturating_sub(LOGS_MAX);
    holds.extend(logs.into_iter().take(LOGS_MAX).map(|(bytes, log)| {
        let Owner { place, purpose } = owner(log);
        let (topic, partition) = place.unzip();
        Hold::Log { log: log.0, topic, partition, purpose, bytes }
    }));
    Candidate {
        shard,
        engine: found.engine.to_owned(),
        place: found.place,
        bytes: found.bytes,
        live_bytes: found.live_bytes,
        holds,
        more_logs,
    }
}

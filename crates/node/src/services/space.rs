//! Space and money, in the words of the admin front: whose the logs are that keep a file, and what requests
//! come to at the operator's prices. Decides nothing about what may go.

use std::collections::{BTreeMap, BTreeSet};

use thetis_admin::{Candidate, Cost, GivenBack, Hold, Requests, Space};
use thetis_catalog::Topic;
use thetis_types::StreamId;
use thetis_wal::{Bill, LogId, Request, Spending};

use crate::config::settings::Settings;
use crate::storage::Storage;

/// Files and objects that are told at once.
const CANDIDATES_MAX: usize = 10_000;
/// Logs that are named for each, those with most in it.
const LOGS_MAX: usize = 8;

/// A partition's topic and number.
type Place = (String, u32);

/// What could be given back, and what keeps it.
pub fn space(storage: &Storage) -> Result<Space, String> {
    let stores = storage.catalog().stores();
    let mut found = Vec::new();
    for store in &stores {
        found.extend(store.candidates(CANDIDATES_MAX + 1).map_err(|error| error.to_string())?);
    }
    let is_cut = found.len() > CANDIDATES_MAX;
    found.truncate(CANDIDATES_MAX);
    let logs = found.iter().flat_map(|candidate| &candidate.holds).filter_map(|hold| match hold {
        thetis_wal::Hold::Log { log, .. } => Some(*log),
        _ => None,
    });
    let logs = logs.collect();
    let mut owners = BTreeMap::new();
    for store in &stores {
        owners.extend(store.owners(&logs).map_err(|error| error.to_string())?);
    }
    let streams = owners.values().copied().collect();
    let names = names(storage, &streams);
    let place = |log: LogId| owners.get(&log).and_then(|stream| names.get(stream)).cloned();
    let candidates = found.into_iter().map(|it| candidate(it, &place)).collect();
    Ok(Space { candidates, is_cut })
}

fn names(storage: &Storage, streams: &BTreeSet<StreamId>) -> BTreeMap<StreamId, Place> {
    let mut names = BTreeMap::new();
    for topic in storage.catalog().list() {
        for (index, partition) in (0..).zip(topic.partitions.iter()) {
            if streams.contains(&partition.id()) {
                names.insert(partition.id(), (topic.name.clone(), index));
            }
        }
    }
    names
}

fn candidate(found: thetis_wal::Candidate, place: &dyn Fn(LogId) -> Option<Place>) -> Candidate {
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
    logs.sort_by(|one, other| other.cmp(one));
    let more_logs = logs.len().saturating_sub(LOGS_MAX);
    holds.extend(logs.into_iter().take(LOGS_MAX).map(|(bytes, log)| {
        let (topic, partition) = place(log).unzip();
        Hold::Log { log: log.0, topic, partition, bytes }
    }));
    Candidate {
        engine: found.engine.to_owned(),
        place: found.place,
        bytes: found.bytes,
        live_bytes: found.live_bytes,
        holds,
        more_logs,
    }
}

/// Trims what retention lets go, and gives back what nothing needs.
pub fn reclaim(storage: &Storage) -> Result<GivenBack, String> {
    let trimmed = storage.catalog().retain();
    let reclaimed = storage.reclaim()?;
    Ok(GivenBack { trimmed, files: reclaimed.files, bytes: reclaimed.bytes })
}

/// What a topic costs at the prices of `settings`.
pub(crate) fn cost(topic: &Topic, settings: &Settings) -> Result<Cost, String> {
    let mut total = Bill::default();
    for stream in topic.here() {
        total.add(stream.bill().map_err(|error| error.to_string())?);
    }
    total.spending.sort_by_key(|spending| (spending.purpose, spending.request));
    Ok(Cost {
        topic: topic.name.clone(),
        since_ms: total.since_ms,
        requests: total.spending.iter().map(|spending| requests(spending, settings)).collect(),
        stored_bytes: total.stored_bytes,
        money_a_month: settings.price_stored.of(total.stored_bytes, 1 << 30),
    })
}

fn requests(spending: &Spending, settings: &Settings) -> Requests {
    let Spending { purpose, request, millionths, bytes } = *spending;
    let price = match request {
        Request::Create => settings.price_create,
        Request::Read | Request::Head => settings.price_read,
        Request::List => settings.price_list,
        Request::Delete => settings.price_delete,
    };
    let is_read = request == Request::Read;
    let transferred = settings.price_transferred.of(if is_read { bytes } else { 0 }, 1 << 30);
    Requests {
        purpose: purpose.word().to_owned(),
        request: request.word().to_owned(),
        count: count(millionths),
        bytes,
        money: price.of(millionths, 1_000_000_000) + transferred,
    }
}

#[expect(clippy::cast_precision_loss, reason = "a figure for people")]
fn count(millionths: u64) -> f64 {
    millionths as f64 / 1e6
}

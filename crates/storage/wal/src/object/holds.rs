//! Reports which objects are about to be deleted, and what still holds each. It only reads the
//! collector's state.

use std::collections::{BTreeMap, BTreeSet};

use thetis_types::set_of;

use super::Shared;
use super::collect::Collector;
use super::log::LogState;
use super::piece::ObjectId;
use super::record::Share;
use crate::error::refused;
use crate::{AppendError, Candidate, Hold, LogId};

/// An object that a log has released or is about to release.
#[derive(Default)]
struct Leaving {
    /// Logs that no longer reference it, or will not after the next round.
    by: BTreeSet<LogId>,
    readers: usize,
    /// The earliest time of deletion, in milliseconds since 1970.
    until_ms: i64,
}

type Objects = BTreeMap<ObjectId, Leaving>;

impl Shared {
    /// Lists at most `candidates_max` objects; any others appear once these are deleted. Waits for
    /// a running round.
    pub(crate) fn candidates(&self, candidates_max: usize) -> Result<Vec<Candidate>, AppendError> {
        let collector = self.collector.lock();
        let mut objects = Objects::new();
        for retired in &collector.retired {
            for object in retired.objects() {
                let leaving = objects.entry(object).or_default();
                leaving.by.insert(retired.log.id);
                leaving.readers = leaving.readers.max(retired.readers());
            }
        }
        for (object, at) in &*self.unfinished.lock() {
            objects.entry(*object).or_default().until_ms = *at;
        }
        let merged = collector.merged.iter().map(|(_, log)| *log);
        let logs: BTreeSet<LogId> = set_of(self.wanted.lock().iter().copied().chain(merged));
        for log in logs.into_iter().filter_map(|log| self.known(log)) {
            if objects.len() >= candidates_max {
                break;
            }
            collector.about_to_leave(self, &log, &mut objects)?;
        }
        let now = self.clock.wall_ms();
        let mut candidates = Vec::new();
        for (object, leaving) in objects.into_iter().take(candidates_max) {
            let Some((record, _)) = self.object_record(object)? else { continue };
            let mut holds = Vec::new();
            if leaving.readers > 0 {
                holds.push(Hold::Readers { count: leaving.readers });
            }
            if leaving.until_ms > now {
                holds.push(Hold::Until { ms: leaving.until_ms });
            }
            let stays = |share: &&Share| !leaving.by.contains(&share.log);
            let staying: Vec<Share> = record.logs.iter().filter(stays).copied().collect();
            let hold = |share: &Share| Hold::Log { log: share.log, bytes: share.bytes };
            holds.extend(staying.iter().map(hold));
            candidates.push(Candidate {
                engine: "object",
                place: object.key().to_string(),
                bytes: record.bytes,
                live_bytes: staying.iter().map(|share| share.bytes).sum(),
                holds,
            });
        }
        Ok(candidates)
    }
}

impl Collector {
    /// Adds the objects that `log` will release in one of the next rounds.
    fn about_to_leave(
        &self,
        shared: &Shared,
        log: &LogState,
        objects: &mut Objects,
    ) -> Result<(), AppendError> {
        let index = log.index(&*shared.meta).map_err(refused)?;
        let (pieces, records) = index.dead(log.dead_before());
        let filed = records.iter().flat_map(|filed| &filed.record.pieces);
        for piece in pieces.iter().chain(filed) {
            objects.entry(piece.object).or_default().by.insert(log.id);
        }
        let due = self.merged.iter().filter(|(_, its)| *its == log.id).map(|(at, _)| *at);
        let until_ms = due.max().unwrap_or(0);
        for (filed, _) in index.superseded(i64::MAX) {
            for piece in &filed.record.pieces {
                let leaving = objects.entry(piece.object).or_default();
                leaving.by.insert(log.id);
                leaving.until_ms = leaving.until_ms.max(until_ms);
            }
        }
        Ok(())
    }
}

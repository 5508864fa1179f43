//! Gives a starting node its number, and writes its record.

use thetis_catalog::Level;
use thetis_meta::{Condition, MetaStore, UPDATE_ATTEMPTS_MAX, Write, contended, keyspace};
use thetis_types::retry::retry_while;

use crate::local::LOOK_EVERY;
use crate::records::{self, NodeRecord, State};
use crate::{Error, drift, level, recovered, shards};

impl NodeRecord {
    /// This record for a process that starts at `now_ms`. [`register`] compares it with that of the last start.
    pub(crate) fn at_start(
        self,
        boot: Option<String>,
        directory: Option<u64>,
        now_ms: i64,
    ) -> NodeRecord {
        // A mere count would repeat itself after a release before 0.6.0 has dropped it.
        NodeRecord {
            boot,
            directory,
            joined_ms: Some(now_ms),
            generation: u64::try_from(now_ms).ok(),
            ..self
        }
    }
}

/// Writes what others are to know of a node. Gives it a number at its first start, and a generation above its last one.
/// Returns the record as written.
pub(crate) fn register(
    meta: &dyn MetaStore,
    mut record: NodeRecord,
    is_founder: bool,
) -> Result<NodeRecord, Error> {
    let wanted = record.node.id;
    for _ in 0..UPDATE_ATTEMPTS_MAX {
        let state = State::read(meta)?;
        level::check_known(&state)?;
        let is_new_cluster = is_founder && state.nodes.is_empty() && state.terms.is_empty();
        if is_new_cluster && state.level < Level::NEWEST {
            level::write(meta, &state)?;
            continue;
        }
        record.bars_released = state.level >= keyspace::NODES.level;
        let known = state.nodes.iter().find(|(_, known)| known.name == record.name);
        drift::check_bookkeeper(&record, &state)?;
        if let Some((_, before)) = known {
            record.bookkeeper = record.bookkeeper.or_else(|| before.bookkeeper.clone());
            record.note_reboot(before);
            record.was_copied = before.was_copied
                || before.directory.is_some_and(|it| Some(it) != record.directory);
            record.joined_ms = before.joined_ms;
            record.generation = record.generation.max(before.generation.map(|it| it + 1));
        }
        let (id, condition) = match known {
            Some((id, _)) if wanted == 0 || wanted == *id => (*id, Condition::Any),
            Some((id, _)) => return Err(Error::OtherNumber { wanted, node: *id }),
            None => {
                let recovered = recovered::Recovered::read(meta)?;
                if recovered.is_being_founded(&state) {
                    return Err(Error::NoFounder);
                }
                let given = shards::given_numbers(meta, &state, |shard| recovered.has(shard))?;
                match given.last() {
                    Some(last) if wanted == 0 => (last + 1, Condition::Absent),
                    Some(last) if given.contains(&wanted) => {
                        return Err(Error::NumberTaken { wanted, free: last + 1 });
                    }
                    Some(_) => (wanted, Condition::Absent),
                    // That of a node that runs alone.
                    None if is_founder && wanted <= 1 => (1, Condition::Absent),
                    None => return Err(Error::NoFounder),
                }
            }
        };
        record.node.id = id;
        let write = Write::put(records::node_key(id), records::seal_node(&record));
        if meta.write(write.only_if(condition))?.done().is_some() {
            return Ok(record);
        }
    }
    Err(contended(&records::node_key(record.node.id)).into())
}

/// Calls `ask`, and retries while metadata is unavailable and `keep_waiting` agrees.
pub(crate) fn retry<T>(
    keep_waiting: &dyn Fn(&Error) -> bool,
    ask: impl Fn() -> Result<T, Error>,
) -> Result<T, Error> {
    retry_while(LOOK_EVERY, ask, |error| error.is_retryable() && keep_waiting(error))
}

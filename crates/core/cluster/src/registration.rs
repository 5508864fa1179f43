//! Gives a starting node its number, and writes its record.

use thetis_catalog::Level;
use thetis_meta::{Condition, MetaStore, Write};

use crate::records::{self, NodeRecord, State};
use crate::{Error, level, recovered, shards};

/// Writes what others are to know of a node. Gives it a number at its first start.
pub(crate) fn register(
    meta: &dyn MetaStore,
    mut record: NodeRecord,
    is_founder: bool,
) -> Result<u32, Error> {
    let wanted = record.node.id;
    loop {
        let state = State::read(meta)?;
        level::check_known(&state)?;
        let is_new_cluster = is_founder && state.nodes.is_empty() && state.terms.is_empty();
        if is_new_cluster && state.level < Level::NEWEST {
            level::write(meta, &state)?;
            continue;
        }
        record.bars_released = state.level >= Level::ONE_PORT;
        let known = state.nodes.iter().find(|(_, known)| known.name == record.name);
        if let Some((_, before)) = known {
            record.note_reboot(before);
            record.joined_ms = before.joined_ms;
        }
        let (id, condition) = match known {
            Some((id, _)) if wanted == 0 || wanted == *id => (*id, Condition::Any),
            Some((id, _)) => return Err(Error::OtherNumber { wanted, node: *id }),
            None => {
                let recovered = recovered::Recovered::read(meta)?;
                if recovered.is_being_founded(&state) {
                    return Err(Error::NoFounder);
                }
                let given = shards::given_numbers(&state, |shard| recovered.has(shard));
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
            return Ok(id);
        }
    }
}

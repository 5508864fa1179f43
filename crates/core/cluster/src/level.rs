//! The level of a cluster: which records and messages its nodes may use (docs/formats/cluster-records.md). Owns when it
//! rises; it never falls.
//!
//! Each node's record says the highest level that its binary knows. The cluster's level rises only when an operator asks
//! for it and all records show it, so until then every node can go back to the release that it came from.

use thetis_catalog::Level;
use thetis_meta::{Condition, MetaStore, UPDATE_ATTEMPTS_MAX, Write, contended};

use crate::Error;
use crate::records::{self, State};

/// Raises the level to the newest that this binary knows.
pub(crate) fn raise(meta: &dyn MetaStore) -> Result<(), Error> {
    // A node may start between a read and a write, so only a round that finds nothing to do goes on to the level.
    for _ in 0..UPDATE_ATTEMPTS_MAX {
        let state = State::read(meta)?;
        if state.level >= Level::NEWEST {
            return Ok(());
        }
        let older = state.nodes.iter().filter(|(_, record)| record.level < Level::NEWEST);
        let nodes: Vec<u32> = older.map(|(node, _)| *node).collect();
        if !nodes.is_empty() {
            return Err(Error::OlderNodes { nodes });
        }
        if state.nodes.values().all(|record| record.bars_released) {
            match write(meta, &state)? {
                true => return Ok(()),
                false => continue,
            }
        }
        for node in state.nodes.keys() {
            bar_released(meta, *node)?;
        }
    }
    Err(contended(&records::level_key()).into())
}

/// Writes the newest level over the one that `state` has; false if that has changed.
pub(crate) fn write(meta: &dyn MetaStore, state: &State) -> Result<bool, Error> {
    let write = Write::put(records::level_key(), records::seal_level(Level::NEWEST));
    Ok(meta.write(write.if_unchanged(state.level_version))?.done().is_some())
}

/// Rewrites a node's record in the schema that 0.2.0 cannot read. That release ignores the level's own record.
fn bar_released(meta: &dyn MetaStore, node: u32) -> Result<(), Error> {
    let Some((mut record, version)) = records::read_node(meta, node)? else { return Ok(()) };
    if record.level >= Level::NEWEST && !record.bars_released {
        record.bars_released = true;
        let write = Write::put(records::node_key(node), records::seal_node(&record));
        let _ = meta.write(write.only_if(Condition::Version(version)))?;
    }
    Ok(())
}

/// Refuses a cluster whose nodes use what this binary does not know.
pub(crate) fn check_known(state: &State) -> Result<(), Error> {
    match state.level > Level::NEWEST {
        true => Err(Error::NewerLevel { level: state.level }),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_meta::MemoryStore;
    use thetis_meta::record::RecordKind;
    use thetis_types::clock::ManualClock;

    use super::*;
    use crate::records::NodeRecord;
    use crate::register;

    /// A node's record, as 0.2.0 reads and writes it.
    const RELEASED: RecordKind = RecordKind { kind: 0x0801, schema: 1 };

    fn store() -> MemoryStore {
        MemoryStore::new(Arc::new(ManualClock::default()))
    }

    fn start_released(meta: &dyn MetaStore, node: u32) {
        let json = format!(
            r#"{{"node":{{"id":{node},"kafka":["a",1],"is_draining":false}},"name":{node},"copies":"a:2"}}"#
        );
        let write = Write::put(records::node_key(node), RELEASED.seal(json.as_bytes()));
        meta.write(write).unwrap().done().unwrap();
    }

    fn start(meta: &dyn MetaStore, name: u64) -> Result<u32, Error> {
        register(meta, NodeRecord::new(Default::default(), name, "a:2".to_owned()), true)
            .map(|it| it.node.id)
    }

    fn released_can_read(meta: &dyn MetaStore, node: u32) -> bool {
        RELEASED.open(&meta.get(&records::node_key(node)).unwrap().unwrap().value).is_ok()
    }

    fn level(meta: &dyn MetaStore) -> Level {
        State::read(meta).unwrap().view().level
    }

    #[test]
    fn a_new_cluster_begins_at_the_newest_level() {
        let meta = store();
        for name in 1..=2 {
            let node = start(&meta, name).unwrap();
            assert!(!released_can_read(&meta, node));
        }
        assert_eq!(level(&meta), Level::NEWEST);
    }

    #[test]
    fn the_level_rises_when_asked_and_only_if_all_nodes_know_it() {
        let meta = store();
        (1..=3).for_each(|node| start_released(&meta, node));
        start(&meta, 2).unwrap();
        let refused = raise(&meta).unwrap_err().to_string();
        assert!(refused.contains("nodes [1, 3]"), "{refused}");

        // Also a node that joins now leaves the way back open.
        for name in [1, 3, 4] {
            start(&meta, name).unwrap();
        }
        assert_eq!(level(&meta), Level::default());
        assert!((1..=4).all(|node| released_can_read(&meta, node)));

        raise(&meta).unwrap();
        raise(&meta).unwrap();
        start(&meta, 2).unwrap();
        assert_eq!(level(&meta), Level::NEWEST);
        assert!((1..=4).all(|node| !released_can_read(&meta, node)));
    }

    #[test]
    fn an_upgrade_that_was_broken_off_is_finished_by_the_next() {
        let meta = store();
        (1..=2).for_each(|node| start_released(&meta, node));
        for name in 1..=2 {
            start(&meta, name).unwrap();
        }
        bar_released(&meta, 1).unwrap();
        assert_eq!(level(&meta), Level::default());
        raise(&meta).unwrap();
        assert_eq!(level(&meta), Level::NEWEST);
        assert!(!released_can_read(&meta, 2));
    }

    #[test]
    fn a_binary_does_not_join_a_cluster_of_a_higher_level() {
        let meta = store();
        start(&meta, 1).unwrap();
        let next = records::seal_level(Level(Level::NEWEST.0 + 1));
        meta.write(Write::put(records::level_key(), next)).unwrap().done().unwrap();
        assert!(matches!(start(&meta, 2), Err(Error::NewerLevel { .. })));
        assert_eq!(State::read(&meta).unwrap().nodes.len(), 1);
    }
}

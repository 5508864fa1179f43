//! Nodes whose settings differ from those of the others (docs/operations/cluster.md#settings-that-differ). Owns what follows
//! from each kind of difference, as the node records show it.

use std::collections::BTreeMap;

use thetis_catalog::{Catalog, Format};
use thetis_types::{Fault, FaultCode, Home, Profile, set_of};

use crate::Error;
use crate::probes::has_local_kafka_address;
use crate::records::{NodeRecord, State};

/// What a node tells the others of the settings that should be the same on all nodes.
#[derive(Clone, Debug, Default)]
pub struct SharedSettings {
    /// By key, without those that have their defaults.
    pub values: BTreeMap<String, String>,
    /// The keys of the access settings, such as `kafka.authenticate`, that this node's configuration leaves out.
    pub omitted_guards: Vec<&'static str>,
    /// Further times for which it keeps something, which count as those of [`thetis_catalog::Defaults::retention`] do.
    pub retention: BTreeMap<String, i64>,
}

/// Refuses a node that would let clients in whom the others keep out, unless its operator has said so. A node that has never
/// had the guard may come back, so that a cluster can get it node by node.
pub(crate) fn check_guards(
    name: u64,
    omitted: &[&'static str],
    state: &State,
) -> Result<(), Error> {
    let (own, others): (Vec<_>, Vec<_>) = state.nodes.values().partition(|it| it.name == name);
    for &key in omitted {
        let has = |it: &&NodeRecord| it.settings.contains_key(key);
        let is_expected = own.first().is_none_or(has);
        if let Some(other) = others.iter().copied().find(has).filter(|_| is_expected) {
            return Err(Error::OmittedGuard { key, node: other.node.id });
        }
    }
    Ok(())
}

/// Why `me` should lead no shard: it lacks something that clients need, and that another node has. Topics that have left
/// the bucket's profiles still need it for their older records, which `has_missed_bucket` says.
pub(crate) fn lack(
    me: u32,
    state: &State,
    catalog: &Catalog,
    has_missed_bucket: bool,
) -> Option<&'static str> {
    let own = state.nodes.get(&me)?;
    let lacks = |has: fn(&NodeRecord) -> bool| !has(own) && state.live_others(me).any(has);
    // A topic without a profile of its own has that of the node that has created it.
    let is_in_use = |needs: fn(Profile) -> bool| {
        let mut of_others = state.live_others(me).filter_map(|it| it.settings.get("topic.profile"));
        of_others.any(|it| it.parse().is_ok_and(needs))
            || catalog.list().iter().any(|it| needs(it.config().profile))
    };
    let all_others = |has: &dyn Fn(&NodeRecord) -> bool| {
        state.live_others(me).next().is_some() && state.live_others(me).all(has)
    };
    if lacks(|it| it.has_bucket) && (has_missed_bucket || is_in_use(Profile::needs_objects)) {
        return Some("it has no objects.url, and topics need the bucket; set it");
    }
    if lacks(|it| it.reaches_bookkeeper.is_some()) && is_in_use(|it| it.home() == Home::BookKeeper)
    {
        return Some("it has no bookkeeper.url, and topics need BookKeeper; set it");
    }
    let has_pulsar_topic = || catalog.list().iter().any(|it| it.format == Format::Pulsar);
    if lacks(serves_pulsar) && (all_others(&serves_pulsar) || has_pulsar_topic()) {
        return Some("it has no listener for Pulsar's clients, unlike others; set pulsar.listen");
    }
    // Only the names of Kafka's further listeners are no schemes.
    let of_next = state.live_others(me).take(1).flat_map(|it| it.node.listeners.keys());
    let mut missing =
        of_next.filter(|it| !it.contains(':') && !own.node.listeners.contains_key(*it));
    if missing.any(|name| all_others(&|it| it.node.listeners.contains_key(name))) {
        return Some("it lacks a Kafka listener that all other nodes have; set kafka.listeners");
    }
    (has_local_kafka_address(own) && all_others(&|it| !has_local_kafka_address(it)))
        .then_some("only its own machine reaches its Kafka address; set kafka.listen")
}

fn serves_pulsar(record: &NodeRecord) -> bool {
    ["pulsar://", "pulsar+ssl://"].iter().any(|it| record.node.listeners.contains_key(*it))
}

/// A warning for each setting in which a live node differs from most.
pub(crate) fn warnings(state: &State) -> Vec<Fault> {
    // Releases before 0.6.0 have no generation, and tell no settings.
    let live = state.alive.iter().filter_map(|it| state.nodes.get(it));
    let records = Vec::from_iter(live.filter(|it| it.generation.is_some()));
    let mut warnings = Vec::new();
    for key in set_of(records.iter().flat_map(|it| it.settings.keys())) {
        let mut nodes_by_value = BTreeMap::<&str, Vec<u32>>::new();
        for record in &records {
            let value = record.settings.get(key).map_or("the default", String::as_str);
            nodes_by_value.entry(value).or_default().push(record.node.id);
        }
        let Some((usual, most)) = nodes_by_value.iter().max_by_key(|it| it.1.len()) else {
            continue;
        };
        for (value, nodes) in nodes_by_value.iter().filter(|it| it.0 != usual) {
            let what = format!(
                "{key} is {value} on the nodes {nodes:?}, but {usual} on node {}; give all nodes the same",
                most[0]
            );
            warnings.push(Fault::new(FaultCode::UnsafeSetting, key, what));
        }
    }
    warnings
}

/// Refuses a node that begins to use another BookKeeper than the others: they would not find its ledgers. One that has used
/// BookKeeper before may change it, because the claims of its shards then decide.
pub(crate) fn check_bookkeeper(record: &NodeRecord, state: &State) -> Result<(), Error> {
    let users = || state.nodes.values().filter(|it| it.bookkeeper.is_some());
    let is_accepted = record.bookkeeper.is_none()
        || users().any(|it| it.name == record.name || it.bookkeeper == record.bookkeeper);
    match users().next() {
        Some(other) if !is_accepted => Err(Error::OtherBookKeeper { node: other.node.id }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use thetis_catalog::Node;

    use super::*;

    fn record(id: u32, bookkeeper: &str) -> NodeRecord {
        let record = NodeRecord::new(Node { id, ..Node::default() }, id.into(), String::new());
        NodeRecord { bookkeeper: Some(bookkeeper.into()), ..record }
    }

    #[test]
    fn a_guard_is_not_lost_by_omission() {
        // Whether nodes 1 and 2 have it, and whether node 2 and a new one may start without.
        for (have, may_start) in [
            ([true, true], [false, false]),
            ([true, false], [true, false]),
            ([false, true], [true, false]),
        ] {
            let mut state = State::default();
            for (id, has) in (1..).zip(have) {
                let settings = has.then(|| ("guard".into(), "true".into())).into_iter().collect();
                state.nodes.insert(id, NodeRecord { settings, ..record(id, "") });
            }
            assert_eq!([2, 3].map(|it| check_guards(it, &["guard"], &state).is_ok()), may_start);
        }
    }

    #[test]
    fn only_a_node_that_has_used_bookkeeper_may_name_another() {
        let mut state = State::default();
        assert!(check_bookkeeper(&record(1, "a"), &state).is_ok());
        state.nodes.insert(1, record(1, "a"));
        for (id, bookkeeper, is_accepted) in [(2, "a", true), (2, "b", false), (1, "b", true)] {
            assert_eq!(check_bookkeeper(&record(id, bookkeeper), &state).is_ok(), is_accepted);
        }
    }
}

//! Shards for Kafka's reassignments, and preferred elections: the cluster's side of [`Assigner`].

use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_catalog::{AssignError, Assigner, Catalog, REPLICAS_MAX, View};
use thetis_meta::Write;
use thetis_types::retry::poll_until;
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, set_of};

use crate::Error;
use crate::local::LocalNode;
use crate::records::{Purpose, ShardRecord, State, balance_key};
use crate::shards::found_further;

/// Shards that take partitions and have the same home. Each has its own threads, buffers and flushes.
const SHARDS_OF_NODE_MAX: usize = 8;

/// How long a call waits until this node's view shows what it has done, and the pause between two looks.
const SEEN_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The pause before a leader is asked again to hand over: it takes note of a better leader only after a first look.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// Weak, because the catalog has this.
pub(crate) struct Assigning {
    local: Weak<LocalNode>,
    catalog: Weak<Catalog>,
    /// Held while a shard is looked for and founded, so that requests through one node found it once.
    founding: Mutex<()>,
}

fn failed(error: impl Into<Error>) -> AssignError {
    match error.into() {
        error @ Error::LowLevel => AssignError::Invalid(error.to_string()),
        error @ Error::NotReached { .. } => AssignError::NotAvailable(error.to_string()),
        error => AssignError::Failed(error.to_string()),
    }
}

/// The shard that suits `replicas`; `None` if one may be founded.
fn find(replicas: &[u32], state: &State) -> Result<Option<ShardId>, AssignError> {
    let invalid = |why: String| Err(AssignError::Invalid(why));
    state.check_level().map_err(failed)?;
    let distinct = set_of(replicas).len();
    if distinct != replicas.len() || !(1..=REPLICAS_MAX).contains(&distinct) {
        return invalid(format!("name 1 to {REPLICAS_MAX} different nodes, not {replicas:?}"));
    }
    if let Some(node) = replicas.iter().find(|node| !state.nodes.contains_key(node)) {
        return invalid(format!("there is no node {node}; `thetis cluster status` shows all"));
    }
    if let Some(node) = replicas.iter().find(|node| state.leaving.contains(node)) {
        return invalid(format!("node {node} is decommissioned; name another one"));
    }
    let home = replicas[0];
    let own = state.shards_of(home, Purpose::Open).chain(state.shards_of(home, Purpose::Assigned));
    let own: Vec<ShardId> = own.collect();
    // Those that it is about to get count instead.
    let nodes = |shard: &ShardId| {
        let wanted = state.record(*shard).replicas;
        let is_complete = wanted.len() == REPLICAS_MAX;
        if is_complete { wanted } else { state.replica_nodes(*shard) }
    };
    let suits = |shard: &&ShardId| replicas.iter().all(|node| nodes(shard).contains(node));
    if let Some(shard) = own.iter().find(suits) {
        return Ok(Some(*shard));
    }
    if let Some(node) = replicas.iter().find(|node| !state.may_lead(**node)) {
        let why =
            format!("node {node} is unavailable, draining or unfit; see `thetis cluster status`");
        return Err(AssignError::NotAvailable(why));
    }
    if own.len() >= SHARDS_OF_NODE_MAX {
        return invalid(format!(
            "node {home} leads partitions with {SHARDS_OF_NODE_MAX} different sets of replicas, and can have no more; \
             choose one of {:?} instead of {replicas:?}",
            Vec::from_iter(own.iter().map(nodes))
        ));
    }
    Ok(None)
}

impl Assigning {
    pub(crate) fn of(local: &Arc<LocalNode>, catalog: &Arc<Catalog>) -> Assigning {
        Assigning {
            local: Arc::downgrade(local),
            catalog: Arc::downgrade(catalog),
            founding: Mutex::default(),
        }
    }

    fn read(&self) -> Result<(Arc<LocalNode>, Arc<Catalog>, State), AssignError> {
        let stopped = || AssignError::Failed("the node is stopping".to_owned());
        let (local, catalog) =
            self.local.upgrade().zip(self.catalog.upgrade()).ok_or_else(stopped)?;
        let state = local.read_state().map_err(failed)?;
        Ok((local, catalog, state))
    }
}

/// Whether the view gets to be so within `timeout`.
fn await_view(
    local: &LocalNode,
    catalog: &Catalog,
    timeout: Duration,
    is_so: impl Fn(&View) -> bool,
) -> bool {
    let is_done = || is_so(&catalog.view()) || local.is_over();
    poll_until(&*local.environment.clock, timeout, LOOK_EVERY, &is_done);
    is_so(&catalog.view())
}

impl Assigner for Assigning {
    fn check(&self, replicas: &[u32]) -> Result<(), AssignError> {
        find(replicas, &self.read()?.2).map(drop)
    }

    fn shard_with(&self, replicas: &[u32]) -> Result<ShardId, AssignError> {
        let founding = self.founding.lock();
        let (local, catalog, state) = self.read()?;
        let shard = match find(replicas, &state)? {
            Some(shard) => shard,
            None => {
                let (home, purpose) = (replicas[0], Purpose::Assigned);
                let record = ShardRecord { home, purpose, replicas: replicas.to_vec() };
                found_further(&local, &record, &state).map_err(failed)?
            }
        };
        drop(founding);
        match await_view(&local, &catalog, SEEN_WITHIN, |view| view.shards.contains_key(&shard)) {
            true => Ok(shard),
            false => Err(AssignError::Failed(format!("{shard} is not known yet; try again"))),
        }
    }

    fn elect_preferred(&self, shard: ShardId) -> Result<bool, AssignError> {
        let (local, catalog, state) = self.read()?;
        let home = state.home(shard).filter(|_| state.purpose(shard) != Purpose::Closed);
        let Some(home) = home else {
            let why = format!("{shard} has no preferred leader; its partitions are about to move");
            return Err(AssignError::NotAvailable(why));
        };
        if state.leader(shard) == Some(home) {
            return Ok(false);
        }
        if !state.may_lead(home) || !state.in_sync(shard).contains(&home) {
            let why = format!(
                "node {home} is unavailable, draining or lagging; see `thetis cluster status`"
            );
            return Err(AssignError::NotAvailable(why));
        }
        let leads = |view: &View| view.owner(shard).is_some_and(|leader| leader.id == home);
        for _ in 0..SEEN_WITHIN.as_millis() / ASK_EVERY.as_millis() {
            let _ = local.meta().write(Write::put(balance_key(), "")).map_err(failed)?;
            if await_view(&local, &catalog, ASK_EVERY, leads) {
                return Ok(true);
            }
        }
        Err(AssignError::Failed(format!("node {home} does not lead {shard} yet; try again")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::states::{add_shard, with_nodes};

    #[test]
    fn a_shard_is_found_or_may_be_founded_up_to_eight_for_a_node() {
        let mut state = with_nodes(7);
        add_shard(&mut state, 0, Purpose::Open, &[1, 2, 3]);
        assert_eq!(find(&[1, 3, 2], &state), Ok(Some(ShardId(0))));
        assert_eq!(find(&[1], &state), Ok(Some(ShardId(0))));
        assert_eq!(find(&[2, 1, 3], &state), Ok(None));
        let pairs = [[2, 4], [2, 5], [2, 6], [3, 4], [3, 5], [3, 6], [4, 5]];
        for (number, [second, third]) in (10..).zip(pairs) {
            assert_eq!(find(&[1, second, third], &state), Ok(None));
            add_shard(&mut state, number, Purpose::Assigned, &[1, second, third]);
        }
        assert_eq!(find(&[1, 5, 4], &state), Ok(Some(ShardId(16))));
        let refused = find(&[1, 6, 7], &state).unwrap_err().to_string();
        assert!(refused.contains("choose one of [[1, 2, 3], [1, 2, 4]"), "{refused}");
    }

    #[test]
    fn nodes_that_cannot_have_replicas_are_named() {
        let mut state = with_nodes(4);
        state.leaving.insert(3);
        state.alive.remove(&4);
        for (replicas, why) in [
            (&[][..], "name 1 to 3"),
            (&[1, 1], "different nodes, not [1, 1]"),
            (&[1, 2, 3, 4], "name 1 to 3"),
            (&[1, 9], "no node 9"),
            (&[1, 3], "node 3 is decommissioned"),
            (&[1, 4], "node 4 is unavailable"),
        ] {
            assert!(find(replicas, &state).unwrap_err().to_string().contains(why), "{why}");
        }
        state.level = thetis_catalog::Level(0);
        assert!(find(&[1], &state).unwrap_err().to_string().contains("thetis cluster upgrade"));
    }
}

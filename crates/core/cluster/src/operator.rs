//! What an operator can do about nodes and shards in a cluster that works: drain, balance, decommission, remove, upgrade. The ways back
//! after too many nodes were lost are in `forced`.

use std::sync::Arc;

use thetis_catalog::{Level, REPLICAS_MAX};
use thetis_meta::{MetaStore, Write};
use thetis_replication::fences_needed;
use thetis_types::{ShardId, planted};

use crate::local::LocalNode;
use crate::records::{self, Purpose, State};
use crate::replaced::AbsenceTracker;
use crate::shards::{change_shard, close_shard};
use crate::{Error, level};

impl State {
    /// The shards without a leader or a journal that too few nodes are there to take over, and of which `node` has a replica.
    pub(crate) fn shards_that_need(&self, node: u32) -> Vec<ShardId> {
        let needs = |shard: &ShardId| {
            let replicas = self.replicas.get(shard).map(Vec::as_slice).unwrap_or_default();
            let there = replicas.iter().filter(|it| self.alive.contains(&it.node)).count();
            replicas.iter().any(|it| it.node == node)
                && (self.leader(*shard).is_none() || self.is_without_journal(*shard))
                && !(self.leader(*shard).is_some() && self.has_unused_journal(*shard))
                && there < fences_needed(replicas.len())
        };
        self.terms.keys().copied().filter(needs).collect()
    }
}

/// Deletes the records of a node.
pub(crate) fn forget_node(meta: &dyn MetaStore, node: u32) -> Result<(), Error> {
    let keys = [records::node_key(node), records::leaving_key(node)];
    let _ = meta.batch(keys.map(Write::delete).into())?;
    Ok(())
}

/// The changes of nodes and leaders that an operator can ask for.
pub struct OperatorActions {
    pub(crate) local: Arc<LocalNode>,
    absences: Arc<AbsenceTracker>,
}

impl OperatorActions {
    pub(crate) fn new(local: &Arc<LocalNode>, absences: &Arc<AbsenceTracker>) -> Arc<Self> {
        Arc::new(Self { local: local.clone(), absences: absences.clone() })
    }

    /// The name of a node that is gone for good, so that it can be removed; `None` if there is no such node.
    ///
    /// # Errors
    /// The node is there; a shard cannot be served without it, unless `is_forced`; or metadata failed.
    pub fn removable(&self, node: u32, is_forced: bool) -> Result<Option<u64>, Error> {
        let state = self.local.read_state()?;
        if state.alive.contains(&node) {
            return Err(Error::Alive { node });
        }
        let Some(record) = state.nodes.get(&node) else { return Ok(None) };
        let shards: Vec<u32> = state.shards_that_need(node).iter().map(|shard| shard.0).collect();
        if !shards.is_empty() && !is_forced && !planted("cluster: any lost node is removed") {
            return Err(Error::Needed { node, shards });
        }
        Ok(Some(record.name))
    }

    /// The node of this name.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn named(&self, name: u64) -> Result<Option<u32>, Error> {
        let state = self.local.read_state()?;
        Ok(state.nodes.iter().find(|(_, record)| record.name == name).map(|(node, _)| *node))
    }

    /// Whether one of the nodes with these names has lost its lease.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn is_any_away(&self, names: &[u64]) -> Result<bool, Error> {
        let state = self.local.read_state()?;
        Ok(state
            .nodes
            .iter()
            .any(|(node, it)| names.contains(&it.name) && !state.alive.contains(node)))
    }

    /// Forgets a node that is gone for good: its replicas are made elsewhere at once.
    ///
    /// # Errors
    /// As [`Self::removable`].
    pub fn forget(&self, node: u32) -> Result<(), Error> {
        self.forget_if(node, false)
    }

    /// The same; if `is_forced`, also a node that a shard needs.
    ///
    /// # Errors
    /// As [`Self::removable`].
    pub fn forget_if(&self, node: u32, is_forced: bool) -> Result<(), Error> {
        if self.removable(node, is_forced)?.is_some() {
            forget_node(self.local.meta(), node)?;
        }
        Ok(())
    }

    /// Forgets a node whose place this one has taken. With shared storage, this node becomes the home of its shard and
    /// closes its own new one, because closing the old shard would move all of its partitions.
    ///
    /// # Errors
    /// As [`Self::forget`].
    pub fn succeed(&self, old: u32) -> Result<(), Error> {
        if self.absences.is_disposable && self.removable(old, false)?.is_some() {
            let state = self.local.read_state()?;
            let brought = crate::shards::first_shard(self.local.me);
            let inherited = state.shards_of(old, Purpose::Open).next();
            if let Some(shard) = inherited.filter(|_| state.check_level().is_ok()) {
                change_shard(self.local.meta(), shard, |record| record.home = self.local.me)?;
                close_shard(self.local.meta(), brought)?;
            }
        }
        self.forget(old)
    }

    /// Has a node hand over what it serves and take nothing new, until it is started again; or ends that, and a
    /// decommissioning too. Returns whether there is such a node.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn drain(&self, node: u32, is_draining: bool) -> Result<bool, Error> {
        let meta = self.local.meta();
        if !is_draining {
            let _ = meta.write(Write::delete(records::leaving_key(node)))?;
        }
        records::change_node(meta, node, |record| record.node.is_draining = is_draining)
    }

    /// Has the other nodes take a node's partitions, replicas and vote. It is removed once it has none and has stopped.
    /// [`Self::drain`] ends that. If `is_dry_run`, only checks that it can be done.
    ///
    /// # Errors
    /// There is no such node, too few would stay, the level is too low, or metadata failed.
    pub fn decommission(&self, node: u32, is_dry_run: bool) -> Result<(), Error> {
        let meta = self.local.meta();
        let check = || {
            let state = State::read(meta)?;
            state.check_level()?;
            let stays = |other: &&u32| **other != node && !state.leaving.contains(other);
            match state.nodes.keys().filter(stays).count() {
                _ if !state.nodes.contains_key(&node) => Err(Error::NoNode { node }),
                left if left < REPLICAS_MAX => Err(Error::TooFewNodes { node, left }),
                _ => Ok(()),
            }
        };
        check()?;
        if is_dry_run {
            return Ok(());
        }
        let _ = meta.write(Write::put(records::leaving_key(node), ""))?;
        // Again, for another node that was decommissioned at the same time.
        let checked = check();
        if matches!(checked, Err(Error::TooFewNodes { .. })) {
            let _ = meta.write(Write::delete(records::leaving_key(node)))?;
        }
        checked
    }

    /// Raises the cluster's level to the newest that this binary knows. Older releases cannot join afterwards.
    ///
    /// # Errors
    /// A node last ran an older release, and nothing has changed; or metadata failed, and another call finishes the work.
    pub fn upgrade(&self) -> Result<(), Error> {
        level::raise(self.local.meta())
    }

    /// The highest level that all nodes know, whether they run or not.
    #[must_use]
    pub fn level_known_to_all(&self) -> Level {
        let state = &self.local.seen.lock().0;
        state.nodes.values().map(|record| record.level).min().unwrap_or(Level::NEWEST)
    }

    /// Has shards move now that would move after a while.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn balance(&self) -> Result<(), Error> {
        let _ = self.local.meta().write(Write::put(records::balance_key(), ""))?;
        Ok(())
    }
}

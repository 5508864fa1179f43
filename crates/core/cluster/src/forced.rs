//! The ways back after too many nodes were lost: a forced election for shards, and a new cluster from one survivor. Both
//! give up what only the lost nodes had, so each can first say what that may be.

use std::time::Duration;

use thetis_catalog::shard_key;
use thetis_meta::keyspace::OLDER_JOURNAL;
use thetis_meta::{MetaStore, Write};
use thetis_replication::{Reach, ReplicaId};
use thetis_stream::rebuild::skip_ids;
use thetis_types::{ShardId, thread};
use thetis_wal::ownership::{Claim, Claimant};

use crate::Error;
use crate::identity::fence_node;
use crate::local::LOOK_EVERY;
use crate::operator::OperatorActions;
use crate::records::{
    Follower, REPLICAS, ReplicaRecord, State, TERMS, Term, alive_key, leaving_key, node_key,
    read_replicas, replicas_key, status_key, term_key,
};
use crate::takeover::{end_term, fence_all, skip_epochs, write_term};

/// How long a forced election waits for a replica.
const ASK_MAX: Duration = Duration::from_secs(10);

/// Epochs that a new cluster leaves out. Clients ignore leaders of lower epochs than they have seen, and the survivor's
/// metadata may lack the last takeovers.
const EPOCHS_SKIPPED: u64 = 1000;

/// How long a new leader may take to open its shard before an election counts it as stuck.
const OPENING_MAX: Duration = Duration::from_secs(5);

/// What a shard loses if it goes on from one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// The replica kept up until the last report. It may lack what was acknowledged in the last moments.
    LastMoments,
    /// The replica was behind, or is damaged. It lacks records that were acknowledged.
    Behind,
    /// No replica is left.
    Everything,
}

/// How a shard goes on without its quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Election {
    /// The shard.
    pub shard: ShardId,
    /// The node whose replica counts from then on.
    pub leader: u32,
    /// The nodes whose replicas are given up.
    pub given_up: Vec<u32>,
    /// What may be lost with those.
    pub loss: Loss,
}

/// How a cluster goes on from one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Survival {
    /// That node.
    pub node: u32,
    /// The nodes that are removed.
    pub removed: Vec<u32>,
    /// Each shard, and what it loses.
    pub shards: Vec<(ShardId, Loss)>,
}

impl OperatorActions {
    /// Finds the best replica of each shard, or of `only` that one, that no takeover can give a leader. If `is_forced`, makes
    /// it the shard's only replica and its node the leader; otherwise does no more than a takeover would.
    ///
    /// # Errors
    /// Metadata or this node's disk failed. Some shards may have their leader; another call goes on with the rest.
    pub fn elect(&self, only: Option<ShardId>, is_forced: bool) -> Result<Vec<Election>, Error> {
        let state = self.await_openings()?;
        let shards = state.terms.keys().copied().filter(|it| only.is_none_or(|only| only == *it));
        let mut elections = Vec::new();
        for shard in shards.filter(|shard| is_stuck(*shard, &state)) {
            match self.elect_shard(shard, &state, is_forced) {
                // This node's replica refuses while the shard begins an empty journal, which needs no election.
                Err(Error::Replica(_)) if self.await_recovery(shard)? => {}
                election => elections.extend(election?),
            }
        }
        Ok(elections)
    }

    /// The state once new leaders have had time to open their shards. An election ends their term, so asking for its plan
    /// again and again would otherwise keep a sound shard from opening.
    fn await_openings(&self) -> Result<State, Error> {
        self.wait_while(&|state| state.terms.keys().any(|shard| may_never_open(*shard, state)))
    }

    /// Whether the shard soon stops being stuck without an election.
    fn await_recovery(&self, shard: ShardId) -> Result<bool, Error> {
        Ok(!is_stuck(shard, &self.wait_while(&|state| is_stuck(shard, state))?))
    }

    /// The first state that is not `pending`, or the one after [`OPENING_MAX`].
    fn wait_while(&self, pending: &dyn Fn(&State) -> bool) -> Result<State, Error> {
        let until = self.local.now() + OPENING_MAX;
        loop {
            let state = self.local.read_state()?;
            if !pending(&state) || self.local.now() >= until {
                return Ok(state);
            }
            thread::sleep(LOOK_EVERY);
        }
    }

    fn elect_shard(
        &self,
        shard: ShardId,
        state: &State,
        is_forced: bool,
    ) -> Result<Option<Election>, Error> {
        let meta = self.local.meta();
        // A leader without the journal changes no replica, so it goes on serving until the election is complete.
        let lasting = state.terms.get(&shard).filter(|(term, _)| term.without_journal);
        let term = match lasting {
            Some((term, version)) => Some((term.epoch, *version)),
            None => end_term(&self.local, shard, state)?,
        };
        let Some((epoch, version)) = term else { return Ok(None) };
        let Some((named, _)) = read_replicas(meta, shard)? else { return Ok(None) };
        let mut fenced = fence_all(&self.local, shard, epoch, &named, state, ASK_MAX);
        // A replica that may have lost its end proves nothing, and is the last choice.
        let responded = fenced.replicas.clone();
        if responded.len() < named.len() {
            fenced.replicas.retain(|(_, reach)| reach.position.is_some());
        }
        if fenced.suffice(named.len(), &state.floors(shard))
            || skip_epochs(&self.local, shard, &fenced, version)?
        {
            return Ok(None);
        }
        let best = fenced.replicas.iter().max_by_key(|(_, reach)| *reach);
        let (best, reach) = match best.or(responded.iter().max_by_key(|(_, reach)| *reach)) {
            Some(best) => *best,
            None => self.best_of_any(shard, epoch, state)?,
        };
        let loss = match reach.epoch {
            0 => Loss::Everything,
            _ if state.floors(shard).quorum.is_reached_by(reach)
                && was_in_sync(shard, best.node, state) =>
            {
                Loss::LastMoments
            }
            _ => Loss::Behind,
        };
        let is_missing = |replica: &&ReplicaRecord| {
            **replica != best && responded.iter().all(|(it, _)| it.copy != replica.copy)
        };
        let given_up = named.iter().filter(is_missing).map(|replica| replica.node).collect();
        if is_forced {
            // CRASH: once the replicas are written, any takeover finishes the election.
            let guard = thetis_meta::Guard { key: term_key(shard), version };
            let writes = [
                Write::put(shard_key(shard).join(&OLDER_JOURNAL.key()), ""),
                REPLICAS.put(replicas_key(shard), &vec![best]),
                Write::delete(status_key(shard)),
            ];
            for write in writes {
                if meta.write(write.guarded_by(guard.clone()))?.done().is_none() {
                    // A replica came back, and the shard has a leader that lost nothing.
                    return Ok(None);
                }
            }
            let epoch = epoch + u64::from(lasting.is_some());
            write_term(&self.local, shard, &Term::new(epoch, Some(best.node)), version)?;
            tracing::warn!(%shard, node = best.node, ?loss, "an operator has forced an election");
        }
        Ok(Some(Election { shard, leader: best.node, given_up, loss }))
    }

    /// The best directory of the shard on any node, named or not: a former replica, one that an operator has copied
    /// there, or an empty one.
    fn best_of_any(
        &self,
        shard: ShardId,
        epoch: u64,
        state: &State,
    ) -> Result<(ReplicaRecord, Reach), Error> {
        let (ReplicaId(copy), reach) = self.local.replica_service.fence(shard, epoch)?;
        let own = (ReplicaRecord { node: self.local.me, copy }, reach);
        let named = state.replicas.get(&shard).map(Vec::as_slice).unwrap_or_default();
        let others = state.alive.iter().filter(|node| **node != self.local.me);
        let others = others
            .filter_map(|node| fence_node(&self.local, *node, named, shard, epoch, state).ok());
        Ok(others.fold(own, |best, other| if other.1 > best.1 { other } else { best }))
    }
}

fn is_stuck(shard: ShardId, state: &State) -> bool {
    state.leader(shard).is_none() || state.is_without_journal(shard) || may_never_open(shard, state)
}

/// Whether the shard has a leader that has not opened it, and lacks a node. A leader with a damaged replica then gets the
/// shard again and again, and never opens it.
fn may_never_open(shard: ShardId, state: &State) -> bool {
    state.leader(shard).is_some()
        && !state.is_without_journal(shard)
        && state.status(shard).is_none()
        && !state.has_silent_leader(shard)
        && state.replica_nodes(shard).iter().any(|it| !state.alive.contains(it))
}

/// Whether the last report of the shard, if there is one, has nothing against the replica on `node`.
fn was_in_sync(shard: ShardId, node: u32, state: &State) -> bool {
    let follower = state.statuses.get(&shard).and_then(|status| status.followers.get(&node));
    follower.is_none_or(|follower| *follower == Follower::Follows)
}

/// What [`keep_only`] would do.
///
/// # Errors
/// Metadata failed, or has no node of this name.
pub fn survival(meta: &dyn MetaStore, name: u64) -> Result<Survival, Error> {
    let state = State::read(meta)?;
    let node = survivor(&state, name)?;
    let loss = |shard: ShardId| match state.replica_nodes(shard).contains(&node) {
        false => Loss::Everything,
        true if was_in_sync(shard, node, &state) => Loss::LastMoments,
        true => Loss::Behind,
    };
    Ok(Survival {
        node,
        removed: state.nodes.keys().copied().filter(|other| *other != node).collect(),
        shards: state.terms.keys().map(|shard| (*shard, loss(*shard))).collect(),
    })
}

/// Removes all nodes but the one of this name, and all replicas but its own. A shard of which it has none stays without a
/// leader until an [election](OperatorActions::elect) is forced. No node may run. Calling it again does no harm.
/// `claimant` has the node's directory. If that is a copy, the old cluster keeps its bucket and ledgers.
///
/// # Errors
/// As [`survival`].
pub fn keep_only(meta: &dyn MetaStore, name: u64, claimant: &Claimant) -> Result<(), Error> {
    let state = State::read(meta)?;
    let node = survivor(&state, name)?;
    let is_copy = state.nodes[&node].directory.is_some_and(|it| Some(it) != claimant.directory());
    let mut writes = Vec::new();
    for (&shard, (term, _)) in &state.terms {
        if is_copy {
            Claim::mark_all_forked(meta, shard_key(shard)).map_err(std::io::Error::from)?;
        }
        skip_ids(meta, shard_key(shard))?;
        writes.push(TERMS.put(term_key(shard), &Term::new(term.epoch + EPOCHS_SKIPPED, None)));
        writes.push(Write::put(shard_key(shard).join(&OLDER_JOURNAL.key()), ""));
        let own = state.replicas.get(&shard).into_iter().flatten().find(|it| it.node == node);
        if let Some(own) = own {
            writes.push(REPLICAS.put(replicas_key(shard), &vec![*own]));
            writes.push(Write::delete(status_key(shard)));
        }
    }
    writes.extend(state.alive.iter().map(|alive| Write::delete(alive_key(*alive))));
    let others = state.nodes.keys().filter(|other| **other != node);
    writes.extend(others.map(|other| Write::delete(node_key(*other))));
    writes.extend(state.leaving.iter().map(|leaving| Write::delete(leaving_key(*leaving))));
    for write in writes {
        let _ = meta.write(write)?;
    }
    Ok(())
}

fn survivor(state: &State, name: u64) -> Result<u32, Error> {
    let found = state.nodes.iter().find(|(_, record)| record.name == name);
    found.map(|(node, _)| *node).ok_or(Error::NeverJoined)
}

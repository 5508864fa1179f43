//! Finding a new leader for a shard. Any node may do this, and several at once do no harm:
//!
//! 1. The term of the old leader ends in metadata: from now on it changes nothing there.
//! 2. Replicas are fenced, until every quorum includes a fenced one: the old leader can acknowledge nothing more.
//! 3. Whatever was acknowledged is in the replica that goes farthest. Its node is the new leader.

use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{Condition, Version, Write};
use thetis_replication::{CopyId, Reach, fence, fences_needed};
use thetis_types::sync::mpsc;
use thetis_types::{ShardId, planted, thread};

use crate::records::{CopyRecord, State, Term, read_copies, seal_term, term_key};
use crate::{Error, Running};

/// How long a takeover waits for a replica that it needs, and for a further one, which may have more of the journal and
/// so save copying.
const FENCE_MAX: Duration = Duration::from_secs(60);
const LATE_MAX: Duration = Duration::from_millis(200);

/// How long a new leader may take to renew its lease. A node that was cut off can win a takeover before its lease is
/// back.
const RETURN_MAX: Duration = Duration::from_secs(3);

/// How long the live node with the lowest number has a takeover to itself. It may not reach the replicas, so then all
/// try.
const LEFT_TO_FIRST: Duration = RETURN_MAX;

impl Running {
    /// Gives `shard` to the node whose replica goes farthest.
    ///
    /// # Errors
    /// Too few replicas respond, or metadata does not. Another try goes on from there.
    pub(crate) fn take_over(&self, shard: ShardId, state: &State) -> Result<(), Error> {
        let Some((term, version)) = state.terms.get(&shard) else { return Ok(()) };
        let (epoch, version) = match term.owner {
            None => (term.epoch, *version),
            Some(_) => {
                let ended = Term::new(term.epoch + 1, None);
                let Some(version) = self.write_term(shard, &ended, *version)? else {
                    return Ok(());
                };
                (ended.epoch, version)
            }
        };
        // SUBTLE: read only now. Until its term ended, the leader could change them, and have acknowledged what only the
        // new ones have.
        let Some((mut copies, _)) = read_copies(&*self.environment.meta, shard)? else {
            return Ok(());
        };
        if planted("cluster: the copies are read before the term has ended") {
            copies.clone_from(&state.copies[&shard]);
        }
        let mut fenced = self.fence_all(shard, epoch, &copies, state);
        let needed = fences_needed(copies.len());
        if fenced.len() < needed {
            tracing::warn!(
                %shard, needed, responded = fenced.len(),
                "too few replicas can be reached to say which records count; the shard waits for more of them"
            );
            return Ok(());
        }
        let shards_led =
            |node: u32| state.terms.values().filter(|(it, _)| it.owner == Some(node)).count();
        let stays = |node: u32| !state.nodes.get(&node).is_some_and(|it| it.node.is_draining);
        let is_there = |node: u32| state.alive.contains(&node);
        // Any set of this size has all that was acknowledged. A node without a lease may never learn that it is the
        // leader.
        if fenced.iter().filter(|(replica, _)| is_there(replica.node)).count() >= needed {
            fenced.retain(|(replica, _)| is_there(replica.node));
        }
        // A damaged replica would first have to fetch files, which nodes of the first release cannot send.
        if fenced.iter().filter(|(_, reach)| reach.sound).count() >= needed {
            fenced.retain(|(_, reach)| reach.sound);
        }
        let best = fenced.into_iter().max_by_key(|(replica, reach)| {
            let node = replica.node;
            (*reach, is_there(node), stays(node), std::cmp::Reverse((shards_led(node), node)))
        });
        let Some((best, _)) = best else { return Ok(()) };
        let given = Term::new(epoch, Some(best.node));
        if self.write_term(shard, &given, version)?.is_some() {
            let now = self.environment.clock.monotonic();
            self.given.lock().insert(shard, (epoch, now));
            tracing::info!(%shard, node = best.node, epoch, "a shard has a new leader");
        }
        Ok(())
    }

    /// Whether the shard has no leader that is there, and this node is to find one.
    pub(crate) fn is_due_to_take_over(&self, shard: ShardId, term: &Term, state: &State) -> bool {
        let mut lost = self.lost.lock();
        let known = lost.remove(&shard).filter(|(epoch, _)| *epoch == term.epoch);
        if term.owner.is_some_and(|it| state.alive.contains(&it))
            || self.has_just_given(shard, term)
        {
            return false;
        }
        let now = self.environment.clock.monotonic();
        let since = known.map_or(now, |(_, since)| since);
        lost.insert(shard, (term.epoch, since));
        state.alive.first() == Some(&self.me) || now.saturating_sub(since) >= LEFT_TO_FIRST
    }

    /// Whether this node gave the shard to its leader a moment ago.
    fn has_just_given(&self, shard: ShardId, term: &Term) -> bool {
        let now = self.environment.clock.monotonic();
        self.given.lock().get(&shard).is_some_and(|(epoch, at)| {
            term.owner.is_some() && *epoch == term.epoch && now.saturating_sub(*at) < RETURN_MAX
        })
    }

    /// Changes a term that still is what it was; returns its new version.
    pub(crate) fn write_term(
        &self,
        shard: ShardId,
        term: &Term,
        expected: Version,
    ) -> Result<Option<Version>, Error> {
        let write = Write::put(term_key(shard), seal_term(term));
        let outcome = self.environment.meta.write(write.only_if(Condition::Version(expected)))?;
        Ok(outcome.done())
    }

    /// Fences the replicas that metadata names. Once enough have responded, it waits only briefly for the rest: a
    /// frozen node accepts connections and never responds.
    fn fence_all(
        &self,
        shard: ShardId,
        epoch: u64,
        copies: &[CopyRecord],
        state: &State,
    ) -> Vec<(CopyRecord, Reach)> {
        let (sender, responses) = mpsc::sync_channel(copies.len());
        let sender = Arc::new(sender);
        for replica in copies.iter().copied() {
            let (own, sender) = (Arc::clone(&self.copies), sender.clone());
            let address = state.nodes.get(&replica.node).map(|node| node.copies.clone());
            let is_here = replica.node == self.me;
            let ask = move || {
                let response = match address {
                    _ if is_here => own.fence(shard, epoch).map_err(|refusal| refusal.to_string()),
                    Some(address) => fence(&address, own.network(), shard, epoch)
                        .map_err(|error| error.to_string()),
                    None => Err("no such node".to_owned()),
                };
                // Nobody may wait for it any more.
                let _ = sender.try_send(fenced(shard, replica, response));
            };
            if let Err(error) = thread::Builder::new().name("cluster-fence".into()).spawn(ask) {
                tracing::warn!(%shard, %error, "no thread to fence a replica");
            }
        }
        drop(sender);
        let mut fenced = Vec::new();
        loop {
            let is_enough = fenced.len() >= fences_needed(copies.len());
            match responses.recv_timeout(if is_enough { LATE_MAX } else { FENCE_MAX }) {
                Ok(response) => fenced.extend(response),
                Err(_) => return fenced,
            }
        }
    }
}

/// What a replica said, if it is the one that metadata names.
fn fenced(
    shard: ShardId,
    replica: CopyRecord,
    response: Result<(CopyId, Reach), String>,
) -> Option<(CopyRecord, Reach)> {
    match response {
        Ok((id, reach))
            if id == CopyId(replica.copy)
                || planted("copy: an emptied disk counts as the old one") =>
        {
            return Some((replica, reach));
        }
        Ok((id, _)) => {
            tracing::warn!(%shard, node = replica.node, %id, "the node has another replica: its disk was emptied");
        }
        Err(error) => tracing::warn!(%shard, node = replica.node, error, "a replica is not fenced"),
    }
    None
}
